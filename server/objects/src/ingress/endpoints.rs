//! Resolves an Ingress backend to pods. A Service's status only names candidates: each must be a
//! pod in the Service's namespace, and is reached at its own address. Pure.

use std::net::IpAddr;

use boss_proto::{
    intent::{NetworkMode, SandboxClass},
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{PodSpec, Service, ServicePort},
};
use boss_proxy::{Endpoint, Protocol, ingress::Backend};
use boss_raft_state::View;

/// The maximum number of endpoints that one request tries.
const ATTEMPTS_MAX: usize = 3;

/// Returns up to `ATTEMPTS_MAX` ready endpoints, starting at a random one.
pub fn choose(view: &View, backend: &Backend, caller: &str, random: u64) -> Vec<Endpoint> {
    let service =
        view.get(&backend.service).and_then(|record| Service::from_object(&record.object));
    let Some(Service { spec: Some(spec), status: Some(status), .. }) = service else {
        return Vec::new();
    };
    let is_backend_port = |(_, port): &(usize, &ServicePort)| {
        matches!(&*port.protocol, "" | "TCP")
            && match &*backend.port.name {
                "" => port.port == backend.port.number,
                name => port.name == name,
            }
    };
    let port = spec.ports.iter().enumerate().find(is_backend_port);
    let Some((index, port)) = port.filter(|_| spec.r#type != "ExternalName") else {
        return Vec::new();
    };
    let protocol = match &*port.app_protocol {
        "kubernetes.io/h2c" | "grpc" => Protocol::Http2,
        _ => Protocol::Http1,
    };
    let first = random.checked_rem(status.endpoints.len() as u64).unwrap_or_default();
    let (last, first) = status.endpoints.split_at(usize::try_from(first).unwrap_or_default());
    let ready = first.iter().chain(last).filter(|candidate| candidate.ready);
    let endpoints = ready.filter_map(|candidate| {
        let pod = Key::new(Kind::Pod, &*backend.service.namespace, &*candidate.pod_name);
        let port = u16::try_from(*candidate.ports.get(index)?).ok().filter(|port| *port > 0)?;
        endpoint(view, &pod, port, protocol, caller)
    });
    endpoints.take(ATTEMPTS_MAX).collect()
}

/// Returns a port at a pod's own address.
pub fn endpoint(
    view: &View,
    key: &Key,
    port: u16,
    protocol: Protocol,
    caller: &str,
) -> Option<Endpoint> {
    let record = view.get(key).filter(|record| !record.is_terminating())?;
    let pod = record.pod()?;
    let spec = pod.spec.as_ref()?;
    let ip = &pod.status.as_ref()?.pod_ip;
    let address: IpAddr = ip.parse().ok()?;
    // On the host network, any undeclared port or other address would reach the node, not the pod.
    let belongs_to_pod =
        has_own_network(spec) || (declares_port(spec, port) && is_node_address(view, spec, ip));
    belongs_to_pod.then(|| Endpoint {
        caller: caller.to_owned(),
        namespace: key.namespace.clone(),
        node: spec.node_name.clone(),
        pod_name: key.name.clone(),
        pod_uid: record.metadata().uid.clone(),
        generation: record.metadata().generation,
        address: Some(address),
        port,
        protocol,
    })
}

fn has_own_network(spec: &PodSpec) -> bool {
    SandboxClass::resolve(spec).is_ok_and(|class| class != SandboxClass::Process)
        && spec.network.as_ref().is_some_and(|network| network.mode == NetworkMode::Nat.as_str())
}

/// Whether a container of the pod declares this TCP port.
pub fn declares_port(spec: &PodSpec, port: u16) -> bool {
    let mut ports =
        spec.containers.iter().chain(&spec.init_containers).flat_map(|container| &container.ports);
    ports.any(|declared| {
        declared.container_port == u32::from(port) && matches!(&*declared.protocol, "" | "TCP")
    })
}

fn is_node_address(view: &View, spec: &PodSpec, ip: &str) -> bool {
    let node = view.get(&Key::cluster(Kind::Node, &*spec.node_name));
    let status = node.and_then(|record| record.node()?.status.as_ref());
    status.is_some_and(|status| status.addresses.iter().any(|address| address == ip))
}
