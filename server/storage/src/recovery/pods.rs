//! Decides which pod continues a sandbox after a cluster restore: the one in the backup, a
//! successor on a node, or a later hibernation in the bucket. Pure.

use boss_proto::{
    claims::{RestoreReason, rebind},
    hibernation,
    ids::{NodeName, Uid},
    intent::RunState,
    key::Key,
    lifetime,
    quantity::Bytes,
    raft::v1::{Bind, UpdateStatus, operation::Action},
    recovery::{AWAITS_RECOVERY, PodRecord, Upload, first_sandbox_id},
    references, snapshots,
    storage_snapshots::{Location, Phase},
    v1::{ObjectMeta, Pod, PodStatus, StorageSnapshot, StorageSnapshotSpec, StorageSnapshotStatus},
};
use boss_raft_state::{Record, View, feasible};
use boss_server_controller::{Write, successors::transfer_dependents};
use boss_server_objects::{
    derived_pod::{self, Derivation},
    moves::FOR_POD,
    nodes::find_node,
    snapshots::lookup::created_ms,
};
use boss_server_registry::bucket::data_key_secret;

use super::{Plan, Round};
use crate::lifetimes::reset_successor;

pub(super) fn plan(round: &Round<'_>, record: &Record, plan: &mut Plan) {
    let Some(pod) = record.pod() else { return };
    let Key { namespace, name, .. } = &record.key;
    let uid = &record.metadata().uid;
    let records = round.pods.get(&(namespace.as_str(), name.as_str()));
    let newest = records.into_iter().flatten().filter(|(_, other)| {
        other.uid == *uid
            || (other.first_sandbox_id == first_sandbox_id(pod)
                && other.created_ms > created_ms(record))
    });
    let newest = newest.max_by_key(|(_, other)| (other.uid != *uid, other.created_ms));
    let is_own_node = |node: &str| record.bound_to().is_some_and(|own| own.as_str() == node);
    // Such a pod would start from a snapshot, although it may have run since.
    let is_stored = hibernation::restored_from(pod).is_some()
        && pod.status.as_ref().is_some_and(|status| status.attempt == 0);
    match newest {
        Some((node, other)) if !other.is_removed && other.uid == *uid && is_own_node(node) => {
            plan.release(record);
        }
        Some((node, other)) if !other.is_removed => adopt(round, record, node, other, plan),
        _ if !round.is_complete() => {
            if is_stored {
                round.warn_about_silent_nodes(record, plan);
            }
        }
        None => plan.release(record),
        Some((node, other)) => {
            let has_key = data_key_secret(round.view, namespace)
                .is_ok_and(|key| round.view.get(&key).is_some());
            let is_hibernated = other.run_state == RunState::Hibernated.as_str();
            let upload = other.upload.as_ref().filter(|_| is_hibernated);
            if let Some(upload) = upload.filter(|_| has_key) {
                return store_in_bucket(round, record, (node, other), upload, plan);
            }
            let newest_copy = if upload.is_some() {
                "Its newest state is in the bucket, under a key that only a later backup has: restore the one \
                 that the NewerBackup event names"
            } else {
                "No node has a newer copy, so it was probably deleted"
            };
            let mut message = format!(
                "the sandbox ran on node {node} after the backup, and has left it. {newest_copy}"
            );
            if is_stored {
                message += &format!(
                    ". To run it again from the state in this backup: `bossctl annotate pod {name} -n {namespace} {AWAITS_RECOVERY}-`"
                );
            } else {
                plan.release(record);
            }
            plan.warn(record, "Outdated", message);
        }
    }
}

/// Replaces the pod with its successor, under the uid by which the node knows that.
fn adopt(round: &Round<'_>, record: &Record, node: &str, other: &PodRecord, plan: &mut Plan) {
    let mut pod = successor(round, record, other);
    let metadata = pod.metadata.get_or_insert_default();
    metadata.uid.clone_from(&other.uid);
    // If the binding fails, no other node must start the pod.
    metadata.annotations.insert(AWAITS_RECOVERY.to_owned(), "true".to_owned());
    let elsewhere = pod
        .spec
        .iter()
        .flat_map(references::claims)
        .filter_map(|name| round.view.claim(&record.key.namespace, name))
        .find(|claim| claim.assigned_node().is_none_or(|own| own.as_str() != node));
    let problem = match elsewhere {
        Some(claim) => Some(format!("claim {} is not on that node", claim.key.name)),
        None => misfit(round.view, record, &pod, node),
    };
    if let Some(problem) = problem {
        if round.is_settled {
            let message = format!(
                "the sandbox has a newer pod on node {node}, which continues as soon as it fits: {problem}. That node's log names \
                 the directory with its files"
            );
            plan.warn(record, "NewerCopy", message);
        }
        return;
    }
    let status = PodStatus { sandbox_uid: other.sandbox_id.clone(), ..PodStatus::default() };
    let create = Write::create(pod).with_state(&other.run_state, status);
    let mut writes = replace(round.view, record, create);
    writes.push(Write::bind(Bind {
        pod: Some(record.key.to_proto()),
        pod_uid: other.uid.clone(),
        node_name: node.to_owned(),
        provider: other.provider.clone(),
        reason: "the node has the sandbox's newest state".to_owned(),
    }));
    let mut message = format!(
        "the pod of the backup was replaced since: the sandbox continues in its newest state on node {node}"
    );
    if other.run_state == RunState::Stopped.as_str() {
        let Key { namespace, name, .. } = &record.key;
        message += &format!(". It is stopped: start it with `bossctl start {name} -n {namespace}`");
    }
    plan.add(record, writes, Some(("Recovered", message)));
}

