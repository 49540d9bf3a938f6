//! Calls webhooks on behalf of admission, and runs admission again with their responses.
//!
//! Calls run in their own tasks. A request that cannot wait leaves its progress here, and its retry
//! resumes it: clients abandon an attempt after three seconds, and controllers must not wait at all.

mod progress;
mod transport;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::{
    clock::Clock,
    net::Network,
    tasks::{OnExit, Tasks},
};
use boss_proxy::upstream::HttpClient;
use boss_raft::Handle;
use boss_raft_state::{Digest, View};
use boss_server_access::error::Refusal;
use boss_server_admission::webhooks::{Call, Calls, Conditions, Connect, Response};
use prost::Message;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::{Instant, sleep, timeout_at},
};

use self::progress::Progress;
use crate::nodes::Nodes;

/// How long a request waits if its retry can resume it.
const RESUMABLE_WAIT: Duration = Duration::from_secs(2);
/// How long any other request waits for all of its webhooks.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
/// The maximum number of requests that wait for a response, and of those that wait to make a call.
/// They hold seats of the write queue, half of which remain for the writes that no webhook matches.
const WAITING_MAX: usize = 256;
/// The maximum number of concurrent calls of one webhook.
const CALLS_MAX: usize = 128;
/// The maximum number of requests whose progress is kept for a retry, and for how long.
const SUSPENDED_MAX: usize = 4_096;
const SUSPENDED_TTL: Duration = Duration::from_secs(15);
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The webhook client of one server. Cheap to clone.
#[derive(Clone)]
pub struct Webhooks(Arc<WebhooksState>);

boss_proto::declare_send_sync!(Webhooks { 0 });

/// The dependencies of the webhook client.
pub struct WebhooksDeps {
    /// The registry, in which Services are resolved.
    pub raft: Handle,
    /// The tunnels to pods.
    pub sessions: Arc<dyn Nodes>,
    /// The network in which URLs are reached.
    pub network: Network,
    /// The randomness that chooses an endpoint.
    pub clock: Arc<dyn Clock>,
    /// Owns calls and connections.
    pub tasks: Tasks,
}

struct WebhooksState {
    deps: WebhooksDeps,
    http: HttpClient,
    conditions: Conditions,
    waiting: Semaphore,
    queued: Semaphore,
    /// The permits for calls, by the hash of a webhook's name and endpoint.
    permits: Mutex<HashMap<Digest, Arc<Semaphore>>>,
    /// Identical requests, such as those for the pods of a ReplicaSet, share a key.
    suspended: Mutex<HashMap<Digest, Vec<Suspended>>>,
}

struct Suspended {
    progress: Progress,
    round: Option<u64>,
    since: Instant,
}

impl Webhooks {
    /// Creates the client.
    #[must_use]
    pub fn start(deps: WebhooksDeps) -> Self {
        let tasks = deps.tasks.clone();
        let webhooks = Self(Arc::new(WebhooksState {
            http: HttpClient::start(&tasks),
            deps,
            conditions: Conditions::default(),
            waiting: Semaphore::new(WAITING_MAX),
            queued: Semaphore::new(WAITING_MAX),
            permits: Mutex::default(),
            suspended: Mutex::default(),
        }));
        let swept = webhooks.clone();
        let stopping = tasks.token();
        tasks.spawn("webhooks", OnExit::StopProcess, async move {
            while stopping.run_until_cancelled(sleep(SWEEP_INTERVAL)).await.is_some() {
                swept.sweep();
            }
        });
        webhooks
    }

