//! The API versions in which each kind is served.

use std::sync::LazyLock;

use boss_proto::{API_VERSION, kind::Kind, kubernetes};

use crate::{
    events_v1,
    schema::{Message, Schema},
};

/// A kind in one API version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Form {
    kind: Kind,
    api_version: &'static str,
}

static VERSIONS: LazyLock<Vec<(Kind, String)>> = LazyLock::new(|| {
    let kinds = Kind::ALL.into_iter().filter(|kind| kind.is_imported());
    kinds
        .flat_map(|kind| kubernetes::versions(kind).into_iter().map(move |version| (kind, version)))
        .chain([(Kind::Event, events_v1::API_VERSION.to_owned())])
        .collect()
});

impl Form {
    /// Returns every Kubernetes form, with the preferred version of each kind first, followed by
    /// the Boss-only kinds.
    pub fn all() -> impl Iterator<Item = Self> {
        let boss_only = Kind::ALL.into_iter().filter(|kind| !kind.is_imported());
        Self::kubernetes_forms().chain(boss_only.map(Self::native))
    }

    /// The preferred form of a kind.
    #[must_use]
    pub fn preferred(kind: Kind) -> Self {
        Self::kubernetes_forms().find(|form| form.kind == kind).unwrap_or(Self::native(kind))
    }

    /// The form of a kind in this version. Every kind has `boss.dev/v1`: Boss's fields, with Kubernetes' metadata.
    #[must_use]
    pub fn find(api_version: &str, kind: Kind) -> Option<Self> {
        let mut forms = Self::kubernetes_forms().chain([Self::native(kind)]);
        forms.find(|form| form.kind == kind && form.api_version == api_version)
    }

    fn kubernetes_forms() -> impl Iterator<Item = Self> {
        VERSIONS.iter().map(|(kind, api_version)| Self { kind: *kind, api_version })
    }

    fn native(kind: Kind) -> Self {
        Self { kind, api_version: API_VERSION }
    }

    /// Returns the kind.
    #[must_use]
    pub fn kind(self) -> Kind {
        self.kind
    }

    /// Returns the API version, such as `apps/v1`, or `v1` for the core group.
    #[must_use]
    pub fn api_version(self) -> &'static str {
        self.api_version
    }

    /// Returns the API group, such as `apps`. Empty for the core group.
    #[must_use]
    pub fn group(self) -> &'static str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }

    /// Returns the version without the group, such as `v1`.
    #[must_use]
    pub fn version(self) -> &'static str {
        self.api_version.split_once('/').map_or(self.api_version, |(_, version)| version)
    }

    /// Returns whether Kubernetes defines this form.
    #[must_use]
    pub fn is_kubernetes(self) -> bool {
        self.api_version != API_VERSION
    }

    pub(crate) fn is_events_v1(self) -> bool {
        self.api_version == events_v1::API_VERSION
    }

    pub(crate) fn is_autoscaler_v1(self) -> bool {
        self.api_version == "autoscaling/v1"
    }

    /// Returns whether this form carries preserved fields, whose paths are relative to the
    /// preferred Kubernetes form.
    pub(crate) fn has_preserved_fields(self) -> bool {
        self.is_kubernetes() && !self.is_autoscaler_v1()
    }

    pub(crate) fn schema(self) -> Schema {
        if self.is_kubernetes() { Schema::Kubernetes } else { Schema::Native }
    }

    /// Returns the schema message that describes objects in this form.
    pub(crate) fn message(self) -> &'static Message {
        if self.is_events_v1() {
            return self.schema().message(events_v1::MESSAGE);
        }
        let name =
            if self.is_autoscaler_v1() { "HorizontalPodAutoscalerV1" } else { self.kind.as_str() };
        self.schema().message(name)
    }
}

/// The served groups that may have no stored kind.
const OTHER_GROUPS: [&str; 6] = [
    "apiextensions.k8s.io",
    "authentication.k8s.io",
    "authorization.k8s.io",
    "discovery.k8s.io",
    "events.k8s.io",
    "metrics.k8s.io",
];

/// Whether the servers handle this API group themselves. No APIService can take it over.
#[must_use]
pub fn is_built_in_group(group: &str) -> bool {
    OTHER_GROUPS.contains(&group) || Form::all().any(|form| form.group() == group)
}
