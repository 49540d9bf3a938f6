//! Limits the number of sandboxes that each provider starts at the same time.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::{Semaphore, SemaphorePermit};

/// The start slots of the providers that have a limit. Clones share them.
#[derive(Clone, Default)]
pub(super) struct StartLimits(Arc<BTreeMap<String, Semaphore>>);

impl StartLimits {
    /// Creates the slots from the limits by provider name, where 0 means no limit.
    pub(super) fn new(limits: &BTreeMap<String, u16>) -> Self {
        let limited = limits.iter().filter(|(_, limit)| **limit > 0);
        let slots =
            limited.map(|(name, limit)| (name.clone(), Semaphore::new(usize::from(*limit))));
        Self(Arc::new(slots.collect()))
    }

    /// Waits for a slot, in the order of the calls. Returns `None` if the provider has no limit.
    pub(super) async fn acquire(&self, provider: &str) -> Option<SemaphorePermit<'_>> {
        self.0.get(provider)?.acquire().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_start_waits_only_for_the_slots_of_its_own_provider() {
        let limits = StartLimits::new(&[("microvm".to_owned(), 1), ("wasm".to_owned(), 0)].into());
        let first = limits.acquire("microvm").now_or_never().unwrap();
        assert!(limits.acquire("microvm").now_or_never().is_none());
        assert!(limits.acquire("wasm").now_or_never().is_some());
        assert!(limits.acquire("container").now_or_never().is_some());
        drop(first);
        assert!(limits.acquire("microvm").now_or_never().is_some());
    }
}
