//! Parses the paths of requests that a pod answers. Pure.

use boss_proto::{key::Key, kind::Kind};
use http::{Method, request::Parts};
use percent_encoding::percent_decode_str;

use crate::kubernetes::request::Params;

/// The destination of a forwarded request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// The `proxy` subresource of a pod or a Service.
    Port(Port),
    /// The API of an APIService.
    Aggregated(Aggregated),
}

/// A request for `/api/v1/namespaces/NAMESPACE/pods/[SCHEME:]NAME[:PORT]/proxy/PATH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// The verb to authorize.
    pub verb: &'static str,
    /// The pod or Service.
    pub key: Key,
    /// `[SCHEME:]NAME[:PORT]`, which is the name that RBAC rules match.
    pub address: String,
    /// The port's name or number. Empty for the default port.
    pub port: String,
    /// Whether the scheme is `https`.
    pub is_tls: bool,
    /// The request's path up to and including `/proxy`.
    pub prefix: String,
    /// The path for the pod.
    pub path: String,
}

/// The attributes of a request for an aggregated API.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Aggregated {
    /// The verb to authorize.
    pub verb: &'static str,
    /// The name of the APIService: `VERSION.GROUP`.
    pub api_service: String,
    /// The namespace, if any.
    pub namespace: String,
    /// `RESOURCE.GROUP`. Empty for discovery.
    pub resource: String,
    /// The object's name, if any.
    pub name: String,
    /// The subresource, if any.
    pub subresource: String,
}

impl Target {
    /// Returns `None` for a request that the servers handle themselves.
    pub(super) fn parse(
        request: &Parts,
        is_delegated: impl Fn(&str, &str) -> bool,
    ) -> Option<Self> {
        let verb = match request.method {
            Method::GET | Method::HEAD | Method::OPTIONS => "get",
            Method::POST => "create",
            Method::PUT => "update",
            Method::PATCH => "patch",
            Method::DELETE => "delete",
            _ => return None,
        };
        let segments: Vec<&str> = request.uri.path().split('/').collect();
        match segments[..] {
            [
                "",
                "api",
                "v1",
                "namespaces",
                namespace,
                resource,
                address,
                "proxy",
                ref rest @ ..,
            ] => {
                let kind = [Kind::Pod, Kind::Service]
                    .into_iter()
                    .find(|kind| kind.plural() == resource)?;
                let address = decode(address)?;
                let (is_tls, name, port) = split_address(&address)?;
                Some(Self::Port(Port {
                    verb,
                    key: Key::new(kind, decode(namespace)?, name),
                    port: port.to_owned(),
                    is_tls,
                    prefix: segments[..segments.len() - rest.len()].join("/"),
                    path: format!("/{}", rest.join("/")),
                    address,
                }))
            }
            ["", "apis", group, version, ref rest @ ..] if is_delegated(group, version) => {
                let is_watch = Params::parse(request.uri.query().unwrap_or_default()).flag("watch");
                aggregated(verb, is_watch, [group, version], rest).map(Self::Aggregated)
            }
            _ => None,
        }
    }
}

fn split_address(address: &str) -> Option<(bool, &str, &str)> {
    let parts: Vec<&str> = address.split(':').collect();
    match parts[..] {
        [name] => Some((false, name, "")),
        [name, port] | ["" | "http", name, port] => Some((false, name, port)),
        ["https", name, port] => Some((true, name, port)),
        _ => None,
    }
}

fn aggregated(
    verb: &'static str,
    is_watch: bool,
    [group, version]: [&str; 2],
    segments: &[&str],
) -> Option<Aggregated> {
    let api_service = format!("{version}.{group}");
    let segments = segments.strip_suffix(&[""]).unwrap_or(segments);
    let segments: Vec<String> = segments.iter().copied().map(decode).collect::<Option<_>>()?;
    let (namespace, rest) = match &segments[..] {
        [] => {
            return (verb == "get").then(|| Aggregated {
                verb,
                api_service,
                ..Aggregated::default()
            });
        }
        [first, namespace, rest @ ..] if first == "namespaces" && !rest.is_empty() => {
            (namespace.clone(), rest)
        }
        rest => (String::new(), rest),
    };
    let part = |index: usize| rest.get(index).cloned().unwrap_or_default();
    let verb = match (verb, rest.len()) {
        ("get", 1) if is_watch => "watch",
        ("get", 1) => "list",
        _ => verb,
    };
    let resource = format!("{}.{group}", part(0));
    Some(Aggregated { verb, api_service, namespace, resource, name: part(1), subresource: part(2) })
}

/// Rejects a segment that the pod might resolve to another path than the authorized one.
fn decode(segment: &str) -> Option<String> {
    let text = percent_decode_str(segment).decode_utf8().ok()?;
    (!matches!(&*text, "" | "." | "..") && !text.contains('/')).then(|| text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(path: &str) -> Option<Target> {
        let (parts, ()) = http::Request::get(path).body(()).unwrap().into_parts();
        Target::parse(&parts, |group, _| group == "a.io")
    }

    #[test]
    fn a_proxy_path_names_a_scheme_a_port_and_a_path() {
        let Some(Target::Port(port)) =
            parse("/api/v1/namespaces/n/services/https:web:tls/proxy/a%20b/")
        else {
            panic!("not a proxy path");
        };
        assert_eq!(port.key, Key::new(Kind::Service, "n", "web"));
        assert_eq!((port.is_tls, &*port.port, &*port.path), (true, "tls", "/a%20b/"));
        assert_eq!(parse("/api/v1/namespaces/n/pods/proxy"), None);
    }

    #[test]
    fn an_aggregated_path_is_forwarded_only_if_it_has_one_meaning() {
        let Some(Target::Aggregated(request)) = parse("/apis/a.io/v1/namespaces/n/things?watch=1")
        else {
            panic!("not an aggregated path");
        };
        assert_eq!(
            (request.verb, &*request.namespace, &*request.resource),
            ("watch", "n", "things.a.io")
        );
        for rest in ["things/../others", "things/%2e%2e", "things/a%2Fb", "namespaces//things"] {
            assert_eq!(parse(&format!("/apis/a.io/v1/{rest}")), None, "{rest}");
        }
    }
}
