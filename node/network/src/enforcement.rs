//! Applies the current state to the kernel: the firewall rules, the services and the routes to
//! other nodes. Blocks.

use std::{
    collections::BTreeSet,
    fs, io,
    sync::{MutexGuard, PoisonError},
};

use super::{
    Problem, Servers,
    conntrack::{self, Targets},
    directory::Directory,
    hosts, loopback,
    manager::{NetworkManager, PEERS_FILE, ROUTES_FILE, SERVERS_FILE},
    nftables::{Table, WriteOutcome},
    overlay, policies, rules, services,
    snapshot::Snapshot,
};

/// The state last applied to the kernel, which is not applied again.
#[derive(Default)]
pub(super) struct Applied {
    rules: Table,
    services: Table,
    pub(super) policies: policies::Enforced,
    pub(super) encryption: super::encryption::Applied,
    host_port_udp: Targets,
    service_udp: Targets,
}

impl NetworkManager {
    /// Installs the rules for pods, if pod networks are in use.
    pub(super) fn enforce(&self) -> io::Result<()> {
        self.enforce_with("")
    }

    /// Installs the rules, and changes set elements with `commands` in the same transaction.
    pub(super) fn enforce_with(&self, commands: &str) -> io::Result<()> {
        // Serialize the updates, so that the last one sees all earlier changes.
        let mut applied = self.lock_applied();
        let Some(rules) = self.rules() else { return Ok(()) };
        self.enforce_encryption(&mut applied.encryption, rules.range, &rules.others)?;
        let name = self.name();
        let written = applied
            .rules
            .ensure_with(&name, rules.text(), commands, || hosts::restore_commands(&name))?;
        if written != WriteOutcome::Unchanged {
            redirect_flows(&mut applied.host_port_udp, rules.udp_targets(), written);
            let servers = serde_json::to_vec(&Servers { api: rules.api, peers: rules.peers })?;
            fs::write(self.dir.join(SERVERS_FILE), servers)?;
            fs::write(self.dir.join(PEERS_FILE), serde_json::to_vec(&rules.others)?)?;
        }
        let mut forwards = loopback::Forward::for_ports(&rules.ports);
        let services = self.lock().services.clone().unwrap_or_default();
        forwards.extend(
            services::node_ports(&services)
                .into_iter()
                .map(|(is_udp, port, to)| loopback::Forward { is_udp, port, to: to.into() }),
        );
        loopback::write(&self.dir, &forwards)
    }

    /// Installs the rules for services, once they have been received.
    pub(super) fn apply_services(&self) -> io::Result<()> {
        let mut applied = self.lock_applied();
        let Some(translation) = self.service_rules() else { return Ok(()) };
        Directory::from_services(&translation.services).write(&self.dir)?;
        let name = services::table(&self.name());
        let written = applied.services.ensure(&name, translation.text(), String::new)?;
        if written != WriteOutcome::Unchanged {
            redirect_flows(&mut applied.service_udp, translation.udp_targets(), written);
        }
        self.ready_endpoints.send_replace(Some(services::ready_endpoints(&translation.services)));
        Ok(())
    }

    /// Whether the kernel still has all tables as they were written.
    pub(super) fn are_tables_intact(&self) -> bool {
        let name = self.name();
        let mut applied = self.lock_applied();
        applied.rules.is_intact(&name)
            && applied.policies.is_intact(&name)
            && applied.encryption.is_intact(&name)
            && applied.services.is_intact(&services::table(&name))
    }

    /// Applies everything that the kernel does not have yet.
    pub(super) fn apply_pending(&self) -> io::Result<()> {
        self.enforce()?;
        self.apply_services()?;
        let has_routes = {
            let state = self.lock();
            state.others.remote().collect::<BTreeSet<_>>() == state.routes
        };
        if has_routes && self.is_tunnel_current() { Ok(()) } else { self.apply_routes() }
    }

    /// Creates or restores the routes to the pods of other nodes.
    pub(super) fn apply_routes(&self) -> io::Result<()> {
        let mut applied = self.lock_applied();
        let (range, routes, previous) = {
            let state = self.lock();
            // Add no routes during a pod CIDR conflict: the conflicting node's gateway address
            // would be local to this machine.
            let has_conflict = state.problems.contains_key(&Problem::PodCidrConflict);
            let Some(setup) = state.setup.as_ref().filter(|_| !has_conflict) else {
                return Ok(());
            };
            let routes: BTreeSet<overlay::NodeRoute> = state.others.remote().collect();
            (setup.range, routes, state.routes.clone())
        };
        if routes.is_empty() && previous.is_empty() {
            return Ok(());
        }
        let node = (&*self.name(), range, &self.settings.options);
        let tunnel = self.lock().tunnel();
        match tunnel {
            Some(tunnel) => applied.encryption.reconcile(node, tunnel)?,
            None => overlay::reconcile(node, &Snapshot::take()?, &routes, &previous)?,
        }
        if routes != previous {
            fs::write(self.dir.join(ROUTES_FILE), serde_json::to_vec(&routes)?)?;
            self.lock().routes = routes;
        }
        Ok(())
    }

    pub(super) fn lock_applied(&self) -> MutexGuard<'_, Applied> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn service_rules(&self) -> Option<services::ServiceRules> {
        let state = self.lock();
        Some(services::ServiceRules {
            name: self.name(),
            node: self.settings.node.clone(),
            range: state.setup.as_ref()?.range,
            others: state.others.prefixes().collect(),
            services: super::api_service::prepend(state.api_server, state.services.as_ref()?),
        })
    }

    fn rules(&self) -> Option<rules::Rules> {
        let state = self.lock();
        let setup = state.setup.as_ref()?;
        let ports = state.assignments.values().flat_map(|assignment| {
            let pod = setup.range.pod(assignment.number);
            assignment.request.ports.iter().map(move |port| (port.clone(), pod))
        });
        Some(rules::Rules {
            name: self.name(),
            range: setup.range,
            dns_port: setup.dns_port,
            api: state.servers.api.clone(),
            peers: state.servers.peers.clone(),
            policies: state.policies.clone(),
            ports: ports.collect(),
            others: state.others.clone(),
        })
    }
}

/// Makes UDP flows follow changed rules. If that fails, new clients are still served.
fn redirect_flows(applied: &mut Targets, current: Targets, written: WriteOutcome) {
    if written == WriteOutcome::Recreated {
        // Flows that began while the table was damaged may go anywhere.
        applied.values_mut().for_each(BTreeSet::clear);
    }
    if let Err(error) = conntrack::remove_stale(applied, &current) {
        tracing::warn!(%error, "cannot delete stale conntrack entries; UDP clients may keep sending to deleted pods");
    }
    *applied = current;
}
