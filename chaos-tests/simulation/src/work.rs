//! The workloads and checks of a simulation, which run on their own simulated host.

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use boss_base::{clock::Clock, net::Network};
use boss_client::{Client, Config, Credentials, Endpoint, Source};
use boss_proto::v1;
use boss_raft::Member;
use boss_verify::{
    api::{Api, Credential},
    checkers::{
        Verdict,
        coverage::{Coverage, CoverageTarget},
    },
    history::Recorder,
    run::{self, Plan, Scratch, Target},
    workload::Stop,
};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    CheckResult, Options, faults::FaultInjector, identity, joining, network::TurmoilNetwork, pods,
    power_cut, sampling, sampling::Sampler, schedule::Step,
};
use boss_chaos_tests::checkers::{states, terms};

/// The timeout for the cluster to become usable.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Operations per second of the identity workloads. Most operations take several requests.
const IDENTITY_RATE: f64 = 30.0;
const PODS_RATE: f64 = 3.0;
/// The number of register clients.
const CLIENTS: u64 = 5;
/// The minimum number of responses before, during and after the faults for a conclusive run.
const RESPONSES_PER_PHASE: usize = 30;
/// At least one in this many faults must take effect.
const EFFECTIVE_ONE_IN: usize = 3;

/// The inputs of the client host.
pub(super) struct Work {
    pub(super) options: Options,
    pub(super) token: String,
    pub(super) ca_pem: String,
    pub(super) members: Vec<Member>,
    /// The server that joins later, if any.
    pub(super) joiner: Option<Member>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) injector: FaultInjector,
    pub(super) tracks: [Vec<Step>; 2],
    pub(super) leader: Rc<RefCell<Option<u64>>>,
}

/// The results of the client host.
#[derive(Debug, Default)]
pub(super) struct WorkResult {
    pub(super) results: Vec<CheckResult>,
    pub(super) completed: usize,
    pub(super) state_hash: String,
}

/// Waits for the cluster, runs the workloads and checks the results.
pub(super) async fn run(work: Work) -> turmoil::Result<WorkResult> {
    let target = target(&work)?;
    timeout(START_TIMEOUT, wait_until_usable(&target.servers))
        .await
        .map_err(|_| "timed out waiting for the cluster to become usable")?;
    let sampler = Sampler { samples: RefCell::default(), leader: Rc::clone(&work.leader) };
    let stop = Stop::default();
    let follow = |(api, id)| sampler.sample_server(id, api, &*work.clock, &stop);
    let sampling_tasks = join_all(target.servers.iter().zip(1..).map(follow));
    let workloads = async {
        let result = clients(&work, &target).await;
        stop.set();
        result
    };
    let (result, _) = Box::pin(async { tokio::join!(workloads, sampling_tasks) }).await;
    let (mut results, completed) = result?;
    let mut servers = target.servers.clone();
    if let Some(joiner) = &work.joiner {
        servers.push(api(&work, joiner)?);
    }
    let states = sampling::states(&servers).await;
    let mut add_verdict = |guarantee, verdict| results.push(CheckResult { guarantee, verdict });
    add_verdict("equal states at equal indexes", states::check(&states, servers.len()));
    add_verdict("a term has one leader", terms::check(&sampler.samples.borrow()));
    add_verdict(
        "a server's term never decreases",
        terms::check_never_decrease(&sampler.samples.borrow()),
    );
    let state_hash = states.first().map(|state| state.hash.clone()).unwrap_or_default();
    Ok(WorkResult { results, completed, state_hash })
}

/// Runs all workloads. Returns their verdicts and the number of responses.
async fn clients(work: &Work, target: &Target) -> turmoil::Result<(Vec<CheckResult>, usize)> {
    identity::prepare(target).await?;
    let start = pods::prepare(&target.servers[0]).await?;
    let stop = Stop::default();
    let until_stopped = async {
        while !stop.is_set() {
            sleep(POLL_INTERVAL).await;
        }
    };
    let verifying = async {
        let report = verify(work, target).await;
        stop.set();
        report
    };
    let joining = Box::pin(joining::join(target, &work.injector, work.joiner.as_ref()));
    let watching = Box::pin(pods::watch(target, start, until_stopped));
    let (report, binding_result, join_result) =
        Box::pin(async { tokio::join!(verifying, watching, joining) }).await;
    let mut report = report?;
    let planned: usize = work.tracks.iter().map(Vec::len).sum();
    if planned > 0 {
        report.results.retain(|result| result.guarantee != run::COVERAGE_CHECK);
        report.results.push(CheckResult {
            guarantee: run::COVERAGE_CHECK,
            verdict: check_coverage(&report.coverage, planned),
        });
    }
    report.results.push(binding_result);
    report.results.extend(join_result);
    report.results.push(power_cut::run(target, &work.injector).await);
    Ok((report.results, report.coverage.total_responses()))
}

