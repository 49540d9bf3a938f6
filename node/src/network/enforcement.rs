//! Tells the kernel the rules, the services and the ways to other nodes, as the state has them now. Blocks.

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
    nftables::{Table, Written},
    overlay, policies, rules, services,
    shared::{OTHERS, SERVERS, Shared, WAYS},
    snapshot::Snapshot,
};

/// What the kernel was told last: it is not told again.
#[derive(Default)]
pub(super) struct InForce {
    rules: Table,
    services: Table,
    pub(super) policies: policies::Enforced,
    udp_of_ports: Targets,
    udp_of_services: Targets,
}

impl Shared {
    /// Puts the rules for pods in place, if there are networks.
    pub(super) fn enforce(&self) -> io::Result<()> {
        // One after the other: the last has seen what all others have.
        let mut in_force = self.in_force();
        let Some(rules) = self.rules() else { return Ok(()) };
        let name = self.name();
        let written = in_force.rules.ensure(&name, rules.text(), || hosts::resolved(&name))?;
        if written != Written::Nothing {
            redirect_flows(&mut in_force.udp_of_ports, rules.udp_targets(), written);
            let servers = serde_json::to_vec(&Servers { api: rules.api, peers: rules.peers })?;
            fs::write(self.folder.join(SERVERS), servers)?;
            fs::write(self.folder.join(OTHERS), serde_json::to_vec(&rules.others)?)?;
        }
        let mut forwards = loopback::Forward::all(&rules.ports);
        let services = self.lock().services.clone().unwrap_or_default();
        forwards.extend(
            services::node_ports(&services)
                .into_iter()
                .map(|(is_udp, port, to)| loopback::Forward { is_udp, port, to: to.into() }),
        );
        loopback::write(&self.folder, &forwards)
    }

    /// The same for services, once a server has told them.
    pub(super) fn translate(&self) -> io::Result<()> {
        let mut in_force = self.in_force();
        let Some(translation) = self.translation() else { return Ok(()) };
        Directory::of(&translation.services).write(&self.folder)?;
        let name = services::table(&self.name());
        let written = in_force.services.ensure(&name, translation.text(), String::new)?;
        if written != Written::Nothing {
            redirect_flows(&mut in_force.udp_of_services, translation.udp_targets(), written);
        }
        self.answering.send_replace(Some(services::answering(&translation.services)));
        Ok(())
    }

    /// Whether the kernel has all tables as they were written.
    pub(super) fn are_tables_intact(&self) -> bool {
        let name = self.name();
        let mut in_force = self.in_force();
        in_force.rules.is_intact(&name)
            && in_force.policies.is_intact(&name)
            && in_force.services.is_intact(&services::table(&name))
    }

    /// All that the kernel has not been told yet.
    pub(super) fn catch_up(&self) -> io::Result<()> {
        self.enforce()?;
        self.translate()?;
        let has_ways = {
            let state = self.lock();
            state.others.elsewhere().collect::<BTreeSet<_>>() == state.ways
        };
        if has_ways { Ok(()) } else { self.connect() }
    }

    /// Makes or restores the ways to the pods of other nodes.
    pub(super) fn connect(&self) -> io::Result<()> {
        let _turn = self.in_force();
        let (range, ways, before) = {
            let state = self.lock();
            // The gateway of another node with this node's range would be an address of this machine.
            let has_conflict = state.problems.contains_key(&Problem::PodCidrConflict);
            let Some(choice) = state.choice.as_ref().filter(|_| !has_conflict) else {
                return Ok(());
            };
            let ways: BTreeSet<overlay::Way> = state.others.elsewhere().collect();
            (choice.range, ways, state.ways.clone())
        };
        if ways.is_empty() && before.is_empty() {
            return Ok(());
        }
        let node = (&*self.name(), range, &self.settings.options);
        overlay::follow(node, &Snapshot::take()?, &ways, &before)?;
        if ways != before {
            fs::write(self.folder.join(WAYS), serde_json::to_vec(&ways)?)?;
            self.lock().ways = ways;
        }
        Ok(())
    }

    pub(super) fn in_force(&self) -> MutexGuard<'_, InForce> {
        self.enforcing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn translation(&self) -> Option<services::Translation> {
        let state = self.lock();
        Some(services::Translation {
            name: self.name(),
            node: self.settings.node.clone(),
            range: state.choice.as_ref()?.range,
            others: state.others.prefixes().collect(),
            services: super::api_service::with(state.api_server, state.services.as_ref()?),
        })
    }

    fn rules(&self) -> Option<rules::Rules> {
        let state = self.lock();
        let choice = state.choice.as_ref()?;
        let ports = state.held.values().flat_map(|held| {
            let pod = choice.range.pod(held.number);
            held.wish.ports.iter().map(move |port| (port.clone(), pod))
        });
        Some(rules::Rules {
            name: self.name(),
            range: choice.range,
            names: choice.names,
            api: state.servers.api.clone(),
            peers: state.servers.peers.clone(),
            policies: state.policies.clone(),
            ports: ports.collect(),
            others: state.others.clone(),
        })
    }
}

/// UDP flows follow rules that have changed. New clients are served all the same if that fails.
fn redirect_flows(in_force: &mut Targets, now: Targets, written: Written) {
    if written == Written::Recreated {
        // Flows that began while the table was damaged may go anywhere.
        in_force.values_mut().for_each(BTreeSet::clear);
    }
    if let Err(error) = conntrack::remove_stale(in_force, &now) {
        tracing::warn!(%error, "UDP clients may go on sending to pods that are gone");
    }
    *in_force = now;
}
