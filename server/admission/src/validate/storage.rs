//! Validation of StorageClasses and PersistentVolumeClaims. A volume is a directory of limited size
//! on a node's local disk, used by one pod or by several.

use std::collections::BTreeSet;

use boss_proto::{
    claims::ERASE_ON_DELETE,
    labels,
    quantity::Bytes,
    storage_snapshots::{Location, RETAIN_MAX},
    v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec, StorageAmount},
};
use boss_raft_state::feasible::claims::requested_bytes;
use boss_server_objects::schedule::Schedule;

use super::Report;

pub(crate) fn check_class(class: &boss_proto::v1::StorageClass, report: &mut Report) {
    if !matches!(class.reclaim_policy.as_str(), "Delete" | "Retain") {
        report.add(
            "reclaimPolicy",
            format!("is {:?}", class.reclaim_policy),
            "use Delete or Retain",
        );
    }
    let Some(policy) = &class.snapshots else { return };
    if let Err(problem) = Schedule::parse(&policy.schedule, "") {
        report.add("snapshots.schedule", problem.to_string(), r#"use "@hourly" or "@every 15m""#);
    }
    if policy.retain.is_some_and(|count| !(1..=RETAIN_MAX).contains(&count)) {
        report.add("snapshots.retain", "is out of range", format!("use 1 to {RETAIN_MAX}"));
    }
    report.check("snapshots.location", policy.location.parse::<Location>().map(drop));
}

const ACCESS_MODES: [&str; 4] =
    ["ReadWriteOnce", "ReadWriteOncePod", "ReadOnlyMany", "ReadWriteMany"];
const READ_WRITE_ONCE_POD: &str = "ReadWriteOncePod";

pub(crate) fn check_claim(claim: &PersistentVolumeClaim, report: &mut Report) {
    check_erase_annotation("metadata", claim, report);
    check_spec("spec", &claim.spec.clone().unwrap_or_default(), report);
}

/// Validates the annotation, because a misspelled value would keep data that should be erased.
fn check_erase_annotation(field: &str, claim: &PersistentVolumeClaim, report: &mut Report) {
    let value =
        claim.metadata.as_ref().and_then(|metadata| metadata.annotations.get(ERASE_ON_DELETE));
    if let Some(value) = value.filter(|value| !matches!(value.as_str(), "true" | "false")) {
        let field = format!("{field}.annotations[{ERASE_ON_DELETE:?}]");
        report.add(field, format!("is {value:?}"), r#"use "true" or "false""#);
    }
}

/// Validates the claim templates of a StatefulSet.
pub(super) fn check_templates(field: &str, claims: &[PersistentVolumeClaim], report: &mut Report) {
    let name = |claim: &PersistentVolumeClaim| {
        claim.metadata.as_ref().map(|metadata| metadata.name.clone()).unwrap_or_default()
    };
    let mut names = BTreeSet::new();
    for (index, claim) in claims.iter().enumerate() {
        let field_path = format!("{field}[{index}]");
        // The name is also used as a volume name.
        report.check(format!("{field_path}.metadata.name"), labels::check_name(&name(claim)));
        if !names.insert(name(claim)) {
            let problem = format!("{:?} is listed twice", name(claim));
            report.add(format!("{field_path}.metadata.name"), problem, "");
        }
        // The controller would create the claims without the author's permissions on the source.
        if claim.spec.as_ref().is_some_and(|spec| spec.data_source.is_some()) {
            let hint = "create the claims before the StatefulSet";
            report.add(
                format!("{field_path}.spec.dataSource"),
                "is not supported in a template",
                hint,
            );
        }
        check_erase_annotation(&format!("{field_path}.metadata"), claim, report);
        check_spec(&format!("{field_path}.spec"), &claim.spec.clone().unwrap_or_default(), report);
    }
}

/// Rejects changes to a claim's class and modes, and a smaller size, because its data is neither
/// moved nor shrunk.
pub(crate) fn check_change(
    stored: &PersistentVolumeClaim,
    new: &PersistentVolumeClaim,
    report: &mut Report,
) {
    let old_spec = stored.spec.clone().unwrap_or_default();
    let new_spec = new.spec.clone().unwrap_or_default();
    let hint = "create another claim and copy the files";
    for (field, changed) in [
        ("spec.accessModes", old_spec.access_modes != new_spec.access_modes),
        ("spec.storageClassName", old_spec.storage_class_name != new_spec.storage_class_name),
        ("spec.volumeMode", old_spec.volume_mode != new_spec.volume_mode),
        ("spec.dataSource", old_spec.data_source != new_spec.data_source),
    ] {
        if changed {
            report.add(field, "cannot change", hint);
        }
    }
    if requested_bytes(new) < requested_bytes(stored) {
        report.add("spec.resources.requests.storage", "is less than before", hint);
    }
}

fn check_spec(field: &str, spec: &PersistentVolumeClaimSpec, report: &mut Report) {
    for (index, mode) in spec.access_modes.iter().enumerate() {
        if !ACCESS_MODES.contains(&&**mode) {
            let hint = format!("use one of {}", ACCESS_MODES.join(", "));
            report.add(format!("{field}.accessModes[{index}]"), format!("is {mode:?}"), hint);
        }
    }
    if spec.access_modes.len() > 1
        && spec.access_modes.iter().any(|mode| mode == READ_WRITE_ONCE_POD)
    {
        let problem = format!("has {READ_WRITE_ONCE_POD} together with modes that allow more pods");
        report.add(format!("{field}.accessModes"), problem, "keep one of them");
    }
    if !matches!(spec.volume_mode.as_str(), "" | "Filesystem") {
        let problem = format!("is {:?}", spec.volume_mode);
        report.add(
            format!("{field}.volumeMode"),
            problem,
            "use Filesystem: a volume is a directory",
        );
    }
    check_size(field, spec, report);
}

fn check_size(field: &str, spec: &PersistentVolumeClaimSpec, report: &mut Report) {
    let resources = spec.resources.clone().unwrap_or_default();
    let size = |amount: Option<StorageAmount>| amount.unwrap_or_default().storage;
    let request = size(resources.requests);
    let limit = size(resources.limits);
    for (name, text) in [("requests", &request), ("limits", &limit)] {
        if !text.is_empty() {
            let parsed = text.parse::<Bytes>().map(|_| ());
            report.check(format!("{field}.resources.{name}.storage"), parsed);
        }
    }
    let field_path = format!("{field}.resources.requests.storage");
    let hint = "set the size of the volume, like 10Gi";
    match (request.parse(), limit.parse()) {
        _ if request.is_empty() => report.add(field_path, "is missing", hint),
        (Ok(Bytes(0)), _) => report.add(field_path, "is 0", hint),
        (Ok(Bytes(request)), Ok(Bytes(limit))) if limit < request => {
            report.add(field_path, "is more than the limit", "");
        }
        _ => {}
    }
}
