//! The reasons for which a node cannot run a pod.

use boss_proto::{
    features::Feature,
    intent::{ArtifactType, Isolation, NetworkMode, Pressure, Reason, SandboxClass},
    quantity::{BitsPerSecond, Bytes, Devices, MilliCpu},
};

use super::claims;

/// One reason for which a node cannot run a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Rejected {
    /// The pod's spec is invalid.
    #[error("{0}")]
    InvalidSpec(String),
    /// The node is cordoned.
    #[error("the node is unschedulable")]
    Unschedulable,
    /// The node is being deleted.
    #[error("the node is being deleted")]
    Terminating,
    /// The node's Ready condition is not True.
    #[error("the node is not ready")]
    NotReady,
    /// The node is under resource pressure. Only the scheduler reports this, because it changes too
    /// quickly for apply to check.
    #[error("the node is under {pressure}")]
    Pressure {
        /// The type of pressure.
        pressure: Pressure,
    },
    /// The node's pod CIDR is exhausted. Only the scheduler reports this.
    #[error("all {count} addresses of the node's pod CIDR are taken")]
    Addresses {
        /// The number of pod addresses in the CIDR.
        count: u64,
    },
    /// The pod does not tolerate a taint.
    #[error("taint {taint} is not tolerated")]
    Taint {
        /// `key=value:effect`.
        taint: String,
    },
    /// The node lacks a label that the node selector requires.
    #[error("label {key}={required} is missing")]
    Selector {
        /// The label key.
        key: String,
        /// The required value.
        required: String,
    },
    /// No required node affinity term matches.
    #[error("no required affinity term matches the node's labels")]
    Affinity,
    /// The node lacks the label of a topology key.
    #[error("the node has no label {key}, by which pods are placed")]
    MissingTopologyLabel {
        /// The topology key.
        key: String,
    },
    /// No pod in the topology domain satisfies the pod's affinity.
    #[error("no pod with {pods} is in the same {key}")]
    PodAffinity {
        /// The label selector of the term.
        pods: String,
        /// The topology key.
        key: String,
    },
    /// A pod in the topology domain violates the pod's anti-affinity.
    #[error("a pod with {pods} is in the same {key}")]
    PodAntiAffinity {
        /// The label selector of the term.
        pods: String,
        /// The topology key.
        key: String,
    },
    /// The anti-affinity of an existing pod in the topology domain excludes this pod.
    #[error("a pod in the same {key} keeps pods with {pods} away")]
    ExistingPodAntiAffinity {
        /// The label selector of the existing pod's term.
        pods: String,
        /// The topology key.
        key: String,
    },
    /// The placement would violate a topology spread constraint.
    #[error(
        "its {key} has {count} pods with {pods} already, the emptiest has {min_count}, and they may differ by {skew}"
    )]
    TopologySpread {
        /// The label selector of the constraint.
        pods: String,
        /// The topology key.
        key: String,
        /// The number of matching pods in this domain.
        count: u32,
        /// The number of matching pods in the emptiest domain.
        min_count: u32,
        /// The constraint's `maxSkew`.
        skew: u32,
    },
    /// The node is in another region.
    #[error("the node is not in region {required}")]
    Region {
        /// Region of the pod.
        required: String,
    },
    /// No provider runs the class.
    #[error("no provider runs class {class}")]
    Class {
        /// Class of the pod.
        class: SandboxClass,
    },
    /// The node lacks the provider that the pod's RuntimeClass names.
    #[error("the node has no provider {handler}, which the pod's RuntimeClass needs")]
    Handler {
        /// The provider's name.
        handler: String,
    },
    /// No provider of the class supports the artifact type.
    #[error("no provider of the class takes artifact type {artifact}")]
    Artifact {
        /// Type of the pod's artifact.
        artifact: ArtifactType,
    },
    /// No provider offers the required isolation level.
    #[error("no provider isolates at least {floor}")]
    Isolation {
        /// The minimum isolation that the pod accepts.
        floor: Isolation,
    },
    /// No provider has the network mode.
    #[error("no provider has network mode {mode}{}", parenthesized(.reason))]
    Network {
        /// Mode of the pod.
        mode: NetworkMode,
        /// The explanation of the provider that could otherwise run the pod, if it gave one.
        reason: String,
    },
    /// No provider supports a feature that the pod needs.
    #[error("no provider has feature {feature}, which {field} needs")]
    Feature {
        /// The missing feature.
        feature: Feature,
        /// The first field that needs it.
        field: String,
    },
    /// The pod's images or files are for another CPU architecture.
    #[error("the pod's image does not run on {architecture}")]
    Architecture {
        /// The node's architecture.
        architecture: String,
    },
    /// The node cannot restore the pod's saved memory.
    #[error("the node lacks what the saved memory needs: {missing}")]
    Checkpoint {
        /// The properties of the memory's source that the node lacks.
        missing: String,
    },
    /// The provider is unhealthy.
    #[error("provider {provider} is not healthy: {reason}")]
    Unhealthy {
        /// The provider's name.
        provider: String,
        /// The reason that the provider reports.
        reason: String,
    },
    /// The provider is at its concurrency limit.
    #[error("provider {provider} is full with {max} sandboxes")]
    Full {
        /// The provider's name.
        provider: String,
        /// The maximum number of sandboxes.
        max: u32,
    },
    /// Another pod on the node uses the host port.
    #[error("port {number}/{protocol} of the node is in use by another pod")]
    Port {
        /// The host port number.
        number: u32,
        /// TCP, UDP or SCTP.
        protocol: String,
    },
    /// A claim's volume is not available on the node.
    #[error("{0}")]
    Claim(#[from] claims::ClaimProblem),
    /// The node has too little of a resource left.
    #[error("not enough {resource}: {} wanted, {} free", amount(resource, *requested), amount(resource, *free))]
    Resources {
        /// The resource name, such as `cpu` or `memory`.
        resource: &'static str,
        /// The requested amount in the resource's unit; millicores for CPU.
        requested: u64,
        /// The free amount, in the same unit.
        free: u64,
    },
    /// The node has too little of an extended resource left.
    #[error("not enough {name}: {requested} wanted, {free} free")]
    ExtendedResource {
        /// The resource name, such as `example.com/dongle`.
        name: String,
        /// The requested amount.
        requested: u64,
        /// The free amount.
        free: u64,
    },
}

