//! The service `kubernetes.default`, at which pods reach the API. Each node routes it to the server
//! that it is connected to. The stored Service only describes it to clients.

use std::net::Ipv4Addr;

use crate::{prefix::SERVICES, v1::Service};

/// The service's name.
pub const NAME: &str = "kubernetes";
/// The service's namespace.
pub const NAMESPACE: &str = "default";
/// The service's cluster IP. It is the same in every cluster, so that certificates can name it.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::from_bits(SERVICES.first().to_bits() + 1);
/// The service's port.
pub const PORT: u16 = 443;
/// The DNS names that pods use. Server certificates contain these names and [`ADDRESS`].
pub const DNS_NAMES: [&str; 4] =
    [NAME, "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"];

/// Whether a Service has [`ADDRESS`]. Early releases could allocate it to any Service.
#[must_use]
pub fn has_address(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.cluster_ip.parse() == Ok(ADDRESS))
}

/// Whether this is the Service that the servers have stored, and not a user's of the same name.
#[must_use]
pub fn is_built_in(service: &Service) -> bool {
    let metadata = service.metadata.as_ref();
    metadata.is_some_and(|metadata| metadata.name == NAME && metadata.namespace == NAMESPACE)
        && has_address(service)
}
