//! Computes where each sandbox class can run now, from the nodes' statuses.

use std::collections::BTreeSet;

use boss_proto::{
    intent::{Isolation, SandboxClass},
    kind::Kind,
    object::Resource,
    quantity::{Bytes, MilliCpu},
    sandbox_classes::UnavailableCause,
    v1::{
        ListSandboxClassesResponse, Node, Provider, ResourceList, RuntimeClass, SandboxClassStatus,
        UnavailableNodes,
    },
};
use boss_raft_state::{View, feasible};
use boss_server_objects::nodes::is_ready;

/// The maximum number of nodes named in one list.
const NAMED_MAX: usize = 100;

/// Returns every class with each of its providers. Node names and provider messages are included
/// only if `shows_nodes` is set.
#[must_use]
pub fn list(view: &View, shows_nodes: bool) -> ListSandboxClassesResponse {
    let nodes: Vec<&Node> =
        view.list(Kind::Node, None).filter_map(|record| record.node()).collect();
    let mut items = Vec::new();
    for class in SandboxClass::ALL {
        let class_providers = nodes.iter().flat_map(|node| providers(node, *class));
        let mut names: BTreeSet<&str> = class_providers.map(|provider| &*provider.name).collect();
        if names.is_empty() {
            names.insert("");
        }
        for name in names {
            let mut status = status_of(&nodes, *class, name, shows_nodes);
            status.runtime_classes = runtime_classes(view, *class, name);
            items.push(status);
        }
    }
    ListSandboxClassesResponse { items, nodes_total: saturating_u32(nodes.len()) }
}

fn status_of(
    nodes: &[&Node],
    class: SandboxClass,
    name: &str,
    shows_nodes: bool,
) -> SandboxClassStatus {
    let mut status = SandboxClassStatus {
        class: class.to_string(),
        provider: name.to_owned(),
        largest_nodes: largest_node_sizes(nodes, class, name),
        ..SandboxClassStatus::default()
    };
    let mut start_latencies_us = Vec::new();
    let mut isolation = None;
    for node in nodes {
        let provider = providers(node, class).find(|provider| provider.name == name);
        let names = match check_available(node, provider, shows_nodes) {
            Ok(provider) => {
                start_latencies_us.extend(Some(provider.start_latency_us).filter(|us| *us > 0));
                let levels = provider.isolation_levels.iter();
                isolation =
                    isolation.max(levels.filter_map(|level| level.parse::<Isolation>().ok()).max());
                status.nodes_available += 1;
                &mut status.nodes
            }
            Err((cause, reason)) => {
                let groups = &mut status.unavailable;
                let index = groups.iter().position(|group| group.reason == reason);
                let index = index.unwrap_or_else(|| {
                    let cause = cause.to_string();
                    groups.push(UnavailableNodes { reason, cause, ..UnavailableNodes::default() });
                    groups.len() - 1
                });
                groups[index].count += 1;
                &mut groups[index].nodes
            }
        };
        if shows_nodes && names.len() < NAMED_MAX {
            names.extend(node.metadata.as_ref().map(|metadata| metadata.name.clone()));
        }
    }
    status.unavailable.sort_by_key(|group| std::cmp::Reverse(group.count));
    status.unavailable.truncate(NAMED_MAX);
    status.isolation = isolation.map(|level| level.to_string()).unwrap_or_default();
    start_latencies_us.sort_unstable();
    status.start_ms = start_latencies_us
        .get(start_latencies_us.len() / 2)
        .map_or(0.0, |us| f64::from(*us) / 1_000.0);
    status
}

/// Returns the node sizes that no other node with the provider exceeds in both CPU and memory.
fn largest_node_sizes(nodes: &[&Node], class: SandboxClass, name: &str) -> Vec<ResourceList> {
    let with_provider =
        nodes.iter().filter(|node| providers(node, class).any(|provider| provider.name == name));
    let sizes = with_provider.filter_map(|node| {
        let size = node.status.as_ref()?.allocatable.as_ref()?;
        Some((size.cpu.parse::<MilliCpu>().ok()?.0, size.memory.parse::<Bytes>().ok()?.0))
    });
    let mut largest = Vec::new();
    let mut memory_max = 0;
    for (cpu, memory) in sizes.collect::<BTreeSet<_>>().into_iter().rev() {
        if memory > memory_max {
            memory_max = memory;
            let cpu = format!("{cpu}m");
            let memory = memory.to_string();
            largest.push(ResourceList { cpu, memory, ..ResourceList::default() });
        }
    }
    largest
}

/// Returns the provider if it can start a sandbox on the node now, or else the cause and its
/// message.
fn check_available<'n>(
    node: &Node,
    provider: Option<&'n Provider>,
    shows_messages: bool,
) -> Result<&'n Provider, (UnavailableCause, String)> {
    let provider =
        provider.ok_or_else(|| (UnavailableCause::Provider, "provider not enabled".to_owned()))?;
    if !is_ready(node) {
        return Err((UnavailableCause::Node, "node not ready".to_owned()));
    }
    if feasible::is_cordoned(node) {
        return Err((UnavailableCause::Node, "node cordoned".to_owned()));
    }
    if let Some(pressure) = super::pressures(node.status.as_ref()).next() {
        return Err((UnavailableCause::Node, format!("node under {pressure}")));
    }
    match (provider.healthy, shows_messages) {
        (true, _) => Ok(provider),
        (false, true) => {
            Err((UnavailableCause::Provider, format!("provider not healthy: {}", provider.reason)))
        }
        // The provider's message may reveal paths and versions of the host.
        (false, false) => Err((UnavailableCause::Provider, "provider not healthy".to_owned())),
    }
}

fn providers(node: &Node, class: SandboxClass) -> impl Iterator<Item = &Provider> {
    let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
    capabilities.flat_map(|capabilities| &capabilities.providers).filter(move |provider| {
        provider.classes.iter().chain(&provider.handler_classes).any(|name| name == class.as_str())
    })
}

fn runtime_classes(view: &View, class: SandboxClass, handler: &str) -> Vec<String> {
    let matching = view.list(Kind::RuntimeClass, None).filter(|record| {
        RuntimeClass::from_object(&record.object).is_some_and(|runtime_class| {
            let sandbox_class =
                runtime_class.sandbox_class.parse().unwrap_or(SandboxClass::Container);
            runtime_class.handler == handler && sandbox_class == class
        })
    });
    matching.map(|record| record.key.name.clone()).collect()
}

fn saturating_u32(nodes: usize) -> u32 {
    u32::try_from(nodes).unwrap_or(u32::MAX)
}
