//! Checks whether a pod can use its PersistentVolumeClaims on a node: each volume is on one node,
//! and some allow only one pod at a time. The caller supplies the state of the claims.

use boss_proto::{
    claims::{
        PROTECTION_FINALIZER, RestoreReason, awaits_data_source, pending_restore, requested_move,
    },
    hibernation,
    ids::NodeName,
    quantity::Bytes,
    v1::{ClaimOrigin, Node, PersistentVolumeClaim, Pod, PodSpec},
};

use super::{NodeUsage, Rejected, ResourceAmounts, amounts};

/// The access mode that allows only one pod at a time.
const READ_WRITE_ONCE_POD: &str = "ReadWriteOncePod";

/// A claim that a pod references.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The name of the claim.
    pub name: String,
    /// The availability of the claim to the pod.
    pub availability: ClaimAvailability,
}

/// The availability of a claim to one pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimAvailability {
    /// The claim does not exist.
    Missing,
    /// The claim is being deleted.
    Terminating,
    /// The snapshot of the claim's `dataSource` is not Ready.
    AwaitsDataSource,
    /// The claim is being moved to another node.
    Moving,
    /// Another pod uses the claim exclusively.
    InUse {
        /// Name of that pod.
        pod: String,
    },
    /// The claim is not bound yet, so the pod determines its node.
    Unbound {
        /// The requested size.
        bytes: u64,
    },
    /// The claim's volume is on this node.
    BoundTo(NodeName),
    /// The node that holds the volume was deleted.
    Lost(NodeName),
}

impl Claim {
    /// The reason a pod on this node cannot use the claim, if any.
    fn problem_on(&self, node_name: &str) -> Option<ClaimProblem> {
        let claim = self.name.clone();
        Some(match &self.availability {
            ClaimAvailability::Missing => ClaimProblem::Missing(claim),
            ClaimAvailability::Terminating => ClaimProblem::Terminating(claim),
            ClaimAvailability::AwaitsDataSource => ClaimProblem::AwaitsDataSource(claim),
            ClaimAvailability::Moving => ClaimProblem::Moving(claim),
            ClaimAvailability::InUse { pod } => ClaimProblem::InUse { claim, pod: pod.clone() },
            ClaimAvailability::Lost(node) => ClaimProblem::Lost { claim, node: node.to_string() },
            ClaimAvailability::BoundTo(node) if node.as_str() != node_name => {
                ClaimProblem::Elsewhere { claim, node: node.to_string() }
            }
            ClaimAvailability::Unbound { .. } | ClaimAvailability::BoundTo(_) => return None,
        })
    }
}

impl ClaimAvailability {
    /// Computes the availability of a claim that is bound, or assumed to be bound, to `node`.
    /// `holder` is another pod that uses it. A deleted claim is available only to a `pod` that is
    /// waking from the bucket.
    #[must_use]
    pub fn compute(
        claim: Option<&PersistentVolumeClaim>,
        pod: Option<&Pod>,
        node: Option<NodeName>,
        node_exists: impl Fn(&NodeName) -> bool,
        holder: Option<String>,
    ) -> Self {
        let Some(claim) = claim else { return Self::Missing };
        if let Some(metadata) = &claim.metadata
            && metadata.deletion_timestamp.is_some()
        {
            let is_protected = metadata.finalizers.iter().any(|name| name == PROTECTION_FINALIZER);
            let is_waking = pod.and_then(hibernation::restored_from).is_some();
            if !is_protected || !is_waking {
                return Self::Terminating;
            }
        }
        if awaits_data_source(claim) {
            return Self::AwaitsDataSource;
        }
        match (holder.filter(|_| is_read_write_once_pod(claim)), node) {
            (Some(pod), _) => Self::InUse { pod },
            (None, Some(node)) if node_exists(&node) => Self::BoundTo(node),
            (None, Some(node)) => Self::Lost(node),
            (None, None) => Self::Unbound { bytes: requested_bytes(claim) },
        }
    }

    /// Makes a bound claim unavailable while its move is requested.
    #[must_use]
    pub fn unless_moving(self, claim: Option<&PersistentVolumeClaim>) -> Self {
        match self {
            Self::BoundTo(_) if claim.and_then(requested_move).is_some() => Self::Moving,
            availability => availability,
        }
    }
}

/// Returns the snapshot that has the only copy of the claim's files, if they are on no node.
#[must_use]
pub fn only_copy(claim: &PersistentVolumeClaim) -> Option<&ClaimOrigin> {
    pending_restore(claim).filter(|origin| origin.reason != RestoreReason::DataSource.as_str())
}

/// The reason a pod cannot use a claim on a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum ClaimProblem {
    /// The claim does not exist.
    #[error("PersistentVolumeClaim {0} does not exist: create it, and the pod will be scheduled")]
    Missing(String),
    /// The claim is being deleted.
    #[error("PersistentVolumeClaim {0} is being deleted: create it again when it is gone")]
    Terminating(String),
    /// The snapshot of the claim's `dataSource` is not Ready.
    #[error("PersistentVolumeClaim {0} waits for its dataSource: see `bossctl describe pvc {0}`")]
    AwaitsDataSource(String),
    /// The claim is being moved to another node.
    #[error("PersistentVolumeClaim {0} is being moved to another node")]
    Moving(String),
    /// Another pod uses the claim exclusively.
    #[error("PersistentVolumeClaim {claim} is for one pod at a time, and pod {pod} has it")]
    InUse {
        /// Name of the claim.
        claim: String,
        /// The pod that uses it.
        pod: String,
    },
    /// The node that holds the volume was deleted.
    #[error(
        "the files of PersistentVolumeClaim {claim} are on node {node}, which is gone: bring that node back, or delete \
         the claim to begin without them"
    )]
    Lost {
        /// Name of the claim.
        claim: String,
        /// The node that holds the volume.
        node: String,
    },
    /// The volume is on another node.
    #[error("the files of PersistentVolumeClaim {claim} are on node {node}")]
    Elsewhere {
        /// Name of the claim.
        claim: String,
        /// The node that holds the volume.
        node: String,
    },
}

