//! Writes pod statuses to the registry: only the latest of each pod, only if it differs, and with
//! retries.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use boss_base::{
    backoff::Backoff,
    clock::Clock,
    failpoints,
    tasks::{OnExit, Tasks},
};
use boss_client::{Client, Error};
use boss_proto::{ids::Uid, key::Key, kind::Kind, object::Resource, v1};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::sync::Notify;

use crate::status;

/// The number of concurrent writes: enough to hide a round trip, few enough not to crowd out other
/// clients.
const WRITES_MAX: usize = 16;
const BACKOFF_INITIAL: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Queues statuses for writing, without ever blocking. Clones share the queue.
#[derive(Clone, Default)]
pub struct Reporter {
    shared: Arc<ReportQueue>,
}

#[derive(Default)]
struct ReportQueue {
    /// One entry per pod: a newer status replaces an older one that was not written yet.
    pending: Mutex<BTreeMap<Uid, Report>>,
    wakeup: Notify,
}

/// A status to write.
#[derive(Clone)]
struct Report {
    /// The pod as it was last observed.
    pod: Arc<v1::Pod>,
    status: v1::PodStatus,
}

impl Report {
    /// Returns the report for a newer version of the pod, or `None` if that already has the status.
    fn rebased_on(&self, pod: v1::Pod) -> Option<Self> {
        let status = status::merge(self.status.clone(), pod.status.as_ref());
        (pod.status.as_ref() != Some(&status)).then(|| Self { pod: Arc::new(pod), status })
    }
}

impl ReportQueue {
    /// Rebases a report that was queued during a write of the same pod, with which it would conflict.
    fn rebase(&self, uid: &Uid, written: v1::Pod) {
        let version = |pod: &v1::Pod| pod.metadata().map(|metadata| metadata.resource_version);
        let mut pending = self.pending.lock().expect("the lock is not poisoned");
        let Some(queued) = pending.get(uid) else { return };
        if version(&queued.pod) < version(&written) {
            match queued.rebased_on(written) {
                Some(rebased) => pending.insert(uid.clone(), rebased),
                None => pending.remove(uid),
            };
        }
    }
}

impl Reporter {
    /// Queues a status, unless `pod` already has it.
    pub(crate) fn submit(&self, uid: Uid, pod: Arc<v1::Pod>, status: v1::PodStatus) {
        let merged = status::merge(status, pod.status.as_ref());
        let mut pending = self.shared.pending.lock().expect("the lock is not poisoned");
        if pod.status.as_ref() == Some(&merged) && !pending.contains_key(&uid) {
            return;
        }
        pending.insert(uid, Report { pod, status: merged });
        drop(pending);
        self.shared.wakeup.notify_one();
    }

    /// Spawns the task that writes the statuses.
    pub fn start(&self, client: Client, clock: Arc<dyn Clock>, tasks: &Tasks) {
        let shared = Arc::clone(&self.shared);
        let token = tasks.token();
        let writer = Writer { client, clock };
        tasks.spawn("status reporter", OnExit::StopProcess, async move {
            token.run_until_cancelled_owned(run(shared, writer)).await;
        });
    }

    /// The statuses that were not written yet, for tests.
    #[must_use]
    pub fn pending_statuses(&self) -> Vec<(Uid, v1::PodStatus)> {
        let pending = self.shared.pending.lock().expect("the lock is not poisoned");
        pending.iter().map(|(uid, report)| (uid.clone(), report.status.clone())).collect()
    }
}

async fn run(shared: Arc<ReportQueue>, writer: Writer) {
    let writer = &writer;
    let mut in_flight: FuturesUnordered<BoxFuture<'_, _>> = FuturesUnordered::new();
    // Writes of one pod are serialized, or an older status could win.
    let mut busy: BTreeSet<Uid> = BTreeSet::new();
    loop {
        while in_flight.len() < WRITES_MAX {
            let Some((uid, report)) = take_next(&shared, &busy) else { break };
            busy.insert(uid.clone());
            in_flight.push(Box::pin(async move { (writer.write(&uid, report).await, uid) }));
        }
        tokio::select! {
            Some((written, uid)) = in_flight.next(), if !in_flight.is_empty() => {
                busy.remove(&uid);
                if let Some(written) = written {
                    shared.rebase(&uid, written);
                }
            }
            () = shared.wakeup.notified() => {}
        }
    }
}

