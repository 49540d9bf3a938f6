// The list pages: their kinds and their columns.

import { useNodeUsage } from "../../api/metrics.ts";
import type { Claim, Pool, Service, Snapshot, Workload } from "../../api/types.ts";
import type { Item } from "../../api/watch.ts";
import type { IconName } from "../../components/Icon.tsx";
import type { Column } from "../../components/Table.tsx";
import type { Tone } from "../../model/health.ts";
import { WORKLOADS, type Kind } from "../../model/kinds.ts";
import { useUsageColumns } from "../namespace/usage.tsx";
import { useQuotaColumn } from "../namespace/quotas.tsx";
import {
  age,
  cause,
  EVENT_COLUMNS,
  imagesOf,
  menu,
  name,
  namespace,
  nodeColumns,
  POD_COLUMNS,
  poolFill,
  portsOf,
  size,
  status,
  text,
  WORKLOAD_COLUMNS,
} from "./columns.tsx";

export interface List {
  path: IconName;
  title: string;
  kinds: Kind[];
  /** The text for an empty list, which explains how to create the first object. */
  empty: string;
  sort: string;
  /** Replaces the usual filters by state. */
  states?: Record<string, Tone>;
  hasNoSelection?: boolean;
  /** A hook, because some columns load data of their own. */
  useColumns: () => Column<Item>[];
}

/** Returns the same array on every render, so that the list is not sorted again. */
const fixed = (columns: Column<Item>[]) => () => columns;

/** A column of `bossctl get`. */
const cell = (title: string, width?: number, header = title.toUpperCase()) =>
  text(title, width, (_, item) => item.cells[header]?.replaceAll(",", ", "));

export const LISTS: List[] = [
  {
    path: "sandboxes",
    title: "Sandboxes",
    kinds: ["Pod"],
    empty: "A sandbox is a pod: a container, process, WebAssembly module or virtual machine.",
    sort: "Age",
    useColumns: fixed(POD_COLUMNS),
  },
  {
    path: "workloads",
    title: "Workloads",
    kinds: WORKLOADS,
    empty: "Deployments, StatefulSets, DaemonSets, Jobs and CronJobs keep sandboxes running.",
    sort: "Name",
    useColumns: fixed(WORKLOAD_COLUMNS),
  },
  {
    path: "pools",
    title: "Pools",
    kinds: ["SandboxPool"],
    empty: "A SandboxPool starts sandboxes before they are needed.",
    sort: "Name",
    useColumns: fixed([
      name,
      namespace,
      status,
      poolFill,
      text<Pool>("Claimed", 90, (pool) => `${pool.status?.claimed ?? 0}`),
      text<Workload>("Images", undefined, imagesOf, "wider muted"),
      age,
      menu,
    ]),
  },
  {
    path: "services",
    title: "Services",
    kinds: ["Service"],
    empty: "A Service gives a group of sandboxes one name and address.",
    sort: "Name",
    useColumns: fixed([
      name,
      namespace,
      status,
      text<Service>("Type", 120, (service) => service.spec?.type ?? "ClusterIP", "wider"),
      text<Service>("Address", 140, (service) => service.spec?.externalName ?? service.spec?.clusterIP),
      text<Service>("Ports", undefined, portsOf, "wider"),
      age,
      menu,
    ]),
  },
  {
    path: "ingresses",
    title: "Ingresses",
    kinds: ["Ingress"],
    empty: "An Ingress routes HTTP requests to Services by host and path.",
    sort: "Name",
    useColumns: fixed([name, namespace, status, cell("Hosts"), { ...cell("Address", 160), class: "wider" }, age, menu]),
  },
  {
    path: "configmaps",
    title: "ConfigMaps",
    kinds: ["ConfigMap"],
    empty: "A ConfigMap holds files and environment variables for sandboxes.",
    sort: "Name",
    states: {},
    useColumns: fixed([
      name,
      namespace,
      { ...cell("Keys", 80, "DATA"), order: (item) => Number(item.cells.DATA) },
      age,
      menu,
    ]),
  },
  {
    path: "secrets",
    title: "Secrets",
    kinds: ["Secret"],
    empty: "A Secret holds passwords, keys and certificates for sandboxes.",
    sort: "Name",
    states: {},
    useColumns: fixed([name, namespace, cell("Type"), cell("Keys", undefined, "DATA"), age, menu]),
  },
  {
    path: "volumes",
    title: "Volumes",
    kinds: ["PersistentVolumeClaim"],
    empty: "A volume is a PersistentVolumeClaim: files that outlive sandboxes.",
    sort: "Name",
    useColumns: fixed([
      name,
      namespace,
      status,
      size<Claim>((claim) => claim.spec?.resources?.requests?.storage),
      text<Claim>("Node", undefined, (claim) => claim.status?.nodeName, "wider"),
      age,
      menu,
    ]),
  },
  {
    path: "snapshots",
    title: "Snapshots",
    kinds: ["PodSnapshot"],
    empty: "A snapshot saves a sandbox, and new sandboxes start from it.",
    sort: "Age",
    useColumns: fixed([
      name,
      namespace,
      status,
      text<Snapshot>("Source", undefined, (snapshot) => snapshot.spec?.podName, "wider"),
      size<Snapshot>((snapshot) => snapshot.status?.size),
      text<Snapshot>("Copies", 80, (snapshot) => `${snapshot.status?.nodes?.length ?? 0}`, "wider"),
      age,
      menu,
    ]),
  },
  {
    path: "images",
    title: "Images",
    kinds: ["ImageTag"],
    empty: "bossctl build -t NAME stores an image in a namespace.",
    sort: "Name",
    states: {},
    useColumns: fixed([name, namespace, cell("Snapshot"), age, menu]),
  },
  {
    path: "builds",
    title: "Builds",
    kinds: ["Build"],
    empty: "bossctl build builds an image from a Dockerfile. By default, a finished build is kept for an hour.",
    sort: "Age",
    useColumns: fixed([name, namespace, { ...status, width: 130 }, cell("Steps", 70), cell("Tags"), cause, age, menu]),
  },
  {
    path: "namespaces",
    title: "Namespaces",
    kinds: ["Namespace"],
    empty: "A namespace separates the objects of one team from those of others.",
    sort: "Name",
    states: {},
    hasNoSelection: true,
    useColumns: () => [name, { ...status, width: 120 }, useQuotaColumn(), ...useUsageColumns(), menu],
  },
  {
    path: "nodes",
    title: "Nodes",
    kinds: ["Node"],
    empty: "A node is a machine that runs sandboxes.",
    sort: "Name",
    useColumns: () => [...nodeColumns(useNodeUsage(true)), age, menu],
  },
  {
    path: "events",
    title: "Events",
    kinds: ["Event"],
    empty: "Events record recent changes to objects.",
    sort: "Seen",
    states: { warnings: "bad", normal: "idle" },
    hasNoSelection: true,
    useColumns: fixed(EVENT_COLUMNS),
  },
];
