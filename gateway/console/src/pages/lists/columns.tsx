// The columns of tables of objects.

import { ActionMenu } from "../../actions/Actions.tsx";
import type { Usage } from "../../api/metrics.ts";
import type { ClusterEvent, Node, Pool, Service, Workload } from "../../api/types.ts";
import type { Item } from "../../api/watch.ts";
import { Age, Meter, ObjectLink, Status, Tags } from "../../components/basics.tsx";
import type { Column } from "../../components/Table.tsx";
import { bytes, cores, plural, quantity, unixSeconds, visible } from "../../model/format.ts";
import { healthOf, progress } from "../../model/health.ts";
import { titleOf } from "../../model/kinds.ts";

const TONES = ["bad", "busy", "ok", "idle"];

export function text<T>(
  title: string,
  width: number | undefined,
  value: (object: T, item: Item<T>) => string | undefined,
  classes = "wide",
) {
  const cell = (item: Item) => visible(value(item.object as T, item as Item<T>) ?? "");
  return { title, width, class: classes, cell, order: cell } satisfies Column<Item>;
}

export function size<T>(value: (object: T) => string | undefined): Column<Item> {
  const order = (item: Item) => quantity(value(item.object as T));
  return { title: "Size", width: 100, class: "wide", order, cell: (item) => (order(item) ? bytes(order(item)) : "") };
}

export const name: Column<Item> = {
  title: "Name",
  class: "name",
  cell: (item) => <ObjectLink to={item}>{titleOf(item)}</ObjectLink>,
  order: titleOf,
};
export const namespace = text("Namespace", 110, (_, item) => item.namespace);
export const status: Column<Item> = {
  title: "Status",
  width: 160,
  class: "state",
  cell: (item) => <Status {...healthOf(item)} />,
  order: (item) => TONES.indexOf(healthOf(item).tone) + healthOf(item).label,
};
const restarts = ({ cells }: Item) => (Number(cells.RESTARTS) ? plural(Number(cells.RESTARTS), "restart") : "");
export const cause = text(
  "Reason",
  undefined,
  (_, item) => [restarts(item), healthOf(item).cause].filter(Boolean).join("; "),
  "wider muted",
);
export const age: Column<Item> = {
  title: "Age",
  width: 68,
  class: "wide",
  cell: (item) => <Age at={item.created} />,
  order: (item) => -item.created,
};
export const menu: Column<Item> = {
  title: "Actions",
  width: 44,
  class: "controls",
  cell: (item) => <ActionMenu item={item} />,
};

export const POD_COLUMNS: Column<Item>[] = [
  name,
  namespace,
  status,
  cause,
  text("Class", 88, (_, item) => item.cells.CLASS, "wider"),
  text("Node", 100, (_, item) => item.cells.NODE),
  age,
  menu,
];

export function imagesOf({ spec }: Workload): string {
  const template = spec?.template ?? spec?.jobTemplate?.spec?.template;
  return template?.spec?.containers?.map((container) => container.image ?? container.command?.[0]).join(", ") ?? "";
}

export const WORKLOAD_COLUMNS: Column<Item>[] = [
  name,
  namespace,
  text("Kind", 116, (_, item) => item.kind),
  status,
  text<Workload>("Ready", 110, (workload, item) => workload.spec?.schedule ?? progress(item).join("/")),
  text<Workload>("Images", undefined, imagesOf, "wider muted"),
  age,
  menu,
];

export function portsOf({ spec }: Service): string {
  const ports = spec?.ports ?? [];
  return ports
    .map((port) => `${port.port}${port.nodePort ? `:${port.nodePort}` : ""}/${port.protocol ?? "TCP"}`)
    .join(", ");
}

export function classesOf(node: Node): string[] {
  const providers = node.status?.runtimeCapabilities?.providers?.filter((provider) => provider.healthy) ?? [];
  return [
    ...new Set(providers.flatMap((provider) => [...(provider.classes ?? []), ...(provider.handlerClasses ?? [])])),
  ].sort();
}

function load(title: string, field: keyof Usage, usage?: Map<string, Usage>): Column<Item> {
  const format = field === "cpu" ? cores : bytes;
  const total = (item: Item) => quantity((item.object as Node).status?.allocatable?.[field]);
  const share = (item: Item) => (usage?.get(item.name)?.[field] ?? 0) / total(item) || 0;
  const cell = (item: Item) =>
    usage?.has(item.name) && (
      <Meter isLoad share={share(item)} text={`${Math.round(share(item) * 100)}% of ${format(total(item))}`} />
    );
  return { title, width: field === "cpu" ? 160 : 200, class: "wide", cell, order: share };
}

export const nodeColumns = (usage?: Map<string, Usage>): Column<Item>[] => [
  name,
  { ...status, width: 130 },
  { title: "Classes", width: 250, class: "wider", cell: (item) => <Tags values={classesOf(item.object as Node)} /> },
  load("CPU", "cpu", usage),
  load("Memory", "memory", usage),
];

export const poolFill: Column<Item> = {
  title: "Ready",
  width: 150,
  class: "wide",
  cell: (item) => {
    const { ready = 0, desired = 0 } = (item.object as Pool).status ?? {};
    return <Meter share={ready / desired} text={`${ready} of ${desired}`} />;
  },
};

const lastSeen = (item: Item) => unixSeconds((item.object as ClusterEvent).lastTimestamp) || item.created;

export const EVENT_COLUMNS: Column<Item>[] = [
  { title: "Seen", width: 72, cell: (item) => <Age at={lastSeen(item)} />, order: (item) => -lastSeen(item) },
  { ...status, title: "Reason" },
  {
    title: "Object",
    width: 240,
    class: "wide",
    cell: (item) => {
      const to = (item.object as ClusterEvent).involvedObject;
      return to && <ObjectLink to={to}>{`${to.kind}/${to.name}`}</ObjectLink>;
    },
  },
  { ...namespace, class: "wider" },
  text<ClusterEvent>(
    "Message",
    undefined,
    (event) => ((event.count ?? 1) > 1 ? `(${event.count}×) ` : "") + (event.message ?? ""),
    "",
  ),
];
