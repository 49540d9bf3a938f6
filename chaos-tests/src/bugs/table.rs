//! The table of deliberate bugs, with the scenario that detects each and the servers that have it.

use futures_util::future::LocalBoxFuture;

use super::{agents, durability, permissions, reads, states, workloads};
use crate::{
    checkers::{Verdict, guarantees::CheckResult, jobs, services, stateful_sets},
    cluster::{Cluster, InjectedBug, Isolation, Placement, Spec},
    nemesis::Family,
    workload::containers,
};

/// The kind of test that detects a bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layer {
    /// The standard workloads and checkers of sprints and `bossctl verify`, without faults.
    Clients,
    /// A dedicated scenario that creates the conditions that the bug needs.
    Scenario,
    /// The container workload, which needs root.
    Containers,
}

impl Layer {
    /// The name in result tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Clients => "clients and checkers",
            Self::Scenario => "scenario",
            Self::Containers => "container workload",
        }
    }
}

/// The guarantees that also fail when the harness or the machine has a problem.
const HARNESS_SENSITIVE: [&str; 5] = [
    "the cluster recovers",
    "no server exits unexpectedly",
    "no process panics",
    "the last write is done and told",
    "no resource leaks",
];

/// A scenario: runs on a cluster and returns a verdict for each guarantee.
type Scenario = for<'a> fn(&'a mut Cluster) -> LocalBoxFuture<'a, Vec<CheckResult>>;

/// A deliberate bug and the way to detect it.
pub struct KnownBug {
    /// The bug's name in `BOSS_BUG`.
    pub name: &'static str,
    /// The kind of test that detects it.
    pub layer: Layer,
    /// The only machine that has the bug, or `None` if all do.
    pub only_on: Option<&'static str>,
    /// The numbers of servers and nodes that it needs.
    pub size: (usize, usize),
    /// The scenario that detects it.
    pub scenario: Scenario,
    /// The guarantees that it is expected to violate. Any other violation is a separate finding.
    pub guarantees: &'static [&'static str],
    /// The fault families without which ordinary sprints rarely expose it.
    pub faults: &'static [Family],
}

impl KnownBug {
    const fn new(
        name: &'static str,
        layer: Layer,
        size: (usize, usize),
        scenario: Scenario,
    ) -> Self {
        Self { name, layer, only_on: None, size, scenario, guarantees: &[], faults: &[] }
    }

    const fn for_containers(name: &'static str) -> Self {
        Self::new(name, Layer::Containers, (1, 2), |cluster| {
            Box::pin(containers::change_and_kill(cluster))
        })
    }

    const fn breaks(self, guarantees: &'static [&'static str]) -> Self {
        Self { guarantees, ..self }
    }

    const fn needs_faults(self, faults: &'static [Family]) -> Self {
        Self { faults, ..self }
    }

    const fn only_on(self, machine: &'static str) -> Self {
        Self { only_on: Some(machine), ..self }
    }

    /// Whether a simulation, which has no sandboxes, can expose the bug.
    #[must_use]
    pub fn is_simulated(&self) -> bool {
        !matches!(
            self.name,
            "orphan-sandbox"
                | "command-run-twice"
                | "command-output-skipped"
                | "second-sandbox"
                | "claim-ignored"
                | "claimed-pod-stays-in-pool"
                | "snapshot-not-copied"
                | "volume-snapshot-not-copied"
                | "partial-fork"
                | "move-loses-memory"
                | "job-retried"
                | "unready-endpoint"
                | "volume-emptied"
        )
    }

    /// Whether this verdict is a violation of one of the bug's expected guarantees.
    #[must_use]
    pub fn is_detected_by(&self, result: &CheckResult) -> bool {
        matches!(result.verdict, Verdict::Invalid(_)) && self.guarantees.contains(&result.guarantee)
    }

    /// Whether a violation of this guarantee counts as detecting the bug in a sprint or simulation.
    /// There, a bug violates several guarantees, and the seed determines which is reported first.
    #[must_use]
    pub fn may_break(&self, guarantee: &str) -> bool {
        self.guarantees.contains(&guarantee) || !HARNESS_SENSITIVE.contains(&guarantee)
    }

    /// The bug as a cluster setting.
    #[must_use]
    pub fn injection(&self) -> InjectedBug {
        InjectedBug { name: self.name, only_on: self.only_on }
    }

    /// The cluster spec for the bug's scenario, without the bug enabled.
    #[must_use]
    pub fn spec(&self) -> Spec {
        let placement = match self.layer {
            Layer::Clients | Layer::Scenario => Placement::Loopback,
            Layer::Containers => Placement::Isolated(Isolation::default()),
        };
        Spec { servers: self.size.0, nodes: self.size.1, placement, ..Spec::default() }
    }
}

