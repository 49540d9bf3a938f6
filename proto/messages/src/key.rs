//! Object keys of the form `/registry/{kind}/{namespace}/{name}`. They are built only here.

use std::fmt;

use crate::{kind::Kind, v1};

/// The key of an object in the registry. Keys are ordered by kind, namespace and name, so that a
/// list is one range.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The object's kind.
    pub kind: Kind,
    /// The namespace, or empty for cluster-scoped kinds.
    pub namespace: String,
    /// The name, which is unique within its kind and namespace.
    pub name: String,
}

impl Key {
    /// A key of a namespaced kind, or of a cluster-scoped one with an empty namespace.
    pub fn new(kind: Kind, namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { kind, namespace: namespace.into(), name: name.into() }
    }

    /// A key of a cluster-scoped kind.
    pub fn cluster(kind: Kind, name: impl Into<String>) -> Self {
        Self::new(kind, "", name)
    }

    /// Returns the key of the singleton object that holds the control plane's own state.
    #[must_use]
    pub fn control_plane() -> Self {
        Self::cluster(Kind::ControlPlane, "boss")
    }

    /// Returns the storage path, such as `/registry/pods/default/web`. Cluster-scoped kinds have an
    /// empty namespace: `/registry/nodes//n1`.
    #[must_use]
    pub fn to_path(&self) -> String {
        // Avoid `format!`: every write on every server builds several paths.
        ["/registry/", self.kind.plural(), "/", &self.namespace, "/", &self.name].concat()
    }

    /// Parses a stored path produced by [`Key::to_path`]. It interns the name of a custom kind.
    #[must_use]
    pub fn from_path(path: &str) -> Option<Self> {
        let (kind, namespace, name) = parts(path, intern)?;
        Some(Self::new(kind, namespace, name))
    }

    /// Parses a path from a request. A custom kind must be known already.
    #[must_use]
    pub fn from_untrusted_path(path: &str) -> Option<Self> {
        let (kind, namespace, name) = parts(path, Kind::find_custom)?;
        Some(Self::new(kind, namespace, name))
    }

    /// Returns whether [`Key::to_path`] could have produced `path`.
    #[must_use]
    pub fn is_path(path: &str) -> bool {
        parts(path, intern).is_some()
    }

    /// Returns the key if its name is set and its namespace matches the kind's scope.
    pub fn checked(self) -> Result<Self, BadKey> {
        let invalid = |field, problem: &str| Err(BadKey { field, problem: problem.to_owned() });
        if self.name.is_empty() {
            return invalid("name", "is empty");
        }
        match (self.kind.is_namespaced(), self.namespace.is_empty()) {
            // Only the definition knows the scope, so admission checks it.
            _ if self.kind.is_custom() => Ok(self),
            (true, true) => invalid("namespace", "is empty, but the kind is namespaced"),
            (false, false) => invalid("namespace", "is set, but the kind is cluster-scoped"),
            _ => Ok(self),
        }
    }

    /// Converts the key to its protobuf form.
    #[must_use]
    pub fn to_proto(&self) -> v1::ObjectKey {
        v1::ObjectKey {
            kind: self.kind.to_string(),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
        }
    }
}

/// Splits a path into kind, namespace and name.
fn parts(path: &str, custom: fn(&str, bool) -> Option<Kind>) -> Option<(Kind, &str, &str)> {
    let mut parts = path.strip_prefix("/registry/")?.splitn(3, '/');
    let plural = parts.next()?;
    let namespace = parts.next()?;
    let name = parts.next()?;
    let kind = Kind::ALL.into_iter().find(|kind| kind.plural() == plural);
    Some((kind.or_else(|| custom(plural, !namespace.is_empty()))?, namespace, name))
}

fn intern(name: &str, is_namespaced: bool) -> Option<Kind> {
    name.contains('.').then(|| Kind::custom(name, is_namespaced))
}

impl fmt::Display for Key {
    /// Formats the key for messages, as in `pods/web in namespace default`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.plural(), self.name)?;
        if self.namespace.is_empty() {
            Ok(())
        } else {
            write!(f, " in namespace {}", self.namespace)
        }
    }
}

/// The error for an invalid object key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct BadKey {
    /// The offending field of the key.
    pub field: &'static str,
    /// A description of the problem.
    pub problem: String,
}

impl TryFrom<&v1::ObjectKey> for Key {
    type Error = BadKey;

    fn try_from(key: &v1::ObjectKey) -> Result<Self, BadKey> {
        let kind: Kind = key
            .kind
            .parse()
            .map_err(|error| BadKey { field: "kind", problem: format!("{error}") })?;
        Key::new(kind, &*key.namespace, &*key.name).checked()
    }
}
