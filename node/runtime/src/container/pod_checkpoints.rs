//! Saves the frozen containers of a pod as one checkpoint.

use std::{
    cmp::Reverse,
    path::{Path, PathBuf},
};

use boss_sandbox::{
    checkpoint::{
        self, Checkpoint, Purpose, SaveRequest,
        pod::{PodSave, SavedPod, SavedPodContainer},
    },
    container::Mount,
};

use super::{
    checkpoints::{self, save_failed},
    shared_objects,
};
use crate::{Error, FrozenContainer};

/// Writes the pod's checkpoint, after which the monitors kill their containers. After a failure,
/// all containers are still frozen.
pub(super) async fn save(criu: &Path, containers: Vec<FrozenContainer>) -> Result<(), Error> {
    let Some(pod) = containers.first().map(|first| Checkpoint::of_pod(&first.dir)) else {
        return Ok(());
    };
    let planned = {
        let criu = criu.to_owned();
        let pod = pod.clone();
        boss_base::tasks::spawn_blocking(move || plan_requests(&criu, &pod, containers))
    };
    let requests = planned.await.map_err(save_failed)??;
    let saved = save_each(&pod, requests).await;
    if saved.is_err() {
        let _ = boss_base::tasks::spawn_blocking(move || pod.discard()).await;
    }
    saved
}

/// The request to the monitor of one container.
struct ContainerRequest {
    container: SavedPodContainer,
    dir: PathBuf,
    request: SaveRequest,
}

async fn save_each(pod: &Checkpoint, requests: Vec<ContainerRequest>) -> Result<(), Error> {
    // Each monitor waits until its connection is closed.
    let mut connections = Vec::new();
    let mut containers = Vec::new();
    for ContainerRequest { container, dir, request } in requests {
        let saved = checkpoints::request_save(&dir, request).await;
        connections.push(saved.map_err(|error| container_failed(&container.name, error))?);
        containers.push(container);
    }
    pod.write_pod(&SavedPod { containers }).and_then(|()| pod.complete()).map_err(save_failed)
}

/// Creates the empty checkpoint, and decides which container saves what they share. Blocks.
fn plan_requests(
    criu: &Path,
    pod: &Checkpoint,
    mut containers: Vec<FrozenContainer>,
) -> Result<Vec<ContainerRequest>, Error> {
    // This lets a container run for a moment, which it must not do once another is saved.
    for FrozenContainer { plan, freezer, .. } in &containers {
        checkpoint::wait_for_vfork(freezer, &plan.cgroups)
            .map_err(|error| container_failed(&plan.spec.container, error))?;
    }
    // A restored volume in memory counts toward the limit of the container that has saved it.
    containers.sort_by_key(|container| {
        Reverse(container.plan.spec.limits.memory_bytes_max.unwrap_or(u64::MAX))
    });
    let namespace_owner = shared_objects::check(&containers).map_err(save_failed)?.unwrap_or(0);
    let volumes: Vec<Vec<VolumeMount>> = containers.iter().map(volume_mounts).collect();
    pod.create().map_err(save_failed)?;
    let plan_request = |(index, container): (usize, FrozenContainer)| {
        let FrozenContainer { dir, plan, freezer } = container;
        let has_user_namespace = plan.root.is_some_and(|root| root.users.is_some());
        let has_namespaces = index == namespace_owner || has_user_namespace;
        let name = plan.spec.container;
        let request = SaveRequest {
            pod: Some(PodSave {
                checkpoint: pod.clone(),
                saves_namespaces: has_namespaces,
                skipped_volumes: skipped_volumes(&volumes, index),
            }),
            ..checkpoints::request(
                criu.to_owned(),
                pod.container(&name),
                freezer,
                Purpose::Hibernation,
            )
        };
        ContainerRequest { container: SavedPodContainer { name, has_namespaces }, dir, request }
    };
    Ok(containers.into_iter().enumerate().map(plan_request).collect())
}

/// A mount of a container.
struct VolumeMount {
    /// The path on the host, including the subPath.
    source: PathBuf,
    target: PathBuf,
    /// Whether the container's monitor can save its files.
    can_be_saved: bool,
}

fn volume_mounts(container: &FrozenContainer) -> Vec<VolumeMount> {
    let describe = |mount: &Mount| VolumeMount {
        source: mount.source.join(&mount.sub_path),
        target: mount.target.clone(),
        can_be_saved: mount.is_empty_dir_of(&container.plan.spec.id),
    };
    container.plan.root.iter().flat_map(|root| &root.mounts).map(describe).collect()
}

/// Returns the mount points of a container whose files another container saves: one that mounts
/// more of the volume, or an earlier one that mounts the same.
fn skipped_volumes(containers: &[Vec<VolumeMount>], index: usize) -> Vec<PathBuf> {
    let is_saved_by_other = |mount: &&VolumeMount| {
        let mut others = containers.iter().enumerate().filter(|(other, _)| *other != index);
        others.any(|(other, mounts)| {
            mounts.iter().any(|covering| {
                covering.can_be_saved
                    && mount.source.starts_with(&covering.source)
                    && (other < index || !mount.can_be_saved || mount.source != covering.source)
            })
        })
    };
    containers[index].iter().filter(is_saved_by_other).map(|mount| mount.target.clone()).collect()
}

fn container_failed(name: &str, cause: impl std::fmt::Display) -> Error {
    save_failed(format_args!("container {name}: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_of_a_shared_volume_is_saved_by_one_container() {
        // The sources of the first and the second container's mount, and whether each is skipped.
        for (first, second, expected) in [
            (("/v/a", true), ("/v/a", true), [false, true]),
            (("/v/a", false), ("/v/a", true), [true, false]),
            (("/v/a/part", true), ("/v/a", true), [true, false]),
            (("/v/a/part", true), ("/v/a", false), [false, false]),
            (("/v/a", true), ("/v/ab", true), [false, false]),
        ] {
            let containers = [first, second].map(|(source, can_be_saved)| {
                vec![VolumeMount { source: source.into(), target: "/data".into(), can_be_saved }]
            });
            let skipped = [0, 1].map(|index| !skipped_volumes(&containers, index).is_empty());
            assert_eq!(skipped, expected, "{first:?} {second:?}");
        }
    }
}
