//! Shows webhooks the volume of a pod's service account token, as kube-apiserver does. Agents mount
//! the token without it, so it is stored only if a webhook has put it to another use. Pure.

use std::sync::LazyLock;

use boss_proto::{
    defaults,
    object::Resource,
    references,
    v1::{Object, Pod, PodSpec, Volume, VolumeMount},
};
use serde_json::json;

/// Kubernetes has a random suffix. With a fixed one, a claim stays equal to its pool's warm pods.
const NAME: &str = "kube-api-access-token";
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

static VOLUME: LazyLock<Volume> = LazyLock::new(|| {
    let namespace = json!({"apiVersion": "v1", "fieldPath": "metadata.namespace"});
    let sources = json!([
        {"serviceAccountToken": {"expirationSeconds": 3600, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": namespace}]}},
    ]);
    let volume = json!({"name": NAME, "projected": {"defaultMode": 0o644, "sources": sources}});
    serde_json::from_value(volume).expect("the volume is valid")
});

/// Returns a pod with the volume and its mounts, if [`hide`] can restore the original.
pub(super) fn expose(object: &Object) -> Option<Object> {
    Pod::from_object(object)?.spec.as_ref().filter(|spec| automounts(spec))?;
    let mut exposed = object.clone();
    let spec = defaults::spec_mut(&mut exposed)?;
    for container in spec.containers.iter_mut().chain(&mut spec.init_containers) {
        if container.volume_mounts.iter().all(|mount| mount.mount_path != MOUNT_PATH) {
            container.volume_mounts.push(standard_mount());
        }
    }
    if is_mounted(spec) && spec.volumes.iter().all(|volume| volume.name != NAME) {
        spec.volumes.push(VOLUME.clone());
    }
    let mut restored = exposed.clone();
    hide(&mut restored);
    (restored == *object).then_some(exposed)
}

/// Removes the mounts that the agent makes anyway, and the volume if no other mount is left.
pub(super) fn hide(object: &mut Object) {
    let Some(spec) = defaults::spec_mut(object) else { return };
    let is_changed = spec.volumes.iter().any(|volume| volume.name == NAME && *volume != *VOLUME);
    if is_changed {
        return;
    }
    let standard = standard_mount();
    for container in spec.containers.iter_mut().chain(&mut spec.init_containers) {
        container
            .volume_mounts
            .retain(|mount| VolumeMount { read_only: true, ..mount.clone() } != standard);
    }
    if !is_mounted(spec) {
        spec.volumes.retain(|volume| volume.name != NAME);
    }
}

fn automounts(spec: &PodSpec) -> bool {
    !spec.service_account_name.is_empty() && spec.automount_service_account_token != Some(false)
}

fn is_mounted(spec: &PodSpec) -> bool {
    let containers = references::container_lists(spec).into_iter().flat_map(|(_, list)| list);
    containers.flat_map(|container| &container.volume_mounts).any(|mount| mount.name == NAME)
}

fn standard_mount() -> VolumeMount {
    VolumeMount {
        name: NAME.to_owned(),
        mount_path: MOUNT_PATH.to_owned(),
        read_only: true,
        ..VolumeMount::default()
    }
}
