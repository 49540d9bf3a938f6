//! Allocates host uid ranges to pods with their own user namespace. All sandboxes of a pod share
//! one range, because files pass from one to the next.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use boss_proto::intent::Reason;
use boss_sandbox::{SandboxId, container::ID_RANGE_SIZE};

use crate::Error;

/// The pool lies in the range that systemd reserves for containers, above the part that it
/// allocates first.
const POOL_START: u32 = 0x4000_0000;
const POOL_END: u32 = 0x7000_0000;

/// The first uid of each sandbox's range.
#[derive(Default)]
pub(super) struct UserRanges(Mutex<BTreeMap<SandboxId, u32>>);

impl UserRanges {
    /// Records a range that a previous agent allocated.
    pub(super) fn adopt(&self, id: &SandboxId, first: u32) {
        self.lock().insert(id.clone(), first);
    }

    /// Returns the pod's range, or allocates one that no other pod has.
    pub(super) fn allocate(&self, id: &SandboxId) -> Result<u32, Error> {
        let mut ranges = self.lock();
        let existing =
            ranges.iter().find(|(other, _)| other.uid == id.uid).map(|(_, first)| *first);
        let used: HashSet<u32> = ranges.values().copied().collect();
        let is_free = |first: &u32| !used.contains(first);
        let first = existing
            .or_else(|| (POOL_START..POOL_END).step_by(ID_RANGE_SIZE as usize).find(is_free));
        let first = first.ok_or_else(|| {
            Error::sandbox(
                Reason::CreateFailed,
                "the node has no free UID range for hostUsers: false",
            )
        })?;
        ranges.insert(id.clone(), first);
        Ok(first)
    }

    pub(super) fn free(&self, id: &SandboxId) {
        self.lock().remove(id);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SandboxId, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_keeps_its_range_and_no_other_pod_gets_it() {
        let id = |uid: &str, attempt| SandboxId { uid: uid.to_owned(), attempt };
        let ranges = UserRanges::default();
        ranges.adopt(&id("old", 1), POOL_START);
        let first = ranges.allocate(&id("a", 1)).unwrap();
        assert_eq!(first, POOL_START + ID_RANGE_SIZE);
        assert_eq!(ranges.allocate(&id("a", 2)).unwrap(), first);
        ranges.free(&id("a", 1));
        assert_eq!(ranges.allocate(&id("b", 1)).unwrap(), first + ID_RANGE_SIZE);
        ranges.free(&id("old", 1));
        assert_eq!(ranges.allocate(&id("c", 1)).unwrap(), POOL_START);
    }
}
