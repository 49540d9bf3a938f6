//! Delivers the events of the life cycle log to one LifecycleWebhook: at least once, and in order for
//! each sandbox. The leader runs one worker for each webhook, and stores its progress.

pub(crate) mod egress;
mod pacing;
mod sender;
mod window;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use boss_base::{backoff::Backoff, net::Network, tasks::OnExit};
use boss_proto::{
    egress::Entry,
    kind::Kind,
    lifetime,
    selector::Selector,
    v1::{LifecycleEvent, LifecycleWebhook, LifecycleWebhookStatus},
};
use boss_proxy::upstream::HttpClient;
use boss_raft::{Exporter, Handle};
use boss_server_access::{error::Error, sealing::Sealer};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use self::{pacing::Failures, sender::Sender, window::Window};
use super::{LifecycleLog, Query, Settings, time_ms};

/// The number of undelivered events in memory below which more are read.
const WINDOW_EVENTS: usize = 512;
/// The same while all of them are held back by failures.
const FAILING_WINDOW_EVENTS: usize = 8_192;
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// How often a worker checks whether a gap was filled, or an unreadable log is readable again.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the workers of webhooks.
pub struct Dispatcher {
    log: LifecycleLog,
    raft: Handle,
    sealer: Sealer,
    network: Network,
    egress: Vec<Entry>,
    http: HttpClient,
}

impl Dispatcher {
    /// Creates the dispatcher.
    #[must_use]
    pub fn new(
        log: LifecycleLog,
        settings: &Settings,
        raft: Handle,
        sealer: Sealer,
        network: Network,
    ) -> Arc<Self> {
        let http = HttpClient::start(&log.0.tasks);
        Arc::new(Self { log, raft, sealer, network, egress: settings.webhook_egress.clone(), http })
    }

    /// Delivers the events after the revision in `status`, until the guard is dropped.
    pub fn start(
        self: &Arc<Self>,
        webhook: LifecycleWebhook,
        namespace_uid: String,
        status: LifecycleWebhookStatus,
    ) -> (watch::Receiver<LifecycleWebhookStatus>, DropGuard) {
        let spec = webhook.spec.unwrap_or_default();
        // Admission has validated the selector.
        let labels =
            Selector::parse(Kind::Pod, &spec.label_selector, "").unwrap_or_default().labels;
        let (status, progress) = watch::channel(status);
        let worker = Worker {
            log: self.log.clone(),
            query: Query { namespace_uid, labels, ..Query::default() },
            sender: Sender::new(self.clone(), webhook.metadata.unwrap_or_default(), spec),
            status,
            failing: AtomicUsize::new(0),
            is_window_full: AtomicBool::new(false),
        };
        let token = self.log.0.tasks.token().child_token();
        let guard = token.clone().drop_guard();
        self.log.0.tasks.spawn("lifecycle-webhook", OnExit::Log, async move {
            token.run_until_cancelled(Box::pin(worker.run())).await;
        });
        (progress, guard)
    }
}

struct Worker {
    log: LifecycleLog,
    query: Query,
    sender: Sender,
    status: watch::Sender<LifecycleWebhookStatus>,
    /// The number of deliveries that are being retried.
    failing: AtomicUsize,
    is_window_full: AtomicBool,
}