/// All bugs that cluster tests detect. The `raft` crate detects some of them, and two more, in the
/// state machine alone.
pub const ALL: [KnownBug; 32] = [
    KnownBug::new("stale-read", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(reads::read_from_deposed_leader(cluster))
    })
    .breaks(&["a read sees every write acknowledged before it"])
    .needs_faults(&[Family::Partition]),
    KnownBug::new("ack-before-fsync", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(durability::kill_all(cluster))
    })
    .breaks(&["no acknowledged write is lost"])
    .needs_faults(&[Family::DiskLoss]),
    KnownBug::new("lost-watch-event", Layer::Clients, (3, 0), |cluster| {
        Box::pin(workloads::run_briefly(cluster))
    })
    .breaks(&["watches are ordered, unique and complete"]),
    KnownBug::new("lost-at-compaction", Layer::Scenario, (1, 0), |cluster| {
        Box::pin(reads::watch_across_compaction(cluster))
    })
    .breaks(&["a watch is complete or reports expiry"]),
    KnownBug::new("expired-swallowed", Layer::Scenario, (1, 0), |cluster| {
        Box::pin(reads::watch_across_compaction(cluster))
    })
    .breaks(&["a watch is complete or reports expiry"]),
    KnownBug::new("bookmark-ahead", Layer::Clients, (3, 0), |cluster| {
        Box::pin(workloads::run_past_bookmarks(cluster))
    })
    .breaks(&["watches are ordered, unique and complete"]),
    KnownBug::new("double-bind", Layer::Scenario, (3, 2), |cluster| {
        Box::pin(agents::bindings_across_leaders(cluster))
    })
    .breaks(&["a pod is bound once"])
    .needs_faults(&[Family::Transfer]),
    KnownBug::new("stale-rights", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(permissions::delete_a_binding(cluster))
    })
    .breaks(&["nothing is done without permission at its own place in the log"]),
    KnownBug::new("request-forgotten", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(workloads::retry_late(cluster))
    })
    .breaks(&["a retried request is applied once"])
    .needs_faults(&[Family::Pause]),
    KnownBug::new("purge-before-snapshot", Layer::Scenario, (1, 0), |cluster| {
        Box::pin(durability::kill_after_a_snapshot(cluster))
    })
    .breaks(&[
        "the cluster recovers",
        "no acknowledged write is lost",
        "no server exits unexpectedly",
    ])
    .needs_faults(&[Family::Snapshot, Family::DiskLoss]),
    KnownBug::new("half-txn", Layer::Clients, (3, 0), |cluster| {
        Box::pin(workloads::run_briefly(cluster))
    })
    .breaks(&["transactions are whole and alone"]),
    KnownBug::new("revocation-ignored", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(permissions::revoke_a_token(cluster))
    })
    .only_on("server-2")
    .breaks(&["a revoked credential counts nowhere"]),
    KnownBug::new("quota-not-applied", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(permissions::exceed_a_quota(cluster))
    })
    .breaks(&["nobody gets above a quota"]),
    KnownBug::new("state-differs", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(states::write_and_compare(cluster))
    })
    .only_on("server-2")
    // In a simulation, the diverged server exits and repairs itself before the states are compared.
    .breaks(&["equal states at equal indexes", "no server exits unexpectedly"]),
    KnownBug::new("torn-tail-taken", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(durability::flip_a_byte(cluster))
    })
    .only_on("server-3")
    .breaks(&["equal states at equal indexes"])
    .needs_faults(&[Family::DiskLoss]),
    KnownBug::new("vote-not-kept", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(durability::restart_alone(cluster))
    })
    .breaks(&["a server's term never decreases"])
    .needs_faults(&[Family::Kill]),
    KnownBug::new("orphan-sandbox", Layer::Scenario, (1, 1), |cluster| {
        Box::pin(agents::delete_a_pod(cluster))
    })
    .breaks(&["no sandbox is left behind"]),
    KnownBug::new("second-sandbox", Layer::Scenario, (1, 1), |cluster| {
        Box::pin(agents::restart_an_agent(cluster))
    })
    .breaks(&["a pod has one sandbox at a time"])
    .needs_faults(&[Family::Agent]),
    KnownBug::new("pages-differ", Layer::Clients, (3, 0), |cluster| {
        Box::pin(workloads::run_briefly(cluster))
    })
    .breaks(&["sets are complete, and retries done once"]),
    KnownBug::new("precondition-ignored", Layer::Clients, (3, 0), |cluster| {
        Box::pin(workloads::run_briefly(cluster))
    })
    .breaks(&["registers are linearizable"]),
    KnownBug::new("departure-untold", Layer::Clients, (3, 0), |cluster| {
        Box::pin(workloads::run_briefly(cluster))
    })
    .breaks(&["filtered watches tell what concerns them"]),
    KnownBug::new("claimed-pod-stays-in-pool", Layer::Scenario, (3, 1), |cluster| {
        Box::pin(crate::pools::claim_under_faults(cluster))
    })
    .breaks(&[crate::checkers::claims::GUARANTEE]),
    KnownBug::new("command-run-twice", Layer::Scenario, (3, 1), |cluster| {
        Box::pin(crate::commands::run_under_faults(cluster))
    })
    .breaks(&[crate::checkers::commands::RUNS_ONCE]),
    KnownBug::new("command-output-skipped", Layer::Scenario, (3, 1), |cluster| {
        Box::pin(crate::commands::run_under_faults(cluster))
    })
    .breaks(&[crate::checkers::commands::NO_GAP]),
    KnownBug::new("snapshot-not-copied", Layer::Scenario, (3, 3), |cluster| {
        Box::pin(crate::snapshots::restore_after_losses_and_heal(cluster))
    })
    .breaks(&[crate::checkers::snapshots::GUARANTEE]),
    KnownBug::new("volume-snapshot-not-copied", Layer::Scenario, (3, 3), |cluster| {
        Box::pin(crate::volume_snapshots::restore_after_losses(cluster))
    })
    .breaks(&[crate::checkers::snapshots::GUARANTEE]),
    KnownBug::new("partial-fork", Layer::Scenario, (3, 1), |cluster| {
        Box::pin(crate::forks::fork_under_faults(cluster))
    })
    .breaks(&[crate::checkers::forks::GUARANTEE]),
    KnownBug::new("move-loses-memory", Layer::Scenario, (3, 2), |cluster| {
        Box::pin(crate::moves::move_under_faults(cluster))
    })
    .breaks(&[crate::checkers::moves::GUARANTEE]),
    KnownBug::new("claim-ignored", Layer::Scenario, (1, 1), |cluster| {
        Box::pin(agents::copy_an_agent(cluster))
    })
    .breaks(&["a pod has one sandbox at a time"])
    .needs_faults(&[Family::AgentCopy]),
    KnownBug::for_containers("job-retried").breaks(&[jobs::RUN_ONCE]),
    KnownBug::for_containers("unready-endpoint").breaks(&[services::GUARANTEE]),
    KnownBug::for_containers("volume-emptied").breaks(&[stateful_sets::DURABLE]),
];

