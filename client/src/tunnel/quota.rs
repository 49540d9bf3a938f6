//! Limits the streams to one node, shares them fairly, and chooses which to evict when the limit is
//! reached. Pure.

use std::collections::BTreeMap;

/// The number of streams to one node that any caller can take.
const STREAMS_MAX: usize = 64;
/// Additional streams for callers that have none yet.
const STREAMS_RESERVED: usize = 16;
/// The total limit.
pub const STREAMS_TOTAL_MAX: usize = STREAMS_MAX + STREAMS_RESERVED;
/// The limit for one pod. The pod's monitor process accepts 64 connections.
const STREAMS_PER_POD_MAX: usize = 48;
/// The limit for one caller on one node.
const STREAMS_PER_CALLER_MAX: usize = 32;

/// The caller and pod that a stream counts against.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StreamHolder {
    /// The caller's uid. It is empty for the servers' own streams, which have no per-caller limit.
    pub caller_uid: String,
    /// The pod's namespace, or empty for a stream about the node itself.
    pub namespace: String,
    /// The pod's uid, or empty for a stream about the node itself.
    pub pod_uid: String,
}

impl StreamHolder {
    /// Returns the path that opens a stream: `/PURPOSE/POD/NAMESPACE/CALLER`. The last two are
    /// hex-encoded, because they may contain any character.
    #[must_use]
    pub fn to_path(&self, purpose: &str) -> String {
        let mut path = format!("/{purpose}/{}", self.pod_uid);
        for name in [&self.namespace, &self.caller_uid] {
            path.push('/');
            path.extend(name.bytes().map(|byte| format!("{byte:02x}")));
        }
        path
    }

    /// Returns the holder of a path. Namespace and caller stay encoded: they are only compared.
    #[must_use]
    pub fn from_path(path: &str) -> Self {
        let segment = |index| path.split('/').nth(index).unwrap_or_default().to_owned();
        Self { pod_uid: segment(2), namespace: segment(3), caller_uid: segment(4) }
    }
}

/// The limit that a new stream would exceed. Returned if no other caller holds enough streams to
/// justify an eviction.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamLimitReached {
    /// The limit of the node.
    #[error("too many streams with this node are open (logs, exec and others); try again later")]
    Node,
    /// The limit of the pod.
    #[error("too many streams with this pod are open (logs, exec and others); try again later")]
    Pod,
    /// The limit of one caller.
    #[error(
        "you have {STREAMS_PER_CALLER_MAX} streams with this node open already; close one of them first"
    )]
    Caller,
}

/// Admits one more stream. Returns the stream to evict for it, if any: the newest of the caller
/// with the most.
pub fn admit<'h>(
    open: impl Iterator<Item = (u64, &'h StreamHolder)> + Clone,
    requester: &StreamHolder,
) -> Result<Option<u64>, StreamLimitReached> {
    let total = open.clone().count();
    let own_count =
        open.clone().filter(|(_, holder)| holder.caller_uid == requester.caller_uid).count();
    if own_count >= STREAMS_PER_CALLER_MAX && !requester.caller_uid.is_empty() {
        return Err(StreamLimitReached::Caller);
    }
    let same_pod = open.clone().filter(|(_, holder)| holder.pod_uid == requester.pod_uid);
    if !requester.pod_uid.is_empty() && same_pod.clone().count() >= STREAMS_PER_POD_MAX {
        return eviction_victim(same_pod, requester).map(Some).ok_or(StreamLimitReached::Pod);
    }
    if total < STREAMS_MAX {
        return Ok(None);
    }
    match eviction_victim(open, requester) {
        Some(id) => Ok(Some(id)),
        None if own_count == 0 && total < STREAMS_TOTAL_MAX => Ok(None),
        None => Err(StreamLimitReached::Node),
    }
}

/// Chooses a stream to evict. Streams are shared between namespaces first and then between callers,
/// so that many accounts of one tenant get no more than one account of another.
fn eviction_victim<'h>(
    open: impl Iterator<Item = (u64, &'h StreamHolder)> + Clone,
    requester: &StreamHolder,
) -> Option<u64> {
    let namespaces = count_by_name(open.clone().map(|(_, holder)| &*holder.namespace));
    let namespace =
        largest_holder(&namespaces, &requester.namespace).unwrap_or(&requester.namespace);
    let in_namespace = open.filter(|(_, holder)| holder.namespace == namespace);
    let callers = count_by_name(in_namespace.clone().map(|(_, holder)| &*holder.caller_uid));
    let caller = if namespace == requester.namespace {
        largest_holder(&callers, &requester.caller_uid)?
    } else {
        callers.iter().max_by_key(|(_, streams)| **streams).map(|(caller, _)| *caller)?
    };
    let ids = in_namespace.filter(|(_, holder)| holder.caller_uid == caller).map(|(id, _)| id);
    ids.max()
}

