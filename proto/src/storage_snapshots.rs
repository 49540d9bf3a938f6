//! StorageSnapshot conventions shared by servers, agents and clients: phases, locations, labels and
//! annotations. Pure: no I/O.

use crate::{
    intent::words,
    lifetime,
    v1::{PodSpec, StorageSnapshot, StorageSource},
};

/// The prefix of the reference with which an image volume mounts a snapshot.
pub const IMAGE_PREFIX: &str = "storagesnapshot.boss.dev/";
/// The path of tunnel streams that carry a `StorageCall`.
pub const TUNNEL_PATH: &str = "/storage";
/// The limit for an encoded `StorageCall` or `StorageAnswer`. It fits the largest blob.
pub const MESSAGE_BYTES_MAX: usize = 17 * 1024 * 1024;
/// The label, with the value `true`, of the snapshots that a schedule creates and deletes.
pub const SCHEDULED: &str = "boss.dev/scheduled";
/// The annotation with which a pod names the StorageClass whose schedule protects its own files.
pub const SNAPSHOT_CLASS: &str = "boss.dev/snapshot-class";
/// The annotation that requests the verification of a snapshot. The servers remove it afterwards.
pub const VERIFY: &str = "boss.dev/verify";
/// The API group in a claim's `dataSource` that names a StorageSnapshot.
pub const API_GROUP: &str = "boss.dev";
/// The default number of scheduled snapshots that are kept for each source.
pub const RETAIN_DEFAULT: u32 = 7;
/// The limit for `snapshots.retain`.
pub const RETAIN_MAX: u32 = 1_000;

words! {
    /// The lifecycle phase of a StorageSnapshot.
    Phase, "snapshot phase" {
        /// The snapshot is being captured or copied.
        Pending = "Pending",
        /// The snapshot is durable, and can be restored.
        Ready = "Ready",
        /// The capture has failed. The source is unchanged.
        Failed = "Failed",
        /// No intact copy is left.
        Lost = "Lost",
    }
}

words! {
    /// Where a snapshot is stored.
    Location, "snapshot location" {
        /// On nodes of the cluster.
        Peers = "Peers",
        /// In the cluster's bucket.
        Bucket = "Bucket",
    }
}

impl Phase {
    /// Returns the phase of a snapshot, which is `Pending` until the servers have written a status.
    #[must_use]
    pub fn of(snapshot: &StorageSnapshot) -> Self {
        let phase = snapshot.status.as_ref().and_then(|status| status.phase.parse().ok());
        phase.unwrap_or(Self::Pending)
    }
}

impl Location {
    /// Returns the location of a snapshot.
    #[must_use]
    pub fn of(snapshot: &StorageSnapshot) -> Self {
        snapshot.spec.as_ref().and_then(|spec| spec.location.parse().ok()).unwrap_or(Self::Peers)
    }
}

/// Whether the `status.reason` of a StorageSnapshot or a PodSnapshot is an error of the bucket, such
/// as `BucketFull`. The prefix also covers the reasons of other releases.
#[must_use]
pub fn is_bucket_failure(reason: &str) -> bool {
    reason.starts_with("Bucket")
}

/// The node on which the snapshot is staged for a move; `None` for a stored snapshot.
#[must_use]
pub fn target_node(snapshot: &StorageSnapshot) -> Option<&str> {
    snapshot.spec.as_ref().map(|spec| spec.target_node.as_str()).filter(|node| !node.is_empty())
}

/// The snapshots that a pod mounts as image volumes.
pub fn mounted_by(spec: &PodSpec) -> impl Iterator<Item = &str> {
    let sources = spec.volumes.iter().filter_map(|volume| volume.image.as_ref());
    sources.filter_map(|source| source.reference.strip_prefix(IMAGE_PREFIX))
}

/// The claim or pod that the snapshot is taken of.
#[must_use]
pub fn source(snapshot: &StorageSnapshot) -> StorageSource {
    let spec = snapshot.spec.as_ref();
    StorageSource {
        uid: spec.map(|spec| spec.source_uid.clone()).unwrap_or_default(),
        is_claim: spec.is_some_and(|spec| !spec.claim_name.is_empty()),
    }
}

/// Whether a schedule has created the snapshot.
#[must_use]
pub fn is_scheduled(snapshot: &StorageSnapshot) -> bool {
    snapshot.metadata.as_ref().is_some_and(|metadata| metadata.labels.contains_key(SCHEDULED))
}

/// The moment whose files the snapshot holds, in milliseconds since the epoch; 0 before its capture.
#[must_use]
pub fn captured_at_ms(snapshot: &StorageSnapshot) -> u64 {
    let time = snapshot.status.as_ref().and_then(|status| status.captured_at.as_ref());
    time.map_or(0, lifetime::unix_ms)
}

/// Explains why the snapshot cannot be restored, or returns `None` if it can.
#[must_use]
pub fn obstacle(snapshot: &StorageSnapshot) -> Option<String> {
    let name = snapshot.metadata.as_ref().map_or("", |metadata| &metadata.name);
    let message = snapshot.status.as_ref().map_or("", |status| &status.message);
    match Phase::of(snapshot) {
        Phase::Ready => None,
        Phase::Pending => Some(format!("StorageSnapshot {name} is not Ready yet: wait for it")),
        Phase::Failed => Some(format!("StorageSnapshot {name} has failed: {message}")),
        Phase::Lost => Some(format!("StorageSnapshot {name} is lost: {message}")),
    }
}
