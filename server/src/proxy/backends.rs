//! Resolves an authorized request to its endpoints, or explains why it has none yet. Pure.

use std::sync::Arc;

use boss_base::clock::Clock;
use boss_proto::{
    hibernation::Availability,
    intent::{NetworkMode, PodPhase, RunState, SandboxClass},
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Pod, PodSpec, Service, ServiceBackendPort},
};
use boss_proxy::{Endpoint, Failure, Protocol, ingress::Backend, sandbox::Request};
use boss_raft_state::{Record, View};
use boss_server_objects::ingress::endpoints;

use super::access::Caller;

/// The period after its start in which a container with a closed port counts as still starting.
const STARTING_SECONDS: i64 = 10;
/// The names of container ports at which a pod speaks HTTP/2 with prior knowledge.
const HTTP2_PORT_NAMES: [&str; 2] = ["h2c", "grpc"];

/// Returns the request's endpoints. After [`Failure::NotReady`], a later attempt may succeed.
pub(super) fn find(
    view: &View,
    request: &Request,
    caller: &Caller,
    clock: &dyn Clock,
) -> Result<Vec<Endpoint>, Failure> {
    let record = view.get(&request.address.key).ok_or(Failure::NotFound)?;
    let name = match caller {
        Caller::Anyone => format!("public ports of {}", record.key.namespace),
        Caller::User(identity) => identity.uid.clone(),
    };
    let mut targets = match record.pod() {
        Some(pod) => vec![pod_endpoint(record, pod, request.address.port, caller, name)?],
        None => service_endpoints(view, record, request.address.port, &name, clock.random_u64())?,
    };
    if record.kind() == Kind::Service {
        targets.retain(|endpoint| caller.may_reach(view, &key_of(endpoint)));
    }
    if request.is_grpc {
        targets.iter_mut().for_each(|endpoint| endpoint.protocol = Protocol::Http2);
    }
    if targets.is_empty() { Err(Failure::Forbidden) } else { Ok(targets) }
}

fn pod_endpoint(
    record: &Record,
    pod: &Pod,
    port: u16,
    caller: &Caller,
    caller_name: String,
) -> Result<Endpoint, Failure> {
    let spec = pod.spec.as_ref().ok_or(Failure::NotFound)?;
    // On the host network, any undeclared port belongs to the node.
    if matches!(caller, Caller::Anyone)
        && !has_own_loopback(spec)
        && !endpoints::declares_port(spec, port)
    {
        return Err(Failure::PortClosed);
    }
    if Availability::of(pod) != Availability::Available {
        return Err(Failure::NotReady);
    }
    check_runnable(record)?;
    if spec.node_name.is_empty() || !is_ready(pod) {
        return Err(Failure::NotReady);
    }
    let mut ports = spec.containers.iter().flat_map(|container| &container.ports);
    let is_http2 = ports.any(|declared| {
        declared.container_port == u32::from(port) && HTTP2_PORT_NAMES.contains(&&*declared.name)
    });
    Ok(Endpoint {
        caller: caller_name,
        namespace: record.key.namespace.clone(),
        node: spec.node_name.clone(),
        pod_name: record.key.name.clone(),
        pod_uid: record.metadata().uid.clone(),
        generation: record.metadata().generation,
        address: None,
        port,
        protocol: if is_http2 { Protocol::Http2 } else { Protocol::Http1 },
    })
}

fn service_endpoints(
    view: &View,
    record: &Record,
    port: u16,
    caller_name: &str,
    random: u64,
) -> Result<Vec<Endpoint>, Failure> {
    let spec = Service::from_object(&record.object).and_then(|service| service.spec.as_ref());
    if !spec.is_some_and(|spec| spec.ports.iter().any(|declared| declared.port == u32::from(port)))
    {
        return Err(Failure::PortClosed);
    }
    let port = ServiceBackendPort { name: String::new(), number: port.into() };
    let backend = Backend { service: record.key.clone(), port };
    let ready = endpoints::choose(view, &backend, caller_name, random);
    if ready.is_empty() { Err(Failure::NotReady) } else { Ok(ready) }
}

pub(super) fn key_of(endpoint: &Endpoint) -> Key {
    Key::new(Kind::Pod, &*endpoint.namespace, &*endpoint.pod_name)
}

/// Returns the endpoint's pod, unless it will not run again by itself.
pub(super) fn pod_of(view: &View, endpoint: &Endpoint) -> Result<Arc<Record>, Failure> {
    let record =
        view.get(&key_of(endpoint)).filter(|record| record.metadata().uid == endpoint.pod_uid);
    let record = record.ok_or(Failure::NotFound)?;
    check_runnable(record)?;
    Ok(Arc::clone(record))
}

/// Whether a container has started so recently that its server may not listen yet.
pub(super) fn is_starting(record: &Record, now: u64) -> bool {
    let now = i64::try_from(now).unwrap_or(i64::MAX);
    let status = record.pod().and_then(|pod| pod.status.as_ref());
    let mut containers = status.into_iter().flat_map(|status| &status.container_statuses);
    containers.any(|container| {
        let started = container.state.as_ref().and_then(|state| state.running.as_ref()?.started_at);
        started.is_some_and(|at| now.saturating_sub(at.seconds) < STARTING_SECONDS)
    })
}

fn check_runnable(record: &Record) -> Result<(), Failure> {
    let pod = record.pod().ok_or(Failure::NotFound)?;
    // A pod that was suspended while idle keeps the run state `Running`, and the connection wakes
    // it.
    let is_stopped = pod.spec.as_ref().map(RunState::of) != Some(Ok(RunState::Running));
    if is_stopped || record.is_terminating() || PodPhase::of(pod).is_terminal() {
        return Err(Failure::NotRunning);
    }
    Ok(())
}

fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| &status.conditions);
    PodPhase::of(pod) == PodPhase::Running
        && conditions
            .find(|condition| condition.r#type == "Ready")
            .is_none_or(|ready| ready.status == "True")
}

fn has_own_loopback(spec: &PodSpec) -> bool {
    let mode = spec.network.as_ref().and_then(|network| network.mode.parse::<NetworkMode>().ok());
    SandboxClass::resolve(spec).is_ok_and(|class| class != SandboxClass::Process)
        && matches!(mode, Some(NetworkMode::Nat | NetworkMode::None))
}
