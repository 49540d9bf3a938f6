//! Routes each event to the watchers that it matches, and wakes only those. It never blocks and
//! stores no events: for a watcher that does not poll, a flag simply stays set.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use boss_proto::{
    ids::{NodeName, Revision},
    kind::Kind,
};
use futures_util::task::AtomicWaker;

use crate::{
    Event, View, WatchFilter,
    bugs::{self, Bug},
};

/// Wakes watchers. Clones share the subscriptions.
#[derive(Clone, Default)]
pub struct Fanout(Arc<FanoutState>);

#[derive(Default)]
struct FanoutState {
    index: Mutex<Index>,
    /// The revision up to which all matching watchers were woken.
    notified: AtomicU64,
    closed: AtomicBool,
}

#[derive(Default)]
struct Index {
    kinds: HashMap<Kind, KindWatchers>,
    /// The id of the next subscription. Ids are never reused.
    next_id: u64,
}

/// The watchers of one kind, each in the narrowest bucket that all its events map to.
#[derive(Default)]
struct KindWatchers {
    by_node: HashMap<NodeName, Bucket>,
    by_name: HashMap<String, Bucket>,
    by_namespace: HashMap<String, Bucket>,
    unfiltered: Bucket,
}

type Bucket = HashMap<u64, Arc<Signal>>;

/// The flag that tells one watcher that there may be new events.
struct Signal {
    filter: WatchFilter,
    /// [`CLEAR`], or one more than the revision up to which there is nothing new.
    pending_after: AtomicU64,
    waker: AtomicWaker,
}

/// The flag value when a watcher has no pending events.
const CLEAR: u64 = 0;

impl Signal {
    /// Signals events after `revision`. A flag that is already set is unchanged, because it reaches
    /// back further.
    fn set(&self, revision: Revision) {
        let flag = revision.0.saturating_add(1);
        if self
            .pending_after
            .compare_exchange(CLEAR, flag, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
        {
            self.waker.wake();
        }
    }

    fn take(&self) -> Option<Revision> {
        match self.pending_after.swap(CLEAR, Ordering::AcqRel) {
            CLEAR => None,
            flag => Some(Revision(flag - 1)),
        }
    }
}

/// One watcher's registration, which is removed on drop.
pub(crate) struct Subscription {
    fanout: Fanout,
    id: u64,
    signal: Arc<Signal>,
}

impl Fanout {
    /// Wakes the watchers for one view, the next one after `position`. Returns how often an event
    /// matched a watcher.
    pub fn advance(&self, view: &View, position: Revision) -> u64 {
        let woken = self.notify(view, position);
        self.0.notified.store(view.revision().0, Ordering::Release);
        woken
    }

    /// Wakes the watchers that match the events after `position`.
    fn notify(&self, view: &View, position: Revision) -> u64 {
        if view.revision() == position {
            return 0;
        }
        if position < view.history().floor() {
            // The events in between were evicted, so wake every watcher and let it find out whether
            // its watch has expired.
            self.wake_all();
            return 0;
        }
        let index = self.index();
        view.history().all_after(position).map(|event| index.wake(event, position)).sum()
    }

    /// Wakes every watcher. An idle watcher has missed nothing up to the notified revision, so it
    /// resumes from there, not from its last wake-up, which the history may have evicted.
    pub fn wake_all(&self) {
        // Read this before the signals, as in `idle_revision`.
        let notified = Revision(self.0.notified.load(Ordering::Acquire));
        let index = self.index();
        let kinds = index.kinds.values();
        kinds
            .flat_map(KindWatchers::all)
            .flat_map(HashMap::values)
            .for_each(|signal| signal.set(notified));
    }

    /// Ends every watch.
    pub fn close(&self) {
        self.0.closed.store(true, Ordering::Release);
        self.wake_all();
    }

