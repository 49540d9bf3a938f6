//! Tests of a server's state across restarts, crashes and snapshots. The fixture's list of commands
//! stands in for the log.

mod exported;
mod skipped_snapshots;

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use boss_base::tasks::Tasks;
use boss_proto::{
    ids::{ClusterId, Revision, ServerId},
    raft::v1::Command,
};
use boss_raft_state::{Limits, WatchFilter, rows::Row};
use futures_util::stream;
use openraft::{
    EntryPayload,
    storage::{RaftSnapshotBuilder, RaftStateMachine},
};
use proptest::{collection::vec, prelude::*};
use tempfile::TempDir;
use tokio::sync::watch;

use super::StateMachine;
use crate::{
    export::Exporter,
    storage::{
        OpenError, OpenOptions, PublishedState, SledGenerations, SledStorage, SnapshotFile,
        Storage, StoreLimits,
    },
    testing::{
        steps::{Run, small_limits, step},
        *,
    },
    types::{Entry, LogId, Proposal, SnapshotMeta},
};

/// The data of one server. Each start gets its own task group.
struct Server {
    directory: TempDir,
    durable: watch::Sender<Option<LogId>>,
    cluster_id: ClusterId,
    limits: Limits,
    store: StoreLimits,
    exporters: Vec<Arc<dyn Exporter>>,
}

struct RunningServer {
    machine: StateMachine,
    published: PublishedState,
    tasks: Tasks,
}

fn log_id(index: u64) -> LogId {
    LogId::new_term_index(1, index)
}

impl Server {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self {
            directory,
            durable: watch::Sender::new(None),
            cluster_id: ClusterId::from("c1"),
            limits: Limits::default(),
            store: StoreLimits::default(),
            exporters: Vec::new(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The directory of the store's current generation.
    fn store_dir(&self) -> PathBuf {
        SledGenerations::open(&self.path("state")).unwrap().current_dir().unwrap()
    }

    fn snapshots(&self) -> Vec<PathBuf> {
        let mut paths: Vec<_> = fs::read_dir(self.path("snapshots"))
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        paths.sort();
        paths
    }

    async fn try_start(&self) -> Result<RunningServer, OpenError> {
        let tasks = Tasks::new();
        let options = OpenOptions {
            dir: self.directory.path().to_owned(),
            cluster_id: self.cluster_id.clone(),
            server_id: ServerId(1),
            durable_log: self.durable.subscribe(),
            tasks: tasks.clone(),
            limits: self.limits,
            store: self.store,
            exporters: self.exporters.clone(),
            store_kind: crate::config::Store::Sled,
        };
        let (machine, published) = StateMachine::open(options).await?;
        Ok(RunningServer { machine, published, tasks })
    }

    async fn start(&self) -> RunningServer {
        self.try_start().await.unwrap()
    }

    fn set_durable_index(&self, index: u64) {
        self.durable.send_replace(Some(log_id(index)));
    }
}

impl RunningServer {
    /// Applies the cluster's entries that this server lacks, one at a time.
    async fn follow(&mut self, cluster: &Cluster) {
        self.follow_log(&cluster.log).await;
    }

    async fn follow_log(&mut self, log: &[Command]) {
        let applied =
            self.machine.applied_state().await.unwrap().0.map_or(0, |log_id| log_id.index);
        for (index, command) in (1..).zip(log).filter(|(index, _)| *index > applied) {
            let payload = EntryPayload::Normal(Proposal::new(command.clone()).unwrap());
            let entry = Entry { log_id: log_id(index), payload };
            self.machine.apply(stream::iter([Ok((entry, None))])).await.unwrap();
        }
    }

    async fn snapshot(&mut self) -> (SnapshotMeta, SnapshotFile) {
        let built = self.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        (built.meta, built.snapshot)
    }

    async fn stop(self) {
        self.tasks.stop(Duration::from_secs(30)).await.unwrap();
    }

    async fn applied(&mut self) -> Option<u64> {
        self.machine.applied_state().await.unwrap().0.map(|log_id| log_id.index)
    }

    #[track_caller]
    fn assert_matches(&self, cluster: &Cluster) {
        assert_eq!(self.published.view().hash(), cluster.state.hash());
    }
}

fn cluster_with_pods() -> Cluster {
    let mut cluster = Cluster::new();
    for name in ["a", "b", "c"] {
        cluster.add_pending_pod(name);
    }
    cluster
}

impl Cluster {
    fn add_pending_pod(&mut self, name: &str) {
        self.must_write(admin(), create(pod(name)));
    }

