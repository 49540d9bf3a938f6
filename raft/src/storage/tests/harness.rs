//! The storage stack of one server without the Raft core, driven directly by tests.

use std::{path::Path, sync::Arc, time::Duration};

use boss_base::{
    clock::SystemClock,
    tasks::{Blocking, Tasks},
};
use boss_proto::{
    ids::{ClusterId, ServerId},
    raft::v1::Command,
};
use boss_raft_state::{Digest, Limits, Position, State, apply};
use futures_util::stream;
use openraft::{
    EntryPayload, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage, RaftStateMachine},
    type_config::TypeConfigExt,
};

use super::super::{
    AppliedPosition, OpenOptions, PublishedState, SnapshotFile, StateMachine, StoreLimits,
    snapshot,
    start::{StartedState, start},
};
use crate::{
    disk::DiskSpace,
    handle::StartError,
    log::{self, Log, Owner},
    testing::*,
    types::{Entry, LogId, Proposal, TypeConfig},
};

/// Small, so that a short test fills several segments.
const SEGMENT_BYTES: u64 = 8 * 1024;

pub(super) fn cluster_id() -> ClusterId {
    "c1".into()
}

pub(super) fn id(index: u64) -> LogId {
    LogId::new_term_index(1, index)
}

/// The committed commands of the cluster, starting at entry 1.
pub(super) struct History(Vec<Command>);

impl History {
    /// Creates more entries than any test applies.
    pub(super) fn new() -> Self {
        let mut cluster = Cluster::new();
        for number in 0..70 {
            let name = format!("p{number}");
            cluster.must_write(admin(), create(pod(&name)));
            if number % 4 == 3 {
                cluster.must_write(admin(), delete(&key(&name)));
            }
        }
        Self(cluster.log)
    }

    fn entry(&self, index: u64) -> Entry {
        let command = &self.0[usize::try_from(index).unwrap() - 1];
        Entry {
            log_id: id(index),
            payload: EntryPayload::Normal(Proposal::new(command.clone()).unwrap()),
        }
    }

    /// The state right after an entry.
    pub(super) fn state_at(&self, index: u64) -> State {
        let mut state = State::with_limits(Limits::default());
        for (index, command) in (1..=index).zip(&self.0) {
            apply(&mut state, Position { term: 1, index }, command);
        }
        state
    }

    pub(super) fn hash_at(&self, index: u64) -> Digest {
        self.state_at(index).hash()
    }

    /// Writes a snapshot at that entry, as another server would.
    pub(super) fn snapshot_at(&self, index: u64, path: &Path) -> SnapshotFile {
        let position = AppliedPosition { log_id: Some(id(index)), ..AppliedPosition::default() };
        let file = std::fs::File::create(path).unwrap();
        snapshot::write(&file, &cluster_id(), &position, &self.state_at(index).view()).unwrap();
        SnapshotFile::from_path(path.to_owned(), Blocking::Threads).unwrap()
    }
}

/// A running server.
pub(super) struct TestServer {
    pub(super) log: Log,
    pub(super) machine: StateMachine,
    pub(super) published: PublishedState,
    pub(super) replacement_reason: Option<String>,
    tasks: Tasks,
}

impl TestServer {
    /// Starts the server and replays the log entries beyond its state, as a real start does.
    pub(super) async fn start(dir: &Path) -> Result<Self, StartError> {
        let tasks = Tasks::new();
        let result = Self::start_in(dir, tasks.clone()).await;
        if result.is_err() {
            tasks.stop(Duration::from_secs(30)).await.unwrap();
        }
        result
    }

    async fn start_in(dir: &Path, tasks: Tasks) -> Result<Self, StartError> {
        let options = log::Options {
            dir: dir.join("log"),
            owner: Owner { cluster_id: cluster_id(), server_id: ServerId(1) },
            segment_bytes: SEGMENT_BYTES,
            cache_bytes: 1024,
            disk_space: DiskSpace::unlimited(),
        };
        let mut log = Log::open(options, Arc::new(SystemClock), tasks.clone())?;
        let options = OpenOptions {
            dir: dir.to_owned(),
            cluster_id: cluster_id(),
            server_id: ServerId(1),
            durable_log: log.durable(),
            tasks: tasks.clone(),
            limits: Limits::default(),
            store: StoreLimits::default(),
            exporters: Vec::new(),
            store_kind: crate::config::Store::Sled,
        };
        let StartedState { machine, published, replacement_reason } =
            start(options, &mut log).await?;
        let mut running = Self { log, machine, published, replacement_reason, tasks };
        running.replay().await;
        Ok(running)
    }

    async fn replay(&mut self) {
        for entry in self.log.try_get_log_entries(self.applied() + 1..).await.unwrap() {
            self.machine.apply(stream::iter([Ok((entry, None))])).await.unwrap();
        }
    }

    pub(super) fn applied(&self) -> u64 {
        self.published.applied().borrow().log_id.map_or(0, |id| id.index)
    }

    pub(super) fn hash(&self) -> Digest {
        self.published.view().hash()
    }

    /// Appends and applies the entries up to `to`. Each is durable before it is reported to
    /// `durable` and applied.
    pub(super) async fn follow(
        &mut self,
        history: &History,
        to: u64,
        mut durable: impl FnMut(u64),
    ) {
        for index in self.applied() + 1..=to {
            let (done, flushed) = TypeConfig::oneshot();
            self.log.append([history.entry(index)], IOFlushed::signal(done)).await.unwrap();
            flushed.await.unwrap().unwrap();
            durable(index);
            self.machine.apply(stream::iter([Ok((history.entry(index), None))])).await.unwrap();
        }
    }

    /// Takes a snapshot, and purges all but the last `keep` entries.
    pub(super) async fn compact(&mut self, keep: u64) {
        use openraft::storage::RaftSnapshotBuilder;
        self.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        self.log.purge(id(self.applied() - keep)).await.unwrap();
        self.log.flush().await.unwrap();
    }

    /// Stops gracefully, with everything in the store.
    pub(super) async fn stop(self) {
        self.published.flush().await;
        self.log.close().await.unwrap();
        drop((self.log, self.machine, self.published));
        self.tasks.stop(Duration::from_secs(30)).await.unwrap();
    }
}
