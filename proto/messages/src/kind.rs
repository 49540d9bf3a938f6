//! The kinds of objects and their names. Knows no object.

mod table;

use std::{fmt, str::FromStr};

pub use crate::with_kinds;
use crate::{
    labels::{self, BadText},
    limits::{DNS_NAME_LEN_MAX, NAME_LEN_MAX},
};

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident {
        plural: $plural:literal, short: $short:expr, scope: $scope:ident, name: $name:ident,
        groups: [$($group:literal),*], imported: $imported:literal,
        $(status: $status:ident,)? $(scale: $scale:ident,)? $(selector: $selector:ident,)?
        $(template: $($template:ident).+,)?
    })*) => {
        /// What an object is. The order is the order of keys in the registry.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $($(#[$doc])* $kind,)*
        }

        impl Kind {
            /// Every kind, in key order.
            pub const ALL: [Kind; [$(Kind::$kind),*].len()] = [$(Kind::$kind),*];

            const fn row(self) -> &'static Row {
                match self {
                    $(Kind::$kind => &Row {
                        kind: stringify!($kind),
                        plural: $plural,
                        short: &$short,
                        scope: Scope::$scope,
                        name: NameSyntax::$name,
                        groups: &[$($group,)* API_GROUP],
                        imported: $imported,
                        status: &[$(stringify!($status))?],
                        scale: &[$(stringify!($scale))?],
                        template: &[$($(stringify!($template)),+)?],
                    },)*
                }
            }
        }
    };
}
with_kinds!(kinds);

/// The group of our own manifests.
const API_GROUP: &str = "boss.dev";
/// What roles name beside kinds: for whom somebody may speak.
pub const SUBJECT_RESOURCES: [&str; 2] = ["groups", "users"];

/// Everything that rules of roles can name, in plural.
pub fn resources() -> impl Iterator<Item = &'static str> {
    Kind::ALL.into_iter().map(Kind::plural).chain(SUBJECT_RESOURCES)
}

/// The API groups in which a rule means this resource; none for what does not exist.
#[must_use]
pub fn api_groups_of(resource: &str) -> &'static [&'static str] {
    let kind = Kind::ALL.into_iter().find(|kind| kind.plural() == resource);
    match kind {
        Some(kind) => kind.api_groups(),
        None if SUBJECT_RESOURCES.contains(&resource) => &["", API_GROUP],
        None => &[],
    }
}

/// One row of the table. A path is a list of field names, empty where the kind has no such field.
struct Row {
    kind: &'static str,
    plural: &'static str,
    short: &'static [&'static str],
    scope: Scope,
    name: NameSyntax,
    groups: &'static [&'static str],
    imported: bool,
    status: &'static [&'static str],
    scale: &'static [&'static str],
    template: &'static [&'static str],
}

#[derive(PartialEq, Eq)]
enum Scope {
    Cluster,
    Namespace,
}

#[derive(PartialEq, Eq)]
enum NameSyntax {
    DnsLabel,
    DnsSubdomain,
}

impl Kind {
    /// As manifests write it: `Pod`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.row().kind
    }

    /// As rules and the command line write it: `pods`.
    #[must_use]
    pub fn plural(self) -> &'static str {
        self.row().plural
    }

    /// Short forms for the command line.
    #[must_use]
    pub fn short_names(self) -> &'static [&'static str] {
        self.row().short
    }

    /// Whether its objects live in a namespace.
    #[must_use]
    pub fn is_namespaced(self) -> bool {
        self.row().scope == Scope::Namespace
    }

    /// The API groups in which rules of roles mean it, that of manifests first. Everything is in our own one.
    #[must_use]
    pub fn api_groups(self) -> &'static [&'static str] {
        self.row().groups
    }

    /// Whether Kubernetes manifests of this kind are read.
    #[must_use]
    pub fn is_imported(self) -> bool {
        self.row().imported
    }

    /// Whether it has the status subresource.
    #[must_use]
    pub fn has_status(self) -> bool {
        !self.row().status.is_empty()
    }

    /// Whether it has the scale subresource.
    #[must_use]
    pub fn has_scale(self) -> bool {
        !self.row().scale.is_empty()
    }

    /// The fields that lead to its pod template, as manifests spell them; empty if it has none.
    pub fn template_path(self) -> impl Iterator<Item = String> {
        self.row().template.iter().map(|field| camel_case(field))
    }

    /// Whether names of its objects may have dots and be longer: they become no host names and no users.
    #[must_use]
    pub fn has_dns_names(self) -> bool {
        self.row().name == NameSyntax::DnsSubdomain
    }

    /// Longest name of its objects.
    #[must_use]
    pub fn name_len_max(self) -> usize {
        if self.has_dns_names() { DNS_NAME_LEN_MAX } else { NAME_LEN_MAX }
    }

    /// Checks the name of an object: what becomes a host name is a DNS label. Built-in roles are called `system:node`.
    pub fn check_name(self, name: &str) -> Result<(), BadText> {
        match self {
            Kind::ClusterRole | Kind::ClusterRoleBinding | Kind::Role | Kind::RoleBinding => {
                name.split(':').try_for_each(labels::check_dns_name)
            }
            _ if self.has_dns_names() => labels::check_dns_name(name),
            _ => labels::check_name(name),
        }
    }

    /// The kind that a person means: `pod`, `pods`, `po`, `Pod`; case does not matter.
    #[must_use]
    pub fn from_user(text: &str) -> Option<Kind> {
        let lower = text.to_ascii_lowercase();
        Kind::ALL.into_iter().find(|kind| {
            kind.as_str().eq_ignore_ascii_case(&lower)
                || kind.plural() == lower
                || kind.short_names().contains(&&*lower)
        })
    }
}

fn camel_case(field: &str) -> String {
    let mut words = field.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |text, word| {
        let (initial, rest) = word.split_at(1);
        text + &initial.to_ascii_uppercase() + rest
    })
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The text names no kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown kind {0:?}: one of {list} is possible", list = Kind::ALL.map(Kind::as_str).join(", "))]
pub struct UnknownKind(pub String);

impl FromStr for Kind {
    type Err = UnknownKind;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Kind::ALL
            .into_iter()
            .find(|kind| kind.as_str() == text)
            .ok_or_else(|| UnknownKind(text.to_owned()))
    }
}
