//! Well-known annotations that agents, servers and `bossctl` act on.

/// The grace period of a stop or a deletion, in seconds. It overrides the pod's own.
pub const GRACE: &str = "boss.dev/deletion-grace-period-seconds";

/// The number of the signal with which a stop begins. It overrides the containers' stop signals.
pub const STOP_SIGNAL: &str = "boss.dev/stop-signal";

/// Indicates that the pod's creator is about to attach and needs all of its output. As the label of
/// a command, it indicates that its starter reconnects after an outage.
pub const AWAITS_ATTACH: &str = "boss.dev/awaits-attach";

/// Makes `bossctl stop` delete the pod. Set by `bossctl run --rm`.
pub const REMOVE_WHEN_STOPPED: &str = "boss.dev/remove-when-stopped";

/// Allows raising the pod's `activeDeadlineSeconds` while it runs. It cannot be added once the pod
/// is bound to a node.
pub const EXTENDABLE: &str = "boss.dev/extendable";

/// If `true`, the pod's empty claims and disk-backed emptyDir volumes are populated with the
/// image's files at their mount path.
pub const POPULATE_VOLUMES: &str = "boss.dev/populate-volumes";

/// The attributes of a container of the Docker Engine API. As in Docker, it has the file
/// `/.dockerenv`, and setuid programs work on its claims.
pub const DOCKER_CONTAINER: &str = "boss.dev/docker-container";

/// The container to use when a request names none, as in Kubernetes.
pub const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

/// The mutating webhooks that have changed a pod, as `CONFIGURATION/WEBHOOK` with commas between. Only
/// admission writes it. They do not see the pod's forks and successors again.
pub const MUTATED_BY: &str = "boss.dev/mutated-by";

/// The disk bandwidth limit of each container in bytes per second, for reads and for writes.
pub const DISK_BANDWIDTH: &str = "boss.dev/disk-bandwidth";

/// The disk limit of each container in operations per second, for reads and for writes.
pub const DISK_IOPS: &str = "boss.dev/disk-iops";

/// The value `kubernetes` marks an object that was converted from a Kubernetes manifest, so that it
/// gets the defaults that depend on the stored object. Admission removes it.
pub const DEFAULTS: &str = "boss.dev/defaults";

/// The ports of a pod or Service that the sandbox proxy serves without a credential: `8080,3000`, or `*`.
pub const PUBLIC_PORTS: &str = "boss.dev/public-ports";

/// The `Host` header that the sandbox proxy sends to the pod. `${PORT}` is replaced by the port.
pub const PROXY_HOST: &str = "boss.dev/proxy-host";

/// If `true`, the pod's node samples its usage every 5 seconds, and includes its disk usage.
pub const USAGE_HISTORY: &str = "boss.dev/usage-history";

/// The attributes of an E2B sandbox. E2B's API knows only pods that have it.
pub const E2B_SANDBOX: &str = "e2b.boss.dev/sandbox";

/// The sandbox class that the pod's spec resolves to. Set when the pod is bound.
pub const RESOLVED_CLASS: &str = "boss.dev/resolved-class";

/// The provider that runs the pod. Set when the pod is bound.
pub const PROVIDER: &str = "boss.dev/provider";

/// The reason that the pod was bound to its node.
pub const SCHEDULING_REASON: &str = "boss.dev/scheduling-reason";

/// Indicates that the agent has verified that the sandbox no longer exists, so the pod only waits
/// for its finalizers.
pub const ABSENCE_PROVEN: &str = "boss.dev/absence-proven";

/// The annotations that only the registry writes, and that no field manager owns.
pub const SYSTEM: [&str; 5] = [RESOLVED_CLASS, PROVIDER, SCHEDULING_REASON, GRACE, ABSENCE_PROVEN];
