//! The specification of a test cluster.

use bossctl_bootstrap::provision::{self, Node, Plan, Server};

use super::isolation;
use crate::{
    machine::Machine,
    manifests::{HALF, HALVES},
    ports::Port,
};

/// The size and options of a test cluster.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// The number of servers, 1 to 7.
    pub servers: usize,
    /// The number of nodes.
    pub nodes: usize,
    /// Election timing: fast, standard or slow-disk.
    pub profile: &'static str,
    /// Where the machines run.
    pub placement: Placement,
    /// A deliberate bug to enable, using the binaries built with bugs.
    pub bug: Option<InjectedBug>,
    /// Whether servers take snapshots often and keep only about [`SMALL_LOG_RETAINED_ENTRIES`] log entries
    /// behind them.
    pub small_log: bool,
    /// The user that process pods run as. Defaults to the agent's user.
    pub pod_user: Option<&'static str>,
    /// Whether the last of several servers runs the previous release, if one is configured.
    pub mixed_versions: bool,
}

/// The number of entries that a small log keeps behind a snapshot.
pub const SMALL_LOG_RETAINED_ENTRIES: u64 = 50;

/// A deliberate bug and the machines that have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InjectedBug {
    /// The bug's name in `boss_base::bugs`.
    pub name: &'static str,
    /// The only machine that has the bug, or `None` if all do.
    pub only_on: Option<&'static str>,
}

impl InjectedBug {
    /// Enables the bug on a machine, if that machine is selected.
    pub(super) fn apply_to(self, machine: &mut Machine) {
        if self.only_on.is_none_or(|only_on| only_on == machine.name()) {
            machine.enable_bug(self.name);
        }
    }
}

/// Where the machines of a cluster run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// All on this machine's loopback address.
    Loopback,
    /// Each in its own network namespace. Only possible inside [`crate::net::in_new_namespaces`].
    Isolated(Isolation),
}

/// The options of machines in separate network namespaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Isolation {
    /// The number of additional hosts for clients.
    pub clients: usize,
    /// The size of each server's fault-injecting disk, or `None` to use the real file system.
    pub disk_bytes: Option<u64>,
    /// Whether each server has an adjustable wall clock.
    pub skewed_clocks: bool,
    /// Whether each server has a link that can delay its packets.
    pub relays: bool,
}

impl Default for Spec {
    fn default() -> Self {
        Self {
            servers: 1,
            nodes: 1,
            profile: "standard",
            placement: Placement::Loopback,
            bug: None,
            small_log: false,
            pod_user: None,
            mixed_versions: false,
        }
    }
}

/// The provisioning plan for a spec, using the given local ports.
pub(super) fn plan(spec: Spec, ports: &[Port]) -> Plan {
    let local_server = |(ports, id): (&[Port], u64)| {
        Server::local(id, [ports[0].number(), ports[1].number(), ports[2].number()])
    };
    let servers = match spec.placement {
        Placement::Loopback => ports.chunks(3).zip(1..).map(local_server).collect(),
        Placement::Isolated(_) => (1..=spec.servers as u64).map(isolation::server).collect(),
    };
    let node = |index: usize| Node {
        labels: [(HALF.to_owned(), HALVES[(index - 1) % HALVES.len()].to_owned())].into(),
        pod_user: spec.pod_user.map(str::to_owned),
        ..Node::new(format!("node-{index}"))
    };
    let nodes = (1..=spec.nodes).map(node).collect();
    let profile = spec.profile.to_owned();
    let context = "chaos".to_owned();
    Plan { cluster_id: provision::random_cluster_id(), profile, servers, context, nodes }
}
