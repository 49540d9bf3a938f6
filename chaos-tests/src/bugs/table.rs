//! Every deliberate bug, what runs to find it, and in which servers it is.

use futures_util::future::LocalBoxFuture;

use super::{agents, durability, reading, rights, states, working};
use crate::{
    checkers::{Verdict, jobs, judged::Judged, services, stateful_sets},
    cluster::{Apart, Bugged, Cluster, Spec, Where},
    nemesis::Family,
    workload::containers,
};

/// What kind of test finds a bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layer {
    /// The workloads and judges that all sprints and `bossctl verify` have, without any fault.
    Clients,
    /// A scenario that brings about what the bug needs.
    Scenario,
    /// The container workload, which needs root.
    Containers,
}

impl Layer {
    /// As tables show it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Clients => "clients and judges",
            Self::Scenario => "scenario",
            Self::Containers => "container workload",
        }
    }
}

/// What the harness breaks as well when it, or the machine, does not get something done.
const ABOUT_RUNNING: [&str; 5] = [
    "everything comes back",
    "no server ends by itself",
    "nothing panics",
    "the last write is done and told",
    "nothing grows",
];

/// Runs on a cluster and tells which promises were kept.
type Run = for<'a> fn(&'a mut Cluster) -> LocalBoxFuture<'a, Vec<Judged>>;

/// One deliberate bug.
pub struct Known {
    /// As the programs know it.
    pub name: &'static str,
    /// What kind of test finds it.
    pub layer: Layer,
    /// The machine that has it; none for all.
    pub only: Option<&'static str>,
    /// Servers and nodes that it needs.
    pub size: (usize, usize),
    /// What finds it.
    pub run: Run,
    /// The promises that it is to break; any other one that breaks is another find.
    pub promises: &'static [&'static str],
    /// Kinds of faults without which ordinary sprints hardly show it.
    pub faults: &'static [Family],
}

impl Known {
    const fn new(name: &'static str, layer: Layer, size: (usize, usize), run: Run) -> Self {
        Self { name, layer, only: None, size, run, promises: &[], faults: &[] }
    }

    const fn of_containers(name: &'static str) -> Self {
        Self::new(name, Layer::Containers, (1, 2), |cluster| {
            Box::pin(containers::change_and_kill(cluster))
        })
    }

    const fn breaks(self, promises: &'static [&'static str]) -> Self {
        Self { promises, ..self }
    }

    const fn under(self, faults: &'static [Family]) -> Self {
        Self { faults, ..self }
    }

    const fn only(self, machine: &'static str) -> Self {
        Self { only: Some(machine), ..self }
    }

    /// Whether a simulation can show it: there are no sandboxes in it.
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
                | "job-retried"
                | "unready-endpoint"
                | "volume-emptied"
        )
    }

    /// Whether this verdict of what is made for the bug shows it.
    #[must_use]
    pub fn is_shown_by(&self, judged: &Judged) -> bool {
        matches!(judged.verdict, Verdict::Invalid(_)) && self.promises.contains(&judged.promise)
    }

    /// Whether this promise shows it when it breaks where everything is judged, as in sprints and simulations. There a
    /// bug breaks more than one promise, and which is told first is up to the seed.
    #[must_use]
    pub fn may_break(&self, promise: &str) -> bool {
        self.promises.contains(&promise) || !ABOUT_RUNNING.contains(&promise)
    }

    /// As clusters are given it.
    #[must_use]
    pub fn bugged(&self) -> Bugged {
        Bugged { name: self.name, only: self.only }
    }

    /// What is started for it, without the bug.
    #[must_use]
    pub fn spec(&self) -> Spec {
        let place = match self.layer {
            Layer::Clients | Layer::Scenario => Where::Here,
            Layer::Containers => Where::Apart(Apart::default()),
        };
        Spec { servers: self.size.0, nodes: self.size.1, place, ..Spec::default() }
    }
}

