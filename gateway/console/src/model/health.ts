// The state of an object and its cause, as gateway/src/health.rs computes them.

import type { Resource, Workload } from "../api/types.ts";
import type { Item } from "../api/watch.ts";

export type Tone = "ok" | "busy" | "idle" | "bad";

export interface Health {
  tone: Tone;
  label: string;
  cause?: string;
  /** A state that is normal for a while becomes a problem at this time, in Unix seconds. */
  stuck?: { at: number; cause: string };
}

export function condition(object: Resource | undefined, type: string, status: string) {
  return object?.status?.conditions?.find((entry) => entry.type === type && entry.status === status);
}

/** How many pods are ready, or have succeeded for a Job, and how many are desired. */
export function progress({ kind, object }: Item<Workload>): [number, number] {
  const { spec = {}, status = {} } = object ?? {};
  if (kind === "Job") return [status.succeeded ?? 0, spec.completions ?? 1];
  if (kind === "DaemonSet") return [status.numberReady ?? 0, status.desiredNumberScheduled ?? 0];
  return [status.readyReplicas ?? 0, spec.replicas ?? 1];
}

/** Caches the result for each version of an item, because lists recompute every item on each change. */
export function memoized<T>(compute: (item: Item) => T): (item: Item) => T {
  const cache = new WeakMap<Item, T>();
  return (item) => {
    let value = cache.get(item);
    if (value === undefined) cache.set(item, (value = compute(item)));
    return value;
  };
}

export function healthOf({ health, cells }: Item): Health {
  if (!health) return { tone: "idle", label: cells.STATUS ?? "" };
  const { label, stuck } = health;
  return stuck && Date.now() / 1000 >= stuck.at ? { tone: "bad", label, cause: stuck.cause } : health;
}
