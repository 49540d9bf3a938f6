//! Decides where the newest files of a claim are, after a cluster restore or the loss of its node's
//! disk. Pure.

use std::{sync::Arc, time::Duration};

use boss_proto::{
    claims::{RestoreReason, pending_restore, rebind},
    key::Key,
    kind::Kind,
    lifetime::{timestamp, unix_ms},
    pod_restart,
    recovery::VolumeRecord,
    storage_snapshots::captured_at_ms,
    v1::{ClaimOrigin, Node, ObjectReference, PersistentVolumeClaim},
};
use boss_raft_state::{Record, View};
use boss_server_controller::{Write, events::NewEvent};
use boss_server_objects::{
    nodes::{find_node, is_ready},
    snapshots::lookup,
};

use super::{Inventories, Plan, Round, is_waiting, warning_about};
use crate::claim_snapshots::{policy_of, restore_advice};

/// A volume with the name of its node.
type Located<'a> = (&'a str, &'a VolumeRecord);

pub(super) fn plan_after_restore(round: &Round<'_>, record: &Record, plan: &mut Plan) {
    let Some(claim) = record.claim() else { return };
    let volumes = round.volumes.get(record.key.name.as_str()).map_or(&[][..], Vec::as_slice);
    let status = claim.status.clone().unwrap_or_default();
    let is_pending = pending_restore(claim).is_some();
    let newest = newest(claim, volumes);
    let is_in_use = newest.is_some_and(|(_, volume)| !volume.is_trashed);
    if let Some((node, volume)) = newest
        && (is_in_use || round.is_complete())
        && (is_pending || node != status.node_name)
    {
        return bind_to(round.view, record, (node, volume), plan);
    }
    if !(round.is_complete() || (round.is_settled && is_in_use)) {
        return round.warn_about_silent_nodes(record, plan);
    }
    let Key { namespace, name, .. } = &record.key;
    let known_ms = newest.map_or(0, |(_, volume)| volume.created_ms);
    let known_ms = known_ms.max(lookup::created_ms(record)).max(origin_ms(claim));
    let recreated = volumes.iter().filter(|(_, volume)| {
        volume.id != record.metadata().uid
            && volume.namespace_uid == status.namespace_uid
            // A volume that was restored as a new claim keeps its creation time.
            && (volume.created_ms > known_ms || !volume.is_released)
    });
    if let Some((node, volume)) = recreated.max_by_key(|(_, volume)| rank(volume)) {
        let message = format!(
            "the claim was deleted and created again after the backup, and the newest files are on node {node}: restore them \
             as another claim with `bossctl volume restore {} --node {node} -n {namespace} --claim {name}-newest`",
            volume.id
        );
        warn_with_pods(round.view, record, "NewerCopy", &message, plan);
    } else if let Some((node, volume)) = newest.filter(|_| !is_in_use) {
        let message = format!(
            "the newest files of claim {name} that a node still has are in the trash of node {node}: restore them with \
             `bossctl volume restore {} --node {node} -n {namespace}`",
            volume.id
        );
        warn_with_pods(round.view, record, "NewerCopy", &message, plan);
    }
    plan.release(record);
}

/// Returns the warning about a volume that is neither released nor the directory of a claim. Those
/// of the claims that await recovery are left to [`plan_after_restore`].
pub(super) fn orphan_warning(view: &View, node: &str, volume: &VolumeRecord) -> Option<NewEvent> {
    let VolumeRecord { id, namespace, name, .. } = volume;
    let claim = view.claim(namespace, name);
    let is_accounted_for = |record: &Record| {
        is_waiting(record)
            || record.claim().and_then(pending_restore).is_some()
            || (record.has_uid(id)
                && record.assigned_node().is_some_and(|own| own.as_str() == node))
    };
    if volume.is_released || name.is_empty() || claim.is_some_and(|claim| is_accounted_for(claim)) {
        return None;
    }
    let has_namespace = view.get(&Key::cluster(Kind::Namespace, &**namespace)).is_some();
    let command = format!("bossctl volume restore {id} --node {node} -n {namespace}");
    let advice = match claim {
        Some(_) => format!("restore them as another claim with `{command} --claim {name}-{node}`"),
        None if has_namespace => format!("restore them with `{command}`"),
        None => {
            format!("run `bossctl create namespace {namespace}`, and restore them with `{command}`")
        }
    };
    let message = format!(
        "node {node} has files of claim {namespace}/{name} that the restored cluster does not know: {advice}"
    );
    let involved_object = ObjectReference {
        kind: Kind::PersistentVolumeClaim.to_string(),
        // An event cannot be in a namespace that does not exist.
        namespace: if has_namespace { namespace.clone() } else { String::new() },
        name: name.clone(),
        uid: id.clone(),
    };
    Some(warning_about(involved_object, "OrphanedVolume", message))
}

