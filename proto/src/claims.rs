//! Decides when the files of a PersistentVolumeClaim may be removed or restored, and defines the
//! annotations of claims. Pure: no I/O.

use crate::{
    intent::words,
    v1::{ClaimOrigin, Node, PersistentVolumeClaim, StorageSnapshot},
};

/// With `true`, the files are removed with the claim instead of going to the trash.
pub const ERASE_ON_DELETE: &str = "boss.dev/erase-on-delete";
/// Binds a new claim to this node without a directory, so that a volume can be restored into it. It is not stored.
pub const RESTORE_ON_NODE: &str = "boss.dev/restore-on-node";
/// Used with [`RESTORE_ON_NODE`] for a retained volume: the new claim is retained too, whatever its
/// class. It is not stored.
pub const RESTORE_RETAINED: &str = "boss.dev/restore-retained";
/// The finalizer with which Kubernetes protects a claim that is in use. Exported claims have it.
pub const PROTECTION_FINALIZER: &str = "kubernetes.io/pvc-protection";
/// The reclaim policy under which files outlive their claim.
pub const RETAIN: &str = "Retain";

/// Requests a move to the named node, or to any other if it is empty. No new pod gets the claim
/// meanwhile. The servers remove it when the move has ended.
pub const MOVE_TO: &str = "boss.dev/move-to";
/// The message of a failed `status.lastMove`, for clients of 0.4.0.
pub const MOVE_ERROR: &str = "boss.dev/move-error";

words! {
    /// Why a claim gets its files from a snapshot.
    RestoreReason, "restore reason" {
        /// The claim was created with a `dataSource`.
        DataSource = "DataSource",
        /// The claim has moved. The snapshot has all that the previous node had.
        Moved = "Moved",
        /// The claim's node was deleted, and may have had newer files.
        NodeLost = "NodeLost",
    }
}

/// Makes `snapshot` the content of the claim, and binds the claim to `node`. Without a node, the
/// next pod that uses the claim determines it.
pub fn rebind(
    claim: &mut PersistentVolumeClaim,
    node: Option<&Node>,
    snapshot: &StorageSnapshot,
    reason: RestoreReason,
) {
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    let status = claim.status.get_or_insert_default();
    status.restored_from = Some(ClaimOrigin {
        snapshot_name: metadata.name,
        snapshot_uid: metadata.uid,
        captured_at: snapshot.status.as_ref().and_then(|status| status.captured_at),
        reason: reason.to_string(),
        previous_node: std::mem::take(&mut status.node_name),
        pending: true,
    });
    // An agent of an earlier release would create an empty directory for a provisioning claim.
    status.provisioning = false;
    status.phase = if node.is_some() { "Bound" } else { "Pending" }.to_owned();
    let info = node.and_then(|node| node.status.as_ref()?.node_info.as_ref());
    status.state_id = info.map(|info| info.state_id.clone()).unwrap_or_default();
    if let Some(metadata) = node.and_then(|node| node.metadata.as_ref()) {
        status.node_name.clone_from(&metadata.name);
    }
}

/// The snapshot that the claim still needs, because no node has restored it yet.
#[must_use]
pub fn pending_restore(claim: &PersistentVolumeClaim) -> Option<&ClaimOrigin> {
    claim.status.as_ref()?.restored_from.as_ref().filter(|origin| origin.pending)
}

/// Whether the claim has a `dataSource` whose snapshot is not Ready yet.
#[must_use]
pub fn awaits_data_source(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.as_ref().is_some_and(|spec| spec.data_source.is_some())
        && claim.status.as_ref().is_none_or(|status| status.restored_from.is_none())
}

/// The target of a requested move that has not happened yet; empty if it is still to be chosen.
#[must_use]
pub fn requested_move(claim: &PersistentVolumeClaim) -> Option<&str> {
    let target = claim.metadata.as_ref()?.annotations.get(MOVE_TO)?;
    let node = &claim.status.as_ref()?.node_name;
    (!node.is_empty() && node != target).then_some(target)
}

/// The action to take on the files of a deleted claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reclaim {
    /// Keeps the files until they are restored or purged.
    Retain,
    /// Moves the files to the node's trash.
    Trash,
    /// Removes the files immediately.
    Erase,
}

/// Returns what to do with the claim's files now, or `None` while they must be kept. `is_used` says
/// whether a pod uses the claim.
#[must_use]
pub fn reclaim(claim: &PersistentVolumeClaim, is_used: bool) -> Option<Reclaim> {
    let metadata = claim.metadata.as_ref()?;
    if metadata.deletion_timestamp.is_none() || !metadata.finalizers.is_empty() || is_used {
        return None;
    }
    Some(policy(claim))
}

/// Returns the action to take once [`reclaim`] allows it. The operator's `Retain` takes precedence
/// over the claim's annotation.
#[must_use]
pub fn policy(claim: &PersistentVolumeClaim) -> Reclaim {
    let erase =
        claim.metadata.as_ref().and_then(|metadata| metadata.annotations.get(ERASE_ON_DELETE));
    if claim.status.as_ref().is_some_and(|status| status.reclaim_policy == RETAIN) {
        Reclaim::Retain
    } else if erase.is_some_and(|value| value == "true") {
        Reclaim::Erase
    } else {
        Reclaim::Trash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_reclaimed_only_from_a_deleted_claim_without_finalizers_and_pods() {
        let deleted = r#""deletionTimestamp": "2026-01-01T00:00:00Z""#;
        let erase = &format!(r#"{deleted}, "annotations": {{"{ERASE_ON_DELETE}": "true"}}"#);
        let with_finalizer = &format!(r#"{erase}, "finalizers": ["example.com/backup"]"#);
        for (metadata, policy, is_used, expected) in [
            ("", "", false, None),
            (deleted, "", true, None),
            (with_finalizer, "", false, None),
            (deleted, "", false, Some(Reclaim::Trash)),
            (erase, "", false, Some(Reclaim::Erase)),
            (deleted, RETAIN, false, Some(Reclaim::Retain)),
            (erase, RETAIN, false, Some(Reclaim::Retain)),
        ] {
            let text = format!(
                r#"{{"metadata": {{{metadata}}}, "status": {{"reclaimPolicy": "{policy}"}}}}"#
            );
            let claim = serde_json::from_str(&text).unwrap();
            assert_eq!(reclaim(&claim, is_used), expected, "{text}, used: {is_used}");
        }
    }
}
