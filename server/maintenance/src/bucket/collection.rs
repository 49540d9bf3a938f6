//! Deletes the objects that no snapshot needs, namespace by namespace, without stopping writers:
//!
//! 1. List the objects, and then note the snapshots in the registry, and which are being written.
//! 2. Wait until those writers have finished, so that their references are complete.
//! 3. Delete the listed objects that no noted or retained snapshot references.
//!
//! A later snapshot is safe: its new objects have new names, and it reuses objects only through a
//! snapshot that still existed after step 1.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use boss_bucket::{Error, Repository};
use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    storage_snapshots::{Location, Phase, target_node},
    v1::{PodSnapshot, StorageSnapshot},
};
use boss_raft_state::{Record, View};
use boss_server_controller::{Leader, Write};
use boss_server_registry::bucket::{Storage, snapshot_uids};

/// Collects the bucket's garbage during one term.
pub(super) struct Collector {
    leader: Leader,
    storage: Storage,
    /// The namespaces that are in step 2.
    waiting: BTreeMap<String, Mark>,
}

/// The result of step 1 for one namespace.
#[derive(Default)]
struct Mark {
    objects: BTreeSet<String>,
    /// The snapshots that had references in the bucket.
    listed_snapshots: BTreeSet<String>,
    /// The snapshots in the registry.
    known: BTreeSet<String>,
    /// The pod snapshots that were in the bucket before the listing.
    pod_snapshots: Vec<Arc<Record>>,
    /// The StorageSnapshots that were complete, and so must have references.
    complete: Vec<String>,
    pending: Vec<(Key, String)>,
    uploads: Vec<Weak<str>>,
}

impl Collector {
    pub(super) fn new(leader: Leader, storage: Storage) -> Self {
        Self { leader, storage, waiting: BTreeMap::new() }
    }

    /// Finishes the namespaces whose writers are done. With `start`, also begins all others.
    pub(super) async fn run(&mut self, start: bool) -> Result<(), Error> {
        let view = self.leader.view();
        let mut namespaces: BTreeSet<String> = (self.waiting.iter())
            .filter(|(_, mark)| !mark.has_writers(&view))
            .map(|(namespace, _)| namespace.clone())
            .collect();
        if !start && namespaces.is_empty() {
            return Ok(());
        }
        // After a failure, the next collection starts over.
        let mut waiting = std::mem::take(&mut self.waiting);
        let _maintenance = self.storage.lock_maintenance().await;
        self.storage.adopt(&view).await?;
        let bucket = self.storage.bucket()?;
        if start {
            namespaces.extend(bucket.namespaces().await?);
            namespaces.extend(in_bucket(&view, None).map(|record| record.key.namespace.clone()));
        }
        drop(view);
        let retained = bucket.retained_snapshots().await?;
        for namespace in namespaces {
            let repository = bucket.namespace(&namespace);
            let mark = match waiting.remove(&namespace) {
                Some(mark) => mark,
                None => self.mark(&repository, &namespace).await?,
            };
            if mark.has_writers(&self.leader.view()) {
                waiting.insert(namespace, mark);
                continue;
            }
            match self.sweep(&repository, &namespace, mark, &retained).await {
                Err(error) if error.is_data_loss() => {
                    tracing::warn!(namespace, %error, "cannot collect a namespace's garbage");
                }
                result => result?,
            }
        }
        self.waiting = waiting;
        Ok(())
    }

