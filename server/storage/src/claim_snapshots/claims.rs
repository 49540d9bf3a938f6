//! Decides the next step of each claim that gets its files from a snapshot: for its `dataSource`,
//! in a move, or after its node was deleted. Pure.

use std::{collections::HashSet, time::Duration};

use boss_proto::{
    claims::{
        MOVE_ERROR, MOVE_TO, RestoreReason, awaits_data_source, pending_restore, rebind,
        requested_move,
    },
    hibernation::MovePhase,
    ids::NodeName,
    key::Key,
    kind::Kind,
    lifetime::unix_ms,
    references,
    storage_snapshots::{self, Location, Phase},
    v1::{ClaimMove, Node, PersistentVolumeClaim, PodSpec, StorageSnapshot},
};
use boss_raft_state::{
    ApplyVersion, Record, View,
    feasible::{
        self,
        claims::{Claim, ClaimAvailability, requested_bytes},
    },
};
use boss_server_controller::{
    Write,
    conditions::{self, DesiredCondition},
    events::EventType,
};
use boss_server_objects::{
    nodes::is_ready,
    snapshots::lookup::{self, Snapshot},
};

use super::{Plan, new_snapshot, schedule::policy_of};

/// The label of a snapshot that exists for a clone or a move. Its value is the uid of the claim that
/// needs it.
const FOR_CLAIM: &str = "boss.dev/for-claim";
/// The condition that says why a claim does not have its `dataSource` yet.
const DATA_SOURCE_READY: &str = "DataSourceReady";
/// The time after which the failed snapshot of a clone is taken again.
const CLONE_RETRY_MS: u64 = 20_000;

struct Planner<'a> {
    view: &'a View,
    now_ms: u64,
    record: &'a Record,
    claim: &'a PersistentVolumeClaim,
    plan: &'a mut Plan,
}

pub(super) fn plan(view: &View, now_ms: u64, plan: &mut Plan) {
    let mut busy_claims = HashSet::new();
    for record in view.list(Kind::PersistentVolumeClaim, None) {
        let Some(claim) = record.claim().filter(|_| !record.is_terminating()) else { continue };
        let has_request = record.metadata().annotations.contains_key(MOVE_TO);
        if has_request || awaits_data_source(claim) || pending_restore(claim).is_some() {
            busy_claims.insert(&record.metadata().uid);
        }
        let mut planner = Planner { view, now_ms, record, claim, plan: &mut *plan };
        if awaits_data_source(claim) {
            planner.resolve_data_source();
        } else if has_request {
            planner.advance_move();
        } else if record.assigned_node().is_some_and(|node| planner.node(node.as_str()).is_none()) {
            planner.recover();
        } else if pending_restore(claim).is_some() {
            planner.replace_lost_origin();
            planner.report_deleted_origin();
        }
    }
    for record in view.list(Kind::StorageSnapshot, None).filter(|record| !record.is_terminating()) {
        if record.metadata().labels.get(FOR_CLAIM).is_some_and(|uid| !busy_claims.contains(uid)) {
            plan.add(&record.key, Write::delete(record));
        }
    }
}

/// Explains how to get the files of a lost claim from its snapshot.
pub(crate) fn restore_advice(claim: &Key, snapshot: &StorageSnapshot) -> String {
    let Key { namespace, name, .. } = claim;
    let snapshot = snapshot.metadata.as_ref().map_or("", |metadata| &metadata.name);
    format!(
        "restore its newest snapshot as another claim with `bossctl volume restore --snapshot {snapshot} -n {namespace} \
         --claim {name}-restored`, or under its own name after you delete the claim and its pods"
    )
}

