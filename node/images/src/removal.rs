//! Removes images on request, and garbage-collects the least recently used ones when the disk or the cache fills. Never
//! removes an image that a container uses, and never collects an imported one or a snapshot.

use std::{collections::BTreeSet, time::Duration};

use boss_base::tasks::OnExit;
use boss_imagefs::Retention;
use rustix::fs::statvfs;
use tokio::sync::broadcast;

use super::{
    Digest, Error, Images, Reference,
    index::{Index, Record},
    pinned::NeededImages,
};

/// Frequent enough, because a disk takes at least minutes to fill.
const GC_INTERVAL: Duration = Duration::from_secs(60);
/// The interval if the cache has a size limit, which a single pull can exceed. An image that was used
/// more recently is kept, since its pull may not have returned yet.
const CACHE_GC_INTERVAL: Duration = Duration::from_secs(5);
/// A shorter digest prefix is more likely a mistyped name.
const ID_LEN_MIN: usize = 6;

/// The disk usage thresholds for image garbage collection, in percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermarks {
    /// Garbage collection starts above this usage.
    pub high_percent: u8,
    /// Garbage collection stops at this usage.
    pub low_percent: u8,
}

impl Default for Watermarks {
    fn default() -> Self {
        // The kubelet's defaults.
        Self { high_percent: 85, low_percent: 80 }
    }
}

/// The result of a removal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removed {
    /// The names that were removed.
    pub names: Vec<String>,
    /// The images that were removed.
    pub images: Vec<Digest>,
    /// The number of bytes freed. Layers that other images need are kept.
    pub bytes: u64,
}

/// The target of a removal request.
enum RemovalTarget {
    /// One of several names of an image.
    Name(String),
    Image(Digest),
}

impl Images {
    /// Removes a name, and the image too if that was its last one; or removes an image by its
    /// digest or a prefix of it.
    pub async fn remove(&self, name_or_id: &str) -> Result<Removed, Error> {
        let store = self.clone();
        let name_or_id = name_or_id.to_owned();
        let needed = self.needed_images().await?;
        self.run_blocking("image-remove", move || store.remove_blocking(&name_or_id, &needed)).await
    }

    /// Removes all images that no pod needs.
    pub async fn prune(&self) -> Result<Removed, Error> {
        let store = self.clone();
        let needed = self.needed_images().await?;
        let prune = move || {
            let unused = store
                .list_unused(|record| record.snapshot.is_none() && needed.by(record).is_none());
            store.remove_images(&unused).map(|removed| store.remove_content(removed))
        };
        self.run_blocking("image-prune", prune).await
    }

    /// Lets the ledger remove images, and spawns the task that periodically collects them between the
    /// watermarks. Must be called after all adopted containers hold their images. `client` tells
    /// which images are needed by pods that have no container here.
    pub fn start_gc(&self, client: Option<boss_client::Client>) {
        if let Some(client) = client {
            self.0.client.get_or_init(|| client);
        }
        self.ledger().add_store(self.clone());
        // Layers that were rebuilt after a reboot are not durable yet.
        self.spawn_sync();
        self.start_lazy_tasks();
        self.spawn("layer-sweep", self.clone().sweep_abandoned_layers());
        let store = self.clone();
        let tasks = &self.settings().tasks;
        let token = tasks.token();
        let has_limit = self.options().cache_bytes_max.is_some();
        let interval = if has_limit { CACHE_GC_INTERVAL } else { GC_INTERVAL };
        let gc_loop = async move {
            loop {
                if let Err(error) = store.collect_garbage().await {
                    tracing::warn!(%error, "cannot free disk space by removing images");
                }
                tokio::select! {
                    () = token.cancelled() => return,
                    () = tokio::time::sleep(interval) => {}
                }
            }
        };
        tasks.spawn("image-room", OnExit::StopProcess, gc_loop);
    }

    /// Reports each image that garbage collection removes from now on.
    #[must_use]
    pub fn collected(&self) -> broadcast::Receiver<Removed> {
        self.0.collected.subscribe()
    }

    pub(super) fn collect(&self, image: Digest) -> Result<(), Error> {
        // Check again: the image may have been imported since the candidates were listed.
        let removed = self.remove_where(&[image], Record::is_collectable)?;
        if !removed.images.is_empty() {
            tracing::info!(images = ?removed.names, bytes = removed.bytes, "removed an unused image to free disk space");
            // Having no subscriber is not an error.
            let _ = self.0.collected.send(removed);
        }
        Ok(())
    }

