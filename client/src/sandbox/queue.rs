//! Waits in the scheduler's queue when a quota or the nodes are full.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::tasks::Tasks;
use boss_proto::{
    hibernation,
    intent::{PodPhase, RunState},
    queue, v1,
};
use serde_json::json;

use super::{Error, NotStarted, NotStartedReason, Progress, Sandbox};
use crate::{Client, Detail, HeldLease, LeaseOptions, Watch};

/// How long the requests of a client that has died stay in the queue.
const LEASE_DURATION: Duration = Duration::from_secs(30);
/// The first and the longest interval between two reports of the position.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));
/// The allowance for clock skew and latency when a dropped request is attributed to its timeout.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(2);

/// Keeps any number of requests in the queue for as long as it is held. Admitted pods do not depend
/// on it.
///
/// ```no_run
/// # async fn example(client: &boss_client::Client) -> Result<(), boss_client::sandbox::Error> {
/// use std::time::Duration;
///
/// use boss_client::{Sandbox, sandbox::{self, QueueLease}};
///
/// let lease = QueueLease::acquire(client, "default").await?;
/// let mut pod = sandbox::pod("default", "scratch", "busybox", sandbox::IDLE_COMMAND);
/// pod.spec.get_or_insert_default().queue = Some(lease.request(Some(Duration::from_secs(7_200))));
/// let sandbox = Sandbox::create(client, pod).await?;
/// sandbox.wait_ready(Duration::from_secs(60)).await?;
/// # Ok(()) }
/// ```
pub struct QueueLease {
    held: HeldLease,
    _renewals: Tasks,
}

impl QueueLease {
    /// Creates a Lease in the namespace, and renews it.
    pub async fn acquire(client: &Client, namespace: &str) -> Result<Self, crate::Error> {
        let options = LeaseOptions {
            namespace: namespace.to_owned(),
            name: format!("queue-{:016x}", client.clock().random_u64()),
            holder: format!("process {}", std::process::id()),
            duration: LEASE_DURATION,
        };
        let tasks = Tasks::new();
        let held = client.hold(&options, &tasks).await?;
        Ok(Self { held, _renewals: tasks })
    }

    /// Returns a value for `spec.queue` or [`Sandbox::with_queue`]. `None` waits without a limit.
    #[must_use]
    pub fn request(&self, timeout: Option<Duration>) -> v1::QueueRequest {
        v1::QueueRequest {
            timeout_seconds: whole_seconds(timeout),
            lease_name: self.held.owner_reference().name,
            ..v1::QueueRequest::default()
        }
    }

    /// Drops the remaining requests now, rather than when the Lease expires.
    pub async fn release(self) -> Result<(), crate::Error> {
        self.held.release().await
    }
}

/// How a handle uses the queue.
#[derive(Debug)]
pub(super) struct Queueing {
    pub(super) request: v1::QueueRequest,
    /// The handle's last request to resume. It has no creation time until a server has responded.
    submitted: Mutex<Option<v1::QueueRequest>>,
}

impl Queueing {
    fn submitted(&self) -> MutexGuard<'_, Option<v1::QueueRequest>> {
        self.submitted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the handle has submitted this request, even if it stopped waiting for the response.
    fn owns(&self, request: &v1::QueueRequest) -> bool {
        let sent = v1::QueueRequest { created_at: None, ..request.clone() };
        self.submitted().as_ref().is_some_and(|submitted| [request, &sent].contains(&submitted))
    }
}

impl Sandbox {
    /// Makes `fork`, `resume` and `start` use the queue, instead of failing in a full cluster.
    #[must_use]
    pub fn with_queue(self, request: v1::QueueRequest) -> Self {
        Self { queue: Some(Arc::new(Queueing { request, submitted: Mutex::default() })), ..self }
    }

    /// Waits until the pod has left the queue, and [reports](Sandbox::on_progress) its position
    /// meanwhile. `wait_ready` and `wait_started` begin with this.
    ///
    /// # Errors
    /// [`Error::NotStarted`] if the pod can never fit. [`Overloaded`](crate::Error::Overloaded) with
    /// the reason `QUEUE_TIMEOUT`, `QUEUE_CANCELLED` or `QUEUE_DEADLOCK`.
    pub async fn wait_admitted(&self) -> Result<v1::Pod, Error> {
        let pod = match self.origin().filter(|pod| pod.spec.iter().any(queue::is_unadmitted)) {
            Some(origin) => origin.clone(),
            None => self.pod().await?,
        };
        self.wait_in_queue(&mut None, pod).await
    }

