// The first tab of every kind but pods.

import type {
  Build,
  Claim,
  Configuration,
  Ingress,
  Node,
  Pool,
  Resource,
  Service,
  Snapshot,
  Workload,
} from "../../api/types.ts";
import type { Item } from "../../api/watch.ts";
import { Age, Card, Empty, Facts, Loading, ObjectLink, Status, Tags, type FactList } from "../../components/basics.tsx";
import { sorted, Table } from "../../components/Table.tsx";
import { UsageCharts } from "../../charts/UsageCharts.tsx";
import { bytes, count, millis, quantity, unixSeconds, visible } from "../../model/format.ts";
import { healthOf, progress } from "../../model/health.ts";
import { ownerOf } from "../../model/kinds.ts";
import { BuildSteps } from "../images/Build.tsx";
import { imagesOf, POD_COLUMNS, portsOf, WORKLOAD_COLUMNS } from "../lists/columns.tsx";
import { useListed } from "../lists/useListed.ts";
import { useMembership } from "../lists/useMembership.ts";
import { NamespaceResources } from "../namespace/Namespace.tsx";
import { Quotas } from "../namespace/quotas.tsx";
import { Storage } from "../namespace/storage.tsx";
import { Data } from "./Data.tsx";
import { Events } from "./Events.tsx";
import { Routes } from "./Routes.tsx";

const pairs = (labels: Record<string, string> = {}) => Object.entries(labels).map((pair) => pair.join("="));
const tags = (values: string[] = []) => values.length > 0 && <Tags values={values} />;
export const nodeLink = (name?: string) => name && <ObjectLink to={{ kind: "Node", name }} />;

export function commonFacts(item: Item): FactList {
  const owner = ownerOf(item);
  return {
    Created: <Age at={item.created} suffix=" ago" />,
    Owner: owner && <ObjectLink to={owner}>{item.owner}</ObjectLink>,
    Labels: tags(pairs(item.labels)),
  };
}

function factsOf(item: Item): FactList {
  switch (item.kind) {
    case "Node": {
      const { spec, status } = item.object as Node;
      const { agentVersion, kernel, operatingSystem, architecture } = status?.nodeInfo ?? {};
      return {
        Addresses: status?.addresses?.join(", "),
        System: [operatingSystem, architecture, kernel].filter(Boolean).join(", "),
        Agent: agentVersion,
        GPUs: status?.allocatable?.gpu,
        Taints: tags(
          spec?.taints?.map((taint) => `${taint.key}${taint.value ? `=${taint.value}` : ""}:${taint.effect}`),
        ),
      };
    }
    case "Service": {
      const { spec, status } = item.object as Service;
      return {
        Type: spec?.type ?? "ClusterIP",
        Address: spec?.externalName ?? spec?.clusterIP,
        Ports: portsOf(item.object as Service),
        Endpoints: `${status?.endpoints?.filter((endpoint) => endpoint.ready).length ?? 0} ready`,
        Selector: tags(pairs(spec?.selector)),
      };
    }
    case "PersistentVolumeClaim": {
      const { spec, status } = item.object as Claim;
      return {
        Size: spec?.resources?.requests?.storage,
        Node: nodeLink(status?.nodeName),
        "Storage class": spec?.storageClassName,
      };
    }
    case "PodSnapshot": {
      const { spec, status } = item.object as Snapshot;
      return {
        Source: spec?.podName && <ObjectLink to={{ kind: "Pod", namespace: item.namespace, name: spec.podName }} />,
        Image: `snapshot.boss.dev/${item.name}`,
        Size: status?.size && bytes(quantity(status.size)),
        "Stored on": status?.nodes?.join(", "),
      };
    }
    case "SandboxPool": {
      const { spec, status } = item.object as Pool;
      const Ready = `${status?.ready ?? 0} of ${status?.desired ?? 0}`;
      const Claimed = status?.claimed ?? 0;
      return { Ready, Claimed, Minimum: spec?.min, Maximum: spec?.max, Images: imagesOf(item.object as Workload) };
    }
    case "ConfigMap":
    case "Secret": {
      const { type, immutable } = item.object as Configuration;
      return { Type: type, Immutable: immutable && "Yes" };
    }
    case "Ingress": {
      const certificates = (item.object as Ingress).spec?.tls?.map(
        ({ hosts = ["all hosts"], secretName = "no Secret" }) => `${hosts.join(", ")}: ${secretName}`,
      );
      return { Class: item.cells.CLASS, Address: item.cells.ADDRESS, TLS: tags(certificates) };
    }
    case "ImageTag":
      return {
        Snapshot: (
          <ObjectLink to={{ kind: "PodSnapshot", namespace: item.namespace, name: item.cells.SNAPSHOT ?? "" }} />
        ),
      };
    case "Build": {
      const { spec, status } = item.object as Build;
      return {
        Tags: tags(spec?.tags),
        Digest: status?.digest,
        "Failed at line": status?.line,
        "Debug image": status?.debugImage,
      };
    }
    case "Namespace":
    case "ResourceQuota":
      return {};
    default: {
      const { spec, status } = item.object as Workload;
      const last = status?.lastScheduleTime;
      return {
        [item.kind === "Job" ? "Succeeded" : "Ready"]: !spec?.schedule && progress(item as Item<Workload>).join(" of "),
        Schedule: spec?.schedule,
        "Last run": last && <Age at={unixSeconds(last)} suffix=" ago" />,
        Images: imagesOf(item.object as Workload),
      };
    }
  }
}

