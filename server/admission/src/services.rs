//! Allocates cluster IPs and node ports to Services. If another Service takes one first, apply
//! sends the write back through admission.

use std::{collections::BTreeSet, net::Ipv4Addr};

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    prefix::{NODE_PORTS, SERVICES},
    v1::{Service, ServicePort, ServiceSpec},
};

use super::{AdmissionContext, Report};

/// The maximum number of ports of a Service. More would leave no room for its endpoints.
pub(super) const PORTS_MAX: usize = 64;

/// The addresses and node ports of other Services.
#[derive(Default)]
struct Allocated {
    addresses: BTreeSet<String>,
    /// Pairs of protocol and port.
    node_ports: BTreeSet<(String, u32)>,
}

impl AdmissionContext<'_> {
    /// Returns whether all servers support `enableServiceLinks`.
    pub(super) fn has_service_links(&self) -> bool {
        self.view.apply_version() >= boss_raft_state::ApplyVersion::WITH_DISRUPTION_BUDGETS
    }

    /// Allocates the address and node ports that the manifest omits, keeping those that the Service
    /// already has. Reports any that belong to another Service.
    pub(super) fn fill_service(
        &self,
        key: &Key,
        old: Option<&Service>,
        service: &mut Service,
        report: &mut Report,
    ) {
        let uid = service.metadata.as_ref().map_or("", |metadata| &metadata.uid);
        let seed = allocation_seed(if uid.is_empty() { &key.name } else { uid });
        // Validation rejects more ports, so do not search for free ones.
        let Some(spec) = service.spec.as_mut().filter(|spec| spec.ports.len() <= PORTS_MAX) else {
            return;
        };
        let stored = old.and_then(|before| before.spec.clone());
        let stored = stored.unwrap_or_default();
        keep_allocations(&stored, spec);
        if is_allocated(&stored, spec) {
            return;
        }
        let mut allocated = self.allocated(key);
        allocate_address(&stored, spec, &allocated, seed, report);
        allocate_node_ports(&stored, spec, &mut allocated, seed, report);
    }

    fn allocated(&self, except: &Key) -> Allocated {
        let mut allocated = Allocated::default();
        allocated.addresses.insert(boss_proto::api_service::ADDRESS.to_string());
        for record in self.view.list(Kind::Service, None).filter(|record| record.key != *except) {
            let Some(spec) =
                Service::from_object(&record.object).and_then(|service| service.spec.as_ref())
            else {
                continue;
            };
            allocated.addresses.insert(spec.cluster_ip.clone());
            let ports = spec.ports.iter().filter(|port| port.node_port != 0);
            allocated.node_ports.extend(ports.map(|port| (port.protocol.clone(), port.node_port)));
        }
        allocated
    }
}

/// Returns whether the Service is exposed on node ports.
pub(super) fn has_node_ports(spec: &ServiceSpec) -> bool {
    matches!(spec.r#type.as_str(), "NodePort" | "LoadBalancer")
}

/// Returns whether the Service has or needs a cluster IP.
fn has_address(spec: &ServiceSpec) -> bool {
    spec.r#type != "ExternalName" && spec.cluster_ip != "None"
}

/// Keeps the stored allocations where the spec omits them.
fn keep_allocations(stored: &ServiceSpec, spec: &mut ServiceSpec) {
    if spec.cluster_ip.is_empty() && has_address(spec) {
        spec.cluster_ip.clone_from(&stored.cluster_ip);
    }
    // Release the address if the type no longer needs it, even if the spec still lists it.
    if spec.r#type == "ExternalName" && spec.cluster_ip == stored.cluster_ip {
        spec.cluster_ip.clear();
    }
    let serves_on_nodes = has_node_ports(spec);
    for port in &mut spec.ports {
        let is_same = |old: &&ServicePort| (&old.protocol, old.port) == (&port.protocol, port.port);
        let old = stored.ports.iter().find(is_same).map_or(0, |old| old.node_port);
        if serves_on_nodes && port.node_port == 0 {
            port.node_port = old;
        }
        // Release the node port if the type no longer needs it, even if the spec still lists it.
        if !serves_on_nodes && port.node_port == old {
            port.node_port = 0;
        }
    }
}

