//! The service `kubernetes.default`, at which pods reach the API. It is not stored: each node provides it.

use std::net::Ipv4Addr;

use crate::prefix::SERVICES;

/// Its name.
pub const NAME: &str = "kubernetes";
/// Its namespace.
pub const NAMESPACE: &str = "default";
/// Its cluster IP. It is the same in every cluster, so that certificates can name it.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::from_bits(SERVICES.first().to_bits() + 1);
/// Its port.
pub const PORT: u16 = 443;
/// What pods call it. Servers' certificates have these names and [`ADDRESS`].
pub const DNS_NAMES: [&str; 4] =
    [NAME, "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"];
