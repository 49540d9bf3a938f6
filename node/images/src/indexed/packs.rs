//! Keeps the blobs of the images that this node has indexed. They are a cache, because the original
//! stays in its registry or on other nodes, unless pods read them whose logins may have expired.

use std::{
    collections::HashSet,
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::files::{PRIVATE, write_atomic};
use boss_chunks::{BLOB_BYTES_MAX, BlobId};
use boss_node_host::{
    disk::{Item, Owner, Scope, Store},
    volumes::snapshots::SnapshotStore,
};
use boss_proto::{
    disk::DataKind,
    image_indexes::{self, Origin},
    v1::{self, image_content_call::Body, image_index_request::Action},
};
use futures_util::future::BoxFuture;
use prost::Message;

use super::{Cluster, failure, lock, request};
use crate::{Error, Images, REVIEW_UIDS_MAX, index::Record, pinned::SERVER_TIMEOUT};

/// The file with the image's `ImageIndexSpec`. Its modification time is the time of last use.
const SPEC_FILE: &str = "spec";
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);
/// The memory of a catalog is freed after it has been unused for this many seconds.
const CATALOG_IDLE_S: u64 = 300;

/// The packs, as the ledger sees them.
struct Packs(Images);

pub(super) fn complete(
    packs: &SnapshotStore,
    dir: &Path,
    spec: &v1::ImageIndexSpec,
) -> io::Result<()> {
    write_atomic(&dir.join(SPEC_FILE), &spec.encode_to_vec(), PRIVATE)?;
    packs.update(dir, |state| state.is_complete = true)
}

pub(super) fn read_spec(dir: &Path) -> Option<v1::ImageIndexSpec> {
    v1::ImageIndexSpec::decode(&*fs::read(dir.join(SPEC_FILE)).ok()?).ok()
}

pub(super) fn last_used_s(dir: &Path) -> u64 {
    dir.join(SPEC_FILE).metadata().map_or(0, |file| file.mtime().unsigned_abs())
}

impl Cluster {
    /// Returns where the node keeps an image's blobs, if it has them.
    pub(super) fn directory(&self, image: &v1::IndexedImage) -> io::Result<PathBuf> {
        match Origin::of(image) {
            Some(Origin::StorageSnapshot) => self.deps.volumes.snapshots().directory(&image.id),
            _ => self.packs.directory(&image_indexes::name(image)),
        }
    }

    /// Reads from the blobs of one image. The reader verifies the result. Blocks.
    pub(super) fn read(
        &self,
        image: &v1::IndexedImage,
        ranges: &v1::BlobRanges,
    ) -> io::Result<Vec<u8>> {
        let dir = self.directory(image)?;
        let mut data = Vec::new();
        for ranges in ranges.ranges.chunk_by(|one, other| one.blob == other.blob) {
            let id = ranges[0].blob.parse::<BlobId>().map_err(io::Error::other)?;
            let file = File::open(dir.join(id.to_string()))?;
            for range in ranges {
                let length =
                    if range.length == 0 { file.metadata()?.len() } else { range.length.into() };
                if length > (BLOB_BYTES_MAX - data.len()) as u64 {
                    return Err(io::ErrorKind::FileTooLarge.into());
                }
                let mut part = vec![0; length as usize];
                file.read_exact_at(&mut part, range.offset.into())?;
                data.append(&mut part);
            }
        }
        Ok(data)
    }

    /// Lists the names of the stored ImageIndexes, with their directories. Blocks.
    fn stored(&self) -> Vec<(String, PathBuf)> {
        let directories = self.packs.snapshot_directories().unwrap_or_default().into_iter();
        directories.filter_map(|dir| Some((dir.file_name()?.to_str()?.to_owned(), dir))).collect()
    }
}

impl Images {
    /// Serves a server's request for an image's blobs. The server has authorized it.
    pub async fn serve_content(
        &self,
        call: v1::ImageContentCall,
    ) -> Result<v1::StorageAnswer, Error> {
        let image = call.image.unwrap_or_default();
        let (own, wants_grant) = (image.clone(), call.body.is_none());
        let now = std::time::UNIX_EPOCH + Duration::from_secs(self.now_s());
        let serve = move |cluster: &Cluster| {
            let dir = cluster.directory(&own)?;
            match call.body {
                Some(Body::Read(ranges)) => return cluster.read(&own, &ranges),
                Some(Body::StorePrefetchList(blob)) => {
                    cluster.packs.put(&dir, BlobId::of(&blob), &blob)?
                }
                None if !cluster.packs.state(&dir)?.is_complete => {
                    return Err(io::ErrorKind::NotFound.into());
                }
                // A StorageSnapshot has no such file.
                None => {
                    drop(File::open(dir.join(SPEC_FILE)).and_then(|file| file.set_modified(now)))
                }
            }
            Ok(Vec::new())
        };
        let served = self.run_pooled(serve).await?;
        if served.is_err() && Origin::of(&image) != Some(Origin::StorageSnapshot) {
            self.spawn("image-index-eviction", self.clone().report_if_missing(image.clone()));
        }
        let data = served.map_err(failure)?.into();
        let grant = if wants_grant { Some(self.grant(&image).await?) } else { None };
        Ok(v1::StorageAnswer { data, grant, ..Default::default() })
    }

