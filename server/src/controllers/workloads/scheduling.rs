//! The scheduler's loop: keeps the board from events, commits its plans, one entry each, and tells people. Decides nothing
//! itself: that is `scheduler`.

use std::{sync::Arc, time::Duration};

use boss_base::{
    bugs::{self, Bug},
    clock::Clock,
    failpoints,
};
use boss_proto::{
    ids::NodeName,
    intent::{PodPhase, Reason},
    key::Key,
    kind::Kind,
    raft::v1::Bind,
    v1::Pod,
};
use boss_raft::{
    ApplyVersion, WatchError, Watcher,
    state::{Event, EventKind, Outcome, Record, Rejection, annotations},
};

use super::disruption;
use crate::{
    controllers::{
        Kit,
        backpressure::{Backpressure, POLL_INTERVAL},
        conditions::{self, Said},
        driver::{Controller, Error, NextRun},
        events::{Note, Recorder, Tone},
        leader::{Leader, Write},
        upkeep::node_health::reference,
    },
    scan::scan,
    scheduler::{
        Placement,
        cluster::priority_of,
        place_on_create::PlaceOnCreate,
        state::{Board, Plan, is_ready},
    },
};

/// A pod that the registry refused although it fits the board is looked at again after this: the board is behind.
const RETRY: Duration = Duration::from_millis(200);

/// So many pods are named in one event.
const NAMED_MAX: usize = 8;

/// Binds pods to nodes.
pub(crate) struct Scheduling {
    leader: Leader,
    clock: Arc<dyn Clock>,
    events: Recorder,
    placing: PlaceOnCreate,
    backpressure: Backpressure,
    watching: Option<Watching>,
}

/// The cursors that keep the board.
struct Watching {
    /// That of the registry when the board was read.
    version: ApplyVersion,
    nodes: Watcher,
    pods: Watcher,
    claims: Watcher,
    /// Pods ask for others by the labels of their namespaces.
    namespaces: Watcher,
    /// Events that came while nobody was reconciling.
    arrived: Vec<Arc<Event>>,
}

impl Scheduling {
    /// For one term. Writes that create pods find what it knows at the placing.
    #[must_use]
    pub(in crate::controllers) fn new(kit: Kit) -> Self {
        let Kit { leader, clock, events, placing, backpressure, .. } = kit;
        Self { leader, clock, events, placing, backpressure, watching: None }
    }

    /// Takes in what has happened; begins with a fresh look when nothing is known.
    fn catch_up(&mut self) {
        let version = self.leader.view().apply_version();
        if self.watching.as_ref().is_some_and(|watching| watching.version != version) {
            self.start_afresh();
        }
        let watching =
            self.watching.get_or_insert_with(|| Watching::begin(&self.leader, &self.placing));
        let mut arrived = std::mem::take(&mut watching.arrived);
        let view = self.leader.view();
        let Watching { nodes, claims, namespaces, pods, .. } = watching;
        for watcher in [nodes, claims, namespaces, pods] {
            // One that has expired says so again in `changed`.
            while let Some(events) = watcher.take(&view).ok().filter(|it| !it.is_empty()) {
                arrived.extend(events);
            }
        }
        let nodes = self.at_desk(|board| {
            board.hear(&arrived);
            board.node_count()
        });
        self.backpressure.hear(&arrived, nodes, |name| {
            let record = view.get(&Key::cluster(Kind::Node, name.as_str()));
            record.and_then(|record| record.node()).is_some_and(|it| is_ready(it.status.as_ref()))
        });
        arrived.iter().filter_map(|event| scheduled(event)).for_each(|note| self.events.note(note));
    }

    /// Works on the board, which stands open between `catch_up` and `start_afresh`.
    fn at_desk<T: Default>(&self, work: impl FnOnce(&mut Board) -> T) -> T {
        self.placing.with(&self.leader.view(), work).unwrap_or_default()
    }

    fn start_afresh(&mut self) {
        self.watching = None;
        self.placing.close();
    }
}

impl Drop for Scheduling {
    fn drop(&mut self) {
        self.placing.close();
    }
}

