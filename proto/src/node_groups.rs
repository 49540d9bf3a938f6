//! The life cycle of a node group's machines, which the leader and `bossctl node autoscale` share.
//! Pure.

use crate::{
    hibernation, inodes,
    intent::{PodPhase, words},
    kind::Kind,
    lifetime::{timestamp, unix_ms},
    pod_restart,
    v1::{
        NodeGroupFailure, NodeGroupMember, NodeGroupSpec, NodeGroupStatus, NodeImage, Object, Pod,
        object::Body,
    },
};

/// The label with the name of a node's group.
pub const LABEL: &str = "boss.dev/node-group";
/// Cluster Autoscaler's annotation that forbids or allows taking a pod off its node.
const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";

const BACKOFF_INITIAL_MS: u64 = 5_000;
const BACKOFF_MAX_MS: u64 = 600_000;
/// With these two limits, the status of the largest group fits in an object.
const MESSAGES_MAX: usize = 64;
const MESSAGE_BYTES_MAX: usize = 400;

words! {
    /// The state of a machine in a node group.
    MemberPhase, "phase" {
        /// The cluster wants the node. No machine exists yet, so the leader may withdraw it.
        Requested = "Requested",
        /// The hook has been asked for a machine.
        Joining = "Joining",
        /// The node is Ready.
        Ready = "Ready",
        /// The node was Ready, and is now unreachable or deleted.
        Lost = "Lost",
        /// The node can go. The leader may withdraw that.
        Unneeded = "Unneeded",
        /// Its pods and data are being moved.
        Draining = "Draining",
        /// The machine is to be destroyed.
        Removing = "Removing",
    }
}

impl MemberPhase {
    /// Returns the member's phase, or `None` for one that a later release has added.
    #[must_use]
    pub fn of(member: &NodeGroupMember) -> Option<Self> {
        member.phase.parse().ok()
    }

    /// Puts the member into this phase.
    pub fn enter(self, member: &mut NodeGroupMember, now_ms: u64) {
        if Self::of(member) != Some(self) {
            member.phase = self.to_string();
            member.last_transition_time = Some(timestamp(now_ms));
        }
    }
}

/// Sets the defaults.
pub(crate) fn fill(spec: &mut NodeGroupSpec) {
    spec.join_timeout_seconds.get_or_insert(600);
    spec.scale_in_delay_seconds.get_or_insert(600);
    spec.scale_in_utilization.get_or_insert(50);
}

/// Whether the next attempt after a failure must still wait.
#[must_use]
pub fn is_backing_off(failure: Option<&NodeGroupFailure>, now_ms: u64) -> bool {
    let not_before = failure.and_then(|failure| failure.not_before.as_ref());
    not_before.is_some_and(|time| now_ms < unix_ms(time))
}

/// Records a failure, and doubles the backoff. Attempts that fail together count once.
pub fn record_failure(failure: &mut Option<NodeGroupFailure>, message: String, now_ms: u64) {
    if !is_backing_off(failure.as_ref(), now_ms) {
        let count = failure.as_ref().map_or(0, |failure| failure.count);
        let delay_ms = (BACKOFF_INITIAL_MS << count.min(16)).min(BACKOFF_MAX_MS);
        let not_before = Some(timestamp(now_ms + delay_ms));
        *failure = Some(NodeGroupFailure { message, count: count.saturating_add(1), not_before });
    }
}

/// Updates `desired`, and limits the size of the messages. Call it before each write.
pub fn normalize(status: &mut NodeGroupStatus) {
    use MemberPhase::{Joining, Ready, Requested};
    let phases = status.nodes.iter().filter_map(MemberPhase::of);
    status.desired =
        phases.map(|phase| u32::from(matches!(phase, Requested | Joining | Ready))).sum();
    let of_members = status.nodes.iter_mut().flat_map(|member| {
        member.failure.iter_mut().map(|failure| &mut failure.message).chain([&mut member.message])
    });
    let messages = status.failure.iter_mut().map(|failure| &mut failure.message).chain(of_members);
    for (index, message) in messages.filter(|message| !message.is_empty()).enumerate() {
        let bytes_max = if index < MESSAGES_MAX { MESSAGE_BYTES_MAX } else { 0 };
        message.truncate(message.floor_char_boundary(bytes_max));
    }
}

