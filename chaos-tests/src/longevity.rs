//! The longevity test: one long-running cluster. In each round, clients work, pods are created and
//! deleted, and faults are injected that restart no process. After each round, the resource usage
//! of every server and agent is measured.

mod failure_report;
mod resource_usage;
mod round;

use std::{
    fs, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use boss_verify::run::COVERAGE_CHECK;
use tokio::time::Instant;

use crate::{
    checkers::{
        Verdict,
        guarantees::CheckResult,
        leaks::{self, UsageHistory},
        panics,
        trend::SAMPLES_MIN,
        violation,
    },
    cluster::{Cluster, Isolation, Placement, Spec},
    history::{Event, Recorder},
    net,
    sprint::harness_failure,
};

/// The minimum average number of completed operations per round. With fewer, a leak would not show.
const COMPLETED_MIN: usize = 100;

/// The parameters of a longevity test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The seed of all random choices.
    pub seed: u64,
    /// The number of servers, 1 to 7.
    pub servers: usize,
    /// The number of nodes.
    pub nodes: usize,
    /// The minimum duration. The last round is completed, and rounds continue until the leak
    /// checker has enough samples.
    pub duration: Duration,
}

impl Options {
    /// The command that repeats this test, with the duration rounded up to minutes.
    #[must_use]
    pub fn command(&self) -> String {
        let Self { seed, servers, nodes, duration } = self;
        let minutes = duration.as_secs().div_ceil(60);
        format!(
            "boss-chaos life --seed {seed} --servers {servers} --nodes {nodes} --minutes {minutes}"
        )
    }
}

/// The outcome of a longevity test.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// The verdict of each guarantee.
    pub results: Vec<CheckResult>,
    /// The number of operations that got a response.
    pub completed: usize,
    /// The number of faults that took effect.
    pub faults: usize,
    /// The resource usage of each process after each round.
    pub usage: Vec<UsageHistory>,
}

impl Outcome {
    /// Whether every guarantee held conclusively.
    #[must_use]
    pub fn passed(&self) -> bool {
        !self.results.is_empty() && self.results.iter().all(|result| result.verdict.is_valid())
    }

    /// The guarantees that were violated or inconclusive.
    pub fn failures(&self) -> impl Iterator<Item = &CheckResult> {
        self.results.iter().filter(|result| !result.verdict.is_valid())
    }

    /// The number of completed rounds.
    #[must_use]
    pub fn rounds(&self) -> usize {
        self.usage.iter().map(|history| history.sizes.len()).max().unwrap_or_default()
    }
}

/// Runs the test. The report, history, measurements and logs go to a directory under `reports`,
/// which is deleted if the test passes.
pub fn run(options: &Options, reports: &Path) -> io::Result<(Outcome, PathBuf)> {
    let dir = reports.join(format!("life-{}", options.seed));
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    fs::create_dir_all(&dir)?;
    let test = || net::in_new_namespaces(async || run_rounds(options, &dir).await);
    let (outcome, events) = match catch_unwind(AssertUnwindSafe(test)) {
        Ok(result) => result?,
        Err(panic) => {
            (Outcome { results: vec![harness_failure(&*panic)], ..Outcome::default() }, Vec::new())
        }
    };
    fs::write(dir.join("sizes.json"), serde_json::to_string_pretty(&outcome.usage)?)?;
    if outcome.passed() {
        fs::remove_dir_all(&dir)?;
    } else {
        failure_report::write_page(options, &outcome, events, &dir)?;
    }
    Ok((outcome, dir))
}

