//! The emptyDir volume in which `bossctl serve` keeps the copies of Docker's bind mounts.

use crate::{
    annotations::DOCKER_CONTAINER,
    hibernation::annotation,
    intent::{PodPhase, RunState},
    snapshots::FORKED_FROM,
    v1::Pod,
};

/// The name of the volume.
pub const VOLUME: &str = "synchronized-mounts";

/// The extension of the subPaths that nodes create as files. Any other missing subPath becomes a directory.
pub const FILE_EXTENSION: &str = "file";

/// The annotation of a replacement pod whose volume is empty. The pod is created stopped, and
/// `bossctl serve` starts it after the copy, so that its program never finds empty mounts. A stop
/// removes the annotation, which cancels that start.
pub const AWAITS_COPY: &str = "boss.dev/awaits-bind-mounts";

/// Whether `bossctl serve` synchronizes the pod's volume. That of a fork is only a copy.
#[must_use]
pub fn are_synchronized(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| &spec.volumes).any(|volume| volume.name == VOLUME)
        && annotation(pod, DOCKER_CONTAINER).is_some()
        && !pod.metadata.iter().any(|metadata| metadata.labels.contains_key(FORKED_FROM))
}

/// Whether the pod has [`AWAITS_COPY`], is stopped, and has not finished.
#[must_use]
pub fn awaits_copy(pod: &Pod) -> bool {
    annotation(pod, AWAITS_COPY).is_some()
        && pod.spec.iter().any(|spec| RunState::of(spec) == Ok(RunState::Stopped))
        && !PodPhase::of(pod).is_terminal()
}
