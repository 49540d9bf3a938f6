//! Limits the commands that start concurrently in each namespace. Thousands at once would all time
//! out, and their retries would keep the server overloaded.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

const STARTS_MAX: usize = 32;
/// A slower start, such as one that wakes its sandbox, no longer delays others.
const SLOT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct StartLimit(Mutex<BTreeMap<String, Weak<Semaphore>>>);

impl StartLimit {
    /// Runs `start` once the namespace has a free slot.
    pub(super) async fn run<T>(&self, namespace: &str, mut start: BoxFuture<'_, T>) -> T {
        let slot = self.slots(namespace).acquire_owned().await;
        if let Ok(result) = tokio::time::timeout(SLOT_TIMEOUT, &mut start).await {
            return result;
        }
        drop(slot);
        start.await
    }

    fn slots(&self, namespace: &str) -> Arc<Semaphore> {
        let mut namespaces = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        namespaces.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            namespaces.retain(|_, slots| slots.strong_count() > 0);
            let slots = Arc::new(Semaphore::new(STARTS_MAX));
            namespaces.insert(namespace.to_owned(), Arc::downgrade(&slots));
            slots
        })
    }
}
