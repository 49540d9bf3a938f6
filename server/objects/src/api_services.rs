//! Queries about APIServices, and the name of the certificate with which requests are forwarded.

use boss_kubernetes::is_built_in_group;
use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{ApiService, ApiServiceSpec},
};

use crate::SYSTEM_NAMESPACE;

/// The name of the front proxy's certificate, and of the Secret that holds it.
pub const FRONT_PROXY: &str = "front-proxy-client";

/// Returns the key of the Secret that holds the front proxy's certificate.
pub fn certificate_key() -> Key {
    Key::new(Kind::Secret, SYSTEM_NAMESPACE, FRONT_PROXY)
}

/// Returns the spec of an APIService whose requests go to its Service.
pub fn delegated(api: &ApiService) -> Option<&ApiServiceSpec> {
    api.spec.as_ref().filter(|spec| spec.service.is_some() && !is_built_in_group(&spec.group))
}