impl Controller for Scheduling {
    const NAME: &'static str = "scheduler";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        self.catch_up();
        loop {
            // As for a small batch: the pods that wait may be of any workload.
            if !self.at_desk(|board| board.is_idle()) && !self.backpressure.allows(1) {
                return Ok(NextRun::Within(POLL_INTERVAL));
            }
            let plan = self.at_desk(|board| {
                if board.is_idle() {
                    return Plan::default();
                }
                let view = self.leader.view();
                board.set_budgets(&view);
                scan(&view, || board.plan(says_otherwise))
            });
            if plan.is_empty() {
                break;
            }
            let is_full = plan.is_full();
            let committed = commit(&self.leader, &*self.clock, &plan).await;
            let Ok(outcomes) = committed else {
                // What became of the plan is unknown: only a fresh look tells.
                self.start_afresh();
                return committed.map(|_| NextRun::OnChange);
            };
            self.at_desk(|board| learn(board, plan, outcomes, &self.events));
            if is_full {
                // The bindings count for the backpressure once their events are heard.
                return Ok(NextRun::Within(Duration::ZERO));
            }
        }
        Ok(if self.at_desk(|board| board.has_postponed()) {
            NextRun::Within(RETRY)
        } else {
            NextRun::OnChange
        })
    }

    async fn changed(&mut self) {
        let Some(watching) = &mut self.watching else { return };
        let heard = tokio::select! {
            heard = watching.hear() => heard,
            () = self.placing.doubted() => Ok(()),
        };
        match heard {
            Ok(()) => {}
            Err(WatchError::Expired { .. }) => self.start_afresh(),
            // The server stops, and whoever drives this with it: looking again would only keep it from stopping.
            Err(WatchError::Closed) => std::future::pending().await,
        }
    }
}

impl Watching {
    /// Reads the registry, and opens the placing with what it says.
    fn begin(leader: &Leader, placing: &PlaceOnCreate) -> Self {
        let view = leader.view();
        let mut board = scan(&view, || Board::read(&view));
        if bugs::on(Bug::DoubleBind) {
            let bound = view.list(Kind::Pod, None).filter(|pod| pod.bound_to().is_some());
            bound.for_each(|pod| board.forget_binding(pod));
        }
        let binder = leader.clone();
        placing.open(board, move |pod, placement| {
            binder.operation(Write::bind(binding(pod, placement)))
        });
        Self {
            version: view.apply_version(),
            nodes: leader.watch(Kind::Node, view.revision()),
            pods: leader.watch(Kind::Pod, view.revision()),
            claims: leader.watch(Kind::PersistentVolumeClaim, view.revision()),
            namespaces: leader.watch(Kind::Namespace, view.revision()),
            arrived: Vec::new(),
        }
    }

    /// Waits for the next events and keeps them.
    async fn hear(&mut self) -> Result<(), WatchError> {
        let events = tokio::select! {
            events = self.nodes.next() => events?,
            events = self.pods.next() => events?,
            events = self.claims.next() => events?,
            events = self.namespaces.next() => events?,
        };
        self.arrived.extend(events);
        Ok(())
    }
}

/// Takes in what became of the plan.
fn learn(board: &mut Board, plan: Plan, outcomes: Vec<Outcome>, events: &Recorder) {
    let mut outcomes = outcomes.into_iter();
    for ((waiting, placement), outcome) in plan.bound.into_iter().zip(&mut outcomes) {
        match outcome {
            Outcome::Written { record, .. } => board.confirm(record),
            // The pod's own events tell the rest.
            Outcome::Rejected(
                Rejection::AlreadyBound { .. }
                | Rejection::NotFound
                | Rejection::UidMismatch { .. }
                | Rejection::Conflict { .. },
            ) => board.withdraw(&waiting.record.key),
            other => {
                let pod = &waiting.record.key;
                let node = &placement.node;
                tracing::info!(%pod, %node, outcome = ?other, "binding refused; trying again");
                board.postpone(waiting);
            }
        }
    }
    for ((waiting, message), outcome) in plan.unschedulable.into_iter().zip(&mut outcomes) {
        match outcome {
            Outcome::Written { .. } => events.note(unschedulable(&waiting.record, &message)),
            Outcome::Rejected(Rejection::Conflict { .. }) => board.unpark(&waiting.record.key),
            _ => {}
        }
    }
    for (waiting, preemption) in plan.preempting {
        let mut gone = Vec::new();
        for (victim, outcome) in preemption.victims.iter().zip(&mut outcomes) {
            match outcome {
                Outcome::Written { .. } | Outcome::Deleted { .. } => gone.push(&**victim),
                // Gone already, and its event is on its way.
                Outcome::Rejected(Rejection::NotFound | Rejection::UidMismatch { .. }) => {}
                other => {
                    tracing::info!(pod = %victim.key, outcome = ?other, "a pod was not told to go");
                    board.keep(&victim.key, waiting.clone());
                }
            }
        }
        let notes = preempted(&waiting.record, &preemption.node, &gone);
        notes.into_iter().for_each(|note| events.note(note));
    }
}

