//! The recovery controller: asks nodes what their disks hold, and corrects the registry. After a
//! cluster restore, it gives pods and claims their newest copies. When a node returns with a new
//! disk, it restores the node's claims from their snapshots.

mod claims;
mod pods;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{
    ids::{Incarnation, NodeName},
    key::Key,
    kind::Kind,
    recovery::{AWAITS_RECOVERY, InventoryItem, PodRecord, Upload, VolumeRecord, awaits_recovery},
    v1::{Object, ObjectReference},
};
use boss_raft_state::{Outcome, Record, View};
use boss_server_controller::{
    Changes, Controller, ControllerContext, Error, Leader, NextRun, Write,
    events::{EventType, NewEvent, Recorder, reference},
};
use boss_server_objects::nodes::{find_node, is_ready};
use boss_server_sessions::Sessions;
use futures_util::{StreamExt, stream};

/// The polling interval while objects await recovery. Nodes change too often to be watched.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval between checks for nodes that have a new disk.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long nodes that have joined after the backup get to register again.
const REGISTRATION_PERIOD_MS: u64 = 10_000;
/// A node that takes longer to send its inventory is asked again.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of nodes that are asked at once.
const CONCURRENT_CALLS: usize = 32;
/// The interval at which a warning is repeated, because events expire.
const WARNING_INTERVAL_MS: u64 = 600_000;
/// The maximum number of nodes that an event names.
const NAMED_NODES_MAX: usize = 5;

/// The recovery controller.
pub(crate) struct Recovery {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    sessions: Arc<Sessions>,
    changes: Changes,
    started_ms: u64,
    /// The objects that await recovery. `None` until they have been listed.
    waiting: Option<BTreeSet<Key>>,
    inventories: Inventories,
    /// The nodes that have been asked for the volumes of unknown claims.
    examined_nodes: BTreeSet<String>,
    /// When each warning was last recorded.
    warned_ms: HashMap<(Key, String), u64>,
}

/// What the nodes have reported, by node name.
#[derive(Default)]
struct Inventories(BTreeMap<String, Vec<InventoryItem>>);

impl Inventories {
    fn pods(&self) -> impl Iterator<Item = (&str, &PodRecord)> {
        self.items().filter_map(|(node, item)| Some((node, item.pod.as_ref()?)))
    }

    fn volumes(&self) -> impl Iterator<Item = (&str, &VolumeRecord)> {
        self.items().filter_map(|(node, item)| Some((node, item.volume.as_ref()?)))
    }

    /// Returns the newest snapshot of a claim that the node has uploaded.
    fn upload_of(&self, node: &str, claim_uid: &str) -> Option<&Upload> {
        let uploads = self.0.get(node)?.iter().filter_map(|item| item.upload.as_ref());
        uploads
            .filter(|upload| upload.claim_uid == claim_uid)
            .max_by_key(|upload| upload.captured.as_ref().map(|captured| captured.captured_at_ms))
    }

    fn items(&self) -> impl Iterator<Item = (&str, &InventoryItem)> {
        self.0.iter().flat_map(|(node, items)| items.iter().map(move |item| (node.as_str(), item)))
    }
}

/// The inputs of one reconciliation after a restore.
struct Round<'a> {
    view: &'a View,
    now_ms: u64,
    inventories: &'a Inventories,
    /// The pod records by namespace and name, each with its node.
    pods: HashMap<(&'a str, &'a str), Vec<(&'a str, &'a PodRecord)>>,
    /// The volumes by the name of their claim, each with its node.
    volumes: HashMap<&'a str, Vec<(&'a str, &'a VolumeRecord)>>,
    /// The nodes that have not reported.
    silent_nodes: Vec<&'a str>,
    /// Whether all nodes that can be expected to report have done so.
    is_settled: bool,
}

impl<'a> Round<'a> {
    fn new(view: &'a View, inventories: &'a Inventories, now_ms: u64, started_ms: u64) -> Self {
        let nodes = view.list(Kind::Node, None);
        let silent: Vec<_> =
            nodes.filter(|node| !inventories.0.contains_key(&node.key.name)).collect();
        let mut round = Self {
            view,
            now_ms,
            inventories,
            pods: HashMap::new(),
            volumes: HashMap::new(),
            is_settled: now_ms.abs_diff(started_ms) >= REGISTRATION_PERIOD_MS
                && !silent.iter().any(|record| record.node().is_some_and(is_ready)),
            silent_nodes: silent.iter().map(|node| node.key.name.as_str()).collect(),
        };
        for (node, pod) in inventories.pods() {
            round.pods.entry((&pod.namespace, &pod.name)).or_default().push((node, pod));
        }
        for (node, volume) in inventories.volumes() {
            round.volumes.entry(&volume.name).or_default().push((node, volume));
        }
        round
    }

