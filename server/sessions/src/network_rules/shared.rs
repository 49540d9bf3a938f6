//! Registry queries whose results many nodes need. One task keeps each result up to date for as
//! long as it has a subscriber.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    task::Poll,
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_raft::{Handle, WatchError, Watcher};
use boss_raft_state::{Event, View, WatchFilter};
use boss_server_objects::network_policy::Query;
use tokio::{sync::watch, time::Instant};

/// After an evaluation, changes are batched for at least this long, and for `PAUSE_FACTOR` times
/// the evaluation time.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_FACTOR: u32 = 10;

/// A subscription to a query. Holds `None` until the first result.
pub(super) type Subscription<A> = watch::Receiver<Option<Arc<A>>>;
type Publisher<A> = watch::Sender<Option<Arc<A>>>;
type Publishers<Q> = Mutex<BTreeMap<<Q as Query>::Key, Publisher<<Q as Query>::Output>>>;

/// The queries of one type that have subscribers.
pub(super) struct SharedQueries<Q: Query> {
    handle: Handle,
    tasks: Tasks,
    running: Arc<Publishers<Q>>,
}

impl<Q: Query> SharedQueries<Q> {
    pub(super) fn new(handle: Handle, tasks: Tasks) -> Self {
        Self { handle, tasks, running: Arc::default() }
    }

    pub(super) fn subscribe(&self, query: &Q) -> Subscription<Q::Output> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(publisher) = running.get(&query.key()) {
            return publisher.subscribe();
        }
        let (publisher, subscription) = watch::channel(None);
        running.insert(query.key(), publisher.clone());
        let query = query.clone();
        let handle = self.handle.clone();
        let running_queries = Arc::clone(&self.running);
        let stopping = self.tasks.token();
        self.tasks.spawn("network-policy-query", OnExit::Log, async move {
            tokio::select! {
                () = stopping.cancelled() => {}
                () = run_evaluation_loop(&query, &handle, &publisher) => {}
                () = unregister_when_unused(&query, &running_queries, &publisher) => {}
            }
        });
        subscription
    }
}

/// Waits until the query has no subscribers, and then unregisters it.
async fn unregister_when_unused<Q: Query>(
    query: &Q,
    running: &Publishers<Q>,
    publisher: &Publisher<Q::Output>,
) {
    loop {
        publisher.closed().await;
        let mut running = running.lock().unwrap_or_else(PoisonError::into_inner);
        if publisher.receiver_count() == 0 {
            running.remove(&query.key());
            return;
        }
    }
}

/// Re-evaluates the query whenever it is affected by an event. Returns when the server stops.
async fn run_evaluation_loop<Q: Query>(
    query: &Q,
    handle: &Handle,
    publisher: &Publisher<Q::Output>,
) {
    loop {
        let started = Instant::now();
        let mut watchers = {
            let view = handle.view();
            let output = query.evaluate(&view);
            if publisher.borrow().as_deref() != Some(&output) {
                publisher.send_replace(Some(Arc::new(output)));
            }
            Watchers::new(handle, query.watch_filters(), &view)
        };
        tokio::time::sleep(PAUSE_MIN.max(started.elapsed() * PAUSE_FACTOR)).await;
        loop {
            if watchers.changed().await.is_err() {
                return;
            }
            let view = handle.view();
            let is_relevant = |event: &Arc<Event>| query.is_changed_by(&view, event);
            if watchers.take(&view).map_or(true, |events| events.iter().any(is_relevant)) {
                break;
            }
            tokio::task::yield_now().await;
        }
    }
}

/// A combined watch with several filters.
pub(super) struct Watchers(Vec<Watcher>);

impl Watchers {
    /// Watches for events after `view`.
    pub(super) fn new(handle: &Handle, watch_filters: Vec<WatchFilter>, view: &View) -> Self {
        Self(
            watch_filters.into_iter().map(|filter| handle.watch(filter, view.revision())).collect(),
        )
    }

    /// Resolves when there may be events to take.
    pub(super) async fn changed(&mut self) -> Result<(), WatchError> {
        std::future::poll_fn(|cx| {
            let mut polled = self.0.iter_mut().map(|watcher| watcher.poll_ready(cx));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }

    /// Returns a bounded number of events up to `view`. If more remain, [`Watchers::changed`]
    /// resolves immediately.
    pub(super) fn take(&mut self, view: &View) -> Result<Vec<Arc<Event>>, WatchError> {
        let mut events = Vec::new();
        for watcher in &mut self.0 {
            events.extend(watcher.take(view)?);
        }
        Ok(events)
    }
}
