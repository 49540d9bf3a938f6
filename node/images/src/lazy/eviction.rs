//! Bounds what lazy loading keeps: cached content, mounts, and the indexes of removed images.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use boss_imagefs::{Retention, Session};
use boss_node_host::disk::{Item, Owner, Part, Reservation, Scope};
use boss_proto::disk::DataKind;

use super::lock;
use crate::{Digest, Error, Images, layers::LazyLayer};

/// About the disk space of one file's metadata.
pub(super) const ENTRY_BYTES: usize = 512;
/// Each container's start copies the node's mounts.
const IDLE_MOUNTS_MAX: usize = 32;
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
const LEDGER_TIMEOUT: Duration = Duration::from_secs(30);
/// Each eviction lists the whole cache, so it frees at least one of this many parts.
const PARTS: u64 = 8;

impl Images {
    /// Starts the background tasks. Adopted sandboxes must hold their images.
    pub(crate) fn start_lazy_tasks(&self) {
        self.spawn("image-completion", self.clone().complete_pinned());
        let store = self.clone();
        self.spawn("image-sweep", async move {
            let mut step: fn(&Self) = Self::adopt_cache;
            loop {
                if store.layers().lazy.dir.exists() {
                    let store = store.clone();
                    let _ = boss_base::tasks::spawn_blocking(move || step(&store)).await;
                }
                step = Self::sweep_lazy_layers;
                tokio::time::sleep(SWEEP_INTERVAL).await;
            }
        });
    }

    fn adopt_cache(&self) {
        if Session::exists(&self.layers().lazy.mounts)
            && let Err(error) = self.session()
        {
            tracing::warn!(%error, "cannot connect to the image file server");
        }
        // This only measures the cache.
        self.evict_content(u64::MAX, Retention::InUse);
    }

    /// Unmounts idle layers, and removes those that no image has. Blocks.
    pub(crate) fn sweep_lazy_layers(&self) {
        let mut layers = self.layers().lazy.all();
        // Before it is adopted, a file server may have mounts that this agent does not know.
        let is_adopted =
            lock(&self.lazy().session).is_some() || !Session::exists(&self.layers().lazy.mounts);
        if layers.is_empty() || !is_adopted {
            return;
        }
        for layer in &layers {
            let mut state = lock(&layer.state);
            state.remotes.retain(|(image, _)| self.uses().is_in_use(image));
            state.places.take_if(|_| !self.uses().is_in_use(&layer.name));
        }
        layers.retain(|layer| !self.uses().is_in_use(&layer.name));
        layers.sort_by_cached_key(|layer| Reverse(lock(&layer.state).last_used_s));
        let needed = self.index().layers();
        for (position, layer) in layers.iter().enumerate() {
            let is_obsolete = !needed.contains(&layer.name);
            let is_released = (is_obsolete || position >= IDLE_MOUNTS_MAX) && self.unmount(layer);
            if is_released && is_obsolete {
                let index = self.index();
                let is_needed = index.all().any(|record| record.layers.contains(&layer.name));
                if !is_needed && layer.device().is_none() {
                    self.uses().unless_used(&layer.name, || self.layers().lazy.remove(layer));
                }
            }
        }
    }

    /// Unmounts a layer unless it is in use. Returns whether the kernel has released it. Blocks.
    pub(super) fn unmount(&self, layer: &LazyLayer) -> bool {
        let mut is_mounted = lock(&layer.is_mounted);
        let session = lock(&self.lazy().session).clone();
        let Some((session, _)) = session.zip(layer.device()) else { return true };
        // A pull under another name can replace the layers of an image with equal ones. An adopted
        // sandbox then holds those, but still reads this one.
        let archive = self.layers().archive(&layer.name).map(|archive| archive.digest);
        let equal = archive.iter().flat_map(|archive| self.layers().lazy.names_of(archive));
        let mut names = equal.chain(archive.clone()).chain([layer.name.clone()]);
        if names.any(|name| self.uses().is_in_use(&name)) {
            return false;
        }
        *is_mounted = false;
        let is_released = session.remove(layer.name.hex());
        if is_released {
            lock(&layer.state).device = None;
            lock(&self.lazy().active).remove(&layer.name);
        }
        is_released
    }

    /// The size of the cached content.
    pub(crate) fn content_bytes(&self) -> u64 {
        self.lazy().cache.bytes()
    }

