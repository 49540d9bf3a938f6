//! Validation of StatefulSets.

use boss_proto::{
    intent::RestartPolicy,
    labels,
    limits::{NAME_LEN_MAX, REPLICAS_MAX},
    percent::Count,
    v1::{
        PersistentVolumeClaim, PersistentVolumeClaimVolume, PodTemplateSpec, StatefulSet,
        StatefulSetSpec, Volume,
    },
};

use super::{
    Report, storage,
    workload::{
        TEMPLATE, check_max, check_selector, check_selector_unchanged, check_template, require_spec,
    },
};

const CLAIMS: &str = "spec.volumeClaimTemplates";

pub(crate) fn check(set: &StatefulSet, report: &mut Report) {
    let Some(spec) = require_spec(set.spec.as_ref(), report) else { return };
    check_max("spec.replicas", spec.replicas, REPLICAS_MAX, report);
    check_names(set, spec, report);
    storage::check_templates(CLAIMS, &spec.volume_claim_templates, report);
    let template =
        spec.template.as_ref().map(|template| with_claims(template, &spec.volume_claim_templates));
    check_template(TEMPLATE, template.as_ref(), &[RestartPolicy::Always], report);
    check_selector(spec.selector.as_ref(), spec.template.as_ref(), report);
    if !spec.service_name.is_empty() {
        report.check("spec.serviceName", labels::check_name(&spec.service_name));
    }
    let retention = spec.persistent_volume_claim_retention_policy.clone().unwrap_or_default();
    for (field, value, allowed) in [
        ("podManagementPolicy", &spec.pod_management_policy, ["OrderedReady", "Parallel"]),
        (
            "persistentVolumeClaimRetentionPolicy.whenDeleted",
            &retention.when_deleted,
            ["Retain", "Delete"],
        ),
        (
            "persistentVolumeClaimRetentionPolicy.whenScaled",
            &retention.when_scaled,
            ["Retain", "Delete"],
        ),
    ] {
        if !allowed.contains(&&**value) {
            let hint = format!("use {}", allowed.join(" or "));
            report.add(format!("spec.{field}"), format!("is {value:?}"), hint);
        }
    }
    check_strategy(spec, report);
}

/// Rejects changes to the fields that determine the identity and the storage of existing pods.
pub(crate) fn check_change(stored: &StatefulSet, new: &StatefulSet, report: &mut Report) {
    let old_spec = stored.spec.clone().unwrap_or_default();
    let new_spec = new.spec.clone().unwrap_or_default();
    check_selector_unchanged(Some(&old_spec.selector), Some(&new_spec.selector), report);
    let hint =
        "delete the set with --cascade orphan and create it again: its pods and volumes are kept";
    for (field, changed) in [
        ("spec.serviceName", old_spec.service_name != new_spec.service_name),
        (
            "spec.podManagementPolicy",
            old_spec.pod_management_policy != new_spec.pod_management_policy,
        ),
        (CLAIMS, old_spec.volume_claim_templates != new_spec.volume_claim_templates),
    ] {
        if changed {
            report.add(field, "cannot change", hint);
        }
    }
}

/// Checks the name of the pod with the highest ordinal, which is the longest.
fn check_names(set: &StatefulSet, spec: &StatefulSetSpec, report: &mut Report) {
    let start = spec.ordinals.as_ref().map_or(0, |ordinals| ordinals.start);
    let last = u64::from(start) + u64::from(spec.replicas.unwrap_or(1).saturating_sub(1));
    let name = set.metadata.as_ref().map_or("", |metadata| &metadata.name);
    let pod = format!("{name}-{last}");
    if pod.len() > NAME_LEN_MAX {
        let problem = format!("is too long: pod {pod} would have {} characters", pod.len());
        report.add(
            "metadata.name",
            problem,
            format!("pod names have at most {NAME_LEN_MAX} characters"),
        );
    }
    if last > u64::from(u32::MAX) {
        report.add(
            "spec.ordinals.start",
            format!("is {start}: the ordinal of the last pod is out of range"),
            "",
        );
    }
}

/// Returns the template as the pods will see it, with a volume for each claim template.
fn with_claims(template: &PodTemplateSpec, claims: &[PersistentVolumeClaim]) -> PodTemplateSpec {
    let mut template = template.clone();
    let Some(spec) = template.spec.as_mut() else { return template };
    for name in claims.iter().filter_map(|claim| Some(&claim.metadata.as_ref()?.name)) {
        spec.volumes.retain(|volume| volume.name != *name);
        let claim = PersistentVolumeClaimVolume { claim_name: name.clone(), read_only: false };
        spec.volumes.push(Volume {
            name: name.clone(),
            persistent_volume_claim: Some(claim),
            ..Volume::default()
        });
    }
    template
}

fn check_strategy(spec: &StatefulSetSpec, report: &mut Report) {
    let strategy = spec.update_strategy.clone().unwrap_or_default();
    if !matches!(strategy.r#type.as_str(), "RollingUpdate" | "OnDelete") {
        let problem = format!("is {:?}", strategy.r#type);
        report.add("spec.updateStrategy.type", problem, "use RollingUpdate or OnDelete");
    }
    let Some(rolling_update) = strategy.rolling_update else { return };
    let field = "spec.updateStrategy.rollingUpdate.maxUnavailable";
    match rolling_update.max_unavailable.parse::<Count>() {
        _ if rolling_update.max_unavailable.is_empty() => {}
        Err(error) => report.check(field, Err(error)),
        Ok(count) if count.is_zero() => {
            report.add(field, "is 0: no pod could ever be replaced", "make it at least 1");
        }
        Ok(_) => {}
    }
}
