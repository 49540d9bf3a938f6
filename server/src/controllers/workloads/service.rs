//! Keeps the list of pods that answer for a service: those with its labels that are ready, until their deletion begins. Nodes
//! translate the service's address to them. Says why there are none. Pure.

use std::sync::Arc;

use boss_base::bugs::{self, Bug};
use boss_proto::{
    intent::{NetworkMode, PodPhase, RunState},
    key::Key,
    kind::Kind,
    object::Resource,
    prefix::{PODS, Prefix},
    selector::{self, Selector},
    v1::{
        ContainerPort, Endpoint, LabelSelector, Pod, PodSpec, Service, ServicePort, ServiceSpec,
        ServiceStatus,
    },
};
use boss_raft::state::{Event, EventKind, Record, View};
use prost::Message;

use super::{
    plan::{Action, Plan, Seen},
    pods::{is_active, is_ready},
    reconciler::Workload,
};
use crate::controllers::{
    conditions::{self, Said},
    upkeep::pod_addresses::pod_cidrs,
};

/// Of all endpoints together: the service itself must fit beside them. Connections go to as many pods as that leaves, which are
/// some six hundred.
const ENDPOINTS_BYTES_MAX: usize = 64 * 1024;
/// The condition that says whether anybody answers.
const READY: &str = "Ready";

/// Keeps services.
pub(crate) struct Services;

impl Workload for Services {
    const NAME: &'static str = "services";
    const KIND: Kind = Kind::Service;
    const OWNS: &'static [Kind] = &[Kind::Pod, Kind::Node];

    fn plan(seen: Seen<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(service) = Service::from_object(&seen.record.object) else { return plan };
        let Some(spec) = &service.spec else { return plan };
        let mut status = service.status.clone().unwrap_or_default();
        let pods = selected(seen.view, &seen.record.key.namespace, spec);
        status.endpoints = endpoints(seen, spec, &pods);
        tell(seen, spec, &pods, &mut status);
        if service.status.as_ref() != Some(&status) {
            let changed = Service { status: Some(status), ..service.clone() };
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }

    /// A pod concerns those services that find it by the labels that it has, or had.
    fn concerned(view: &View, event: &Event) -> Option<Vec<Key>> {
        if event.record.kind() == Kind::Node {
            let cidrs = |record: &Record| record.node().map(pod_cidrs);
            let is_same = event.kind == EventKind::Modified
                && event.previous.as_deref().and_then(cidrs) == cidrs(&event.record);
            let services = (!is_same).then(|| view.list(Kind::Service, None));
            return Some(services.into_iter().flatten().map(|it| it.key.clone()).collect());
        }
        let now = (event.kind != EventKind::Deleted).then_some(&*event.record);
        let before = event.previous.as_deref();
        if now.map(face) == before.map(face) {
            return Some(Vec::new());
        }
        let finds = |record: &&Arc<Record>| {
            let spec = Service::from_object(&record.object).and_then(|it| it.spec.as_ref());
            let labels = spec.and_then(selector_of);
            labels.is_some_and(|labels| {
                let mut pods = [now, before].into_iter().flatten();
                pods.any(|pod| labels.matches(&pod.metadata().labels))
            })
        };
        let services = view.list(Kind::Service, Some(&event.record.key.namespace));
        Some(services.filter(finds).map(|record| record.key.clone()).collect())
    }
}

/// Whether it runs or is about to, and is not told to stop.
fn serves(record: &Record) -> bool {
    let spec = record.pod().and_then(|pod| pod.spec.as_ref());
    match spec.map(RunState::of) {
        Some(Ok(RunState::Running)) | None => is_active(record) && !sleeps_through_traffic(record),
        Some(Ok(RunState::Stopped | RunState::Suspended) | Err(_)) => false,
    }
}

/// Packets wake an idle pod only if it has a network of its own.
fn sleeps_through_traffic(record: &Record) -> bool {
    let pod = record.pod().filter(|pod| boss_proto::lifetime::suspension(pod).is_some());
    let spec = pod.and_then(|pod| pod.spec.as_ref());
    spec.is_some_and(|spec| {
        spec.network.as_ref().is_none_or(|network| network.mode != NetworkMode::Nat.as_str())
    })
}

/// All of a pod that a service can depend on. Most changes of pods are others.
fn face(record: &Record) -> impl PartialEq + use<'_> {
    let pod = record.pod();
    let status = pod.and_then(|pod| pod.status.as_ref());
    (
        &record.metadata().labels,
        serves(record),
        pod.is_some_and(is_ready),
        status.map(|status| &status.pod_ip),
        pod.map(PodPhase::of) == Some(PodPhase::Pending),
    )
}

fn selector_of(spec: &ServiceSpec) -> Option<selector::LabelSelector> {
    if spec.selector.is_empty() {
        return None;
    }
    let labels = LabelSelector { match_labels: spec.selector.clone(), ..LabelSelector::default() };
    selector::of_workload(Some(&labels))
}

/// The pods with the service's labels that run or are about to.
fn selected<'v>(view: &'v View, namespace: &str, spec: &ServiceSpec) -> Vec<&'v Arc<Record>> {
    let Some(labels) = selector_of(spec) else { return Vec::new() };
    let selector = Selector { labels, ..Selector::default() };
    let found = view.candidates(Kind::Pod, Some(namespace), &selector, None);
    found.filter(|record| serves(record) && record.matches(&selector)).collect()
}