/// Returns the newest directory of the claim. One that is older than the snapshot from which the
/// claim was last restored is outdated.
fn newest<'a>(claim: &PersistentVolumeClaim, volumes: &[Located<'a>]) -> Option<Located<'a>> {
    let uid = &claim.metadata.as_ref()?.uid;
    let own_node = claim.status.as_ref().filter(|_| pending_restore(claim).is_none());
    let current = volumes.iter().copied().filter(|(node, volume)| {
        volume.id == *uid
            && (volume.created_ms > origin_ms(claim)
                || own_node.is_some_and(|status| status.node_name == *node))
    });
    current.max_by_key(|(_, volume)| rank(volume))
}

/// A claim that leaves a node goes to its trash, so clocks decide only among equals.
fn rank(volume: &VolumeRecord) -> (bool, u64) {
    (!volume.is_trashed, volume.created_ms)
}

fn origin_ms(claim: &PersistentVolumeClaim) -> u64 {
    let origin = claim.status.as_ref().and_then(|status| status.restored_from.as_ref());
    origin.and_then(|origin| origin.captured_at.as_ref()).map_or(0, unix_ms)
}

fn state_id(node: &Node) -> &str {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.map_or("", |info| &info.state_id)
}

/// Binds the claim to the node that has its newest directory.
fn bind_to(view: &View, record: &Record, (node, volume): Located<'_>, plan: &mut Plan) {
    let mut claim = record.claim().cloned().unwrap_or_default();
    let status = claim.status.get_or_insert_default();
    status.restored_from = Some(ClaimOrigin {
        captured_at: Some(timestamp(volume.created_ms)),
        // With this reason, the previous node keeps its files as an orphan.
        reason: RestoreReason::NodeLost.to_string(),
        previous_node: std::mem::replace(&mut status.node_name, node.to_owned()),
        ..ClaimOrigin::default()
    });
    status.provisioning = false;
    "Bound".clone_into(&mut status.phase);
    find_node(view, node).map_or("", state_id).clone_into(&mut status.state_id);
    let mut writes = vec![Write::status(record, claim)];
    // A workload replaces them on the claim's node.
    let stranded = view.pods_using(record).filter(|pod| {
        pod.bound_to().is_some_and(|other| other.as_str() != node)
            && pod.pod().and_then(pod_restart::workload).is_some()
    });
    writes.extend(stranded.map(|pod| Write::delete(pod)));
    let message = format!(
        "the claim has got newer files on node {node} since the backup, and is now bound to that node"
    );
    plan.add(record, writes, Some(("Recovered", message)));
}

fn warn_with_pods(
    view: &View,
    record: &Record,
    reason: &'static str,
    message: &str,
    plan: &mut Plan,
) {
    plan.warn(record, reason, message.to_owned());
    for pod in view.pods_using(record) {
        plan.warn(pod, reason, message.to_owned());
    }
}

/// Returns the claims whose Ready node has another state directory than when they were bound.
pub(super) fn on_replaced_disks(view: &View) -> Vec<Arc<Record>> {
    let is_affected = |record: &Record| {
        let claim = record.claim().filter(|claim| pending_restore(claim).is_none())?;
        let status = claim.status.as_ref().filter(|status| !status.state_id.is_empty())?;
        let node = find_node(view, &status.node_name).filter(|node| is_ready(node))?;
        Some(state_id(node) != status.state_id && !record.is_terminating() && !is_waiting(record))
    };
    let claims = view.list(Kind::PersistentVolumeClaim, None);
    claims.filter(|record| is_affected(record) == Some(true)).cloned().collect()
}

/// `record` must have been read before the inventory was taken.
pub(super) fn plan_for_new_disk(
    view: &View,
    inventories: &Inventories,
    record: &Record,
    now_ms: u64,
    plan: &mut Plan,
) {
    let mut claim = record.claim().cloned().unwrap_or_default();
    let status = claim.status.get_or_insert_default();
    let node_name = status.node_name.clone();
    let (Some(node), Some(items)) = (find_node(view, &node_name), inventories.0.get(&node_name))
    else {
        return;
    };
    let mut volumes = items.iter().filter_map(|item| item.volume.as_ref());
    if volumes.any(|volume| volume.id == record.metadata().uid) {
        state_id(node).clone_into(&mut status.state_id);
        return plan.add(record, vec![Write::status(record, claim)], None);
    }
    let Some(snapshot) = lookup::latest(view, record) else { return };
    let snapshot_name = snapshot.metadata.as_ref().map_or("", |metadata| &metadata.name);
    if policy_of(view, record).is_some_and(|(_, policy)| policy.restore_on_node_loss) {
        rebind(&mut claim, Some(node), snapshot, RestoreReason::NodeLost);
        let age = Duration::from_secs(now_ms.saturating_sub(captured_at_ms(snapshot)) / 1_000);
        let message = format!(
            "node {node_name} has a new disk: the claim gets the files of StorageSnapshot {snapshot_name}, which is {} old, \
             without later writes",
            humantime::format_duration(age)
        );
        let event = ("RestoredFromSnapshot", message);
        plan.add(record, vec![Write::status(record, claim)], Some(event));
    } else {
        let advice = restore_advice(&record.key, snapshot);
        let message = format!(
            "node {node_name} has a new disk without the files of claim {}: {advice}",
            record.key.name
        );
        warn_with_pods(view, record, "VolumeLost", &message, plan);
    }
}
