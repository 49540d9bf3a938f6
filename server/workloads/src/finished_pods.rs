//! Deletes terminated pods after their `ttlSecondsAfterFinished`, and the oldest ones when there
//! are too many. A Job's pods are kept until the Job has counted them.

mod terminated;

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{key::Key, kind::Kind};
use boss_raft::{WatchError, Watcher};
use boss_raft_state::{Event, EventKind, Record};
use boss_server_controller::{
    Controller, ControllerContext, Deletions, Error, Leader, NextRun, Timers, Write, was_written,
};
use boss_server_objects::scan::scan;

use self::terminated::TerminatedPods;

/// The maximum number of pods deleted in a round, so that other writes can interleave.
const WRITES_MAX: usize = 256;

/// Deletes terminated pods.
pub(crate) struct FinishedPods {
    leader: Leader,
    clock: Arc<dyn Clock>,
    deletions: Deletions,
    /// `None` until all pods have been scanned.
    watcher: Option<Watcher>,
    /// The pods with a TTL, by deletion time.
    due: Timers,
    terminated: TerminatedPods,
    /// The maximum number of terminated pods to keep; 0 for no limit.
    terminated_max: usize,
}

impl FinishedPods {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(context: ControllerContext, terminated_max: usize) -> Self {
        let due = Timers::default();
        Self {
            deletions: Deletions::new(Self::NAME, &context),
            leader: context.leader,
            clock: context.clock,
            watcher: None,
            due,
            terminated: TerminatedPods::default(),
            terminated_max,
        }
    }

    fn scan_all(&mut self) {
        let view = self.leader.view();
        let now_ms = self.clock.unix_millis();
        (self.due, self.terminated) = (Timers::default(), TerminatedPods::default());
        scan(&view, || {
            for pod in view.list(Kind::Pod, None) {
                self.due.set(&pod.key, ttl_expiry_ms(pod, now_ms));
                self.terminated.observe(pod);
            }
        });
        self.watcher = Some(self.leader.watch(Kind::Pod, view.revision()));
    }

    fn apply_event(&mut self, event: &Event) {
        let key = &event.record.key;
        match event.kind {
            EventKind::Deleted => self.terminated.forget(key),
            EventKind::Added | EventKind::Modified => self.terminated.observe(&event.record),
        }
        let now_ms = self.clock.unix_millis();
        // Recompute on every event, because a later status may carry the termination time.
        let expiry_ms =
            ttl_expiry_ms(&event.record, now_ms).filter(|_| event.kind != EventKind::Deleted);
        self.due.set(key, expiry_ms);
    }
}

impl Controller for FinishedPods {
    const NAME: &'static str = "finished-pods";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        if self.watcher.is_none() {
            self.scan_all();
        }
        let now_ms = self.clock.unix_millis();
        let view = self.leader.view();
        let mut may_delete =
            |key: &&Key| view.get(key).is_none_or(|pod| self.deletions.allows(&view, pod));
        let due = self.due.due(now_ms).map(|(_, key)| key).filter(&mut may_delete);
        let due: Vec<Key> = due.take(WRITES_MAX).cloned().collect();
        let mut expired: Vec<Arc<Record>> = due
            .iter()
            .filter_map(|key| view.get(key))
            .filter(|pod| ttl_expiry_ms(pod, now_ms).is_some())
            .cloned()
            .collect();
        let surplus = self.terminated.surplus(self.terminated_max).filter(may_delete);
        let surplus: Vec<Key> = surplus.take(WRITES_MAX).cloned().collect();
        if !surplus.is_empty() {
            let count = surplus.len();
            tracing::info!(
                count,
                max = self.terminated_max,
                "too many terminated pods; deleting the oldest"
            );
        }
        expired.extend(surplus.iter().filter_map(|key| view.get(key)).cloned());
        let writes = expired.iter().map(|pod| Write::delete(pod)).collect();
        for (outcome, pod) in self.leader.write(writes).await?.iter().zip(&expired) {
            was_written(outcome, &pod.key)?;
        }
        due.iter().for_each(|key| self.due.set(key, None));
        // A pod that has changed in the meantime is added again by its event.
        surplus.iter().for_each(|key| self.terminated.forget(key));
        let next_ms = if due.len().max(surplus.len()) == WRITES_MAX {
            Some(now_ms)
        } else {
            // The pods that are still due may not be deleted yet.
            self.due.iter().map(|(at_ms, _)| *at_ms).find(|at_ms| *at_ms > now_ms)
        };
        let next = next_ms
            .map_or(NextRun::OnChange, |at| NextRun::Within(Duration::from_millis(at - now_ms)));
        Ok(self.deletions.end_round(&view, next))
    }

    async fn changed(&mut self) {
        let Some(watcher) = &mut self.watcher else { return };
        match watcher.next().await {
            Ok(events) => events.iter().for_each(|event| self.apply_event(event)),
            Err(WatchError::Expired { .. }) => self.watcher = None,
            // The server is stopping, and will cancel this controller.
            Err(WatchError::Closed) => std::future::pending().await,
        }
    }
}

