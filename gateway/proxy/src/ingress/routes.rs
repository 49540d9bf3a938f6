//! The routing table. A request is matched only against the rules of the namespace that owns its host.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashMap},
};

use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{HttpIngressPath, Ingress, IngressBackend, IngressSpec, ServiceBackendPort},
};

use super::hosts::{self, ANY_HOST, claim_hosts};
use crate::{
    Failure, Target,
    target::{decode_path, normalize_host},
};

/// A port of a Service, in the namespace of its Ingress.
#[derive(Debug, Clone, PartialEq)]
pub struct Backend {
    /// The Service.
    pub service: Key,
    /// The port, by name or by number.
    pub port: ServiceBackendPort,
}

/// The rules of all Ingresses, keyed by host.
#[derive(Default)]
pub struct Routes(HashMap<String, Site>);

/// The rules of one namespace for one host, wildcard host or [`ANY_HOST`]. Among equal rules, the
/// oldest Ingress wins.
#[derive(Default)]
struct Site {
    namespace: String,
    /// The rules, in order of precedence.
    rules: Vec<Rule>,
    default_backend: Option<Backend>,
    /// Names of Secrets by TLS host; [`ANY_HOST`] for an entry without hosts.
    secrets: HashMap<String, String>,
}

struct Rule {
    path: String,
    is_exact: bool,
    backend: Backend,
}

impl Routes {
    /// Builds the routing table. Ingresses that are not served still keep their hosts.
    #[must_use]
    pub fn new(ingresses: &[&Ingress], is_served: impl Fn(&Ingress) -> bool) -> Self {
        let claims = claim_hosts(ingresses);
        let mut sites: HashMap<String, Site> = HashMap::new();
        for index in hosts::oldest_first(ingresses) {
            let ingress = ingresses[index];
            let granted = &claims[index].granted;
            for host in granted {
                let site = sites.entry(host.clone()).or_default();
                hosts::namespace(ingress).clone_into(&mut site.namespace);
            }
            let Some(spec) = ingress.spec.as_ref().filter(|_| is_served(ingress)) else { continue };
            for rule in &spec.rules {
                let host = hosts::rule_host(&rule.host);
                if let Some(site) = sites.get_mut(&host).filter(|_| granted.contains(&host)) {
                    rule.http
                        .iter()
                        .flat_map(|http| &http.paths)
                        .for_each(|path| site.add_rule(path));
                }
            }
            for (host, name, secret) in secrets(spec, granted) {
                if let Some(site) = sites.get_mut(&host) {
                    site.secrets.entry(name).or_insert_with(|| secret.to_owned());
                }
            }
            for host in granted {
                let Some(site) = sites.get_mut(host) else { continue };
                let backend = site.backend(spec.default_backend.as_ref());
                site.default_backend = site.default_backend.take().or(backend);
            }
        }
        for site in sites.values_mut() {
            site.rules.sort_by_key(|rule| Reverse((rule.is_exact, segments(&rule.path).count())));
        }
        Self(sites)
    }

    /// Returns the backend for a request.
    pub fn backend(&self, target: &Target) -> Result<&Backend, Failure> {
        // A pod would resolve dot segments, and serve a different path from the one that was routed.
        if target.has_dot_segment() {
            return Err(Failure::BadPath);
        }
        let sites = self.sites(&target.host);
        let owner = &sites.first().ok_or(Failure::NoRoute)?.namespace;
        // A client may reuse a connection for every host that its certificate covers.
        let has_same_owner =
            |name| self.sites(name).first().is_some_and(|site| site.namespace == *owner);
        if !target.server_name.as_deref().is_none_or(has_same_owner) {
            return Err(Failure::Misdirected);
        }
        let mut rules = sites.iter().flat_map(|&site| &site.rules);
        let matched = rules.find(|rule| rule.matches(&target.path)).map(|rule| &rule.backend);
        let default = || sites.iter().find_map(|&site| site.default_backend.as_ref());
        matched.or_else(default).ok_or(Failure::NoRoute)
    }

    /// The Secret with the certificate for a TLS server name.
    #[must_use]
    pub fn secret(&self, server_name: &str) -> Option<Key> {
        self.sites(server_name).into_iter().find_map(|site| {
            let name = patterns(server_name).find_map(|host| site.secrets.get(&host))?;
            Some(Key::new(Kind::Secret, &*site.namespace, &**name))
        })
    }

    /// The most specific site that matches the host, and the less specific ones of the same namespace.
    fn sites(&self, host: &str) -> Vec<&Site> {
        let mut sites: Vec<&Site> = patterns(host).filter_map(|host| self.0.get(&host)).collect();
        if let Some(first) = sites.first().copied() {
            sites.retain(|site| site.namespace == first.namespace);
        }
        sites
    }
}

/// Returns the host patterns that match `host`, most specific first.
fn patterns(host: &str) -> impl Iterator<Item = String> {
    [Some(host.to_owned()), hosts::wildcard_of(host), Some(ANY_HOST.to_owned())]
        .into_iter()
        .flatten()
}

/// Returns a `(granted host, TLS host, Secret name)` triple for each granted host of an Ingress and
/// each TLS host that overlaps it.
fn secrets<'s>(
    spec: &'s IngressSpec,
    granted: &BTreeSet<String>,
) -> Vec<(String, String, &'s str)> {
    let mut secrets = HashMap::new();
    for tls in spec.tls.iter().filter(|tls| !tls.secret_name.is_empty()) {
        let any = tls.hosts.is_empty().then(|| ANY_HOST.to_owned());
        for host in tls.hosts.iter().map(|host| normalize_host(host)).chain(any) {
            secrets.entry(host).or_insert(&*tls.secret_name);
        }
    }
    let mut overlaps = Vec::new();
    for host in granted {
        let matching = patterns(host).filter_map(|name| secrets.get_key_value(&name));
        overlaps.extend(matching.map(|(name, secret)| (host.clone(), name.clone(), *secret)));
    }
    for (name, secret) in &secrets {
        let matching = patterns(name).filter(|host| granted.contains(host));
        overlaps.extend(matching.map(|host| (host, name.clone(), *secret)));
    }
    overlaps
}

impl Site {
    fn add_rule(&mut self, path: &HttpIngressPath) {
        let Some(backend) = self.backend(path.backend.as_ref()) else { return };
        let is_exact = path.path_type == "Exact";
        self.rules.push(Rule { path: decode_path(&path.path), is_exact, backend });
    }

    fn backend(&self, backend: Option<&IngressBackend>) -> Option<Backend> {
        let service_backend = backend?.service.as_ref()?;
        let service = Key::new(Kind::Service, &*self.namespace, &*service_backend.name);
        Some(Backend { service, port: service_backend.port.clone().unwrap_or_default() })
    }
}

impl Rule {
    /// A prefix matches whole segments. Repeated slashes count as one, as they do for most web servers.
    fn matches(&self, path: &str) -> bool {
        if self.is_exact {
            return segments(&self.path).eq(segments(path))
                && self.path.ends_with('/') == path.ends_with('/');
        }
        let mut requested = segments(path);
        segments(&self.path).all(|segment| requested.next() == Some(segment))
    }
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|segment| !segment.is_empty())
}
