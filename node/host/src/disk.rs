//! The ledger of the node's disk. Each store lists its data by namespace and kind, and everything
//! that Boss writes asks the ledger first, so that it never causes disk pressure. Room is made from
//! caches, then from spares, beginning with the namespace that has most.

mod measure;
mod order;
pub mod unlinked;

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    fs::Metadata,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use boss_proto::{
    disk::{DataClass, DataKind},
    v1,
};
use futures_util::future::{BoxFuture, join_all};
use nix::sys::statfs;
use tokio::{runtime::Handle, sync::Mutex as AsyncMutex};

use self::measure::Sizes;
use crate::pressure::{self, DiskShortage};

/// The advice that ends each error about a full disk.
pub const ADVICE: &str = "free some space; `bossctl df` shows what takes it";
/// Caches give up this much more than a write needs, because most writes are part of a stream.
const SLACK_BYTES: u64 = 4 << 20;

/// The namespace that data belongs to. Both fields are empty for data of the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// The namespace's name.
    pub name: String,
    /// Tells it from an earlier namespace of that name; empty if unknown.
    pub uid: String,
}

impl Owner {
    /// A namespace whose UID is unknown.
    pub fn named(namespace: impl Into<String>) -> Self {
        Self { name: namespace.into(), uid: String::new() }
    }
}

/// A file or a directory. It excludes the paths below it that are parts of other items.
pub struct Part {
    /// A file or a directory tree.
    pub path: PathBuf,
    /// The approximate size of a directory that never changes, which is then measured only once.
    pub fixed_bytes: Option<u64>,
}

impl From<PathBuf> for Part {
    fn from(path: PathBuf) -> Self {
        Self { path, fixed_bytes: None }
    }
}

/// Data that is kept or removed as a whole.
pub struct Item {
    owner: Owner,
    kind: DataKind,
    parts: Vec<Part>,
    /// The files that have no name any more, but are still open. Several items may share one.
    pub unlinked: Vec<Metadata>,
    /// The time of last use, in seconds since the Unix epoch.
    last_used_s: u64,
    removal: Option<BoxFuture<'static, ()>>,
}

impl Item {
    /// Creates an item that is not removed to make room.
    pub fn new(
        owner: Owner,
        kind: DataKind,
        parts: impl IntoIterator<Item = impl Into<Part>>,
    ) -> Self {
        let parts = parts.into_iter().map(Into::into).collect();
        Self { owner, kind, parts, unlinked: Vec::new(), last_used_s: 0, removal: None }
    }

    /// Lets the ledger remove a cache or a spare. `removal` must check again that it is unused.
    pub fn removable(
        self,
        last_used_s: u64,
        removal: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let may_give_way = self.kind.class() != DataClass::OnlyCopy;
        Self { last_used_s, removal: may_give_way.then(|| Box::pin(removal) as _), ..self }
    }
}

/// The items that the ledger needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Every item.
    All,
    /// A store may omit the items that cannot be removed.
    Removable,
}

/// Something that keeps data on the node's disk.
pub trait Store: Send + Sync {
    /// Lists the store's data. A file with several hard links counts for the first item.
    fn items(&self, scope: Scope) -> BoxFuture<'_, Vec<Item>>;
}

/// The ledger of one node. Clones share the state.
#[derive(Clone)]
pub struct Ledger(Arc<State>);

struct State {
    stores: Mutex<Vec<Arc<dyn Store>>>,
    /// The space that is promised to writes in progress, by device.
    reserved: Mutex<HashMap<u64, u64>>,
    /// Held while room is made, so that two writers do not both pay for the same shortage.
    making_room: AsyncMutex<()>,
    /// Held while a report is made.
    sizes: Arc<AsyncMutex<Sizes>>,
    is_under_pressure: AtomicBool,
    runtime: Option<Handle>,
}

/// Keeps others from using the reserved space until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    ledger: Ledger,
    device: u64,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        *lock(&self.ledger.0.reserved).entry(self.device).or_default() -= self.bytes;
    }
}

