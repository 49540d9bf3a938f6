//! A cluster's S3-compatible bucket: backups of the registry, and the data of snapshots. Used by
//! servers, and by `bossctl` to fetch a backup. Everything is stored under the cluster's id:
//!
//! | Path | Content |
//! |---|---|
//! | `backups/NAME/` | a backup's encrypted parts, and its `manifest`, which is written last |
//! | `namespaces/NAMESPACE/objects/NAME` | encrypted data; a name is never used twice |
//! | `namespaces/NAMESPACE/references/UID` | the names of the objects that a snapshot needs |
//! | `incarnations/N`, `orphans/N` | the registry that owns the bucket, and the snapshots that it did not know |
//! | `restores/REVISION-N` | empty: the order in which restored registries have adopted the bucket |
//! | `probes/ID` | written by each server to check its access |

pub mod backups;
mod client;
mod credentials;
mod error;
mod ownership;
pub mod parts;
mod repository;
mod settings;
mod signing;
mod transport;

pub use self::{
    client::{Bucket, Outage},
    error::Error,
    ownership::Owner,
    repository::Repository,
    settings::Settings,
};
