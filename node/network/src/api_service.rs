//! The service `kubernetes.default`, which routes to the server that the agent is connected to.
//! Pure: no I/O.

use std::{net::SocketAddrV4, sync::Arc};

use boss_proto::{
    api_service::{ADDRESS, NAME, NAMESPACE, PORT, has_address, is_built_in},
    v1::{Endpoint, ObjectMeta, Service, ServicePort, ServiceSpec, ServiceStatus},
};

/// Returns the API service followed by the stored services. A service that got this address in an
/// earlier release keeps it, and a stored service of the same name keeps the name.
pub(super) fn prepend(server: Option<SocketAddrV4>, stored: &[Arc<Service>]) -> Vec<Arc<Service>> {
    let stored = stored.iter().filter(|service| !is_built_in(service));
    let is_free = !stored.clone().any(|service| has_address(service));
    let api_service = server.filter(|_| is_free).map(|server| Arc::new(service(server)));
    api_service.into_iter().chain(stored.cloned()).collect()
}

fn service(server: SocketAddrV4) -> Service {
    let port = ServicePort {
        name: "https".to_owned(),
        protocol: "TCP".to_owned(),
        port: PORT.into(),
        ..ServicePort::default()
    };
    let endpoint = Endpoint {
        ip: server.ip().to_string(),
        ports: vec![server.port().into()],
        ready: true,
        ..Endpoint::default()
    };
    Service {
        metadata: Some(ObjectMeta {
            name: NAME.to_owned(),
            namespace: NAMESPACE.to_owned(),
            ..ObjectMeta::default()
        }),
        spec: Some(ServiceSpec {
            cluster_ip: ADDRESS.to_string(),
            ports: vec![port],
            ..ServiceSpec::default()
        }),
        status: Some(ServiceStatus { endpoints: vec![endpoint], ..ServiceStatus::default() }),
        ..Service::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_service_keeps_the_address() {
        let server = "192.0.2.1:7400".parse().unwrap();
        assert_eq!(prepend(Some(server), &[]), [Arc::new(service(server))]);
        let mut other = service("192.0.2.2:80".parse().unwrap());
        assert_eq!(prepend(Some(server), &[Arc::new(other.clone())]), [Arc::new(service(server))]);
        other.metadata.get_or_insert_default().name = "web".to_owned();
        let stored = [Arc::new(other)];
        assert_eq!(prepend(Some(server), &stored), stored);
    }
}
