//! Limits how many Event objects the controllers create. Without it each pod of a large workload would cost two more writes: the
//! creation of its event, and a minute later the deletion. Pure.

use std::{collections::HashMap, time::Duration};

/// The rate for one reason in one namespace.
const NAMESPACE_RATE: Rate = Rate { burst: 250, interval: Duration::from_millis(100) };
/// The rate for one reason across all namespaces.
const CLUSTER_RATE: Rate = Rate { burst: 2_500, interval: Duration::from_millis(10) };

struct Rate {
    burst: u32,
    interval: Duration,
}

/// Token buckets by namespace and reason, each stored as the time at which it is full again. The
/// cluster-wide bucket has an empty namespace.
#[derive(Debug, Default)]
pub(super) struct RateLimit(HashMap<(String, &'static str), Duration>);

impl RateLimit {
    /// Returns whether another event may be created, and counts it if so.
    pub(super) fn allows(&mut self, namespace: &str, reason: &'static str, now: Duration) -> bool {
        let mut updates = Vec::new();
        for (namespace, rate) in [(namespace, NAMESPACE_RATE), ("", CLUSTER_RATE)] {
            let key = (namespace.to_owned(), reason);
            let full_at = self.0.get(&key).map_or(now, |at| now.max(*at)) + rate.interval;
            if full_at > now + rate.interval * rate.burst {
                return false;
            }
            updates.push((key, full_at));
        }
        self.0.extend(updates);
        true
    }

    /// Drops the buckets that are full.
    pub(super) fn forget_idle(&mut self, now: Duration) {
        self.0.retain(|_, full_at| *full_at > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_allowed(
        limit: &mut RateLimit,
        namespace: &str,
        reason: &'static str,
        second: u64,
    ) -> usize {
        (0..1_000).filter(|_| limit.allows(namespace, reason, Duration::from_secs(second))).count()
    }

    #[test]
    fn a_flood_of_one_reason_in_one_namespace_suppresses_no_other_events() {
        let mut limit = RateLimit::default();
        assert_eq!(count_allowed(&mut limit, "a", "Scheduled", 0), 250);
        assert_eq!(count_allowed(&mut limit, "a", "Scheduled", 2), 20);
        assert_eq!(count_allowed(&mut limit, "a", "Preempted", 2), 250);
        assert_eq!(count_allowed(&mut limit, "b", "Scheduled", 2), 250);
        limit.forget_idle(Duration::from_secs(60));
        assert!(limit.0.is_empty());
    }

    #[test]
    fn many_namespaces_share_the_limit_of_the_cluster() {
        let mut limit = RateLimit::default();
        let all =
            (0..20).map(|number| count_allowed(&mut limit, &format!("n{number}"), "Scheduled", 0));
        assert_eq!(all.sum::<usize>(), 2_500);
    }
}
