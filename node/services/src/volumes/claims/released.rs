//! Manages volumes that no claim uses: lists, restores and purges them for a server, and empties
//! the trash. The server has checked permissions.

use std::{collections::BTreeMap, io, time::Duration};

use boss_node_host::{
    disk::{Item, Owner, Scope, Store},
    volumes::{ClaimStore, Entry, Record, claim_uid},
};
use boss_proto::{
    disk::DataKind,
    ids::Uid,
    quantity::Bytes,
    streams::Volumes as Purpose,
    v1::{
        self, NodeVolumesQuery, PersistentVolumeClaim, ReleasedVolume,
        volumes_answer::Body as Response, volumes_start::Body as Request,
    },
};
use futures_util::future::BoxFuture;
use pbjson_types::Timestamp;

use super::{Error, NodeClaims, parse_claim};
use crate::streams::channels::{Closed, Output};

/// The bounds of the interval between checks for expired volumes. The interval is derived from the
/// retention period.
const EXPIRY_INTERVAL_MIN: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long a write that needs room waits for one purge, which must ask the servers.
const PURGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it waits for the release of claims. Without servers, caches must still make room soon.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

type Claims = BTreeMap<Uid, PersistentVolumeClaim>;

/// The reason why a request got no response, not even a refusal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error("this agent does not support the request: upgrade the agent")]
    UnknownRequest,
    #[error(transparent)]
    Closed(#[from] Closed),
}

impl NodeClaims {
    /// Serves one request from a server.
    pub(crate) async fn serve(
        self,
        start: v1::VolumesStart,
        output: Output<Purpose>,
    ) -> Result<(), ServeError> {
        let result = match start.body {
            Some(Request::List(query)) => self.list(&query).await,
            Some(Request::Restore(restore)) => self.restore(&restore).await.map(|()| Vec::new()),
            Some(Request::Purge(id)) => self.purge(&id).await.map(|()| Vec::new()),
            None => return Err(ServeError::UnknownRequest),
        };
        let responses = match result {
            Ok(volumes) => volumes.into_iter().map(Response::Volume).collect(),
            Err(error) => vec![Response::Refusal(error.to_string())],
        };
        for response in responses {
            output.send(&v1::VolumesAnswer { body: Some(response) }).await?;
        }
        Ok(())
    }

    /// Periodically purges the volumes whose retention in the trash has expired.
    pub(super) async fn purge_expired(&self) {
        let retention = self.trash_retention;
        if let Err(error) = self.with_store(ClaimStore::finish_purges).await {
            tracing::warn!(%error, "cannot finish removing purged volumes");
        }
        loop {
            tokio::time::sleep(retention.clamp(EXPIRY_INTERVAL_MIN, EXPIRY_INTERVAL_MAX)).await;
            let now = self.now();
            let is_expired =
                |entry: &Entry| expires_at(entry, retention).is_some_and(|expiry| expiry <= now);
            while self.purge_oldest("its retention has expired", is_expired).await {}
        }
    }

