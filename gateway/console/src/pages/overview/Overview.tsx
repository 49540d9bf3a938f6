// The overview page: problems and their causes, then workloads and nodes.

import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import { useNodeUsage } from "../../api/metrics.ts";
import { useNamespace, useRights } from "../../api/session.ts";
import type { ClusterStatus, Pool } from "../../api/types.ts";
import type { Item } from "../../api/watch.ts";
import { Card, Empty, Failure, Loading, ObjectLink, Status, tick, Title } from "../../components/basics.tsx";
import { sorted, Table } from "../../components/Table.tsx";
import { count, plural } from "../../model/format.ts";
import { healthOf, type Health } from "../../model/health.ts";
import { WORKLOADS } from "../../model/kinds.ts";
import { controlPlaneProblems, objectProblems } from "../../model/problems.ts";
import { link } from "../../router.ts";
import { useSignal } from "../../signal.ts";
import { nodeColumns, poolFill } from "../lists/columns.tsx";
import { useListed } from "../lists/useListed.ts";
import { Problems } from "./Problems.tsx";

const ROWS_MAX = 6;

export function Overview() {
  // An object becomes stuck without changing.
  useSignal(tick);
  const [namespace] = useNamespace();
  const pods = useListed(["Pod"], { namespace });
  const nodes = useListed(["Node"]);
  const pools = useListed<Pool>(["SandboxPool"], { namespace });
  const workloads = useListed(WORKLOADS, { namespace });
  const others = useListed(["Service", "Ingress", "PersistentVolumeClaim", "PodSnapshot"], { namespace });
  const canReadCluster = !!useRights("")?.("get", "/cluster/status");
  const cluster = useLoad(canReadCluster, () => call<ClusterStatus>("cluster"), { everyMs: 2000 });

  const watched = [pods, nodes, pools, workloads, others];
  const owned = workloads.items.filter((item) => item.kind !== "ReplicaSet" || !item.owner);
  const all = [nodes.items, owned, pools.items, others.items, pods.items].flat();
  if (!pods.isAllowed && !nodes.isAllowed) {
    return (
      <>
        <Title>Overview</Title>
        <Empty>
          <b>You may not list sandboxes in the namespace {namespace}</b>
          Enter one of your namespaces above.
        </Empty>
      </>
    );
  }
  return (
    <>
      <Title>Overview</Title>
      <Failure problem={watched.find((watch) => watch.error)?.error} />
      {watched.every((watch) => watch.isLoaded) ? (
        <>
          <Problems findings={[...controlPlaneProblems(cluster.data), ...objectProblems(all)]} />
          <div class="tiles">
            <Tile title="Sandboxes" items={pods.items} word="running" />
            {workloads.isAllowed && <Tile title="Workloads" items={owned} word="healthy" />}
            {nodes.isAllowed && <Tile title="Nodes" items={nodes.items} word="ready" />}
          </div>
          {nodes.isAllowed && <Nodes items={nodes.items} />}
          <div class="pair">
            {canReadCluster && <ControlPlane status={cluster.data} isCurrent={!cluster.error} />}
            {pools.isAllowed && <Pools items={pools.items} />}
          </div>
        </>
      ) : (
        <Loading />
      )}
    </>
  );
}

function Tile({ title, items, word }: { title: string; items: Item[]; word: string }) {
  const counts = { ok: 0, busy: 0, bad: 0, idle: 0 };
  for (const item of items) counts[healthOf(item).tone]++;
  const rest = [
    counts.busy && `${count(counts.busy)} pending`,
    counts.bad && `${count(counts.bad)} with problems`,
    counts.idle && `${count(counts.idle)} inactive`,
  ];
  return (
    <a class="card tile" href={link([title.toLowerCase()])}>
      <h2>{title}</h2>
      <p>
        <b>{count(counts.ok)}</b> {word}
        <span class="muted">{rest.filter(Boolean).join(" · ")}</span>
      </p>
      <span class="shares">
        {Object.entries(counts).map(
          ([tone, share]) => share > 0 && <span key={tone} class={tone} style={{ flexGrow: share }} />,
        )}
      </span>
    </a>
  );
}

function Nodes({ items }: { items: Item[] }) {
  const columns = nodeColumns(useNodeUsage(true));
  const rows = sorted(sorted(items, columns, "Name"), columns, "Status").slice(0, ROWS_MAX);
  return (
    <Card title="Nodes" aside={items.length > ROWS_MAX && <a href={link(["nodes"])}>All {count(items.length)}</a>}>
      {rows.length > 0 ? (
        <Table label="Nodes and their load" columns={columns} rows={rows} keyOf={(item) => item.uid} />
      ) : (
        <Empty>No node has joined yet, so no sandbox can run.</Empty>
      )}
    </Card>
  );
}

function ControlPlane({ status, isCurrent }: { status?: ClusterStatus; isCurrent: boolean }) {
  const servers = status?.servers ?? [];
  const health = (): Health => {
    if (!isCurrent) return { tone: "bad", label: "Unreachable" };
    if (!status?.leaderId) return { tone: "bad", label: "No leader" };
    return controlPlaneProblems(status).length > 0
      ? { tone: "busy", label: "Degraded" }
      : { tone: "ok", label: "Healthy" };
  };
  return (
    <Card title="Control plane" aside={(status || !isCurrent) && <Status {...health()} />}>
      <ul class="rows">
        {servers.map(({ id, name, role, apiAddress }) => (
          <li key={id}>
            <b>{name || `server ${id}`}</b>
            <span class="muted grow">{apiAddress}</span>
            <span class={`role ${role}`}>{role}</span>
          </li>
        ))}
      </ul>
    </Card>
  );
}

function Pools({ items }: { items: Item<Pool>[] }) {
  const rows = items.toSorted((a, b) => (a.name < b.name ? -1 : 1)).slice(0, ROWS_MAX);
  return (
    <Card
      title="Warm pools"
      aside={items.length > ROWS_MAX && <a href={link(["pools"])}>{plural(items.length, "pool")}</a>}
    >
      {rows.length === 0 && <Empty>No pools. A pool starts sandboxes before they are needed.</Empty>}
      <ul class="rows">
        {rows.map((item) => (
          <li key={item.uid}>
            <b>
              <ObjectLink to={item} />
            </b>
            <span class="muted grow">{`${item.namespace} · ${count(item.object?.status?.claimed ?? 0)} claimed`}</span>
            {poolFill.cell(item)}
          </li>
        ))}
      </ul>
    </Card>
  );
}
