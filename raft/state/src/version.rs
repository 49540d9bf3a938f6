//! The apply version, which selects the rules by which commands are applied. It is part of the
//! state, so every server switches at the same entry.
//!
//! To change the result of applying a command, add a named constant here with the next number,
//! raise [`ApplyVersion::NEWEST`] to it, and check it where the behavior differs:
//! `registry.apply_version() >= THE_NAME`. Make the same check before proposing anything that older
//! servers would not understand.

use std::fmt;

/// Since this version, expired events and request ids are evicted a few per entry. Before, the
/// first write after an idle period evicted all of them at once, and delayed every other write.
pub(super) const INCREMENTAL_EVICTION: ApplyVersion = ApplyVersion(2);

/// Since this version there are Lease objects, which older servers ignore.
const LEASES: ApplyVersion = ApplyVersion(3);

/// Since this version the size limit never blocks marking an object for deletion, or the writes
/// that complete the deletion.
pub(super) const DELETES_IGNORE_SIZE_LIMIT: ApplyVersion = LEASES;

/// Since this version a pod that predates a quota may still omit the resources that the quota
/// limits. Before, it could not be updated at all, so its deletion hung if a finalizer had to be
/// removed.
pub(super) const QUOTA_EXEMPTS_EXISTING_PODS: ApplyVersion = ApplyVersion(4);

/// Since this version snapshots are changelogs, which older servers cannot read. No apply rule
/// changed.
pub(super) const CHANGELOGS: ApplyVersion = ApplyVersion(5);

/// Since this version there are workloads and the full container spec. Older servers would store
/// objects without the fields that [`boss_proto::released`] lists as newer.
const CONTAINERS: ApplyVersion = ApplyVersion(6);

/// Since this version objects get the timestamp of their command. Before, they got the registry
/// time, which never goes back: after a leader whose clock was ahead, all objects had the same
/// timestamp until real time caught up.
pub(super) const COMMAND_TIMESTAMPS: ApplyVersion = CONTAINERS;

/// Since this version there are Services, StatefulSets, PersistentVolumeClaims, PriorityClasses and
/// pod affinity. Older servers would drop them.
const SERVICES: ApplyVersion = ApplyVersion(7);

/// Since this version binding enforces required pod anti-affinity in both directions.
pub(super) const POD_ANTI_AFFINITY: ApplyVersion = SERVICES;

/// Since this version there are pod disruption budgets, evictions and storage classes. Older servers would drop them.
const DISRUPTION_BUDGETS: ApplyVersion = ApplyVersion(8);

/// Since this version a pod that tolerates a cordon can be bound to a cordoned node.
pub(super) const CORDON_TOLERATED: ApplyVersion = DISRUPTION_BUDGETS;

/// Since this version quotas limit the storage of claims, node ports and load balancers.
pub(super) const STORAGE_AND_PORT_QUOTAS: ApplyVersion = DISRUPTION_BUDGETS;

/// Since this version the data of an immutable config map cannot change.
pub(super) const IMMUTABLE_CONFIG_MAPS: ApplyVersion = DISRUPTION_BUDGETS;

/// Since this version the status of a pod has its quality of service class.
pub(super) const QOS_CLASSES: ApplyVersion = DISRUPTION_BUDGETS;

/// Since this version the status of a claim has its reclaim policy, the uid of its namespace, and
/// whether its directory is still to be created. A new claim can also be bound for a restore.
pub(super) const RECLAIM_POLICIES: ApplyVersion = DISRUPTION_BUDGETS;

/// Since this version a pod that has exited is Pending again when its `spec.runState` changes from Stopped to Running.
pub(super) const POD_RESTARTS: ApplyVersion = DISRUPTION_BUDGETS;

/// Since this version ingresses and autoscalers have the status subresource: an update keeps their status.
pub(super) const INGRESS_AND_AUTOSCALER_STATUS: ApplyVersion = LARGE_OBJECTS;

/// Since this version a stopped pod releases its host ports, and starts again only while they are free.
pub(super) const STOP_FREES_PORTS: ApplyVersion = DISRUPTION_BUDGETS;

/// Since this version secrets and config maps hold up to 1 MiB, and annotations up to 256 KiB. Older servers cannot read the log
/// records and rows of such objects.
pub(super) const LARGE_OBJECTS: ApplyVersion = ApplyVersion(9);

/// Since this version `create` on `pods/eviction` authorizes an eviction, as does `delete` on
/// the pod.
pub(super) const EVICTION_PERMISSION: ApplyVersion = LARGE_OBJECTS;

/// Since this version a pod needs no permission to run as the service account `default`, as long
/// as no role binding applies to that account.
pub(super) const DEFAULT_ACCOUNT_WITHOUT_PERMISSION: ApplyVersion = LARGE_OBJECTS;

/// Since this version a pod's status reports infrastructure failures, and a server can replace a
/// pod with a new one of the same name.
pub(super) const POD_LIFETIMES: ApplyVersion = LARGE_OBJECTS;

/// Since this version a stop may set a grace period. Earlier versions drop that annotation.
pub(super) const STOP_GRACE: ApplyVersion = LARGE_OBJECTS;

/// Since this version a pod's status has a sandbox id and a start failure, and the leader forks and
/// restores pods.
pub(super) const SANDBOX_API: ApplyVersion = ApplyVersion(10);

/// Since this version there are image builds, custom resources and admission webhooks. Older
/// servers would drop them.
pub(super) const EXTENSIONS: ApplyVersion = ApplyVersion(11);

/// Since this version there are image volumes and usage records. Older servers would drop them.
const IMAGE_VOLUMES: ApplyVersion = ApplyVersion(12);

