//! Validation of nodes and their status.

use std::collections::BTreeSet;

use boss_proto::{
    intent::{ArtifactType, Isolation, NetworkMode, SandboxClass, TaintEffect},
    labels,
    quantity::Amounts,
    v1::{Node, NodeStatus, Provider, ResourceList, Taint},
};

use super::{Report, check_conditions};

/// The maximum number of features of a provider, far above the number that exist.
const FEATURES_MAX: usize = 256;
/// The maximum number of providers of a node, far above what the sandbox classes need.
const PROVIDERS_MAX: usize = 64;

pub(crate) fn check(node: &Node, report: &mut Report) {
    node.spec.iter().for_each(|spec| check_taints(&spec.taints, report));
    for drain in node.spec.iter().flat_map(|spec| &spec.drain) {
        report.check("spec.drain.id", labels::check_value(&drain.id));
    }
}

pub(crate) fn check_taints(taints: &[Taint], report: &mut Report) {
    for (index, taint) in taints.iter().enumerate() {
        let field = |name: &str| format!("spec.taints[{index}].{name}");
        report.check(field("key"), labels::check_key(&taint.key));
        report.check(field("value"), labels::check_value(&taint.value));
        report.check(field("effect"), taint.effect.parse::<TaintEffect>().map(|_| ()));
        let mut earlier = taints.iter().take(index);
        if earlier.any(|other| other.key == taint.key && other.effect == taint.effect) {
            report.add(
                field("key"),
                format!("{:?} is listed twice with this effect", taint.key),
                "",
            );
        }
    }
}

pub(crate) fn check_status(status: Option<&NodeStatus>, report: &mut Report) {
    let Some(status) = status else {
        report.add("status", "is missing", "");
        return;
    };
    check_amounts("status.capacity", status.capacity.as_ref(), report);
    check_amounts("status.allocatable", status.allocatable.as_ref(), report);
    check_conditions(&status.conditions, report);
    let providers = status
        .runtime_capabilities
        .as_ref()
        .map_or(&[][..], |capabilities| &capabilities.providers);
    if providers.len() > PROVIDERS_MAX {
        let problem = format!("has {} entries, the limit is {PROVIDERS_MAX}", providers.len());
        report.add("status.runtimeCapabilities.providers", problem, "");
    }
    let mut names = BTreeSet::new();
    for (index, provider) in providers.iter().enumerate() {
        check_provider(&format!("status.runtimeCapabilities.providers[{index}]"), provider, report);
        if !names.insert(&provider.name) {
            let field = format!("status.runtimeCapabilities.providers[{index}].name");
            report.add(field, format!("{:?} is listed twice", provider.name), "");
        }
    }
}

pub(crate) fn check_amounts(field: &str, list: Option<&ResourceList>, report: &mut Report) {
    if let Some(list) = list {
        super::extended_resources::check_list(field, list, report);
    }
    if let Some(Err(error)) = list.map(Amounts::try_from) {
        report.add(format!("{field}.{}", error.field), error.source, "");
    }
}

fn check_provider(field: &str, provider: &Provider, report: &mut Report) {
    if provider.features.len() > FEATURES_MAX {
        let problem =
            format!("has {} entries, the limit is {FEATURES_MAX}", provider.features.len());
        report.add(format!("{field}.features"), problem, "");
    }
    // Only the syntax is checked, because a newer agent may report features that this server does
    // not know.
    for feature in &provider.features {
        report.check(format!("{field}.features"), labels::check_value(feature));
    }
    report.check(format!("{field}.name"), labels::check_name(&provider.name));
    provider
        .classes
        .iter()
        .for_each(|value| report.check_value::<SandboxClass>(format!("{field}.classes"), value));
    provider.artifact_types.iter().for_each(|value| {
        report.check_value::<ArtifactType>(format!("{field}.artifactTypes"), value)
    });
    provider.network_modes.iter().for_each(|value| {
        report.check_value::<NetworkMode>(format!("{field}.networkModes"), value)
    });
    provider.isolation_levels.iter().for_each(|value| {
        report.check_value::<Isolation>(format!("{field}.isolationLevels"), value)
    });
}
