//! Sends the node directory to each stream, paced so that its cost stays bounded for any number of
//! nodes and pods.

use std::{
    collections::BTreeSet,
    num::NonZero,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::{kind::Kind, v1::PeersUpdate};
use boss_raft::{Handle, WatchError};
use boss_raft_state::{View, WatchFilter};
use prost::Message;
use tokio::{sync::watch, time::Instant};

use super::directory::{Directory, SentState};

/// The total send rate of all streams of a server, per CPU core. It costs one or two per cent of
/// that core.
const BYTES_PER_SECOND_AND_CORE: usize = 8 << 20;
/// The fixed cost of a message on an idle connection, expressed in payload bytes.
const MESSAGE_BYTES: usize = 192 << 10;
/// The number of streams whose fixed message cost is not counted.
const FREE_STREAMS: usize = 32;
/// The maximum pause for a node without a pod CIDR, because its first pod waits for the CIDR.
const PAUSE_WITHOUT_CIDR_MAX: Duration = Duration::from_secs(1);
/// How long changes of pods on dense nodes are batched, because each update makes the agents
/// rewrite their rules.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);

/// The directory of one server, kept up to date with the registry.
pub(super) struct SharedDirectory {
    directory: Mutex<Directory>,
    /// The directory's version. Each stream has a receiver.
    version: watch::Sender<u64>,
    bytes_per_second: usize,
}

impl SharedDirectory {
    pub(super) fn start(handle: Handle, tasks: &Tasks) -> Arc<Self> {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let shared = Arc::new(Self {
            directory: Mutex::default(),
            version: watch::Sender::default(),
            bytes_per_second: cores * BYTES_PER_SECOND_AND_CORE,
        });
        let task_directory = Arc::clone(&shared);
        let stopping = tasks.token();
        tasks.spawn("node-directory", OnExit::Log, async move {
            stopping.run_until_cancelled(task_directory.watch_nodes(&handle)).await;
        });
        shared
    }

    async fn watch_nodes(&self, handle: &Handle) {
        let mut publish_at = Instant::now();
        loop {
            let (revision, has_dense_nodes) = {
                let view = handle.view();
                let mut directory = self.lock_at(&view);
                if publish_at <= Instant::now() {
                    publish_at = Instant::now() + PUBLISH_INTERVAL;
                    directory.publish();
                    self.announce(&directory);
                }
                (view.revision(), directory.has_dense_nodes())
            };
            let mut nodes = handle.watch(WatchFilter::in_kind(Kind::Node), revision);
            // The system namespace has the setting for encryption.
            let mut namespaces = handle.watch(WatchFilter::in_kind(Kind::Namespace), revision);
            let changed = tokio::select! {
                changed = nodes.next() => changed.map(drop),
                changed = namespaces.next() => changed.map(drop),
                () = tokio::time::sleep_until(publish_at), if has_dense_nodes => Ok(()),
            };
            if changed == Err(WatchError::Closed) {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Locks the directory after advancing it to at least the view's revision.
    fn lock_at(&self, view: &View) -> MutexGuard<'_, Directory> {
        let mut directory = self.directory.lock().unwrap_or_else(PoisonError::into_inner);
        directory.advance(view);
        self.announce(&directory);
        directory
    }

    fn announce(&self, directory: &Directory) {
        let current = directory.version();
        self.version.send_if_modified(|version| std::mem::replace(version, current) != current);
    }
}

/// The directory feed of one stream.
pub(super) struct PeerFeed {
    shared: Arc<SharedDirectory>,
    version: watch::Receiver<u64>,
    sent: SentState,
    paused_until: Instant,
}

impl PeerFeed {
    pub(super) fn new(shared: Arc<SharedDirectory>) -> Self {
        let version = shared.version.subscribe();
        Self { shared, version, sent: SentState::default(), paused_until: Instant::now() }
    }

    /// Resolves when the pause is over and the directory has changed.
    pub(super) async fn changed(&mut self) {
        if Instant::now() < self.paused_until {
            tokio::time::sleep_until(self.paused_until).await;
        }
        // This cannot fail, because `self.shared` holds the sender.
        let _ = self.version.changed().await;
    }

    /// Returns the update that is due, if any. A namespace that is new on the node ends the pause,
    /// because its pod gets no network until this update.
    pub(super) fn update<'n>(
        &mut self,
        view: &View,
        node: &str,
        namespaces: impl Iterator<Item = &'n str>,
    ) -> Option<PeersUpdate> {
        let needed: BTreeSet<&str> = namespaces.collect();
        let now = Instant::now();
        if now < self.paused_until
            && needed.iter().all(|namespace| self.sent.is_subscribed_to(namespace))
        {
            return None;
        }
        let update = {
            let directory = self.shared.lock_at(view);
            self.version.mark_unchanged();
            directory.update(node, &needed, &mut self.sent)
        };
        let bytes = update.as_ref().map_or(0, Message::encoded_len);
        let pause =
            pause(bytes, self.shared.version.receiver_count(), self.shared.bytes_per_second);
        let limit = if self.sent.has_pod_cidr { pause } else { PAUSE_WITHOUT_CIDR_MAX };
        self.paused_until = now + pause.min(limit);
        update
    }
}

/// Returns the time needed to send an update of this size to all streams.
fn pause(bytes: usize, streams: usize, bytes_per_second: usize) -> Duration {
    let total_bytes = bytes * streams + MESSAGE_BYTES * streams.saturating_sub(FREE_STREAMS);
    let micros = total_bytes.saturating_mul(1_000_000) / bytes_per_second;
    Duration::from_micros(micros as u64)
}
