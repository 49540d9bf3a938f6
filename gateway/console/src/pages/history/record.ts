// The record of a sandbox, as `boss.v1.History` returns it.

import type { Command } from "../../api/types.ts";
import type { Health } from "../../model/health.ts";

export interface RecordedContainer {
  name?: string;
  args?: string[];
  peakMemoryBytes?: string;
  peakCpuMillicores?: string;
  cpuMicros?: string;
  oomKills?: string;
  log?: { content?: string; partial?: boolean }[];
}

export interface SandboxRecord {
  id: string;
  namespace: string;
  name: string;
  labels?: Record<string, string>;
  image?: string;
  nodeName?: string;
  creator?: string;
  createdAt?: string;
  state: string;
  reason?: string;
  message?: string;
  exitCode?: number;
  events?: { time?: string; type: string; nodeName?: string; user?: string; reason?: string; message?: string }[];
  containers?: RecordedContainer[];
  commands?: { command: Command; output?: string }[];
  warnings?: string[];
}

export function healthOf({ state }: SandboxRecord): Health {
  return { tone: state === "Running" ? "ok" : state === "Failed" ? "bad" : "idle", label: state };
}
