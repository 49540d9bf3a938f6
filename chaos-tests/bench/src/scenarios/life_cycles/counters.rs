//! Reads the servers' CPU times and metrics, and divides their growth among the life cycles.

use std::collections::BTreeMap;

use boss_base::metric_definitions::{raft, server};
use boss_chaos_tests::{cluster::Cluster, http, proc, sample};

/// The key of a server's whole CPU time, among those of its metrics.
const CPU_SECONDS: &str = "cpu";
/// Stages below this share of the longest one are not shown.
const STAGE_SHARE_MIN: f64 = 0.01;

/// The value of each series, by server.
pub(super) struct Counters {
    servers: BTreeMap<u64, BTreeMap<String, f64>>,
    leader: Option<u64>,
}

impl Counters {
    pub(super) async fn read(cluster: &Cluster) -> Result<Self, String> {
        let mut counters = Self { servers: BTreeMap::new(), leader: None };
        for id in cluster.server_ids() {
            let process = cluster.server(id).ok_or_else(|| format!("server {id} has stopped"))?;
            let response = http::get(&cluster.addresses(id).http, "/metrics").await;
            let (_, text) = response.map_err(|error| format!("server {id}: {error}"))?;
            let series = text.lines().filter_map(|line| {
                let (name, value) = line.rsplit_once(' ')?;
                Some((name.to_owned(), value.parse().ok()?))
            });
            let cpu = (CPU_SECONDS.to_owned(), proc::cpu_time(process.id().pid).as_secs_f64());
            counters.servers.insert(id, series.chain([cpu]).collect());
            if sample::value(&text, raft::IS_LEADER) == Some(1.0) {
                counters.leader = Some(id);
            }
        }
        Ok(counters)
    }

    /// Formats the costs of one of `count` life cycles.
    pub(super) fn costs_since(&self, before: &Self, count: u32, event_writes: u32) -> String {
        let growth = |id: &u64, name: &str| {
            let value = |counters: &Self| counters.servers[id].get(name).copied().unwrap_or(0.0);
            (value(self) - value(before)) / f64::from(count)
        };
        let sum = |name: &str| self.servers.keys().map(|id| growth(id, name)).sum::<f64>();
        let max = |name: &str| self.servers.keys().map(|id| growth(id, name)).fold(0.0, f64::max);
        let time = |label: &str, seconds: f64| format!("  {label:<32}{:>9.3} ms", seconds * 1e3);

        let mut lines = vec![time("CPU of all servers", sum(CPU_SECONDS))];
        for id in self.servers.keys() {
            let role = if self.leader == Some(*id) { "leader" } else { "follower" };
            lines.push(time(&format!("CPU of server {id}, {role}"), growth(id, CPU_SECONDS)));
        }
        let stages = self.servers.values().flat_map(BTreeMap::keys).filter_map(|series| {
            let stage = series.strip_prefix(server::STAGE_CPU_SECONDS)?.split('"').nth(1)?;
            Some((stage, max(series)))
        });
        let mut stages = Vec::from_iter(stages.collect::<BTreeMap<_, _>>());
        stages.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        if let Some(&(_, longest)) = stages.first() {
            let line = time("longest serial stage", longest);
            lines.push(format!("{line}, which allows {:.0} per second", 1.0 / longest));
            stages.retain(|(_, seconds)| *seconds >= longest * STAGE_SHARE_MIN);
        }
        lines.extend(stages.iter().map(|(stage, seconds)| time(&format!("  {stage}"), *seconds)));
        let event_writes = f64::from(event_writes) / f64::from(count);
        let counts = [
            ("Raft writes", max(raft::OPERATIONS_APPLIED)),
            ("  of Events", event_writes),
            ("log entries", max(raft::APPLIED_INDEX)),
            ("log KiB", max(raft::LOG_BYTES_WRITTEN) / 1024.0),
            // The benchmark's own watch receives each write of an Event.
            ("watch events sent", sum(server::WATCH_EVENTS) - event_writes),
            ("watchers woken", sum(raft::WATCHERS_WOKEN)),
        ];
        lines.extend(counts.map(|(label, value)| format!("  {label:<32}{value:>9.2}")));
        lines.join("\n")
    }
}
