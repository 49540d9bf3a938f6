//! Computes response latencies from a history. Pure.

use std::collections::BTreeMap;

use crate::history::{Event, EventData};

/// The latencies of completed operations in nanoseconds, in ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Latencies {
    reads: Vec<u64>,
    writes: Vec<u64>,
}

impl Latencies {
    /// Collects the latencies of a history.
    #[must_use]
    pub fn from_events(events: &[Event]) -> Self {
        let mut pending: BTreeMap<u64, (u64, bool)> = BTreeMap::new();
        let mut latencies = Self::default();
        for event in events {
            match &event.what {
                EventData::Invoke { .. } | EventData::Call { .. } => {
                    pending.insert(event.process, (event.at_ns, event.what.starts_write()));
                }
                EventData::Ok { .. } | EventData::Reply { .. } => {
                    let Some((started, is_write)) = pending.remove(&event.process) else {
                        continue;
                    };
                    let kind = if is_write { &mut latencies.writes } else { &mut latencies.reads };
                    kind.push(event.at_ns.saturating_sub(started));
                }
                EventData::Fail { .. } | EventData::Info { .. } | EventData::Fault { .. } => {}
            }
        }
        latencies.reads.sort_unstable();
        latencies.writes.sort_unstable();
        latencies
    }

    /// Returns the median and the 99th percentile in milliseconds for reads and for writes,
    /// omitting a kind without responses.
    pub fn percentiles(&self) -> impl Iterator<Item = (&'static str, [f64; 2])> {
        let summarize = |name, sorted: &[u64]| {
            Some((name, [quantile_ms(sorted, 0.5)?, quantile_ms(sorted, 0.99)?]))
        };
        [summarize("reads", &self.reads), summarize("writes", &self.writes)].into_iter().flatten()
    }
}

fn quantile_ms(sorted: &[u64], quantile: f64) -> Option<f64> {
    let last = sorted.len().checked_sub(1)?;
    let nanoseconds = sorted[(last as f64 * quantile).round() as usize];
    Some(nanoseconds as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, RegisterResponse};

    #[test]
    fn reads_and_writes_are_separate_and_incomplete_operations_are_ignored() {
        let event = |at_ms: u64, process, what| Event { at_ns: at_ms * 1_000_000, process, what };
        let invoke = |action| EventData::Invoke { key: "k".into(), action, request: None };
        let events = [
            event(0, 1, invoke(Action::Read)),
            event(1, 2, invoke(Action::Write { value: 1 })),
            event(2, 3, invoke(Action::Write { value: 2 })),
            event(4, 1, EventData::Ok { answer: RegisterResponse::Absent }),
            event(11, 2, EventData::Ok { answer: RegisterResponse::Changed { revision: 1 } }),
            event(12, 3, EventData::Info { why: "timeout".into() }),
        ];
        let percentiles: Vec<_> = Latencies::from_events(&events).percentiles().collect();
        assert_eq!(percentiles, [("reads", [4.0, 4.0]), ("writes", [10.0, 10.0])]);
        assert_eq!(Latencies::from_events(&[]).percentiles().count(), 0);
    }
}