fn take_next(shared: &ReportQueue, busy: &BTreeSet<Uid>) -> Option<(Uid, Report)> {
    let mut pending = shared.pending.lock().expect("the lock is not poisoned");
    let uid = pending.keys().find(|uid| !busy.contains(*uid))?.clone();
    pending.remove_entry(&uid)
}

struct Writer {
    client: Client,
    clock: Arc<dyn Clock>,
}

impl Writer {
    /// Retries until the status is written or can no longer be written. Returns the written pod.
    async fn write(&self, uid: &Uid, mut report: Report) -> Option<v1::Pod> {
        let mut backoff = Backoff::new(BACKOFF_INITIAL, BACKOFF_MAX);
        loop {
            match self.write_once(&report).await {
                Ok(written) => return v1::Pod::try_from_object(written).ok(),
                Err(Error::Conflict { .. }) => match self.rebase(uid, &report).await {
                    Ok(Some(rebased)) => report = rebased,
                    Ok(None) => return None,
                    Err(error) => self.wait(&error, &mut backoff).await,
                },
                Err(Error::NotFound(_) | Error::Precondition(_)) => return None,
                Err(error @ (Error::Forbidden(_) | Error::Invalid { .. })) => {
                    tracing::error!(pod = %uid, %error, "the servers rejected the pod's status");
                    return None;
                }
                Err(error) => self.wait(&error, &mut backoff).await,
            }
        }
    }

    async fn write_once(&self, report: &Report) -> Result<v1::Object, Error> {
        let mut pod = v1::Pod::clone(&report.pod);
        pod.status = Some(report.status.clone());
        failpoints::reach("status.writing");
        let written = self.client.update_status(pod.into_object()).await;
        failpoints::reach("status.written");
        written
    }

    /// Rebases the report on the current pod. Returns `None` if the pod was deleted or replaced, or
    /// already has the status.
    async fn rebase(&self, uid: &Uid, report: &Report) -> Result<Option<Report>, Error> {
        let metadata = report.pod.metadata().cloned().unwrap_or_default();
        let key = Key::new(Kind::Pod, metadata.namespace, metadata.name);
        let object = match self.client.get(&key).await {
            Ok(object) => object,
            Err(Error::NotFound(_)) => return Ok(None),
            Err(error) => return Err(error),
        };
        let Ok(pod) = v1::Pod::try_from_object(object) else { return Ok(None) };
        if pod.metadata().is_none_or(|metadata| metadata.uid != uid.as_str()) {
            return Ok(None);
        }
        Ok(report.rebased_on(pod))
    }

    async fn wait(&self, error: &Error, backoff: &mut Backoff) {
        tracing::debug!(%error, "cannot write a pod's status; retrying");
        tokio::time::sleep(backoff.next_delay(&*self.clock)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(phase: &str) -> v1::PodStatus {
        v1::PodStatus { phase: phase.to_owned(), ..Default::default() }
    }

    fn pod(resource_version: u64, phase: &str) -> v1::Pod {
        let metadata = Some(v1::ObjectMeta { resource_version, ..Default::default() });
        v1::Pod { metadata, status: Some(status(phase)), ..Default::default() }
    }

    #[test]
    fn a_status_that_was_queued_during_a_write_does_not_conflict_with_it() {
        let uid = Uid::from("u");
        let cases = [
            (pod(1, "Pending"), "Succeeded", Some(pod(2, "Running"))),
            (pod(1, "Pending"), "Running", None),
            (pod(3, "Unknown"), "Running", Some(pod(3, "Unknown"))),
        ];
        for (observed, phase, expected_base) in cases {
            let reporter = Reporter::default();
            reporter.submit(uid.clone(), Arc::new(observed), status(phase));
            reporter.shared.rebase(&uid, pod(2, "Running"));
            let next = take_next(&reporter.shared, &BTreeSet::new());
            let next = next.map(|(_, report)| (Arc::unwrap_or_clone(report.pod), report.status));
            assert_eq!(next, expected_base.map(|base| (base, status(phase))));
        }
    }
}
