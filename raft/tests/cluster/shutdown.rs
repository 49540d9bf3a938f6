//! Tests of what a graceful shutdown leaves on disk.

use std::sync::Arc;

use boss_base::{clock::SystemClock, tasks::Tasks};
use boss_proto::ids::ServerId;
use boss_raft::{
    config::Store,
    disk::DiskSpace,
    log::{Log, Options, Owner},
    storage::{OpenOptions, StateMachine, StoreLimits},
};
use boss_raft_state::{ApplyVersion, Limits};

use crate::harness::{Cluster, TIMEOUT, cluster_id, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_server_that_was_stopped_has_nothing_to_replay() {
    let mut cluster = Cluster::start_formed(1).await;
    let server_id = ServerId(1);
    let handle = cluster.handle(server_id);
    // Otherwise the entry that raises the version could be in flight when the server stops.
    eventually("the server reaches the newest apply version", || {
        handle.status().apply_version == ApplyVersion::NEWEST
    })
    .await;
    drop(handle);
    for number in 0..50 {
        cluster.write(&format!("a{number}")).await;
    }
    cluster.stop(server_id).await;

    let dir = cluster.data_dir(server_id);
    let tasks = Tasks::new();
    let options = Options {
        dir: dir.join("log"),
        owner: Owner { cluster_id: cluster_id(), server_id },
        segment_bytes: cluster.limits.segment_bytes,
        cache_bytes: cluster.limits.cache_bytes,
        disk_space: DiskSpace::unlimited(),
    };
    let log = Log::open(options, Arc::new(SystemClock), tasks.clone()).unwrap();
    let options = OpenOptions {
        dir,
        cluster_id: cluster_id(),
        server_id,
        durable_log: log.durable(),
        tasks: tasks.clone(),
        limits: Limits::default(),
        store: StoreLimits::default(),
        exporters: Vec::new(),
        store_kind: Store::Sled,
    };
    let (machine, published) = StateMachine::open(options).await.unwrap();
    assert_eq!(
        published.applied().borrow().log_id,
        log.last(),
        "the store contains every log entry"
    );
    drop((machine, published));
    log.close().await.unwrap();
    tasks.stop(TIMEOUT).await.unwrap();
}
