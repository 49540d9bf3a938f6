//! What of a pod has no effect: its author is told, because it looks as if it had.

use boss_proto::{
    features,
    intent::SandboxClass,
    policy::Outcome,
    raft::v1::PolicyResult,
    v1::{Object, PodSpec, object::Body},
};

use super::Case;

/// As no policy can be called.
const TOLD_BY: &str = "system:pods";
/// More than these help nobody, and the text has to stay a short one.
const NAMED_MAX: usize = 8;

impl Case<'_> {
    /// Tells whoever writes a pod what of it is ignored, unless it was said before.
    pub(super) fn tell_ignored(&self, old: Option<&Object>, object: &Object) {
        let Some(spec) = spec(object) else { return };
        if old.and_then(self::spec).is_some_and(|old| old == spec) {
            return;
        }
        for (fields, reason) in
            [(of_process(spec), "in a sandbox of class process"), (not_yet(spec), "yet")]
        {
            if !fields.is_empty() {
                let more = if fields.len() > NAMED_MAX { " and others" } else { "" };
                let names = fields[..fields.len().min(NAMED_MAX)].join(", ");
                let verb = if fields.len() == 1 { "has" } else { "have" };
                self.notes.borrow_mut().findings.push(PolicyResult {
                    policy: TOLD_BY.to_owned(),
                    result: Outcome::Warned.as_str().to_owned(),
                    message: format!("{names}{more} {verb} no effect {reason}"),
                });
            }
        }
    }
}

fn spec(object: &Object) -> Option<&PodSpec> {
    match &object.body {
        Some(Body::Pod(pod)) => pod.spec.as_ref(),
        _ => None,
    }
}

/// A process is a program of its host: it has no files of its own, and nothing is kept from it.
fn of_process(spec: &PodSpec) -> Vec<String> {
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

fn not_yet(spec: &PodSpec) -> Vec<String> {
    let optional = features::features_of(spec).into_iter().filter(|needed| {
        needed.feature.is_optional() && features::NOT_YET.contains(&needed.feature)
    });
    optional.map(|needed| needed.field).collect()
}
