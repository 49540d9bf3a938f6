//! Resolves a `proxy` subresource to pods. Like an Ingress, it reaches only a pod's own address,
//! never its loopback interface or its node. Pure.

use boss_gateway::kubernetes::proxy::Port;
use boss_proto::{
    object::Resource,
    v1::{Pod, Service, ServiceBackendPort},
};
use boss_proxy::{Protocol, ingress::Backend};
use boss_raft_state::View;
use boss_server_objects::ingress::endpoints;
use http::StatusCode;

use super::{Destination, Failure};

pub(super) fn destination(
    view: &View,
    port: &Port,
    caller: &str,
    random: u64,
) -> Result<Destination, Failure> {
    let key = &port.key;
    let not_found =
        || (StatusCode::NOT_FOUND, format!("{} {:?} not found", key.kind.plural(), key.name));
    let record = view.get(key).ok_or_else(not_found)?;
    let pods = match record.pod() {
        Some(pod) => pod_port(pod, &port.port)
            .and_then(|number| endpoints::endpoint(view, key, number, Protocol::Http1, caller))
            .map(|endpoint| vec![endpoint]),
        None => Service::from_object(&record.object)
            .and_then(|service| service_port(service, &port.port))
            .map(|port| {
                endpoints::choose(view, &Backend { service: key.clone(), port }, caller, random)
            }),
    };
    let Some(pods) = pods.filter(|pods| !pods.is_empty()) else {
        let kind = key.kind.as_str().to_ascii_lowercase();
        let message = format!("no endpoints available for {kind} {:?}", port.address);
        return Err((StatusCode::SERVICE_UNAVAILABLE, message));
    };
    let host = format!("{}.{}.svc", key.name, key.namespace);
    Ok(Destination {
        pods,
        host,
        path: port.path.clone(),
        is_tls: port.is_tls,
        ..Destination::default()
    })
}

/// The default is the pod's first port, or 80.
fn pod_port(pod: &Pod, port: &str) -> Option<u16> {
    let mut declared = pod.spec.as_ref()?.containers.iter().flat_map(|container| &container.ports);
    match declared.find(|declared| port.is_empty() || declared.name == port) {
        Some(declared) => declared.container_port.try_into().ok(),
        None if port.is_empty() => Some(80),
        None => port.parse().ok(),
    }
}

/// The default is the port without a name.
fn service_port(service: &Service, port: &str) -> Option<ServiceBackendPort> {
    let mut ports = service.spec.as_ref()?.ports.iter();
    let found =
        ports.find(|declared| declared.name == port || port.parse() == Ok(declared.port))?;
    Some(ServiceBackendPort { name: String::new(), number: found.port })
}