    fn is_complete(&self) -> bool {
        self.is_settled && self.silent_nodes.is_empty()
    }

    /// Explains that the object waits for nodes that are down, if it does.
    fn warn_about_silent_nodes(&self, record: &Record, plan: &mut Plan) {
        if !self.is_settled || self.silent_nodes.is_empty() {
            return;
        }
        let nodes: Vec<_> = self.silent_nodes.iter().copied().take(NAMED_NODES_MAX).collect();
        let message = format!(
            "the cluster was restored, and nodes that are not Ready may have a newer copy: bring them back, or run \
             `bossctl delete node {}`",
            nodes.join(" ")
        );
        plan.warn(record, "AwaitingRecovery", message);
    }
}

/// The writes and warnings of one reconciliation.
#[derive(Default)]
struct Plan {
    steps: Vec<RecoveryWrites>,
    warnings: Vec<(Key, NewEvent)>,
    /// The claims that the step of their pod takes care of.
    claims_in_bucket: BTreeSet<Key>,
}

/// Writes that are committed in one entry.
struct RecoveryWrites {
    key: Key,
    writes: Vec<Write>,
    /// The reason and the message of the warning that is recorded if all writes succeed.
    event: Option<(&'static str, String)>,
}

impl Plan {
    fn add(&mut self, record: &Record, writes: Vec<Write>, event: Option<(&'static str, String)>) {
        self.steps.push(RecoveryWrites { key: record.key.clone(), writes, event });
    }

    fn warn(&mut self, record: &Record, reason: &'static str, message: String) {
        self.warnings.push((record.key.clone(), warning(record, reason, message)));
    }

    /// Lets the nodes use the object again.
    fn release(&mut self, record: &Record) {
        let mut object: Object = record.object.clone();
        if let Some(metadata) = object.metadata_mut() {
            metadata.annotations.remove(AWAITS_RECOVERY);
        }
        self.add(record, vec![Write::update(record, object)], None);
    }
}

fn warning(record: &Record, reason: &'static str, message: String) -> NewEvent {
    warning_about(reference(record), reason, message)
}

fn warning_about(
    involved_object: ObjectReference,
    reason: &'static str,
    message: String,
) -> NewEvent {
    NewEvent {
        involved_object,
        source: Recovery::NAME,
        reason,
        message,
        event_type: EventType::Warning,
    }
}

/// A terminating claim still waits, because its pods can use it for as long as they exist.
fn is_waiting(record: &Record) -> bool {
    awaits_recovery(Some(record.metadata()))
        && !(record.kind() == Kind::Pod && record.is_terminating())
}

impl Recovery {
    /// Creates the controller for one leadership term.
    pub(crate) fn new(context: ControllerContext) -> Self {
        Self {
            changes: context.leader.changes(&[Kind::PersistentVolumeClaim]),
            started_ms: context.clock.unix_millis(),
            leader: context.leader,
            clock: context.clock,
            events: context.events,
            sessions: context.sessions,
            waiting: None,
            inventories: Inventories::default(),
            examined_nodes: BTreeSet::new(),
            warned_ms: HashMap::new(),
        }
    }

    /// Updates the set of objects that await recovery, and returns whether there are any.
    fn has_waiting_objects(&mut self) -> bool {
        let view = self.leader.view();
        let waiting = self.waiting.get_or_insert_with(|| {
            if view.incarnation() == Incarnation::FIRST {
                return BTreeSet::new();
            }
            let records =
                view.list(Kind::PersistentVolumeClaim, None).chain(view.list(Kind::Pod, None));
            records.filter(|record| is_waiting(record)).map(|record| record.key.clone()).collect()
        });
        waiting.retain(|key| view.get(key).is_some_and(|record| is_waiting(record)));
        !waiting.is_empty()
    }

    fn ready_nodes(&self, is_selected: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let view = self.leader.view();
        let nodes = view.list(Kind::Node, None).filter(|record| is_selected(&record.key.name));
        let ready = nodes.filter(|record| record.node().is_some_and(is_ready));
        ready.map(|record| record.key.name.clone()).collect()
    }

    /// Names the volumes of the claims that were created after the backup, once for each node.
    async fn report_orphaned_volumes(&mut self) {
        let unasked = self.ready_nodes(|name| !self.examined_nodes.contains(name));
        for (node, items) in ask(&self.sessions, unasked).await {
            let view = self.leader.view();
            let volumes = items.iter().flatten().filter_map(|item| item.volume.as_ref());
            for event in volumes.filter_map(|volume| claims::orphan_warning(&view, &node, volume)) {
                self.events.record(event);
            }
            self.examined_nodes.insert(node);
        }
    }

