//! Computes the status of a snapshot from the results of its operations. Pure.

use std::collections::BTreeMap;

use boss_base::bugs::{self, Bug};
use boss_proto::{
    lifetime::timestamp,
    quantity::Bytes,
    snapshots,
    storage_snapshots::{self, Location, Phase},
    v1::{CapturedStorage, PodSnapshotStatus, StorageSnapshot, StorageSnapshotStatus},
};

use super::jobs::Progress;
use crate::{
    controllers::workloads::pod_snapshots::copies::{self, NodeReports, SnapshotNode},
    sessions::storage_snapshots::StorageError,
};

/// The number of nodes that store a snapshot.
const COPIES: usize = 2;

pub(super) fn set_phase(status: &mut StorageSnapshotStatus, phase: Phase, cause: StorageError) {
    status.phase = phase.to_string();
    status.reason = cause.reason;
    status.message = cause.message;
}

/// Records the result of the capture on `node`. Other snapshots may have used up the quota since
/// it began.
pub(super) fn record_capture(
    snapshot: &StorageSnapshot,
    node: &str,
    captured: &CapturedStorage,
    quota_left: Option<u64>,
    status: &mut StorageSnapshotStatus,
) {
    let (phase, node) = match (storage_snapshots::target_node(snapshot), Location::of(snapshot)) {
        (Some(target), _) => (Phase::Ready, Some(target)),
        (None, _) if quota_left.is_some_and(|left| captured.bytes > left) => {
            let message = "the snapshot exceeds the quota snapshots.storage: delete other snapshots, or raise the quota";
            return set_phase(status, Phase::Failed, StorageError::new("QuotaExceeded", message));
        }
        (None, Location::Bucket) => (Phase::Ready, None),
        (None, Location::Peers) => (Phase::Pending, Some(node)),
    };
    *status = StorageSnapshotStatus {
        phase: phase.to_string(),
        captured_at: Some(timestamp(captured.captured_at_ms)),
        size: Bytes(captured.bytes).to_string(),
        uploaded: Bytes(captured.new_bytes).to_string(),
        memory: captured.memory,
        nodes: node.into_iter().map(str::to_owned).collect(),
        digest: captured.digest.clone(),
        ..StorageSnapshotStatus::default()
    };
}

/// Places the copies by the rules of PodSnapshots, and returns the nodes that must fetch theirs.
pub(super) fn plan_copies(
    seed: &str,
    nodes: &BTreeMap<String, SnapshotNode>,
    reports: &mut NodeReports,
    status: &mut StorageSnapshotStatus,
) -> Vec<String> {
    let assigned = [&status.nodes[..], &status.pending_nodes[..]].concat();
    // Drop the reports that the stored status already reflects.
    reports.missing.retain(|node| status.nodes.contains(node));
    reports.stored.retain(|node| assigned.contains(node));
    let mut planned = PodSnapshotStatus {
        phase: status.phase.clone(),
        nodes: status.nodes.clone(),
        pending_nodes: status.pending_nodes.clone(),
        ..PodSnapshotStatus::default()
    };
    let count = if bugs::on(Bug::VolumeSnapshotNotCopied) { 1 } else { COPIES };
    let mut targets = copies::plan(seed, count, &mut planned, nodes, reports);
    let phase = match planned.phase.parse() {
        Ok(snapshots::Phase::Ready) => Phase::Ready,
        Ok(snapshots::Phase::Lost) => Phase::Lost,
        _ => Phase::Pending,
    };
    let message = planned.message.replace("lower spec.replicas", "delete its Node");
    set_phase(status, phase, StorageError::new(&planned.reason, message));
    status.nodes = planned.nodes;
    status.pending_nodes = planned.pending_nodes;
    // A node may fetch the blobs only after the stored status lists it.
    targets.retain(|node| assigned.contains(node));
    targets
}

/// Records what the last verification has found. Damaged copies on nodes are replaced instead.
pub(super) fn record_verification(progress: &Progress, status: &mut StorageSnapshotStatus) {
    if let Some(damage) = &progress.damage {
        set_phase(status, Phase::Lost, damage.clone());
    } else if let Some(verified_ms) = progress.verified_ms {
        status.verified_at = Some(timestamp(verified_ms));
    }
}