    /// Withdraws a request to resume the pod; a handle that [uses the queue](Self::with_queue) leaves
    /// that of another client. To withdraw a new pod, delete it.
    pub async fn cancel_resume(&self) -> Result<(), Error> {
        let pod = self.pod().await?;
        let Some(current) = queue::request(&pod) else { return Ok(()) };
        let remaining = match &self.queue {
            None => None,
            Some(own) if own.owns(current) => queue::without_client(&pod),
            Some(_) => return Ok(()),
        };
        self.patch(&pod, &resume_patch(remaining.as_ref())).await.map(drop)
    }

    /// Returns the pod after the scheduler has resumed it. If that does not apply, returns it as it
    /// is, for the caller to change its run state.
    ///
    /// A pod has one request. A second client waits for that of the first, which so keeps its
    /// position, and submits its own only when that is withdrawn.
    pub(super) async fn resume_in_turn(&self, mut pod: v1::Pod) -> Result<v1::Pod, Error> {
        let state = hibernation::lasting_run_state(&pod);
        let is_waiting = |pod: &v1::Pod| {
            hibernation::lasting_run_state(pod) == state
                && matches!(PodPhase::of(pod), PodPhase::Pending | PodPhase::Running)
        };
        let is_paused = state != Some(RunState::Running) && is_waiting(&pod);
        let Some(own) = self.queue.as_ref().filter(|_| is_paused) else { return Ok(pod) };
        let (clock, mut position) = (self.client.clock(), String::new());
        let timeout = Duration::from_secs(own.request.timeout_seconds.into());
        let deadline = (!timeout.is_zero()).then(|| clock.monotonic() + timeout);
        let remaining = || deadline.map(|deadline| deadline.saturating_sub(clock.monotonic()));
        // Returns `None` after the timeout.
        let waiting = async {
            loop {
                if !queue::request(&pod).is_some_and(queue::is_awaited) {
                    let request = v1::QueueRequest {
                        timeout_seconds: whole_seconds(remaining()),
                        lease_name: own.request.lease_name.clone(),
                        resume: true,
                        created_at: None,
                    };
                    *own.submitted() = Some(request.clone());
                    pod = match self.patch(&pod, &resume_patch(Some(&request))).await {
                        // Older servers do not know the field.
                        Err(Error::Api(crate::Error::Invalid { .. })) => return Ok(Some(pod)),
                        queued => queued?,
                    };
                    *own.submitted() = queue::request(&pod).cloned();
                }
                let Some(request) = queue::request(&pod).cloned() else { return Ok(Some(pod)) };
                let is_own = own.owns(&request);
                let has_changed = |pod: &v1::Pod| {
                    let is_same = queue::request(pod) == Some(&request) || is_queued_by_move(pod);
                    (!is_same || PodPhase::of(pod).is_terminal()).then(|| pod.clone())
                };
                // The leader drops this client's own request in time.
                let limit = remaining().filter(|_| !is_own).unwrap_or(Duration::MAX);
                let changed = tokio::time::timeout(limit, self.watch_until(&pod, has_changed));
                let Ok(changed) = Box::pin(changed).await else { return Ok(None) };
                pod = changed?;
                if !is_waiting(&pod) {
                    return Ok(Some(pod));
                }
                let is_dropped = !queue::request(&pod).is_some_and(queue::is_awaited);
                match remaining() {
                    Some(rest) if is_dropped && rest <= TIMEOUT_MARGIN * u32::from(is_own) => {
                        return Ok(None);
                    }
                    _ if is_dropped && is_own => return Ok::<_, Error>(Some(pod)),
                    _ => {}
                }
            }
        };
        let resumed = tokio::select! {
            resumed = Box::pin(waiting) => resumed?,
            never = Box::pin(self.poll_position(timeout, &mut position)) => match never {},
        };
        resumed.ok_or_else(|| timed_out(timeout, &position))
    }

