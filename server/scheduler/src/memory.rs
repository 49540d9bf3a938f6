//! The measured memory of nodes, and the recent starts that the measurements do not show yet. Time
//! passes only through [`MeasuredMemory::tick`].

use std::collections::BTreeMap;

use boss_proto::{ids::NodeName, v1::NodeMemory};

use super::cluster::Candidate;

/// The expected use of a new pod on a node whose pods use less, or that has none.
const EXPECTED_BYTES_MIN: u64 = 16 << 20;
/// The weight of a start, which loses an eighth with each tick.
const START_WEIGHT: u64 = 1_024;
const DECAY_DIVISOR: u64 = 8;
/// The age at which a measurement is dropped. It exceeds the longest interval between heartbeats.
const TICKS_MAX: u32 = 90;

/// The nodes that report their memory.
#[derive(Debug, Clone, Default)]
pub(super) struct MeasuredMemory(BTreeMap<NodeName, Measured>);

#[derive(Debug, Clone, Default)]
struct Measured {
    report: NodeMemory,
    ticks: u32,
    recent_starts: u64,
}

/// The memory of a node once its recent starts have grown. The default is that of a node without a
/// measurement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct MemoryForecast {
    /// Whether no memory is left for another pod.
    pub(super) is_short: bool,
    /// The used share in thousandths, rounded down to tenths so that noise decides no placement.
    pub(super) utilization: u64,
}

impl MeasuredMemory {
    /// Advances by one second, and records new measurements. Returns the affected nodes.
    pub(super) fn tick(&mut self, reports: &BTreeMap<NodeName, NodeMemory>) -> Vec<NodeName> {
        let mut changed = Vec::new();
        self.0.retain(|name, node| {
            node.ticks += 1;
            if node.recent_starts > 0 || node.ticks > TICKS_MAX {
                changed.push(name.clone());
            }
            node.recent_starts -= node.recent_starts.div_ceil(DECAY_DIVISOR);
            node.ticks <= TICKS_MAX
        });
        for (name, report) in reports {
            let node = self.0.entry(name.clone()).or_default();
            node.report.clone_from(report);
            node.ticks = 0;
            changed.push(name.clone());
        }
        changed
    }

    pub(super) fn count_start(&mut self, name: &NodeName) {
        if let Some(node) = self.0.get_mut(name) {
            node.recent_starts += START_WEIGHT;
        }
    }

    pub(super) fn forecast(&self, name: &NodeName, candidate: &Candidate<'_>) -> MemoryForecast {
        let forecast = |node: &Measured| node.forecast(candidate.starting, candidate.used.pods);
        self.0.get(name).map(forecast).unwrap_or_default()
    }

    /// Returns the node's last measurement.
    pub(super) fn report(&self, name: &NodeName) -> Option<&NodeMemory> {
        self.0.get(name).map(|node| &node.report)
    }

    /// Sets the expected measurement of a node that has not joined yet.
    pub(super) fn assume(&mut self, name: NodeName, report: NodeMemory) {
        self.0.insert(name, Measured { report, ..Measured::default() });
    }

    /// Whether the node has `bytes` free, or is nearly empty and so cannot do better.
    pub(super) fn fits(&self, name: &NodeName, bytes: u64) -> bool {
        self.report(name).is_none_or(|report| {
            report.available_bytes >= bytes || report.used_bytes <= report.available_bytes / 8
        })
    }

    /// Whether any node reports that it can take `bytes`.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        self.0.values().any(|node| node.report.available_bytes > bytes)
    }
}

impl Measured {
    fn forecast(&self, starting: u32, pods: u32) -> MemoryForecast {
        let NodeMemory { used_bytes, available_bytes, expected_pod_bytes, .. } = self.report;
        // A pod that still pulls its image will start, and one that has ended will not grow.
        let starts = self.recent_starts.div_ceil(START_WEIGHT / 2) / 2;
        let starts = starts.min(pods.into()).max(starting.into());
        let growth = starts.saturating_mul(expected_pod_bytes.max(EXPECTED_BYTES_MIN));
        let tenth = used_bytes.saturating_add(available_bytes) / 10;
        let tenths = used_bytes.saturating_add(growth).checked_div(tenth).unwrap_or(0);
        MemoryForecast { is_short: growth >= available_bytes, utilization: tenths.min(10) * 100 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_fills_a_node_before_any_measurement_shows_it_and_is_then_forgotten() {
        let name = NodeName::new("a");
        let report = NodeMemory {
            used_bytes: 600 << 20,
            available_bytes: 400 << 20,
            expected_pod_bytes: 100 << 20,
            victims: Vec::new(),
        };
        let mut memory = MeasuredMemory::default();
        memory.tick(&[(name.clone(), report)].into());
        for utilization in [600, 700, 800, 900] {
            assert_eq!(
                memory.0[&name].forecast(0, 10),
                MemoryForecast { is_short: false, utilization }
            );
            memory.count_start(&name);
        }
        assert!(memory.0[&name].forecast(0, 10).is_short);
        assert!(!memory.0[&name].forecast(0, 3).is_short, "pods that have ended do not count");

        (0..20).for_each(|_| drop(memory.tick(&BTreeMap::new())));
        assert_eq!(memory.0[&name].forecast(0, 10).utilization, 600);
        assert!(memory.0[&name].forecast(4, 10).is_short, "pods that have yet to start count");

        (0..TICKS_MAX).for_each(|_| drop(memory.tick(&BTreeMap::new())));
        assert!(!memory.has_room(0), "an old measurement is dropped");
    }
}
