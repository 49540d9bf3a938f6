// Current usage, from the Kubernetes metrics API, and the history that nodes keep.

import { quantity } from "../model/format.ts";
import { call, rest } from "./http.ts";
import { useLoad } from "./load.ts";
import type { Amounts } from "./types.ts";
import type { Item } from "./watch.ts";

const API = "apis/metrics.k8s.io/v1beta1";

export interface Usage {
  /** CPU usage in cores. */
  cpu: number;
  /** Memory usage in bytes. */
  memory: number;
}

interface Metrics {
  metadata: { name: string };
  usage?: Amounts;
  containers?: { usage: Amounts }[];
}

function usageOf({ usage, containers }: Metrics): Usage {
  const parts = containers?.map((container) => container.usage) ?? [usage ?? {}];
  const sum = (field: keyof Amounts) => parts.reduce((total, part) => total + quantity(part[field]), 0);
  return { cpu: sum("cpu"), memory: sum("memory") };
}

/** Loads the usage of a pod, or of a node if the namespace is empty. */
export async function loadUsage(namespace: string, name: string): Promise<Usage> {
  const path = namespace ? `namespaces/${namespace}/pods/${name}` : `nodes/${name}`;
  return usageOf(await rest<Metrics>("GET", `${API}/${path}`));
}

export function useNodeUsage(isEnabled: boolean): Map<string, Usage> | undefined {
  const load = async () => {
    const { items } = await rest<{ items: Metrics[] }>("GET", `${API}/nodes`);
    return new Map(items.map((metrics) => [metrics.metadata.name, usageOf(metrics)]));
  };
  return useLoad(isEnabled, load, { everyMs: 5000 }).data;
}

export type Metric =
  | "cpuMillis"
  | "memoryBytes"
  | "cpuThrottledPercent"
  | `disk${"Read" | "Write"}BytesPerSecond`
  | `network${"Receive" | "Transmit"}BytesPerSecond`;

export interface Sample {
  unixSeconds: string | number;
  usage?: Partial<Record<Metric, string | number>>;
}

/** Loads the last hour of a pod or node, oldest first. */
export async function loadHistory({ kind, namespace, name, uid, cells }: Item): Promise<Sample[]> {
  const params = kind === "Node" ? { node: name } : { node: cells.NODE, namespace, uid };
  return (await call<{ samples: Sample[] }>("usage.history", params)).samples;
}
