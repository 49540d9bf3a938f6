//! What a node does for its pods besides running them: volumes, service account tokens, probes,
//! snapshots, builds and metrics, and the [`Sessions`] in which servers call for logs, exec and ports.
//!
//! The engine calls these services, and tells them about its pods through the [`SandboxIndex`]. They
//! must not know the engine, and reach pod networks only through [`PodNetworks`].

// Proving that the futures of image builds are `Send` exceeds the default limit.
#![recursion_limit = "256"]
#![warn(missing_docs)]

pub mod accounting;
mod activity;
mod builds;
mod config_error;
pub mod events;
mod file_access;
mod freezes;
pub mod intent;
mod memory;
pub mod metrics;
pub mod objects;
mod pod_state;
mod pod_storage;
pub mod probes;
pub mod pull_secrets;
mod records;
mod reverse_ports;
mod sandbox;
mod sandbox_index;
pub mod service_accounts;
mod session;
pub mod snapshots;
mod storage_snapshots;
mod streams;
pub mod volumes;

pub use self::{
    activity::{Activity, WakeState},
    builds::Builds,
    config_error::ConfigError,
    file_access::{FileAccess, FileRequest, FileResponder},
    memory::{MemoryManager, MemoryState},
    pod_state::volumes_dir,
    pod_storage::PodStorage,
    records::Records,
    sandbox::Sandbox,
    sandbox_index::{Residence, SandboxIndex, executions_kept},
    session::Sessions,
    storage_snapshots::StorageSnapshots,
    streams::network::PodNetworks,
};