/// Whether the pod belongs to a DaemonSet, and so ends with its node.
#[must_use]
pub fn is_daemon(pod: &Pod) -> bool {
    pod_restart::workload(pod).is_some_and(|owner| owner.kind == Kind::DaemonSet.as_str())
}

/// Explains why scaling in must leave the pod on its node, even if it fits another one.
#[must_use]
pub fn obstacle(pod: &Pod) -> Option<String> {
    if is_daemon(pod) || pod.metadata.as_ref()?.deletion_timestamp.is_some() {
        return None;
    }
    let has_exited = PodPhase::of(pod).is_terminal();
    let has_refused_move =
        hibernation::last_move(pod).is_some_and(|last| last.reason == inodes::IN_USE);
    let owner = pod_restart::workload(pod).map(|owner| owner.kind.parse::<Kind>().ok());
    let mut volumes = pod.spec.iter().flat_map(|spec| &spec.volumes);
    let problem = match (hibernation::annotation(pod, SAFE_TO_EVICT), owner) {
        (_, None) if has_exited => "it has exited, and its files cannot move: delete it",
        _ if has_exited => return None,
        (Some("false"), _) => "it is annotated as not safe to evict",
        // Only a checkpoint shows that, and each attempt would close the pod's connections.
        (_, None) if has_refused_move && !inodes::has_consent(pod) => "it relies on inode numbers",
        (_, None) => return inodes::obstacle(pod),
        (Some("true"), _) | (_, Some(Some(Kind::SandboxPool))) => return None,
        _ if hibernation::is_requested(pod) => "it is hibernated, and belongs to a workload",
        _ if volumes.any(|volume| volume.empty_dir.is_some() || volume.host_path.is_some()) => {
            "it has an emptyDir or hostPath volume"
        }
        (_, Some(Some(Kind::ReplicaSet | Kind::StatefulSet))) => return None,
        _ => "an eviction would lose its work",
    };
    Some(problem.to_owned())
}

/// The kinds other than pods whose objects have data on nodes. Built images are PodSnapshots.
pub const DATA_KINDS: [Kind; 3] =
    [Kind::PersistentVolumeClaim, Kind::PodSnapshot, Kind::StorageSnapshot];

/// Whether the object's data would be lost with the node. Copies count only on the other nodes for
/// which `stays` holds, and in the bucket.
pub fn is_only_on(object: &Object, node: &str, stays: impl Fn(&str) -> bool) -> bool {
    let is_only_holder = |holders: &[String]| {
        holders.iter().any(|holder| holder == node)
            && !holders.iter().any(|holder| holder != node && stays(holder))
    };
    match &object.body {
        Some(Body::Pod(pod)) => {
            pod.spec.iter().any(|spec| spec.node_name == node) && !is_daemon(pod)
        }
        Some(Body::PersistentVolumeClaim(claim)) => {
            claim.status.iter().any(|status| status.node_name == node)
        }
        Some(Body::PodSnapshot(snapshot)) => {
            snapshot.status.iter().any(|status| !status.in_bucket && is_only_holder(&status.nodes))
        }
        Some(Body::StorageSnapshot(snapshot)) => {
            snapshot.status.iter().any(|status| is_only_holder(&status.nodes))
        }
        _ => false,
    }
}

/// Whether `other` can stand in for an imported image under each of its names.
#[must_use]
pub fn is_copy_of(other: &NodeImage, image: &NodeImage) -> bool {
    other.imported
        && other.digest == image.digest
        && image.names.iter().all(|name| other.names.contains(name))
}
