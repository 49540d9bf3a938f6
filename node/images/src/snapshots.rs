//! The snapshots on this node. Each is a nameless image that can only be found by the uid of its
//! object, and that is removed only with the servers' consent. Its record lists its layers
//! and then its files.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
};

use boss_proto::{snapshots, v1};

use super::{
    Digest, Error, ImageGuard, Images,
    blobs::LocatedBlob,
    digest,
    index::{Access, JOURNAL, Record, Snapshot, Source},
};

/// A copy that is not assigned to this node is removed after being unused for this many seconds.
const UNASSIGNED_IDLE_S: u64 = 600;

/// The files of a snapshot that only its provider can read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedState {
    /// The provider that created the files.
    pub provider: String,
    /// The provider version that was passed to
    /// [`Capture::set_requirements`](super::Capture::set_requirements).
    pub(crate) version: String,
    /// The CPU features that the files require.
    pub cpu_features: Vec<String>,
    /// The files, by name.
    pub files: BTreeMap<String, StoredFile>,
}

/// A file in the store. It is shared by all sandboxes that use it, and must never be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredFile {
    /// The digest of the file's contents.
    pub(crate) digest: Digest,
    /// The path of the file.
    pub path: PathBuf,
}

impl SavedState {
    /// Checks that a provider of this version can restore the files on a CPU with these features.
    pub fn check(&self, version: &str, cpu_features: &[String]) -> Result<(), Error> {
        let hint = "run it on a node like the source's, with nodeSelector, or take a new snapshot";
        if self.version != version {
            let provider = &self.provider;
            let saved = &self.version;
            return Err(Error::Snapshot(format!(
                "the snapshot was taken by provider {provider} {saved}, and this node has {version}: {hint}"
            )));
        }
        let missing = self.cpu_features.iter().filter(|feature| !cpu_features.contains(feature));
        let missing: Vec<&str> = missing.map(String::as_str).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(Error::Snapshot(format!(
            "the snapshot needs CPU features that this node lacks ({}): {hint}",
            missing.join(", ")
        )))
    }
}

impl Images {
    /// The snapshot of this uid, if all its blobs are intact.
    pub fn snapshot(&self, uid: &str) -> Option<(ImageGuard, v1::ImageContent)> {
        let digest = snapshot_digest(uid);
        let guard = self.hold(&digest)?;
        let record = self.index().get(&digest).cloned()?;
        let is_intact = self.is_intact(&record);
        Some((guard, record.snapshot.filter(|_| is_intact)?.content))
    }

    /// The uids of the snapshots that no sandbox uses, and of the orphans.
    pub fn snapshot_uids_to_review(&self) -> Vec<String> {
        self.index()
            .all()
            .filter(|record| {
                !self.uses().is_in_use(&record.digest) || record.orphan_name().is_some()
            })
            .filter_map(|record| Some(record.snapshot.as_ref()?.uid.clone()))
            .collect()
    }

    /// The uids of the snapshots that have all their blobs.
    pub async fn intact_snapshot_uids(&self) -> Result<Vec<String>, Error> {
        let store = self.clone();
        let list = move || {
            let snapshots: Vec<Record> =
                store.index().all().filter(|record| record.snapshot.is_some()).cloned().collect();
            let intact = snapshots
                .into_iter()
                .filter(|record| record.lazy.is_none() && store.is_intact(record));
            Ok(intact.filter_map(|record| Some(record.snapshot?.uid)).collect())
        };
        self.run_blocking("snapshot-list", list).await
    }

    /// Reads the snapshots back, and returns those that are intact. Shared blobs are read once.
    pub async fn verify_snapshots(&self, uids: Vec<String>) -> Result<Vec<String>, Error> {
        let store = self.clone();
        let verify = move || {
            let mut verified = BTreeSet::new();
            let mut intact = Vec::new();
            for uid in uids {
                let Some(record) = store.index().get(&snapshot_digest(&uid)).cloned() else {
                    continue;
                };
                for name in record.layers.iter().filter(|name| verified.insert((*name).clone())) {
                    let used = store.uses().acquire([name.clone()]);
                    let Some(archive) = store.layers().archive(name) else { continue };
                    let blob = LocatedBlob { name: name.clone(), archive, _used: used };
                    // A damaged blob is marked, and only an error of the node ends the verification.
                    if let Err(error @ Error::Io { .. }) =
                        store.write_verified(&blob, &mut io::sink())
                    {
                        return Err(error);
                    }
                }
                intact.extend(store.is_intact(&record).then_some(uid));
            }
            Ok(intact)
        };
        self.run_blocking("snapshot-verify", verify).await
    }

