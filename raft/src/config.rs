//! The configuration of a Raft server, independent of configuration files and flags.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use boss_proto::ids::{ClusterId, ServerId};
use boss_raft_state::ApplyVersion;

use crate::{export::Exporter, log::Disk, types::Member};

/// The default disk reserve: enough for several log segments and for the writes in flight when the
/// disk is found to be full.
pub const DISK_RESERVE_BYTES: u64 = 128 << 20;

/// A preset of heartbeat and election timeouts. The right one depends on the disk's fsync latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ElectionProfile {
    /// Suits one machine, or a fast network with fast disks.
    Fast,
    /// Suits one data centre with ordinary disks.
    #[default]
    Standard,
    /// Suits disks whose fsync takes tens of milliseconds.
    SlowDisk,
}

impl ElectionProfile {
    /// The interval between a leader's heartbeats.
    #[must_use]
    pub fn heartbeat_interval(self) -> Duration {
        Duration::from_millis(match self {
            Self::Fast => 50,
            Self::Standard => 100,
            Self::SlowDisk => 200,
        })
    }

    /// The minimum time without a heartbeat before a server starts an election.
    #[must_use]
    pub fn election_timeout_min(self) -> Duration {
        Duration::from_millis(match self {
            Self::Fast => 150,
            Self::Standard => 300,
            Self::SlowDisk => 1_000,
        })
    }

    /// The maximum time without a heartbeat before a server starts an election. It is also the
    /// duration of the lease that a vote grants.
    #[must_use]
    pub fn election_timeout_max(self) -> Duration {
        Duration::from_millis(match self {
            Self::Fast => 300,
            Self::Standard => 600,
            Self::SlowDisk => 2_000,
        })
    }

    /// The value used in configuration files.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Standard => "standard",
            Self::SlowDisk => "slow-disk",
        }
    }
}

/// An unknown election profile name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an election profile; use fast, standard or slow-disk")]
pub struct UnknownProfile(pub String);

impl std::str::FromStr for ElectionProfile {
    type Err = UnknownProfile;

    fn from_str(text: &str) -> Result<Self, UnknownProfile> {
        [Self::Fast, Self::Standard, Self::SlowDisk]
            .into_iter()
            .find(|profile| profile.as_str() == text)
            .ok_or_else(|| UnknownProfile(text.to_owned()))
    }
}

/// The method by which a leader verifies its leadership before serving a read. It should be the
/// same on every server of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReadMode {
    /// A majority confirms the leadership, in one round for all waiting reads. This does not depend
    /// on clocks.
    #[default]
    Confirm,
    /// A majority guarantees not to elect another leader for the duration of a lease, assuming that
    /// clocks run at the same rate. Restarted voters withhold their votes for that duration, even
    /// if they are later set to [`Self::Confirm`]. While any member does not withhold its vote, the
    /// leader confirms reads as in that mode.
    Lease,
}

impl ReadMode {
    /// The value used in configuration files.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Confirm => "confirm",
            Self::Lease => "lease",
        }
    }
}

/// An unknown read mode name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a read mode; use confirm or lease")]
pub struct UnknownReadMode(pub String);

impl std::str::FromStr for ReadMode {
    type Err = UnknownReadMode;

    fn from_str(text: &str) -> Result<Self, UnknownReadMode> {
        let modes = [Self::Confirm, Self::Lease];
        modes
            .into_iter()
            .find(|mode| mode.as_str() == text)
            .ok_or_else(|| UnknownReadMode(text.to_owned()))
    }
}

/// The storage device of the log: the local disk, unless a simulation replaces it.
#[derive(Clone, Default)]
pub struct Media {
    /// Creates the disk through which the log is written. `None` selects the local disk.
    pub log_disk: Option<Arc<dyn Fn() -> Box<dyn Disk> + Send + Sync>>,
}

/// The store to which applied state is written in the background. It is optional, because the log
/// and the snapshots contain everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Store {
    /// A sled database, which runs its own threads.
    #[default]
    Sled,
    /// No store: on startup the log is replayed from the newest snapshot.
    None,
}

