//! The metadata of the state store and of each snapshot: the cluster, the last applied entry and
//! the membership.

use std::sync::Arc;

use boss_proto::{ids::ClusterId, raft::v1};
use boss_raft_state::{ApplyVersion, Registry, rows};
use prost::Message;

use crate::{
    codec,
    types::{LogId, SnapshotMeta, StoredMembership},
};

/// The format of rows and metadata, in the store and in snapshots. Raise it with every change that
/// older builds cannot read.
pub(super) const FORMAT: u32 = rows::FORMAT;

/// The metadata of a stored state.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Meta {
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    #[prost(string, tag = "2")]
    pub(crate) cluster_id: String,
    #[prost(message, optional, tag = "3")]
    log_id: Option<v1::LogId>,
    #[prost(message, optional, tag = "4")]
    membership: Option<v1::StoredMembership>,
    #[prost(message, optional, tag = "5")]
    header: Option<rows::Header>,
}

/// The reason the metadata cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadMeta {
    #[error("invalid metadata: {0}")]
    Unreadable(String),
    #[error("the state belongs to cluster {found}, but this server belongs to {expected}")]
    ForeignCluster { found: String, expected: ClusterId },
    #[error("the state has format {found}, but this build supports up to {FORMAT}")]
    NewerFormat { found: u32 },
    #[error(
        "the state has apply version {found}, but this build supports up to {}",
        ApplyVersion::NEWEST
    )]
    NewerApplyVersion { found: ApplyVersion },
}

impl Meta {
    pub(super) fn new(
        cluster_id: &ClusterId,
        position: &AppliedPosition,
        registry: &Registry,
    ) -> Self {
        Self {
            format: rows::format(registry),
            cluster_id: cluster_id.to_string(),
            log_id: position.log_id.as_ref().map(codec::log_id_to_proto),
            membership: Some(codec::stored_membership_to_proto(&position.membership)),
            header: Some(rows::header(registry)),
        }
    }

    /// Reads the metadata and checks that this server may use the state. `format` gives the row
    /// format; fields that an older format lacks have their initial values.
    pub(super) fn read(bytes: &[u8], cluster_id: &ClusterId) -> Result<Self, BadMeta> {
        let meta = Self::read_any(bytes)?;
        if meta.cluster_id != cluster_id.as_str() {
            return Err(BadMeta::ForeignCluster {
                found: meta.cluster_id,
                expected: cluster_id.clone(),
            });
        }
        Ok(meta)
    }

    /// Like `read`, but accepts any cluster.
    pub(super) fn read_any(bytes: &[u8]) -> Result<Self, BadMeta> {
        let meta = Self::decode(bytes).map_err(|error| BadMeta::Unreadable(error.to_string()))?;
        match meta.format {
            0 => Err(BadMeta::Unreadable("the format number is missing".to_owned())),
            format if format < rows::OLDEST_FORMAT => {
                Err(BadMeta::Unreadable(format!("format {format} predates the first release")))
            }
            format if format > FORMAT => Err(BadMeta::NewerFormat { found: format }),
            _ => {
                meta.check_apply_version()?;
                Ok(meta)
            }
        }
    }

    /// Rejects a state with an apply version that this build does not know, because it could not
    /// continue from it.
    fn check_apply_version(&self) -> Result<(), BadMeta> {
        let found = ApplyVersion::from_number(
            self.header.as_ref().map_or(0, |header| header.apply_version),
        );
        if found > ApplyVersion::NEWEST {
            Err(BadMeta::NewerApplyVersion { found })
        } else {
            Ok(())
        }
    }

    pub(super) fn position(&self) -> Result<AppliedPosition, BadMeta> {
        let membership = self.membership.clone().unwrap_or_default();
        let membership = codec::stored_membership_from_proto(membership)
            .map_err(|error| BadMeta::Unreadable(error.to_string()))?;
        Ok(AppliedPosition {
            log_id: self.log_id.map(codec::log_id_from_proto),
            membership: Arc::new(membership),
        })
    }

    /// Replaces the hash with one that no real state has.
    #[cfg(test)]
    pub(super) fn corrupt_hash(&mut self) {
        if let Some(header) = &mut self.header {
            header.hash = vec![7; 16];
        }
    }

    pub(crate) fn header(&self) -> Result<&rows::Header, BadMeta> {
        self.header.as_ref().ok_or_else(|| BadMeta::Unreadable("the header is missing".to_owned()))
    }
}

/// The log position of a state, with its membership.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct AppliedPosition {
    /// Last entry applied.
    pub(crate) log_id: Option<LogId>,
    /// The last applied membership. It is shared, because each batch of entries clones the
    /// position.
    pub(crate) membership: Arc<StoredMembership>,
}

impl AppliedPosition {
    pub(super) fn snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.log_id,
            last_membership: StoredMembership::clone(&self.membership),
        }
    }
}
