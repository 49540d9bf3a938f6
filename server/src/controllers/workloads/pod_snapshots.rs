//! The PodSnapshot controller: captures snapshots, replicates them to other nodes and the bucket,
//! replaces lost copies, and deletes expired snapshots. Nodes are notified of a deletion and remove
//! the blobs themselves.

mod calls;
pub(super) mod copies;
pub(crate) mod source;
mod uploads;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{
    features::Feature,
    inodes,
    kind::Kind,
    lifetime,
    object::Resource,
    snapshots::{self, Phase, REPLICAS_DEFAULT},
    v1::{self, PodSnapshot, PodSnapshotStatus, snapshot_call::Body},
};
use boss_raft::state::{Record, View};

use self::{
    calls::{Purpose, SnapshotCall, SnapshotCalls, SnapshotProgress},
    copies::{SnapshotNode, set_phase},
    source::Source,
    uploads::Uploads,
};
use crate::{
    controllers::{
        ControllerContext,
        driver::{Controller, Error, NextRun},
        events::{EventType, NewEvent, Recorder},
        leader::{Changes, Leader, Write},
        maintenance::node_health::reference,
        was_written,
    },
    sessions::snapshots::is_ready,
};

/// The polling interval while snapshots exist. Nodes and pods change too often to be watched.
const INTERVAL: Duration = Duration::from_secs(1);
/// The polling interval while a snapshot is being captured or replicated.
const INTERVAL_BUSY: Duration = Duration::from_millis(200);
/// The interval between checks that nodes still have their copies.
const CHECK_INTERVAL_MS: u64 = 10_000;
/// The maximum number of nodes in one check. In a larger cluster the nodes take turns, so that idle
/// nodes keep no tunnel open.
const CHECKS_MAX: usize = 16;
/// A capture fails if it has not started within this time: a much later one would not hold the
/// files that its creator intended.
const PENDING_MAX_MS: u64 = 60_000;
/// The delay before a fork's temporary snapshot is replicated, which leaves disk and CPU to the
/// starting forks.
const FORK_DELAY_MS: u64 = 2_000;

/// The PodSnapshot controller.
pub(crate) struct PodSnapshots {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    changes: Changes,
    calls: SnapshotCalls,
    uploads: Uploads,
    /// The progress of each snapshot, by uid.
    progress: HashMap<String, SnapshotProgress>,
    last_check_ms: u64,
    /// The node that was checked last.
    last_checked_node: String,
    /// Nodes that hold a deleted snapshot and have not been notified yet.
    nodes_to_notify: BTreeSet<String>,
}

/// The inputs of one reconciliation. The maps by namespace are filled on demand.
struct Round<'a> {
    view: &'a View,
    now_ms: u64,
    nodes: BTreeMap<String, SnapshotNode>,
    /// The remaining snapshot storage quota, by namespace.
    quota_left: HashMap<&'a str, Option<u64>>,
    /// The sorted names of the snapshots in use, by namespace.
    in_use: HashMap<&'a str, Vec<&'a str>>,
}

impl PodSnapshots {
    /// Creates the controller for one leadership term.
    pub(in crate::controllers) fn new(context: ControllerContext) -> Self {
        Self {
            changes: context.leader.changes(&[Kind::PodSnapshot]),
            uploads: Uploads::new(context.leader.clone(), Arc::clone(&context.sessions)),
            leader: context.leader,
            clock: context.clock,
            events: context.events,
            calls: SnapshotCalls::new(context.sessions),
            progress: HashMap::new(),
            last_check_ms: 0,
            last_checked_node: String::new(),
            nodes_to_notify: BTreeSet::new(),
        }
    }

