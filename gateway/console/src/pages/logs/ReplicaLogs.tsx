// The logs of all sandboxes of a workload or Service, merged in time order.

import { useEffect, useMemo, useState } from "preact/hooks";
import type { Problem } from "../../api/http.ts";
import { followLog, type LogCursor } from "../../api/logs.ts";
import type { Pod } from "../../api/types.ts";
import { useWatch, type Item } from "../../api/watch.ts";
import { Failure } from "../../components/basics.tsx";
import { plural, visible } from "../../model/format.ts";
import { Lines } from "../../model/lines.ts";
import { containersOf } from "../../model/pod.ts";
import { useParam } from "../../router.ts";
import { useMembership } from "../lists/useMembership.ts";
import { LogView } from "./LogView.tsx";

/** Each log is a stream. A socket has 64, and the servers let one user read 50 logs at once. */
const REPLICAS_MAX = 40;
const TAIL = 500;

export function ReplicaLogs({ item }: { item: Item }) {
  const { namespace } = item;
  const [container, setContainer] = useParam("container");
  const { items, error } = useWatch(["Pod"], { namespace });
  const belongs = useMembership(item);
  const all = items.filter((pod) => pod.cells.NODE && belongs?.(pod)).sort((a, b) => b.created - a.created);
  const pods = all.slice(0, REPLICAS_MAX);
  const newest = useWatch<Pod>(pods[0] ? ["Pod"] : [], { namespace, name: pods[0]?.name }).items[0]?.object;
  const containers = newest ? containersOf(newest) : [];
  const log = useMemo(() => ({ container, lines: new Lines(), cursors: new Map<string, LogCursor>() }), [container]);
  const cursorOf = ({ uid, name }: Item) => {
    const cursor = log.cursors.get(uid) ?? { lines: log.lines, source: name };
    log.cursors.set(uid, cursor);
    return cursor;
  };
  return (
    <>
      <Failure problem={error} />
      <LogView name={item.name} lines={log.lines}>
        {containers.length > 1 && (
          <select
            aria-label="Container"
            value={container}
            onChange={(event) => setContainer(event.currentTarget.value)}
          >
            <option value="">Default container</option>
            {containers.map(({ name }) => (
              <option key={name}>{name}</option>
            ))}
          </select>
        )}
        <span class="muted">
          {all.length > pods.length && `The newest ${pods.length} of `}
          {plural(all.length, "sandbox", "sandboxes")}
        </span>
      </LogView>
      {pods.map((pod) => (
        <Replica key={pod.uid} pod={pod} container={log.container} cursor={cursorOf(pod)} />
      ))}
    </>
  );
}

/** Follows one log while it is mounted, and shows why that fails. */
function Replica({
  pod: { namespace, name, cells, health },
  container,
  cursor,
}: {
  pod: Item;
  container: string;
  cursor: LogCursor;
}) {
  const [problem, setProblem] = useState<Problem>();
  // A stream ends with its container, and cannot begin before it.
  const execution = [cells["SANDBOX-ID"], cells.STATUS, cells.RESTARTS].join();
  useEffect(
    () => followLog({ namespace, name, container, tail: TAIL }, cursor, setProblem),
    [namespace, name, container, cursor, execution],
  );
  // A stream from an unreachable node may stall without an error.
  const message = health?.label === "Unknown" ? health.cause : problem?.message;
  return message && <p class="muted">{visible(`${name}: ${message}`)}</p>;
}
