//! The kinds of objects, with their names and properties.

mod custom;
mod table;

use std::{fmt, str::FromStr};

pub use self::custom::CustomKind;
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
        /// The kind of an object. Variants are in the order of keys in the registry.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $($(#[$doc])* $kind,)*
            /// A custom kind. Its name and its plural are both the name of its definition.
            Custom(CustomKind),
        }

        impl Kind {
            /// Every built-in kind, in key order.
            pub const ALL: [Kind; [$(Kind::$kind),*].len()] = [$(Kind::$kind),*];

            fn row(self) -> &'static Row {
                match self {
                    Kind::Custom(kind) => kind.row(),
                    $(Kind::$kind => &Row {
                        // prost does not keep acronyms in the names of types.
                        kind: const {
                            if matches!(Kind::$kind, Kind::ApiService) { "APIService" } else { stringify!($kind) }
                        },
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

/// The API group of Boss manifests.
const API_GROUP: &str = "boss.dev";
/// The resources other than kinds that roles can name, for impersonation.
pub const SUBJECT_RESOURCES: [&str; 2] = ["groups", "users"];
/// The resource whose creation verifies a token.
pub const TOKEN_REVIEWS: &str = "tokenreviews";
/// The resource whose creation checks the permissions of another user.
pub const ACCESS_REVIEWS: &str = "subjectaccessreviews";

/// Returns the plural names of all resources that RBAC rules can name.
pub fn resources() -> impl Iterator<Item = &'static str> {
    Kind::ALL
        .into_iter()
        .map(Kind::plural)
        .chain(SUBJECT_RESOURCES)
        .chain([TOKEN_REVIEWS, ACCESS_REVIEWS])
}

/// Returns the API groups in which a rule matches this resource, or none for an unknown resource.
#[must_use]
pub fn api_groups_of(resource: &str) -> &'static [&'static str] {
    let kind = Kind::ALL.into_iter().find(|kind| kind.plural() == resource);
    match kind {
        Some(kind) => kind.api_groups(),
        None if SUBJECT_RESOURCES.contains(&resource) => &["", API_GROUP],
        None if resource == TOKEN_REVIEWS => &["authentication.k8s.io", API_GROUP],
        None if resource == ACCESS_REVIEWS => &["authorization.k8s.io", API_GROUP],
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
    PathSegment,
}

impl Kind {
    /// Returns the name used in manifests, such as `Pod`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.row().kind
    }

    /// Returns the name used in RBAC rules and on the command line, such as `pods`.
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
        match self {
            Kind::Custom(kind) => kind.is_namespaced,
            _ => self.row().scope == Scope::Namespace,
        }
    }

    /// Returns the API groups in which RBAC rules match this kind, starting with the group used in
    /// manifests. Every kind is also in the Boss group.
    #[must_use]
    pub fn api_groups(self) -> &'static [&'static str] {
        self.row().groups
    }

    /// Whether Kubernetes manifests of this kind can be imported.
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

    /// Returns the field path of the kind's pod template, as spelled in manifests. It is empty if
    /// there is none.
    pub fn template_path(self) -> impl Iterator<Item = String> {
        self.row().template.iter().map(|field| camel_case(field))
    }

    /// Whether object names may be longer than a DNS label and contain dots. Such names
    /// never become host or user names.
    #[must_use]
    pub fn has_dns_names(self) -> bool {
        self.row().name != NameSyntax::DnsLabel
    }

    /// Returns the maximum length of an object name.
    #[must_use]
    pub fn name_len_max(self) -> usize {
        if self.has_dns_names() { DNS_NAME_LEN_MAX } else { NAME_LEN_MAX }
    }

    /// Validates an object name. Names that become host names must be DNS labels. Role names may
    /// contain colons, as in `system:node`.
    pub fn check_name(self, name: &str) -> Result<(), BadText> {
        match self.row().name {
            NameSyntax::PathSegment => labels::check_path_segment(name),
            NameSyntax::DnsSubdomain => labels::check_dns_name(name),
            NameSyntax::DnsLabel => labels::check_name(name),
        }
    }

    /// Parses a kind as users type it, such as `pod`, `pods`, `po` or `Pod`, ignoring case.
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

/// The error for an unknown kind name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown kind {0:?}: one of {list} is possible", list = Kind::ALL.map(Kind::as_str).join(", "))]
pub struct UnknownKind(pub String);

impl FromStr for Kind {
    type Err = UnknownKind;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Kind::ALL
            .into_iter()
            .find(|kind| kind.as_str() == text)
            .or_else(|| Kind::find_custom(text, true))
            .ok_or_else(|| UnknownKind(text.to_owned()))
    }
}