impl Default for Ledger {
    /// Creates a ledger without stores. Blocking writers make room on the current async runtime.
    fn default() -> Self {
        Self(Arc::new(State {
            stores: Mutex::default(),
            reserved: Mutex::default(),
            making_room: AsyncMutex::default(),
            sizes: Arc::default(),
            is_under_pressure: AtomicBool::new(false),
            runtime: Handle::try_current().ok(),
        }))
    }
}

impl Ledger {
    /// Includes a store's data in the ledger.
    pub fn add_store(&self, store: impl Store + 'static) {
        lock(&self.0.stores).push(Arc::new(store));
    }

    /// Reserves space on the disk of `dir` for a write that cannot be stopped halfway. Nothing is
    /// removed for a write that cannot fit.
    pub async fn reserve(&self, dir: &Path, bytes: u64) -> io::Result<Reservation> {
        let disk = Disk::of(dir)?;
        if let Some(reservation) = self.try_reserve(&disk, bytes) {
            return Ok(reservation);
        }
        let _making_room = self.0.making_room.lock().await;
        let lacking = |bytes| disk.lacking(self.reserved(disk.device).saturating_add(bytes));
        if lacking(bytes) > 0 {
            let items = self.removable(disk.device).await;
            if items.iter().map(|(_, size)| size).sum::<u64>() >= lacking(bytes) {
                let slack = |class| if class == DataClass::Cache { SLACK_BYTES } else { 0 };
                remove(items, |class| lacking(bytes.saturating_add(slack(class))) == 0).await;
            }
        }
        self.try_reserve(&disk, bytes).ok_or_else(|| {
            let message = format!("the node's disk is full: {ADVICE}");
            io::Error::new(io::ErrorKind::StorageFull, message)
        })
    }

    /// Whether `bytes` fit on the disk of `dir` without the removal of anything.
    pub fn has_room(&self, dir: &Path, bytes: u64) -> bool {
        Disk::of(dir).is_ok_and(|disk| self.try_reserve(&disk, bytes).is_some())
    }

    /// The number of bytes that fit on the disk of `dir` without the removal of anything.
    pub fn available_bytes(&self, dir: &Path) -> u64 {
        const EXCESSIVE: u64 = 1 << 60;
        let lacking = |disk: Disk<'_>| disk.lacking(EXCESSIVE + self.reserved(disk.device));
        Disk::of(dir).map_or(0, |disk| EXCESSIVE.saturating_sub(lacking(disk)))
    }

    /// Makes room for the next `bytes` of a stream, which must ask again before it writes more.
    pub async fn ensure(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        self.reserve(dir, bytes).await.map(drop)
    }

