//! The resources that quotas limit, and their textual forms.

use std::{fmt, str::FromStr};

use boss_proto::{
    intent::SandboxClass,
    kind::Kind,
    quantity::{BadQuantity, BitsPerSecond, Bytes, Devices, MilliCpu},
};

use crate::version::{ApplyVersion, STORAGE_AND_PORT_QUOTAS};

/// A resource that a quota can limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaResource {
    /// Objects of a kind: `count/pods`.
    Objects(Kind),
    /// Pods that have not terminated: `pods`.
    Pods,
    /// Pods of a class that have not terminated: `pods.microvm`.
    PodsOf(SandboxClass),
    /// The requests of pods that have not terminated: `requests.cpu`.
    Requests(Resource),
    /// The limits of pods that have not terminated: `limits.memory`.
    Limits(Resource),
    /// The requests of PersistentVolumeClaims: `requests.storage`.
    Storage,
    /// The node ports of Services: `services.nodeports`.
    NodePorts,
    /// Services of type LoadBalancer: `services.loadbalancers`.
    LoadBalancers,
    /// The size of PodSnapshots and StorageSnapshots: `snapshots.storage`.
    SnapshotStorage,
    /// The size of cached build steps: `buildcache.storage`.
    BuildCacheStorage,
    /// The memory of pods that are hibernated on nodes: `checkpoints.storage`.
    CheckpointStorage,
    /// The cache mounts of builds on all nodes: `cachemounts.storage`.
    CacheMountStorage,
}

/// A compute resource, as manifests name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Resource {
    /// CPU in millicores.
    Cpu,
    /// Memory in bytes.
    Memory,
    /// Disk space in bytes.
    Disk,
    /// Ephemeral storage in bytes.
    EphemeralStorage,
    /// The number of GPUs.
    Gpu,
    /// Network bandwidth in bits per second.
    NetworkBandwidth,
}

impl Resource {
    /// All resources, in the order of `feasible::ResourceAmounts::by_name`.
    pub(super) const ALL: [Resource; 6] = [
        Self::Cpu,
        Self::Memory,
        Self::Disk,
        Self::EphemeralStorage,
        Self::Gpu,
        Self::NetworkBandwidth,
    ];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::EphemeralStorage => "ephemeralStorage",
            Self::Gpu => "gpu",
            Self::NetworkBandwidth => "networkBandwidth",
        }
    }
}

/// An unknown quota resource name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid quota resource: use count/PLURAL, pods, pods.CLASS, requests.RESOURCE, limits.RESOURCE, \
     requests.storage, snapshots.storage, buildcache.storage, checkpoints.storage, cachemounts.storage, \
     services.nodeports or services.loadbalancers"
)]
pub struct UnknownQuotaResource(pub String);

impl FromStr for QuotaResource {
    type Err = UnknownQuotaResource;

    fn from_str(text: &str) -> Result<Self, UnknownQuotaResource> {
        let unknown = || UnknownQuotaResource(text.to_owned());
        match text {
            "pods" => return Ok(Self::Pods),
            "requests.storage" => return Ok(Self::Storage),
            "snapshots.storage" => return Ok(Self::SnapshotStorage),
            "buildcache.storage" => return Ok(Self::BuildCacheStorage),
            "checkpoints.storage" => return Ok(Self::CheckpointStorage),
            "cachemounts.storage" => return Ok(Self::CacheMountStorage),
            "services.nodeports" => return Ok(Self::NodePorts),
            "services.loadbalancers" => return Ok(Self::LoadBalancers),
            _ => {}
        }
        if let Some(plural) = text.strip_prefix("count/") {
            let mut kinds = Kind::ALL.into_iter().filter(|kind| kind.is_namespaced());
            return kinds
                .find(|kind| kind.plural() == plural)
                .map(Self::Objects)
                .ok_or_else(unknown);
        }
        let (group, rest) = text.split_once('.').ok_or_else(unknown)?;
        let resource = || {
            Resource::ALL.into_iter().find(|resource| resource.as_str() == rest).ok_or_else(unknown)
        };
        match group {
            "pods" => rest.parse().map(Self::PodsOf).map_err(|_| unknown()),
            "requests" => resource().map(Self::Requests),
            "limits" => resource().map(Self::Limits),
            _ => Err(unknown()),
        }
    }
}

impl fmt::Display for QuotaResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Objects(kind) => write!(f, "count/{}", kind.plural()),
            Self::Pods => f.write_str("pods"),
            Self::PodsOf(class) => write!(f, "pods.{class}"),
            Self::Requests(resource) => write!(f, "requests.{}", resource.as_str()),
            Self::Limits(resource) => write!(f, "limits.{}", resource.as_str()),
            Self::Storage => f.write_str("requests.storage"),
            Self::SnapshotStorage => f.write_str("snapshots.storage"),
            Self::BuildCacheStorage => f.write_str("buildcache.storage"),
            Self::CheckpointStorage => f.write_str("checkpoints.storage"),
            Self::CacheMountStorage => f.write_str("cachemounts.storage"),
            Self::NodePorts => f.write_str("services.nodeports"),
            Self::LoadBalancers => f.write_str("services.loadbalancers"),
        }
    }
}