    fn index(&self) -> u64 {
        self.index
    }
}

/// Transfers a snapshot in small chunks, as servers do.
async fn send(file: &SnapshotFile, to: &PublishedState) -> SnapshotFile {
    let bytes = file.open().await.unwrap().read_chunk(1 << 20).await.unwrap();
    assert_eq!(bytes.len() as u64, file.len());
    let mut receiver = to.receive_snapshot().await.unwrap();
    for chunk in bytes.chunks(100) {
        receiver.write_chunk(chunk).await.unwrap();
    }
    receiver.finish(bytes.len() as u64, crc32fast::hash(&bytes)).await.unwrap()
}

#[tokio::test]
async fn readers_see_applied_entries() {
    let server = Server::new();
    let cluster = cluster_with_pods();
    let mut running = server.start().await;
    let mut applied = running.published.applied();
    running.follow(&cluster).await;
    running.assert_matches(&cluster);
    let now = *applied.borrow_and_update();
    assert_eq!(
        (now.log_id, now.revision),
        (Some(log_id(cluster.index())), cluster.state.revision())
    );
    let filter = WatchFilter::in_kind(boss_proto::kind::Kind::Pod);
    let view = running.published.view();
    let first = view.events_after(Revision::ZERO, &filter, 2).unwrap();
    let rest = view.events_after(first.position, &filter, 2).unwrap();
    assert_eq!(
        (first.events.len(), first.has_more, rest.events.len(), rest.has_more),
        (2, true, 1, false)
    );
    assert_eq!(rest.position, cluster.state.revision());
    running.stop().await;
}

#[tokio::test]
async fn a_stopped_server_starts_from_its_store_without_the_log() {
    let server = Server::new();
    let mut cluster = cluster_with_pods();
    let mut running = server.start().await;
    running.follow(&cluster).await;
    server.set_durable_index(cluster.index());
    running.published.flush().await;
    assert!(running.published.store_bytes() > 0);
    running.stop().await;
    let mut running = server.start().await;
    assert_eq!(running.applied().await, Some(cluster.index()));
    running.assert_matches(&cluster);
    cluster.must_write(admin(), delete(&key("a")));
    running.follow(&cluster).await;
    running.assert_matches(&cluster);
    running.stop().await;
}

#[tokio::test]
async fn the_store_is_never_ahead_of_the_durable_log() {
    let server = Server::new();
    let cluster = cluster_with_pods();
    server.set_durable_index(3);
    let mut running = server.start().await;
    running.follow(&cluster).await;
    running.stop().await;
    let mut running = server.start().await;
    assert_eq!(running.applied().await, Some(3));
    running.follow(&cluster).await;
    running.assert_matches(&cluster);
    running.stop().await;
}

#[tokio::test]
async fn a_store_ahead_of_the_log_is_refused_and_kept() {
    let server = Server::new();
    let cluster = cluster_with_pods();
    server.set_durable_index(cluster.index());
    let mut running = server.start().await;
    running.follow(&cluster).await;
    running.published.flush().await;
    running.stop().await;
    server.set_durable_index(2);
    let error = server.try_start().await.err().unwrap();
    assert!(matches!(error, OpenError::StoreAheadOfLog { log: 2, .. }), "{error}");
    assert!(error.to_string().contains("fresh id"));
    server.set_durable_index(cluster.index());
    server.start().await.assert_matches(&cluster);
}

#[tokio::test]
async fn a_store_whose_last_entry_cannot_be_in_the_log_is_rejected_regardless_of_the_log_length() {
    let server = Server::new();
    let cluster = cluster_with_pods();
    server.set_durable_index(cluster.index());
    let mut running = server.start().await;
    running.follow(&cluster).await;
    running.published.flush().await;
    running.stop().await;
    for last in [LogId::new_term_index(0, 1_000), LogId::new_term_index(2, 2)] {
        server.durable.send_replace(Some(last));
        let error = server.try_start().await.err().unwrap();
        assert!(
            matches!(error, OpenError::StoreAheadOfLog { .. }),
            "the log ended at {last}: {error}"
        );
    }
    server.durable.send_replace(Some(LogId::new_term_index(2, cluster.index() + 1)));
    server.start().await.assert_matches(&cluster);
}

#[tokio::test]
async fn data_of_another_cluster_is_refused_and_kept() {
    let mut server = Server::new();
    let cluster = cluster_with_pods();
    server.set_durable_index(cluster.index());
    let mut running = server.start().await;
    running.follow(&cluster).await;
    running.snapshot().await;
    running.published.flush().await;
    running.stop().await;
    let original_id = std::mem::replace(&mut server.cluster_id, ClusterId::from("c2"));
    assert!(matches!(server.try_start().await.err(), Some(OpenError::ForeignCluster { .. })));
    fs::remove_dir_all(server.path("snapshots")).unwrap();
    assert!(matches!(server.try_start().await.err(), Some(OpenError::ForeignCluster { .. })));
    server.cluster_id = original_id;
    server.start().await.assert_matches(&cluster);
}

/// Prepares a server with a snapshot and one more entry in its store, applies `damage`, and checks
/// that the store is rebuilt.
async fn assert_rebuilt_after(damage: impl FnOnce(&Server)) {
    let server = Server::new();
    let mut cluster = cluster_with_pods();
    let mut running = server.start().await;
    running.follow(&cluster).await;
    running.snapshot().await;
    let covered = cluster.index();
    cluster.must_write(admin(), create(pod("later")));
    running.follow(&cluster).await;
    server.set_durable_index(cluster.index());
    running.published.flush().await;
    running.stop().await;
    damage(&server);
    let mut running = server.start().await;
    assert_eq!(running.applied().await, Some(covered), "the store was rebuilt from the snapshot");
    running.follow(&cluster).await;
    running.assert_matches(&cluster);
    running.published.flush().await;
    running.stop().await;
    let mut running = server.start().await;
    assert_eq!(
        running.applied().await,
        Some(cluster.index()),
        "the rebuilt store serves the next start"
    );
    running.assert_matches(&cluster);
    running.stop().await;
}

#[tokio::test]
async fn a_missing_store_is_rebuilt() {
    assert_rebuilt_after(|server| fs::remove_dir_all(server.path("state")).unwrap()).await;
}

#[tokio::test]
async fn a_store_with_a_changed_row_is_rebuilt() {
    assert_rebuilt_after(|server| {
        let mut storage = open_when_unlocked(&server.store_dir());
        let meta = storage.meta().unwrap().unwrap();
        let row = Row { key: b"4default".to_vec(), value: Some(vec![8, 99].into()) };
        storage.write(&[row], Some(&meta)).unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_partially_written_store_is_rebuilt() {
    assert_rebuilt_after(|server| {
        open_when_unlocked(&server.store_dir()).write(&[], None).unwrap()
    })
    .await;
}

/// Polls, because sled releases its lock shortly after its last user is dropped, without any
/// notification.
fn open_when_unlocked(path: &std::path::Path) -> SledStorage {
    for _ in 0..1_000 {
        match SledStorage::open(path) {
            Err(crate::storage::store::StoreError::Locked) => {
                std::thread::park_timeout(Duration::from_millis(10))
            }
            opened => return opened.unwrap(),
        }
    }
    panic!("the store stays locked");
}

#[tokio::test]
async fn a_store_full_of_garbage_is_rebuilt() {
    assert_rebuilt_after(|server| {
        let file = server.store_dir().join("0").join("db");
        let length = usize::try_from(fs::metadata(&file).unwrap().len()).unwrap();
        fs::write(file, vec![0x5a; length]).unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_store_with_an_incomplete_sled_file_is_rebuilt() {
    assert_rebuilt_after(|server| {
        fs::write(server.store_dir().join("0").join("snap.00.generating"), b"x").unwrap()
    })
    .await;
}

#[tokio::test]
async fn a_store_that_cannot_be_read_is_rebuilt() {
    assert_rebuilt_after(|server| {
        let file = server.store_dir().join("0").join("db");
        fs::remove_file(&file).unwrap();
        // Every read fails, with an error that does not indicate corruption.
        fs::create_dir(file).unwrap();
    })
    .await;
}

#[tokio::test]
async fn the_store_is_used_when_the_snapshot_ahead_of_it_is_damaged() {
    let server = Server::new();
    let cluster = cluster_with_pods();
    server.set_durable_index(3);
    let mut running = server.start().await;
    running.follow(&cluster).await;
    let (_, file) = running.snapshot().await;
    running.stop().await;
    let bytes = fs::read(file.path()).unwrap();
    fs::write(file.path(), &bytes[..bytes.len() - 5]).unwrap();
    let mut running = server.start().await;
    assert_eq!(running.applied().await, Some(3), "the log may begin after an older snapshot");
    running.follow(&cluster).await;
    running.assert_matches(&cluster);
    running.stop().await;
}

#[tokio::test]
async fn a_snapshot_with_an_io_error_is_skipped() {
    let server = Server::new();
    let cluster = cluster_with_pods();
    let mut running = server.start().await;
    running.follow(&cluster).await;
    running.snapshot().await;
    running.stop().await;
    fs::remove_dir_all(server.path("state")).unwrap();
    // A file that can be opened, but whose first read fails like a bad sector.
    let newer =
        server.path("snapshots").join(format!("{:020}-{:020}.snapshot", cluster.index() + 1, 1));
    std::os::unix::fs::symlink("/proc/self/mem", newer).unwrap();
    let mut running = server.start().await;
    assert_eq!(running.applied().await, Some(cluster.index()));
    running.assert_matches(&cluster);
    running.stop().await;
}

#[tokio::test]
async fn a_snapshot_brings_another_server_to_the_same_state() {
    let first_server = Server::new();
    let second_server = Server::new();
    let mut cluster = cluster_with_pods();
    let mut first = first_server.start().await;
    first.follow(&cluster).await;
    let (meta, file) = first.snapshot().await;
    assert_eq!(*first.published.snapshot().borrow(), Some(log_id(cluster.index())));
    let mut second = second_server.start().await;
    let received = send(&file, &second.published).await;
    second.machine.install_snapshot(&meta, received).await.unwrap();
    second.assert_matches(&cluster);
    assert_eq!(*second.published.snapshot().borrow(), meta.last_log_id);
    assert_eq!(second.machine.get_current_snapshot().await.unwrap().unwrap().meta, meta);
    second.published.flush().await;
    second.stop().await;
    let mut second = second_server.start().await;
    assert_eq!(second.applied().await, Some(cluster.index()));
    second.assert_matches(&cluster);
    cluster.must_write(admin(), delete(&key("a")));
    second.follow(&cluster).await;
    second.assert_matches(&cluster);
    first.stop().await;
    second.stop().await;
}

#[tokio::test]
async fn a_snapshot_contains_the_state_at_its_start() {
    let server = Server::new();
    let mut cluster = cluster_with_pods();
    let mut running = server.start().await;
    running.follow(&cluster).await;
    let mut builder = running.machine.get_snapshot_builder().await;
    let before = cluster.index();
    cluster.must_write(admin(), delete(&key("a")));
    running.follow(&cluster).await;
    assert_eq!(builder.build_snapshot().await.unwrap().meta.last_log_id, Some(log_id(before)));
    running.stop().await;
}

#[tokio::test]
async fn a_snapshot_marked_corrupt_is_rewritten_at_the_same_entry() {
    let server = Server::new();
    let cluster = cluster_with_pods();
    let mut running = server.start().await;
    running.follow(&cluster).await;
    let (meta, corrupt) = running.snapshot().await;
    fs::write(corrupt.path(), b"corrupt").unwrap();
    let (_, same) = running.snapshot().await;
    assert!(same.check(&server.cluster_id).is_err(), "the corruption is not detected yet");
    corrupt.mark_corrupt("found corrupt");
    assert!(same.is_corrupt());
    assert_eq!(running.snapshot().await.0, meta);
    let current = running.machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!((&current.meta, current.snapshot.is_corrupt()), (&meta, false));
    current.snapshot.check(&server.cluster_id).unwrap();
    running.stop().await;
}

#[tokio::test]
async fn two_snapshots_are_kept_and_a_torn_one_is_skipped() {
    let server = Server::new();
    let mut cluster = cluster_with_pods();
    let mut running = server.start().await;
    let mut covered = Vec::new();
    for name in ["x", "y", "z"] {
        cluster.must_write(admin(), create(pod(name)));
        running.follow(&cluster).await;
        running.snapshot().await;
        covered.push(cluster.index());
    }
    running.stop().await;
    let paths = server.snapshots();
    assert_eq!(paths.len(), 2);
    fs::remove_dir_all(server.path("state")).unwrap();
    let bytes = fs::read(&paths[1]).unwrap();
    fs::write(&paths[1], &bytes[..bytes.len() - 5]).unwrap();
    let mut running = server.start().await;
    assert_eq!(running.applied().await, Some(covered[1]));
    running.follow(&cluster).await;
    running.assert_matches(&cluster);
    running.stop().await;
}

#[tokio::test]
async fn a_damaged_snapshot_is_not_installed() {
    let first_server = Server::new();
    let second_server = Server::new();
    let cluster = cluster_with_pods();
    let mut first = first_server.start().await;
    first.follow(&cluster).await;
    let (meta, file) = first.snapshot().await;
    let mut second = second_server.start().await;
    let hash = second.published.view().hash();
    let received = send(&file, &second.published).await;
    let mut bytes = fs::read(received.path()).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(received.path(), bytes).unwrap();
    assert!(second.machine.install_snapshot(&meta, received).await.is_err());
    assert_eq!((second.published.view().hash(), second.applied().await), (hash, None));
    let mut receiver = second.published.receive_snapshot().await.unwrap();
    receiver.write_chunk(b"abc").await.unwrap();
    assert!(receiver.finish(3, 0).await.is_err());
    first.stop().await;
    second.stop().await;
    assert_eq!(
        fs::read_dir(second_server.path("snapshots")).unwrap().count(),
        0,
        "no partial file is left"
    );
}

#[tokio::test]
async fn a_snapshot_verified_on_receipt_is_not_read_again_for_installation() {
    let first_server = Server::new();
    let second_server = Server::new();
    let cluster = cluster_with_pods();
    let mut first = first_server.start().await;
    first.follow(&cluster).await;
    let (meta, file) = first.snapshot().await;
    let mut second = second_server.start().await;
    let received = send(&file, &second.published).await;
    received.check(&second_server.cluster_id).unwrap();
    // Truncate the file, so that the installation fails if it reads the file again.
    fs::write(received.path(), b"").unwrap();
    second.machine.install_snapshot(&meta, received).await.unwrap();
    second.assert_matches(&cluster);
    first.stop().await;
    second.stop().await;
}

#[tokio::test]
async fn a_partial_snapshot_is_removed_after_a_crash() {
    let server = Server::new();
    fs::create_dir(server.path("snapshots")).unwrap();
    fs::write(server.path("snapshots").join("7.tmp"), b"half").unwrap();
    server.start().await.stop().await;
    assert_eq!(server.snapshots().len(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn a_restart_at_any_entry_yields_the_same_state(steps in vec(step(), 1..80), stop in 0..80usize) {
        let run = Run::from_steps(&steps, small_limits());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let server = Server { limits: small_limits(), ..Server::new() };
            let log = &run.cluster.log;
            let first = log.len().min(stop);
            server.set_durable_index(log.len() as u64);
            let mut running = server.start().await;
            running.follow_log(&log[..first]).await;
            running.published.flush().await;
            running.stop().await;
            let mut running = server.start().await;
            running.follow_log(log).await;
            running.assert_matches(&run.cluster);
            let (meta, file) = running.snapshot().await;
            let other = Server { limits: small_limits(), ..Server::new() };
            let mut second = other.start().await;
            let received = send(&file, &second.published).await;
            second.machine.install_snapshot(&meta, received).await.unwrap();
            second.assert_matches(&run.cluster);
            running.stop().await;
            second.stop().await;
        });
    }
}

/// Rewrites the store's metadata with another format number.
fn change_format(server: &Server, format: u32) {
    use prost::Message;

    use crate::storage::meta::Meta;
    let mut storage = open_when_unlocked(&server.store_dir());
    let mut meta = Meta::decode(storage.meta().unwrap().unwrap()).unwrap();
    meta.format = format;
    storage.write(&[], Some(&meta.encode_to_vec())).unwrap();
    storage.flush().unwrap();
}

#[tokio::test]
async fn a_store_in_a_pre_release_format_is_rebuilt() {
    assert_rebuilt_after(|server| change_format(server, 1)).await;
}

#[tokio::test]
async fn a_store_of_a_newer_format_is_refused_and_kept() {
    let server = Server::new();
    let cluster = cluster_with_pods();
    server.set_durable_index(cluster.index());
    let mut running = server.start().await;
    running.follow(&cluster).await;
    running.published.flush().await;
    running.stop().await;
    change_format(&server, 99);
    assert!(matches!(
        server.try_start().await.err(),
        Some(OpenError::NewerFormat { found: 99, .. })
    ));
    change_format(&server, boss_raft_state::rows::FORMAT);
    server.start().await.assert_matches(&cluster);
}
