//! The Service controller: maintains each service's endpoints, which are the ready, non-terminating
//! pods that its selector matches. Nodes translate the service address to them. A condition
//! explains an empty list. Pure.

use std::{cell::OnceCell, collections::HashSet, sync::Arc};

use boss_base::bugs::{self, Bug};
use boss_proto::{
    api_service,
    intent::{NetworkMode, RunState},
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
use boss_raft_state::{Event, EventKind, PodSummary, Record, View};
use boss_server_controller::conditions::{self, DesiredCondition};
use boss_server_objects::{nodes::pod_cidrs, pods::is_active};
use prost::Message;

use super::{
    plan::{Action, Plan, PlanInput},
    reconciler::Workload,
};

/// The size limit of a service's endpoints, which leaves room for the rest of the object. It allows
/// about six hundred pods.
const ENDPOINTS_BYTES_MAX: usize = 64 * 1024;
/// The condition type that reports whether the service has usable endpoints.
const READY: &str = "Ready";
/// The condition type that is present while pods are omitted because of the size limit.
const TRUNCATED: &str = "EndpointsTruncated";
/// The fixed cost of sending a message to a node, expressed in payload bytes.
const MESSAGE_BYTES: usize = 8 * 1024;

/// The Service controller.
pub(crate) struct Services;

impl Workload for Services {
    const NAME: &'static str = "services";
    const KIND: Kind = Kind::Service;
    const OWNS: &'static [Kind] = &[Kind::Pod, Kind::Node];

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let Some(service) = Service::from_object(&input.record.object) else { return plan };
        let Some(spec) = service.spec.as_ref().filter(|_| !api_service::is_built_in(service))
        else {
            return plan;
        };
        let mut status = service.status.clone().unwrap_or_default();
        let pods = selected_pods(input.view, &input.record.key.namespace, spec);
        let ranges = NodeRanges::new(input.view);
        let is_truncated = set_endpoints(input, spec, &pods, &ranges, &mut status);
        set_ready_condition(input, spec, &pods, &ranges, &mut status);
        set_truncated_condition(input, is_truncated, &mut status);
        plan.visited = pods.len() + ranges.all_ranges.get().map_or(0, Vec::len);
        if service.status.as_ref() != Some(&status) {
            let changed = Service { status: Some(status), ..service.clone() };
            let nodes = input.view.list(Kind::Node, None).count();
            plan.broadcast_bytes = nodes * (changed.encoded_len() + MESSAGE_BYTES);
            plan.add(Action::Status(changed.into_object()));
        }
        plan
    }

    /// A pod affects the services that select its current or previous labels.
    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        let is_node = event.record.kind() == Kind::Node;
        let namespace = (!is_node).then_some(&*event.record.key.namespace);
        let has_selector = |record: &&Arc<Record>| {
            let spec =
                Service::from_object(&record.object).and_then(|service| service.spec.as_ref());
            spec.is_some_and(|spec| !spec.selector.is_empty())
        };
        let mut services = view.list(Kind::Service, namespace).filter(has_selector).peekable();
        let current = (event.kind != EventKind::Deleted).then_some(&*event.record);
        let before = event.previous.as_deref();
        let cidrs = |record: Option<&Record>| {
            record.and_then(Record::node).map(pod_cidrs).unwrap_or_default()
        };
        let is_same = services.peek().is_none()
            || if is_node {
                cidrs(current) == cidrs(before)
            } else {
                current.map(relevant_fields) == before.map(relevant_fields)
            };
        if is_same {
            return Some(Vec::new());
        }
        let selects_pod = |record: &&Arc<Record>| {
            let spec =
                Service::from_object(&record.object).and_then(|service| service.spec.as_ref());
            spec.is_some_and(|spec| {
                let mut pods = [current, before].into_iter().flatten();
                pods.any(|pod| pod.is_pod_matching(|pod| pod.labels.includes_all(&spec.selector)))
            })
        };
        let affected = services.filter(|record| is_node || selects_pod(record));
        Some(affected.map(|record| record.key.clone()).collect())
    }
}

/// Whether an active pod can serve traffic, rather than being stopped, suspended or hibernated.
pub(super) fn can_serve(pod: &Pod) -> bool {
    match pod.spec.as_ref().map(RunState::of) {
        Some(Ok(RunState::Running)) | None => !is_suspended_without_wake_up(pod),
        Some(Ok(RunState::Stopped | RunState::Suspended | RunState::Hibernated) | Err(_)) => false,
    }
}

/// Whether the pod is suspended and traffic cannot wake it. Packets wake an idle pod only if it has
/// its own network.
fn is_suspended_without_wake_up(pod: &Pod) -> bool {
    let spec = pod.spec.as_ref().filter(|_| boss_proto::lifetime::suspension(pod).is_some());
    spec.is_some_and(|spec| {
        spec.network.as_ref().is_none_or(|network| network.mode != NetworkMode::Nat.as_str())
    })
}