    /// Registers a watcher. Its signal starts out set, so that it polls immediately.
    pub(crate) fn subscribe(&self, filter: WatchFilter) -> Subscription {
        let signal = Arc::new(Signal {
            filter,
            pending_after: AtomicU64::new(1),
            waker: AtomicWaker::new(),
        });
        let mut index = self.index();
        let id = index.next_id;
        index.next_id += 1;
        index
            .kinds
            .entry(signal.filter.kind)
            .or_default()
            .bucket(&signal.filter)
            .insert(id, signal.clone());
        Subscription { fanout: self.clone(), id, signal }
    }

    fn index(&self) -> std::sync::MutexGuard<'_, Index> {
        self.0.index.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Index {
    /// Signals the watchers that match the event, and returns their number. All events up to
    /// `notified` were signaled before.
    fn wake(&self, event: &Event, notified: Revision) -> u64 {
        let Some(kind) = self.kinds.get(&event.key().kind) else { return 0 };
        if bugs::on(Bug::LostWatchEvent) && event.revision.0.is_multiple_of(16) {
            return 0;
        }
        let key = event.key();
        let mut woken = 0;
        let nodes = event.nodes().filter_map(|node| kind.by_node.get(&node));
        let buckets = [
            kind.by_name.get(&key.name),
            kind.by_namespace.get(&key.namespace),
            Some(&kind.unfiltered),
        ];
        for signal in nodes.chain(buckets.into_iter().flatten()).flat_map(HashMap::values) {
            if signal.filter.matches(event) {
                signal.set(notified);
                woken += 1;
            }
        }
        woken
    }
}

impl KindWatchers {
    fn bucket(&mut self, filter: &WatchFilter) -> &mut Bucket {
        match (&filter.node, &filter.name, &filter.namespace) {
            (Some(node), _, _) => self.by_node.entry(node.clone()).or_default(),
            (None, Some(name), _) => self.by_name.entry(name.clone()).or_default(),
            (None, None, Some(namespace)) => {
                self.by_namespace.entry(namespace.clone()).or_default()
            }
            (None, None, None) => &mut self.unfiltered,
        }
    }

    fn unsubscribe(&mut self, filter: &WatchFilter, id: u64) {
        self.bucket(filter).remove(&id);
        match (&filter.node, &filter.name, &filter.namespace) {
            (Some(node), _, _) => drop_if_empty(&mut self.by_node, node),
            (None, Some(name), _) => drop_if_empty(&mut self.by_name, name),
            (None, None, Some(namespace)) => drop_if_empty(&mut self.by_namespace, namespace),
            (None, None, None) => {}
        }
    }

    fn all(&self) -> impl Iterator<Item = &Bucket> {
        let named = self.by_name.values().chain(self.by_namespace.values());
        self.by_node.values().chain(named).chain([&self.unfiltered])
    }
}

fn drop_if_empty<K: std::hash::Hash + Eq>(buckets: &mut HashMap<K, Bucket>, key: &K) {
    if buckets.get(key).is_some_and(HashMap::is_empty) {
        buckets.remove(key);
    }
}

impl Subscription {
    pub(crate) fn filter(&self) -> &WatchFilter {
        &self.signal.filter
    }

    /// Ready once for any number of signals since the last poll. The value is the revision up to
    /// which a watcher that was caught up has nothing new.
    pub(crate) fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<Revision> {
        if let Some(after) = self.signal.take() {
            return Poll::Ready(after);
        }
        self.signal.waker.register(cx.waker());
        // A signal may have arrived before the waker was registered.
        self.signal.take().map_or(Poll::Pending, Poll::Ready)
    }

    /// The revision up to which a caught-up watcher has nothing new, or `None` if events are
    /// pending.
    pub(crate) fn idle_revision(&self) -> Option<Revision> {
        // The order matters: watchers are signaled before the notified revision advances.
        let notified = self.fanout.0.notified.load(Ordering::Acquire);
        let is_idle = self.signal.pending_after.load(Ordering::Acquire) == CLEAR;
        is_idle.then_some(Revision(notified))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.fanout.0.closed.load(Ordering::Acquire)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some(kind) = self.fanout.index().kinds.get_mut(&self.signal.filter.kind) {
            kind.unsubscribe(&self.signal.filter, self.id);
        }
    }
}

#[cfg(test)]
mod tests;