    async fn collect_garbage(&self) -> Result<(), Error> {
        let store = self.clone();
        let thresholds = self.options().watermarks;
        let is_over_limit = |bytes_max| self.cache_bytes() > bytes_max;
        if self.usage_percent()? <= thresholds.high_percent
            && !self.options().cache_bytes_max.is_some_and(is_over_limit)
        {
            return Ok(());
        }
        let pinned = self.hold_pinned().await;
        let collect = move || {
            let _pinned = pinned;
            store.trim_cache()?;
            if store.usage_percent()? <= thresholds.high_percent {
                return Ok(());
            }
            while store.usage_percent()? > thresholds.low_percent && store.evict_idle_content() {}
            // One at a time: the space that an image frees depends on the layers that others share.
            for image in store.list_unused(Record::is_collectable) {
                if store.usage_percent()? <= thresholds.low_percent {
                    break;
                }
                store.collect(image)?;
            }
            Ok(())
        };
        self.run_blocking("image-room", collect).await
    }

    /// Collects the least recently used images until the cache is within its size limit.
    fn trim_cache(&self) -> Result<(), Error> {
        let Some(bytes_max) = self.options().cache_bytes_max else { return Ok(()) };
        // Unpacked layers can displace no more than half of the limit in content of lazy ones.
        while self.cache_bytes() > bytes_max
            && self.content_bytes() > bytes_max / 2
            && self.evict_idle_content()
        {}
        let cutoff_s = self.now_s().saturating_sub(CACHE_GC_INTERVAL.as_secs());
        let is_idle = |record: &Record| record.is_collectable() && record.last_used_s <= cutoff_s;
        for image in self.list_unused(is_idle) {
            if self.cache_bytes() <= bytes_max {
                break;
            }
            self.collect(image)?;
        }
        Ok(())
    }

    /// The size of the pulled layers and the cached content. A shared layer counts once.
    fn cache_bytes(&self) -> u64 {
        let layers: BTreeSet<Digest> = self
            .index()
            .all()
            .filter(|record| record.is_collectable())
            .flat_map(|record| record.layers.iter().cloned())
            .collect();
        let unpacked = layers.iter().filter(|layer| !self.layers().is_lazy(layer));
        self.content_bytes()
            + unpacked.filter_map(|layer| self.layers().size_bytes(layer)).sum::<u64>()
    }

    /// Makes room for `bytes`, or fails before anything is fetched.
    pub(super) async fn make_room(&self, bytes: u64) -> Result<(), Error> {
        let dir = &self.settings().dir;
        self.ledger().ensure(dir, bytes).await.map_err(Error::io("write", dir))
    }

    /// Removes the layers that no image needs. The layers of an interrupted pull are otherwise kept
    /// for the next one, unless the disk is full.
    pub(super) async fn remove_unused_layers(&self) {
        let store = self.clone();
        let removed = self.run_blocking("image-rest", move || store.remove_images(&[])).await;
        if let Err(error) = removed {
            tracing::warn!(%error, "cannot remove unused layers");
        }
    }

    fn remove_blocking(&self, name_or_id: &str, needed: &NeededImages) -> Result<Removed, Error> {
        let mut index = self.index();
        match resolve_target(&index, name_or_id)? {
            RemovalTarget::Name(name) => {
                index.remove_name(&name);
                self.save(&index)?;
                Ok(Removed { names: vec![name], ..Removed::default() })
            }
            RemovalTarget::Image(image) => {
                if let Some(pod) = index.get(&image).and_then(|record| needed.by(record)) {
                    return Err(Error::Needed {
                        image: name_or_id.to_owned(),
                        pod: pod.to_owned(),
                    });
                }
                drop(index);
                let removed = self.remove_images(&[image])?;
                if removed.images.is_empty() {
                    Err(Error::InUse(name_or_id.to_owned()))
                } else {
                    Ok(self.remove_content(removed))
                }
            }
        }
    }

    /// Also removes the cached content that no mounted layer has.
    fn remove_content(&self, removed: Removed) -> Removed {
        Removed { bytes: removed.bytes + self.evict_content(0, Retention::Idle(0)), ..removed }
    }

