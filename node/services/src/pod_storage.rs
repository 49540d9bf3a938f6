//! Lists the files, checkpoints and logs of pods for the ledger.

use std::{path::PathBuf, sync::Arc};

use boss_base::clock::Clock;
use boss_node_host::{
    disk::{Item, Owner, Scope, Store, unlinked},
    volumes::Volumes,
};
use boss_proto::{disk::DataKind, ids::Uid};
use boss_sandbox::{checkpoint, logs};
use futures_util::future::BoxFuture;

use super::{
    sandbox::Sandbox,
    sandbox_index::{PodEntry, Residence, SandboxIndex},
};

/// A smaller log is worth more than its space.
const REMOVABLE_LOG_BYTES_MIN: u64 = 64 << 10;
const NOTICE: &str = "[boss: the log was removed: the node needed the disk space]";

/// The data of this node's pods.
#[derive(Clone)]
pub struct PodStorage {
    /// Lists the pods.
    pub index: SandboxIndex,
    /// Holds their volumes.
    pub volumes: Volumes,
    /// The directory of all sandboxes.
    pub sandboxes: PathBuf,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

impl Store for PodStorage {
    fn items(&self, scope: Scope) -> BoxFuture<'_, Vec<Item>> {
        let storage = self.clone();
        let list = move || {
            let pods = storage.index.entries();
            pods.iter().flat_map(|(uid, entry)| storage.items_of(uid, entry, scope)).collect()
        };
        Box::pin(async { boss_base::tasks::spawn_blocking(list).await.unwrap_or_default() })
    }
}

impl PodStorage {
    fn items_of(&self, uid: &Uid, entry: &PodEntry, scope: Scope) -> Vec<Item> {
        let mut sandboxes = entry.attempts.iter().chain(&entry.imported);
        let spec = sandboxes.find_map(|sandbox| sandbox.runtime.inspect(&sandbox.id).ok()?.spec);
        let owner = Owner::named(spec.map(|spec| spec.namespace).unwrap_or_default());
        let dir = self.sandboxes.join(uid.as_str());
        let saved =
            Item::new(owner.clone(), DataKind::Checkpoints, [dir.join(checkpoint::DIRECTORY)]);
        let kind = if entry.is_orphan { DataKind::OrphanedPods } else { DataKind::PodFiles };
        let mut files = Item::new(owner.clone(), kind, [dir, self.volumes.pod_directory(uid)]);
        if scope == Scope::All {
            // A restored VM maps its memory file, also after its checkpoint or snapshot is deleted.
            let processes = |sandbox: &Sandbox| sandbox.runtime.processes(&sandbox.id);
            files.unlinked =
                unlinked::files(entry.attempts.iter().flat_map(processes), &self.sandboxes);
        }
        let mut items = vec![saved, files];
        // The log of a hibernated pod continues when it wakes.
        if entry.residence == Residence::InMemory {
            items.extend(entry.attempts.iter().filter_map(|sandbox| self.log(&owner, sandbox)));
        }
        items
    }

    fn log(&self, owner: &Owner, sandbox: &Sandbox) -> Option<Item> {
        let exit = sandbox.runtime.inspect(&sandbox.id).ok()?.exit?;
        let dir = sandbox.dir()?;
        let item = Item::new(owner.clone(), DataKind::FinishedLogs, logs::paths(&dir));
        if logs::bytes(&dir) < REMOVABLE_LOG_BYTES_MIN {
            return Some(item);
        }
        let (id, now_us) = (sandbox.id.clone(), self.clock.unix_millis() * 1_000);
        let remove = move || {
            if let Err(error) = logs::replace(&dir, id.attempt, NOTICE, now_us) {
                tracing::warn!(sandbox = %id, %error, "cannot remove the log of an exited sandbox");
            }
        };
        let removal = async { drop(boss_base::tasks::spawn_blocking(remove).await) };
        Some(item.removable(exit.finished_at_us / 1_000_000, removal))
    }
}
