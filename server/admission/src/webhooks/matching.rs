//! Finds the webhooks whose rules and selectors match a request. Pure.

use std::collections::BTreeMap;

use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{LabelSelector, Object, Webhook, WebhookRule, object::Body},
};
use boss_raft_state::{Record, View, feasible::selects};

use super::{bindings, versions::Version};

pub(super) const MUTATING: Kind = Kind::MutatingWebhookConfiguration;
pub(super) const VALIDATING: Kind = Kind::ValidatingWebhookConfiguration;
/// No webhook or policy may prevent its own removal, a revocation, or the servers' own bookkeeping.
pub(super) const EXEMPT_KINDS: [Kind; 8] = [
    Kind::ValidatingAdmissionPolicy,
    Kind::ValidatingAdmissionPolicyBinding,
    Kind::AuditHead,
    Kind::CertificateSigningRequest,
    Kind::ControlPlane,
    Kind::Revocation,
    Kind::SealingKey,
    Kind::SigningKey,
];
const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// The operation of an `AdmissionReview`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// An object is created.
    Create,
    /// An object is replaced or patched.
    Update,
    /// An object is deleted.
    Delete,
    /// A stream to a pod is opened.
    Connect,
}

impl Operation {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// A webhook with a matching rule, and the versions that its rules match.
#[derive(Clone)]
pub(super) struct Match<'v> {
    pub(super) configuration: &'v Key,
    pub(super) webhook: &'v Webhook,
    pub(super) versions: Vec<Version>,
}

impl Match<'_> {
    /// Identifies the webhook among those of its kind.
    pub(super) fn id(&self) -> String {
        format!("{}/{}", self.configuration.name, self.webhook.name)
    }
}

/// Whether the cluster has any admission webhook.
pub fn are_configured(view: &View) -> bool {
    configurations(view).next().is_some()
}

/// Whether the cluster has any admission webhook or any binding of a ValidatingAdmissionPolicy.
pub fn has_reviewers(view: &View) -> bool {
    are_configured(view) || view.list(Kind::ValidatingAdmissionPolicyBinding, None).next().is_some()
}

/// Whether a webhook or a bound policy has a rule for this operation on objects of this kind.
pub fn any_rule_matches(view: &View, kind: Kind, operation: Operation) -> bool {
    !find(view, kind, operation, "").is_empty()
        || !bindings::find(view, kind, operation, "").is_empty()
}

/// Returns the configurations that may change a new pod in this namespace.
pub(crate) fn pod_mutators<'v>(view: &'v View, namespace: &str) -> Vec<&'v Key> {
    let mut matches = find(view, Kind::Pod, Operation::Create, "");
    matches.retain(|found| {
        found.configuration.kind == MUTATING
            && selects_namespace(view, found.webhook.namespace_selector.as_ref(), namespace)
    });
    matches.into_iter().map(|found| found.configuration).collect()
}

/// Returns the webhooks that have a matching rule, in the order in which they are called.
pub(super) fn find<'v>(
    view: &'v View,
    kind: Kind,
    operation: Operation,
    subresource: &str,
) -> Vec<Match<'v>> {
    let mut matches = Vec::new();
    if !are_configured(view)
        || EXEMPT_KINDS.contains(&kind)
        || [MUTATING, VALIDATING].contains(&kind)
    {
        return matches;
    }
    let versions = Version::all(view, kind);
    // Unlike in Kubernetes, a webhook that restricts the resources of pods must not miss a resize.
    let includes_resource = subresource == crate::resize::SUBRESOURCE;
    for record in configurations(view) {
        for webhook in webhooks_of(record) {
            let matched = versions.iter().filter(|version| {
                webhook.rules.iter().any(|rule| {
                    contains(&rule.operations, operation.as_str())
                        && (matches_resource(rule, kind, version, subresource)
                            || (includes_resource && matches_resource(rule, kind, version, "")))
                })
            });
            let versions: Vec<Version> = matched.cloned().collect();
            if !versions.is_empty() {
                matches.push(Match { configuration: &record.key, webhook, versions });
            }
        }
    }
    matches
}

fn configurations(view: &View) -> impl Iterator<Item = &Record> {
    view.list(MUTATING, None).chain(view.list(VALIDATING, None)).map(|record| &**record)
}

fn webhooks_of(record: &Record) -> &[Webhook] {
    match &record.object.body {
        Some(Body::MutatingWebhookConfiguration(configuration)) => &configuration.webhooks,
        Some(Body::ValidatingWebhookConfiguration(configuration)) => &configuration.webhooks,
        _ => &[],
    }
}

pub(super) fn matches_resource(
    rule: &WebhookRule,
    kind: Kind,
    version: &Version,
    subresource: &str,
) -> bool {
    let scope = if kind.is_namespaced() { "Namespaced" } else { "Cluster" };
    let [group, version, plural] = version.names();
    is_match(&rule.scope, scope)
        && contains(&rule.api_groups, group)
        && contains(&rule.api_versions, version)
        && rule.resources.iter().any(|pattern| {
            let (resource, rest) = pattern.split_once('/').unwrap_or((pattern, ""));
            is_match(resource, plural) && is_match(rest, subresource)
        })
}

pub(super) fn contains(patterns: &[String], value: &str) -> bool {
    patterns.iter().any(|pattern| is_match(pattern, value))
}

fn is_match(pattern: &str, value: &str) -> bool {
    pattern == "*" || pattern == value
}

/// Whether a namespace selector and an object selector match. `objects` are the new and the stored object.
pub(super) fn is_selected(
    view: &View,
    [namespaces, labels]: [Option<&LabelSelector>; 2],
    key: &Key,
    objects: [Option<&Object>; 2],
) -> bool {
    let is_in_namespace = if key.kind == Kind::Namespace {
        selects_any(namespaces, objects.into_iter().flatten().take(1))
    } else {
        key.namespace.is_empty() || selects_namespace(view, namespaces, &key.namespace)
    };
    is_in_namespace && selects_any(labels, objects.into_iter().flatten())
}

fn selects_namespace(view: &View, selector: Option<&LabelSelector>, name: &str) -> bool {
    let namespace = view.get(&Key::cluster(Kind::Namespace, name)).map(|record| &*record.object);
    selects_any(selector, namespace.into_iter())
}

fn selects_any<'o>(
    selector: Option<&LabelSelector>,
    mut objects: impl Iterator<Item = &'o Object>,
) -> bool {
    selector.is_none_or(|selector| *selector == LabelSelector::default())
        || objects.any(|object| selects(selector, &labels_of(object)))
}

pub(super) fn labels_of(object: &Object) -> BTreeMap<String, String> {
    let Some(metadata) = object.metadata() else { return BTreeMap::new() };
    let mut labels = metadata.labels.clone();
    if object.kind() == Some(Kind::Namespace) {
        labels.insert(NAMESPACE_NAME_LABEL.to_owned(), metadata.name.clone());
    }
    labels
}
