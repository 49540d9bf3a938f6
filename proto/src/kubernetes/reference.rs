//! What becomes of each field of Kubernetes' manifests, for people who read about it. Asks the same tables that manifests are
//! read by, so that it cannot say anything else.

use std::collections::BTreeSet;

use super::{
    kinds::{LEFT_OUT, REFUSED, imported, versions},
    table::{self, Fate},
};
use crate::{
    features::{self, Feature},
    schema::{self, Type},
};

/// What becomes of a field or a kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Becomes {
    /// It means the same here.
    Honoured,
    /// It is left out, or does nothing, and the author is told. With why, where that is not plain.
    WithoutEffect(&'static str),
    /// The manifest is refused.
    Refused(&'static str),
}

/// A field or a kind, as Kubernetes writes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// Its name.
    pub name: String,
    /// What becomes of it.
    pub becomes: Becomes,
}

/// The one field of `autoscaling/v1` that `autoscaling/v2` lacks.
const OF_OLDER_VERSION: (&str, &str) =
    ("HorizontalPodAutoscalerSpec", "targetCPUUtilizationPercentage");

/// Which fields ask for what nobody can do yet. Of features that everybody has by now nothing need stand here.
const ASKING: &[(Feature, &[(&str, &str)])] = &[
    (Feature::ActiveDeadline, &[("PodSpec", "activeDeadlineSeconds")]),
    (
        Feature::AppArmor,
        &[("PodSecurityContext", "appArmorProfile"), ("SecurityContext", "appArmorProfile")],
    ),
    // One is possible always.
    (Feature::Containers, &[]),
    (Feature::HostIpc, &[("PodSpec", "hostIPC")]),
    (Feature::HostPid, &[("PodSpec", "hostPID")]),
    (Feature::InitContainers, &[("PodSpec", "initContainers")]),
    (Feature::LivenessProbes, &[("Container", "livenessProbe")]),
    (Feature::MountPropagation, &[("VolumeMount", "mountPropagation")]),
    // None of theirs.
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

/// The feature that a field asks for, if nobody has it yet.
fn missing(message: &str, field: &str) -> Option<Feature> {
    let asks = |(_, fields): &&(Feature, &[(&str, &str)])| fields.contains(&(message, field));
    let found = ASKING.iter().find(asks).map(|(feature, _)| *feature);
    found.filter(|feature| features::NOT_YET.contains(feature))
}

/// Whether Kubernetes has no field of this name, although we have.
fn is_only_ours(message: &str, field: &str) -> bool {
    let rules = table::rules(message);
    rules.own.contains(&field)
        || rules.internal.contains(&field)
        || rules.renamed.iter().any(|(_, ours)| *ours == field)
}

/// Kubernetes' names that the table mentions.
fn named(message: &str) -> impl Iterator<Item = &'static str> + use<> {
    let rules = table::rules(message);
    let renamed = rules.renamed.iter().chain(rules.aliases).map(|(theirs, _)| *theirs);
    let typed = rules.types.keys().map(String::as_str).filter(|name| *name != "*");
    renamed.chain(typed).chain((message == OF_OLDER_VERSION.0).then_some(OF_OLDER_VERSION.1))
}

/// What becomes of a field of a message, by the names of ours; `None` for what Kubernetes does not have.
#[must_use]
pub fn what_becomes(message: &str, field: &str) -> Option<Becomes> {
    match table::rules(message).foreign.get(field) {
        Some(Fate::Derived | Fate::Informative) => {
            return Some(Becomes::WithoutEffect("it says nothing about what is wanted"));
        }
        Some(Fate::Ignored) => return Some(Becomes::WithoutEffect("")),
        Some(Fate::Refused(why)) => return Some(Becomes::Refused(why)),
        None if named(message).any(|name| name == field) => return Some(Becomes::Honoured),
        None => {}
    }
    schema::message(message)?.field(field).filter(|_| !is_only_ours(message, field))?;
    Some(match missing(message, field) {
        Some(feature) if feature.is_optional() => Becomes::WithoutEffect("yet"),
        Some(_) => Becomes::Refused("is not possible yet"),
        None => Becomes::Honoured,
    })
}

