//! A soak test with the load of openraft issue 2116, in which the consensus core panicked because a
//! queued apply ran after a purge had passed its start. It needs a small machine, many writes of 1
//! KiB and frequent snapshots.

use std::{fmt, time::Duration};

use bossctl_bench::{self as bench, Pace, Stop, Summary, drive};
use serde_json::{Value, json};

use super::{
    load::{Boss, CONNECTIONS},
    usage,
};

/// The value size from the issue.
const VALUE_BYTES: usize = 1_024;
const CLIENTS: usize = 512;
const KEYS: u64 = 10_000;
const MIB: f64 = 1024.0 * 1024.0;
/// The prefixes of errors that overload explains: a full queue, a brief loss of the leader, or a
/// quorum timeout.
const OVERLOAD_ERRORS: [&str; 3] = ["ResourceExhausted:", "Unavailable:", "DeadlineExceeded:"];

/// The report of the soak test.
#[derive(Debug, Clone)]
pub struct SoakReport {
    summary: Summary,
    resident_bytes: Vec<u64>,
    /// The servers that exited during the test.
    exited_servers: Vec<u64>,
}

impl SoakReport {
    /// Whether every server survived, and every failed write is explained by the load.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.problem().is_none()
    }

    fn problem(&self) -> Option<String> {
        if !self.exited_servers.is_empty() {
            return Some(format!("servers {:?} exited during the test", self.exited_servers));
        }
        let stats = &self.summary.stats;
        if stats.latencies.total() == 0 {
            return Some("no write succeeded".to_owned());
        }
        let is_overload =
            |kind: &String| OVERLOAD_ERRORS.iter().any(|start| kind.starts_with(start));
        let others: Vec<&String> = stats.errors.keys().filter(|kind| !is_overload(kind)).collect();
        (!others.is_empty())
            .then(|| format!("writes failed for reasons other than overload: {others:?}"))
    }
}

/// Writes for `duration`, then checks that every server is running, responds and has the same
/// state.
pub async fn soak_2116(duration: Duration) -> SoakReport {
    let boss = Boss::start(KEYS, VALUE_BYTES).await;
    let connections = boss.connect(CONNECTIONS).await;
    let writers = connections
        .callers(CLIENTS)
        .map(|caller| bench::Put::new(caller, boss.target.clone()))
        .collect();
    let summary =
        drive::<bench::Put>(writers, Pace { stop: Stop::After(duration), rate: None }).await;
    let resident_bytes = usage::resident_bytes(&boss.pids());
    let has_exited =
        |id: &u64| boss.cluster.server(*id).is_none_or(|process| process.exit().is_some());
    let exited_servers: Vec<u64> = boss.cluster.server_ids().filter(has_exited).collect();
    if exited_servers.is_empty() {
        // A panicked core exits its process; a hung one is detected here.
        for id in boss.cluster.server_ids() {
            boss.cluster.wait_for_server(id).await;
        }
        boss.cluster.assert_states_are_equal().await;
    }
    SoakReport { summary, resident_bytes, exited_servers }
}

impl SoakReport {
    /// The report as JSON.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!({
            "passed": self.passed(), "died": self.exited_servers, "residentBytes": self.resident_bytes,
            "load": self.summary.to_json(),
        })
    }
}

impl fmt::Display for SoakReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let resident: Vec<String> =
            self.resident_bytes.iter().map(|bytes| format!("{:.0}", *bytes as f64 / MIB)).collect();
        writeln!(f, "{}RSS MiB of each server: {}", self.summary.to_text(), resident.join(", "))?;
        match self.problem() {
            None => write!(f, "every server survived, responded and had the same state at the end"),
            Some(problem) => write!(f, "FAILED: {problem}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_soak_fails_on_any_error_that_overload_does_not_explain() {
        let report_with_error = |error: &str| {
            let mut stats = bench::WorkerStats::default();
            stats.latencies.record(Duration::from_millis(1));
            stats.record_error(error);
            let summary = Summary { stats, elapsed: Duration::from_secs(1) };
            SoakReport { summary, resident_bytes: Vec::new(), exited_servers: Vec::new() }
        };
        for error in [
            "ResourceExhausted: too many writes wait",
            "Unavailable: no server leads",
            "DeadlineExceeded: ",
        ] {
            assert!(report_with_error(error).passed(), "{error}");
        }
        for error in ["Internal: the servers' logs say more", "no answer", "a worker panicked"] {
            let soak = report_with_error(error);
            assert!(!soak.passed() && soak.to_string().contains(error), "{soak}");
        }
    }
}
