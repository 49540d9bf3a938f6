//! Tests that applied entries are exported, for example to the audit log, before this server
//! discards them. The store and the snapshots, and thus log purging, wait for the exporter.

use std::sync::Mutex;

use boss_raft_state::{Outcome, Position};
use futures_util::future::BoxFuture;

use super::*;
use crate::export::LoggedCommand;

/// How long to wait when checking that something does not happen.
const NEGATIVE_WAIT: Duration = Duration::from_millis(500);

/// An exporter whose progress the test controls. It records the entries that it receives.
#[derive(Debug)]
struct ManualExporter {
    exported: watch::Sender<Position>,
    received: Mutex<Vec<u64>>,
}

impl ManualExporter {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            exported: watch::Sender::new(Position::default()),
            received: Mutex::default(),
        })
    }

    fn set_exported_index(&self, index: u64) {
        self.exported.send_replace(Position { term: 1, index });
    }

    fn take_received(&self) -> Vec<u64> {
        std::mem::take(&mut *self.received.lock().unwrap())
    }
}

impl Exporter for ManualExporter {
    fn begins_after(&self, _: Position) {}

    fn applied(&self, at: Position, _: Option<LoggedCommand<'_>>, _: &[Outcome]) {
        self.received.lock().unwrap().push(at.index);
    }

    fn exported(&self) -> watch::Receiver<Position> {
        self.exported.subscribe()
    }

    fn wait_for_capacity(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// A server whose whole log is durable, and its exporter.
fn server_with_exporter(cluster: &Cluster) -> (Server, Arc<ManualExporter>) {
    let exporter = ManualExporter::new();
    let server = Server { exporters: vec![exporter.clone()], ..Server::new() };
    server.set_durable_index(cluster.index());
    (server, exporter)
}

#[tokio::test]
async fn the_store_is_never_ahead_of_the_exporter() {
    let cluster = cluster_with_pods();
    let (server, exporter) = server_with_exporter(&cluster);
    exporter.set_exported_index(3);
    let mut running = server.start().await;
    running.follow(&cluster).await;
    running.assert_matches(&cluster);
    let flushed = tokio::time::timeout(NEGATIVE_WAIT, running.published.flush()).await;
    assert!(flushed.is_err(), "the store has entries that were not exported");
    running.stop().await;
    let all: Vec<u64> = (1..=cluster.index()).collect();
    assert_eq!(exporter.take_received(), all);

    // Unexported entries are applied and delivered again, so the export has no gap.
    let mut running = server.start().await;
    assert_eq!(running.applied().await, Some(3));
    running.follow(&cluster).await;
    assert_eq!(exporter.take_received(), all[3..]);
    exporter.set_exported_index(cluster.index());
    running.published.flush().await;
    running.stop().await;
    let mut running = server.start().await;
    assert_eq!(running.applied().await, Some(cluster.index()));
    running.stop().await;
}

#[tokio::test]
async fn a_short_log_of_a_later_term_does_not_make_exported_entries_durable() {
    let cluster = cluster_with_pods();
    let (server, exporter) = server_with_exporter(&cluster);
    // In log id order, this log ends after every applied entry.
    server.durable.send_replace(Some(LogId::new_term_index(2, 3)));
    exporter.set_exported_index(cluster.index());
    let mut running = server.start().await;
    running.follow(&cluster).await;
    // The writer writes everything that it may before it stops.
    running.stop().await;
    let mut running = server.start().await;
    assert!(running.applied().await <= Some(3), "the store is ahead of the log");
    running.stop().await;
}

#[tokio::test]
async fn a_snapshot_waits_for_the_exporter_so_the_log_keeps_unexported_entries() {
    let cluster = cluster_with_pods();
    let (server, exporter) = server_with_exporter(&cluster);
    exporter.set_exported_index(cluster.index() - 1);
    let mut running = server.start().await;
    running.follow(&cluster).await;
    let mut builder = running.machine.get_snapshot_builder().await;
    let mut building = Box::pin(builder.build_snapshot());
    assert!(
        tokio::time::timeout(NEGATIVE_WAIT, &mut building).await.is_err(),
        "the snapshot did not wait for the exporter"
    );
    // Compaction purges the log up to the newest snapshot, and there is none.
    assert_eq!(*running.published.snapshot().borrow(), None);
    assert_eq!(server.snapshots(), Vec::<PathBuf>::new());
    exporter.set_exported_index(cluster.index());
    let built = building.await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(log_id(cluster.index())));
    assert_eq!(*running.published.snapshot().borrow(), Some(log_id(cluster.index())));
    running.stop().await;
}

#[tokio::test]
async fn entries_are_applied_while_a_snapshot_is_being_built() {
    let mut cluster = cluster_with_pods();
    let (server, exporter) = server_with_exporter(&cluster);
    let mut running = server.start().await;
    running.follow(&cluster).await;
    let covered = cluster.index();
    let mut builder = running.machine.get_snapshot_builder().await;
    let mut building = Box::pin(builder.build_snapshot());
    assert!(
        futures_util::poll!(&mut building).is_pending(),
        "the snapshot should wait for the exporter"
    );
    cluster.must_write(admin(), create(pod("meanwhile")));
    running.follow(&cluster).await;
    running.assert_matches(&cluster);
    exporter.set_exported_index(covered);
    assert_eq!(building.await.unwrap().meta.last_log_id, Some(log_id(covered)));
    running.stop().await;
}