impl ClaimProblem {
    /// Whether the problem excludes only this node, rather than all nodes.
    #[must_use]
    pub fn is_node_specific(&self) -> bool {
        matches!(self, Self::Elsewhere { .. })
    }
}

/// The storage that a claim requests, in bytes.
#[must_use]
pub fn requested_bytes(claim: &PersistentVolumeClaim) -> u64 {
    let requests = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    requests.and_then(|requests| requests.storage.parse().ok()).map_or(0, |Bytes(bytes)| bytes)
}

/// Whether the claim allows only one pod at a time.
#[must_use]
fn is_read_write_once_pod(claim: &PersistentVolumeClaim) -> bool {
    claim
        .spec
        .as_ref()
        .is_some_and(|spec| spec.access_modes.iter().any(|mode| mode == READ_WRITE_ONCE_POD))
}

/// The reasons the pod's claims exclude this node: unavailable volumes, or too little disk space
/// for new ones.
pub fn check(claims: &[Claim], pod: &PodSpec, node: &Node, used: &NodeUsage) -> Vec<Rejected> {
    let name = node.metadata.as_ref().map_or("", |metadata| &metadata.name);
    let problems = claims.iter().filter_map(|claim| claim.problem_on(name));
    let mut rejected: Vec<_> = problems.map(Rejected::Claim).collect();
    let new_bytes = claims.iter().map(|claim| match claim.availability {
        ClaimAvailability::Unbound { bytes } => bytes,
        _ => 0,
    });
    let new_bytes = new_bytes.fold(0, u64::saturating_add);
    let pod_disk = ResourceAmounts::requested(pod).disk;
    let free = amounts::free(node, used).disk;
    let requested = pod_disk.saturating_add(new_bytes);
    // If the pod's own request does not fit, the general resource check reports it.
    if new_bytes > 0 && pod_disk <= free && requested > free {
        rejected.push(Rejected::Resources { resource: "disk", requested, free });
    }
    rejected
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{NodeStatus, ObjectMeta, ResourceList, Resources};

    use super::*;

    fn claim(availability: ClaimAvailability) -> Claim {
        Claim { name: "data".to_owned(), availability }
    }

    fn node(disk: &str) -> Node {
        let allocatable = ResourceList { disk: disk.to_owned(), ..ResourceList::default() };
        let metadata = ObjectMeta { name: "n1".to_owned(), ..ObjectMeta::default() };
        let status = NodeStatus { allocatable: Some(allocatable), ..NodeStatus::default() };
        Node { metadata: Some(metadata), status: Some(status), ..Node::default() }
    }

    #[test]
    fn a_pod_fits_only_the_node_of_its_volume_and_other_cases_are_explained() {
        let problem_for = |availability| {
            let rejected = check(
                &[claim(availability)],
                &PodSpec::default(),
                &node("1Gi"),
                &NodeUsage::default(),
            );
            rejected.first().map(ToString::to_string).unwrap_or_default()
        };
        for (availability, problem) in [
            (ClaimAvailability::Missing, "data does not exist: create it"),
            (ClaimAvailability::Terminating, "data is being deleted"),
            (ClaimAvailability::InUse { pod: "other".into() }, "pod other has it"),
            (ClaimAvailability::Lost("n2".into()), "node n2, which is gone"),
            (
                ClaimAvailability::BoundTo("n2".into()),
                "the files of PersistentVolumeClaim data are on node n2",
            ),
        ] {
            let rejected = problem_for(availability);
            assert!(rejected.contains(problem), "{rejected}");
        }
        for availability in
            [ClaimAvailability::Unbound { bytes: 1 }, ClaimAvailability::BoundTo("n1".into())]
        {
            assert_eq!(problem_for(availability), "");
        }
    }

    #[test]
    fn new_volumes_need_space_in_addition_to_the_pods_own_request() {
        let resources = |disk: &str| Resources {
            requests: Some(ResourceList { disk: disk.to_owned(), ..ResourceList::default() }),
            ..Resources::default()
        };
        let mut used = NodeUsage::default();
        used.add_volume(1 << 30);
        for (own, new, fits) in
            [("0", 1 << 30, true), ("0", (1 << 30) + 1, false), ("1Mi", 1 << 30, false)]
        {
            let pod = PodSpec { resources: Some(resources(own)), ..PodSpec::default() };
            let claims = [claim(ClaimAvailability::Unbound { bytes: new })];
            let rejected = check(&claims, &pod, &node("2Gi"), &used);
            assert_eq!(rejected.is_empty(), fits, "{own} {new}: {rejected:?}");
        }
        used.remove_volume(1 << 30);
        assert_eq!(used, NodeUsage::default());
    }
}