    async fn mark(&self, repository: &Repository, namespace: &str) -> Result<Mark, Error> {
        let pod_snapshots = in_bucket(&self.leader.view(), Some(namespace)).cloned().collect();
        let objects = repository.list().await?;
        let listed_snapshots = repository.snapshots().await?;
        // A deposed leader's view would lack the snapshots that have written these objects.
        self.leader.barrier().await.map_err(|error| Error::Other(error.to_string()))?;
        let view = self.leader.view();
        let mut mark = Mark {
            objects,
            listed_snapshots,
            known: snapshot_uids(&view, Some(namespace)),
            pod_snapshots,
            uploads: self.storage.uploads(namespace),
            ..Mark::default()
        };
        for record in view.list(Kind::StorageSnapshot, Some(namespace)) {
            let uid = record.metadata().uid.clone();
            match phase_in_bucket(record) {
                Some(Phase::Pending) => mark.pending.push((record.key.clone(), uid)),
                Some(Phase::Ready) => mark.complete.push(uid),
                Some(Phase::Failed | Phase::Lost) | None => {}
            }
        }
        Ok(mark)
    }

    async fn sweep(
        &self,
        repository: &Repository,
        namespace: &str,
        mark: Mark,
        retained: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let is_needed = |uid: &String| mark.known.contains(uid) || retained.contains(uid);
        let mut garbage = mark.objects.clone();
        let mut intact = BTreeSet::new();
        let stored = repository.snapshots().await?;
        for uid in &stored {
            if is_needed(uid) {
                let names = repository.references(uid).await?;
                if names.iter().all(|name| mark.objects.contains(name)) {
                    intact.insert(uid.clone());
                }
                for name in &names {
                    garbage.remove(name);
                }
            }
        }
        self.report_damaged(&mark.pod_snapshots, &intact).await?;
        if let Some(uid) = mark.complete.iter().find(|uid| !stored.contains(*uid)) {
            tracing::warn!(
                namespace,
                uid,
                "the bucket has lost the references of a StorageSnapshot; the namespace is not collected until that snapshot is deleted"
            );
            return Ok(());
        }
        let snapshots: Vec<_> =
            mark.listed_snapshots.iter().filter(|uid| !is_needed(uid)).cloned().collect();
        if !garbage.is_empty() {
            tracing::info!(namespace, objects = garbage.len(), "deleting garbage from the bucket");
        }
        repository.delete(snapshots, garbage.into_iter().collect()).await
    }

    /// Clears `inBucket` of the pod snapshots that lack an object, so that they are uploaded again.
    async fn report_damaged(
        &self,
        records: &[Arc<Record>],
        intact: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let mut writes = Vec::new();
        for record in records.iter().filter(|record| !intact.contains(&record.metadata().uid)) {
            let Some(mut snapshot) = PodSnapshot::from_object(&record.object).cloned() else {
                continue;
            };
            tracing::warn!(snapshot = %record.key, "the bucket has lost an object of a snapshot");
            snapshot.status.get_or_insert_default().in_bucket = false;
            writes.push(Write::status(record, snapshot));
        }
        self.leader.write(writes).await.map(drop).map_err(|error| Error::Other(error.to_string()))
    }
}

impl Mark {
    fn has_writers(&self, view: &View) -> bool {
        let is_pending = |(key, uid): &(Key, String)| {
            view.get(key).is_some_and(|record| {
                record.has_uid(uid) && phase_in_bucket(record) == Some(Phase::Pending)
            })
        };
        self.pending.iter().any(is_pending)
            || self.uploads.iter().any(|upload| upload.strong_count() > 0)
    }
}

/// Returns the phase of a StorageSnapshot whose location is the bucket.
pub(super) fn phase_in_bucket(record: &Record) -> Option<Phase> {
    let snapshot = StorageSnapshot::from_object(&record.object)?;
    (Location::of(snapshot) == Location::Bucket && target_node(snapshot).is_none())
        .then(|| Phase::of(snapshot))
}

/// Lists the pod snapshots that have a copy in the bucket.
pub(super) fn in_bucket<'v>(
    view: &'v View,
    namespace: Option<&'v str>,
) -> impl Iterator<Item = &'v Arc<Record>> {
    view.list(Kind::PodSnapshot, namespace).filter(|record| {
        let snapshot = PodSnapshot::from_object(&record.object);
        snapshot
            .and_then(|snapshot| snapshot.status.as_ref())
            .is_some_and(|status| status.in_bucket)
    })
}
