//! Gives a step's pod a volume for each `RUN --mount`. The agent fills the volumes of bind mounts and
//! scripts, and replaces those of caches.

use boss_dockerfile::{Mount, Operation};
use boss_proto::{builds::MOUNT_VOLUME_PREFIX, v1};

/// The file in a secret's volume.
const SECRET_FILE: &str = "secret";

/// Completes the pod of a step. The keys of the Secret `secret_name` are the secrets' ids.
pub(super) fn add(spec: &mut v1::PodSpec, operation: &Operation, secret_name: &str) {
    let Some(container) = spec.containers.first_mut() else { return };
    let Operation::Run(run) = operation else {
        // The agent replaces this with its downloader.
        container.command = vec!["download".to_owned()];
        return;
    };
    for (index, mount) in run.mounts.iter().enumerate() {
        if let Mount::Secret { id, env: Some(name), .. } = mount {
            container.env.retain(|variable| variable.name != *name);
            container.env.push(secret_variable(name, secret_name, id));
        }
        let Some((volume, target, read_only)) = volume(mount, secret_name) else { continue };
        let name = format!("{MOUNT_VOLUME_PREFIX}{index}");
        container.volume_mounts.push(v1::VolumeMount {
            name: name.clone(),
            mount_path: target.clone(),
            sub_path: if volume.secret.is_some() { SECRET_FILE } else { "" }.to_owned(),
            read_only,
            ..Default::default()
        });
        spec.volumes.push(v1::Volume { name, ..volume });
    }
}

/// Returns a volume without a name, its mount path, and whether it is read-only.
fn volume<'m>(mount: &'m Mount, secret_name: &str) -> Option<(v1::Volume, &'m String, bool)> {
    let mut volume = v1::Volume::default();
    let (target, read_only) = match mount {
        Mount::Bind { target, read_only, .. } | Mount::Cache { target, read_only, .. } => {
            volume.empty_dir.get_or_insert_default();
            (target, *read_only)
        }
        Mount::Script { target, .. } => {
            volume.empty_dir.get_or_insert_default();
            (target, true)
        }
        Mount::Tmpfs { target, size_bytes } => {
            let tmpfs = volume.empty_dir.get_or_insert_default();
            tmpfs.medium = "Memory".to_owned();
            if *size_bytes > 0 {
                tmpfs.size_limit = size_bytes.to_string();
            }
            (target, false)
        }
        Mount::Secret { id, target, access, .. } => {
            let secret = volume.secret.get_or_insert_default();
            secret.secret_name = secret_name.to_owned();
            let mode = Some(access.mode & 0o777);
            secret.items.push(v1::KeyToPath {
                key: id.clone(),
                path: SECRET_FILE.to_owned(),
                mode,
            });
            (target.as_ref()?, true)
        }
    };
    Some((volume, target, read_only))
}

fn secret_variable(name: &str, secret_name: &str, key: &str) -> v1::EnvVar {
    let mut variable = v1::EnvVar { name: name.to_owned(), ..Default::default() };
    let reference =
        variable.value_from.get_or_insert_default().secret_key_ref.get_or_insert_default();
    reference.name = secret_name.to_owned();
    reference.key = key.to_owned();
    variable
}