function Members({ item, belongs }: { item: Item; belongs: (member: Item) => boolean }) {
  const areJobs = item.kind === "CronJob";
  const { items, isLoaded, isAllowed } = useListed([areJobs ? "Job" : "Pod"], { namespace: item.namespace });
  const title = areJobs ? "Jobs" : "Sandboxes";
  const redundant = item.kind === "Node" ? "Node" : "Namespace";
  const columns = (areJobs ? WORKLOAD_COLUMNS : POD_COLUMNS).filter((column) => column.title !== redundant);
  const rows = sorted(sorted(items.filter(belongs), columns, "Age"), columns, "Status");
  if (!isAllowed) return null;
  return (
    <Card title={title} aside={count(rows.length)}>
      {rows.length > 0 && (
        <Table label={`${title} of ${item.name}`} columns={columns} rows={rows} keyOf={(row) => row.uid} />
      )}
      {rows.length === 0 && (isLoaded ? <Empty>None</Empty> : <Loading />)}
    </Card>
  );
}

function Providers({ node }: { node: Node }) {
  return (
    <Card title="Sandbox classes">
      <ul class="rows">
        {node.status?.runtimeCapabilities?.providers?.map(({ name, healthy, reason = "", startLatencyUs }) => (
          <li key={name}>
            <Status tone={healthy ? "ok" : "idle"} label={name} />
            <span class="muted grow end">
              {healthy
                ? `available${startLatencyUs ? `, starts in ${millis(startLatencyUs / 1000)}` : ""}`
                : visible(reason)}
            </span>
          </li>
        ))}
      </ul>
    </Card>
  );
}

function Conditions({ object }: { object: Resource }) {
  const conditions = object.status?.conditions ?? [];
  if (conditions.length === 0) return null;
  const facts = conditions.map((condition) => [
    condition.type,
    [condition.status, condition.message ?? condition.reason].filter(Boolean).join(": "),
  ]);
  return (
    <Card title="Conditions">
      <Facts facts={Object.fromEntries(facts) as FactList} />
    </Card>
  );
}

/** The cards that only one kind has. */
function Contents({ item }: { item: Item }) {
  switch (item.kind) {
    case "ConfigMap":
    case "Secret":
      return <Data item={item as Item<Configuration>} />;
    case "Ingress":
      return <Routes item={item as Item<Ingress>} />;
    case "Build":
      return <BuildSteps item={item as Item<Build>} />;
    case "Namespace":
      return <NamespaceResources namespace={item.name} />;
    case "ResourceQuota":
      return <Quotas namespace={item.namespace} name={item.name} />;
    default:
      return null;
  }
}

export function Summary({ item }: { item: Item }) {
  const node = item.kind === "Node" && (item.object as Node);
  const total = (node && node.status?.allocatable) || {};
  const belongs = useMembership(item);
  return (
    <>
      {node && healthOf(item).label !== "NotReady" && (
        <UsageCharts item={item} limits={{ cpu: quantity(total.cpu), memory: quantity(total.memory) }} />
      )}
      <div class="pair">
        <Card title="Details">
          <Facts facts={{ ...factsOf(item), ...commonFacts(item) }} />
        </Card>
        {node ? <Providers node={node} /> : <Conditions object={item.object as Resource} />}
      </div>
      {node && healthOf(item).label !== "NotReady" && <Storage node={item.name} />}
      <Contents item={item} />
      {belongs && <Members item={item} belongs={belongs} />}
      <Events item={item} />
    </>
  );
}