/// Explains why the successor cannot be bound to the node once its predecessor is gone.
fn misfit(view: &View, record: &Record, pod: &Pod, node: &str) -> Option<String> {
    let name = NodeName::new(node);
    let mut used = view.used_on(&name);
    if record.bound_to().as_ref() == Some(&name) {
        used.release(record.pod()?, &record.pod_summary()?.provider);
    }
    let rejected =
        feasible::providers_for(pod.spec.as_ref()?, find_node(view, node)?, &used).err()?;
    Some(feasible::explain(&rejected))
}

/// Registers the uploads of the pod and its claims again, and replaces the pod with one that wakes
/// from them.
fn store_in_bucket(
    round: &Round<'_>,
    record: &Record,
    (node, other): (&str, &PodRecord),
    upload: &Upload,
    plan: &mut Plan,
) {
    let spec = StorageSnapshotSpec {
        pod_name: record.key.name.clone(),
        source_uid: other.uid.clone(),
        ..StorageSnapshotSpec::default()
    };
    let mut writes = Vec::new();
    let snapshot = register(record, upload, spec, &mut writes);
    let mut pod = successor(round, record, other);
    for name in pod.spec.iter().flat_map(references::claims) {
        let Some(claim) = round.view.claim(&record.key.namespace, name) else { continue };
        let uid = &claim.metadata().uid;
        // A claim that other pods use has stayed on its node.
        let mut volumes = round.volumes.get(name).into_iter().flatten();
        let has_stayed = volumes.any(|(_, volume)| volume.id == *uid && !volume.is_trashed);
        let upload = round.inventories.upload_of(node, uid).filter(|_| !has_stayed);
        let Some((upload, mut updated)) = upload.zip(claim.claim().cloned()) else { continue };
        let spec = StorageSnapshotSpec {
            claim_name: name.to_owned(),
            source_uid: uid.clone(),
            ..StorageSnapshotSpec::default()
        };
        let snapshot = register(record, upload, spec, &mut writes);
        rebind(&mut updated, None, &snapshot, RestoreReason::Moved);
        writes.push(Write::status(claim, updated));
        plan.claims_in_bucket.insert(claim.key.clone());
    }
    pod.metadata.get_or_insert_default().uid = Uid::random().to_string();
    pod.spec.get_or_insert_default().hibernation.get_or_insert_default().location =
        hibernation::Location::Bucket.to_string();
    let status = PodStatus {
        sandbox_uid: other.sandbox_id.clone(),
        provider: other.provider.clone(),
        restored_from: snapshot.metadata.unwrap_or_default().name,
        ..PodStatus::default()
    };
    let create = Write::create(pod).with_state(RunState::Hibernated.as_str(), status);
    writes.extend(replace(round.view, record, create));
    let message = "the sandbox was stored in the bucket after the backup, and wakes in that state";
    plan.add(record, writes, Some(("Recovered", message.to_owned())));
}

/// Adds the writes that create the StorageSnapshot of an upload for the pod, and returns it.
fn register(
    pod: &Record,
    upload: &Upload,
    spec: StorageSnapshotSpec,
    writes: &mut Vec<Write>,
) -> StorageSnapshot {
    let captured = upload.captured.clone().unwrap_or_default();
    let snapshot = StorageSnapshot {
        metadata: Some(ObjectMeta {
            name: format!("hibernation-{}", upload.snapshot_uid),
            namespace: pod.key.namespace.clone(),
            uid: upload.snapshot_uid.clone(),
            annotations: [(FOR_POD.to_owned(), pod.key.name.clone())].into(),
            ..ObjectMeta::default()
        }),
        spec: Some(StorageSnapshotSpec { location: Location::Bucket.to_string(), ..spec }),
        status: Some(StorageSnapshotStatus {
            phase: Phase::Ready.to_string(),
            captured_at: Some(lifetime::timestamp(captured.captured_at_ms)),
            size: Bytes(captured.bytes).to_string(),
            memory: captured.memory,
            digest: captured.digest,
            ..StorageSnapshotStatus::default()
        }),
        ..StorageSnapshot::default()
    };
    writes.push(Write::create(snapshot.clone()));
    writes
        .push(Action::UpdateStatus(UpdateStatus { object: Some(snapshot.clone().into()) }).into());
    snapshot
}

/// Builds the successor from the admitted pod of the backup. A node's record decides only which
/// snapshot of the namespace a container has started from.
fn successor(round: &Round<'_>, record: &Record, other: &PodRecord) -> Pod {
    let old = record.pod().cloned().unwrap_or_default();
    let mut pod = if lifetime::sandbox_uid(&old) == other.sandbox_id {
        derived_pod::derive(&old, Derivation::Successor)
    } else {
        reset_successor(&old, round.now_ms)
    };
    let containers = &mut pod.spec.get_or_insert_default().containers;
    for (container, image) in containers.iter_mut().zip(&other.images) {
        if snapshots::name_of(image).is_some() {
            container.image.clone_from(image);
        }
    }
    pod
}

fn replace(view: &View, record: &Record, create: Write) -> Vec<Write> {
    let create = create.replace_if_unchanged(record);
    let transfers = transfer_dependents(view, record, &create);
    transfers.into_iter().map(|(_, write)| write).chain([create]).collect()
}