    /// Purges the oldest matching volume in the trash, and returns whether there was one.
    async fn purge_oldest(&self, reason: &str, is_eligible: impl Fn(&Entry) -> bool) -> bool {
        let purge = async {
            let mut entries = self.with_store(ClaimStore::entries).await?;
            entries.retain(|entry| entry.is_trashed && is_eligible(entry));
            if entries.is_empty() {
                return Ok::<_, Error>(false);
            }
            // After a restore of the registry, the claim of a trashed volume may exist again.
            let claims = self.claims().await?;
            entries.retain(|entry| !claims.contains_key(&entry.id));
            let oldest = entries.into_iter().min_by_key(|entry| entry.record.released_at);
            let Some(Entry { id, record, .. }) = oldest else { return Ok(false) };
            tracing::info!(volume = %id, namespace = record.namespace, claim = record.name, "purging a volume from the trash: {reason}");
            self.with_store(move |store| store.purge_trashed(&id)).await?;
            Ok(true)
        };
        purge.await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot empty the trash");
            false
        })
    }

    async fn list(&self, query: &NodeVolumesQuery) -> Result<Vec<ReleasedVolume>, Error> {
        let retention = self.trash_retention;
        let (mut entries, claims) = self.list_released().await?;
        let matches = |filter: &str, value: &str| filter.is_empty() || filter == value;
        entries.retain(|entry| {
            matches(&query.namespace, &entry.record.namespace)
                && matches(&query.id, entry.id.as_str())
        });
        let described = self.with_store(move |store| {
            let describe = |entry: Entry| {
                let expires_at =
                    expires_at(&entry, retention).filter(|_| !claims.contains_key(&entry.id));
                describe(Bytes(store.usage_bytes(&entry)), expires_at, entry)
            };
            Ok(entries.into_iter().map(describe).collect())
        });
        Ok(described.await?)
    }

    async fn restore(&self, restore: &v1::NodeVolumeRestore) -> Result<(), Error> {
        let (entry, mut claims) = self.find_unused(&restore.id).await?;
        let claim = claims.remove(&Uid::from(&*restore.claim_uid)).filter(|claim| {
            claim.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_none())
        });
        let claim = claim.ok_or(Error::Occupied)?;
        match self.with_store(move |store| store.restore(&entry, &claim)).await {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(Error::Occupied),
            restored => Ok(restored?),
        }
    }

    async fn purge(&self, id: &str) -> Result<(), Error> {
        let (Entry { id, is_trashed, .. }, _) = self.find_unused(id).await?;
        let purged =
            self.with_store(
                move |store| if is_trashed { store.purge_trashed(&id) } else { store.purge(&id) },
            );
        Ok(purged.await?)
    }

    /// Finds a released volume that no pod uses. After a restore of the registry, a pod may briefly
    /// outlive its claim.
    async fn find_unused(&self, id: &str) -> Result<(Entry, Claims), Error> {
        let (entries, claims) = self.list_released().await?;
        let entry = entries.into_iter().find(|entry| entry.id.as_str() == id);
        let entry = entry.ok_or_else(|| Error::InUse(id.to_owned()))?;
        let uid = entry.id.clone();
        if self.with_store(move |store| store.is_held(&uid)).await? {
            return Err(Error::InUse(id.to_owned()));
        }
        Ok((entry, claims))
    }

    /// Lists the released volumes. The disk is read before the registry, so that a directory
    /// created in between is not mistaken for an orphan.
    async fn list_released(&self) -> Result<(Vec<Entry>, Claims), Error> {
        let mut entries = self.with_store(ClaimStore::entries).await?;
        let claims = self.claims().await?;
        entries.retain(|entry| entry.is_trashed || !claims.contains_key(&entry.id));
        Ok((entries, claims))
    }

    async fn claims(&self) -> Result<Claims, Error> {
        let claims =
            self.client.list(&self.query()).await?.objects.into_iter().filter_map(parse_claim);
        Ok(claims.map(|claim| (claim_uid(&claim), claim)).collect())
    }
}

impl Store for NodeClaims {
    fn items(&self, scope: Scope) -> BoxFuture<'_, Vec<Item>> {
        let item = |entry: Entry| {
            let Record { namespace, namespace_uid, released_at, .. } = entry.record.clone();
            let owner = Owner { name: namespace, uid: namespace_uid };
            let store = self.volumes.claims();
            let paths = [store.path_of(&entry)];
            if !entry.is_trashed {
                let kind = released_at.map_or(DataKind::Claims, |_| DataKind::ReleasedVolumes);
                return Item::new(owner, kind, paths);
            }
            let claims = self.clone();
            let purge = async move {
                let purge =
                    claims.purge_oldest("the node needs the space", |other| other.id == entry.id);
                let _ = tokio::time::timeout(PURGE_TIMEOUT, Box::pin(purge)).await;
            };
            let released_s = released_at.unwrap_or(0).unsigned_abs();
            Item::new(owner, DataKind::Trash, paths).removable(released_s, purge)
        };
        Box::pin(async move {
            // A claim that has just moved away would reach the trash only with the next poll.
            if scope == Scope::Removable {
                let release = Box::pin(self.release_terminating());
                let _ = tokio::time::timeout(RELEASE_TIMEOUT, release).await;
            }
            let entries = self.with_store(ClaimStore::entries).await.unwrap_or_default();
            entries.into_iter().map(item).collect()
        })
    }
}

fn expires_at(entry: &Entry, retention: Duration) -> Option<i64> {
    let released_at = entry.record.released_at.filter(|_| entry.is_trashed)?;
    Some(released_at.saturating_add_unsigned(retention.as_secs()))
}

fn describe(size: Bytes, expires_at: Option<i64>, entry: Entry) -> ReleasedVolume {
    let Record { namespace, namespace_uid, name, labels, spec, released_at, .. } = entry.record;
    let state = match (entry.is_trashed, released_at) {
        (true, _) => "Trashed",
        (false, Some(_)) => "Retained",
        (false, None) => "Orphaned",
    };
    let timestamp = |seconds| Timestamp { seconds, nanos: 0 };
    ReleasedVolume {
        id: entry.id.to_string(),
        // The server fills this in.
        node_name: String::new(),
        state: state.to_owned(),
        namespace,
        namespace_uid,
        claim_name: name,
        claim_labels: labels,
        claim_spec: spec,
        size: size.to_string(),
        released_at: released_at.map(timestamp),
        expires_at: expires_at.map(timestamp),
    }
}