/// Returns the fields of a pod that affect a service. Most pod changes touch none of them.
fn relevant_fields(record: &Record) -> impl PartialEq + use<'_> {
    let extract = |pod: &Pod| Some((can_serve(pod), pod.status.as_ref()?.pod_ip.clone()));
    let summary = record
        .pod_summary()
        .map(|pod| (&pod.labels, pod.is_ready, pod.reports_ready, pod.phase.is_terminal()));
    (summary, is_active(record), record.inspect_pod(extract))
}

pub(super) fn selector_of(spec: &ServiceSpec) -> Option<selector::LabelSelector> {
    if spec.selector.is_empty() {
        return None;
    }
    let labels = LabelSelector { match_labels: spec.selector.clone(), ..LabelSelector::default() };
    selector::of_workload(Some(&labels))
}

/// Returns the active pods that match the service's selector.
fn selected_pods<'v>(view: &'v View, namespace: &str, spec: &ServiceSpec) -> Vec<&'v Arc<Record>> {
    let Some(labels) = selector_of(spec) else { return Vec::new() };
    let selector = Selector { labels, ..Selector::default() };
    let candidates = view.candidates(Kind::Pod, Some(namespace), &selector, None);
    let found = candidates.filter(|record| {
        record.is_pod_matching(|pod| pod.labels.get(boss_proto::snapshots::DETACHED).is_none())
    });
    found
        .filter(|record| is_active(record) && record.matches_label_selector(&selector.labels))
        .collect()
}

/// The address ranges of the nodes.
pub(super) struct NodeRanges<'v> {
    view: &'v View,
    /// The ranges of all nodes. Loaded only when a pod's address is outside its own node's range.
    all_ranges: OnceCell<Vec<Prefix>>,
}

impl<'v> NodeRanges<'v> {
    pub(super) fn new(view: &'v View) -> Self {
        Self { view, all_ranges: OnceCell::new() }
    }

    /// Whether connections to the pod's reported address would reach another pod, or none, because
    /// its node has been assigned a different range. Addresses outside the cluster's pool belong to
    /// hosts or come from a node's own configuration.
    pub(super) fn is_foreign(&self, pod: &Pod) -> bool {
        let address = pod.status.as_ref().and_then(|status| status.pod_ip.parse().ok());
        let (Some(address), Some(spec)) = (address, &pod.spec) else { return false };
        let contains = |cidrs: &[Prefix]| cidrs.iter().any(|cidr| cidr.contains(address));
        let node = self.view.get(&Key::cluster(Kind::Node, &*spec.node_name));
        let node_cidrs = node.and_then(|record| record.node()).map(pod_cidrs).unwrap_or_default();
        let uses_host_network =
            spec.network.as_ref().is_some_and(|network| network.mode == NetworkMode::Host.as_str());
        if contains(&node_cidrs) {
            return false;
        }
        let nodes = || self.view.list(Kind::Node, None).filter_map(|record| record.node());
        (!uses_host_network && !node_cidrs.is_empty() && PODS.contains(address))
            || contains(
                self.all_ranges.get_or_init(|| nodes().flat_map(pod_cidrs).collect::<Vec<_>>()),
            )
    }
}

/// Sets the endpoints and returns whether any pods were omitted. Existing endpoints come first, so
/// that a full list changes only when one of its own pods does.
fn set_endpoints(
    input: PlanInput<'_>,
    spec: &ServiceSpec,
    pods: &[&Arc<Record>],
    ranges: &NodeRanges<'_>,
    status: &mut ServiceStatus,
) -> bool {
    let includes_unready = spec.publish_not_ready_addresses || bugs::on(Bug::UnreadyEndpoint);
    let eligible = pods.iter().copied().filter(|record| {
        record.is_pod_matching(|pod| pod.has_address && (pod.is_ready || includes_unready))
    });
    let listed: HashSet<&str> =
        status.endpoints.iter().map(|endpoint| &*endpoint.pod_name).collect();
    let (old, new): (Vec<_>, Vec<_>) =
        eligible.partition(|record| listed.contains(&*record.key.name));
    let endpoints = old.into_iter().chain(new).filter_map(|record| {
        record.inspect_pod(|pod| {
            let ip = &pod.status.as_ref()?.pod_ip;
            let is_usable = can_serve(pod) && !ranges.is_foreign(pod);
            is_usable.then(|| endpoint(&input.record.key.name, spec, pod, ip))
        })
    });
    let mut bytes = 0;
    let fitting = endpoints.take_while(|endpoint| {
        bytes += endpoint.encoded_len() + 4;
        bytes <= ENDPOINTS_BYTES_MAX
    });
    status.endpoints = fitting.collect();
    status.endpoints.sort_by(|left, right| left.pod_name.cmp(&right.pod_name));
    bytes > ENDPOINTS_BYTES_MAX
}

