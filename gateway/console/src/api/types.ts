// The fields of the API's messages that the console reads. Protobuf JSON omits defaults, and has 64-bit numbers as strings.

type Labels = Record<string, string>;

export interface Condition {
  type: string;
  status: string;
  reason?: string;
  message?: string;
  lastTransitionTime?: string;
}

export interface Resource<Spec = object, Status = object> {
  metadata: { creationTimestamp?: string; deletionTimestamp?: string; annotations?: Labels };
  spec?: Spec;
  status?: Status & { conditions?: Condition[] };
}

export interface Amounts {
  cpu?: string;
  memory?: string;
  disk?: string;
  gpu?: string;
}

export interface Container {
  name: string;
  image?: string;
  command?: string[];
  args?: string[];
  ports?: { name?: string; containerPort: number; hostPort?: number; protocol?: string }[];
  resources?: { requests?: Amounts; limits?: Amounts };
}

interface ContainerState {
  waiting?: { reason?: string; message?: string };
  running?: object;
  terminated?: { exitCode?: number; reason?: string };
}

interface ContainerStatus {
  name: string;
  state?: ContainerState;
  lastState?: ContainerState;
  restartCount?: number;
  ready?: boolean;
}

interface PodSpec {
  containers?: Container[];
  initContainers?: Container[];
  nodeName?: string;
  runState?: string;
  isolation?: string;
  resources?: { limits?: Amounts };
  network?: { mode?: string; egress?: string[]; deny?: string[] };
  expiry?: { expiresAt?: string; action?: string };
  idle?: { afterSeconds?: number };
  volumes?: { persistentVolumeClaim?: { claimName: string } }[];
}

export type Pod = Resource<
  PodSpec,
  {
    phase?: string;
    sandboxState?: string;
    sandboxId?: string;
    attempt?: number;
    message?: string;
    podIp?: string;
    scheduledAt?: string;
    imagesReadyAt?: string;
    networkReadyAt?: string;
    runtimeReadyAt?: string;
    startTime?: string;
    containerStatuses?: ContainerStatus[];
    initContainerStatuses?: ContainerStatus[];
  }
>;

export interface Provider {
  name: string;
  classes?: string[];
  handlerClasses?: string[];
  healthy?: boolean;
  reason?: string;
  startLatencyUs?: number;
}

export type Node = Resource<
  { unschedulable?: boolean; taints?: { key: string; value?: string; effect: string }[] },
  {
    allocatable?: Amounts;
    addresses?: string[];
    images?: { names?: string[] }[];
    nodeInfo?: { agentVersion?: string; kernel?: string; operatingSystem?: string; architecture?: string };
    runtimeCapabilities?: { providers?: Provider[] };
  }
>;

/** A Deployment, ReplicaSet, StatefulSet, DaemonSet, Job or CronJob. */
export type Workload = Resource<
  {
    replicas?: number;
    completions?: number;
    paused?: boolean;
    suspend?: boolean;
    schedule?: string;
    persistentVolumeClaimRetentionPolicy?: { whenDeleted?: string; whenScaled?: string };
    selector?: { matchLabels?: Labels };
    template?: { spec?: PodSpec };
    jobTemplate?: { spec?: { template?: { spec?: PodSpec } } };
  },
  {
    readyReplicas?: number;
    updatedReplicas?: number;
    numberReady?: number;
    desiredNumberScheduled?: number;
    succeeded?: number;
    lastScheduleTime?: string;
  }
>;

export type Pool = Resource<
  { min?: number; max?: number; template?: { spec?: PodSpec } },
  { ready?: number; desired?: number; claimed?: number }
>;

export type Service = Resource<
  {
    type?: string;
    clusterIP?: string;
    externalName?: string;
    selector?: Labels;
    ports?: { port: number; nodePort?: number; protocol?: string }[];
  },
  { endpoints?: { ready?: boolean }[] }
>;

export type Claim = Resource<
  { storageClassName?: string; resources?: { requests?: { storage?: string } } },
  { phase?: string; nodeName?: string; reclaimPolicy?: string }
>;

export type Snapshot = Resource<
  { podName?: string },
  { phase?: string; message?: string; size?: string; nodes?: string[]; class?: string }
>;

/** A ConfigMap, or a Secret with placeholders for its values. */
export interface Configuration extends Resource {
  type?: string;
  immutable?: boolean;
  data?: Labels;
  binaryData?: Labels;
}

export interface IngressBackend {
  service?: { name: string; port?: { name?: string; number?: number } };
}

export type Ingress = Resource<{
  defaultBackend?: IngressBackend;
  tls?: { hosts?: string[]; secretName?: string }[];
  rules?: { host?: string; http?: { paths?: { path?: string; pathType?: string; backend?: IngressBackend }[] } }[];
}>;

export type Build = Resource<
  { dockerfile?: string; tags?: string[] },
  {
    digest?: string;
    line?: number;
    debugImage?: string;
    steps?: { text?: string; phase?: string; message?: string; durationMs?: number }[];
  }
>;

export interface ClusterEvent extends Resource {
  involvedObject?: { kind: string; namespace?: string; name: string; uid?: string };
  type?: string;
  reason?: string;
  message?: string;
  source?: string;
  count?: number;
  lastTimestamp?: string;
}

export interface Session {
  local: boolean;
  provider: boolean;
  namespace: string;
  version: string;
  user: { username: string } | null;
}

export interface Rule {
  verbs?: string[];
  resources?: string[];
  resourceNames?: string[];
  nonResourcePaths?: string[];
}

export interface ClusterStatus {
  leaderId?: string;
  alarms?: string[];
  servers?: { id: string; name?: string; role: string; apiAddress?: string; version?: string; error?: string }[];
}

export interface Placement {
  summary?: string;
  remedies?: string[];
  victims?: { namespace: string; name: string; node: string }[];
  nodes?: {
    node: string;
    reasons?: string[];
    terms?: { startMs?: number; queueMs?: number; fetchMs?: number; inUsePercent?: number; pods?: number };
  }[];
}

export interface Command {
  id: string;
  spec?: { args?: string[]; terminal?: object; labels?: Labels };
  state?: string;
  exitCode?: number;
  message?: string;
  startedAt?: string;
  finishedAt?: string;
  outputBytes?: string;
}

/** A message of the stream `command`. */
export interface CommandData {
  command?: Command;
  finished?: Command;
  offset?: number;
  data?: string;
  stderr?: boolean;
  lost?: number;
}

export interface FileInfo {
  path: string;
  type?: string;
  size?: string;
  mode?: number;
  owner?: string;
  modifiedSeconds?: string;
  symlinkTarget?: string;
}

export interface LogRecord {
  time?: string;
  stream?: string;
  content?: string;
  partial?: boolean;
  sequence?: string;
}

/** The container that a request targets. */
export interface Target {
  namespace: string;
  name: string;
  /** Keeps a request from reaching a later pod of the same name. */
  uid: string;
  container?: string;
}
