//! The Ingress settings of a server, and queries about Ingresses.

pub mod endpoints;

use std::{collections::BTreeSet, net::SocketAddr};

use boss_proto::{kind::Kind, object::Resource, v1::Ingress};
use boss_proxy::{Limits, Scheme, ingress::ANY_HOST, sandbox::Domain};
use boss_raft_state::View;

/// The legacy annotation that names an Ingress's class, superseded by `ingressClassName`.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The `[ingress]` section of a server that has a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The listen addresses and their schemes.
    pub listeners: Vec<(SocketAddr, Scheme)>,
    /// The Ingress classes to serve. Ingresses without a class are always served.
    pub class_names: Vec<String>,
    /// The addresses published in the status of Ingresses. If empty, the servers' hosts are used.
    pub addresses: Vec<String>,
    /// The limits of the proxy.
    pub limits: Limits,
    /// The domain of the sandbox proxy. Its requests carry tokens, so they are never routed to an
    /// Ingress, even if they reach the wrong port.
    pub sandbox_domain: Option<Domain>,
}

impl Settings {
    /// Whether a host or wildcard host belongs to the sandbox proxy.
    #[must_use]
    pub fn is_reserved(&self, host: &str) -> bool {
        self.sandbox_domain.as_ref().is_some_and(|domain| domain.contains(host))
    }

    /// Whether this server serves the Ingress's class.
    #[must_use]
    pub fn serves(&self, ingress: &Ingress) -> bool {
        let field = ingress.spec.as_ref().map(|spec| &spec.ingress_class_name);
        let annotation = || ingress.metadata.as_ref()?.annotations.get(CLASS_ANNOTATION);
        let class = field.filter(|name| !name.is_empty()).or_else(annotation);
        class.is_none_or(|class| self.class_names.contains(class))
    }
}

/// Returns all Ingresses in the registry.
pub fn list_ingresses(view: &View) -> Vec<&Ingress> {
    view.list(Kind::Ingress, None)
        .filter_map(|record| Ingress::from_object(&record.object))
        .collect()
}

/// Returns the warning for an Ingress whose hosts belong to other namespaces, if any do. It does
/// not reveal those namespaces.
pub fn describe_host_conflicts(hosts: &BTreeSet<String>) -> Option<String> {
    let first = match hosts.first()?.as_str() {
        ANY_HOST => "the default for all other hosts (a rule without a host, or defaultBackend)",
        host => host,
    };
    let suffix = match hosts.len() - 1 {
        0 => String::new(),
        count => format!(", as do {count} more hosts"),
    };
    Some(format!(
        "{first} belongs to another namespace{suffix}: this Ingress gets no requests for it"
    ))
}