/// Every field of Kubernetes' message, by its name.
#[must_use]
pub fn rows(message: &str) -> Vec<Row> {
    let ours = schema::message(message).into_iter().flat_map(|message| &message.fields);
    let ours = ours.map(|field| field.name.as_str());
    let names: BTreeSet<&str> = ours.chain(named(message)).collect();
    let rows = names.into_iter().filter(|name| !["apiVersion", "kind", "status"].contains(name));
    rows.filter_map(|name| {
        Some(Row { name: name.to_owned(), becomes: what_becomes(message, name)? })
    })
    .collect()
}

/// The messages that manifests are made of, each once, in the order in which kinds lead to them.
#[must_use]
pub fn messages() -> Vec<&'static str> {
    let mut found = Vec::new();
    for kind in imported() {
        add(kind.as_str(), &mut found);
    }
    found
}

fn add(message: &str, found: &mut Vec<&'static str>) {
    let Some(message) = schema::message(message) else { return };
    if found.contains(&message.name.as_str()) {
        return;
    }
    found.push(&message.name);
    let rules = table::rules(&message.name);
    // The terms of a node affinity are shown in another place.
    let hidden = if message.name == "NodeAffinity" { &[] } else { rules.internal };
    for field in &message.fields {
        if let Type::Message(inner) = &field.of
            && field.name != "status"
            && !rules.own.iter().chain(hidden).any(|name| *name == field.name)
        {
            add(inner, found);
        }
    }
}

/// Every kind with its version, and what becomes of it.
#[must_use]
pub fn kinds() -> Vec<Row> {
    let known = imported().map(|kind| {
        let name = format!("{kind} ({})", versions(kind).join(", "));
        Row { name, becomes: Becomes::Honoured }
    });
    let left_out = LEFT_OUT.into_iter().map(|(kind, why)| (kind, Becomes::WithoutEffect(why)));
    let refused = REFUSED.into_iter().map(|(kind, why)| (kind, Becomes::Refused(why)));
    let others =
        left_out.chain(refused).map(|(kind, becomes)| Row { name: kind.to_owned(), becomes });
    known.chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Else the manual would call it honoured.
    #[test]
    fn of_everything_that_nobody_can_do_yet_the_fields_are_known() {
        for feature in features::NOT_YET {
            assert!(ASKING.iter().any(|(known, _)| known == feature), "{feature}");
        }
        for (message, field) in ASKING.iter().flat_map(|(_, fields)| *fields) {
            assert!(schema::message(message).unwrap().field(field).is_some(), "{message}.{field}");
        }
    }

    #[test]
    fn each_field_says_what_manifests_find() {
        for (message, field, expected) in [
            ("PodSpec", "nodeSelector", Some(Becomes::Honoured)),
            ("PodSpec", "serviceAccount", Some(Becomes::Honoured)),
            ("PodSpec", "schedulerName", Some(Becomes::WithoutEffect(""))),
            ("PodSpec", "sandboxClass", None),
            ("PodSpec", "nonsense", None),
        ] {
            assert_eq!(what_becomes(message, field), expected, "{message}.{field}");
        }
        let refused = what_becomes("ServiceSpec", "loadBalancerSourceRanges");
        assert!(matches!(refused, Some(Becomes::Refused(_))));
    }

    #[test]
    fn every_message_that_a_manifest_can_hold_has_its_rows() {
        let found = messages();
        for message in
            ["Deployment", "PodSpec", "PodAffinityTerm", "Probe", "ServicePort", "MetricSpec"]
        {
            assert!(found.contains(&message), "{message}: {found:?}");
            assert!(!rows(message).is_empty(), "{message}");
        }
        assert!(!found.contains(&"PodStatus") && !found.contains(&"WasmModule"), "{found:?}");
    }
}
