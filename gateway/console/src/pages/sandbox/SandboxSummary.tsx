// The first tab of a sandbox: its usage, its details, and its startup.

import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import { useRights } from "../../api/session.ts";
import type { Container, Pod } from "../../api/types.ts";
import type { Item } from "../../api/watch.ts";
import { Age, Card, Facts, ObjectLink, Status } from "../../components/basics.tsx";
import { Icon } from "../../components/Icon.tsx";
import { UsageCharts } from "../../charts/UsageCharts.tsx";
import { duration, plural, quantity, unixSeconds, visible } from "../../model/format.ts";
import type { Health } from "../../model/health.ts";
import { acceptsCommands, containersOf } from "../../model/pod.ts";
import { joinWords } from "../../model/words.ts";
import { Events } from "../object/Events.tsx";
import { commonFacts, nodeLink } from "../object/Summary.tsx";
import { Placement, Waterfall } from "./Why.tsx";

/** Links are valid for an hour. */
const LINK_REFRESH_MS = 30 * 60_000;

/** The pod-level limit, or else the sum of the containers' limits; 0 if a container has none. */
function limit(pod: Pod, field: "cpu" | "memory"): number {
  const limits = pod.spec?.containers?.map((container) => quantity(container.resources?.limits?.[field])) ?? [];
  return quantity(pod.spec?.resources?.limits?.[field]) || (limits.includes(0) ? 0 : limits.reduce((a, b) => a + b, 0));
}

export function SandboxSummary({ item }: { item: Item<Pod> }) {
  const pod = item.object as Pod;
  const { nodeName, network, expiry, idle, isolation, volumes = [] } = pod.spec ?? {};
  const ports = containersOf(pod).flatMap((container) => container.ports ?? []);
  const claims = volumes.flatMap((volume) => volume.persistentVolumeClaim?.claimName ?? []);
  const expiresAt = unixSeconds(expiry?.expiresAt);
  const { CLASS, PROVIDER } = item.cells;
  const facts = {
    Class: [CLASS, PROVIDER !== CLASS && PROVIDER, isolation].filter(Boolean).join(", "),
    Node: nodeLink(nodeName),
    Network: [network?.mode, pod.status?.podIp].filter(Boolean).join(", "),
    Egress: network?.egress?.join(", "),
    "Denied egress": network?.deny?.join(", "),
    Ports: ports.length > 0 && (
      <span class="list">
        {ports.map((port, index) => (
          <Port key={index} item={item} port={port} />
        ))}
      </span>
    ),
    Volumes: claims.length > 0 && (
      <span class="list">
        {claims.map((name) => (
          <ObjectLink key={name} to={{ kind: "PersistentVolumeClaim", namespace: item.namespace, name }} />
        ))}
      </span>
    ),
    Expiry: expiresAt > Date.now() / 1000 && (
      <>
        {expiry?.action ?? "Delete"} in <Age at={expiresAt} />
      </>
    ),
    "When idle": idle?.afterSeconds && `Suspend after ${duration(idle.afterSeconds)}`,
    ...commonFacts(item),
  };
  return (
    <>
      {!nodeName && <Placement item={item} />}
      {pod.status?.phase === "Running" && (
        <UsageCharts item={item} limits={{ cpu: limit(pod, "cpu"), memory: limit(pod, "memory") }} />
      )}
      <div class="pair">
        <Card title="Details">
          <Facts facts={facts} />
        </Card>
        <Waterfall pod={pod} />
      </div>
      <Card title="Containers">
        <ul class="rows containers">
          {containersOf(pod).map((container) => (
            <ContainerRow key={container.name} pod={pod} container={container} />
          ))}
        </ul>
      </Card>
      {nodeName && <Placement item={item} />}
      <Events item={item} />
    </>
  );
}

function Port({ item, port }: { item: Item<Pod>; port: NonNullable<Container["ports"]>[number] }) {
  const { containerPort, hostPort, name, protocol = "TCP" } = port;
  const mayOpen = useRights(item.namespace)?.("create", "pods/exec", item.name);
  const params = { namespace: item.namespace, name: item.name, uid: item.uid, port: containerPort };
  const isLinked = !!mayOpen && protocol === "TCP" && acceptsCommands(item.object as Pod);
  const { data, error } = useLoad(isLinked && params, () => call<{ url: string }>("link", params), {
    everyMs: LINK_REFRESH_MS,
  });
  const text = `${containerPort}${name ? ` (${name})` : ""}${hostPort ? `, on the node ${hostPort}` : ""}`;
  if (!data)
    return (
      <span>
        {text} {error && <span class="muted">no link: {visible(error.message)}</span>}
      </span>
    );
  return (
    <a href={data.url} target="_blank" rel="noopener noreferrer">
      {text} <Icon name="external" />
    </a>
  );
}

function ContainerRow({ pod, container }: { pod: Pod; container: Container }) {
  const statuses = [...(pod.status?.containerStatuses ?? []), ...(pod.status?.initContainerStatuses ?? [])];
  const { state, lastState, ready, restartCount } = statuses.find((status) => status.name === container.name) ?? {};
  const health = (): Health => {
    const label = pod.status?.sandboxState;
    if (label === "Suspended" || label === "Hibernated") return { tone: "idle", label };
    if (state?.running) return ready ? { tone: "ok", label: "Running" } : { tone: "busy", label: "Not ready" };
    if (!state?.terminated) return { tone: "busy", label: state?.waiting?.reason ?? "Waiting" };
    const { exitCode = 0 } = state.terminated;
    return { tone: exitCode && pod.spec?.runState !== "Stopped" ? "bad" : "idle", label: `Exited (${exitCode})` };
  };
  const last = lastState?.terminated;
  const restarts =
    restartCount && plural(restartCount, "restart") + (last ? `, last exit code ${last.exitCode ?? 0}` : "");
  return (
    <li>
      <Status {...health()} />
      <span class="subject">
        <b>{container.name}</b>
        <span class="muted">{visible([container.image, restarts].filter(Boolean).join(" · "))}</span>
      </span>
      <code class="grow">{visible(joinWords([...(container.command ?? []), ...(container.args ?? [])]))}</code>
    </li>
  );
}
