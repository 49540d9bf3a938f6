//! Reference data on the support for each Kubernetes kind and field. It is derived from the tables
//! that the conversion uses, so the two cannot diverge.

use std::collections::BTreeSet;

use super::{
    kinds::{UNSUPPORTED_KINDS, imported_kinds, versions},
    table::{self, Fate},
};
use crate::{
    features::{self, Feature},
    schema::{self, Type},
};

/// The level of support for a field or a kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Becomes {
    /// It has the same meaning as in Kubernetes.
    Honoured,
    /// It is dropped or has no effect, and the user gets a warning. Holds the reason, unless that
    /// is obvious.
    WithoutEffect(&'static str),
    /// The manifest is refused.
    Refused(&'static str),
}

/// A Kubernetes field or kind and its level of support.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The name in Kubernetes.
    pub name: String,
    /// The level of support.
    pub becomes: Becomes,
}

/// The one field of `autoscaling/v1` that `autoscaling/v2` lacks.
const V1_AUTOSCALER_FIELD: (&str, &str) =
    ("HorizontalPodAutoscalerSpec", "targetCPUUtilizationPercentage");

/// The fields that require each feature that no provider implements yet. Features that have since
/// been implemented need no entry.
const FIELDS_BY_FEATURE: &[(Feature, &[(&str, &str)])] = &[
    (Feature::ActiveDeadline, &[("PodSpec", "activeDeadlineSeconds")]),
    (
        Feature::AppArmor,
        &[("PodSecurityContext", "appArmorProfile"), ("SecurityContext", "appArmorProfile")],
    ),
    // A single container is always supported.
    (Feature::Containers, &[]),
    (Feature::HostIpc, &[("PodSpec", "hostIPC")]),
    (Feature::InitContainers, &[("PodSpec", "initContainers")]),
    (Feature::LivenessProbes, &[("Container", "livenessProbe")]),
    // Kubernetes has no such field.
    (Feature::OnPartition, &[]),
    (Feature::PersistentVolumes, &[("Volume", "persistentVolumeClaim")]),
    (Feature::PostStart, &[("Lifecycle", "postStart")]),
    (Feature::PreStop, &[("Lifecycle", "preStop")]),
    (Feature::ProcMount, &[("SecurityContext", "procMount")]),
    (Feature::ReadinessProbes, &[("Container", "readinessProbe")]),
    (Feature::Sidecars, &[("Container", "restartPolicy")]),
    (Feature::StartupProbes, &[("Container", "startupProbe")]),
    (Feature::Subdomain, &[("PodSpec", "subdomain")]),
    (
        Feature::TerminationMessage,
        &[("Container", "terminationMessagePath"), ("Container", "terminationMessagePolicy")],
    ),
];

/// Returns the feature that a field requires, if no provider implements it yet.
fn unimplemented_feature(message: &str, field: &str) -> Option<Feature> {
    let has_field = |(_, fields): &&(Feature, &[(&str, &str)])| fields.contains(&(message, field));
    let feature = FIELDS_BY_FEATURE.iter().find(has_field).map(|(feature, _)| *feature);
    feature.filter(|feature| features::NOT_YET.contains(feature))
}

/// Whether the field exists in Boss but not under this name in Kubernetes.
fn is_boss_only(message: &str, field: &str) -> bool {
    let rules = table::rules(message);
    rules.own.contains(&field)
        || rules.internal.contains(&field)
        || rules.renamed.iter().any(|(_, boss_name)| *boss_name == field)
}

/// Returns the Kubernetes field names that the table mentions for a message.
fn table_field_names(message: &str) -> impl Iterator<Item = &'static str> + use<> {
    let rules = table::rules(message);
    let renamed =
        rules.renamed.iter().chain(rules.aliases).map(|(kubernetes_name, _)| *kubernetes_name);
    let typed = rules.types.keys().map(String::as_str).filter(|name| *name != "*");
    renamed.chain(typed).chain((message == V1_AUTOSCALER_FIELD.0).then_some(V1_AUTOSCALER_FIELD.1))
}