/// Sets or removes the truncation condition. Its message omits the total number of pods, because
/// otherwise every new pod would change the service.
fn set_truncated_condition(input: PlanInput<'_>, is_truncated: bool, status: &mut ServiceStatus) {
    if !is_truncated {
        return status.conditions.retain(|condition| condition.r#type != TRUNCATED);
    }
    let message = format!(
        "only {} pods get connections, because endpoints are limited to {} KiB: split the pods between several Services",
        status.endpoints.len(),
        ENDPOINTS_BYTES_MAX / 1024
    );
    let condition = DesiredCondition {
        r#type: TRUNCATED,
        status: "True",
        reason: "TooManyPods",
        message: &message,
    };
    conditions::set(
        &mut status.conditions,
        condition,
        input.record.metadata().generation,
        input.now_ms,
    );
}

pub(super) fn endpoint(name: &str, spec: &ServiceSpec, pod: &Pod, ip: &str) -> Endpoint {
    let default_spec = PodSpec::default();
    let pod_spec = pod.spec.as_ref().unwrap_or(&default_spec);
    Endpoint {
        ip: ip.to_owned(),
        pod_name: pod.metadata.as_ref().map(|metadata| metadata.name.clone()).unwrap_or_default(),
        hostname: if pod_spec.subdomain == name {
            pod_spec.hostname.clone()
        } else {
            String::new()
        },
        ports: spec.ports.iter().map(|port| target_port(port, pod_spec)).collect(),
        node_name: pod_spec.node_name.clone(),
        ready: true,
    }
}

/// Resolves a service port to the pod's port number, or 0 if the pod has no such port.
fn target_port(port: &ServicePort, pod: &PodSpec) -> u32 {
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
        .find(|container_port| {
            container_port.name == port.target_port && protocol(container_port) == port.protocol
        })
        .map_or(0, |container_port| container_port.container_port)
}

/// Sets the `Ready` condition, with the reason if the service has no usable endpoints.
fn set_ready_condition(
    input: PlanInput<'_>,
    spec: &ServiceSpec,
    pods: &[&Arc<Record>],
    ranges: &NodeRanges<'_>,
    status: &mut ServiceStatus,
) {
    let generation = input.record.metadata().generation;
    if spec.selector.is_empty() {
        status.conditions.retain(|condition| condition.r#type != READY);
        return;
    }
    let (reason, message) = match not_ready_reason(ranges, spec, pods, &status.endpoints) {
        None => ("Answers", String::new()),
        Some(failure) => failure,
    };
    let is_ready = if message.is_empty() { "True" } else { "False" };
    let condition = DesiredCondition { r#type: READY, status: is_ready, reason, message: &message };
    conditions::set(&mut status.conditions, condition, generation, input.now_ms);
}

/// Returns the first serving pod that satisfies both predicates. Only pods whose summary matches
/// are decoded.
fn find_serving<'v>(
    pods: &[&'v Arc<Record>],
    summary_matches: impl Fn(&PodSummary) -> bool,
    pod_matches: impl Fn(&Pod) -> bool,
) -> Option<&'v Arc<Record>> {
    pods.iter().copied().find(|record| {
        record.is_pod_matching(&summary_matches)
            && record.inspect_pod(|pod| Some(can_serve(pod) && pod_matches(pod))) == Some(true)
    })
}

fn not_ready_reason(
    ranges: &NodeRanges<'_>,
    spec: &ServiceSpec,
    pods: &[&Arc<Record>],
    endpoints: &[Endpoint],
) -> Option<(&'static str, String)> {
    let labels = spec.selector.iter().map(|(key, value)| format!("{key}={value}"));
    let labels = labels.collect::<Vec<_>>().join(",");
    if find_serving(pods, |_| true, |_| true).is_none() {
        return Some(("NoPods", format!("no pod of this namespace has the labels {labels}")));
    }
    if endpoints.is_empty() {
        if let Some(record) =
            find_serving(pods, |pod| pod.has_address, |pod| ranges.is_foreign(pod))
        {
            let name = &record.key.name;
            let message = format!(
                "the address of pod {name} is outside spec.podCIDRs of its node: see bossctl describe node"
            );
            return Some(("ForeignAddress", message));
        }
        if let Some(record) = find_serving(pods, |pod| pod.is_ready && !pod.has_address, |_| true) {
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
        "no pod has a port named {:?}, the targetPort of port {}: name it in spec.containers[].ports",
        port.target_port, port.port
    );
    Some(("NoPort", message))
}

#[cfg(test)]
mod tests;