    /// Waits until the pod has left the queue. The caller can continue the `watch`.
    pub(super) async fn wait_in_queue(
        &self,
        watch: &mut Option<Box<Watch>>,
        queued: v1::Pod,
    ) -> Result<v1::Pod, Error> {
        let Some(request) = queue::request(&queued) else { return Ok(queued) };
        let clock = self.client.clock();
        let timeout = Duration::from_secs(request.timeout_seconds.into());
        let started_at = clock.monotonic();
        let mut position = String::new();
        let has_left = |pod: &v1::Pod| {
            let is_queued = queue::request(pod).is_some() || is_queued_by_move(pod);
            (!is_queued || PodPhase::of(pod).is_terminal()).then(|| pod.clone())
        };
        let left = tokio::select! {
            left = Box::pin(self.continue_watch(watch, &queued, has_left)) => left,
            never = Box::pin(self.poll_position(timeout, &mut position)) => match never {},
        };
        let has_timed_out = queue::deadline_ms(request).is_some_and(|deadline_ms| {
            deadline_ms <= clock.unix_millis()
                || clock.monotonic() + TIMEOUT_MARGIN >= started_at + timeout
        });
        let pod = match left {
            Err(Error::NotFound(_)) if !request.resume && has_timed_out => {
                return Err(timed_out(timeout, &position));
            }
            Err(Error::NotFound(_)) if !request.resume => {
                let message = "it was deleted while it was queued, or its Lease has ended";
                return Err(overloaded("QUEUE_CANCELLED", message.to_owned()));
            }
            left => left?,
        };
        if request.resume
            && has_timed_out
            && hibernation::run_state(&pod) != Some(RunState::Running)
        {
            return Err(timed_out(timeout, &position));
        }
        if !pod.spec.iter().any(queue::is_unadmitted) {
            return Ok(pod);
        }
        let v1::PodStatus { reason, message, .. } = pod.status.unwrap_or_default();
        if reason == queue::DEADLOCK {
            return Err(overloaded("QUEUE_DEADLOCK", message));
        }
        let reason = NotStartedReason::Unschedulable;
        Err(Error::NotStarted(NotStarted { reason, message, exit_code: None }))
    }

    async fn poll_position(
        &self,
        timeout: Duration,
        last: &mut String,
    ) -> std::convert::Infallible {
        // Without a callback, only the error after a timeout needs the position.
        match (&self.on_progress, timeout.is_zero()) {
            (Some(_), _) => {}
            (None, true) => std::future::pending().await,
            (None, false) => tokio::time::sleep(timeout * 3 / 4).await,
        }
        let (mut interval, interval_max) = POLL_INTERVALS;
        loop {
            tokio::time::sleep(interval).await;
            interval = (interval * 2).min(interval_max);
            let (namespace, name) = (self.key.namespace.clone(), self.key.name.clone());
            let listed = self.client.list_queue(v1::ListQueueRequest { namespace, name, limit: 1 });
            let queues = listed.await.unwrap_or_default().namespaces;
            let Some(entry) = queues.first().and_then(|queue| queue.entries.first()) else {
                continue;
            };
            let text = format!("position {} in the queue: {}", entry.position, entry.message);
            if text != *last {
                self.report_progress(Progress::Waiting(&text));
                *last = text;
            }
        }
    }
}

/// Fails for a queued pod, which has neither processes nor an expiry time yet.
pub(super) fn check_admitted(pod: &v1::Pod) -> Result<(), Error> {
    if !pod.spec.iter().any(queue::is_unadmitted) {
        return Ok(());
    }
    let hint = "wait until it runs, or delete it".to_owned();
    let detail = Detail { hint, ..Detail::new("it is queued, and its lifetime has not started") };
    Err(Error::NotRunning(crate::Error::Precondition(detail)))
}

/// A pod that has moved gets its request back when the move ends.
fn is_queued_by_move(pod: &v1::Pod) -> bool {
    hibernation::active_move(pod).is_some_and(|(progress, _)| progress.queue_resume)
}

/// Rounds a timeout up, because 0 means none.
fn whole_seconds(timeout: Option<Duration>) -> u32 {
    let seconds = timeout.map_or(0, |timeout| timeout.as_millis().div_ceil(1_000).max(1));
    u32::try_from(seconds).unwrap_or(u32::MAX)
}

fn resume_patch(request: Option<&v1::QueueRequest>) -> serde_json::Value {
    let request = request.map(|request| {
        json!({
            "resume": true,
            "timeoutSeconds": request.timeout_seconds,
            "leaseName": request.lease_name,
            "createdAt": null,
        })
    });
    json!({ "spec": { "queue": request } })
}

fn timed_out(timeout: Duration, position: &str) -> Error {
    let waited = humantime::format_duration(timeout);
    let separator = if position.is_empty() { "" } else { "; " };
    overloaded("QUEUE_TIMEOUT", format!("it was not admitted within {waited}{separator}{position}"))
}

fn overloaded(reason: &str, message: String) -> Error {
    let hint = "see bossctl queue, and try again later".to_owned();
    let detail = Detail { reason: reason.to_owned(), hint, ..Detail::new(message) };
    Error::Api(crate::Error::Overloaded(detail))
}