impl Worker {
    async fn run(self) {
        let mut window = Window::new(self.status.borrow().delivered_revision);
        let mut deliveries = FuturesUnordered::new();
        let mut written = self.log.exported();
        let mut has_more = true;
        loop {
            // A backlog always has work, which must not delay the heartbeats of Raft.
            tokio::task::yield_now().await;
            let readable = async {
                if !has_more {
                    let _ = tokio::time::timeout(POLL_INTERVAL, written.changed()).await;
                }
            };
            let done: Option<LifecycleEvent> = tokio::select! {
                biased;
                Some(event) = deliveries.next() => Some(event),
                () = readable => None,
            };
            let ready = match done {
                Some(event) => {
                    has_more = true;
                    Vec::from_iter(window.finish(&event))
                }
                None => {
                    let is_stalled = deliveries.len() == self.failing.load(Relaxed);
                    let limit = if is_stalled { FAILING_WINDOW_EVENTS } else { WINDOW_EVENTS };
                    let has_room = window.len() < limit;
                    let step = self.read(&mut window, has_room).await.unwrap_or_else(|error| {
                        tracing::warn!(%error, "failed to read the events of a webhook");
                        None
                    });
                    has_more = step.is_some();
                    step.unwrap_or_default()
                }
            };
            for event in ready {
                deliveries.push(self.deliver(event));
            }
            self.is_window_full.store(window.len() >= FAILING_WINDOW_EVENTS, Relaxed);
            self.status.send_modify(|status| {
                status.delivered_revision = window.delivered();
                status.backlog = u32::try_from(window.backlog()).unwrap_or(u32::MAX);
                if status.backlog == 0 {
                    status.message.clear();
                }
            });
        }
    }

    /// Reads one page into the window, or only counts it if the window is full. Returns the events
    /// that can be sent now, or `None` if there was nothing to read.
    async fn read(
        &self,
        window: &mut Window,
        has_room: bool,
    ) -> Result<Option<Vec<LifecycleEvent>>, Error> {
        let after = if has_room { window.loaded() } else { window.counted() };
        let store = &self.log.0.store;
        // Read first: a gap that is filled in between must not look settled.
        let settled = store.settled();
        let mut through = store.end();
        match store.gaps_after(after).first() {
            Some(gap) if gap.after == after && after < settled => {
                self.report_loss();
                through = gap.through.min(settled);
            }
            Some(gap) => through = gap.after,
            None => {}
        }
        if through <= after {
            return Ok(None);
        }
        let limit = if has_room { WINDOW_EVENTS } else { usize::MAX };
        let query = Query { from_revision: after + 1, limit, ..self.query.clone() };
        let mut page = self.log.read(move |store| query.run(store, through)).await?;
        page.events.retain(|event| self.sender.wants(event));
        let through = page.next_revision.checked_sub(1).unwrap_or(through);
        window.count(&page.events, through);
        Ok(Some(if has_room { window.load(page.events, through) } else { Vec::new() }))
    }

    /// Sends an event until the receiver accepts it, it expires or it is given up, and returns it.
    async fn deliver(&self, event: LifecycleEvent) -> LifecycleEvent {
        let is_delivered = !self.has_expired(&event)
            && match self.sender.send(&event).await {
                Ok(()) => true,
                Err(problem) => {
                    self.failing.fetch_add(1, Relaxed);
                    let is_delivered = Box::pin(self.retry(&event, problem)).await;
                    self.failing.fetch_sub(1, Relaxed);
                    is_delivered
                }
            };
        if is_delivered {
            let now = Some(lifetime::timestamp(self.log.0.clock.unix_millis()));
            self.status.send_modify(|status| status.last_successful_time = now);
        } else {
            self.report_loss();
        }
        event
    }

    /// Returns whether the event was delivered.
    async fn retry(&self, event: &LifecycleEvent, mut problem: String) -> bool {
        let clock = &*self.log.0.clock;
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        let mut failures = Failures::new(clock.monotonic(), self.sender.accepted());
        loop {
            self.status.send_modify(|status| status.message = problem);
            tokio::time::sleep(backoff.next_delay(clock)).await;
            if self.has_expired(event) {
                return false;
            }
            // Read first: an event that is accepted after this attempt shows only a recovery.
            let accepted = self.sender.accepted();
            let Err(next) = self.sender.retry(event).await else { return true };
            if failures.add(clock.monotonic(), accepted, self.is_window_full.load(Relaxed)) {
                return false;
            }
            problem = next;
        }
    }

    fn has_expired(&self, event: &LifecycleEvent) -> bool {
        time_ms(event) < self.log.oldest_ms()
    }

    fn report_loss(&self) {
        let now = Some(lifetime::timestamp(self.log.0.clock.unix_millis()));
        self.status.send_modify(|status| status.last_gap_time = now);
    }
}
