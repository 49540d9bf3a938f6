//! Limits the rate at which lost nodes are evicted, with the rules and defaults of Kubernetes' node
//! lifecycle controller. When many nodes go silent at once, the network has probably failed and
//! their pods still run. Pure.

use std::{collections::HashMap, time::Duration};

/// Up to this many silent nodes are evicted without delay. Unlike Kubernetes, that holds even if
/// they are the whole cluster.
const UNLIMITED_NODES_MAX: usize = 2;
/// A zone is unhealthy when at least this share of its nodes is silent (`unhealthy-zone-threshold`).
const UNHEALTHY_PERCENT: usize = 55;
/// An unhealthy zone of up to this many nodes evicts nothing (`large-cluster-size-threshold`).
const SMALL_ZONE_NODES_MAX: usize = 50;
/// The interval between the evictions of two nodes in one zone (`node-eviction-rate`).
const NORMAL_INTERVAL: Duration = Duration::from_secs(10);
/// The interval in a large unhealthy zone (`secondary-node-eviction-rate`).
const SLOW_INTERVAL: Duration = Duration::from_secs(100);

/// The node counts of a zone or of the cluster.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NodeCounts {
    pub(super) nodes: usize,
    /// The nodes that are lost, or have missed several heartbeats and may soon be.
    pub(super) silent: usize,
}

impl NodeCounts {
    pub(super) fn add(&mut self, is_silent: bool) {
        self.nodes += 1;
        self.silent += usize::from(is_silent);
    }
}

/// The eviction rate of one zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rate {
    Unlimited,
    Normal,
    Slow,
    Stopped,
}

impl Rate {
    pub(super) fn for_zone(zone: NodeCounts, cluster: NodeCounts) -> Self {
        let is_unhealthy = zone.silent > UNLIMITED_NODES_MAX
            && zone.silent * 100 >= zone.nodes * UNHEALTHY_PERCENT;
        if cluster.silent <= UNLIMITED_NODES_MAX {
            Self::Unlimited
        } else if cluster.silent == cluster.nodes {
            Self::Stopped
        } else if zone.silent == zone.nodes || !is_unhealthy {
            // If a whole zone is unresponsive while other zones report, assume a real zone outage.
            Self::Normal
        } else if zone.nodes > SMALL_ZONE_NODES_MAX {
            Self::Slow
        } else {
            Self::Stopped
        }
    }

    /// Returns the reason and the message for a node whose eviction is delayed.
    pub(super) fn reason_and_message(self) -> (&'static str, &'static str) {
        match self {
            Self::Unlimited | Self::Normal => (
                "RateLimited",
                "several nodes are lost: the pods of one node are evicted every 10 s",
            ),
            Self::Slow => (
                "MostNodesLost",
                "most nodes are lost, probably to a network failure: the pods of one node are evicted every 100 s",
            ),
            Self::Stopped => (
                "EvictionsStopped",
                "most nodes are lost, probably to a network failure: no pods are evicted; delete the nodes that will not come back",
            ),
        }
    }
}

/// The time of the last eviction in each zone.
#[derive(Debug, Default)]
pub(super) struct EvictionLimiter(HashMap<String, Duration>);

impl EvictionLimiter {
    /// Returns whether another node of the zone may be evicted now, and records it if so.
    pub(super) fn try_acquire(&mut self, zone: &str, rate: Rate, now: Duration) -> bool {
        let spacing = match rate {
            Rate::Unlimited => return true,
            Rate::Stopped => return false,
            Rate::Normal => NORMAL_INTERVAL,
            Rate::Slow => SLOW_INTERVAL,
        };
        let is_due = self.0.get(zone).is_none_or(|last| *last + spacing <= now);
        if is_due {
            self.0.retain(|_, last| *last + SLOW_INTERVAL > now);
            self.0.insert(zone.to_owned(), now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_follows_the_share_of_silent_nodes() {
        let count = |(silent, nodes)| NodeCounts { nodes, silent };
        for (zone, cluster, expected) in [
            ((1, 1), (1, 1), Rate::Unlimited),
            ((2, 2), (2, 2), Rate::Unlimited),
            ((2, 3), (2, 3), Rate::Unlimited),
            ((3, 3), (3, 3), Rate::Stopped),
            ((3, 5), (3, 5), Rate::Stopped),
            ((3, 6), (3, 6), Rate::Normal),
            ((49, 50), (49, 50), Rate::Stopped),
            ((50, 51), (50, 51), Rate::Slow),
            ((54, 100), (54, 100), Rate::Normal),
            ((55, 100), (55, 100), Rate::Slow),
            ((100, 100), (100, 100), Rate::Stopped),
            ((100, 100), (100, 101), Rate::Normal),
            ((2, 3), (90, 100), Rate::Normal),
        ] {
            assert_eq!(
                Rate::for_zone(count(zone), count(cluster)),
                expected,
                "{zone:?} of {cluster:?}"
            );
        }
    }

    #[test]
    fn each_zone_evicts_one_node_in_its_interval() {
        let mut limiter = EvictionLimiter::default();
        for (zone, rate, second, expected) in [
            ("a", Rate::Normal, 0, true),
            ("b", Rate::Normal, 1, true),
            ("a", Rate::Normal, 9, false),
            ("a", Rate::Normal, 10, true),
            ("a", Rate::Slow, 109, false),
            ("a", Rate::Slow, 110, true),
            ("a", Rate::Unlimited, 110, true),
            ("a", Rate::Stopped, 9_999, false),
        ] {
            let is_allowed = limiter.try_acquire(zone, rate, Duration::from_secs(second));
            assert_eq!(is_allowed, expected, "{zone} at {second} s");
        }
    }
}
