//! The GPUs of this node, as its CDI files describe them, and which sandbox holds each.

mod cdi;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use boss_sandbox::files;

pub(crate) use self::cdi::Edits;
use crate::config;

/// The node has fewer free devices than a container requests.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the container needs {requested} GPUs, and {free} of the node's {total} are free")]
pub(crate) struct NotEnoughDevices {
    requested: usize,
    free: usize,
    total: usize,
}

/// The devices of a node.
#[derive(Debug, Default)]
pub struct Devices {
    config: config::Devices,
    inventory: Mutex<cdi::Inventory>,
    /// The directory of the sandbox that each device was last allocated to.
    holders: Mutex<BTreeMap<String, PathBuf>>,
}

impl Devices {
    /// Reads the CDI files. Unusable files and devices are logged and skipped.
    #[must_use]
    pub fn load(config: &config::Devices) -> Self {
        let devices = Self { config: config.clone(), ..Self::default() };
        devices.reload();
        devices
    }

    /// Reads the CDI files again, and returns whether the result has changed. A driver's files
    /// and device nodes can appear after the agent has started.
    pub(crate) fn reload(&self) -> bool {
        let reloaded = cdi::load(&self.config);
        let mut inventory = self.inventory();
        for problem in reloaded.problems.difference(&inventory.problems) {
            tracing::warn!(problem, "a CDI spec is not fully supported");
        }
        let has_changed = reloaded != *inventory;
        *inventory = reloaded;
        has_changed
    }

    /// The reason why the CDI files yield no device, for the node's status.
    #[must_use]
    pub(crate) fn problem(&self) -> Option<String> {
        let inventory = self.inventory();
        let first = inventory.problems.first().filter(|_| inventory.devices.is_empty());
        first.map(|problem| format!("no GPU: {problem}"))
    }

    /// The qualified names of all devices.
    #[must_use]
    pub(crate) fn names(&self) -> Vec<String> {
        self.inventory().devices.keys().cloned().collect()
    }

    /// Allocates `count` free devices to the sandbox in `dir`, until it exits or is removed.
    pub(crate) fn allocate(
        &self,
        dir: &Path,
        count: usize,
    ) -> Result<(Vec<String>, Edits), NotEnoughDevices> {
        let inventory = self.inventory();
        let devices = &inventory.devices;
        let mut holders = self.lock();
        let is_free = |name: &&String| {
            holders.get(*name).is_none_or(|holder| {
                holder == dir || !holder.exists() || holder.join(files::EXIT).exists()
            })
        };
        let mut names: Vec<String> = devices.keys().filter(is_free).cloned().collect();
        if names.len() < count {
            return Err(NotEnoughDevices {
                requested: count,
                free: names.len(),
                total: devices.len(),
            });
        }
        names.truncate(count);
        holders.retain(|_, holder| holder != dir);
        let mut edits = Edits::default();
        for name in &names {
            holders.insert(name.clone(), dir.to_owned());
            edits.add(&devices[name]);
        }
        Ok((names, edits))
    }

    /// Records the devices that a previous agent allocated to the sandbox in `dir`.
    pub(crate) fn adopt(&self, dir: &Path, names: &[String]) {
        // An exited sandbox must not displace the one that got its devices afterwards.
        if !names.is_empty() && !dir.join(files::EXIT).exists() {
            self.lock().extend(names.iter().map(|name| (name.clone(), dir.to_owned())));
        }
    }

    fn inventory(&self) -> MutexGuard<'_, cdi::Inventory> {
        self.inventory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, PathBuf>> {
        self.holders.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