    /// Evicts content whose retention is below `keep`, down to `bytes_max`. Returns the number of
    /// bytes freed. Blocks.
    pub(crate) fn evict_content(&self, bytes_max: u64, keep: Retention) -> u64 {
        let pinned = self.pinned_layers();
        let mut devices = Vec::new();
        for (layer, device) in self.lazy().active() {
            let retention = if pinned.contains(&layer.name) {
                Retention::Pinned
            } else if self.uses().is_in_use(&layer.name) {
                Retention::InUse
            } else {
                Retention::Idle(lock(&layer.state).last_used_s)
            };
            lock(&layer.state).is_complete &= retention >= keep;
            devices.push((device, retention));
        }
        self.lazy().cache.evict(bytes_max, &devices, keep)
    }

    /// Evicts a part of the content that no sandbox uses. Returns whether there was any. Blocks.
    pub(crate) fn evict_idle_content(&self) -> bool {
        self.evict_content(self.content_bytes() / PARTS * (PARTS - 1), Retention::InUse) > 0
    }

    /// Makes room for new content, within `images.cache_mib` and on the disk.
    pub(super) async fn make_cache_room(&self, bytes: u64) -> Result<Option<Reservation>, Error> {
        let limit = self.options().cache_bytes_max.unwrap_or(u64::MAX);
        if self.content_bytes() + bytes > limit {
            let _evicting = self.lazy().evicting.lock().await;
            if self.content_bytes() + bytes > limit {
                self.clone()
                    .shrink_content(
                        (limit - limit / PARTS).saturating_sub(bytes),
                        Retention::Pinned,
                    )
                    .await;
            }
        }
        let dir = &self.settings().dir;
        // The ledger may be unmounting a layer, which waits for the reads of that layer.
        let reserved =
            tokio::time::timeout(LEDGER_TIMEOUT, self.ledger().reserve(dir, bytes)).await;
        reserved.ok().transpose().map_err(Error::io("write", dir))
    }

    async fn shrink_content(self, bytes_max: u64, keep: Retention) {
        let _ = boss_base::tasks::spawn_blocking(move || self.evict_content(bytes_max, keep)).await;
    }

    /// The most content that is fetched ahead or pinned, which leaves room for reads.
    pub(super) fn background_bytes_max(&self) -> u64 {
        let disk = self.content_bytes() + self.ledger().available_bytes(&self.settings().dir);
        self.options().cache_bytes_max.map_or(disk, |limit| limit.min(disk)) / 4 * 3
    }

    /// The pinned layers, as far as the cache can hold them.
    pub(super) fn pinned_layers(&self) -> BTreeSet<Digest> {
        let mut budget = self.background_bytes_max();
        let mut pinned = BTreeSet::new();
        for (layer, device) in self.lazy().active() {
            if device.size() <= budget && self.is_pinned(&layer) {
                budget -= device.size();
                pinned.insert(layer.name.clone());
            }
        }
        pinned
    }

    /// Describes the cache to the ledger. It gives way in parts, and content in use goes last.
    pub(crate) fn content_items(&self, scope: Scope) -> Vec<Item> {
        let item = |part: Part| Item::new(Owner::default(), DataKind::PulledImages, [part]);
        let path = self.lazy().cache.dir().to_owned();
        let pinned = self.lazy_layers(&Vec::from_iter(self.pinned_layers()));
        let pinned: u64 = pinned.iter().filter_map(|layer| Some(layer.device()?.size())).sum();
        let total = self.content_bytes();
        let removable = total.saturating_sub(pinned);
        let shrink = |bytes_max, keep| self.clone().shrink_content(bytes_max, keep);
        if scope == Scope::All {
            let content = item(path.into());
            let content = if pinned == 0 {
                content.removable(0, shrink(0, Retention::Pinned))
            } else {
                content
            };
            return vec![content, item(self.layers().lazy.dir.clone().into())];
        }
        let mut items = Vec::new();
        for (first_s, keep) in [(0, Retention::InUse), (self.now_s(), Retention::Pinned)] {
            for count in (1..=PARTS).filter(|_| total > 0) {
                let part = Part { path: path.clone(), fixed_bytes: Some(removable / PARTS / 2) };
                items.push(
                    item(part)
                        .removable(first_s + count, shrink(total / PARTS * (PARTS - count), keep)),
                );
            }
        }
        items
    }
}
