//! Parses request paths into routes. Pure.

use std::borrow::Cow;

use boss_kubernetes::Form;
use boss_proto::{key::Key, kind::Kind};
use bytes::Bytes;
use percent_encoding::percent_decode_str;

use super::{discovery, metrics, reviews::Review, status::Status};

/// Paths that need no credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Public {
    Version,
    Live,
    Ready,
}

impl Public {
    pub(super) fn parse(path: &str) -> Option<Self> {
        match path.strip_suffix('/').unwrap_or(path) {
            "/version" => Some(Self::Version),
            "/livez" | "/healthz" => Some(Self::Live),
            "/readyz" => Some(Self::Ready),
            _ => None,
        }
    }
}

/// The routes that require authentication.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Route {
    /// A discovery or OpenAPI v3 document.
    Document(Bytes),
    OpenApiV2,
    Review(Review),
    /// The metrics of pods or nodes.
    Metrics(Key),
    PodStream(Key, PodStream),
    Objects(Target),
}

/// The subresources of a pod that are streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PodStream {
    Log,
    Exec,
    Attach,
    PortForward,
}

impl PodStream {
    pub(super) const ALL: [Self; 4] = [Self::Log, Self::Exec, Self::Attach, Self::PortForward];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Exec => "exec",
            Self::Attach => "attach",
            Self::PortForward => "portforward",
        }
    }
}

/// An object, or a collection if the key has no name.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Target {
    pub(super) form: Form,
    pub(super) key: Key,
    pub(super) subresource: Option<Subresource>,
}

impl Target {
    /// Whether this is a collection across all namespaces.
    pub(super) fn spans_namespaces(&self) -> bool {
        self.key.kind.is_namespaced() && self.key.namespace.is_empty()
    }

    /// Whether the collection may be deleted. As in Kubernetes, no single request can empty the
    /// cluster.
    pub(super) fn allows_delete_collection(&self) -> bool {
        !self.spans_namespaces() && self.key.kind != Kind::Namespace
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subresource {
    Status,
    Scale,
    Eviction,
    Token,
    EphemeralContainers,
    Resize,
}

impl Subresource {
    const ALL: [Self; 6] = [
        Self::EphemeralContainers,
        Self::Resize,
        Self::Status,
        Self::Scale,
        Self::Eviction,
        Self::Token,
    ];

    /// Returns the subresources that the kind has.
    pub(super) fn for_kind(kind: Kind) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |subresource| match subresource {
            Self::Status => kind.has_status(),
            Self::Scale => kind.has_scale(),
            Self::Eviction | Self::EphemeralContainers | Self::Resize => kind == Kind::Pod,
            Self::Token => kind == Kind::ServiceAccount,
        })
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Scale => "scale",
            Self::Eviction => "eviction",
            Self::Token => "token",
            Self::EphemeralContainers => "ephemeralcontainers",
            Self::Resize => "resize",
        }
    }
}

impl Route {
    pub(super) fn parse(path: &str) -> Result<Self, Status> {
        let path = path.strip_prefix('/').unwrap_or(path);
        let path = path.strip_suffix('/').unwrap_or(path);
        if let Some(document) = discovery::document(path) {
            return Ok(Self::Document(document));
        }
        let segments = segments(path).ok_or_else(unknown)?;
        let segments: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
        let route = match segments[..] {
            ["openapi", "v2"] => Some(Self::OpenApiV2),
            ["api", version, ref rest @ ..] => Self::in_version(version, rest),
            ["apis", group, version, ref rest @ ..] => {
                Self::in_version(&format!("{group}/{version}"), rest)
            }
            _ => None,
        };
        route.ok_or_else(unknown)
    }

    fn in_version(api_version: &str, segments: &[&str]) -> Option<Self> {
        let (namespace, segments) = match segments {
            ["namespaces", namespace, rest @ ..] if !matches!(rest, [] | ["status"]) => {
                (*namespace, rest)
            }
            _ => ("", segments),
        };
        let (resource, name, subresource) = match *segments {
            [resource] => (resource, "", None),
            [resource, name] => (resource, name, None),
            [resource, name, subresource] => (resource, name, Some(subresource)),
            _ => return None,
        };
        let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.plural() == resource) else {
            let review = Review::ALL.into_iter().find(|candidate| {
                (candidate.api_version(), candidate.resource()) == (api_version, resource)
            });
            return review.filter(|_| namespace.is_empty() && name.is_empty()).map(Self::Review);
        };
        let is_in_scope = if kind.is_namespaced() {
            name.is_empty() || !namespace.is_empty()
        } else {
            namespace.is_empty()
        };
        let key = is_in_scope.then(|| Key::new(kind, namespace, name))?;
        if api_version == metrics::API_VERSION {
            return (matches!(kind, Kind::Pod | Kind::Node) && subresource.is_none())
                .then_some(Self::Metrics(key));
        }
        if let Some(stream) =
            PodStream::ALL.into_iter().find(|candidate| Some(candidate.as_str()) == subresource)
        {
            Form::find(api_version, kind).filter(|_| kind == Kind::Pod)?;
            return Some(Self::PodStream(key, stream));
        }
        let subresource = match subresource {
            Some(name) => {
                Some(Subresource::for_kind(kind).find(|candidate| candidate.as_str() == name)?)
            }
            None => None,
        };
        Some(Self::Objects(Target { form: Form::find(api_version, kind)?, key, subresource }))
    }
}

/// Splits and decodes a path. Returns `None` if a segment is empty, which would turn a request for
/// one namespace or object into one for all.
pub(super) fn segments(path: &str) -> Option<Vec<Cow<'_, str>>> {
    let decoded = path.split('/').map(|segment| percent_decode_str(segment).decode_utf8().ok());
    decoded.map(|segment| segment.filter(|segment| !segment.is_empty())).collect()
}

fn unknown() -> Status {
    Status::not_found(
        "the server could not find the requested resource: Boss serves only what `kubectl api-resources` lists",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(path: &str) -> (Key, Option<Subresource>) {
        match Route::parse(path) {
            Ok(Route::Objects(target)) => (target.key, target.subresource),
            other => panic!("{path}: {other:?}"),
        }
    }

    #[test]
    fn paths_name_collections_objects_and_subresources() {
        assert_eq!(target("/api/v1/pods/"), (Key::new(Kind::Pod, "", ""), None));
        assert_eq!(target("/api/v1/namespaces/a"), (Key::cluster(Kind::Namespace, "a"), None));
        assert_eq!(target("/api/v1/namespaces/a/status").1, Some(Subresource::Status));
        assert_eq!(
            target("/apis/boss.dev/v1/namespaces/a/pods/b").0,
            Key::new(Kind::Pod, "a", "b")
        );
        assert_eq!(
            target("/apis/apps/v1/namespaces/a/deployments/b/scale").1,
            Some(Subresource::Scale)
        );
        assert_eq!(
            target("/apis/rbac.authorization.k8s.io/v1/clusterroles/system%3Anode").0.name,
            "system:node"
        );
    }

    #[test]
    fn other_paths_are_not_found() {
        for path in [
            "/api/v1/namespaces//pods",
            "/api/v1/namespaces/a/pods//",
            "/api/v1/namespaces/a/nodes",
            "/api/v1/pods/b",
            "/api/v1/deployments",
            "/api/v1/namespaces/a/secrets/b/status",
            "/api/v1/namespaces/a/pods/%ff",
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        ] {
            assert_eq!(Route::parse(path), Err(unknown()), "{path}");
        }
    }
}
