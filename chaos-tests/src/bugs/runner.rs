//! Runs the scenario of a bug. A failure of the harness or of a server's start does not count as
//! detecting it.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use bossctl_bootstrap::dev::shell_image;
use futures_util::future::LocalBoxFuture;

use super::{KnownBug, Layer};
use crate::{
    checkers::guarantees::CheckResult,
    cluster::{Cluster, Spec},
    net,
    sprint::harness_failure,
};

/// The result of one scenario run.
#[derive(Debug, Clone)]
pub struct ScenarioResult {
    /// The verdict of each checked guarantee.
    pub results: Vec<CheckResult>,
    /// The time from starting the cluster to the verdict.
    pub elapsed: Duration,
}

impl ScenarioResult {
    /// The first violation that is characteristic of this bug.
    #[must_use]
    pub fn violation_for(&self, bug: &KnownBug) -> Option<&CheckResult> {
        self.results.iter().find(|result| bug.is_detected_by(result))
    }

    /// Whether every guarantee held conclusively.
    #[must_use]
    pub fn passed(&self) -> bool {
        !self.results.is_empty() && self.results.iter().all(|result| result.verdict.is_valid())
    }
}

/// Runs a bug's scenario on a new cluster, with or without the bug.
#[must_use]
pub fn run_scenario(bug: &KnownBug, with_bug: bool) -> ScenarioResult {
    let spec = Spec { bug: with_bug.then(|| bug.injection()), ..bug.spec() };
    if bug.layer != Layer::Containers {
        return run_on_new_cluster(spec, bug.scenario);
    }
    let scenario = async || {
        let mut cluster = Cluster::prepare(spec);
        shell_image::preload(cluster.layout()).expect("this machine has a shell");
        cluster.isolate_machines(spec.placement).await;
        let mut cluster = cluster.bring_up().await;
        (bug.scenario)(&mut cluster).await
    };
    timed(|| net::in_new_namespaces(scenario).expect("root may create namespaces"))
}

/// Runs `work` on a new cluster.
pub(super) fn run_on_new_cluster(
    spec: Spec,
    work: impl for<'a> FnOnce(&'a mut Cluster) -> LocalBoxFuture<'a, Vec<CheckResult>>,
) -> ScenarioResult {
    timed(|| run(spec, work))
}

fn timed(scenario: impl FnOnce() -> Vec<CheckResult>) -> ScenarioResult {
    let start = SystemClock.monotonic();
    let results = catch_unwind(AssertUnwindSafe(scenario))
        .unwrap_or_else(|panic| vec![harness_failure(&*panic)]);
    ScenarioResult { results, elapsed: SystemClock.monotonic().saturating_sub(start) }
}

fn run(
    spec: Spec,
    work: impl for<'a> FnOnce(&'a mut Cluster) -> LocalBoxFuture<'a, Vec<CheckResult>>,
) -> Vec<CheckResult> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("failed to build the runtime").block_on(async {
        let mut cluster = Cluster::start(spec).await;
        work(&mut cluster).await
    })
}
