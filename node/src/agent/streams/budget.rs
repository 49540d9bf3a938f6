//! Limits the calls to this node. Only the agent sees the calls of all servers. Streams and
//! connections are counted separately, so that a busy proxy cannot lock out `exec` and `logs`.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
};

use boss_base::open_files;
use boss_client::tunnel::{
    Refusal,
    quota::{self, StreamHolder},
};
use boss_proto::limits::POD_CONNECTIONS_MAX;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

/// Limits the connections of all tunnels. Each takes a file descriptor, and half of the process's
/// descriptors are reserved for other work.
static CONNECTIONS: LazyLock<Semaphore> = LazyLock::new(|| {
    let files = open_files::current_limit().and_then(|files| usize::try_from(files / 2).ok());
    Semaphore::new(files.unwrap_or(usize::MAX).min(POD_CONNECTIONS_MAX))
});

/// The budget that all tunnels of a session share.
#[derive(Clone, Default)]
pub(in crate::agent) struct Budget(Arc<Mutex<OpenStreams>>);

#[derive(Default)]
struct OpenStreams {
    last_id: u64,
    by_id: BTreeMap<u64, (StreamHolder, CancellationToken)>,
}

/// The slot of one stream, which is released when dropped.
pub(super) struct StreamPermit<'a> {
    budget: &'a Budget,
    id: u64,
    /// Cancelled when the slot is given to another caller.
    pub(super) evicted: CancellationToken,
}

impl Budget {
    /// Admits a connection. No other is ever closed for it.
    pub(super) fn admit_connection() -> Result<SemaphorePermit<'static>, Refusal> {
        CONNECTIONS.try_acquire().map_err(|_| Refusal::TooMany)
    }

    /// Admits a stream, evicting another if necessary.
    pub(super) fn admit_stream(&self, holder: StreamHolder) -> Result<StreamPermit<'_>, Refusal> {
        let mut open = self.lock();
        let holders = open.by_id.iter().map(|(id, (holder, _))| (*id, holder));
        let victim =
            quota::admit(holders, &holder).map_err(|limit| Refusal::Busy(limit.to_string()))?;
        if let Some((_, evicted)) = victim.and_then(|id| open.by_id.remove(&id)) {
            evicted.cancel();
        }
        open.last_id += 1;
        let id = open.last_id;
        let evicted = CancellationToken::new();
        open.by_id.insert(id, (holder, evicted.clone()));
        Ok(StreamPermit { budget: self, id, evicted })
    }

    fn lock(&self) -> MutexGuard<'_, OpenStreams> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for StreamPermit<'_> {
    fn drop(&mut self) {
        self.budget.lock().by_id.remove(&self.id);
    }
}