/// All that are found by whole clusters. `raft` finds some of them, and two more, in the state machine alone.
pub const ALL: [Known; 29] = [
    Known::new("stale-read", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(reading::from_a_deposed_leader(cluster))
    })
    .breaks(&["a read sees every write acknowledged before it"])
    .under(&[Family::Partition]),
    Known::new("ack-before-fsync", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(durability::kill_all(cluster))
    })
    .breaks(&["what was acknowledged is never lost"])
    .under(&[Family::DiskLoss]),
    Known::new("lost-watch-event", Layer::Clients, (3, 0), |cluster| {
        Box::pin(working::briefly(cluster))
    })
    .breaks(&["watches are ordered, unique and complete"]),
    Known::new("lost-at-compaction", Layer::Scenario, (1, 0), |cluster| {
        Box::pin(reading::across_a_compaction(cluster))
    })
    .breaks(&["a watch is complete, or says that it is not"]),
    Known::new("expired-swallowed", Layer::Scenario, (1, 0), |cluster| {
        Box::pin(reading::across_a_compaction(cluster))
    })
    .breaks(&["a watch is complete, or says that it is not"]),
    Known::new("bookmark-ahead", Layer::Clients, (3, 0), |cluster| {
        Box::pin(working::past_bookmarks(cluster))
    })
    .breaks(&["watches are ordered, unique and complete"]),
    Known::new("double-bind", Layer::Scenario, (3, 2), |cluster| {
        Box::pin(agents::bindings_across_leaders(cluster))
    })
    .breaks(&["a pod is bound once"])
    .under(&[Family::Transfer]),
    Known::new("stale-rights", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(rights::take_a_binding_away(cluster))
    })
    .breaks(&["nothing is done without permission at its own place in the log"]),
    Known::new("request-forgotten", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(working::ask_again(cluster))
    })
    .breaks(&["a request is done once, and answered as before"])
    .under(&[Family::Pause]),
    Known::new("purge-before-snapshot", Layer::Scenario, (1, 0), |cluster| {
        Box::pin(durability::kill_after_a_snapshot(cluster))
    })
    .breaks(&[
        "everything comes back",
        "what was acknowledged is never lost",
        "no server ends by itself",
    ])
    .under(&[Family::Snapshot, Family::DiskLoss]),
    Known::new("half-txn", Layer::Clients, (3, 0), |cluster| Box::pin(working::briefly(cluster)))
        .breaks(&["transactions are whole and alone"]),
    Known::new("revocation-ignored", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(rights::revoke_a_token(cluster))
    })
    .only("server-2")
    .breaks(&["a revoked credential counts nowhere"]),
    Known::new("quota-not-applied", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(rights::crowd_a_quota(cluster))
    })
    .breaks(&["nobody gets above a quota"]),
    Known::new("state-differs", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(states::write_and_compare(cluster))
    })
    .only("server-2")
    // In a simulation the odd server has put itself right, by an end and a start, before anybody compares.
    .breaks(&["equal states at equal indexes", "no server ends by itself"]),
    Known::new("torn-tail-taken", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(durability::flip_a_byte(cluster))
    })
    .only("server-3")
    .breaks(&["equal states at equal indexes"])
    .under(&[Family::DiskLoss]),
    Known::new("vote-not-kept", Layer::Scenario, (3, 0), |cluster| {
        Box::pin(durability::restart_alone(cluster))
    })
    .breaks(&["a server never goes back to an earlier term"])
    .under(&[Family::Kill]),
    Known::new("orphan-sandbox", Layer::Scenario, (1, 1), |cluster| {
        Box::pin(agents::delete_a_pod(cluster))
    })
    .breaks(&["no sandbox is left behind"]),
    Known::new("second-sandbox", Layer::Scenario, (1, 1), |cluster| {
        Box::pin(agents::restart_an_agent(cluster))
    })
    .breaks(&["a pod has one sandbox at a time"])
    .under(&[Family::Agent]),
    Known::new("pages-differ", Layer::Clients, (3, 0), |cluster| {
        Box::pin(working::briefly(cluster))
    })
    .breaks(&["sets are complete, and retries done once"]),
    Known::new("precondition-ignored", Layer::Clients, (3, 0), |cluster| {
        Box::pin(working::briefly(cluster))
    })
    .breaks(&["registers are linearizable"]),
    Known::new("departure-untold", Layer::Clients, (3, 0), |cluster| {
        Box::pin(working::briefly(cluster))
    })
    .breaks(&["filtered watches tell what concerns them"]),
    Known::new("claimed-pod-stays-in-pool", Layer::Scenario, (3, 1), |cluster| {
        Box::pin(crate::pools::claim_under_faults(cluster))
    })
    .breaks(&[crate::checkers::claims::PROMISE]),
    Known::new("command-run-twice", Layer::Scenario, (3, 1), |cluster| {
        Box::pin(crate::commands::run_under_faults(cluster))
    })
    .breaks(&[crate::checkers::commands::RUNS_ONCE]),
    Known::new("command-output-skipped", Layer::Scenario, (3, 1), |cluster| {
        Box::pin(crate::commands::run_under_faults(cluster))
    })
    .breaks(&[crate::checkers::commands::NO_GAP]),
    Known::new("snapshot-not-copied", Layer::Scenario, (3, 3), |cluster| {
        Box::pin(crate::snapshots::restore_after_losses_and_heal(cluster))
    })
    .breaks(&[crate::checkers::snapshots::PROMISE]),
    Known::new("claim-ignored", Layer::Scenario, (1, 1), |cluster| {
        Box::pin(agents::copy_an_agent(cluster))
    })
    .breaks(&["a pod has one sandbox at a time"])
    .under(&[Family::AgentCopy]),
    Known::of_containers("job-retried").breaks(&[jobs::RUN_ONCE]),
    Known::of_containers("unready-endpoint").breaks(&[services::PROMISE]),
    Known::of_containers("volume-emptied").breaks(&[stateful_sets::DURABLE]),
];