/// Returns the level of support for a field, or `None` if Kubernetes has no such field. `message`
/// is the name in our .proto files.
#[must_use]
pub fn what_becomes(message: &str, field: &str) -> Option<Becomes> {
    match table::rules(message).foreign.get(field) {
        Some(Fate::Derived | Fate::Informative) => {
            return Some(Becomes::WithoutEffect("it is not part of the desired state"));
        }
        Some(Fate::Ignored) => return Some(Becomes::WithoutEffect("")),
        Some(Fate::Refused(reason)) => return Some(Becomes::Refused(reason)),
        None if table_field_names(message).any(|name| name == field) => {
            return Some(Becomes::Honoured);
        }
        None => {}
    }
    schema::message(message)?.field(field).filter(|_| !is_boss_only(message, field))?;
    Some(match unimplemented_feature(message, field) {
        Some(feature) if feature.is_optional() => Becomes::WithoutEffect("yet"),
        Some(_) => Becomes::Refused(table::NOT_YET),
        None => Becomes::Honoured,
    })
}

/// Returns a row for each Kubernetes field of a message, sorted by name.
#[must_use]
pub fn rows(message: &str) -> Vec<Row> {
    let boss_fields = schema::message(message).into_iter().flat_map(|message| &message.fields);
    let boss_names = boss_fields.map(|field| field.name.as_str());
    let names: BTreeSet<&str> = boss_names.chain(table_field_names(message)).collect();
    let rows = names.into_iter().filter(|name| !["apiVersion", "kind", "status"].contains(name));
    rows.filter_map(|name| {
        Some(Row { name: name.to_owned(), becomes: what_becomes(message, name)? })
    })
    .collect()
}

/// Returns the messages that can occur in manifests, without duplicates, in depth-first order from
/// the kinds.
#[must_use]
pub fn messages() -> Vec<&'static str> {
    let mut names = Vec::new();
    for kind in imported_kinds() {
        collect_messages(kind.as_str(), &mut names);
    }
    names
}

fn collect_messages(message: &str, names: &mut Vec<&'static str>) {
    let Some(message) = schema::message(message) else { return };
    if names.contains(&message.name.as_str()) {
        return;
    }
    names.push(&message.name);
    let rules = table::rules(&message.name);
    // Node affinity terms are internal fields, but Kubernetes has them under another path.
    let hidden = if message.name == "NodeAffinity" { &[] } else { rules.internal };
    for field in &message.fields {
        if let Type::Message(inner) = &field.of
            && field.name != "status"
            && !rules.own.iter().chain(hidden).any(|name| *name == field.name)
        {
            collect_messages(inner, names);
        }
    }
}

/// Returns a row for each kind, with its versions and level of support.
#[must_use]
pub fn kinds() -> Vec<Row> {
    let supported = imported_kinds().map(|kind| {
        let name = format!("{kind} ({})", versions(kind).join(", "));
        Row { name, becomes: Becomes::Honoured }
    });
    let refused =
        UNSUPPORTED_KINDS.into_iter().map(|(kind, reason)| (kind, Becomes::Refused(reason)));
    let others = refused.map(|(kind, becomes)| Row { name: kind.to_owned(), becomes });
    supported.chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the manual would list their fields as supported.
    #[test]
    fn every_unimplemented_feature_lists_its_fields() {
        for feature in features::NOT_YET {
            assert!(FIELDS_BY_FEATURE.iter().any(|(known, _)| known == feature), "{feature}");
        }
        for (message, field) in FIELDS_BY_FEATURE.iter().flat_map(|(_, fields)| *fields) {
            assert!(schema::message(message).unwrap().field(field).is_some(), "{message}.{field}");
        }
    }

    #[test]
    fn the_reference_matches_the_conversion() {
        for (message, field, expected) in [
            ("PodSpec", "nodeSelector", Some(Becomes::Honoured)),
            ("PodSpec", "serviceAccount", Some(Becomes::Honoured)),
            ("PodSpec", "setHostnameAsFQDN", Some(Becomes::WithoutEffect(""))),
            ("PodSpec", "sandboxClass", None),
            ("PodSpec", "nonsense", None),
        ] {
            assert_eq!(what_becomes(message, field), expected, "{message}.{field}");
        }
        let refused = what_becomes("ServiceSpec", "loadBalancerSourceRanges");
        assert!(matches!(refused, Some(Becomes::Refused(_))));
    }

    #[test]
    fn every_manifest_message_has_rows() {
        let names = messages();
        for message in
            ["Deployment", "PodSpec", "PodAffinityTerm", "Probe", "ServicePort", "MetricSpec"]
        {
            assert!(names.contains(&message), "{message}: {names:?}");
            assert!(!rows(message).is_empty(), "{message}");
        }
        assert!(!names.contains(&"PodStatus") && !names.contains(&"WasmModule"), "{names:?}");
    }
}