/// Looks up a bug by name.
#[must_use]
pub fn find_by_name(name: &str) -> Option<&'static KnownBug> {
    static TABLE: [KnownBug; ALL.len()] = ALL;
    TABLE.iter().find(|bug| bug.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::checkers::{
        guarantees::{WatchLogs, check_all},
        violation,
    };

    #[test]
    fn bug_names_are_unique() {
        let names: BTreeSet<&str> = ALL.iter().map(|known| known.name).collect();
        assert_eq!(names.len(), ALL.len());
        assert!(
            ALL.iter().all(|known| find_by_name(known.name).is_some_and(|found| found.size == known.size))
        );
    }

    /// The source file that defines the bugs' names. They are compiled only into builds with bugs,
    /// so this test parses the text.
    const BUGS_SOURCE: &str = include_str!("../../../base/src/bugs.rs");

    #[test]
    fn the_table_lists_exactly_the_bugs_in_the_source() {
        let parse_name =
            |line: &'static str| Some(line.trim().strip_prefix("(\"")?.split_once("\", Bug::")?.0);
        let in_source: BTreeSet<&str> = BUGS_SOURCE.lines().filter_map(parse_name).collect();
        let known: BTreeSet<&str> = ALL.iter().map(|known| known.name).collect();
        assert_eq!(known, in_source);
    }

    #[test]
    fn each_bug_violates_a_guarantee_that_its_test_checks() {
        let results = check_all(&[], &WatchLogs::default());
        for known in &ALL {
            assert!(!known.guarantees.is_empty(), "{}", known.name);
            let is_checked_by_clients =
                |guarantee: &&str| results.iter().any(|result| result.guarantee == *guarantee);
            assert!(
                known.layer != Layer::Clients || known.guarantees.iter().all(is_checked_by_clients),
                "{}",
                known.name
            );
        }
    }

    #[test]
    fn a_failed_recovery_counts_only_for_bugs_that_prevent_recovery() {
        let [purge, stale] = ["purge-before-snapshot", "stale-read"]
            .map(|name| find_by_name(name).expect("the bug exists"));
        let failed = |verdict| CheckResult { guarantee: "the cluster recovers", verdict };
        assert!(
            purge.is_detected_by(&failed(violation("it ended")))
                && !stale.is_detected_by(&failed(violation("it ended")))
        );
        assert!(!purge.is_detected_by(&failed(Verdict::Unknown("not checked".to_owned()))));
        assert!(
            purge.may_break("no server exits unexpectedly")
                && !stale.may_break("no server exits unexpectedly")
        );
        assert!(stale.may_break("registers are linearizable"));
    }
}
