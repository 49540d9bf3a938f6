//! Raft consensus: replicates commands, applies them with [`boss_raft_state`], and stores the result
//! in a write-ahead log and sled. This is the only crate that depends on openraft or sled.

#![allow(
    unexpected_cfgs,
    reason = "fuzzers are built with cfg(fuzzing), which Cargo does not know"
)]

pub mod handle;
pub mod reads;
pub mod watch;

pub mod storage;

pub mod backup;
pub mod config;
pub mod types;

mod clocks;
mod compaction;
pub mod disk;
mod failpoints;
#[cfg(any(test, fuzzing))]
pub mod fuzz;

mod export;

pub mod codec;
pub mod log;
pub mod network;
#[cfg(test)]
#[path = "../state/tests/fixtures/cluster.rs"]
#[expect(dead_code, reason = "only the tests of the state machine use every fixture")]
mod testing;

use boss_base::metric_definitions::raft as metric_definitions;

pub use config::{Config, ElectionProfile, ReadMode};
pub use export::{AppliedChanges, Exporter, LoggedCommand};
pub use handle::{
    ChangeError, DiskStatus, Handle, HashCheck, Health, InitializeError, Leadership, MemberHash,
    MemberRefresh, OpenSnapshot, ProposeError, Role, SnapshotError, StartError, Status,
    TransferError, Verdict, start,
};
pub use network::{
    DialError, PeerDialer, PeerId, PeerIdentity, PeerService, REVOKED_HEADER, RevocationReport,
    server_uri,
};
pub use reads::ReadError;
pub use types::Member;
pub use watch::{WatchError, Watcher};
