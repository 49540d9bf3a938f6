// The steps of a build, and their output.

import { useEffect, useState } from "preact/hooks";
import type { Problem } from "../../api/http.ts";
import { openStream } from "../../api/socket.ts";
import type { Build } from "../../api/types.ts";
import type { Item } from "../../api/watch.ts";
import { Card, Code, Failure, Status } from "../../components/basics.tsx";
import { fromBase64, millis, visible } from "../../model/format.ts";
import type { Tone } from "../../model/health.ts";
import { Lines } from "../../model/lines.ts";
import { LogView } from "../logs/LogView.tsx";

const TONES: Record<string, Tone> = { Running: "busy", Cached: "ok", Succeeded: "ok", Failed: "bad" };

export function BuildSteps({ item: { object } }: { item: Item<Build> }) {
  const dockerfile = object?.spec?.dockerfile;
  return (
    <>
      <Card title="Steps">
        <ol class="rows events">
          {object?.status?.steps?.map(({ text = "", phase = "Pending", message = "", durationMs }, index) => (
            <li key={index}>
              <Status tone={TONES[phase] ?? "idle"} label={phase} />
              <code class="cause">{visible(`#${index + 1} ${text}\n${message}`)}</code>
              <span class="muted">{durationMs && millis(durationMs)}</span>
            </li>
          ))}
        </ol>
      </Card>
      {dockerfile && (
        <Card title="Dockerfile">
          <Code label="Instructions">{visible(dockerfile)}</Code>
        </Card>
      )}
    </>
  );
}

export function BuildLogs({ item: { namespace, name } }: { item: Item }) {
  const [lines, setLines] = useState(() => new Lines());
  const [problem, setProblem] = useState<Problem>();
  useEffect(() => {
    let received: Lines | undefined;
    return openStream<{ step: number; data: string }>({
      method: "build",
      params: () => ({ namespace, name }),
      onData: ({ step, data }) => {
        if (!received) setLines((received = new Lines()));
        received.push(fromBase64(data), { source: `#${step + 1}` });
      },
      // The next stream starts from the beginning.
      onInterrupt: () => (received = undefined),
      onEnd: setProblem,
    });
  }, [namespace, name]);
  return (
    <>
      <Failure problem={problem} />
      <LogView name={name} lines={lines} />
    </>
  );
}