    /// Removes the snapshots that the servers no longer need on this node, unless a sandbox uses
    /// them.
    pub async fn remove_snapshots(&self, review: v1::SnapshotReview) -> Result<(), Error> {
        let now_s = self.now_s();
        let is_removable = move |record: &Record| {
            let is_idle = now_s.saturating_sub(record.last_used_s) > UNASSIGNED_IDLE_S;
            record.snapshot.as_ref().is_some_and(|Snapshot { uid, is_orphan, .. }| {
                !is_orphan
                    && (review.deleted.contains(uid)
                        || (is_idle && review.unassigned.contains(uid)))
            })
        };
        let unused = self.list_unused(&is_removable);
        if unused.is_empty() {
            return Ok(());
        }
        let store = self.clone();
        let remove = move || store.remove_where(&unused, is_removable).map(drop);
        self.run_blocking("snapshot-remove", remove).await
    }

    /// Refuses a snapshot whose sparse files do not fit on the disk when their holes are filled.
    pub async fn reserve_for_holes(&self, image: &Digest) -> Result<(), Error> {
        let snapshot = self.index().get(image).filter(|record| record.snapshot.is_some()).cloned();
        let layers = snapshot.iter().flat_map(Record::rootfs_layers);
        let bytes =
            layers.map(|layer| self.layers().hole_bytes(layer)).fold(0, u64::saturating_add);
        if bytes == 0 {
            return Ok(());
        }
        match self.make_room(bytes).await {
            Err(Error::DiskFull(_)) => Err(Error::Snapshot(format!(
                "this provider would expand the snapshot's sparse files by {bytes} bytes, which exceeds the node's free disk space: run it as a container"
            ))),
            reserved => reserved,
        }
    }

    /// Returns once everything in the store would survive a power cut.
    pub async fn sync(&self) -> Result<(), Error> {
        let store = self.clone();
        let sync = move || {
            let dir = &store.settings().dir;
            store
                .layers()
                .sync()
                .and_then(|()| boss_node_host::fsync::sync_tree(&dir.join(JOURNAL)))
                .map_err(Error::io("sync", dir))
        };
        self.run_blocking("snapshot-sync", sync).await
    }

    /// Records a snapshot. `blobs` are its layers and then its files. Blocks.
    pub(super) fn put_snapshot(
        &self,
        uid: &str,
        content: &v1::ImageContent,
        blobs: &[LocatedBlob],
    ) -> Result<(), Error> {
        let record = self.snapshot_record(uid, content, blobs)?;
        let mut index = self.index();
        index.put(record);
        index.save()
    }

    /// Records the result of a build step, which need not survive a power cut.
    pub(super) fn put_build_step(
        &self,
        uid: &str,
        content: &v1::ImageContent,
        blobs: &[LocatedBlob],
    ) -> Result<(), Error> {
        let record = self.snapshot_record(uid, content, blobs)?;
        self.index().append(record)
    }

    fn snapshot_record(
        &self,
        uid: &str,
        content: &v1::ImageContent,
        blobs: &[LocatedBlob],
    ) -> Result<Record, Error> {
        let snapshot = Snapshot { uid: uid.to_owned(), content: content.clone(), is_orphan: false };
        Ok(Record {
            snapshot: Some(snapshot),
            ..self.new_record(snapshot_digest(uid), content, blobs)?
        })
    }

    /// A record without names.
    pub(super) fn new_record(
        &self,
        digest: Digest,
        content: &v1::ImageContent,
        blobs: &[LocatedBlob],
    ) -> Result<Record, Error> {
        let config = serde_json::from_str(&content.config);
        Ok(Record {
            digest,
            names: Default::default(),
            config: config.map_err(|error| Error::malformed("the configuration", error))?,
            layers: blobs.iter().map(|blob| blob.name.clone()).collect(),
            size_bytes: content.layers.iter().map(snapshots::blob_bytes).sum(),
            last_used_s: self.now_s(),
            access: Access::Public,
            source: Source::Import,
            verified: Default::default(),
            snapshot: None,
            lazy: None,
        })
    }

    /// The files of a snapshot that has any.
    pub(super) fn saved_state(&self, record: &Record) -> Option<SavedState> {
        let content = &record.snapshot.as_ref()?.content;
        let names = record.layers.iter().skip(content.layers.len());
        let files = content.files.iter().zip(names).filter_map(|(file, name)| {
            let digest = file.digest.parse().ok()?;
            let path = self.layers().file(name);
            Some((file.name.clone(), StoredFile { digest, path }))
        });
        (!content.files.is_empty()).then(|| SavedState {
            provider: content.provider.clone(),
            version: content.provider_version.clone(),
            cpu_features: content.cpu_features.clone(),
            files: files.collect(),
        })
    }

    fn is_intact(&self, record: &Record) -> bool {
        record.layers.iter().all(|name| self.layers().archive(name).is_some())
    }
}

/// The digest under which the store keeps a snapshot. No manifest can have it.
pub(super) fn snapshot_digest(uid: &str) -> Digest {
    digest::compute(format!("snapshot {uid}").as_bytes())
}
