//! The budget of all calls to this node, which only the agent sees for all servers. Its last slots
//! are reserved for streams, so that a busy proxy cannot lock out `exec` and `logs`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_base::open_files;
use boss_client::tunnel::{
    Refusal,
    quota::{self, STREAMS_TOTAL_MAX, StreamHolder},
};
use boss_proto::limits::POD_CONNECTIONS_MAX;
use tokio_util::sync::CancellationToken;

/// The budget that all tunnels of a session share.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Mutex<Calls>>);

#[derive(Default)]
struct Calls {
    max: usize,
    count: usize,
    last_id: u64,
    /// The calls that are shared fairly between callers, by eviction.
    streams: BTreeMap<u64, (StreamHolder, CancellationToken)>,
    /// The pods whose reserved stream is in use. Each pod has one, which is never evicted.
    reserved: BTreeSet<String>,
}

/// The slot of one call, which is released when dropped.
pub(super) struct Permit<'a> {
    budget: &'a Budget,
    id: u64,
    /// The pod, if this is its reserved stream.
    reserved: Option<String>,
    /// Cancelled when a stream's slot is given to another caller.
    pub(super) evicted: CancellationToken,
}

impl Default for Budget {
    /// Each call takes a file descriptor, and half of those are left for other work.
    fn default() -> Self {
        let files = open_files::current_limit().and_then(|files| usize::try_from(files / 2).ok());
        let max = files.unwrap_or(usize::MAX).min(POD_CONNECTIONS_MAX) + STREAMS_TOTAL_MAX;
        Self(Arc::new(Mutex::new(Calls { max, ..Calls::default() })))
    }
}

impl Budget {
    /// Admits a call. A stream, which has a holder, may evict another stream.
    pub(super) fn admit(&self, holder: Option<StreamHolder>) -> Result<Permit<'_>, Refusal> {
        let mut calls = self.lock();
        let id = calls.last_id + 1;
        let evicted = CancellationToken::new();
        let has_room = calls.count + STREAMS_TOTAL_MAX < calls.max;
        let reserved = holder.as_ref().map(|holder| holder.pod_uid.clone());
        let reserved = reserved
            .filter(|pod| has_room && !pod.is_empty() && calls.reserved.insert(pod.clone()));
        if let Some(holder) = holder.filter(|_| reserved.is_none()) {
            let holders = calls.streams.iter().map(|(id, (holder, _))| (*id, holder));
            let victim =
                quota::admit(holders, &holder).map_err(|limit| Refusal::Busy(limit.to_string()))?;
            if let Some((_, evicted)) = victim.and_then(|id| calls.streams.remove(&id)) {
                evicted.cancel();
            }
            calls.streams.insert(id, (holder, evicted.clone()));
        } else if !has_room {
            return Err(Refusal::TooMany);
        }
        calls.last_id = id;
        calls.count += 1;
        Ok(Permit { budget: self, id, reserved, evicted })
    }

    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut calls = self.budget.lock();
        calls.count -= 1;
        calls.streams.remove(&self.id);
        if let Some(pod) = &self.reserved {
            calls.reserved.remove(pod);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_caller_can_have_a_stream_to_every_pod_and_only_further_ones_are_limited() {
        let budget = Budget::default();
        budget.lock().max = POD_CONNECTIONS_MAX;
        let open = |pod: u32| {
            let caller_uid = "ann".to_owned();
            budget.admit(Some(StreamHolder {
                caller_uid,
                pod_uid: pod.to_string(),
                ..Default::default()
            }))
        };
        let mut first: Vec<_> = (0..3_000).map(|pod| open(pod).unwrap()).collect();
        let second: Vec<_> = (0..3_000).map_while(|pod| open(pod).ok()).collect();
        assert_eq!(second.len(), 32);
        first.pop();
        assert!(open(2_999).is_ok());
    }

    #[test]
    fn all_calls_count_together_and_connections_leave_room_for_streams() {
        let budget = Budget::default();
        budget.lock().max = STREAMS_TOTAL_MAX + 2;
        let stream = budget.admit(Some(StreamHolder::default())).unwrap();
        let _connection = budget.admit(None).unwrap();
        assert!(matches!(budget.admit(None), Err(Refusal::TooMany)));
        assert!(budget.admit(Some(StreamHolder::default())).is_ok());
        drop(stream);
        assert!(budget.admit(None).is_ok());
    }
}