async fn commit(leader: &Leader, clock: &dyn Clock, plan: &Plan) -> Result<Vec<Outcome>, Error> {
    let bound = plan
        .bound
        .iter()
        .map(|(waiting, placement)| Write::bind(binding(&waiting.record, placement)));
    let now_ms = clock.unix_millis();
    let said = plan.unschedulable.iter().filter_map(|(waiting, message)| {
        Some(Write::status(&waiting.record, waiting_status(waiting.record.pod()?, message, now_ms)))
    });
    let writes: Vec<Write> = bound.chain(said).collect();
    failpoints::reach("bind.proposing");
    let outcomes = leader.write(writes).await;
    failpoints::reach("bind.proposed");
    let mut outcomes = outcomes?;
    let message = "preempted by a pod with a higher priority";
    let mut victims = Vec::new();
    for (_, preemption) in &plan.preempting {
        victims.extend(preemption.victims.iter().map(|pod| (pod.clone(), message.to_owned())));
    }
    outcomes.extend(disruption::delete(leader, &victims, "PreemptionByScheduler", now_ms).await?);
    Ok(outcomes)
}

fn binding(record: &Record, placement: &Placement) -> Bind {
    Bind {
        pod: Some(record.key.to_proto()),
        pod_uid: record.metadata().uid.clone(),
        node_name: placement.node.to_string(),
        provider: placement.provider.clone(),
        reason: placement.reason(),
    }
}

const SCHEDULED: &str = "PodScheduled";

/// Whether the pod's status does not say yet that it fits nowhere, and why.
fn says_otherwise(record: &Record, message: &str) -> bool {
    let status = record.pod().and_then(|pod| pod.status.as_ref());
    let same = status.is_some_and(|status| {
        status.reason == Reason::Unschedulable.as_str()
            && status.message == message
            && conditions::status(&status.conditions, SCHEDULED) == "False"
    });
    !same
}

fn waiting_status(pod: &Pod, message: &str, now_ms: u64) -> Pod {
    let mut pod = pod.clone();
    let generation = pod.metadata.as_ref().map_or(0, |metadata| metadata.generation);
    let status = pod.status.get_or_insert_default();
    status.phase = PodPhase::Pending.to_string();
    status.reason = Reason::Unschedulable.to_string();
    message.clone_into(&mut status.message);
    let said = Said {
        r#type: SCHEDULED,
        status: "False",
        reason: Reason::Unschedulable.as_str(),
        message,
    };
    conditions::set(&mut status.conditions, said, generation, now_ms);
    pod
}

/// What people are to hear of a pod that has got its node, in whichever way.
fn scheduled(event: &Event) -> Option<Note> {
    let record = &event.record;
    let node = record.bound_to()?;
    if event.kind == EventKind::Deleted || event.previous.as_ref()?.bound_to().is_some() {
        return None;
    }
    let why = record
        .metadata()
        .annotations
        .get(annotations::SCHEDULING_REASON)
        .map_or("", String::as_str);
    let message = format!("bound to node {node}: {why}");
    Some(Note {
        about: reference(record),
        source: Scheduling::NAME,
        reason: "Scheduled",
        message,
        tone: Tone::Normal,
    })
}

fn unschedulable(record: &Record, message: &str) -> Note {
    let reason = Reason::Unschedulable.as_str();
    Note {
        about: reference(record),
        source: Scheduling::NAME,
        reason,
        message: message.to_owned(),
        tone: Tone::Warning,
    }
}

/// What people are to hear of pods that have to go for another one: each of them, and that one.
fn preempted(pod: &Record, node: &NodeName, gone: &[&Record]) -> Vec<Note> {
    let priority = priority_of(pod);
    let note = |about: &Record, reason, message, tone| Note {
        about: reference(about),
        source: Scheduling::NAME,
        reason,
        message,
        tone,
    };
    let of_victim = |victim: &&Record| {
        let key = &pod.key;
        let own = priority_of(victim);
        let message = format!(
            "preempted on node {node} by {key}, which has the higher priority {priority}, its own is {own}"
        );
        note(victim, "Preempted", message, Tone::Warning)
    };
    let mut notes: Vec<Note> = gone.iter().map(of_victim).collect();
    if !gone.is_empty() {
        let names = gone.iter().take(NAMED_MAX).map(|victim| victim.key.to_string());
        let names = names.collect::<Vec<_>>().join(", ");
        let more = gone.len().saturating_sub(NAMED_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let message = format!("preempts {names}{more} on node {node}");
        notes.push(note(pod, "Preempting", message, Tone::Normal));
    }
    notes
}

#[cfg(test)]
mod tests;