fn is_allocated(stored: &ServiceSpec, spec: &ServiceSpec) -> bool {
    let has_port = |port: &ServicePort| {
        let is_same_port =
            |old: &ServicePort| (&old.protocol, old.node_port) == (&port.protocol, port.node_port);
        port.node_port != 0 && stored.ports.iter().any(is_same_port)
    };
    let has_all_ports = !has_node_ports(spec) || spec.ports.iter().all(has_port);
    let keeps_address = !spec.cluster_ip.is_empty() && spec.cluster_ip == stored.cluster_ip;
    has_all_ports && (keeps_address || !has_address(spec))
}

fn allocate_address(
    stored: &ServiceSpec,
    spec: &mut ServiceSpec,
    allocated: &Allocated,
    seed: u64,
    report: &mut Report,
) {
    if !has_address(spec) || (!spec.cluster_ip.is_empty() && spec.cluster_ip == stored.cluster_ip) {
        return;
    }
    if !spec.cluster_ip.is_empty() {
        if allocated.addresses.contains(&spec.cluster_ip) {
            let problem = format!("{} is already allocated to another service", spec.cluster_ip);
            report.add(
                "spec.clusterIP",
                problem,
                "omit the field to have one allocated automatically",
            );
        }
        return;
    }
    // Exclude the network and broadcast addresses.
    let count = SERVICES.size() - 2;
    let nth = |index: u64| {
        let offset = 1 + (seed.wrapping_add(index)) % count;
        Ipv4Addr::from_bits(SERVICES.first().to_bits() + u32::try_from(offset).unwrap_or(1))
    };
    match (0..count)
        .map(|index| nth(index).to_string())
        .find(|address| !allocated.addresses.contains(address))
    {
        Some(free) => spec.cluster_ip = free,
        None => {
            let problem =
                format!("cannot be allocated: all {count} addresses of {SERVICES} are taken");
            report.add("spec.clusterIP", problem, "delete services, or set it to None");
        }
    }
}

fn allocate_node_ports(
    stored: &ServiceSpec,
    spec: &mut ServiceSpec,
    allocated: &mut Allocated,
    seed: u64,
    report: &mut Report,
) {
    if !has_node_ports(spec) {
        return;
    }
    let requested = spec.ports.iter().filter(|port| port.node_port != 0);
    let requested: Vec<_> = requested.map(|port| (port.protocol.clone(), port.node_port)).collect();
    let first = u32::from(NODE_PORTS.0);
    let last = u32::from(NODE_PORTS.1);
    let count = last - first + 1;
    let start = u32::try_from(seed % u64::from(count)).unwrap_or_default();
    for (index, port) in spec.ports.iter_mut().enumerate() {
        let field = format!("spec.ports[{index}].nodePort");
        let is_free = |allocated: &Allocated, number: u32| {
            !allocated.node_ports.contains(&(port.protocol.clone(), number))
        };
        if port.node_port != 0 {
            let is_same = |old: &ServicePort| {
                old.node_port == port.node_port && old.protocol == port.protocol
            };
            let was_allocated = stored.ports.iter().any(is_same);
            if !was_allocated && !is_free(allocated, port.node_port) {
                let problem = format!("{} is already allocated to another service", port.node_port);
                report.add(field, problem, "omit the field to have one allocated automatically");
            }
            continue;
        }
        let mut numbers = (0..count).map(|index| first + (start + index) % count);
        let free_port = numbers.find(|number| {
            is_free(allocated, *number) && !requested.contains(&(port.protocol.clone(), *number))
        });
        match free_port {
            Some(free) => {
                allocated.node_ports.insert((port.protocol.clone(), free));
                port.node_port = free;
            }
            None => {
                let problem =
                    format!("cannot be allocated: all ports from {first} to {last} are taken");
                report.add(field, problem, "delete services of type NodePort");
            }
        }
    }
}

/// Hashes the text with FNV-1a, so that concurrently created Services rarely try the same address
/// or port.
fn allocation_seed(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
