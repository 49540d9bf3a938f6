//! One verification run: it runs the workloads against every server, starts a watch on each, and
//! checks the history. It injects no faults itself, but the caller may.

mod latency;
mod scratch;

use std::{sync::Arc, time::Duration};

use boss_client::Client;
use boss_proto::object::Resource;
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::time::{Instant, sleep};

pub use self::{
    latency::Latencies,
    scratch::{RunError, Scratch},
};
use crate::{
    api::Api,
    checkers::{
        Verdict,
        coverage::{self, Coverage, CoverageTarget},
        guarantees::{self, CheckResult, WatchLogs},
        violation,
    },
    history::{Event, Recorder},
    workload::{
        Stop,
        horizon::Horizon,
        members::{self, Members},
        pairs::Pairs,
        register::Registers,
        watchers::{self, WatchPlan},
    },
};

/// The number of registers. It is small, so that clients contend.
const REGISTERS: usize = 8;
/// The responses that each phase of a run needs to be meaningful.
const RESPONSES_PER_PHASE: usize = 30;
/// A run ends after this many responses, because the in-memory history takes about 200 bytes per
/// response.
const RESPONSES_MAX: usize = 2_000_000;
/// How often a run checks whether it should end.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The name of the check that the run reached its coverage target.
pub const COVERAGE_CHECK: &str = "enough was seen";
/// The name of the check that each server responds once the faults are over.
pub const RECOVERY_CHECK: &str = "each server answers in the end";
/// The name of the object that ends the watches.
const END_MARKER: &str = "end-of-the-run";

/// The clients for the cluster under test.
#[derive(Clone)]
pub struct Target {
    /// One non-retrying client for each server.
    pub servers: Vec<Api>,
    /// One SDK client for each server. Each knows all servers, but starts with a different one.
    pub clients: Vec<Client>,
}

/// The load and duration of a run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Plan {
    /// The seed of all random choices.
    pub seed: u64,
    /// The time from the first request to the last.
    pub duration: Duration,
    /// The number of register clients. Two set clients and one pair client run in addition.
    pub clients: u64,
    /// The total operations per second, or `None` for no limit.
    pub rate: Option<f64>,
    /// The number of faults that the caller intends to inject.
    pub faults: usize,
}

/// The result of a run.
#[derive(Debug, Clone)]
pub struct Report {
    /// One result for each guarantee.
    pub results: Vec<CheckResult>,
    /// The coverage that the run reached.
    pub coverage: Coverage,
    /// The whole history.
    pub events: Vec<Event>,
}

impl Report {
    /// Returns the response latencies.
    #[must_use]
    pub fn latencies(&self) -> Latencies {
        Latencies::from_events(&self.events)
    }

    /// Returns the worst of all verdicts.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let verdicts = self.results.iter().map(|result| result.verdict.clone());
        verdicts
            .reduce(Verdict::and)
            .unwrap_or_else(|| Verdict::Unknown("nothing was checked".to_owned()))
    }
}

/// Runs a verification in scratch namespaces, and ends early if `stop` is set. `inject_faults` runs
/// concurrently to inject faults, and the run waits for it to finish.
pub async fn run(
    target: &Target,
    scratch: &Scratch,
    plan: &Plan,
    (recorder, stop): (&Arc<Recorder>, &Stop),
    inject_faults: impl Future<Output = ()>,
) -> Result<Report, RunError> {
    let start = scratch.prepare(target).await?;
    let writes_done = Stop::default();
    // This run never compacts, so no watch may relist.
    let horizon = Horizon::default();
    let watching = WatchPlan {
        namespace: &scratch.registers,
        start,
        end: END_MARKER,
        horizon: &horizon,
        compactions: &[],
    };
    let watching = watchers::watch_all(&target.clients, watching, &writes_done);
    let workloads = async {
        let stop_timer = async {
            tokio::join!(inject_faults, wait_for_end(plan.duration, recorder, stop));
            stop.set();
        };
        tokio::join!(run_workloads(target, scratch, plan, (recorder, stop)), stop_timer);
        let final_results = final_checks(target, scratch, recorder).await;
        writes_done.set();
        final_results
    };
    let (logs, final_results) = Box::pin(async { tokio::join!(watching, workloads) }).await;
    let events = recorder.events().map_err(RunError::History)?;
    let results = check(plan, &events, &logs, final_results);
    Ok(Report { results, coverage: coverage::count(&events), events })
}

