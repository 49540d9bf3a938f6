//! Tests of the store writer as it keeps up, falls behind, fails, shrinks and stops. The current
//! generation must always be complete. The stores are in memory, and a gate simulates a slow disk.

use std::{
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::v1::ConfigMap;
use boss_raft_state::{Position, State, apply, rows::changelog};
use bytes::Bytes;

use super::*;
use crate::{
    storage::{
        MemoryStorage, mailbox::QUEUED_BATCHES_MAX, meta::AppliedPosition, store::RowReader,
    },
    testing::{steps::small_limits as bounds, *},
};

/// The simulated disk: the current generation, the injected faults, and counters.
#[derive(Default)]
struct Disk {
    current: Mutex<MemoryStorage>,
    closed: Mutex<bool>,
    opened: Condvar,
    broken: AtomicBool,
    /// Whether other writers have used up all the space.
    full: AtomicBool,
    generations: AtomicUsize,
    /// The number of generations that reused volumes.
    volume_reuses: AtomicUsize,
    bytes: AtomicUsize,
    /// Whether something was written since the last flush.
    unflushed: AtomicBool,
}

impl Disk {
    fn close(&self) {
        *self.closed.lock().unwrap() = true;
    }

    fn open(&self) {
        *self.closed.lock().unwrap() = false;
        self.opened.notify_all();
    }

    fn wait_at_gate(&self) -> Result<(), StoreError> {
        let closed = self.closed.lock().unwrap();
        drop(self.opened.wait_while(closed, |closed| *closed).unwrap());
        let error = || StoreError::Io(std::io::Error::from(std::io::ErrorKind::StorageFull));
        if self.broken.load(Ordering::SeqCst) { Err(error()) } else { Ok(()) }
    }

    /// The state in the current generation, if it is complete.
    fn state(&self) -> Option<(State, AppliedPosition)> {
        let store = self.current.lock().unwrap();
        let meta = Meta::read(&store.meta().unwrap()?, &"c1".into()).unwrap();
        let mut reader = changelog::Reader::new(meta.header().unwrap(), bounds()).unwrap();
        store
            .scan(&mut |key, value| {
                reader.row(key, value).unwrap();
                Ok(())
            })
            .unwrap();
        Some((
            reader.finish().expect("the current generation matches its hash"),
            meta.position().unwrap(),
        ))
    }
}

/// A generation, which only its writer sees until it is adopted.
struct Generation {
    disk: Arc<Disk>,
    store: MemoryStorage,
    is_current: Arc<AtomicBool>,
}

impl Storage for Generation {
    fn meta(&self) -> Result<Option<Bytes>, StoreError> {
        self.store.meta()
    }

    fn is_empty(&self) -> Result<bool, StoreError> {
        self.store.is_empty()
    }

    fn scan(&self, visit: &mut RowReader<'_>) -> Result<(), StoreError> {
        self.store.scan(visit)
    }

    fn write(&mut self, rows: &[Row], meta: Option<&[u8]>) -> Result<(), StoreError> {
        self.disk.wait_at_gate()?;
        self.store.write(rows, meta)?;
        self.disk.unflushed.store(true, Ordering::SeqCst);
        let bytes: usize = rows.iter().map(|row| row.value.as_ref().map_or(0, Bytes::len)).sum();
        self.disk.bytes.fetch_add(bytes, Ordering::SeqCst);
        if self.is_current.load(Ordering::SeqCst) {
            *self.disk.current.lock().unwrap() = self.store.clone();
        }
        Ok(())
    }

    fn volume(&self) -> u64 {
        self.store.volume()
    }

    fn reuse_volumes(&mut self, older: &mut Self, first: u64) -> Result<u64, StoreError> {
        self.disk.wait_at_gate()?;
        self.disk.volume_reuses.fetch_add(1, Ordering::SeqCst);
        self.store.reuse_volumes(&mut older.store, first)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.disk.unflushed.store(false, Ordering::SeqCst);
        if self.disk.generations.load(Ordering::SeqCst) > 0
            && !self.is_current.load(Ordering::SeqCst)
        {
            // A new generation is flushed right before it is adopted.
            *self.disk.current.lock().unwrap() = self.store.clone();
        }
        Ok(())
    }
}

struct MemoryGenerations {
    disk: Arc<Disk>,
    last_is_current: Arc<AtomicBool>,
}

impl StoreGenerations for MemoryGenerations {
    type Store = Generation;

    fn create(&mut self) -> Result<Generation, StoreError> {
        self.disk.wait_at_gate()?;
        self.disk.bytes.store(0, Ordering::SeqCst);
        self.last_is_current = Arc::default();
        Ok(Generation {
            disk: Arc::clone(&self.disk),
            store: MemoryStorage::default(),
            is_current: Arc::clone(&self.last_is_current),
        })
    }

    fn adopt(&mut self) -> Result<(), StoreError> {
        self.disk.generations.fetch_add(1, Ordering::SeqCst);
        self.last_is_current.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn remove_others(&mut self) {}

    fn store_bytes(&self) -> u64 {
        self.disk.bytes.load(Ordering::SeqCst) as u64
    }

    fn free_bytes(&self) -> u64 {
        if self.disk.full.load(Ordering::SeqCst) { 0 } else { u64::MAX }
    }
}

struct RunningWriter {
    disk: Arc<Disk>,
    mailbox: Mailbox,
    tasks: Tasks,
    durable: watch::Sender<Option<LogId>>,
    cluster: Cluster,
    /// The same state as in `cluster`, but with its own limits.
    state: State,
    sent: usize,
}

fn log_id(index: u64) -> LogId {
    LogId::new_term_index(1, index)
}

fn position_at(index: u64) -> AppliedPosition {
    AppliedPosition { log_id: Some(log_id(index)), ..AppliedPosition::default() }
}

impl RunningWriter {
    fn new(limits: StoreLimits) -> Self {
        let disk = Arc::<Disk>::default();
        let tasks = Tasks::new();
        let mut generations =
            MemoryGenerations { disk: Arc::clone(&disk), last_is_current: Arc::default() };
        let storage = generations.create().unwrap();
        generations.adopt().unwrap();
        let durable = watch::Sender::new(Some(log_id(1_000_000)));
        let mailbox = Mailbox::new(limits.waiting_bytes_max);
        let writer = Writer::new(WriterParts {
            generations,
            storage,
            cluster_id: "c1".into(),
            durable: durable.subscribe(),
            mailbox: mailbox.clone(),
            token: tasks.token(),
            runtime: Handle::current(),
            limits,
        });
        tasks.spawn_thread("store-writer", OnExit::Log, || writer.run()).unwrap();
        Self {
            disk,
            mailbox,
            tasks,
            durable,
            cluster: Cluster::new(),
            state: State::with_limits(bounds()),
            sent: 0,
        }
    }

    /// Applies the cluster's new commands as the state machine does, with one batch per entry.
    fn follow(&mut self) {
        for (index, command) in (1..).zip(&self.cluster.log).skip(self.sent) {
            let at = Position { term: 1, index };
            let changes = apply(&mut self.state, at, command).changes;
            self.mailbox.apply(Batch {
                changes,
                after: PositionedView { position: position_at(index), view: self.state.view() },
            });
        }
        self.sent = self.cluster.log.len();
    }

    fn write(&mut self, numbers: std::ops::Range<usize>) {
        for number in numbers {
            self.cluster.must_write(admin(), create(pod(&format!("p{number}"))));
        }
        self.follow();
    }

    #[track_caller]
    fn assert_store_is_current(&self) {
        let (state, position) = self.disk.state().unwrap();
        assert_eq!(position.log_id, Some(log_id(self.sent as u64)));
        assert_eq!(state.hash(), self.state.hash());
    }

    async fn stop(self) {
        self.tasks.stop(Duration::from_secs(30)).await.unwrap();
    }
}

fn small_limits() -> StoreLimits {
    StoreLimits { waiting_bytes_max: 20_000, ..StoreLimits::default() }
}

#[tokio::test]
async fn applied_changes_are_in_the_store_after_a_flush() {
    let mut running = RunningWriter::new(StoreLimits::default());
    running.write(0..50);
    running.mailbox.flush().await;
    running.assert_store_is_current();
    running.stop().await;
}

#[tokio::test]
async fn a_stop_writes_and_flushes_the_queued_changes() {
    let mut running = RunningWriter::new(StoreLimits {
        linger: Duration::from_secs(3_600),
        ..StoreLimits::default()
    });
    running.write(0..50);
    let disk = Arc::clone(&running.disk);
    let last = running.sent as u64;
    let hash = running.state.hash();
    assert!(disk.state().is_none(), "the changes are still lingering");
    running.stop().await;
    let (state, position) = disk.state().unwrap();
    assert_eq!((position.log_id, state.hash()), (Some(log_id(last)), hash));
    assert!(!disk.unflushed.load(Ordering::SeqCst));
}

#[tokio::test]
async fn a_flush_returns_after_the_writer_has_stopped() {
    let running = RunningWriter::new(StoreLimits::default());
    let mailbox = running.mailbox.clone();
    running.stop().await;
    tokio::time::timeout(Duration::from_secs(30), mailbox.flush())
        .await
        .expect("the flush must not hang");
}

#[tokio::test]
async fn a_hung_store_does_not_block_apply_and_uses_bounded_memory() {
    let mut running = RunningWriter::new(small_limits());
    running.disk.close();
    // These writes far exceed the queue's capacity, but must not block.
    running.write(0..200);
    assert!(running.mailbox.needs_rewrite());
    running.disk.open();
    running.mailbox.flush().await;
    running.assert_store_is_current();
    assert!(!running.mailbox.needs_rewrite());
    running.write(200..210);
    running.mailbox.flush().await;
    running.assert_store_is_current();
    running.stop().await;
}

#[tokio::test]
async fn many_queued_changes_pin_only_a_few_states() {
    let mut running = RunningWriter::new(StoreLimits::default());
    running.disk.close();
    running.write(0..5 * QUEUED_BATCHES_MAX);
    assert!(!running.mailbox.needs_rewrite(), "no change was dropped");
    assert!(running.mailbox.queued_len() <= QUEUED_BATCHES_MAX);
    running.disk.open();
    running.mailbox.flush().await;
    running.assert_store_is_current();
    running.stop().await;
}

#[tokio::test]
async fn a_failed_store_is_rewritten_when_the_disk_has_space_again() {
    let mut running = RunningWriter::new(StoreLimits::default());
    running.write(0..5);
    running.mailbox.flush().await;
    running.disk.broken.store(true, Ordering::SeqCst);
    running.write(5..10);
    running.mailbox.flush().await;
    let (before, _) = running.disk.state().unwrap();
    assert!(before.hash() != running.state.hash());
    running.disk.broken.store(false, Ordering::SeqCst);
    running.write(10..15);
    running.mailbox.flush().await;
    running.assert_store_is_current();
    running.stop().await;
}

#[tokio::test]
async fn a_store_with_little_live_data_is_rewritten_while_writes_continue() {
    let limits = StoreLimits { floor_bytes: 30_000, ..StoreLimits::default() };
    let mut running = RunningWriter::new(limits);
    for round in 0..40 {
        running.write(round * 5..round * 5 + 5);
        for number in round * 5..round * 5 + 5 {
            running.cluster.must_write(admin(), delete(&key(&format!("p{number}"))));
        }
        running.follow();
    }
    running.mailbox.flush().await;
    running.assert_store_is_current();
    assert!(running.disk.generations.load(Ordering::SeqCst) > 1, "the store was not rewritten");
    assert!(running.disk.bytes.load(Ordering::SeqCst) < 60_000);
    running.stop().await;
}

#[tokio::test]
async fn a_shrink_reuses_the_volumes_of_the_retained_history() {
    let limits = StoreLimits { floor_bytes: 60_000, ..StoreLimits::default() };
    let mut running = RunningWriter::new(limits);
    running.write(0..20);
    for round in 0..200 {
        for number in 0..10 {
            let data = [("round".to_owned(), round.to_string())].into();
            let map = ConfigMap {
                metadata: meta("default", &format!("m{number}")),
                data,
                ..ConfigMap::default()
            };
            let action = if round == 0 { create(map.into()) } else { update(map.into()) };
            running.cluster.must_write(admin(), action);
        }
        running.follow();
        running.mailbox.flush().await;
        running.assert_store_is_current();
    }
    assert!(
        running.disk.volume_reuses.load(Ordering::SeqCst) > 2,
        "volumes with only live data were rewritten"
    );
    running.stop().await;
}

#[tokio::test]
async fn nothing_reaches_the_store_before_it_is_durable_in_the_log() {
    let mut running = RunningWriter::new(StoreLimits::default());
    running.durable.send_replace(Some(log_id(3)));
    running.write(0..10);
    let mailbox = running.mailbox.clone();
    let flush = mailbox.flush();
    tokio::pin!(flush);
    assert!(futures_util::poll!(flush.as_mut()).is_pending());
    running.durable.send_replace(Some(log_id(100)));
    flush.await;
    running.assert_store_is_current();
    running.stop().await;
}

#[tokio::test]
async fn entries_of_other_terms_make_nothing_durable() {
    // A longer log of an earlier term, and a shorter log of a later term, whose last id sorts after
    // every entry.
    let cases =
        [(LogId::new_term_index(0, 1_000), None), (LogId::new_term_index(2, 3), Some(log_id(3)))];
    for (last, stored) in cases {
        let mut running = RunningWriter::new(StoreLimits::default());
        running.durable.send_replace(Some(last));
        running.write(0..10);
        let disk = Arc::clone(&running.disk);
        // The writer writes everything that it may before it stops.
        running.stop().await;
        assert_eq!(
            disk.state().and_then(|(_, position)| position.log_id),
            stored,
            "the log ended at {last}"
        );
    }
}

#[tokio::test]
async fn a_snapshot_replaces_the_queued_changes() {
    let mut running = RunningWriter::new(StoreLimits::default());
    running.disk.close();
    running.write(0..20);
    let snapshot =
        PositionedView { position: position_at(running.sent as u64), view: running.state.view() };
    running.mailbox.replace(snapshot);
    running.disk.open();
    running.write(20..30);
    running.mailbox.flush().await;
    running.assert_store_is_current();
    running.stop().await;
}

#[tokio::test]
async fn a_store_that_would_fill_the_disk_is_deleted_and_rewritten_when_there_is_space() {
    let mut running = RunningWriter::new(StoreLimits::default());
    running.write(0..20);
    running.mailbox.flush().await;
    let snapshot =
        PositionedView { position: position_at(running.sent as u64), view: running.state.view() };
    running.disk.full.store(true, Ordering::SeqCst);
    running.mailbox.replace(snapshot);
    running.mailbox.flush().await;
    running.write(20..30);
    running.mailbox.flush().await;
    assert_eq!(running.disk.bytes.load(Ordering::SeqCst), 0, "the store uses no disk space");
    running.disk.full.store(false, Ordering::SeqCst);
    running.mailbox.flush().await;
    running.assert_store_is_current();
    running.stop().await;
}
