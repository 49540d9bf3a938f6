//! What servers and agents share to find the newest copies of pods and claims after a cluster
//! restore. Pure.

use crate::{
    lifetime,
    v1::{CapturedStorage, ObjectMeta, Pod},
};

/// Marks a pod or a claim of a restored registry until the leader has asked the nodes for newer
/// copies. No node restores it from a snapshot, or starts it without its files, meanwhile.
pub const AWAITS_RECOVERY: &str = "boss.dev/awaits-recovery";
/// The annotation of a recreated pod that holds the sandbox id before its first recreation.
pub const FIRST_SANDBOX_ID: &str = "boss.dev/first-sandbox-id";

/// Whether the object has the annotation [`AWAITS_RECOVERY`].
#[must_use]
pub fn awaits_recovery(metadata: Option<&ObjectMeta>) -> bool {
    metadata.is_some_and(|metadata| metadata.annotations.contains_key(AWAITS_RECOVERY))
}

/// Returns the id that a pod shares with all its successors, also after a reset.
#[must_use]
pub fn first_sandbox_id(pod: &Pod) -> &str {
    let annotated =
        pod.metadata.as_ref().and_then(|metadata| metadata.annotations.get(FIRST_SANDBOX_ID));
    annotated.map_or_else(|| lifetime::sandbox_uid(pod), String::as_str)
}

/// One item of a node's inventory.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InventoryItem {
    /// Set for a pod.
    #[prost(message, optional, tag = "1")]
    pub pod: Option<PodRecord>,
    /// Set for the directory of a claim.
    #[prost(message, optional, tag = "2")]
    pub volume: Option<VolumeRecord>,
    /// Set for a snapshot of a claim that the node has uploaded to the bucket.
    #[prost(message, optional, tag = "3")]
    pub upload: Option<Upload>,
}

/// A node's record of a pod that has replaced another one, or that hibernates into the bucket.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PodRecord {
    /// The pod's uid.
    #[prost(string, tag = "1")]
    pub uid: String,
    /// The pod's namespace.
    #[prost(string, tag = "2")]
    pub namespace: String,
    /// The pod's name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// The pod's sandbox id.
    #[prost(string, tag = "4")]
    pub sandbox_id: String,
    /// The result of [`first_sandbox_id`].
    #[prost(string, tag = "5")]
    pub first_sandbox_id: String,
    /// The pod's creation time, in milliseconds since the epoch.
    #[prost(uint64, tag = "6")]
    pub created_ms: u64,
    /// The pod's last `spec.runState`.
    #[prost(string, tag = "7")]
    pub run_state: String,
    /// The provider that has its files.
    #[prost(string, tag = "8")]
    pub provider: String,
    /// The images of its containers. A snapshot restore changes one.
    #[prost(string, repeated, tag = "9")]
    pub images: Vec<String>,
    /// Whether the pod has left the node.
    #[prost(bool, tag = "10")]
    pub is_removed: bool,
    /// The StorageSnapshot with the pod's memory that the node has last uploaded to the bucket.
    #[prost(message, optional, tag = "11")]
    pub upload: Option<Upload>,
}

/// A StorageSnapshot in the bucket.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Upload {
    /// The snapshot's uid, under which the bucket lists its blobs.
    #[prost(string, tag = "1")]
    pub snapshot_uid: String,
    /// The result of its capture.
    #[prost(message, optional, tag = "2")]
    pub captured: Option<CapturedStorage>,
    /// The uid of its claim. Empty for the snapshot of a pod.
    #[prost(string, tag = "3")]
    pub claim_uid: String,
}

/// A directory with the files of a claim.
#[derive(Clone, PartialEq, prost::Message)]
pub struct VolumeRecord {
    /// The volume's id, which is usually the uid of its claim.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The uid of the claim's namespace.
    #[prost(string, tag = "2")]
    pub namespace_uid: String,
    /// The claim's name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Whether the directory is in the trash.
    #[prost(bool, tag = "4")]
    pub is_trashed: bool,
    /// When the directory was created on the node, in milliseconds since the epoch.
    #[prost(uint64, tag = "5")]
    pub created_ms: u64,
    /// The claim's namespace.
    #[prost(string, tag = "6")]
    pub namespace: String,
    /// Whether the claim was deleted, or has left the node.
    #[prost(bool, tag = "7")]
    pub is_released: bool,
}
