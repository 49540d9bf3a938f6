//! Pod snapshot conventions shared by servers, agents and clients: image names, phases and sizes.
//! Pure: no I/O.

pub mod requirements;

use crate::{
    intent::words,
    quantity::Bytes,
    v1::{ImageContent, Pod, PodSnapshot, PodSpec, StoredBlob},
};

/// The prefix of a snapshot's image name. Such an image is never pulled from a registry.
pub const IMAGE_PREFIX: &str = "snapshot.boss.dev/";
/// An orphaned snapshot's name in `image ls` and `image rm` is this prefix plus its uid. The name is not
/// in the index, so no pod can use it.
pub const ORPHAN_PREFIX: &str = "orphaned-snapshot.boss.dev/";
/// The path of tunnel streams that carry a `SnapshotCall`.
pub const TUNNEL_PATH: &str = "/snapshots";
/// The label on a fork, and on the temporary snapshot that it starts from. Its value is the name of
/// the source pod.
pub const FORKED_FROM: &str = "boss.dev/forked-from";
/// The label on a fork of a pod that belongs to a workload. The fork has the labels of the source
/// pod, so that the same policies apply, but no workload adopts it and no Service selects it.
pub const DETACHED: &str = "boss.dev/detached";
/// The annotation that makes a reset a restore. Its value is the pod's UID. Only the write that
/// requests the reset can set it. It stays for clients of 0.4.0, which lack `status.restoring`.
pub const RESTORING: &str = "boss.dev/restoring";
/// The maximum number of forks that one request creates.
pub const FORKS_MAX: usize = 1_000;
/// The default number of nodes that store a snapshot.
pub const REPLICAS_DEFAULT: u32 = 2;
/// The limit for `spec.replicas`.
pub const REPLICAS_MAX: u32 = 5;
/// The maximum number of layers in a snapshot. overlayfs supports at most 500.
pub const LAYERS_MAX: usize = 400;
/// The limit for an encoded `SnapshotCall` or `SnapshotAnswer`.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

words! {
    /// The lifecycle phase of a snapshot.
    Phase, "snapshot phase" {
        /// The source has not been read yet.
        Pending = "Pending",
        /// Pods can use it, but it does not survive the loss of its node yet.
        Captured = "Captured",
        /// The snapshot is durable: it has been synced to disk on all its nodes.
        Ready = "Ready",
        /// The capture has failed. The source is unchanged.
        Failed = "Failed",
        /// No node has a copy any more.
        Lost = "Lost",
    }
}

impl Phase {
    /// Returns the phase of a snapshot, which is `Pending` until the servers have written a status.
    #[must_use]
    pub fn of(snapshot: &PodSnapshot) -> Self {
        snapshot
            .status
            .as_ref()
            .and_then(|status| status.phase.parse().ok())
            .unwrap_or(Self::Pending)
    }

    /// Whether pods can start from it.
    #[must_use]
    pub fn is_usable(self) -> bool {
        matches!(self, Self::Captured | Self::Ready)
    }
}

/// The image name of a snapshot.
#[must_use]
pub fn image(name: &str) -> String {
    format!("{IMAGE_PREFIX}{name}")
}

/// The name of the snapshot that an image name refers to, if any.
#[must_use]
pub fn name_of(image: &str) -> Option<&str> {
    image.strip_prefix(IMAGE_PREFIX)
}

/// The snapshots that the containers of a pod start from, or that it mounts as image volumes.
pub fn used_by(spec: &PodSpec) -> impl Iterator<Item = &str> {
    crate::references::images(spec).filter_map(name_of)
}

/// Whether the pod is about to be replaced by one that is restored from a snapshot.
#[must_use]
pub fn is_restoring(pod: &Pod) -> bool {
    pod.metadata.as_ref().is_some_and(|metadata| {
        metadata.deletion_timestamp.is_none()
            && (pod.status.as_ref().is_some_and(|status| status.restoring)
                || metadata.annotations.get(RESTORING) == Some(&metadata.uid))
    })
}

/// The size of a blob in bytes.
#[must_use]
pub fn blob_bytes(blob: &StoredBlob) -> u64 {
    blob.size.parse::<Bytes>().unwrap_or_default().0
}

/// The blobs that count against quotas: everything except the base image.
pub fn own_blobs(content: &ImageContent) -> impl Iterator<Item = &StoredBlob> {
    content.layers.iter().chain(&content.files).filter(|blob| !blob.base)
}

/// The size of those blobs.
#[must_use]
pub fn own_bytes(content: &ImageContent) -> u64 {
    own_blobs(content).map(blob_bytes).fold(0, u64::saturating_add)
}

/// Explains why no pod can start from the snapshot, or returns `None` if the snapshot is usable.
#[must_use]
pub fn obstacle(snapshot: &PodSnapshot) -> Option<String> {
    let name = snapshot.metadata.as_ref().map_or("", |metadata| &metadata.name);
    let message = snapshot.status.as_ref().map_or("", |status| &status.message);
    match Phase::of(snapshot) {
        Phase::Captured | Phase::Ready => None,
        Phase::Pending if message.is_empty() => {
            Some(format!("snapshot {name} is still being captured: wait for it"))
        }
        Phase::Pending => Some(format!("snapshot {name} is not captured yet: {message}")),
        Phase::Failed => Some(format!("snapshot {name} has failed: {message}")),
        Phase::Lost => Some(format!("snapshot {name} is lost: {message}")),
    }
}