    /// Computes the snapshot's next status and starts the RPCs that it needs.
    fn advance<'a>(
        &mut self,
        round: &mut Round<'a>,
        record: &'a Record,
        snapshot: &PodSnapshot,
    ) -> PodSnapshotStatus {
        let uid = &record.metadata().uid;
        let mut status = snapshot.status.clone().unwrap_or_default();
        let progress = self.progress.entry(uid.clone()).or_default();
        progress.expire_failures(round.now_ms);
        progress.nodes = [&status.nodes[..], &status.pending_nodes[..]].concat();
        let spec = snapshot.spec.clone().unwrap_or_default();
        match Phase::of(snapshot) {
            Phase::Failed => return status,
            // The build controller stores its images itself.
            Phase::Pending if crate::builds::is_built(snapshot) => return status,
            Phase::Pending => return self.capture(round, record, &spec),
            Phase::Captured | Phase::Ready | Phase::Lost => {}
        }
        let is_for_fork = record.metadata().labels.contains_key(snapshots::FORKED_FROM);
        if is_for_fork && age_ms(record, round.now_ms) < FORK_DELAY_MS {
            return status;
        }
        self.uploads.record_success(uid, &mut status);
        let reports = &mut self.progress.entry(uid.clone()).or_default().reports;
        // Drop the reports that the stored status already reflects.
        reports.missing.retain(|node| status.nodes.contains(node));
        reports
            .stored
            .retain(|node| status.nodes.contains(node) || status.pending_nodes.contains(node));
        let assigned = [&status.nodes[..], &status.pending_nodes[..]].concat();
        let replicas = spec.replicas.unwrap_or(REPLICAS_DEFAULT) as usize;
        let store_targets = copies::plan(uid, replicas, &mut status, &round.nodes, reports);
        self.uploads.advance(round, record, snapshot, &mut status);
        // A node may fetch the blobs only after the stored status lists it.
        for node in store_targets.into_iter().filter(|node| assigned.contains(node)) {
            self.calls.start(
                SnapshotCall { purpose: Purpose::Store, node, uids: vec![uid.clone()] },
                || {
                    let namespace = record.key.namespace.clone();
                    let image = snapshots::image(&record.key.name);
                    Body::Store(v1::ResolveImageRequest { namespace, image })
                },
            );
        }
        status
    }

    fn capture<'a>(
        &mut self,
        round: &mut Round<'a>,
        record: &'a Record,
        spec: &v1::PodSnapshotSpec,
    ) -> PodSnapshotStatus {
        let view = round.view;
        let uid = &record.metadata().uid;
        let namespace = &*record.key.namespace;
        let quota_entry = round.quota_left.entry(namespace);
        let quota_left = quota_entry.or_insert_with(|| source::quota_left(view, namespace));
        let progress = self.progress.entry(uid.clone()).or_default();
        let pod_source = source::find(view, namespace, spec);
        let mut status = PodSnapshotStatus::default();
        let blocker = match (&progress.captured, pod_source) {
            (Some(Ok((node, content))), pod_source) => {
                if let Source::OnNode(_, pod) = pod_source {
                    status.class =
                        pod.status.as_ref().map(|status| status.class.clone()).unwrap_or_default();
                    let container = source::container(pod, &spec.container);
                    status.resources = container.and_then(|container| container.resources.clone());
                }
                return source::captured_status(status, node, content, quota_left);
            }
            (Some(Err(message)), _) => {
                set_phase(&mut status, Phase::Failed, "CaptureFailed", message.clone());
                return status;
            }
            (None, Source::Deleted) => {
                let message = "the pod was deleted before it was captured".to_owned();
                set_phase(&mut status, Phase::Failed, "SourceGone", message);
                return status;
            }
            (None, Source::NotStarted) => {
                "the pod has not started: see `bossctl describe pod`".to_owned()
            }
            (None, Source::OnNode(node, _))
                if !round.nodes.get(&node).is_some_and(|node| node.is_ready) =>
            {
                format!("the pod's node {node} is not Ready: try again later")
            }
            (None, Source::OnNode(node, pod)) => match progress.reports.failing.get(&node) {
                Some(message) => message.clone(),
                None => {
                    let call =
                        SnapshotCall { purpose: Purpose::Capture, node, uids: vec![uid.clone()] };
                    self.calls.start(call, || {
                        Body::Capture(v1::CaptureCall {
                            snapshot_uid: uid.clone(),
                            pod_uid: spec.pod_uid.clone(),
                            container: source::container_with_user(pod, &spec.container),
                            bytes_max: *quota_left,
                            memory: spec.memory,
                        })
                    });
                    // Do not write a status yet: it would only delay the write of the result.
                    return status;
                }
            },
        };
        let has_timed_out = age_ms(record, round.now_ms) > PENDING_MAX_MS;
        set_phase(
            &mut status,
            if has_timed_out { Phase::Failed } else { Phase::Pending },
            "SourceUnavailable",
            blocker,
        );
        status
    }

    /// Checks that nodes still have the copies that the statuses list: a disk may have been
    /// replaced or damaged.
    fn check_copies(&mut self, round: &Round<'_>, snapshots: &[(&Arc<Record>, &PodSnapshot)]) {
        if round.now_ms.abs_diff(self.last_check_ms) < CHECK_INTERVAL_MS {
            return;
        }
        self.last_check_ms = round.now_ms;
        let mut by_node: BTreeMap<&String, Vec<String>> = BTreeMap::new();
        for (record, snapshot) in snapshots {
            for node in snapshot.status.iter().flat_map(|status| &status.nodes) {
                by_node.entry(node).or_default().push(record.metadata().uid.clone());
            }
        }
        let (earlier, later): (Vec<_>, Vec<_>) =
            by_node.into_iter().partition(|(node, _)| **node <= self.last_checked_node);
        for (node, uids) in later.into_iter().chain(earlier).take(CHECKS_MAX) {
            self.last_checked_node.clone_from(node);
            if round.nodes.get(node).is_some_and(|node| node.is_ready) {
                let call = SnapshotCall { purpose: Purpose::Check, node: node.clone(), uids };
                self.calls.start(call, || Body::List(v1::SnapshotUids::default()));
            }
        }
    }

    /// Forgets deleted snapshots and notifies their nodes. An unreachable node catches up by itself
    /// later.
    fn forget_deleted(&mut self, existing: &HashSet<&String>) {
        self.uploads.retain(|uid| existing.contains(uid));
        let deleted = self.progress.extract_if(|uid, _| !existing.contains(uid));
        self.nodes_to_notify.extend(deleted.flat_map(|(_, progress)| progress.nodes));
        self.nodes_to_notify.retain(|node| {
            let call = SnapshotCall {
                purpose: Purpose::CollectGarbage,
                node: node.clone(),
                uids: Vec::new(),
            };
            // An RPC that is already in flight may have started before the deletion.
            let was_in_flight = self.calls.is_in_flight(&call);
            self.calls.start(call.clone(), || Body::Review(v1::SnapshotUids::default()));
            was_in_flight || !self.calls.is_in_flight(&call)
        });
    }

    fn record_warning(&self, record: &Record, status: &PodSnapshotStatus) {
        let stored = PodSnapshot::from_object(&record.object);
        let is_new = stored.is_some_and(|stored| Phase::of(stored) == Phase::Pending);
        let inode_warning =
            status.content.as_ref().filter(|_| is_new).and_then(inodes::content_warning);
        let reason = match status.phase.parse() {
            _ if inode_warning.is_some() => inodes::IN_USE,
            Ok(Phase::Failed) => "SnapshotFailed",
            Ok(Phase::Lost) => "SnapshotLost",
            _ if status.reason.starts_with("Bucket") => "UploadFailed",
            Ok(Phase::Captured | Phase::Ready) if !status.reason.is_empty() => "TooFewCopies",
            _ => return,
        };
        let involved_object = reference(record);
        let message = inode_warning.unwrap_or_else(|| status.message.clone());
        self.events.record(NewEvent {
            involved_object,
            source: Self::NAME,
            reason,
            message,
            event_type: EventType::Warning,
        });
    }
}