fn count_by_name<'h>(names: impl Iterator<Item = &'h str>) -> BTreeMap<&'h str, usize> {
    let mut counts = BTreeMap::new();
    names.for_each(|name| *counts.entry(name).or_default() += 1);
    counts
}

/// Returns the name with the most streams, if it would still have at least as many as the newcomer
/// after giving one up.
fn largest_holder<'h>(counts: &BTreeMap<&'h str, usize>, requester: &str) -> Option<&'h str> {
    let own_count = counts.get(requester).copied().unwrap_or_default();
    let (name, streams) = counts.iter().max_by_key(|(_, streams)| **streams)?;
    (*streams > own_count + 1).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The open streams, each with its id and holder.
    #[derive(Default)]
    struct OpenStreams(Vec<(u64, StreamHolder)>);

    fn holder(caller: &str, namespace: &str, pod: &str) -> StreamHolder {
        let text = str::to_owned;
        StreamHolder { caller_uid: text(caller), namespace: text(namespace), pod_uid: text(pod) }
    }

    impl OpenStreams {
        fn admit(&self, requester: &StreamHolder) -> Result<Option<u64>, StreamLimitReached> {
            admit(self.0.iter().map(|(id, holder)| (*id, holder)), requester)
        }

        /// Opens a stream and returns the caller whose stream was evicted for it.
        fn open(&mut self, requester: StreamHolder) -> Result<Option<String>, StreamLimitReached> {
            let victim = self.admit(&requester)?;
            let index = victim.and_then(|id| self.0.iter().position(|(open, _)| *open == id));
            let evicted = index.map(|index| self.0.remove(index).1.caller_uid);
            let id = self.0.last().map_or(1, |(id, _)| id + 1);
            self.0.push((id, requester));
            Ok(evicted)
        }
    }

    #[test]
    fn a_caller_at_its_limit_does_not_lock_others_out_of_a_pod() {
        let mut open = OpenStreams::default();
        for _ in 0..STREAMS_PER_CALLER_MAX {
            assert_eq!(open.open(holder("viewer", "a", "p")), Ok(None));
        }
        assert_eq!(open.open(holder("viewer", "a", "p")), Err(StreamLimitReached::Caller));
        assert_eq!(open.open(holder("admin", "a", "p")), Ok(None));
    }

    #[test]
    fn a_newcomer_evicts_a_stream_of_the_largest_caller() {
        let mut open = OpenStreams::default();
        for (caller, streams) in [("ann", STREAMS_PER_CALLER_MAX), ("bob", STREAMS_PER_CALLER_MAX)]
        {
            (0..streams).for_each(|number| {
                assert_eq!(open.open(holder(caller, "a", &format!("p{number}"))), Ok(None));
            });
        }
        let newest_of_bob = open.0.last().map(|(id, _)| *id);
        assert_eq!(open.admit(&holder("admin", "a", "p1")), Ok(newest_of_bob));
        for round in 0..STREAMS_PER_CALLER_MAX / 2 {
            let evicted = open.open(holder("admin", "a", "p1"));
            assert!(matches!(evicted, Ok(Some(_))), "round {round}: {evicted:?}");
        }
    }

    #[test]
    fn many_accounts_of_one_namespace_get_no_more_than_one_of_another() {
        let mut open = OpenStreams::default();
        for number in 0..STREAMS_MAX {
            let requester = holder(&format!("user-{number}"), "crowd", &format!("p{}", number % 8));
            assert_eq!(open.open(requester), Ok(None));
        }
        assert!(matches!(open.open(holder("ann", "quiet", "q")), Ok(Some(_))));
        // In this namespace no caller has more than another, so callers without a stream use the
        // reserve.
        for number in 0..STREAMS_RESERVED {
            assert_eq!(open.open(holder(&format!("late-{number}"), "crowd", "p9")), Ok(None));
        }
        assert_eq!(open.open(holder("too-late", "crowd", "p9")), Err(StreamLimitReached::Node));
        assert!(matches!(open.open(holder("bob", "other", "r")), Ok(Some(_))));
    }

    #[test]
    fn a_pods_streams_are_limited_and_shared_too() {
        let mut open = OpenStreams::default();
        for number in 0..STREAMS_PER_POD_MAX {
            assert_eq!(open.open(holder(&format!("user-{}", number % 2), "a", "p")), Ok(None));
        }
        assert!(matches!(open.open(holder("admin", "a", "p")), Ok(Some(_))));
        assert_eq!(open.0.len(), STREAMS_PER_POD_MAX);
    }

    #[test]
    fn the_streams_of_the_servers_have_no_per_caller_limit() {
        let mut open = OpenStreams::default();
        for number in 0..=STREAMS_PER_CALLER_MAX {
            assert_eq!(open.open(holder("", "a", &format!("p{number}"))), Ok(None));
        }
    }
}
