//! Enforces the limits on connections to pods through this server. A connection is never closed to
//! make room for another.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex, PoisonError},
};

use boss_proto::limits::{
    POD_CONNECTIONS_MAX, POD_CONNECTIONS_PER_CALLER_MAX, POD_CONNECTIONS_PER_NAMESPACE_MAX,
    POD_CONNECTIONS_PER_NODE_MAX, POD_CONNECTIONS_PER_POD_MAX, RESERVED_POD_CONNECTIONS_MAX,
};

use super::OpenPath;

/// The connection limit that has been reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum LimitReached {
    /// The limit of one caller.
    #[error("you have {} connections to pods through this server, which is the limit", self.max())]
    Caller,
    /// The limit of one pod.
    #[error("the pod has {} connections through this server, which is the limit", self.max())]
    Pod,
    /// The limit of one namespace.
    #[error("the namespace has {} connections through this server, which is the limit", self.max())]
    Namespace,
    /// The limit of one node.
    #[error("the pod's node has {} connections through this server, which is the limit", self.max())]
    Node,
    /// The limit of this server.
    #[error("this server has {} connections to pods, which is the limit", self.max())]
    Server,
}

impl LimitReached {
    fn max(self) -> usize {
        match self {
            Self::Caller => POD_CONNECTIONS_PER_CALLER_MAX,
            Self::Pod => POD_CONNECTIONS_PER_POD_MAX,
            Self::Namespace => POD_CONNECTIONS_PER_NAMESPACE_MAX,
            Self::Node => POD_CONNECTIONS_PER_NODE_MAX,
            Self::Server => POD_CONNECTIONS_MAX,
        }
    }
}

/// A limit, and the name of what it applies to.
type Counter = (LimitReached, String);

/// The open connections. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Budget(Arc<Mutex<Connections>>);

#[derive(Default)]
struct Connections {
    /// The number of connections for each counter. A counter at zero is removed.
    counts: HashMap<Counter, usize>,
    /// The pods whose reserved connection is in use.
    reserved: HashSet<String>,
}

/// One connection's share of the budget, released when dropped.
pub(super) struct Permit {
    budget: Budget,
    counters: Vec<Counter>,
    /// The pod, if this is its reserved connection.
    reserved: Option<String>,
}

impl Budget {
    pub(super) fn acquire(&self, dial: &OpenPath) -> Result<Permit, LimitReached> {
        let mut connections = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Connections { counts, reserved } = &mut *connections;
        if reserved.len() < RESERVED_POD_CONNECTIONS_MAX && reserved.insert(dial.pod_uid.clone()) {
            let reserved = Some(dial.pod_uid.clone());
            return Ok(Permit { budget: self.clone(), counters: Vec::new(), reserved });
        }
        let counters = vec![
            (LimitReached::Caller, dial.caller.clone()),
            (LimitReached::Pod, dial.pod_uid.clone()),
            (LimitReached::Namespace, dial.namespace.clone()),
            (LimitReached::Node, dial.node.to_string()),
            (LimitReached::Server, String::new()),
        ];
        let is_full = |counter: &&Counter| {
            counts.get(*counter).is_some_and(|count| *count >= counter.0.max())
        };
        if let Some((limit, _)) = counters.iter().find(is_full) {
            return Err(*limit);
        }
        for counter in &counters {
            *counts.entry(counter.clone()).or_default() += 1;
        }
        Ok(Permit { budget: self.clone(), counters, reserved: None })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut connections = self.budget.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Connections { counts, reserved } = &mut *connections;
        if let Some(pod) = &self.reserved {
            reserved.remove(pod);
        }
        for counter in &self.counters {
            match counts.get_mut(counter) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(counts.remove(counter)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::ids::NodeName;

    use super::*;

    /// Builds a request. All requests share the key that `limit` applies to, and differ in every
    /// other key.
    fn dial(limit: LimitReached, number: usize) -> OpenPath {
        let name =
            |counted| if counted == limit { "shared".to_owned() } else { number.to_string() };
        OpenPath {
            caller: name(LimitReached::Caller),
            namespace: name(LimitReached::Namespace),
            node: NodeName::new(name(LimitReached::Node)),
            pod_uid: name(LimitReached::Pod),
            path: String::new(),
            head: bytes::Bytes::new(),
        }
    }

    #[test]
    fn one_connection_above_each_limit_is_refused_until_another_ends() {
        use LimitReached::{Caller, Namespace, Node, Pod, Server};
        for limit in [Caller, Pod, Namespace, Node, Server] {
            let budget = Budget::default();
            let max = limit.max();
            let reserved: Vec<_> = (0..=max)
                .map(|n| dial(Server, n))
                .chain([dial(Pod, 0)])
                .map(|first| budget.acquire(&first).unwrap())
                .collect();
            let mut open: Vec<_> =
                (0..max).map(|n| budget.acquire(&dial(limit, n)).unwrap()).collect();
            assert_eq!(budget.acquire(&dial(limit, max)).err(), Some(limit));
            assert_eq!(budget.acquire(&dial(Server, max)).is_ok(), limit != Server, "{limit:?}");
            open.pop();
            assert!(budget.acquire(&dial(limit, max)).is_ok());
            drop((open, reserved));
            let connections = budget.0.lock().unwrap();
            assert!(connections.counts.is_empty() && connections.reserved.is_empty());
        }
    }
}
