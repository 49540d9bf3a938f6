//! Tracks the requests in the queue: drops those whose timeout or Lease has ended, reports their
//! metrics, and turns the scheduler's decisions on them into writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use boss_base::metric_definitions::server as metric;
use boss_proto::{
    hibernation::{self, MovePhase},
    inodes::{self, Cause},
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    lifetime, queue,
    v1::{PodMove, QueueRequest},
};
use boss_raft_state::{Event, EventKind, Record, View};
use boss_server_controller::Write;
use boss_server_objects::derived_pod;
use boss_server_scheduler::state::Decision;

/// The deadline and the pod name of each request, by the key of its Lease. That name may be empty.
#[derive(Default)]
pub(super) struct Requests(BTreeMap<Key, BTreeSet<(u64, String)>>);

impl Requests {
    pub(super) fn from_view(view: &View) -> Self {
        let mut requests = Self::default();
        view.list(Kind::Pod, None).for_each(|pod| requests.set(pod, true));
        requests
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn apply_event(&mut self, event: &Event) {
        let exists = event.kind != EventKind::Deleted;
        event.previous.iter().for_each(|before| self.set(before, false));
        self.set(&event.record, exists);
        if let Some(queued_ms) =
            event.previous.as_ref().and_then(|pod| pod.pod_summary()?.queued_ms)
            && exists
            && event.record.is_pod_matching(|pod| pod.queued_ms.is_none())
            && event.record.inspect_pod(hibernation::run_state) == Some(RunState::Running)
        {
            let waited_ms = event.time_ms.saturating_sub(queued_ms);
            metrics::histogram!(metric::POD_QUEUE_WAIT_SECONDS).record(waited_ms as f64 / 1_000.0);
        }
    }

    fn set(&mut self, pod: &Record, is_present: bool) {
        if !pod.is_pod_matching(|pod| pod.queued_ms.is_some() && !pod.is_terminating) {
            return;
        }
        let Some(request) = pod.inspect_pod(|pod| queue::request(pod).cloned()) else { return };
        let entry = (queue::deadline_ms(&request).unwrap_or(u64::MAX), pod.key.name.clone());
        let lease = Key::new(Kind::Lease, &*pod.key.namespace, request.lease_name);
        let entries = self.0.entry(lease.clone()).or_default();
        let before = entries.len() as f64;
        if is_present {
            entries.insert(entry);
        } else {
            entries.remove(&entry);
        }
        waiting_gauge(&lease).increment(entries.len() as f64 - before);
        if entries.is_empty() {
            self.0.remove(&lease);
        }
    }

    /// Returns the pods whose requests must be dropped, each with the reason.
    pub(super) fn abandoned(&self, view: &View, now_ms: u64) -> Vec<(Arc<Record>, &'static str)> {
        let mut abandoned = Vec::new();
        for (lease, entries) in &self.0 {
            let is_gone = !lease.name.is_empty() && view.get(lease).is_none();
            let due =
                entries.iter().take_while(|(deadline_ms, _)| is_gone || *deadline_ms <= now_ms);
            abandoned.extend(due.filter_map(|(deadline_ms, name)| {
                let pod = view.get(&Key::new(Kind::Pod, &*lease.namespace, &**name))?;
                // The view may be newer, and show the pod as admitted or with another request.
                let request = pod.inspect_pod(|pod| queue::request(pod).cloned())?;
                let is_same = request.lease_name == lease.name
                    && queue::deadline_ms(&request).unwrap_or(u64::MAX) == *deadline_ms;
                is_same.then(|| (pod.clone(), if is_gone { "ClientGone" } else { queue::TIMEOUT }))
            }));
        }
        abandoned
    }
}

impl Drop for Requests {
    /// Resets the gauges, because the next leader takes over the queue.
    fn drop(&mut self) {
        for (lease, entries) in &self.0 {
            waiting_gauge(lease).decrement(entries.len() as f64);
        }
    }
}

fn waiting_gauge(lease: &Key) -> metrics::Gauge {
    metrics::gauge!(metric::POD_QUEUE_WAITING, "namespace" => lease.namespace.clone())
}

/// Returns the write that drops a request. Only a pod that has never run is deleted.
pub(super) fn drop_request(record: &Record) -> Write {
    if !record.is_pod_matching(|pod| pod.awaits_resume) {
        return Write::delete_unchanged(record);
    }
    let mut pod = record.pod().cloned().unwrap_or_default();
    pod.spec.get_or_insert_default().queue = queue::without_client(&pod);
    Write::update(record, pod)
}

pub(super) fn decide(record: &Record, decision: &Decision, now_ms: u64) -> Write {
    let mut pod = record.pod().cloned().unwrap_or_default();
    let spec = pod.spec.get_or_insert_default();
    if lifetime::expires_at_ms(spec).is_some_and(|at_ms| at_ms <= now_ms) {
        derived_pod::renew_expiry(spec);
        lifetime::arm(spec, now_ms);
    }
    let status = pod.status.get_or_insert_default();
    match decision {
        Decision::Resume => Write::update(record, queue::admitted(&pod)),
        // The request stays, so that the pod keeps its position if the move fails.
        Decision::Move { id, target } => {
            status.last_move = Some(PodMove {
                id: id.clone(),
                phase: MovePhase::Pending.to_string(),
                source_node: spec.node_name.clone(),
                target_node: target.to_string(),
                run_state: RunState::Running.to_string(),
                ..PodMove::default()
            });
            Write::update(record, pod)
        }
        Decision::Reject { .. } if !queue::is_unadmitted(spec) => {
            let mut pod = record.pod().cloned().unwrap_or_default();
            pod.spec.get_or_insert_default().queue = None;
            Write::update(record, pod)
        }
        Decision::Reject { reason, message } => {
            status.phase = PodPhase::Failed.to_string();
            (*reason).clone_into(&mut status.reason);
            status.message.clone_from(message);
            Write::status(record, pod)
        }
    }
}

/// Returns the write that hibernates a pod on borrowed capacity, and queues it to run again.
pub(super) fn reclaim(victim: &Record) -> Write {
    let mut pod = victim.pod().cloned().unwrap_or_default();
    let was_running = hibernation::run_state(&pod) == Some(RunState::Running);
    let spec = pod.spec.get_or_insert_default();
    spec.run_state = RunState::Hibernated.to_string();
    if was_running {
        spec.queue = Some(QueueRequest { resume: true, ..QueueRequest::default() });
    }
    inodes::mark_automatic(&mut pod, Cause::Eviction);
    Write::update(victim, pod)
}
