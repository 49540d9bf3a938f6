//! Counts packets that reach a pod's own address as uses of the pod, so that a connection through a Service or a host port keeps
//! it awake, and wakes it. One read of the kernel's counters serves all pods.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use boss_node_services::Activity;
use tokio::sync::Notify;

/// The interface counters of the agent's network namespace. /sys may show a different namespace.
const COUNTERS: &str = "/proc/thread-self/net/dev";
/// The base interval between reads. It grows with the number of links, since each one makes a read
/// slower.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLL_INTERVAL_PER_LINK: Duration = Duration::from_micros(200);

/// The watched links of a node. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Traffic(Arc<TrafficState>);

#[derive(Default)]
struct TrafficState {
    /// Keyed by the name of the link's host end.
    links: Mutex<HashMap<String, Link>>,
    added: Notify,
}

struct Link {
    activity: Weak<Activity>,
    packets: Option<u64>,
}

impl Traffic {
    /// Watches the link for as long as the result is held.
    pub(super) fn watch(&self, name: String, activity: Activity) -> Arc<Activity> {
        let activity = Arc::new(activity);
        self.links().insert(name, Link { activity: Arc::downgrade(&activity), packets: None });
        self.0.added.notify_one();
        activity
    }

    /// Polls the counters forever.
    pub(crate) async fn run(self) {
        loop {
            let count = u32::try_from(self.links().len()).unwrap_or(u32::MAX);
            if count == 0 {
                self.0.added.notified().await;
            }
            self.record_traffic(&std::fs::read_to_string(COUNTERS).unwrap_or_default());
            tokio::time::sleep(POLL_INTERVAL + POLL_INTERVAL_PER_LINK * count).await;
        }
    }

    fn record_traffic(&self, counters: &str) {
        let mut links = self.links();
        links.retain(|_, link| link.activity.strong_count() > 0);
        for (name, packets) in counters.lines().filter_map(sent_packets) {
            if let Some(link) = links.get_mut(name)
                && link.packets.replace(packets).is_some_and(|previous| previous != packets)
                && let Some(activity) = link.activity.upgrade()
            {
                activity.touch();
            }
        }
    }

    fn links(&self) -> MutexGuard<'_, HashMap<String, Link>> {
        self.0.links.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Parses a line of the counters: the link's name, eight receive counters, then the bytes and
/// packets sent.
fn sent_packets(line: &str) -> Option<(&str, u64)> {
    let (name, counters) = line.split_once(':')?;
    Some((name.trim(), counters.split_whitespace().nth(9)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packets_to_the_pod_count_as_use() {
        let traffic = Traffic::default();
        let activity = traffic.watch("boss-7".to_owned(), Activity::default());
        let uses_after = |received: u32, sent: u32| {
            traffic.record_traffic(&format!(
                "boss-7: 1 {received} 0 0 0 0 0 0 1 {sent} 0 0 0 0 0 0\n"
            ));
            activity.uses()
        };
        assert_eq!([uses_after(1, 5), uses_after(2, 5)], [Some(0); 2]);
        assert_ne!(uses_after(2, 6), Some(0));
    }
}