    /// Lets the ledger evict packs, and spawns the task that removes those of deleted ImageIndexes.
    pub(super) fn start_pack_reviews(&self) {
        self.ledger().add_store(Packs(self.clone()));
        let store = self.clone();
        self.spawn("image-index-review", async move {
            loop {
                let started = store.monotonic();
                if let Err(error) = store.review_packs().await {
                    tracing::debug!(%error, "cannot review the stored image indexes");
                }
                let duration = store.monotonic().saturating_sub(started);
                tokio::time::sleep((duration * 100).clamp(REVIEW_INTERVAL, REVIEW_INTERVAL * 6))
                    .await;
            }
        });
    }

    async fn review_packs(&self) -> Result<(), Error> {
        let cluster = self.cluster()?;
        lock(&cluster.remotes).free_idle(self.monotonic());
        cluster.sources.close_idle(self.monotonic());
        if let Ok(mut catalogs) = cluster.catalogs.try_lock() {
            catalogs.retain(|_, catalog| catalog.last_used_s + CATALOG_IDLE_S > self.now_s());
        }
        let store = self.clone();
        self.run_pooled(move |_| store.remove_unused_lookups()).await?;
        let review = |names| Box::pin(cluster.deps.client.review_image_indexes(names));
        for stored in self.run_pooled(Cluster::stored).await?.chunks(REVIEW_UIDS_MAX) {
            let names = stored.iter().map(|(name, _)| name.clone()).collect();
            let mut names = review(names).await.map_err(failure)?;
            let mut guards = Vec::new();
            names.retain(|name| {
                self.index_lock(name).try_lock_owned().map(|guard| guards.push(guard)).is_ok()
            });
            if !names.is_empty() {
                // One of them may have been indexed again before it was locked.
                self.remove_packs(review(names).await.map_err(failure)?).await?;
                // Another node may have replaced an index because a blob is corrupt.
                self.run_pooled(|cluster| lock(&cluster.catalogs).clear()).await?;
            }
        }
        Ok(())
    }

    /// The caller must hold the locks of the names.
    async fn remove_packs(&self, names: Vec<String>) -> Result<(), Error> {
        let remove = move |Cluster { packs, .. }: &Cluster| {
            names.iter().try_for_each(|name| packs.remove(&packs.directory(name)?))?;
            packs.remove_unused_blobs()
        };
        self.run_pooled(remove).await?.map_err(failure)
    }

    /// Returns the names of the ImageIndexes that pods may read; `None` if no server responds.
    async fn indexes_in_use(&self) -> Option<HashSet<String>> {
        let elsewhere = Box::pin(self.cluster().ok()?.deps.client.image_indexes_in_use());
        let elsewhere = tokio::time::timeout(SERVER_TIMEOUT, elsewhere).await.ok()?.ok()?;
        let index = self.index();
        let is_used = |record: &&Record| {
            record
                .layers
                .iter()
                .any(|layer| self.layers().is_lazy(layer) && self.uses().is_in_use(layer))
        };
        let here = index.all().filter(is_used).filter_map(|record| record.lazy.as_ref());
        Some(
            here.map(|subject| image_indexes::name(&subject.to_proto())).chain(elsewhere).collect(),
        )
    }

    async fn evict_packs(self, name: String, dir: PathBuf) {
        let Ok(guard) = self.index_lock(&name).try_lock_owned() else { return };
        let image = read_spec(&dir).and_then(|spec| spec.image).unwrap_or_default();
        if let Err(error) = self.remove_packs(vec![name]).await {
            tracing::warn!(%error, "cannot remove an image index to free disk space");
        }
        drop(guard);
        self.spawn("image-index-eviction", self.clone().report_if_missing(image));
    }

    /// Removes this node from the ImageIndex if it has no copy. The record may be from a backup, or
    /// older than the node's disk.
    async fn report_if_missing(self, image: v1::IndexedImage) {
        let name = image_indexes::name(&image);
        let Ok(_guard) = self.index_lock(&name).try_lock_owned() else { return };
        let exists =
            move |cluster: &Cluster| cluster.packs.directory(&name)?.join(SPEC_FILE).try_exists();
        if matches!(self.run_pooled(exists).await, Ok(Ok(false))) {
            // After a failure, the next request for the image repeats the report.
            let _ = self.call_index(request(Action::Evict, &image)).await;
        }
    }
}

impl Store for Packs {
    fn items(&self, _: Scope) -> BoxFuture<'_, Vec<Item>> {
        let store = &self.0;
        Box::pin(async move {
            let stored = store.run_pooled(Cluster::stored).await.unwrap_or_default();
            if stored.is_empty() {
                return Vec::new();
            }
            let (in_use, own) = (store.indexes_in_use().await, store.clone());
            let item = move |(name, dir): (String, PathBuf)| {
                let item = Item::new(Owner::default(), DataKind::ImageIndexes, [dir.clone()]);
                if in_use.as_ref().is_none_or(|in_use| in_use.contains(&name)) {
                    return item;
                }
                item.removable(last_used_s(&dir), own.clone().evict_packs(name, dir))
            };
            let items = store.run_pooled(move |_| stored.into_iter().map(item).collect());
            items.await.unwrap_or_default()
        })
    }
}