impl Store {
    /// The value used in configuration files.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sled => "sled",
            Self::None => "none",
        }
    }
}

/// An unknown store name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a store; use sled or none")]
pub struct UnknownStore(pub String);

impl std::str::FromStr for Store {
    type Err = UnknownStore;

    fn from_str(text: &str) -> Result<Self, UnknownStore> {
        let stores = [Self::Sled, Self::None];
        stores
            .into_iter()
            .find(|store| store.as_str() == text)
            .ok_or_else(|| UnknownStore(text.to_owned()))
    }
}

impl fmt::Debug for Media {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let own_disk = self.log_disk.is_none();
        f.debug_struct("Media").field("own_disk", &own_disk).finish_non_exhaustive()
    }
}

/// The configuration of a Raft server.
#[derive(Debug, Clone)]
pub struct Config {
    /// The id of this server. Ids are never reused, even after a server is removed.
    pub server_id: ServerId,
    /// The cluster that the data directory and the peers must belong to.
    pub cluster_id: ClusterId,
    /// The addresses that this server advertises to its peers. `None` keeps those recorded in the
    /// membership.
    pub advertised: Option<Member>,
    /// Holds `log/`, `state/` and `snapshots/`; created when missing.
    pub data_dir: PathBuf,
    /// The election timeouts, which determine how fast a failed leader is replaced.
    pub profile: ElectionProfile,
    /// The method by which a leader verifies its leadership before serving a read.
    pub reads: ReadMode,
    /// The newest apply version that this server accepts. Setting it below this build's newest
    /// keeps the cluster compatible with older builds.
    pub apply_version_max: ApplyVersion,
    /// Log size limits and compaction thresholds.
    pub limits: Limits,
    /// The sinks for applied entries, such as the audit log.
    pub exporters: Vec<Arc<dyn Exporter>>,
    /// The store to which applied state is written, so that startup needs no replay.
    pub store: Store,
    /// The storage device of the log.
    pub media: Media,
}

impl Config {
    /// Creates a configuration with the default limits and election profile.
    #[must_use]
    pub fn new(server_id: ServerId, cluster_id: ClusterId, data_dir: PathBuf) -> Self {
        Self {
            server_id,
            cluster_id,
            advertised: None,
            data_dir,
            profile: ElectionProfile::default(),
            reads: ReadMode::default(),
            apply_version_max: ApplyVersion::NEWEST,
            limits: Limits::default(),
            exporters: Vec::new(),
            store: Store::default(),
            media: Media::default(),
        }
    }
}

/// Log size limits and compaction thresholds.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Size of one preallocated segment file of the log, in bytes.
    pub segment_bytes: u64,
    /// Encoded bytes of recent entries that are kept in memory for replication and apply.
    pub cache_bytes: usize,
    /// Log bytes after which a snapshot of a small state is taken. For a larger state the threshold
    /// is its size at the last snapshot, up to four times this value.
    pub snapshot_every_bytes: u64,
    /// Entries after which a snapshot is taken.
    pub snapshot_every_entries: u64,
    /// Time after which a snapshot is taken when anything was applied since the last.
    pub snapshot_every: Duration,
    /// Entries retained before the snapshot, so that a lagging server can catch up without a
    /// snapshot.
    pub keep_entries: u64,
    /// Bytes of entries retained before a small snapshot; for a larger one, half its size. The
    /// stricter of the entry and byte limits applies.
    pub keep_bytes: u64,
    /// Bytes of the data directory's file system reserved for votes and log markers. With less free
    /// space the server rejects writes.
    pub disk_reserve_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            segment_bytes: 16 << 20,
            cache_bytes: 16 << 20,
            snapshot_every_bytes: 64 << 20,
            snapshot_every_entries: 200_000,
            snapshot_every: Duration::from_secs(30 * 60),
            keep_entries: 100_000,
            keep_bytes: 32 << 20,
            disk_reserve_bytes: DISK_RESERVE_BYTES,
        }
    }
}