fn parenthesized(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(" ({reason})") }
}

/// Formats an amount as a quantity.
fn amount(resource: &str, amount: u64) -> String {
    match resource {
        "cpu" => MilliCpu(amount).to_string(),
        "gpu" => Devices(amount).to_string(),
        "networkBandwidth" => BitsPerSecond(amount).to_string(),
        _ => Bytes(amount).to_string(),
    }
}

impl Rejected {
    /// The stable, machine-readable reason.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            Self::InvalidSpec(_) => Reason::InvalidSpec,
            Self::Class { .. } => Reason::UnsupportedClass,
            Self::Artifact { .. } => Reason::UnsupportedArtifact,
            Self::Isolation { .. } => Reason::IsolationMismatch,
            Self::Unhealthy { .. } | Self::Handler { .. } => Reason::ProviderUnavailable,
            Self::Resources { .. }
            | Self::ExtendedResource { .. }
            | Self::Full { .. }
            | Self::Addresses { .. } => Reason::InsufficientResources,
            Self::Unschedulable
            | Self::Terminating
            | Self::NotReady
            | Self::Pressure { .. }
            | Self::Taint { .. }
            | Self::Selector { .. }
            | Self::Affinity
            | Self::MissingTopologyLabel { .. }
            | Self::PodAffinity { .. }
            | Self::PodAntiAffinity { .. }
            | Self::ExistingPodAntiAffinity { .. }
            | Self::TopologySpread { .. }
            | Self::Region { .. }
            | Self::Network { .. }
            | Self::Port { .. }
            | Self::Claim(_)
            | Self::Architecture { .. }
            | Self::Checkpoint { .. }
            | Self::Feature { .. } => Reason::Unschedulable,
        }
    }
}
