//! Lists what providers derive from images and keep in the state directory, for the ledger: the root
//! file systems and disk images of VMs, and compiled WebAssembly modules. Sandboxes hard-link them.

use std::{fs, os::unix::fs::MetadataExt, path::PathBuf};

use boss_node_host::disk::{Item, Owner, Scope, Store};
use boss_node_images::build::children;
use boss_proto::disk::DataKind;
use boss_vm::cache::Cache;
use futures_util::future::BoxFuture;

/// The cached root file systems of images, in the state directory.
pub(super) const VM_IMAGES: &str = "vm-images";
/// The downloaded disk images, in the state directory.
pub(super) const VM_DISKS: &str = "vm-disks";
/// The compiled modules, in the state directory.
pub(super) const WASM_MODULES: &str = "wasm";

/// The caches in this state directory.
pub struct ConvertedImages(pub PathBuf);

impl Store for ConvertedImages {
    fn items(&self, _: Scope) -> BoxFuture<'_, Vec<Item>> {
        let state_dir = self.0.clone();
        let list = move || {
            let caches = [VM_IMAGES, VM_DISKS, WASM_MODULES].map(|name| state_dir.join(name));
            caches.iter().flat_map(|cache| children(cache)).filter_map(item).collect()
        };
        Box::pin(async { boss_base::tasks::spawn_blocking(list).await.unwrap_or_default() })
    }
}

fn item(path: PathBuf) -> Option<Item> {
    let metadata = path.symlink_metadata().ok()?;
    let item = Item::new(Owner::default(), DataKind::ConvertedImages, [path.clone()]);
    let is_linked = |file: PathBuf| {
        file.symlink_metadata().is_ok_and(|file| file.is_file() && file.nlink() > 1)
    };
    // A name with a dot is that of an entry that is being written.
    let is_partial = path.file_name()?.to_string_lossy().contains('.');
    if is_partial || is_linked(path.clone()) || children(&path).any(is_linked) {
        return Some(item);
    }
    let remove = move || match path.parent().filter(|_| path.is_dir()) {
        Some(cache) => Cache::open(cache).map(|cache| cache.remove(&path)),
        None => fs::remove_file(&path),
    };
    let removal = async { drop(boss_base::tasks::spawn_blocking(remove).await) };
    Some(item.removable(metadata.ctime().unsigned_abs(), removal))
}