    /// Like [`Self::ensure`], for a thread that may block.
    pub fn ensure_blocking(&self, dir: &Path, bytes: usize) -> io::Result<()> {
        match (self.try_reserve(&Disk::of(dir)?, bytes as u64), &self.0.runtime) {
            (Some(_), _) => Ok(()),
            (None, Some(runtime)) => runtime.block_on(Box::pin(self.ensure(dir, bytes as u64))),
            (None, None) => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    /// Returns what the writer of a snapshot's files asks for room in `dir`.
    pub fn room_in(&self, dir: &Path) -> boss_chunks::Room {
        let (ledger, dir) = (self.clone(), dir.to_owned());
        Box::new(move |bytes| ledger.ensure_blocking(&dir, bytes))
    }

    /// Removes caches and spares from the disk of `dir` until `is_enough`, or until none is left.
    pub async fn free_until(&self, dir: &Path, is_enough: impl Fn() -> bool) {
        let Ok(disk) = Disk::of(dir) else { return };
        let _making_room = self.0.making_room.lock().await;
        remove(self.removable(disk.device).await, |_| is_enough()).await;
    }

    /// Measures the disk of the state directory, to which `dir` must belong.
    pub fn shortage(&self, dir: &Path) -> Option<DiskShortage> {
        let was_short = self.0.is_under_pressure.load(Ordering::Relaxed);
        let shortage = pressure::disk_shortage(dir, was_short);
        self.0.is_under_pressure.store(shortage.is_some(), Ordering::Relaxed);
        shortage
    }

    /// Whether a write that has reserved space on the disk of `dir` is in progress.
    pub fn is_writing(&self, dir: &Path) -> bool {
        Disk::of(dir).is_ok_and(|disk| self.reserved(disk.device) > 0)
    }

    /// Measures everything that the node stores. What no store lists in `state_dir` is the agent's.
    pub async fn report(&self, state_dir: &Path) -> io::Result<v1::DiskUsageReport> {
        let mut sizes = Arc::clone(&self.0.sizes).lock_owned().await;
        let mut items = self.items(Scope::All).await;
        items.push(Item::new(Owner::default(), DataKind::Agent, [state_dir.to_owned()]));
        let measured = boss_base::tasks::spawn_blocking(move || sizes.measure(items)).await?;
        let mut sums: BTreeMap<(Owner, DataKind), v1::DiskUsageItem> = BTreeMap::new();
        for (Item { owner, kind, removal, .. }, bytes) in measured {
            let sum = sums.entry((owner.clone(), kind)).or_insert_with(|| v1::DiskUsageItem {
                namespace: owner.name,
                namespace_uid: owner.uid,
                ..kind.item(0)
            });
            sum.bytes += bytes;
            sum.reclaimable_bytes += removal.map_or(0, |_| bytes);
        }
        let stat = rustix::fs::statvfs(state_dir)?;
        let disk = v1::NodeDisk {
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            reserved_bytes: self.reserved(Disk::of(state_dir)?.device),
            ..v1::NodeDisk::default()
        };
        let items = sums.into_values().collect();
        Ok(v1::DiskUsageReport { items, nodes: vec![disk], ..Default::default() })
    }

    fn try_reserve(&self, disk: &Disk<'_>, bytes: u64) -> Option<Reservation> {
        let mut reserved = lock(&self.0.reserved);
        let reserved = reserved.entry(disk.device).or_default();
        let total = reserved.checked_add(bytes).filter(|total| disk.lacking(*total) == 0)?;
        *reserved = total;
        Some(Reservation { ledger: self.clone(), device: disk.device, bytes })
    }

    fn reserved(&self, device: u64) -> u64 {
        lock(&self.0.reserved).get(&device).copied().unwrap_or(0)
    }

    async fn items(&self, scope: Scope) -> Vec<Item> {
        let stores = lock(&self.0.stores).clone();
        join_all(stores.iter().map(|store| store.items(scope)))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Lists what can be removed from a device, with sizes, in the order of removal.
    async fn removable(&self, device: u64) -> Vec<(Item, u64)> {
        let mut items = self.items(Scope::Removable).await;
        let estimate = move || {
            let is_here = |part: &Part| part.path.metadata().is_ok_and(|file| file.dev() == device);
            items.retain(|item| item.removal.is_some() && item.parts.first().is_none_or(is_here));
            order::for_removal(measure::estimate(items))
        };
        boss_base::tasks::spawn_blocking(estimate).await.unwrap_or_default()
    }
}

impl fmt::Debug for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ledger").finish_non_exhaustive()
    }
}

/// A file system, and an existing path on it.
struct Disk<'a> {
    path: &'a Path,
    device: u64,
}

impl<'a> Disk<'a> {
    fn of(dir: &'a Path) -> io::Result<Self> {
        let existing = |path: &'a Path| Some(Self { path, device: path.metadata().ok()?.dev() });
        dir.ancestors().find_map(existing).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn lacking(&self, bytes: u64) -> u64 {
        pressure::lacking_bytes(self.path, bytes)
    }
}

/// Whether the path exists and is on a tmpfs.
pub fn is_tmpfs(path: &Path) -> bool {
    statfs::statfs(path).is_ok_and(|stats| stats.filesystem_type() == statfs::TMPFS_MAGIC)
}

async fn remove(items: Vec<(Item, u64)>, is_enough: impl Fn(DataClass) -> bool) {
    for (Item { owner, kind, removal, .. }, bytes) in items {
        let Some(removal) = removal.filter(|_| !is_enough(kind.class())) else { return };
        tracing::debug!(namespace = owner.name, %kind, bytes, "removing data to make room");
        removal.await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
