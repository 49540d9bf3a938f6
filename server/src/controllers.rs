//! Starts the controllers, which run only on the leader.

use std::{sync::Arc, time::Duration};

use boss_server_access::auth::Authenticator;
use boss_server_controller::{Manager, ManagerDeps};
use boss_server_objects::ingress::Settings;
use boss_server_placement::PlaceOnCreate;
use boss_server_registry::lifecycle::Dispatcher;

/// The dependencies of the controllers.
pub struct ControllerDeps {
    /// What all controllers share. Its placer must be that of `place_on_create`.
    pub shared: ManagerDeps,
    /// Delivers life cycle events. Without it, none are delivered.
    pub dispatcher: Option<Arc<Dispatcher>>,
    /// The scheduler state, shared with the write path so that pods can be bound on creation.
    pub place_on_create: PlaceOnCreate,
    /// The maximum number of terminated pods to keep; 0 for no limit.
    pub terminated_pods_max: usize,
    /// The interval at which usage is collected from the nodes.
    pub usage_interval: Duration,
    /// Provides the CA bundle and verifies tokens. Without it, neither is published.
    pub authenticator: Option<Authenticator>,
    /// A client of this server's own API. Without it, no node is drained.
    pub client: Option<boss_client::Client>,
    /// The Ingress settings of this server.
    pub ingress: Option<Settings>,
}

/// Starts every controller. Each waits until this server leads.
pub fn start(deps: ControllerDeps) {
    let manager = Manager::start(deps.shared);
    boss_server_maintenance::start(
        &manager,
        deps.usage_interval,
        deps.dispatcher,
        deps.authenticator,
        deps.client,
    );
    boss_server_placement::start(&manager, &deps.place_on_create);
    boss_server_workloads::start(&manager, deps.terminated_pods_max, deps.ingress);
    boss_server_storage::start(&manager);
}
