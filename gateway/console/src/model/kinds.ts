// The kinds of objects that the console has pages for.

import type { Item } from "../api/watch.ts";
import { link } from "../router.ts";

/** `resource` is the API's plural, `path` the first segment of an object's URL, and `list` the page that lists it. */
export const KINDS = {
  Pod: { resource: "pods", path: "sandboxes", list: "sandboxes", noun: "sandbox" },
  Deployment: { resource: "deployments", path: "deployments", list: "workloads", noun: "Deployment" },
  StatefulSet: { resource: "statefulsets", path: "statefulsets", list: "workloads", noun: "StatefulSet" },
  DaemonSet: { resource: "daemonsets", path: "daemonsets", list: "workloads", noun: "DaemonSet" },
  ReplicaSet: { resource: "replicasets", path: "replicasets", list: "workloads", noun: "ReplicaSet" },
  Job: { resource: "jobs", path: "jobs", list: "workloads", noun: "Job" },
  CronJob: { resource: "cronjobs", path: "cronjobs", list: "workloads", noun: "CronJob" },
  SandboxPool: { resource: "sandboxpools", path: "pools", list: "pools", noun: "pool" },
  Service: { resource: "services", path: "services", list: "services", noun: "Service" },
  PersistentVolumeClaim: { resource: "persistentvolumeclaims", path: "volumes", list: "volumes", noun: "volume" },
  PodSnapshot: { resource: "podsnapshots", path: "snapshots", list: "snapshots", noun: "snapshot" },
  Node: { resource: "nodes", path: "nodes", list: "nodes", noun: "node" },
  Event: { resource: "events", path: "", list: "events", noun: "event" },
  Namespace: { resource: "namespaces", path: "namespaces", list: "namespaces", noun: "namespace" },
  ResourceQuota: { resource: "resourcequotas", path: "quotas", list: "namespaces", noun: "quota" },
  Ingress: { resource: "ingresses", path: "ingresses", list: "ingresses", noun: "Ingress" },
  ConfigMap: { resource: "configmaps", path: "configmaps", list: "configmaps", noun: "ConfigMap" },
  Secret: { resource: "secrets", path: "secrets", list: "secrets", noun: "Secret" },
  ImageTag: { resource: "imagetags", path: "images", list: "images", noun: "image" },
  Build: { resource: "builds", path: "builds", list: "builds", noun: "build" },
  Revocation: { resource: "revocations", path: "", list: "tokens", noun: "revocation" },
} as const;

export type Kind = keyof typeof KINDS;

export const WORKLOADS: Kind[] = ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "Job", "CronJob"];

export const isClusterScoped = (kind = "") => ["Node", "Namespace", "Revocation"].includes(kind);

/** The name that users know. That of an ImageTag object is derived from its image name. */
export const titleOf = ({ kind, name, cells }: Item) => (kind === "ImageTag" && cells.IMAGE) || name;

export interface Reference {
  kind: string;
  namespace?: string;
  name: string;
}

export function kindAt(path: string): Kind | undefined {
  return (Object.keys(KINDS) as Kind[]).find((kind) => KINDS[kind].path === path);
}

/** Undefined for a kind without a page. */
export function pageOf({ kind, namespace, name }: Reference, ...tab: string[]): string | undefined {
  const path = Object.hasOwn(KINDS, kind) && KINDS[kind as Kind].path;
  return path ? link([path, ...(isClusterScoped(kind) ? [] : [namespace ?? ""]), name, ...tab]) : undefined;
}

export function ownerOf({ owner, namespace }: Item): Reference | undefined {
  const [kind, name] = owner?.split("/") ?? [];
  return kind && name ? { kind, namespace, name } : undefined;
}

export function restPath({ kind, namespace, name }: Pick<Item, "kind" | "namespace" | "name">): string {
  const parts = [...(namespace ? ["namespaces", namespace] : []), KINDS[kind].resource, name].filter(Boolean);
  return `apis/boss.dev/v1/${parts.map(encodeURIComponent).join("/")}`;
}