/// Since this version pods hibernate and move, and there are storage snapshots. A hibernated pod
/// frees its requests, and a claim can be bound to another node.
pub(super) const HIBERNATION: ApplyVersion = ApplyVersion(13);

/// Since this version the progress of hibernations, restores and moves of claims is in status
/// fields, and statuses have the sizes that storage quotas count.
const STORAGE_LEDGER: ApplyVersion = ApplyVersion(14);

/// Since this version there are ValidatingAdmissionPolicies, scheduling gates and extended
/// resources. Older servers would drop them.
pub(super) const ADMISSION_POLICIES: ApplyVersion = ApplyVersion(15);

/// Since this version pods can wait in the queue for a quota, and can be resized.
pub(super) const QUEUES: ApplyVersion = ApplyVersion(16);

/// Since this version a namespace can turn warm sandboxes on or off, and other pods ignore them in
/// quotas. It also adds life cycle webhooks, which older servers would drop.
pub(super) const WARM_SANDBOXES: ApplyVersion = ApplyVersion(17);

/// Since this version requests for a move or a rollback are fields of a pod. Older servers would
/// drop them.
const REQUEST_FIELDS: ApplyVersion = ApplyVersion(18);

/// Since this version a failed build has an exit code and a cause. Older servers would drop them.
const BUILD_CAUSES: ApplyVersion = ApplyVersion(19);

/// Since this version a deleted claim whose files are only in a snapshot gets a finalizer, and the
/// hibernated pod that uses it can still wake.
pub(super) const STORED_CLAIM_PROTECTION: ApplyVersion = ApplyVersion(20);

/// Since this version the leader drains nodes, and a status update can change annotations. Older
/// servers would drop the request, its status and those annotations.
const DRAINS: ApplyVersion = ApplyVersion(21);

/// Since this version the command lines of a pod share the size limit of its annotations, and a pod
/// that has woken keeps its quota during a reset.
pub(super) const LONG_COMMANDS: ApplyVersion = ApplyVersion(22);

/// Since this version every deleted claim that is in use gets a finalizer. A claim that pods share
/// stays on its node, which does not know the pods in the bucket.
const USED_CLAIM_PROTECTION: ApplyVersion = ApplyVersion(23);

/// Since this version a queued pod stays in the queue when it is stored in the bucket.
pub(super) const QUEUED_UPLOADS: ApplyVersion = USED_CLAIM_PROTECTION;

/// The version of the rules by which commands are applied. It never decreases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ApplyVersion(u32);

impl ApplyVersion {
    /// The version of states and servers that predate apply versions.
    pub const FIRST: Self = Self(1);
    /// The newest version that this build can apply.
    pub const NEWEST: Self = USED_CLAIM_PROTECTION;
    /// The first version with Leases.
    pub const WITH_LEASES: Self = LEASES;
    /// The first version with workloads, and with volumes, ports, probes and the rest of the
    /// container spec.
    pub const WITH_CONTAINERS: Self = CONTAINERS;
    /// The first version with Services, StatefulSets, PersistentVolumeClaims and priorities.
    pub const WITH_SERVICES: Self = SERVICES;
    /// The first version with pod disruption budgets, evictions and storage classes.
    pub const WITH_DISRUPTION_BUDGETS: Self = DISRUPTION_BUDGETS;
    /// The first version with Secrets and ConfigMaps of up to 1 MiB, and annotations of up to 256
    /// KiB.
    pub const WITH_LARGE_OBJECTS: Self = LARGE_OBJECTS;
    /// The first version with sandbox ids, start failures, and fork and restore on the server.
    pub const WITH_SANDBOX_API: Self = SANDBOX_API;
    /// The first version with image builds, custom resources and admission webhooks.
    pub const WITH_EXTENSIONS: Self = EXTENSIONS;
    /// The first version with image volumes and usage records.
    pub const WITH_IMAGE_VOLUMES: Self = IMAGE_VOLUMES;
    /// The first version with hibernation, moves and storage snapshots.
    pub const WITH_HIBERNATION: Self = HIBERNATION;
    /// The first version with typed progress, and with quotas for checkpoints and cache mounts.
    pub const WITH_STORAGE_LEDGER: Self = STORAGE_LEDGER;
    /// The first version with ValidatingAdmissionPolicies, scheduling gates and extended resources.
    pub const WITH_ADMISSION_POLICIES: Self = ADMISSION_POLICIES;
    /// The first version with the queue, resizing, node groups and prepared images.
    pub const WITH_QUEUES: Self = QUEUES;
    /// The first version with `spec.moveRequest` and `spec.recovery.storageSnapshot`.
    pub const WITH_REQUEST_FIELDS: Self = REQUEST_FIELDS;
    /// The first version with `status.exitCode` and `status.cause` of builds.
    pub const WITH_BUILD_CAUSES: Self = BUILD_CAUSES;
    /// The first version with `spec.drain` of nodes, and `status.lastMove.queueResume` of pods.
    pub const WITH_DRAINS: Self = DRAINS;
    /// The first version in which a pod in the bucket keeps a deleted claim that is on a node.
    pub const WITH_USED_CLAIM_PROTECTION: Self = USED_CLAIM_PROTECTION;
    /// The first version whose servers know every current field and kind.
    pub const WITH_ALL_FIELDS: Self = Self(boss_proto::released::NEWEST);

    /// Converts the stored and transmitted number. Servers older than apply versions send 0.
    #[must_use]
    #[inline]
    pub const fn from_number(number: u32) -> Self {
        if number == 0 { Self::FIRST } else { Self(number) }
    }

    /// The stored and transmitted number.
    #[must_use]
    #[inline]
    pub const fn number(self) -> u32 {
        self.0
    }
}

impl Default for ApplyVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ApplyVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