/// The bug of this name.
#[must_use]
pub fn named(name: &str) -> Option<&'static Known> {
    static TABLE: [Known; 29] = ALL;
    TABLE.iter().find(|known| known.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::checkers::{
        broken,
        judged::{Watched, of_clients},
    };

    #[test]
    fn each_bug_has_one_line_and_a_name_of_its_own() {
        let names: BTreeSet<&str> = ALL.iter().map(|known| known.name).collect();
        assert_eq!(names.len(), ALL.len());
        assert!(
            ALL.iter().all(|known| named(known.name).is_some_and(|found| found.size == known.size))
        );
    }

    /// Where programs with deliberate bugs have their names from. No other program knows them: this one reads the text.
    const PROGRAMS: &str = include_str!("../../../base/src/bugs.rs");

    #[test]
    fn the_table_has_each_bug_that_programs_can_be_given_and_no_other() {
        let named =
            |line: &'static str| Some(line.trim().strip_prefix("(\"")?.split_once("\", Bug::")?.0);
        let given: BTreeSet<&str> = PROGRAMS.lines().filter_map(named).collect();
        let known: BTreeSet<&str> = ALL.iter().map(|known| known.name).collect();
        assert_eq!(known, given);
    }

    #[test]
    fn each_bug_breaks_a_promise_and_what_clients_find_is_one_of_theirs() {
        let judged = of_clients(&[], &Watched::default());
        for known in &ALL {
            assert!(!known.promises.is_empty(), "{}", known.name);
            let is_theirs = |promise: &&str| judged.iter().any(|judged| judged.promise == *promise);
            assert!(
                known.layer != Layer::Clients || known.promises.iter().all(is_theirs),
                "{}",
                known.name
            );
        }
    }

    #[test]
    fn a_run_that_failed_shows_only_a_bug_that_is_to_keep_servers_away() {
        let [purge, stale] =
            ["purge-before-snapshot", "stale-read"].map(|name| named(name).expect("it is there"));
        let failed = |verdict| Judged { promise: "everything comes back", verdict };
        assert!(
            purge.is_shown_by(&failed(broken("it ended")))
                && !stale.is_shown_by(&failed(broken("it ended")))
        );
        assert!(!purge.is_shown_by(&failed(Verdict::Unknown("nobody looked".to_owned()))));
        assert!(
            purge.may_break("no server ends by itself")
                && !stale.may_break("no server ends by itself")
        );
        assert!(stale.may_break("registers are linearizable"));
    }
}
