//! Warns about pod fields that are accepted but have no effect.

use boss_proto::{
    features,
    intent::{ArtifactType, SandboxClass},
    references,
    v1::{Artifact, Object, PodSpec},
};

use super::{AdmissionContext, unimplemented};
use crate::limits::spec;

/// The policy name under which the warnings are recorded. No real policy can have it.
const WARNING_SOURCE: &str = "system:pods";
/// The maximum number of fields listed in a warning, which must stay short.
const LISTED_MAX: usize = 8;

impl AdmissionContext<'_> {
    /// Warns about ignored pod fields, unless the spec is unchanged.
    pub(super) fn warn_about_ignored_fields(&self, old: Option<&Object>, object: &Object) {
        self.warn_about_unimplemented_fields(old, object);
        let Some(spec) = spec(object) else { return };
        if old.and_then(self::spec).is_some_and(|old| old == spec) {
            return;
        }
        for (fields, reason) in [
            (ignored_by_process_class(spec), "in a sandbox of class process"),
            (ignored_by_disk_image(spec), "in a disk image, which has no guest agent"),
            (unused_fields(spec), "in this pod"),
            (unimplemented_fields(spec), "yet"),
        ] {
            if !fields.is_empty() {
                let suffix = if fields.len() > LISTED_MAX { " and others" } else { "" };
                let names = fields[..fields.len().min(LISTED_MAX)].join(", ");
                let verb = if fields.len() == 1 { "has" } else { "have" };
                let message = format!("{names}{suffix} {verb} no effect {reason}");
                self.warn(WARNING_SOURCE, message);
            }
        }
    }

    /// Also checks pod templates, because users never see the warnings for pods that a controller
    /// creates.
    fn warn_about_unimplemented_fields(&self, old: Option<&Object>, object: &Object) {
        let fields =
            |object| references::spec_of(object).map(unimplemented::fields).unwrap_or_default();
        let old_fields = old.map(fields).unwrap_or_default();
        for field in fields(object).into_iter().filter(|field| !old_fields.contains(field)) {
            let message = format!("no provider implements {field}, so the pod will not run");
            self.warn(WARNING_SOURCE, message);
        }
    }
}

/// Returns the fields that the process class ignores: a process has no root file system of its own
/// and is not isolated from its host.
fn ignored_by_process_class(spec: &PodSpec) -> Vec<String> {
    if SandboxClass::resolve(spec) != Ok(SandboxClass::Process) {
        return Vec::new();
    }
    let containers = spec.containers.iter().enumerate();
    let images = containers.filter(|(_, container)| !container.image.is_empty());
    let mut fields: Vec<_> =
        images.map(|(index, _)| format!("spec.containers[{index}].image")).collect();
    let Some(security) = &spec.security else { return fields };
    for (field, is_set) in [
        ("readonlyRootfs", security.readonly_rootfs),
        ("syscallPolicy", !matches!(security.syscall_policy.as_str(), "" | "unconfined")),
    ] {
        if is_set {
            fields.push(format!("spec.security.{field}"));
        }
    }
    fields
}

/// Validation rejects the other fields that need a guest agent.
fn ignored_by_disk_image(spec: &PodSpec) -> Vec<String> {
    let is_disk = |artifact: &Artifact| {
        matches!(artifact.r#type.parse(), Ok(ArtifactType::DiskImage | ArtifactType::KernelImage))
    };
    let mut fields = Vec::new();
    if !spec.artifact.as_ref().is_some_and(is_disk) {
        return fields;
    }
    for (index, container) in spec.containers.iter().enumerate() {
        for (name, is_set) in [
            ("env", !container.env.is_empty()),
            ("envFrom", !container.env_from.is_empty()),
            ("workingDir", !container.working_dir.is_empty()),
            ("rlimits", !container.rlimits.is_empty()),
        ] {
            if is_set {
                fields.push(format!("spec.containers[{index}].{name}"));
            }
        }
    }
    fields
}

/// The fields that nothing reads, or that another field overrides.
fn unused_fields(spec: &PodSpec) -> Vec<String> {
    let class = SandboxClass::resolve(spec);
    let security = spec.security.clone().unwrap_or_default();
    let mut containers = spec.containers.iter().chain(&spec.init_containers);
    let has_other_images = spec.artifact.as_ref().is_some_and(|artifact| {
        containers.all(|container| !container.image.is_empty() && container.image != artifact.image)
    });
    let is_process = class == Ok(SandboxClass::Process);
    let has_no_privileges = matches!(class, Ok(SandboxClass::Wasm | SandboxClass::Remote));
    let fields = [
        ("spec.artifact", has_other_images && !is_process),
        ("spec.security.allowHostAccess", security.allow_host_access && !is_process),
        ("spec.security.privileged", security.privileged && has_no_privileges),
    ];
    fields.into_iter().filter(|(_, is_set)| *is_set).map(|(field, _)| field.to_owned()).collect()
}

fn unimplemented_fields(spec: &PodSpec) -> Vec<String> {
    let optional = features::features_of(spec).into_iter().filter(|needed| {
        needed.feature.is_optional() && features::NOT_YET.contains(&needed.feature)
    });
    optional.map(|needed| needed.field).collect()
}
