//! Creates the scratch namespaces of a run, and deletes them afterwards.

use std::{io, time::Duration};

use boss_client::{Client, DeleteOptions, Error, Query};
use boss_proto::{ids::Revision, kind::Kind, object::Resource, v1};
use tokio::time::sleep;

use super::Target;
use crate::{
    records::{namespace, record},
    workload::pairs,
};

/// The age at which a namespace counts as left over from a killed run. Runs are far shorter.
const LEFTOVER_AGE: Duration = Duration::from_secs(60 * 60);
/// How often to poll a terminating namespace.
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The reason why a run could not start or be recorded.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// No server was given.
    #[error("no server to verify")]
    NoServer,
    /// The cluster rejected the scratch namespaces.
    #[error("cannot create the scratch namespaces: {0}")]
    Refused(#[from] Error),
    /// The cluster rejected the initial objects.
    #[error("cannot create the initial objects: {0}")]
    NotPrepared(String),
    /// The history file could not be written.
    #[error("failed to write the history: {0}")]
    History(io::Error),
}

/// The namespaces that a run uses exclusively.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scratch {
    /// The namespace of the registers.
    pub registers: String,
    /// The namespace of the set.
    pub members: String,
    /// The namespace of the pairs.
    pub pairs: String,
}

impl Scratch {
    /// Returns namespace names with this prefix.
    #[must_use]
    pub fn with_prefix(prefix: &str) -> Self {
        let name = |suffix: &str| format!("{prefix}-{suffix}");
        Self { registers: name("registers"), members: name("set"), pairs: name("pairs") }
    }

    /// Returns all names.
    #[must_use]
    pub fn names(&self) -> [&str; 3] {
        [&self.registers, &self.members, &self.pairs]
    }

    /// Creates the namespaces and initial objects, and returns the revision from which to watch.
    pub(super) async fn prepare(&self, target: &Target) -> Result<Revision, RunError> {
        let (Some(client), Some(api)) = (target.clients.first(), target.servers.first()) else {
            return Err(RunError::NoServer);
        };
        let namespaces = client.api::<v1::Namespace>("");
        for name in self.names() {
            namespaces.create(namespace(name)).await?;
        }
        // Use the retrying client, so that an election does not prevent the start.
        let refused = |error: Error| RunError::NotPrepared(error.to_string());
        pairs::prepare(client, &self.pairs).await.map_err(refused)?;
        let first = record(&self.registers, "start-of-the-run", "x").into_object();
        let first = client.create(first).await.map_err(refused)?;
        // Observe a revision first: a registry with a long history rejects request IDs that carry
        // revision 0.
        api.who_am_i().await.map_err(|status| RunError::NotPrepared(status.to_string()))?;
        Ok(Revision(first.metadata().map_or(0, |metadata| metadata.resource_version)))
    }

    /// Deletes old namespaces with this prefix, which killed runs have left behind. Errors are
    /// ignored.
    pub async fn remove_leftovers(client: &Client, prefix: &str, now_ms: u64) {
        let Ok(list) = client.list(&Query::all(Kind::Namespace)).await else { return };
        let namespaces = client.api::<v1::Namespace>("");
        for metadata in list.objects.iter().filter_map(v1::Object::metadata) {
            let created = metadata.creation_timestamp.map_or(i64::MAX, |time| time.seconds);
            let is_old =
                u64::try_from(created).unwrap_or(u64::MAX).saturating_add(LEFTOVER_AGE.as_secs())
                    < now_ms / 1_000;
            if is_old && metadata.name.starts_with(prefix) {
                drop(namespaces.delete(&metadata.name, &DeleteOptions::default()).await);
            }
        }
    }

    /// Deletes the namespaces and waits for each to disappear. Returns the name and the reason for
    /// each one that still exists after the timeout.
    pub async fn remove(&self, client: &Client, timeout: Duration) -> Vec<(String, String)> {
        let namespaces = client.api::<v1::Namespace>("");
        let mut remaining = Vec::new();
        for name in self.names() {
            let deleting = async {
                let mut result = namespaces.delete(name, &DeleteOptions::default()).await.map(drop);
                while result.is_ok() {
                    sleep(DELETION_POLL_INTERVAL).await;
                    result = namespaces.get(name).await.map(drop);
                }
                result
            };
            match tokio::time::timeout(timeout, deleting).await {
                Ok(Err(Error::NotFound(_))) => {}
                Ok(Err(error)) => remaining.push((name.to_owned(), error.to_string())),
                Ok(Ok(())) | Err(_) => remaining
                    .push((name.to_owned(), "the namespace is still terminating".to_owned())),
            }
        }
        remaining
    }
}