    async fn plan_after_restore(&mut self, plan: &mut Plan) {
        let unasked = self.ready_nodes(|name| !self.inventories.0.contains_key(name));
        for (node, items) in ask(&self.sessions, unasked).await {
            self.inventories.0.insert(node, items.unwrap_or_default());
        }
        let view = self.leader.view();
        self.inventories.0.retain(|node, _| find_node(&view, node).is_some());
        let round = Round::new(&view, &self.inventories, self.clock.unix_millis(), self.started_ms);
        let waiting = self.waiting.iter().flatten().filter_map(|key| view.get(key));
        let (waiting_pods, waiting_claims): (Vec<_>, Vec<_>) =
            waiting.partition(|record| record.kind() == Kind::Pod);
        waiting_pods.into_iter().for_each(|record| pods::plan(&round, record, plan));
        for record in waiting_claims {
            if !plan.claims_in_bucket.contains(&record.key) {
                claims::plan_after_restore(&round, record, plan);
            }
        }
    }

    async fn plan_for_new_disks(&mut self, plan: &mut Plan) {
        let claims = claims::on_replaced_disks(&self.leader.view());
        let nodes = claims.iter().filter_map(|record| record.assigned_node());
        let nodes = nodes.map(|node| node.to_string()).collect();
        let answers = ask(&self.sessions, nodes).await.into_iter();
        let inventories =
            Inventories(answers.filter_map(|(node, items)| Some((node, items?))).collect());
        let view = self.leader.view();
        for record in claims {
            claims::plan_for_new_disk(&view, &inventories, &record, self.clock.unix_millis(), plan);
        }
    }

    async fn carry_out(&mut self, mut plan: Plan) -> Result<(), Error> {
        let operations = |step: &RecoveryWrites| -> Vec<_> {
            step.writes.iter().map(|write| self.leader.operation(write.clone())).collect()
        };
        let groups: Vec<_> = plan.steps.iter().map(operations).collect();
        let mut outcomes = self.leader.commit(groups.into_iter()).await?.into_iter();
        let view = self.leader.view();
        for step in std::mem::take(&mut plan.steps) {
            let own: Vec<_> = outcomes.by_ref().take(step.writes.len()).collect();
            let rejection = own.iter().find_map(|outcome| match outcome {
                Outcome::Rejected(rejection) => Some(rejection),
                _ => None,
            });
            let (Some(record), Some((reason, message))) = (view.get(&step.key), step.event) else {
                continue;
            };
            match rejection {
                None => self.events.record(warning(record, reason, message)),
                Some(rejection) => {
                    let message = format!("failed to use the newest copy, will retry: {rejection}");
                    plan.warn(record, "RecoveryFailed", message);
                }
            }
        }
        let now_ms = self.clock.unix_millis();
        self.warned_ms.retain(|_, at_ms| now_ms.abs_diff(*at_ms) < WARNING_INTERVAL_MS);
        for (key, event) in plan.warnings {
            self.warned_ms.entry((key, event.message.clone())).or_insert_with(|| {
                self.events.record(event);
                now_ms
            });
        }
        Ok(())
    }
}

/// Returns the inventories of the nodes that respond; `None` for an agent that is too old.
async fn ask(
    sessions: &Arc<Sessions>,
    nodes: BTreeSet<String>,
) -> Vec<(String, Option<Vec<InventoryItem>>)> {
    let calls = stream::iter(nodes).map(|node| {
        let sessions = Arc::clone(sessions);
        Box::pin(async move {
            let name = NodeName::new(&*node);
            let items = tokio::time::timeout(INVENTORY_TIMEOUT, sessions.inventory(&name)).await;
            Some((node, items.ok()?.ok()?))
        })
    });
    let answers: Vec<_> = calls.buffer_unordered(CONCURRENT_CALLS).collect().await;
    answers.into_iter().flatten().collect()
}

impl Controller for Recovery {
    const NAME: &'static str = "recovery";
    const REPORTS_REJECTIONS: bool = true;

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let mut plan = Plan::default();
        let is_recovering = self.has_waiting_objects();
        if is_recovering {
            self.plan_after_restore(&mut plan).await;
        } else {
            self.inventories = Inventories::default();
        }
        let is_restored = self.leader.view().incarnation() != Incarnation::FIRST;
        if is_restored {
            self.report_orphaned_volumes().await;
        }
        self.plan_for_new_disks(&mut plan).await;
        self.carry_out(plan).await?;
        let has_claims =
            self.leader.view().list(Kind::PersistentVolumeClaim, None).next().is_some();
        Ok(if is_recovering {
            NextRun::Within(INTERVAL)
        } else if has_claims || is_restored {
            NextRun::Within(DISK_CHECK_INTERVAL)
        } else {
            NextRun::OnChange
        })
    }

    async fn changed(&mut self) {
        self.changes.next().await;
        // A reconciliation visits every claim, and none of its work is urgent.
        tokio::time::sleep(INTERVAL).await;
    }
}
