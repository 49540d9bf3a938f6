//! Starts controllers, and builds the context of each for every term.

use std::sync::Arc;

use boss_base::{
    clock::Clock,
    tasks::{OnExit, Tasks},
};
use boss_raft::Handle;
use boss_server_access::sealing::Sealer;
use boss_server_registry::{
    leader::Leader,
    webhooks::Webhooks,
    writes::{Peers, Placer},
};
use boss_server_sessions::Sessions;

use crate::{
    backpressure::Backpressure,
    driver::{self, AnyController, Controller},
    events::{EventWriter, Recorder},
    failures::{FailureConditions, Failures},
};

/// The dependencies that all controllers share.
#[derive(Clone)]
pub struct ManagerDeps {
    /// The Raft handle, which provides the registry and the leadership state.
    pub handle: Handle,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The owner of the controllers' tasks.
    pub tasks: Tasks,
    /// The sessions and heartbeats of nodes.
    pub sessions: Arc<Sessions>,
    /// Seals keys and secrets.
    pub sealer: Sealer,
    /// The other servers.
    pub peers: Peers,
    /// Calls admission webhooks.
    pub webhooks: Webhooks,
    /// Binds pods as they are created.
    pub placer: Placer,
}

/// All that a controller may use. A controller is built from it for one term.
pub struct ControllerContext {
    /// Reads and writes the registry under the controller's name.
    pub leader: Leader,
    /// The only source of time and randomness.
    pub clock: Arc<dyn Clock>,
    /// The heartbeats of nodes, and requests to them.
    pub sessions: Arc<Sessions>,
    /// Records Events.
    pub events: Recorder,
    /// Shows on an object what a controller cannot do for it.
    pub failures: Failures,
    /// Slows down the creation and deletion of pods while the nodes are behind.
    pub backpressure: Backpressure,
    /// Raft's membership and status.
    pub handle: Handle,
    /// Seals keys and secrets.
    pub sealer: Sealer,
    /// The other servers.
    pub peers: Peers,
    /// Calls admission webhooks.
    pub webhooks: Webhooks,
    /// Binds pods as they are created.
    pub placer: Placer,
}

/// Starts controllers. Each waits until this server leads.
#[derive(Clone)]
pub struct Manager {
    deps: ManagerDeps,
    events: Recorder,
    failures: Failures,
    backpressure: Backpressure,
}

type Build = Box<dyn Fn(ControllerContext) -> Box<dyn AnyController> + Send + Sync>;

impl Manager {
    /// Starts the controllers that write the events and failures of all others.
    #[must_use]
    pub fn start(deps: ManagerDeps) -> Self {
        let events = Recorder::new(deps.clock.clone());
        let failures = Failures::new(events.clone(), deps.clock.clone());
        let backpressure = Backpressure::new(deps.clock.clone());
        let manager = Self { deps, events, failures, backpressure };
        manager.spawn(FailureConditions::new);
        manager.spawn(|context| EventWriter::new(context.leader, context.events));
        manager
    }

    /// Runs a new controller from `build` in every term that this server leads.
    pub fn spawn<C: Controller>(
        &self,
        build: impl Fn(ControllerContext) -> C + Send + Sync + 'static,
    ) {
        let build: Build = Box::new(move |context| Box::new(build(context)));
        self.spawn_any(C::NAME, C::REPORTS_REJECTIONS, build);
    }

    fn spawn_any(&self, name: &'static str, reports_rejections: bool, build: Build) {
        let manager = self.clone();
        let build_for_term = move |term| {
            let Self { deps, events, failures, backpressure } = manager.clone();
            let ManagerDeps { handle, clock, sessions, sealer, peers, webhooks, placer, .. } = deps;
            let mut leader = Leader::new(handle.clone(), term, name);
            if !reports_rejections {
                leader = leader.reporting_to(Arc::new(failures.clone()), name);
            }
            build(ControllerContext {
                leader,
                clock,
                sessions,
                events,
                failures,
                backpressure,
                handle,
                sealer,
                peers,
                webhooks,
                placer,
            })
        };
        let ManagerDeps { handle, clock, tasks, .. } = &self.deps;
        let run =
            driver::run(name, handle.leadership(), clock.clone(), tasks.token(), build_for_term);
        tasks.spawn(name, OnExit::StopProcess, run);
    }
}