impl QuotaResource {
    /// Whether the resource is enforced at this apply version.
    #[must_use]
    pub fn is_enforced_at(self, version: ApplyVersion) -> bool {
        if matches!(self, Self::CheckpointStorage | Self::CacheMountStorage) {
            return version >= ApplyVersion::WITH_STORAGE_LEDGER;
        }
        if self == Self::Objects(Kind::StorageSnapshot) {
            return version >= ApplyVersion::WITH_HIBERNATION;
        }
        if matches!(self, Self::SnapshotStorage | Self::Objects(Kind::PodSnapshot)) {
            return version >= ApplyVersion::WITH_LARGE_OBJECTS;
        }
        if matches!(
            self,
            Self::BuildCacheStorage
                | Self::Objects(Kind::Build | Kind::BuildCacheEntry | Kind::ImageTag)
        ) {
            return version >= ApplyVersion::WITH_EXTENSIONS;
        }
        if self == Self::Objects(Kind::NetworkPolicy) {
            return version >= ApplyVersion::WITH_LARGE_OBJECTS;
        }
        version >= STORAGE_AND_PORT_QUOTAS
            || !matches!(self, Self::Storage | Self::NodePorts | Self::LoadBalancers)
    }

    /// Parses a quantity of this resource.
    pub fn amount(self, text: &str) -> Result<u64, BadQuantity> {
        match self {
            Self::Storage
            | Self::SnapshotStorage
            | Self::BuildCacheStorage
            | Self::CheckpointStorage
            | Self::CacheMountStorage => text.parse().map(|Bytes(amount)| amount),
            Self::Objects(_)
            | Self::Pods
            | Self::PodsOf(_)
            | Self::NodePorts
            | Self::LoadBalancers => text.parse().map(|Devices(count)| count),
            Self::Requests(resource) | Self::Limits(resource) => match resource {
                Resource::Cpu => text.parse().map(|MilliCpu(amount)| amount),
                Resource::Memory | Resource::Disk | Resource::EphemeralStorage => {
                    text.parse().map(|Bytes(amount)| amount)
                }
                Resource::Gpu => text.parse().map(|Devices(amount)| amount),
                Resource::NetworkBandwidth => text.parse().map(|BitsPerSecond(amount)| amount),
            },
        }
    }

    /// Formats a quantity of this resource.
    #[must_use]
    pub(super) fn format_amount(self, amount: u128) -> String {
        let Ok(amount) = u64::try_from(amount) else { return amount.to_string() };
        match self {
            Self::Storage
            | Self::SnapshotStorage
            | Self::BuildCacheStorage
            | Self::CheckpointStorage
            | Self::CacheMountStorage => Bytes(amount).to_string(),
            Self::Objects(_)
            | Self::Pods
            | Self::PodsOf(_)
            | Self::NodePorts
            | Self::LoadBalancers => amount.to_string(),
            Self::Requests(resource) | Self::Limits(resource) => match resource {
                Resource::Cpu => MilliCpu(amount).to_string(),
                Resource::Memory | Resource::Disk | Resource::EphemeralStorage => {
                    Bytes(amount).to_string()
                }
                Resource::Gpu => amount.to_string(),
                Resource::NetworkBandwidth => BitsPerSecond(amount).to_string(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_names_round_trip() {
        for text in [
            "count/pods",
            "count/configmaps",
            "pods",
            "pods.microvm",
            "requests.cpu",
            "limits.ephemeralStorage",
        ] {
            assert_eq!(text.parse::<QuotaResource>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn unknown_resource_names_are_rejected() {
        for text in
            ["", "cpu", "count/nodes", "count/", "pods.tiny", "requests.", "limits.cpus", "pods."]
        {
            assert_eq!(
                text.parse::<QuotaResource>(),
                Err(UnknownQuotaResource(text.to_owned())),
                "{text}"
            );
        }
    }

    #[test]
    fn quantities_use_the_unit_of_their_resource() {
        for (name, text, amount) in [
            ("count/pods", "10", 10),
            ("requests.cpu", "1500m", 1_500),
            ("requests.memory", "64Mi", 64 << 20),
            ("limits.networkBandwidth", "1G", 1_000_000_000),
        ] {
            let resource: QuotaResource = name.parse().unwrap();
            assert_eq!(resource.amount(text), Ok(amount), "{name}");
            assert_eq!(resource.format_amount(u128::from(amount)), text, "{name}");
        }
        assert!("count/pods".parse::<QuotaResource>().unwrap().amount("1500m").is_err());
        assert!("pods".parse::<QuotaResource>().unwrap().amount("-1").is_err());
    }
}