/// Returns when the pod's TTL expires; `None` if it has not terminated, has no TTL, or belongs to a
/// Job.
fn ttl_expiry_ms(record: &Record, now_ms: u64) -> Option<u64> {
    let pod = record.pod_summary().filter(|pod| pod.phase.is_terminal() && !pod.is_terminating)?;
    if belongs_to_job(record) {
        return None;
    }
    let seconds = record.inspect_pod(|pod| pod.spec.as_ref()?.ttl_seconds_after_finished)?;
    Some(pod.ended_ms.unwrap_or(now_ms) + u64::from(seconds) * 1_000)
}

fn belongs_to_job(record: &Record) -> bool {
    record.is_pod_matching(|pod| {
        pod.controller.as_ref().is_some_and(|owner| owner.kind == Some(Kind::Job))
    })
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        object::Resource,
        v1::{
            ContainerState, ContainerStatus, ContainerTerminated, ObjectMeta, OwnerReference, Pod,
            PodSpec, PodStatus,
        },
    };
    use boss_server_controller::conditions::timestamp;

    use super::*;

    fn pod(phase: &str, seconds: Option<u32>, ended_ms: Option<u64>, owner: &str) -> Record {
        let terminated = ended_ms.map(|at| ContainerTerminated {
            finished_at: Some(timestamp(at)),
            ..ContainerTerminated::default()
        });
        let state = Some(ContainerState { terminated, ..ContainerState::default() });
        let owner = OwnerReference { kind: owner.into(), controller: true, ..Default::default() };
        let owners = if owner.kind.is_empty() { vec![] } else { vec![owner] };
        let pod = Pod {
            metadata: Some(ObjectMeta {
                name: "a".to_owned(),
                owner_references: owners,
                ..ObjectMeta::default()
            }),
            spec: Some(PodSpec { ttl_seconds_after_finished: seconds, ..PodSpec::default() }),
            status: Some(PodStatus {
                phase: phase.to_owned(),
                container_statuses: vec![ContainerStatus { state, ..ContainerStatus::default() }],
                ..PodStatus::default()
            }),
            ..Pod::default()
        };
        Record::new(pod.into_object()).unwrap()
    }

    #[test]
    fn a_pod_is_deleted_when_its_ttl_has_passed() {
        for (phase, seconds, ended_ms, owner, expected) in [
            ("Succeeded", Some(5), Some(20_000), "", Some(25_000)),
            ("Failed", Some(0), Some(20_000), "ReplicaSet", Some(20_000)),
            ("Failed", Some(5), None, "", Some(104_000)),
            ("Running", Some(5), None, "", None),
            ("Succeeded", None, Some(20_000), "", None),
            ("Succeeded", Some(5), Some(20_000), "Job", None),
        ] {
            let pod = pod(phase, seconds, ended_ms, owner);
            assert_eq!(ttl_expiry_ms(&pod, 99_000), expected, "{phase} {seconds:?} {owner}");
        }
    }
}
