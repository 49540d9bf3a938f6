// A container's log, followed and searchable.

import { useEffect, useMemo, useState } from "preact/hooks";
import { apiUrl, type Problem } from "../../api/http.ts";
import { followLog } from "../../api/logs.ts";
import { Check, Failure } from "../../components/basics.tsx";
import { Lines } from "../../model/lines.ts";
import { useParam } from "../../router.ts";
import type { TabProps } from "../sandbox/InContainer.tsx";
import { LogView } from "./LogView.tsx";

const TAIL = 10_000;

export function Logs({ pod, target: { namespace, name, container }, picker }: TabProps) {
  const [previous, setPrevious] = useParam("previous");
  const [problem, setProblem] = useState<Problem>();
  const log = useMemo(() => ({ previous: !!previous, lines: new Lines() }), [previous]);
  // A stream ends with its container, and cannot begin before it.
  const execution = [pod.status?.sandboxId, pod.status?.sandboxState, pod.status?.attempt].join();
  useEffect(
    () => followLog({ namespace, name, container, previous: log.previous, tail: TAIL }, log, setProblem),
    [namespace, name, container, log, execution],
  );
  return (
    <>
      <Failure problem={problem} />
      <LogView name={name} lines={log.lines} url={apiUrl("log", { namespace, name, container, previous })}>
        {picker}
        <Check checked={!!previous} onChange={(checked) => setPrevious(checked ? "1" : "")}>
          Include the previous run
        </Check>
      </LogView>
    </>
  );
}
