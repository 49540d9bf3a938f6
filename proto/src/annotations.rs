//! Annotations of pods that agents, servers and `bossctl` obey. Knows no pod.

/// The grace of a stop or a deletion, in seconds; it counts before the pod's own.
pub const GRACE: &str = "boss.dev/deletion-grace-period-seconds";

/// Whoever has created the pod is about to attach to it, and wants all of its output.
pub const AWAITS_ATTACH: &str = "boss.dev/awaits-attach";

/// `bossctl stop` deletes the pod, as `bossctl run --rm` has promised.
pub const REMOVE_WHEN_STOPPED: &str = "boss.dev/remove-when-stopped";

/// The pod's `activeDeadlineSeconds` may be raised while it runs. It cannot be added once the pod is bound to a node.
pub const EXTENDABLE: &str = "boss.dev/extendable";

/// With `true`, the pod's claims and emptyDir volumes on disk get the image's files at their mount path while they are empty.
pub const POPULATE_VOLUMES: &str = "boss.dev/populate-volumes";

/// The container of a pod that is meant when nobody names one, as Kubernetes has it.
pub const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

/// Bytes a second that each container may read from the node's disk, and write to it.
pub const DISK_BANDWIDTH: &str = "boss.dev/disk-bandwidth";

/// The same in operations.
pub const DISK_IOPS: &str = "boss.dev/disk-iops";

/// With the value `kubernetes`: the object was converted from a Kubernetes manifest, and gets the defaults of one that depend on what
/// is stored. Admission removes it.
pub const DEFAULTS: &str = "boss.dev/defaults";

/// The ports of a pod or Service that the sandbox proxy serves without a credential: `8080,3000`, or `*`.
pub const PUBLIC_PORTS: &str = "boss.dev/public-ports";

/// Class that the pod's words mean, set when the pod is bound.
pub const RESOLVED_CLASS: &str = "boss.dev/resolved-class";

/// Provider that runs the pod, set when the pod is bound.
pub const PROVIDER: &str = "boss.dev/provider";

/// Why the pod was bound where it is.
pub const SCHEDULING_REASON: &str = "boss.dev/scheduling-reason";

/// The agent has proven that nothing of the sandbox is left; the pod waits for its finalizers only.
pub const ABSENCE_PROVEN: &str = "boss.dev/absence-proven";

/// Only the registry writes these, so no field manager owns them.
pub const SYSTEM: [&str; 5] = [RESOLVED_CLASS, PROVIDER, SCHEDULING_REASON, GRACE, ABSENCE_PROVEN];