impl<'a> Round<'a> {
    fn new(view: &'a View, now_ms: u64) -> Self {
        let nodes = view.list(Kind::Node, None).filter_map(|record| {
            let node = record.node()?;
            let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable);
            let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
            let mut features = capabilities
                .flat_map(|capability| &capability.providers)
                .flat_map(|provider| &provider.features);
            let accepts_copies =
                !is_cordoned && features.any(|feature| feature == Feature::Snapshots.as_str());
            Some((
                record.key.name.clone(),
                SnapshotNode { is_ready: is_ready(node), accepts_copies, is_cordoned },
            ))
        });
        let nodes = nodes.collect();
        Self { view, now_ms, nodes, quota_left: HashMap::new(), in_use: HashMap::new() }
    }

    fn has_expired(&mut self, record: &'a Record, snapshot: &PodSnapshot) -> bool {
        let Some(ttl_s) = snapshot.spec.as_ref().and_then(|spec| spec.ttl_seconds) else {
            return false;
        };
        if record.is_terminating() || age_ms(record, self.now_ms) < u64::from(ttl_s) * 1_000 {
            return false;
        }
        let view = self.view;
        let namespace = &*record.key.namespace;
        let used = self
            .in_use
            .entry(namespace)
            .or_insert_with(|| source::snapshots_in_use(view, namespace));
        used.binary_search(&record.key.name.as_str()).is_err()
    }
}