async fn wait_for_end(duration: Duration, recorder: &Recorder, stop: &Stop) {
    let deadline = Instant::now() + duration;
    while !stop.is_set() && Instant::now() < deadline && recorder.completed() < RESPONSES_MAX {
        sleep(POLL_INTERVAL).await;
    }
}

async fn run_workloads(
    target: &Target,
    scratch: &Scratch,
    plan: &Plan,
    (recorder, stop): (&Arc<Recorder>, &Stop),
) {
    let servers = &target.servers[..];
    let registers = Registers::new(recorder.clone(), &scratch.registers, REGISTERS, stop.clone());
    let members = Members::new(recorder.clone(), &scratch.members, stop.clone());
    let pairs = Pairs::new(recorder.clone(), &scratch.pairs, stop.clone());
    let seed = |client: u64| plan.seed.wrapping_add(client);
    let first = Box::pin(registers.run_first(seed(0), servers));
    let mut clients: Vec<LocalBoxFuture<'_, ()>> = vec![first];
    for client in 1..plan.clients {
        clients.push(Box::pin(registers.run(seed(client), servers)));
    }
    // Run two clients, so that the set changes while it is being listed.
    clients.push(Box::pin(members.run(seed(plan.clients), servers)));
    clients.push(Box::pin(members.run(seed(plan.clients + 1), servers)));
    clients.push(Box::pin(pairs.run(seed(plan.clients + 2), servers)));
    join_all(clients).await;
}

/// Makes the last write, which ends the watches, and lists all members through each server.
async fn final_checks(target: &Target, scratch: &Scratch, recorder: &Recorder) -> [CheckResult; 2] {
    let written =
        write_end_marker(target, scratch).await.map_or_else(violation, |()| Verdict::Valid);
    let lists =
        target.servers.iter().map(|api| members::final_list(recorder, api, &scratch.members));
    let listed = check_all_servers_respond(&join_all(lists).await);
    [
        CheckResult { guarantee: "the last write is done and told", verdict: written },
        CheckResult { guarantee: RECOVERY_CHECK, verdict: listed },
    ]
}

async fn write_end_marker(target: &Target, scratch: &Scratch) -> Result<(), String> {
    let Some(client) = target.clients.first() else {
        return Err("no server is configured".to_owned());
    };
    let last =
        client.create(watchers::end_marker(&scratch.registers, END_MARKER).into_object()).await;
    last.map(drop).map_err(|error| format!("the last write failed: {error}"))
}

/// Returns an unknown verdict if a server does not respond. The cluster may tolerate that, but the
/// server's state cannot be verified.
fn check_all_servers_respond(listed: &[Result<(), String>]) -> Verdict {
    let unresponsive = listed
        .iter()
        .zip(1..)
        .filter_map(|(result, number)| Some((number, result.as_ref().err()?)));
    let unresponsive: Vec<String> = unresponsive
        .map(|(number, reason)| format!("server {number} of those queried: {reason}"))
        .collect();
    if unresponsive.is_empty() { Verdict::Valid } else { Verdict::Unknown(unresponsive.join("; ")) }
}

fn check(
    plan: &Plan,
    events: &[Event],
    logs: &WatchLogs,
    final_results: [CheckResult; 2],
) -> Vec<CheckResult> {
    let mut results = guarantees::check_all(events, logs);
    results.extend(final_results);
    // A rate-limited run cannot reach the usual number of responses in each phase.
    let possible = plan
        .rate
        .map_or(RESPONSES_PER_PHASE, |rate| (rate * plan.duration.as_secs_f64() / 6.0) as usize);
    let required = CoverageTarget {
        responses_per_phase: possible.clamp(1, RESPONSES_PER_PHASE),
        faults: plan.faults,
    };
    let reached = coverage::count(events);
    let verdict = if plan.faults == 0 {
        reached.check_without_faults(required)
    } else {
        reached.check(required)
    };
    results.push(CheckResult { guarantee: COVERAGE_CHECK, verdict });
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_never_recovers_makes_the_verdict_unknown() {
        assert_eq!(check_all_servers_respond(&[Ok(()), Ok(())]), Verdict::Valid);
        let unresponsive = check_all_servers_respond(&[Ok(()), Err("busy".to_owned())]);
        assert_eq!(unresponsive, Verdict::Unknown("server 2 of those queried: busy".to_owned()));
    }
}