    /// Removes those of the images that are not in use, and the layers that are then unneeded.
    fn remove_images(&self, images: &[Digest]) -> Result<Removed, Error> {
        self.remove_where(images, |_| true)
    }

    pub(super) fn remove_where(
        &self,
        images: &[Digest],
        is_removable: impl Fn(&Record) -> bool,
    ) -> Result<Removed, Error> {
        let mut removed = Removed::default();
        let mut index = self.index();
        for image in images {
            if !index.get(image).is_some_and(&is_removable) {
                continue;
            }
            let record = self.uses().unless_used(image, || index.remove(image)).flatten();
            if let Some(record) = record {
                removed.names.extend(record.names);
                removed.images.push(record.digest);
            }
        }
        // Save the index first, so that it never references a removed layer.
        self.save(&index)?;
        let needed = index.layers();
        let stored = self.layers().names();
        let detached = self.layers().detach(stored.iter().filter(|layer| !needed.contains(layer)));
        drop(index);
        self.sweep_lazy_layers();
        let to_error = Error::io("remove layers in", &self.settings().dir);
        removed.bytes = detached.and_then(|old| self.layers().remove(old)).map_err(to_error)?;
        Ok(removed)
    }

    /// Lists the unused images, least recently used first.
    pub(super) fn list_unused(&self, is_removable: impl Fn(&Record) -> bool) -> Vec<Digest> {
        let index = self.index();
        let mut unused: Vec<_> = index
            .all()
            .filter(|record| is_removable(record) && !self.uses().is_in_use(&record.digest))
            .collect();
        unused.sort_by_key(|record| record.last_used_s);
        unused.into_iter().map(|record| record.digest.clone()).collect()
    }

    fn usage_percent(&self) -> Result<u8, Error> {
        let disk = self.disk()?;
        Ok(usage_percent(disk.f_blocks, disk.f_bfree, disk.f_bavail))
    }

    fn disk(&self) -> Result<rustix::fs::StatVfs, Error> {
        let dir = &self.settings().dir;
        statvfs(dir).map_err(|error| Error::io("check the disk of", dir)(error.into()))
    }
}

/// The usage as a percentage of the space that a normal user can fill, as `df` computes it.
fn usage_percent(blocks: u64, free: u64, available: u64) -> u8 {
    let used = blocks.saturating_sub(free);
    let total = used.saturating_add(available).max(1);
    u8::try_from(used.saturating_mul(100).div_ceil(total)).unwrap_or(100)
}

fn resolve_target(index: &Index, name_or_id: &str) -> Result<RemovalTarget, Error> {
    let not_found = || Error::NotFound(name_or_id.to_owned());
    if let Some(orphan) =
        index.all().find(|record| record.orphan_name().as_deref() == Some(name_or_id))
    {
        return Ok(RemovalTarget::Image(orphan.digest.clone()));
    }
    let by_name = name_or_id.parse::<Reference>().ok();
    if let Some(name) = &by_name
        && let Some(record) = index.find(name)
    {
        // Names with a digest are added and removed together with the tags.
        let tags = record.names.iter().filter(|name| !name.contains('@')).count();
        let full_name = name.to_string();
        let has_other_tags = tags > 1 && record.names.contains(&full_name);
        return Ok(if has_other_tags {
            RemovalTarget::Name(full_name)
        } else {
            RemovalTarget::Image(record.digest.clone())
        });
    }
    let hex = name_or_id.strip_prefix("sha256:").unwrap_or(name_or_id);
    if hex.len() < ID_LEN_MIN {
        return Err(not_found());
    }
    let images =
        index.all().filter(|record| record.snapshot.is_none() || record.orphan_name().is_some());
    let mut matches = images.filter(|record| record.digest.hex().starts_with(hex));
    match (matches.next(), matches.next()) {
        (Some(record), None) => Ok(RemovalTarget::Image(record.digest.clone())),
        _ => Err(not_found()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_usage_matches_df() {
        assert_eq!(usage_percent(100, 50, 45), 53);
        assert_eq!(usage_percent(100, 5, 0), 100);
        assert_eq!(usage_percent(100, 100, 95), 0);
        assert_eq!(usage_percent(0, 0, 0), 0);
    }
}