/// Whether connections to the address that a pod reports would reach another one, or none: its node has been given another range.
/// Addresses outside the cluster's pool are those of machines, or from a node's own configuration.
fn is_foreign(view: &View, pod: &Pod) -> bool {
    let address = pod.status.as_ref().and_then(|status| status.pod_ip.parse().ok());
    let (Some(address), Some(spec)) = (address, &pod.spec) else { return false };
    let has = |cidrs: &[Prefix]| cidrs.iter().any(|cidr| cidr.contains(address));
    let node = view.get(&Key::cluster(Kind::Node, &*spec.node_name));
    let own = node.and_then(|record| record.node()).map(pod_cidrs).unwrap_or_default();
    let is_of_host = spec.network.as_ref().is_some_and(|it| it.mode == NetworkMode::Host.as_str());
    if has(&own) {
        return false;
    }
    let mut nodes = view.list(Kind::Node, None).filter_map(|record| record.node());
    (!is_of_host && !own.is_empty() && PODS.contains(address))
        || nodes.any(|it| has(&pod_cidrs(it)))
}

fn endpoints(seen: Seen<'_>, spec: &ServiceSpec, pods: &[&Arc<Record>]) -> Vec<Endpoint> {
    let all = pods.iter().filter_map(|record| {
        let pod = record.pod()?;
        let ip = &pod.status.as_ref()?.pod_ip;
        let is_wanted =
            is_ready(pod) || spec.publish_not_ready_addresses || bugs::on(Bug::UnreadyEndpoint);
        let is_found = is_wanted && !ip.is_empty() && !is_foreign(seen.view, pod);
        is_found.then(|| endpoint(&seen.record.key.name, spec, pod, ip))
    });
    let mut bytes = 0;
    all.take_while(|endpoint| {
        bytes += endpoint.encoded_len() + 4;
        bytes <= ENDPOINTS_BYTES_MAX
    })
    .collect()
}

fn endpoint(name: &str, spec: &ServiceSpec, pod: &Pod, ip: &str) -> Endpoint {
    let of_pod = pod.spec.clone().unwrap_or_default();
    Endpoint {
        ip: ip.to_owned(),
        pod_name: pod.metadata.as_ref().map(|it| it.name.clone()).unwrap_or_default(),
        hostname: if of_pod.subdomain == name { of_pod.hostname.clone() } else { String::new() },
        ports: spec.ports.iter().map(|port| target(port, &of_pod)).collect(),
        node_name: of_pod.node_name,
        ready: true,
    }
}

/// Which port of the pod a port of the service means; 0 for none.
fn target(port: &ServicePort, pod: &PodSpec) -> u32 {
    if let Ok(number) = port.target_port.parse() {
        return number;
    }
    let protocol = |port: &ContainerPort| match port.protocol.as_str() {
        "" => "TCP".to_owned(),
        protocol => protocol.to_owned(),
    };
    let containers = pod.containers.iter().chain(&pod.init_containers);
    let mut ports = containers.flat_map(|container| &container.ports);
    ports
        .find(|own| own.name == port.target_port && protocol(own) == port.protocol)
        .map_or(0, |own| own.container_port)
}

/// Says in a condition whether anybody answers, and if not, why.
fn tell(seen: Seen<'_>, spec: &ServiceSpec, pods: &[&Arc<Record>], status: &mut ServiceStatus) {
    let generation = seen.record.metadata().generation;
    if spec.selector.is_empty() {
        status.conditions.retain(|condition| condition.r#type != READY);
        return;
    }
    let (reason, message) = match obstacle(seen.view, spec, pods, &status.endpoints) {
        None => ("Answers", String::new()),
        Some(obstacle) => obstacle,
    };
    let is_ready = if message.is_empty() { "True" } else { "False" };
    let said = Said { r#type: READY, status: is_ready, reason, message: &message };
    conditions::set(&mut status.conditions, said, generation, seen.now_ms);
}

fn obstacle(
    view: &View,
    spec: &ServiceSpec,
    pods: &[&Arc<Record>],
    endpoints: &[Endpoint],
) -> Option<(&'static str, String)> {
    let labels = spec.selector.iter().map(|(key, value)| format!("{key}={value}"));
    let labels = labels.collect::<Vec<_>>().join(",");
    if pods.is_empty() {
        return Some(("NoPods", format!("no pod of this namespace has the labels {labels}")));
    }
    if endpoints.is_empty() {
        if let Some(record) = pods.iter().find(|it| it.pod().is_some_and(|it| is_foreign(view, it)))
        {
            let name = &record.key.name;
            let message = format!(
                "the address of pod {name} is outside spec.podCIDRs of its node: see bossctl describe node"
            );
            return Some(("ForeignAddress", message));
        }
        let has_no_network = |record: &&&Arc<Record>| {
            let pod = record.pod();
            pod.is_some_and(|pod| {
                is_ready(pod) && pod.status.as_ref().is_none_or(|status| status.pod_ip.is_empty())
            })
        };
        if let Some(record) = pods.iter().find(has_no_network) {
            let name = &record.key.name;
            let message =
                format!("pod {name} has no address: give it spec.network.mode nat, or host");
            return Some(("NoAddress", message));
        }
        let message = format!("no pod is ready yet: bossctl get pods -l {labels}");
        return Some(("NotReady", message));
    }
    let is_missing = |index: usize| {
        endpoints.iter().all(|endpoint| endpoint.ports.get(index).is_none_or(|port| *port == 0))
    };
    let (_, port) = spec.ports.iter().enumerate().find(|(index, _)| is_missing(*index))?;
    let message = format!(
        "no pod has a port called {:?}, to which port {} leads: name it in spec.containers[].ports",
        port.target_port, port.port
    );
    Some(("NoPort", message))
}

#[cfg(test)]
mod tests;
