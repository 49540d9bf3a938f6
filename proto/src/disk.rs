//! The kinds of data on a node's disk, each with the class that decides when it gives way.

use crate::{intent::words, streams::Purpose, v1};

/// Lists what a node stores.
#[derive(Debug)]
pub struct DiskUsage;

impl Purpose for DiskUsage {
    const NAME: &'static str = "disk-usage";
    type Request = ();
    type ToNode = ();
    type FromNode = v1::DiskUsageReport;
}

words! {
    /// What is lost if data is removed. A node makes room in this order.
    DataClass, "data class" {
        /// A verified copy exists elsewhere, or the data can be built again.
        Cache = "Cache",
        /// The data is kept for a stated time if there is room.
        Spare = "Spare",
        /// The data is never removed for space.
        OnlyCopy = "OnlyCopy",
    }
}

words! {
    /// A kind of stored data.
    DataKind, "kind of data" {
        /// The writable layers, emptyDir volumes and command records of pods, and the logs of those
        /// that have not finished.
        PodFiles = "PodFiles",
        /// The files of pods that a restored cluster does not know.
        OrphanedPods = "OrphanedPods",
        /// The memory of hibernated pods.
        Checkpoints = "Checkpoints",
        /// The files of PersistentVolumeClaims.
        Claims = "Claims",
        /// Retained and orphaned volumes.
        ReleasedVolumes = "ReleasedVolumes",
        /// The PodSnapshots and built images that are assigned to the node.
        PodSnapshots = "PodSnapshots",
        /// The StorageSnapshots on the node.
        StorageSnapshots = "StorageSnapshots",
        /// The files that are staged for a move to the node.
        Moves = "Moves",
        /// Snapshots in the bucket, which takes no space on nodes.
        Bucket = "Bucket",
        /// Images that no registry may have.
        ImportedImages = "ImportedImages",
        /// The agent's own state.
        Agent = "Agent",
        /// Deleted claims, and the old copies of moved ones.
        Trash = "Trash",
        /// The logs of containers that have exited.
        FinishedLogs = "FinishedLogs",
        /// The usage, commands and output in sandbox records.
        Records = "Records",
        /// Images from registries.
        PulledImages = "PulledImages",
        /// The indexes and the compressed content of images, which other nodes load on demand.
        ImageIndexes = "ImageIndexes",
        /// The root file systems and disk images of VMs, and compiled WebAssembly modules.
        ConvertedImages = "ConvertedImages",
        /// Copies of PodSnapshots and built images that are assigned to other nodes.
        SnapshotCopies = "SnapshotCopies",
        /// The results, contexts and output of build steps.
        BuildCache = "BuildCache",
        /// The directories of `RUN --mount=type=cache`.
        CacheMounts = "CacheMounts",
    }
}

impl DataKind {
    /// Returns the kind's class.
    #[must_use]
    pub fn class(self) -> DataClass {
        self.describe().0
    }

    /// Returns the line of a report for this much data of the kind.
    #[must_use]
    pub fn item(self, bytes: u64) -> v1::DiskUsageItem {
        let (class, advice) = self.describe();
        v1::DiskUsageItem {
            kind: self.to_string(),
            class: class.to_string(),
            bytes,
            advice: advice.to_owned(),
            ..v1::DiskUsageItem::default()
        }
    }

    fn describe(self) -> (DataClass, &'static str) {
        use DataClass::{Cache, OnlyCopy, Spare};
        match self {
            Self::PodFiles => (OnlyCopy, "bossctl rm POD"),
            Self::OrphanedPods => (OnlyCopy, "freed when their retention period ends"),
            Self::Checkpoints => (OnlyCopy, "bossctl resume, stop or rm POD"),
            Self::Claims => (OnlyCopy, "bossctl delete pvc NAME"),
            Self::ReleasedVolumes => (OnlyCopy, "bossctl volume purge ID"),
            Self::PodSnapshots => (OnlyCopy, "bossctl delete snapshot NAME"),
            Self::StorageSnapshots => (OnlyCopy, "bossctl delete storagesnapshot NAME"),
            Self::Moves => (OnlyCopy, "freed when the move ends"),
            Self::Bucket => (OnlyCopy, "delete snapshots, hibernated pods or imageindexes"),
            Self::ImportedImages => (OnlyCopy, "bossctl image rm NAME"),
            Self::Agent => (OnlyCopy, "cannot be freed"),
            Self::Trash => (Spare, "bossctl volume purge ID"),
            Self::FinishedLogs => (Spare, "bossctl rm POD"),
            Self::Records => (Spare, "freed after seven days"),
            Self::PulledImages => (Cache, "bossctl image prune"),
            Self::ImageIndexes => (Cache, "bossctl delete imageindex NAME"),
            Self::ConvertedImages => (Cache, "freed some time after its last use"),
            Self::SnapshotCopies => (Cache, "freed ten minutes after its last use"),
            Self::BuildCache => (Cache, "bossctl image prune --build-cache"),
            Self::CacheMounts => (Cache, "set the quota cachemounts.storage"),
        }
    }
}
