//! Shares the proxy's connections and requests among pods and namespaces.

use std::{
    collections::HashMap,
    hash::Hash,
    net::Ipv4Addr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The slots that each pod always gets, and its limit beyond those.
const RESERVED_PER_POD: usize = 16;
const SHARED_PER_POD_MAX: usize = 1_008;

/// The slots of the proxy. Clones share them.
#[derive(Clone)]
pub(super) struct Slots(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    free: usize,
    reserved_by_pod: HashMap<Ipv4Addr, usize>,
    shared_by_pod: HashMap<Ipv4Addr, usize>,
    shared_by_namespace: HashMap<String, usize>,
}

/// One connection or request. It is released on drop.
pub(super) struct Slot {
    slots: Slots,
    pod: Ipv4Addr,
    /// `None` for a reserved slot.
    namespace: Option<String>,
}

impl Slots {
    /// Allows `shared` slots beyond those that are reserved.
    pub(super) fn new(shared: usize) -> Self {
        Self(Arc::new(Mutex::new(Counts { free: shared, ..Counts::default() })))
    }

    /// Returns `None` if the pod or its namespace has too many. A namespace never takes more than
    /// it leaves free, so the next one always finds some.
    pub(super) fn take(&self, namespace: &str, pod: Ipv4Addr) -> Option<Slot> {
        let mut counts = self.lock();
        let slot = |namespace| Some(Slot { slots: self.clone(), pod, namespace });
        if counts.reserved_by_pod.get(&pod).is_none_or(|count| *count < RESERVED_PER_POD) {
            *counts.reserved_by_pod.entry(pod).or_default() += 1;
            return slot(None);
        }
        if counts.shared_by_pod.get(&pod).is_some_and(|count| *count >= SHARED_PER_POD_MAX)
            || counts.shared_by_namespace.get(namespace).copied().unwrap_or(0) >= counts.free
        {
            return None;
        }
        counts.free -= 1;
        *counts.shared_by_pod.entry(pod).or_default() += 1;
        *counts.shared_by_namespace.entry(namespace.to_owned()).or_default() += 1;
        slot(Some(namespace.to_owned()))
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self.slots.lock();
        let Some(namespace) = &self.namespace else {
            return release(&mut counts.reserved_by_pod, &self.pod);
        };
        counts.free += 1;
        release(&mut counts.shared_by_pod, &self.pod);
        release(&mut counts.shared_by_namespace, namespace);
    }
}

fn release<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => _ = counts.remove(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_namespace_leaves_slots_for_the_next_and_gets_its_own_back() {
        let slots = Slots::new(400);
        let take_all = |namespace: &str, pod: u32| -> Vec<Slot> {
            std::iter::from_fn(|| slots.take(namespace, pod.into())).collect()
        };
        let held = [take_all("a", 1), take_all("a", 2), take_all("b", 3), take_all("c", 4)];
        assert_eq!(held.each_ref().map(|held| held.len() - RESERVED_PER_POD), [200, 0, 100, 50]);
        drop(held);
        assert_eq!(take_all("a", 2).len(), RESERVED_PER_POD + 200);
    }
}
