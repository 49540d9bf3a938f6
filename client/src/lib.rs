//! The Rust SDK for Boss: one client for a whole cluster, with failover between its servers.

mod account_folder;
mod accounting;
mod api;
mod attach;
mod bidi_stream;
mod budget;
pub mod build;
mod call;
mod callers;
mod certificates;
mod client;
mod cluster;
mod config;
mod copy;
mod credential_errors;
mod credentials;
mod discovery;
pub mod drain;
mod error;
mod error_info;
mod exec;
mod history;
mod images;
mod in_process;
mod incarnations;
mod informer;
mod input;
mod last_revision;
mod lease;
mod lifecycle;
mod members;
mod pages;
mod placement;
pub mod platform;
mod port_forward;
mod profiles;
pub mod proxy;
pub mod reverse;
pub mod rollout;
pub mod sandbox;
mod selected;
mod servers;
mod session;
pub mod signal;
mod snapshots;
mod storage_snapshots;
mod tokens;
#[doc(hidden)]
pub mod tunnel;
mod volumes;
pub mod watch;
mod write_stream;
mod writes;

pub use account_folder::{ACCOUNT_FOLDER_VARIABLE, AccountFolder, ClusterInfo};
pub use api::{Api, List};
pub use attach::Attached;
pub use callers::{Caller, Warnings};
pub use client::{Client, DeleteOptions, Deleted, Objects, Query, Read};
pub use config::{Config, Credentials, Deadlines, Endpoint, OnWarning, Source};
pub use copy::{Copy, CopyInput};
pub use error::{Detail, Error};
pub use error_info::with_error_info;
pub use exec::Exec;
pub use images::Pull;
pub use in_process::{InProcess, LocalRevision};
pub use informer::Informer;
pub use input::{Input as AttachInput, Input as ExecInput};
pub use lease::{HeldLease, LeaseOptions};
pub use pages::{Page, PageOptions};
pub use port_forward::{PortInput, PortOutput};
pub use sandbox::Sandbox;
pub use selected::{Selected, excludes_only_blank};
pub use servers::Connection;
pub use session::Session;
pub use watch::Watch;
pub use write_stream::{PendingWrite, WriteStream, WriteStreamOptions};
pub use writes::{CollectionOptions, PatchOptions, Subresource, WriteOptions};

/// The former name of [`ClusterInfo`].
#[deprecated(since = "0.4.0", note = "renamed to `ClusterInfo`")]
pub type Surroundings = ClusterInfo;

/// The former name of [`excludes_only_blank`].
#[deprecated(since = "0.4.0", note = "renamed to `excludes_only_blank`")]
#[must_use]
pub fn leaves_out_blank(selector: &str) -> bool {
    excludes_only_blank(selector)
}