impl<'a> Planner<'a> {
    fn node(&self, name: &str) -> Option<&'a Node> {
        self.view.get(&Key::cluster(Kind::Node, name))?.node()
    }

    fn snapshot(&self, name: &str) -> Option<Snapshot<'a>> {
        Snapshot::get(self.view, &self.record.key.namespace, name)
    }

    fn is_used(&self) -> bool {
        self.view.pods_using(self.record).next().is_some()
    }

    fn resolve_data_source(&mut self) {
        let source = self.claim.spec.clone().and_then(|spec| spec.data_source).unwrap_or_default();
        let uid = &self.record.metadata().uid;
        let is_clone = source.kind == Kind::PersistentVolumeClaim.as_str();
        let name = if is_clone { format!("clone-{uid}") } else { source.name.clone() };
        let problem = match self.snapshot(&name) {
            None if is_clone => {
                let original = self.view.claim(&self.record.key.namespace, &source.name);
                if let Some(original) =
                    original.filter(|original| original.assigned_node().is_some())
                {
                    return self.plan.create(
                        self.record,
                        new_snapshot(original, name, (FOR_CLAIM, uid), Location::Peers),
                    );
                }
                format!("claim {} does not exist, or no pod has used it yet", source.name)
            }
            None => {
                format!("StorageSnapshot {name} does not exist: see `bossctl get storagesnapshots`")
            }
            Some(snapshot) => {
                let key = snapshot.source_key();
                if key.kind == Kind::Pod
                    || !snapshot.is_stored()
                    || (is_clone && key.name != source.name)
                {
                    format!(
                        "StorageSnapshot {name} is not a stored snapshot of the claim: name another"
                    )
                } else if let Some(obstacle) = storage_snapshots::obstacle(snapshot.object) {
                    let age_ms = self.now_ms.saturating_sub(lookup::created_ms(snapshot.record));
                    if is_clone && snapshot.phase() == Phase::Failed && age_ms > CLONE_RETRY_MS {
                        self.plan.add(&snapshot.record.key, Write::delete(snapshot.record));
                    }
                    obstacle
                } else {
                    let mut claim = self.claim.clone();
                    rebind(&mut claim, None, snapshot.object, RestoreReason::DataSource);
                    claim.status.get_or_insert_default().conditions.clear();
                    return self.plan.add(&self.record.key, Write::status(self.record, claim));
                }
            }
        };
        let is_pending =
            self.snapshot(&name).is_some_and(|snapshot| snapshot.phase() == Phase::Pending);
        let reason = if is_pending { "SnapshotPending" } else { "SnapshotUnavailable" };
        if !is_pending {
            self.plan.warn(self.record, reason, problem.clone());
        }
        self.set_not_ready(reason, &problem);
    }

    /// Tells the owner of a claim whose snapshot was deleted before its first pod.
    fn report_deleted_origin(&mut self) {
        let origin = pending_restore(self.claim)
            .filter(|origin| origin.reason == RestoreReason::DataSource.as_str());
        let Some(origin) = origin else { return };
        let name = &origin.snapshot_name;
        if self.snapshot(name).is_none_or(|snapshot| snapshot.uid() != origin.snapshot_uid) {
            let problem = format!(
                "StorageSnapshot {name} was deleted before the claim got its files: delete the claim, and restore another"
            );
            self.plan.warn(self.record, "SnapshotUnavailable", problem.clone());
            self.set_not_ready("SnapshotUnavailable", &problem);
        }
    }

    fn set_not_ready(&mut self, reason: &'static str, message: &str) {
        let desired =
            DesiredCondition { r#type: DATA_SOURCE_READY, status: "False", reason, message };
        let mut claim = self.claim.clone();
        let generation = self.record.metadata().generation;
        conditions::set(
            &mut claim.status.get_or_insert_default().conditions,
            desired,
            generation,
            self.now_ms,
        );
        if claim != *self.claim {
            self.plan.add(&self.record.key, Write::status(self.record, claim));
        }
    }

    /// Releases the claim of a deleted node, for its next pod to restore elsewhere. Deleting a Node
    /// is the administrator's statement that it no longer runs; an unreachable one may still write.
    fn recover(&mut self) {
        // No pod has written to a claim that is still being restored, so any class allows that.
        let origin = pending_restore(self.claim).and_then(|origin| {
            self.snapshot(&origin.snapshot_name)
                .filter(|snapshot| snapshot.uid() == origin.snapshot_uid && snapshot.is_stored())
        });
        let is_allowed = policy_of(self.view, self.record)
            .is_some_and(|(_, policy)| policy.restore_on_node_loss);
        let origin = origin.filter(|origin| !self.is_gone(origin)).map(|origin| origin.object);
        let Some(snapshot) = origin.or_else(|| lookup::latest(self.view, self.record)) else {
            return;
        };
        if !is_allowed && pending_restore(self.claim).is_none() {
            let node = self.record.assigned_node().map(|node| node.to_string()).unwrap_or_default();
            let advice = restore_advice(&self.record.key, snapshot);
            let message = format!("node {node} was deleted with the claim's files: {advice}");
            return self.plan.warn(self.record, "VolumeLost", message);
        }
        if self.is_used() {
            self.plan.needs_polling = true;
            return;
        }
        let mut claim = self.claim.clone();
        rebind(&mut claim, None, snapshot, RestoreReason::NodeLost);
        let origin = pending_restore(&claim).cloned().unwrap_or_default();
        let age_ms = self.now_ms.saturating_sub(origin.captured_at.as_ref().map_or(0, unix_ms));
        let message = format!(
            "node {} was deleted: the next pod gets the files of StorageSnapshot {}, which is {} old, without later writes",
            origin.previous_node,
            origin.snapshot_name,
            humantime::format_duration(Duration::from_secs(age_ms / 1_000)),
        );
        let event = (EventType::Warning, "RestoredFromSnapshot", message);
        self.plan.add_with_event(self.record, Write::status(self.record, claim), event);
    }

    /// Whether no node and no bucket will ever have the snapshot again.
    fn is_gone(&self, snapshot: &Snapshot<'_>) -> bool {
        let mut holders = snapshot.object.status.iter().flat_map(|status| &status.nodes);
        snapshot.phase() == Phase::Lost && !holders.any(|node| self.node(node).is_some())
    }

    /// Falls back to an earlier snapshot, such as one in the bucket, if the one that was chosen after
    /// the loss of a node turns out to be lost too.
    fn replace_lost_origin(&mut self) {
        let lost = pending_restore(self.claim)
            .filter(|origin| origin.reason == RestoreReason::NodeLost.as_str())
            .and_then(|origin| self.snapshot(&origin.snapshot_name))
            .filter(|origin| self.is_gone(origin));
        let Some((lost, earlier)) =
            lost.and_then(|lost| Some((lost, lookup::latest(self.view, self.record)?)))
        else {
            return;
        };
        let node = self.record.assigned_node().and_then(|node| self.node(node.as_str()));
        let mut claim = self.claim.clone();
        rebind(&mut claim, node, earlier, RestoreReason::NodeLost);
        let message = format!(
            "StorageSnapshot {} is lost: the claim gets the files of StorageSnapshot {}, without later writes",
            lost.record.key.name,
            earlier.metadata.as_ref().map_or("", |metadata| &metadata.name),
        );
        let event = (EventType::Warning, "RestoredFromSnapshot", message);
        self.plan.add_with_event(self.record, Write::status(self.record, claim), event);
    }

    fn advance_move(&mut self) {
        self.plan.needs_polling = true;
        if let Err(problem) = self.try_move() {
            let mut claim = self.claim.clone();
            let annotations = &mut claim.metadata.get_or_insert_default().annotations;
            annotations.remove(MOVE_TO);
            annotations.insert(MOVE_ERROR.to_owned(), problem.clone());
            self.record_move(&mut claim, MovePhase::Failed, problem.clone());
            let event = (EventType::Warning, "MoveFailed", problem);
            self.plan.add_with_event(self.record, Write::update(self.record, claim), event);
        }
    }

    /// Sets `status.lastMove` from the stored request, if all servers know that field.
    fn record_move(&self, claim: &mut PersistentVolumeClaim, phase: MovePhase, message: String) {
        if self.view.apply_version() >= ApplyVersion::WITH_STORAGE_LEDGER {
            claim.status.get_or_insert_default().last_move = Some(ClaimMove {
                phase: phase.to_string(),
                source_node: self
                    .record
                    .assigned_node()
                    .map(|node| node.to_string())
                    .unwrap_or_default(),
                target_node: requested_move(self.claim).unwrap_or_default().to_owned(),
                message,
            });
        }
    }

    fn try_move(&mut self) -> Result<(), String> {
        let Self { record, .. } = *self;
        let mut claim = self.claim.clone();
        let source = record.assigned_node().map(|node| node.to_string()).unwrap_or_default();
        let Some(target) = requested_move(self.claim) else {
            claim.metadata.get_or_insert_default().annotations.remove(MOVE_TO);
            self.plan.add(&record.key, Write::update(record, claim));
            return Ok(());
        };
        if !self.node(&source).is_some_and(is_ready) {
            return Err(format!(
                "the claim's node {source} is not Ready: bring it back, or restore a snapshot"
            ));
        }
        if target.is_empty() {
            let target = self.choose_node(&source).ok_or(
                "no other Ready node has room and suits the claim's pods: name a node, or add one",
            )?;
            claim.metadata.get_or_insert_default().annotations.insert(MOVE_TO.to_owned(), target);
            self.plan.add(&record.key, Write::update(record, claim));
            return Ok(());
        }
        let node = self.check_target(target)?;
        self.record_move(&mut claim, MovePhase::Copying, String::new());
        if claim != *self.claim {
            self.plan.add(&record.key, Write::status(record, claim));
            return Ok(());
        }
        // From the claim's revision in this name on, no new pod has got the claim. So a snapshot
        // that is taken once the last pod has ended has all that the claim will ever hold here.
        let uid = &record.metadata().uid;
        let name = |stage: &str| format!("move-{uid}-{}-{stage}", record.revision.0);
        let is_used = self.is_used();
        if let Some(outdated) = self.snapshot(&name("last")).filter(|_| is_used) {
            // A pod that had ended was restarted.
            self.plan.add(&outdated.record.key, Write::delete(outdated.record));
        }
        let name = name(if is_used { "ahead" } else { "last" });
        let Some(snapshot) = self.snapshot(&name) else {
            let mut snapshot = new_snapshot(record, name, (FOR_CLAIM, uid), Location::Peers);
            target.clone_into(&mut snapshot.spec.get_or_insert_default().target_node);
            self.plan.create(record, snapshot);
            return Ok(());
        };
        match snapshot.phase() {
            _ if snapshot.is_stored() => {
                Err(format!("StorageSnapshot {name} is in the way: delete it"))
            }
            Phase::Failed | Phase::Lost => {
                Err(snapshot.object.status.clone().unwrap_or_default().message)
            }
            Phase::Ready if !is_used => {
                self.record_move(&mut claim, MovePhase::Succeeded, String::new());
                rebind(&mut claim, Some(node), snapshot.object, RestoreReason::Moved);
                let event = (
                    EventType::Normal,
                    "Moved",
                    format!("moved from node {source} to node {target}"),
                );
                self.plan.add_with_event(record, Write::status(record, claim), event);
                Ok(())
            }
            Phase::Pending | Phase::Ready => Ok(()),
        }
    }

    fn check_target(&self, name: &str) -> Result<&'a Node, String> {
        let node = self.node(name).filter(|node| is_ready(node) && !feasible::is_cordoned(node));
        let node =
            node.ok_or("the target is not a Ready, schedulable node: see `bossctl get nodes`")?;
        let availability = ClaimAvailability::Unbound { bytes: requested_bytes(self.claim) };
        let claims = [Claim { name: self.record.key.name.clone(), availability }];
        let used = self.view.used_on(&NodeName::new(name));
        let rejected = feasible::claims::check(&claims, &PodSpec::default(), node, &used);
        if rejected.is_empty() {
            Ok(node)
        } else {
            Err(format!(
                "node {name} has no room: {}; choose another",
                feasible::explain(&rejected)
            ))
        }
    }

    /// Chooses a node that suits the claim's pods. Among those, it prefers the node to which
    /// another of their claims has gone, and then the one with the fewest pods.
    fn choose_node(&self, source: &str) -> Option<String> {
        let Key { namespace, name, .. } = &self.record.key;
        let users = self.view.list(Kind::Pod, Some(namespace)).filter(|record| {
            record.is_pod_matching(|pod| {
                !pod.phase.is_terminal() && pod.resource_only_requests.is_none()
            }) && record.visit(|object| {
                references::spec_of(object)
                    .is_some_and(|spec| references::claims(spec).contains(name.as_str()))
            })
        });
        let pods: Vec<_> = users.filter_map(|record| record.pod()?.spec.as_ref()).collect();
        let siblings = pods.iter().flat_map(|spec| references::claims(spec));
        let sibling_nodes: Vec<&str> = siblings
            .filter_map(|name| {
                let claim = self.view.claim(namespace, name)?.claim()?;
                requested_move(claim)
                    .or(claim.status.as_ref().map(|status| status.node_name.as_str()))
            })
            .collect();
        let names = self.view.list(Kind::Node, None).map(|record| record.key.name.as_str());
        let suits = |name: &&str| {
            self.check_target(name).is_ok_and(|node| {
                let empty = [&PodSpec::default()];
                let specs = if pods.is_empty() { &empty[..] } else { &pods[..] };
                specs.iter().all(|spec| feasible::is_eligible(spec, node))
            })
        };
        let rank = |name: &&str| {
            (!sibling_nodes.contains(name), self.view.pods_on_node(&NodeName::new(*name)).count())
        };
        names.filter(|name| *name != source).filter(suits).min_by_key(rank).map(str::to_owned)
    }
}
