//! What the statuses of both kinds of snapshot have in common. Pure.

use boss_proto::{
    snapshots::Phase,
    storage_snapshots::{self, Location},
    v1::{Object, object::Body},
};
use pbjson_types::Timestamp;

/// Where a snapshot is stored. The phases are those of a PodSnapshot: a StorageSnapshot shows
/// `Captured` as `Pending`, because it cannot be restored yet.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Placement {
    /// The text of a [`Phase`].
    pub phase: String,
    /// The machine-readable cause of the phase.
    pub reason: String,
    /// The explanation for users.
    pub message: String,
    /// The nodes that have a copy.
    pub nodes: Vec<String>,
    /// The nodes that are about to get a copy.
    pub pending_nodes: Vec<String>,
    /// Whether the bucket has a copy.
    pub in_bucket: bool,
    /// When the copies were last verified.
    pub verified_at: Option<Timestamp>,
}

/// Copies the fields that a [`Placement`] and both statuses have.
macro_rules! copy_fields {
    ($to:expr, $from:expr) => {{
        $to.phase.clone_from(&$from.phase);
        $to.reason.clone_from(&$from.reason);
        $to.message.clone_from(&$from.message);
        $to.nodes.clone_from(&$from.nodes);
        $to.pending_nodes.clone_from(&$from.pending_nodes);
        $to.verified_at = $from.verified_at;
    }};
}

impl Placement {
    /// Returns the placement of a snapshot of either kind.
    pub fn of(object: &Object) -> Self {
        let mut placement = Self::default();
        match &object.body {
            Some(Body::PodSnapshot(snapshot)) => {
                let Some(status) = &snapshot.status else { return placement };
                copy_fields!(placement, status);
                placement.in_bucket = status.in_bucket;
            }
            Some(Body::StorageSnapshot(snapshot)) => {
                let Some(status) = &snapshot.status else { return placement };
                copy_fields!(placement, status);
                let is_captured = status.captured_at.is_some();
                placement.in_bucket = is_captured && Location::of(snapshot) == Location::Bucket;
                if is_captured && placement.phase() == Phase::Pending {
                    placement.phase = Phase::Captured.to_string();
                }
            }
            _ => {}
        }
        placement
    }

    /// Stores the placement in the status of a snapshot of either kind.
    pub fn write_to(&self, object: &mut Object) {
        match &mut object.body {
            Some(Body::PodSnapshot(snapshot)) => {
                let status = snapshot.status.get_or_insert_default();
                copy_fields!(status, self);
                status.in_bucket = self.in_bucket;
            }
            Some(Body::StorageSnapshot(snapshot)) => {
                let status = snapshot.status.get_or_insert_default();
                copy_fields!(status, self);
                if self.phase() == Phase::Captured {
                    status.phase = storage_snapshots::Phase::Pending.to_string();
                }
            }
            _ => {}
        }
    }

    /// Parses the phase. An unknown one is `Pending`.
    pub fn phase(&self) -> Phase {
        self.phase.parse().unwrap_or(Phase::Pending)
    }

    /// Sets the phase together with its cause.
    pub fn set_phase(&mut self, phase: Phase, reason: &str, message: String) {
        (self.phase, self.reason, self.message) = (phase.to_string(), reason.to_owned(), message);
    }

    /// Whether the node has a copy, or is about to get one.
    pub fn lists(&self, node: &str) -> bool {
        self.nodes.iter().chain(&self.pending_nodes).any(|listed| listed == node)
    }
}
