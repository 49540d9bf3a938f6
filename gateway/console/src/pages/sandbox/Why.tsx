// The output of `bossctl why`: the duration of each startup step, and whether the sandbox fits each node.

import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import type { Placement as PlacementResponse, Pod } from "../../api/types.ts";
import type { Item } from "../../api/watch.ts";
import { Card, Failure, ObjectLink, Status } from "../../components/basics.tsx";
import { millis, plural, visible } from "../../model/format.ts";
import { condition } from "../../model/health.ts";
import { startSteps } from "../../model/pod.ts";
import { QueuePosition } from "../namespace/queue.tsx";

const NODES_MAX = 10;
/** The refresh interval while the pod is unscheduled. */
const REFRESH_MS = 5000;

export function Waterfall({ pod }: { pod: Pod }) {
  const steps = startSteps(pod);
  const total = steps.at(-1)?.to;
  if (total === undefined) return null;
  const percent = (ms: number) => `${(ms / (total || 1)) * 100}%`;
  return (
    <Card title="Startup" aside={millis(total)}>
      <ol class="waterfall">
        {steps.map(({ name, from, to }) => (
          <li key={name}>
            <span class="muted">{name}</span>
            <span class="lane">
              <span style={{ marginLeft: percent(from), width: percent(to - from) }} />
            </span>
            <span>{millis(to - from)}</span>
          </li>
        ))}
      </ol>
    </Card>
  );
}

function verdict({ reasons, terms = {} }: NonNullable<PlacementResponse["nodes"]>[number]): string {
  const { startMs = 0, queueMs = 0, fetchMs = 0, inUsePercent = 0, pods = 0 } = terms;
  const load = `${inUsePercent}% in use, ${plural(pods, "sandbox", "sandboxes")}`;
  return reasons?.join("; ") ?? `would be ready in ${millis(startMs + queueMs + fetchMs)}; ${load}`;
}

export function Placement({ item }: { item: Item<Pod> }) {
  const key = { namespace: item.namespace, name: item.name };
  const node = item.object?.spec?.nodeName;
  const { data, error } = useLoad([item.uid, node], () => call<PlacementResponse>("why", key), {
    everyMs: node ? undefined : REFRESH_MS,
  });
  const decision = condition(item.object, "PodScheduled", "True")?.message;
  const victims = data?.victims?.map((victim) => `${victim.namespace}/${victim.name}`).join(", ");
  return (
    <Card title="Placement" aside={data?.summary && node && `Now: ${data.summary}`}>
      <div class="prose">
        <Failure problem={error} />
        {!node && <QueuePosition {...key} />}
        {decision && <p>{visible(decision)}</p>}
        {!node && !data?.remedies && <p>{visible(data?.summary ?? "")}</p>}
        {!node && data?.remedies && (
          <>
            <b>It would fit if you:</b>
            <ul>
              {data.remedies.map((remedy) => (
                <li key={remedy}>{visible(remedy)}</li>
              ))}
            </ul>
          </>
        )}
        {victims && <p>It can preempt {victims}.</p>}
      </div>
      <ul class="rows events">
        {data?.nodes?.slice(0, NODES_MAX).map((candidate) => (
          <li key={candidate.node}>
            <Status tone={candidate.reasons ? "idle" : "ok"} label={candidate.reasons ? "Does not fit" : "Fits"} />
            <span class="cause">
              <ObjectLink to={{ kind: "Node", name: candidate.node }} />{" "}
              <span class="muted">{visible(verdict(candidate))}</span>
            </span>
          </li>
        ))}
      </ul>
    </Card>
  );
}
