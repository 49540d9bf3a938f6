//! Validation of a pod whose artifact is a template in a remote cluster.

use boss_proto::{intent::ArtifactType, labels, v1::PodSpec};

use super::Report;

pub(super) fn check(stored: Option<&PodSpec>, spec: &PodSpec, report: &mut Report) {
    let Some(artifact) = &spec.artifact else { return };
    // Earlier releases admitted any source.
    let is_unchanged = stored.is_some_and(|stored| stored.artifact == spec.artifact);
    if is_unchanged || artifact.r#type != ArtifactType::RemoteTemplate.as_str() {
        return;
    }
    if let Some(name) = artifact.uri.strip_prefix("pool:") {
        report.check("spec.artifact.uri", labels::check_dns_name(name));
    } else {
        let hint = "use pool:NAME, with the name of a SandboxPool in the remote cluster";
        report.add("spec.artifact.uri", "does not name a pool", hint);
    }
    if !artifact.image.is_empty()
        || !artifact.path.is_empty()
        || spec.containers.iter().any(|container| !container.image.is_empty())
    {
        let problem = "is a RemoteTemplate, which supplies the image";
        report.add("spec.artifact", problem, "remove the pod's image and artifact.path");
    }
}
