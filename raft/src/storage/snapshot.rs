//! Snapshot files. Each holds one state, and is synced before anything relies on it.

mod directory;
mod file;
mod format;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod receive;

use std::io;

use boss_raft_state::ApplyVersion;

pub(crate) use self::directory::SnapshotDir;
pub(crate) use self::format::{read, read_any, read_meta, write};
pub(crate) use self::receive::{IncomingSnapshot, PartialTransfer};
pub use self::{
    file::SnapshotFile,
    receive::{SnapshotReceiver, Transfer},
};

/// The reason a file is not a valid snapshot of this cluster.
#[derive(Debug, thiserror::Error)]
pub enum BadSnapshot {
    /// The file is truncated, corrupt, or not a snapshot.
    #[error("the snapshot is damaged: {0}")]
    Damaged(String),
    /// The snapshot belongs to another cluster.
    #[error("the snapshot belongs to cluster {found}, but this server belongs to {expected}")]
    ForeignCluster {
        /// The cluster id in the file.
        found: String,
        /// This server's cluster id.
        expected: String,
    },
    /// The snapshot has the format of a newer build.
    #[error("the snapshot has format {found}, which this build does not support")]
    NewerFormat {
        /// The format of the file.
        found: u32,
    },
    /// The snapshot has a newer apply version than this build supports.
    #[error(
        "the snapshot has apply version {found}, but this build supports up to {}",
        ApplyVersion::NEWEST
    )]
    NewerApplyVersion {
        /// The apply version in the file.
        found: ApplyVersion,
    },
    /// A file system operation failed.
    #[error("failed to read the snapshot")]
    Io(#[from] io::Error),
}

impl From<super::meta::BadMeta> for BadSnapshot {
    fn from(error: super::meta::BadMeta) -> Self {
        use super::meta::BadMeta;
        match error {
            BadMeta::Unreadable(problem) => Self::Damaged(problem),
            BadMeta::ForeignCluster { found, expected } => {
                Self::ForeignCluster { found, expected: expected.to_string() }
            }
            BadMeta::NewerFormat { found } => Self::NewerFormat { found },
            BadMeta::NewerApplyVersion { found } => Self::NewerApplyVersion { found },
        }
    }
}

impl From<boss_raft_state::rows::BadRows> for BadSnapshot {
    fn from(error: boss_raft_state::rows::BadRows) -> Self {
        Self::Damaged(error.to_string())
    }
}

/// Reads the header of the state in a snapshot.
pub(crate) fn describe(
    path: &std::path::Path,
    cluster_id: &boss_proto::ids::ClusterId,
) -> Result<boss_raft_state::rows::Header, BadSnapshot> {
    Ok(read_meta(path, cluster_id)?.header()?.clone())
}

#[cfg(test)]
mod tests;
