//! Gives services what the cluster has only once: their addresses, and ports of the nodes. Looks for free ones; should another service
//! get one of them first, apply sends the write here again.

use std::{collections::BTreeSet, net::Ipv4Addr};

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    prefix::{NODE_PORTS, SERVICES},
    v1::{Object, Service, ServicePort, ServiceSpec, object::Body},
};

use super::{Case, Report};

/// More would not fit beside the endpoints.
pub(super) const PORTS_MAX: usize = 64;

/// What other services have.
#[derive(Default)]
struct Taken {
    addresses: BTreeSet<String>,
    /// Each with its protocol.
    node_ports: BTreeSet<(String, u32)>,
}

impl Case<'_> {
    /// Whether all servers know `enableServiceLinks`.
    pub(super) fn has_service_links(&self) -> bool {
        self.view.apply_version() >= boss_raft::ApplyVersion::WITH_DISRUPTION_BUDGETS
    }

    /// Fills what the manifest leaves to the cluster; what the service has stays. Names what another service has.
    pub(super) fn fill_service(
        &self,
        key: &Key,
        old: Option<&Object>,
        object: &mut Object,
        report: &mut Report,
    ) {
        let Some(Body::Service(service)) = &mut object.body else { return };
        let uid = service.metadata.as_ref().map_or("", |metadata| &metadata.uid);
        let seed = spread(if uid.is_empty() { &key.name } else { uid });
        // Validation refuses more ports: no search for free ones is spent on them.
        let Some(spec) = service.spec.as_mut().filter(|spec| spec.ports.len() <= PORTS_MAX) else {
            return;
        };
        let before = old.and_then(Service::from_object).and_then(|before| before.spec.clone());
        let before = before.unwrap_or_default();
        keep(&before, spec);
        if is_settled(&before, spec) {
            return;
        }
        let mut taken = self.taken(key);
        give_address(&before, spec, &taken, seed, report);
        give_ports(&before, spec, &mut taken, seed, report);
    }

    fn taken(&self, but: &Key) -> Taken {
        let mut taken = Taken::default();
        taken.addresses.insert(boss_proto::api_service::ADDRESS.to_string());
        for record in self.view.list(Kind::Service, None).filter(|record| record.key != *but) {
            let Some(spec) = Service::from_object(&record.object).and_then(|it| it.spec.as_ref())
            else {
                continue;
            };
            taken.addresses.insert(spec.cluster_ip.clone());
            let ports = spec.ports.iter().filter(|port| port.node_port != 0);
            taken.node_ports.extend(ports.map(|port| (port.protocol.clone(), port.node_port)));
        }
        taken
    }
}

/// Whether nodes answer for the service at ports of their own.
pub(super) fn has_node_ports(spec: &ServiceSpec) -> bool {
    matches!(spec.r#type.as_str(), "NodePort" | "LoadBalancer")
}

/// Whether it has an address of its own, or is to get one.
fn has_address(spec: &ServiceSpec) -> bool {
    spec.r#type != "ExternalName" && spec.cluster_ip != "None"
}

/// Silence keeps what the service was given.
fn keep(before: &ServiceSpec, spec: &mut ServiceSpec) {
    if spec.cluster_ip.is_empty() && has_address(spec) {
        spec.cluster_ip.clone_from(&before.cluster_ip);
    }
    let serves_on_nodes = has_node_ports(spec);
    for port in &mut spec.ports {
        let is_same = |old: &&ServicePort| (&old.protocol, old.port) == (&port.protocol, port.port);
        let old = before.ports.iter().find(is_same).map_or(0, |old| old.node_port);
        if serves_on_nodes && port.node_port == 0 {
            port.node_port = old;
        }
        // Whoever changes the type alone has not asked for the port.
        if !serves_on_nodes && port.node_port == old {
            port.node_port = 0;
        }
    }
}

fn is_settled(before: &ServiceSpec, spec: &ServiceSpec) -> bool {
    let has_port = |port: &ServicePort| {
        let was_there =
            |old: &ServicePort| (&old.protocol, old.node_port) == (&port.protocol, port.node_port);
        port.node_port != 0 && before.ports.iter().any(was_there)
    };
    let has_all_ports = !has_node_ports(spec) || spec.ports.iter().all(has_port);
    let keeps_address = !spec.cluster_ip.is_empty() && spec.cluster_ip == before.cluster_ip;
    has_all_ports && (keeps_address || !has_address(spec))
}

fn give_address(
    before: &ServiceSpec,
    spec: &mut ServiceSpec,
    taken: &Taken,
    seed: u64,
    report: &mut Report,
) {
    if !has_address(spec) || (!spec.cluster_ip.is_empty() && spec.cluster_ip == before.cluster_ip) {
        return;
    }
    if !spec.cluster_ip.is_empty() {
        if taken.addresses.contains(&spec.cluster_ip) {
            let problem = format!("{} is another service's", spec.cluster_ip);
            report.add("spec.clusterIP", problem, "leave it out, and a free one is chosen");
        }
        return;
    }
    // Neither the first nor the last of them all.
    let count = SERVICES.size() - 2;
    let nth = |index: u64| {
        let offset = 1 + (seed.wrapping_add(index)) % count;
        Ipv4Addr::from_bits(SERVICES.first().to_bits() + u32::try_from(offset).unwrap_or(1))
    };
    match (0..count).map(|index| nth(index).to_string()).find(|it| !taken.addresses.contains(it)) {
        Some(free) => spec.cluster_ip = free,
        None => {
            let problem = format!("cannot be given: all {count} addresses of {SERVICES} are taken");
            report.add("spec.clusterIP", problem, "delete services, or set it to None");
        }
    }
}

fn give_ports(
    before: &ServiceSpec,
    spec: &mut ServiceSpec,
    taken: &mut Taken,
    seed: u64,
    report: &mut Report,
) {
    if !has_node_ports(spec) {
        return;
    }
    let named = spec.ports.iter().filter(|port| port.node_port != 0);
    let named: Vec<_> = named.map(|port| (port.protocol.clone(), port.node_port)).collect();
    let first = u32::from(NODE_PORTS.0);
    let last = u32::from(NODE_PORTS.1);
    let count = last - first + 1;
    let start = u32::try_from(seed % u64::from(count)).unwrap_or_default();
    for (index, port) in spec.ports.iter_mut().enumerate() {
        let field = format!("spec.ports[{index}].nodePort");
        let is_free = |taken: &Taken, number: u32| {
            !taken.node_ports.contains(&(port.protocol.clone(), number))
        };
        if port.node_port != 0 {
            let is_same = |old: &ServicePort| {
                old.node_port == port.node_port && old.protocol == port.protocol
            };
            let had = before.ports.iter().any(is_same);
            if !had && !is_free(taken, port.node_port) {
                let problem = format!("{} is another service's", port.node_port);
                report.add(field, problem, "leave it out, and a free one is chosen");
            }
            continue;
        }
        let mut numbers = (0..count).map(|index| first + (start + index) % count);
        let found = numbers.find(|number| {
            is_free(taken, *number) && !named.contains(&(port.protocol.clone(), *number))
        });
        match found {
            Some(free) => {
                taken.node_ports.insert((port.protocol.clone(), free));
                port.node_port = free;
            }
            None => {
                let problem = format!("cannot be given: all ports of {first} to {last} are taken");
                report.add(field, problem, "delete services of type NodePort");
            }
        }
    }
}

/// A number by which two services that are created at the same time seldom try the same (FNV-1a).
fn spread(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
