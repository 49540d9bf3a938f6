//! Errors that keep a container from getting its environment variables or volumes. Messages name
//! objects and keys, never a value.

use std::{io, path::PathBuf};

use boss_node_host::volumes::{self, UnknownType};
use boss_proto::{key::Key, kind::Kind, limits::SANDBOX_VALUES_BYTES_MAX};

use super::volumes::claims;
use crate::service_accounts;

/// The reason why a container cannot start yet. Its status shows the message.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ConfigError {
    #[error("cannot read {key}: {source}")]
    Unreadable { key: Key, source: Box<boss_client::Error> },
    #[error("{kind} {name} does not exist: create it, and the pod starts automatically")]
    NoObject { kind: Kind, name: String },
    #[error("{kind} {name} has no key {key:?}: add it, and the pod starts automatically")]
    NoKey { kind: Kind, name: String, key: String },
    #[error("key {key:?} of {kind} {name} is not text, so it cannot be an environment variable")]
    NotText { kind: Kind, name: String, key: String },
    #[error(
        "the container's configuration values total {0} bytes, the limit is {SANDBOX_VALUES_BYTES_MAX}: select individual keys"
    )]
    TooLarge(usize),
    #[error("cannot configure the node's proxy: {0}")]
    Proxy(String),

    #[error("a token requires a service account: set spec.serviceAccountName")]
    NoServiceAccount,
    #[error("no token for ServiceAccount {name}: {source}")]
    NoToken { name: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error(transparent)]
    ServiceAccount(#[from] service_accounts::Error),

    #[error("volume {name:?}: {source}")]
    Volume { name: String, source: Box<ConfigError> },
    #[error("the pod has no volume {0:?}")]
    NoVolume(String),
    #[error("this node does not support the volume type")]
    UnsupportedVolume,
    #[error("its {0} has not been fetched yet")]
    NotFetched(&'static str),
    #[error(transparent)]
    Claim(#[from] claims::Error),
    #[error(transparent)]
    HostPathType(#[from] UnknownType),
    #[error("sizeLimit: {0}")]
    SizeLimit(String),
    #[error("{0}")]
    DownwardApi(String),
    #[error("path conflict: {} cannot be both a file and a parent directory of {}: change one of the paths", .file.display(), .below.display())]
    PathConflict { file: PathBuf, below: PathBuf },
    #[error("volume {volume:?}: subPathExpr {expression:?} {problem}")]
    SubPathExpr { volume: String, expression: String, problem: String },
    #[error("subPath {} not found in volume {volume:?}, which has {}", .path.display(), .entries.join(", "))]
    NoSubPath { volume: String, path: PathBuf, entries: Vec<String> },

    #[error("volume {name:?}: {source}")]
    SetUpVolume { name: String, source: volumes::Error },
    #[error(transparent)]
    WriteVolume(io::Error),
    #[error("cannot create the mount point {}: {source}", .target.display())]
    MountPoint { target: PathBuf, source: io::Error },
    #[error("cannot write to the node's state directory: {0}")]
    StateDirectory(io::Error),
}
