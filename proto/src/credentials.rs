//! `spec.network.credentials` and `spec.network.proxy`, read the same way by servers and nodes.
//! Their Secrets go to the node's proxy and never into the sandbox, so exec needs no access to them.

use std::collections::BTreeSet;

use crate::{
    egress::Entry,
    key::Key,
    kind::Kind,
    references,
    v1::{Object, PodCredential, PodSpec, SecretKeySelector, UpstreamProxy},
};

/// The namespace of the Secrets with the CA keys, out of reach of the pods that trust them.
pub const CA_NAMESPACE: &str = "boss-system";
/// The name of such a Secret is this prefix and the namespace that it serves.
pub const CA_SECRET_PREFIX: &str = "credential-ca.";
/// The Secret's key that holds the private key, as PEM.
pub const CA_KEY: &str = "ca.key";

/// Returns the Secret with the CA key for the pods of a namespace.
#[must_use]
pub fn ca_secret(namespace: &str) -> Key {
    Key::new(Kind::Secret, CA_NAMESPACE, &*format!("{CA_SECRET_PREFIX}{namespace}"))
}

/// Returns the pod's credentials.
#[must_use]
pub fn of(spec: &PodSpec) -> &[PodCredential] {
    spec.network.as_ref().map_or(&[][..], |network| &network.credentials)
}

/// Returns the pod's upstream proxy.
#[must_use]
pub fn upstream_of(spec: &PodSpec) -> Option<&UpstreamProxy> {
    spec.network.as_ref()?.proxy.as_ref()
}

/// Whether the pod needs the node's proxy.
#[must_use]
pub fn needs_proxy(spec: &PodSpec) -> bool {
    !of(spec).is_empty() || upstream_of(spec).is_some()
}

/// Returns the Secret keys that a credential uses.
pub fn selectors(credential: &PodCredential) -> impl Iterator<Item = &SecretKeySelector> {
    let parts = credential.headers.iter().flat_map(|header| &header.parts);
    credential.secret_key_ref.iter().chain(parts.filter_map(|part| part.secret_key_ref.as_ref()))
}

/// Returns the names of the Secrets that the node's proxy needs for a pod.
#[must_use]
pub fn secret_names(spec: &PodSpec) -> BTreeSet<&str> {
    changed_secret_names(None, spec)
}

fn changed_secret_names<'a>(before: Option<&PodSpec>, spec: &'a PodSpec) -> BTreeSet<&'a str> {
    let kept = before.map(of).unwrap_or_default();
    let changed = of(spec).iter().filter(|credential| !kept.contains(credential));
    let proxy = upstream_of(spec).filter(|proxy| before.and_then(upstream_of) != Some(*proxy));
    let login = proxy.map(|proxy| proxy.secret_name.as_str()).filter(|name| !name.is_empty());
    changed.flat_map(selectors).map(|selector| selector.name.as_str()).chain(login).collect()
}

/// Returns the Secrets that the author of a write must be allowed to read, because a host may echo
/// a value. In a bound pod only changed entries count, so that anyone who may update it can close
/// its network.
#[must_use]
pub fn newly_used(before: Option<&Object>, after: &Object) -> Vec<Key> {
    let spec = references::spec_of(after).filter(|spec| needs_proxy(spec));
    let (Some(spec), Some(metadata)) = (spec, after.metadata()) else { return Vec::new() };
    let before = before.and_then(references::spec_of).filter(|before| {
        let is_bound = after.template().is_none() && !before.node_name.is_empty();
        is_bound || references::is_same_spec(before, spec)
    });
    let names = changed_secret_names(before, spec).into_iter();
    names.map(|name| Key::new(Kind::Secret, &*metadata.namespace, name)).collect()
}

/// Parses a credential's host into a name or `*.DOMAIN` in lower case, and a port.
#[must_use]
pub fn parse_host(text: &str) -> Option<(String, u16)> {
    match text.parse::<Entry>() {
        Ok(Entry::Host { name, port }) => Some((name, port.unwrap_or(443))),
        _ => None,
    }
}

/// Whether a name in lower case equals `pattern`, or is below the domain of a `*.DOMAIN`.
#[must_use]
pub fn host_matches(pattern: &str, name: &str) -> bool {
    pattern.strip_prefix('*').map_or(pattern == name, |suffix| name.ends_with(suffix))
}

/// The protocol of an upstream proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyProtocol {
    /// HTTP CONNECT.
    Http,
    /// SOCKS 5.
    Socks5,
}

/// Parses the URL of an upstream proxy into its protocol, host and port.
#[must_use]
pub fn parse_proxy_url(url: &str) -> Option<(ProxyProtocol, String, u16)> {
    let (protocol, authority) = match url.strip_suffix('/').unwrap_or(url).split_once("://")? {
        (_, authority) if authority.contains(['/', '*']) => return None,
        ("http", authority) => (ProxyProtocol::Http, authority),
        ("socks5", authority) => (ProxyProtocol::Socks5, authority),
        _ => return None,
    };
    match authority.parse::<Entry>() {
        Ok(Entry::Host { name, port }) => Some((protocol, name, port?)),
        Ok(Entry::Network { address, port, .. }) => Some((protocol, address.to_string(), port?)),
        _ => None,
    }
}
