//! Tests that a large cluster keeps most pods only in encoded form.

use boss_proto::{ids::NodeName, kind::Kind};

use crate::{Limits, State, WatchFilter, testing::*};

const DECODED_MAX: usize = 8;

fn cluster_with_pods(limits: Limits, count: usize) -> Cluster {
    let mut cluster = Cluster::with_limits(limits);
    cluster.bound_pod("bound");
    for number in 0..count {
        cluster.must_write(admin(), create(pod(&format!("p{number}"))));
    }
    cluster
}

fn small_decode_limit() -> Limits {
    Limits { decoded_pods_max: DECODED_MAX, ..Limits::default() }
}

fn count_decoded(state: &State) -> usize {
    state.list(Kind::Pod, None).filter(|pod| !pod.is_encoded_only()).count()
}

#[test]
fn pods_of_a_large_cluster_are_not_kept_decoded_and_the_state_is_the_same() {
    let large = cluster_with_pods(small_decode_limit(), 400);
    let small = cluster_with_pods(Limits::default(), 400);
    assert!(count_decoded(&large.state) < 40, "{}", count_decoded(&large.state));
    assert_eq!(count_decoded(&small.state), 401);
    assert_eq!(large.state.hash(), small.state.hash());
    let on_node: Vec<_> = large.state.pods_on_node(&NodeName::new("n1")).collect();
    assert!(on_node.len() == 1 && on_node[0].is_encoded_only());
    assert!(large.state.iter().eq(small.state.iter()));
}

#[test]
fn pods_decoded_by_a_reader_are_encoded_again_after_later_writes() {
    let mut cluster = cluster_with_pods(small_decode_limit(), 400);
    assert!(cluster.state.list(Kind::Pod, None).all(|pod| pod.pod().is_some()));
    assert_eq!(count_decoded(&cluster.state), 401);
    for number in 0..40 {
        cluster.must_write(servers(), create(namespace(&format!("n{number}"))));
    }
    assert_eq!(count_decoded(&cluster.state), 0);
}

#[test]
fn pods_decoded_by_a_watcher_stay_encoded_in_the_history() {
    let state = cluster_with_pods(small_decode_limit(), 100).state;
    let pods = WatchFilter::in_kind(Kind::Pod);
    let events_seen = state.events_after(state.history().floor(), &pods, 1_000).unwrap().events;
    assert_eq!(
        events_seen.iter().filter(|event| !event.record.is_encoded_only()).count(),
        DECODED_MAX
    );
    assert!(
        events_seen.len() == 102 && events_seen.iter().all(|event| event.record.pod().is_some())
    );
    let mut retained = state.history().of_kind_after(Kind::Pod, state.history().floor());
    assert!(retained.all(|event| event.record.is_encoded_only()));
}
