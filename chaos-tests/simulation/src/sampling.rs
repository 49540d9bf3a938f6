//! Samples the status of simulated servers: leadership, progress and state hashes.

use std::{cell::RefCell, rc::Rc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::v1;
use tokio::time::{Instant, sleep, timeout};

use boss_chaos_tests::{
    api::Api,
    checkers::states::State,
    sample::{Sample, ServerMetrics},
    workload::Stop,
};

const INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a status request. A server waits one second for an unreachable peer.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_600);
/// The time allowed after the last fault for all servers to reach the same index.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The samples of one simulation.
pub(super) struct Sampler {
    pub(super) samples: RefCell<Vec<Sample>>,
    /// The last observed leader.
    pub(super) leader: Rc<RefCell<Option<u64>>>,
}

impl Sampler {
    /// Samples one server until `stop` is set.
    pub(super) async fn sample_server(
        &self,
        server: u64,
        api: &Api,
        clock: &dyn Clock,
        stop: &Stop,
    ) {
        while !stop.is_set() {
            let at = clock.monotonic().as_nanos();
            let status = server_status(server, api).await;
            let seen = status.map(|status| ServerMetrics {
                leads: status.role == "leader",
                term: status.term,
                applied: status.applied_index,
                revision: status.revision,
                resident_bytes: 0,
                open_files: 0,
                // Replacing a diverged state requires an exit, which the simulation already reports
                // as a violation.
                differs: false,
            });
            self.record(Sample { at_ns: u64::try_from(at).unwrap_or(u64::MAX), server, seen });
            sleep(INTERVAL).await;
        }
    }

    fn record(&self, sample: Sample) {
        if sample.seen.is_some_and(|metrics| metrics.leads) {
            self.leader.replace(Some(sample.server));
        }
        self.samples.borrow_mut().push(sample);
    }
}

async fn server_status(server: u64, api: &Api) -> Option<v1::ServerStatus> {
    let response = timeout(STATUS_TIMEOUT, api.status()).await.ok()?.ok()?;
    response.servers.into_iter().find(|status| status.id == server)
}

/// The state of each server once all have reached the same index, or their last states on timeout.
pub(super) async fn states(servers: &[Api]) -> Vec<State> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let mut states = Vec::new();
        for (api, server) in servers.iter().zip(1..) {
            let status = server_status(server, api).await;
            states.extend(status.map(|status| State {
                server,
                applied: status.applied_index,
                hash: status.state_hash,
            }));
        }
        let are_caught_up = states.len() == servers.len()
            && states.windows(2).all(|pair| pair[0].applied == pair[1].applied);
        if are_caught_up || Instant::now() >= deadline {
            return states;
        }
        sleep(INTERVAL).await;
    }
}