    /// Runs `admit` until it has all responses, and returns its result with the view that it used.
    /// `id` identifies a request that its client retries after [`Refusal::WebhookPending`].
    pub async fn admit<T>(
        &self,
        view: View,
        id: Option<Digest>,
        admit: impl Fn(&View, &Calls) -> Result<T, Refusal>,
    ) -> Result<(View, T), Refusal> {
        let resumed = id.and_then(|id| self.resume(id, None));
        let mut progress = resumed.unwrap_or_else(|| Progress::new(view, self));
        let deadline = Instant::now() + if id.is_some() { RESUMABLE_WAIT } else { WAIT_MAX };
        loop {
            let pending = match progress.advance(self, &admit) {
                Err(pending @ Refusal::WebhookPending { .. }) => pending,
                result => return result.map(|admitted| (progress.into_view(), admitted)),
            };
            // Beyond its webhook's limit, a request takes no seat from those of other webhooks.
            let seats = if progress.has_running_calls() { &self.0.waiting } else { &self.0.queued };
            let seat = seats.try_acquire().ok();
            if seat.is_none() || timeout_at(deadline, progress.wait()).await.is_err() {
                if let Some(id) = id {
                    self.suspend(id, None, progress);
                }
                return Err(pending);
            }
        }
    }

    /// Like [`Self::admit`], but never waits. Identical requests in the same `round` are distinct.
    pub fn try_admit<T>(
        &self,
        view: &View,
        (id, round): (Digest, Option<u64>),
        admit: impl Fn(&View, &Calls) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let resumed = self.resume(id, round);
        let mut progress = resumed.unwrap_or_else(|| Progress::new(view.clone(), self));
        let result = progress.advance(self, admit);
        if let Err(Refusal::WebhookPending { .. }) = result {
            self.suspend(id, round, progress);
        }
        result
    }

    /// Submits an authorized connection to the webhooks that match it.
    pub async fn admit_connect(&self, view: View, connect: Connect<'_>) -> Result<(), Refusal> {
        let check = |view: &View, calls: &Calls| connect.check(view, Some(calls));
        // A connection has no seat in the write queue, so it does not count as waiting.
        let mut progress = Progress::new(view, self);
        loop {
            match progress.advance(self, check) {
                Err(Refusal::WebhookPending { .. }) => progress.wait().await,
                result => return result,
            }
        }
    }

    /// Returns `None` if the webhook has too many calls. The call then waits and does not fail, so
    /// that a flood cannot bypass a webhook whose failures are ignored.
    fn try_acquire(&self, call: &Call) -> Option<OwnedSemaphorePermit> {
        let permits = Arc::clone(
            lock(&self.0.permits)
                .entry(Digest::of(&[call.name.as_bytes(), &call.endpoint.encode_to_vec()]))
                .or_insert_with(|| Arc::new(Semaphore::new(CALLS_MAX))),
        );
        permits.try_acquire_owned().ok()
    }

    fn spawn(&self, call: Call, permit: OwnedSemaphorePermit) -> oneshot::Receiver<Response> {
        let (sender, receiver) = oneshot::channel();
        let webhooks = self.clone();
        let stopping = self.0.deps.tasks.token();
        self.0.deps.tasks.spawn("webhook call", OnExit::Log, async move {
            if let Some(response) = stopping.run_until_cancelled(webhooks.send(call)).await {
                drop(permit);
                // The request may have been cancelled.
                let _ = sender.send(response.map(Arc::new));
            }
        });
        receiver
    }

    /// Takes the progress out of the table, so that its uids are used by only one write.
    fn resume(&self, id: Digest, round: Option<u64>) -> Option<Progress> {
        let mut suspended = lock(&self.0.suspended);
        let entries = suspended.get_mut(&id)?;
        let index = entries.iter().position(|entry| round.is_none() || entry.round != round)?;
        let entry = entries.remove(index);
        if entries.is_empty() {
            suspended.remove(&id);
        }
        Some(entry.progress)
    }

    fn suspend(&self, id: Digest, round: Option<u64>, progress: Progress) {
        let mut suspended = lock(&self.0.suspended);
        if progress.is_worth_keeping() && suspended.len() < SUSPENDED_MAX {
            suspended.entry(id).or_default().push(Suspended {
                progress,
                round,
                since: Instant::now(),
            });
        }
    }

    fn sweep(&self) {
        lock(&self.0.permits).retain(|_, permits| Arc::strong_count(permits) > 1);
        lock(&self.0.suspended).retain(|_, entries| {
            entries.retain(|entry| entry.since.elapsed() < SUSPENDED_TTL);
            !entries.is_empty()
        });
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