/// Runs all rounds. Returns the outcome and the history of the first failed round, or else of the
/// last one.
async fn run_rounds(options: &Options, dir: &Path) -> (Outcome, Vec<Event>) {
    let Options { servers, nodes, .. } = *options;
    // Use a small log, or the test would end before the log reaches its steady size.
    let spec = Spec {
        servers,
        nodes,
        placement: Placement::Isolated(Isolation::default()),
        small_log: true,
        ..Spec::default()
    };
    let logs = dir.join("logs");
    let mut cluster = Cluster::start_for_report(spec, &logs).await;
    let deadline = Instant::now() + options.duration;
    let mut outcome =
        Outcome { usage: resource_usage::empty_histories(&cluster), ..Outcome::default() };
    let mut problems = Vec::new();
    let mut events = Vec::new();
    while problems.is_empty() && (Instant::now() < deadline || outcome.rounds() < SAMPLES_MIN) {
        let all_passed = outcome.failures().next().is_none();
        let recorder =
            if all_passed { failure_report::recorder(dir) } else { Ok(Recorder::in_memory()) };
        let recorder = Arc::new(recorder.expect("failed to create the history file"));
        match round::run(options, outcome.rounds() as u64, &recorder, &mut cluster).await {
            Ok(report) => {
                outcome.completed += report.coverage.total_responses();
                outcome.faults += report.coverage.faults;
                merge_verdicts(&mut outcome.results, report.results);
            }
            Err(problem) => problems.push(problem),
        }
        if all_passed {
            events = recorder.events().expect("failed to read the history");
        }
        resource_usage::measure(&cluster, &mut outcome.usage).await;
    }
    let recovery =
        if problems.is_empty() { Verdict::Valid } else { violation(problems.join("; ")) };
    let leak_verdict = leaks::check(&outcome.usage);
    let final_checks = [
        ("the cluster recovers", recovery),
        ("no resource leaks over the lifetime of a cluster", leak_verdict),
        ("no process panics", panics::check(&cluster.panics())),
        (COVERAGE_CHECK, check_coverage(&outcome)),
    ];
    outcome
        .results
        .extend(final_checks.map(|(guarantee, verdict)| CheckResult { guarantee, verdict }));
    if !outcome.passed() {
        // The verdict does not depend on the logs.
        let _ = cluster.copy_logs(&logs);
    }
    (outcome, events)
}

/// Checks that the test did enough work. Individual faults may fail to take effect, but a run
/// without any proves nothing.
fn check_coverage(outcome: &Outcome) -> Verdict {
    let Outcome { completed, faults, .. } = outcome;
    if *completed >= COMPLETED_MIN * outcome.rounds() && *faults > 0 {
        return Verdict::Valid;
    }
    let rounds = outcome.rounds();
    Verdict::Unknown(format!(
        "{completed} operations completed and {faults} faults took effect in {rounds} rounds"
    ))
}

/// Merges a round's verdicts, keeping the worst of each. Coverage is checked over all rounds
/// instead.
fn merge_verdicts(all: &mut Vec<CheckResult>, round: Vec<CheckResult>) {
    for CheckResult { guarantee, verdict } in
        round.into_iter().filter(|result| result.guarantee != COVERAGE_CHECK)
    {
        match all.iter_mut().find(|existing| existing.guarantee == guarantee) {
            Some(existing) => {
                existing.verdict =
                    std::mem::replace(&mut existing.verdict, Verdict::Valid).and(verdict)
            }
            None => all.push(CheckResult { guarantee, verdict }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::leaks::ResourceUsage;

    #[test]
    fn a_violation_in_one_round_persists_and_a_quiet_round_is_ignored() {
        let round = |verdict| vec![CheckResult { guarantee: "p", verdict }];
        let mut all = round(Verdict::Valid);
        merge_verdicts(
            &mut all,
            vec![CheckResult {
                guarantee: COVERAGE_CHECK,
                verdict: Verdict::Unknown("too little".to_owned()),
            }],
        );
        assert_eq!(all, round(Verdict::Valid));
        merge_verdicts(&mut all, round(violation("lost")));
        merge_verdicts(&mut all, round(Verdict::Valid));
        assert_eq!(all, round(violation("lost")));
    }

    #[test]
    fn a_run_without_effective_faults_or_responses_does_not_pass() {
        let histories = vec![UsageHistory {
            name: "server-1".to_owned(),
            sizes: vec![ResourceUsage::default(); 2],
        }];
        let complete = Outcome {
            completed: 2 * COMPLETED_MIN,
            faults: 1,
            usage: histories,
            ..Outcome::default()
        };
        assert!(check_coverage(&complete).is_valid());
        assert!(!check_coverage(&Outcome { faults: 0, ..complete.clone() }).is_valid());
        assert!(!check_coverage(&Outcome { completed: 0, ..complete }).is_valid());
    }

    #[test]
    fn the_repeat_command_rounds_the_duration_up() {
        let options = Options { seed: 7, servers: 3, nodes: 1, duration: Duration::from_secs(150) };
        assert_eq!(options.command(), "boss-chaos life --seed 7 --servers 3 --nodes 1 --minutes 3");
    }
}
