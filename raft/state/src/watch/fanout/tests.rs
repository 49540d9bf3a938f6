//! Tests that an event wakes only the watchers that it matches.

use std::{
    sync::atomic::AtomicUsize,
    task::{Wake, Waker},
};

use boss_proto::raft::v1::operation::Action;

use super::*;
use crate::testing::{Cluster, admin, create, namespace, pod, servers};

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// A watcher that has polled and is waiting.
struct Waiter {
    subscription: Subscription,
    wakes: Arc<WakeCounter>,
}

impl Waiter {
    fn new(fanout: &Fanout, filter: WatchFilter) -> Self {
        let waiter = Self { subscription: fanout.subscribe(filter), wakes: Arc::default() };
        assert!(waiter.poll(), "a new watcher is ready immediately");
        assert!(!waiter.poll());
        waiter
    }

    fn poll(&self) -> bool {
        let waker = Waker::from(self.wakes.clone());
        self.subscription.poll_ready(&mut Context::from_waker(&waker)).is_ready()
    }

    /// Clears the signal, and returns the number of wake-ups so far.
    fn drain_and_count(&self) -> usize {
        while self.poll() {}
        self.wakes()
    }

    fn wakes(&self) -> usize {
        self.wakes.0.load(Ordering::Relaxed)
    }
}

fn apply_and_notify(fanout: &Fanout, cluster: &mut Cluster, act: impl FnOnce(&mut Cluster)) {
    let before = cluster.state.revision();
    act(cluster);
    fanout.advance(&cluster.state.view(), before);
}

fn write(action: Action) -> impl FnOnce(&mut Cluster) {
    |cluster| drop(cluster.must_write(admin(), action))
}

#[test]
fn an_event_wakes_only_matching_watchers() {
    let fanout = Fanout::default();
    let mut cluster = Cluster::new();
    let pods = || WatchFilter::in_kind(Kind::Pod);
    let all = Waiter::new(&fanout, pods());
    let same_namespace =
        Waiter::new(&fanout, WatchFilter { namespace: Some("default".into()), ..pods() });
    let other_namespace =
        Waiter::new(&fanout, WatchFilter { namespace: Some("other".into()), ..pods() });
    let named = Waiter::new(&fanout, WatchFilter { name: Some("a".into()), ..pods() });
    let other_kind = Waiter::new(&fanout, WatchFilter::in_kind(Kind::Namespace));
    let on_node = Waiter::new(&fanout, WatchFilter { node: Some("n1".into()), ..pods() });
    let wakes = || {
        [&all, &same_namespace, &other_namespace, &named, &other_kind, &on_node]
            .map(Waiter::drain_and_count)
    };

    apply_and_notify(&fanout, &mut cluster, write(create(pod("a"))));
    assert_eq!(wakes(), [1, 1, 0, 1, 0, 0]);
    apply_and_notify(&fanout, &mut cluster, write(create(pod("b"))));
    assert_eq!(wakes(), [2, 2, 0, 1, 0, 0]);
    apply_and_notify(&fanout, &mut cluster, write(create(namespace("x"))));
    assert_eq!(wakes(), [2, 2, 0, 1, 1, 0]);
    apply_and_notify(&fanout, &mut cluster, |cluster| {
        drop(cluster.must_write(servers(), crate::testing::bind("b", "n1")))
    });
    assert_eq!(wakes(), [3, 3, 0, 1, 1, 1]);
}

#[test]
fn a_watcher_that_does_not_poll_is_woken_once() {
    let fanout = Fanout::default();
    let mut cluster = Cluster::new();
    let lazy = Waiter::new(&fanout, WatchFilter::in_kind(Kind::Pod));
    for name in ["a", "b", "c"] {
        apply_and_notify(&fanout, &mut cluster, write(create(pod(name))));
    }
    assert_eq!(lazy.wakes(), 1);
    assert!(lazy.poll() && !lazy.poll());
}

#[test]
fn an_idle_watcher_advances_with_the_notified_revision() {
    let fanout = Fanout::default();
    let mut cluster = Cluster::new();
    let waiter = Waiter::new(&fanout, WatchFilter::in_kind(Kind::Pod));
    apply_and_notify(&fanout, &mut cluster, write(create(namespace("x"))));
    assert_eq!(waiter.subscription.idle_revision(), Some(cluster.state.revision()));
    let idle_revision = cluster.state.revision();
    apply_and_notify(&fanout, &mut cluster, write(create(pod("a"))));
    apply_and_notify(&fanout, &mut cluster, write(create(pod("b"))));
    assert_eq!(waiter.subscription.idle_revision(), None);
    let after = waiter.subscription.poll_ready(&mut Context::from_waker(Waker::noop()));
    assert_eq!(after, Poll::Ready(idle_revision), "the earliest signal determines the revision");
}

#[test]
fn a_watcher_woken_without_events_resumes_from_the_notified_revision() {
    let fanout = Fanout::default();
    let mut cluster = Cluster::new();
    let waiter = Waiter::new(&fanout, WatchFilter::in_kind(Kind::Pod));
    apply_and_notify(&fanout, &mut cluster, write(create(namespace("x"))));
    fanout.wake_all();
    let after = waiter.subscription.poll_ready(&mut Context::from_waker(Waker::noop()));
    assert_eq!(after, Poll::Ready(cluster.state.revision()));
}

#[test]
fn a_dropped_subscription_leaves_no_bucket_behind() {
    let fanout = Fanout::default();
    for filter in [
        WatchFilter::in_kind(Kind::Pod),
        WatchFilter { node: Some("n1".into()), ..WatchFilter::in_kind(Kind::Pod) },
        WatchFilter { name: Some("a".into()), ..WatchFilter::in_kind(Kind::Pod) },
        WatchFilter { namespace: Some("a".into()), ..WatchFilter::in_kind(Kind::Pod) },
    ] {
        drop(fanout.subscribe(filter));
    }
    let index = fanout.index();
    let pods = &index.kinds[&Kind::Pod];
    assert_eq!(pods.all().map(HashMap::len).collect::<Vec<_>>(), [0]);
}

#[test]
fn a_gap_in_the_history_wakes_every_watcher() {
    let fanout = Fanout::default();
    let mut cluster =
        Cluster::with_limits(crate::Limits { history_events_max: 1, ..Default::default() });
    let other_kind = Waiter::new(&fanout, WatchFilter::in_kind(Kind::Event));
    apply_and_notify(&fanout, &mut cluster, |cluster| {
        for name in ["a", "b", "c"] {
            cluster.must_write(admin(), create(pod(name)));
        }
    });
    assert_eq!(other_kind.wakes(), 1);
}

#[test]
fn closing_wakes_every_watcher() {
    let fanout = Fanout::default();
    let waiter = Waiter::new(&fanout, WatchFilter::in_kind(Kind::Pod));
    fanout.close();
    assert!(waiter.subscription.is_closed() && waiter.wakes() == 1 && waiter.poll());
}
