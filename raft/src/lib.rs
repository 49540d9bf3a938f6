//! Raft consensus and the replicated registry: applies commands and returns their outcomes, on top
//! of a write-ahead log and sled. This is the only crate that depends on openraft or sled.

#![allow(
    unexpected_cfgs,
    reason = "fuzzers are built with cfg(fuzzing), which Cargo does not know"
)]

pub mod handle;
pub mod reads;
pub mod watch;

pub mod state;
pub mod storage;

pub mod backup;
pub mod config;
pub mod types;

mod bugs;
mod clocks;
mod compaction;
pub mod disk;
mod failpoints;
#[cfg(any(test, fuzzing))]
pub mod fuzz;

mod export;

pub mod codec;
pub mod log;
#[cfg(test)]
mod model;
pub mod network;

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
pub use state::{ApplyVersion, WatchFilter};
pub use types::Member;
pub use watch::{WatchError, Watcher};