/// Checks the coverage of a run. The two tracks are independent, so some faults cannot take effect:
/// a server that is down cannot be partitioned, and a partitioned one may not serve a request.
fn check_coverage(coverage: &Coverage, planned: usize) -> Verdict {
    let required = CoverageTarget {
        responses_per_phase: RESPONSES_PER_PHASE,
        faults: planned.div_ceil(EFFECTIVE_ONE_IN),
    };
    Coverage { unconfirmed_faults: 0, first_unconfirmed_fault: None, ..coverage.clone() }
        .check(required)
}

async fn verify(work: &Work, target: &Target) -> Result<run::Report, run::RunError> {
    let plan = Plan {
        seed: work.options.seed,
        duration: work.options.duration,
        clients: CLIENTS,
        rate: Some(work.options.rate),
        faults: work.tracks.iter().map(Vec::len).sum(),
    };
    let stop = Stop::default().with_rate(work.options.rate);
    let identity_stop = stop.child(IDENTITY_RATE);
    let pods_stop = stop.child(PODS_RATE);
    // The run waits for this future, so it must stop the extra workloads itself.
    let injecting = async {
        let timer = async {
            sleep(work.options.duration).await;
            identity_stop.set();
            pods_stop.set();
        };
        tokio::join!(
            timer,
            Box::pin(work.injector.run(&work.tracks, &target.clients)),
            Box::pin(identity::work(plan.seed, target, &work.recorder, &identity_stop)),
            Box::pin(pods::create(plan.seed, target, &pods_stop)),
        );
    };
    run::run(
        target,
        &Scratch::with_prefix("simulated"),
        &plan,
        (&work.recorder, &stop),
        Box::pin(injecting),
    )
    .await
}

/// An administrator client of one server.
fn api(work: &Work, member: &Member) -> turmoil::Result<Api> {
    let credential = Credential::Token(work.token.clone());
    Ok(Api::with_network(
        &Network::simulated(TurmoilNetwork),
        &member.api,
        &work.ca_pem,
        credential,
    )?)
}

fn target(work: &Work) -> turmoil::Result<Target> {
    let network = Network::simulated(TurmoilNetwork);
    let mut target = Target { servers: Vec::new(), clients: Vec::new() };
    let mut addresses: Vec<&str> = work.members.iter().map(|member| member.api.as_str()).collect();
    for member in &work.members {
        target.servers.push(api(work, member)?);
        let servers = addresses
            .iter()
            .map(|address| address.parse())
            .collect::<Result<Vec<Endpoint>, _>>()?;
        let credentials = Credentials::Token(Source::Inline(work.token.clone()));
        let config = Config::new(servers, Source::Inline(work.ca_pem.clone()), credentials);
        let config = Config {
            clock: Arc::clone(&work.clock),
            network: network.clone(),
            begin_at_first: true,
            ..config
        };
        target.clients.push(Client::connect(config)?);
        addresses.rotate_left(1);
    }
    Ok(target)
}

/// Waits until each server has the first and the last of the built-in objects.
async fn wait_until_usable(servers: &[Api]) {
    for api in servers {
        while api.get::<v1::Namespace>("", "default").await.is_err()
            || api.get::<v1::ClusterRoleBinding>("", "system:nodes").await.is_err()
        {
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_faults_may_have_no_effect_but_not_most() {
        let coverage = |faults| Coverage {
            before: RESPONSES_PER_PHASE,
            during: RESPONSES_PER_PHASE,
            after: RESPONSES_PER_PHASE,
            written: [1; 4],
            faults,
            unconfirmed_faults: 7 - faults,
            ..Coverage::default()
        };
        assert!(check_coverage(&coverage(3), 7).is_valid());
        assert!(!check_coverage(&coverage(2), 7).is_valid());
        assert!(!check_coverage(&Coverage { after: 0, ..coverage(7) }, 7).is_valid());
    }
}