fn age_ms(record: &Record, now_ms: u64) -> u64 {
    now_ms
        .saturating_sub(record.metadata().creation_timestamp.as_ref().map_or(0, lifetime::unix_ms))
}

impl Controller for PodSnapshots {
    const NAME: &'static str = "pod-snapshots";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let mut snapshots = Vec::new();
        for record in view.list(Kind::PodSnapshot, None) {
            snapshots.extend(
                PodSnapshot::from_object(&record.object).map(|snapshot| (record, snapshot)),
            );
        }
        let uids: HashSet<&String> =
            snapshots.iter().map(|(record, _)| &record.metadata().uid).collect();
        self.forget_deleted(&uids);
        if snapshots.is_empty() {
            self.calls.retain(|call| call.purpose == Purpose::CollectGarbage);
            return Ok(NextRun::OnChange);
        }
        let mut round = Round::new(&view, self.clock.unix_millis());
        self.calls.retain(|call| {
            let is_ready = round.nodes.get(&call.node).is_some_and(|node| node.is_ready);
            let is_garbage_collection = call.purpose == Purpose::CollectGarbage;
            is_ready && (is_garbage_collection || call.uids.iter().any(|uid| uids.contains(uid)))
        });
        self.check_copies(&round, &snapshots);
        let mut writes = Vec::new();
        let mut written = Vec::new();
        let mut interval = INTERVAL;
        for &(record, snapshot) in &snapshots {
            if round.has_expired(record, snapshot) {
                writes.push(Write::delete_unchanged(record));
                written.push((record, None));
                continue;
            }
            if matches!(Phase::of(snapshot), Phase::Pending | Phase::Captured) {
                interval = INTERVAL_BUSY;
            }
            let status = self.advance(&mut round, record, snapshot);
            let has_changed = snapshot.status.as_ref() != Some(&status);
            if has_changed && !status.phase.is_empty() {
                let updated = PodSnapshot { status: Some(status.clone()), ..snapshot.clone() };
                writes.push(Write::status(record, updated));
                written.push((record, Some(status)));
            }
        }
        let outcomes = self.leader.write(writes).await?;
        for (outcome, (record, status)) in outcomes.iter().zip(written) {
            if let (true, Some(status)) = (was_written(outcome, &record.key)?, status) {
                self.record_warning(record, &status);
            }
        }
        Ok(NextRun::Within(interval))
    }

    async fn changed(&mut self) {
        tokio::select! {
            () = self.changes.next() => {}
            finished = self.uploads.next() => self.uploads.finish(finished, self.clock.unix_millis()),
            completed = self.calls.next() => {
                calls::record_response(&mut self.progress, completed, self.clock.unix_millis());
            }
        }
    }
}
