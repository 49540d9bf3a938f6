//! Enums for the string values in a sandbox's spec and status.
//!
//! Like a new field, a new value needs an apply version ([`crate::released`]). It also needs a
//! feature if a provider must honour it ([`crate::features`]).

mod containers;

pub use self::containers::{
    DnsPolicy, FsGroupChangePolicy, HostPathType, ImagePullPolicy, InitRestartPolicy,
    MountPropagation, ProcMount, ProfileType, Protocol, Scheme, StorageMedium,
    TerminationMessagePolicy,
};
use crate::v1;

/// The text is not one of the field's allowed values.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a {what}: use one of {}", .words.join(", "))]
pub struct UnknownWord {
    /// A description of the expected value, such as "sandbox class".
    pub what: &'static str,
    /// The rejected text.
    pub text: String,
    /// The allowed values.
    pub words: &'static [&'static str],
}

/// Defines an enum whose variants convert to and from fixed strings.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident, $what:literal { $($(#[$vdoc:meta])* $variant:ident = $word:literal),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name { $($(#[$vdoc])* $variant,)* }

        impl $name {
            /// The string forms of all values, in declaration order.
            pub const WORDS: &'static [&'static str] = &[$($word,)*];
            /// All values, in declaration order.
            pub const ALL: &'static [$name] = &[$($name::$variant,)*];

            /// The string form of the value, as users write it.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $($name::$variant => $word,)* }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::intent::UnknownWord;

            fn from_str(text: &str) -> Result<Self, $crate::intent::UnknownWord> {
                match text {
                    $($word => Ok($name::$variant),)*
                    _ => Err($crate::intent::UnknownWord { what: $what, text: text.to_owned(), words: Self::WORDS }),
                }
            }
        }
    };
}
pub(crate) use words;

words! {
    /// The kind of sandbox that runs a pod.
    SandboxClass, "sandbox class" {
        /// A supervised process on the host.
        Process = "process",
        /// An OCI container.
        Container = "container",
        /// A WebAssembly module.
        Wasm = "wasm",
        /// A small virtual machine.
        Microvm = "microvm",
        /// A full virtual machine.
        Vm = "vm",
        /// A sandbox that a remote service runs.
        Remote = "remote",
    }
}

impl SandboxClass {
    /// The aliases of `microvm`, which name runtimes that Boss does not use.
    const OTHER_VM_RUNTIMES: [&'static str; 6] =
        ["firecracker", "cloud-hypervisor", "kata", "kata-qemu", "kata-clh", "kata-fc"];

    /// Returns a warning if the text is an alias that suggests another VM runtime than QEMU.
    #[must_use]
    pub fn alias_warning(text: &str) -> Option<String> {
        let is_alias = Self::OTHER_VM_RUNTIMES.iter().any(|name| name.eq_ignore_ascii_case(text));
        is_alias.then(|| format!("class {text} means microvm, which runs in QEMU: use microvm"))
    }

    /// Parses a class or one of its aliases, ignoring case.
    pub fn from_user(text: &str) -> Result<Self, UnknownWord> {
        let lower = text.to_ascii_lowercase();
        match lower.as_str() {
            "baremetal" | "bare-metal" | "metal" => Ok(Self::Process),
            "containerd" | "runc" => Ok(Self::Container),
            "wasmtime" => Ok(Self::Wasm),
            name if Self::OTHER_VM_RUNTIMES.contains(&name) => Ok(Self::Microvm),
            "qemu" | "libvirt" => Ok(Self::Vm),
            _ => lower.parse().map_err(|_: UnknownWord| UnknownWord {
                what: "sandbox class",
                text: text.to_owned(),
                words: Self::WORDS,
            }),
        }
    }

    /// Returns the class of a pod: `sandboxClass`, otherwise `runtimeClass`, otherwise `process`.
    pub fn resolve(spec: &v1::PodSpec) -> Result<Self, ClassProblem> {
        let parse = |field: &'static str, text: &str| match text {
            "" => Ok(None),
            _ => Self::from_user(text)
                .map(Some)
                .map_err(|source| ClassProblem::Unsupported { field, source }),
        };
        match (
            parse("spec.sandboxClass", &spec.sandbox_class)?,
            parse("spec.runtimeClass", &spec.runtime_class)?,
        ) {
            (Some(sandbox), Some(runtime)) if sandbox != runtime => {
                Err(ClassProblem::Disagree { sandbox, runtime })
            }
            (Some(class), _) | (None, Some(class)) => Ok(class),
            (None, None) => Ok(Self::Process),
        }
    }
}

/// The reason why a pod's class cannot be resolved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClassProblem {
    /// A field names an unknown class. Reported as `UnsupportedClass`.
    #[error("{field}: {source}")]
    Unsupported {
        /// The path of the field.
        field: &'static str,
        /// The parse error.
        source: UnknownWord,
    },
    /// The two fields name different classes. Reported as `InvalidSpec`.
    #[error(
        "spec.sandboxClass is {sandbox}, but spec.runtimeClass is {runtime}: set one of them, or the same in both"
    )]
    Disagree {
        /// The class in `sandboxClass`.
        sandbox: SandboxClass,
        /// The class in `runtimeClass`.
        runtime: SandboxClass,
    },
}

words! {
    /// The level of isolation between a sandbox and its host, weakest first. A pod specifies the
    /// minimum that it accepts.
    Isolation, "isolation level" {
        /// Shares everything with the host.
        SharedHost = "sharedHost",
        /// Has its own namespaces.
        Namespaced = "namespaced",
        /// Runs inside a sandboxing runtime.
        RuntimeSandboxed = "runtimeSandboxed",
        /// Has its own user-space kernel.
        KernelIsolated = "kernelIsolated",
        /// Has its own virtual machine.
        HardwareVirtualized = "hardwareVirtualized",
    }
}

words! {
    /// The type of artifact from which a sandbox is created.
    ArtifactType, "artifact type" {
        /// A program on the node.
        Executable = "Executable",
        /// An OCI image.
        ContainerImage = "ContainerImage",
        /// A WebAssembly module or component.
        WasmModule = "WasmModule",
        /// A root file system.
        RootFsImage = "RootFsImage",
        /// A disk image.
        DiskImage = "DiskImage",
        /// A kernel.
        KernelImage = "KernelImage",
        /// The pod template of a pool in a remote cluster.
        RemoteTemplate = "RemoteTemplate",
    }
}

words! {
    /// The way a sandbox connects to the network.
    NetworkMode, "network mode" {
        /// The host's own network.
        Host = "host",
        /// No network.
        None = "none",
        /// Outbound connections through NAT.
        Nat = "nat",
        /// An alias of `nat`, and Docker's name for it.
        Bridge = "bridge",
        /// An alias of `nat` for virtual machines.
        Tap = "tap",
        /// An alias of `nat`, which spans nodes.
        Overlay = "overlay",
    }
}

words! {
    /// The policy for restarting a sandbox that exits by itself.
    RestartPolicy, "restart policy" {
        /// The sandbox is always restarted.
        Always = "Always",
        /// The sandbox is restarted unless it exited with code 0.
        OnFailure = "OnFailure",
        /// The sandbox is not restarted.
        Never = "Never",
    }
}

words! {
    /// The desired run state of a pod.
    RunState, "run state" {
        /// The pod runs.
        Running = "Running",
        /// The pod keeps its node and files, and uses no other resources.
        Stopped = "Stopped",
        /// The pod keeps its processes and their memory, and uses no CPU time.
        Suspended = "Suspended",
        /// The pod's memory and files are saved on disk. It uses no CPU, memory or address.
        Hibernated = "Hibernated",
    }
}

impl RunState {
    /// Returns the pod's desired state, which defaults to Running. An error means a value from a
    /// newer release, and must never be treated as Running.
    pub fn of(spec: &v1::PodSpec) -> Result<Self, UnknownWord> {
        if spec.run_state.is_empty() { Ok(Self::Running) } else { spec.run_state.parse() }
    }
}

words! {
    /// The action that a node takes on a pod when it loses its connection to the cluster.
    OnPartition, "partition policy" {
        /// The pod keeps running.
        Continue = "continue",
        /// The pod is stopped before another node may run it.
        Stop = "stop",
    }
}

words! {
    /// The phase of a pod's lifecycle.
    PodPhase, "pod phase" {
        /// The pod is not running yet.
        Pending = "Pending",
        /// The sandbox is running or is being restarted.
        Running = "Running",
        /// The pod exited with code 0 and will not be restarted.
        Succeeded = "Succeeded",
        /// The pod exited with an error or never started, and will not be restarted.
        Failed = "Failed",
        /// The pod's node is unreachable.
        Unknown = "Unknown",
    }
}

impl PodPhase {
    /// The phase of a pod; an empty status is Pending.
    #[must_use]
    pub fn of(pod: &v1::Pod) -> Self {
        pod.status.as_ref().and_then(|status| status.phase.parse().ok()).unwrap_or(Self::Pending)
    }

    /// Whether the phase is final.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

words! {
    /// The state of a sandbox on its node.
    SandboxState, "sandbox state" {
        /// The node has accepted the sandbox but has not begun to prepare it.
        Pending = "Pending",
        /// Artifacts are being prepared.
        Preparing = "Preparing",
        /// The sandbox is ready to start.
        Created = "Created",
        /// A start was requested.
        Starting = "Starting",
        /// The sandbox is running.
        Running = "Running",
        /// The sandbox is frozen or saved to disk.
        Suspended = "Suspended",
        /// The sandbox has no processes, and can be restored from its checkpoint.
        Hibernated = "Hibernated",
        /// A stop was requested.
        Stopping = "Stopping",
        /// The sandbox has exited.
        Exited = "Exited",
        /// The sandbox and its resources have been removed.
        Removed = "Removed",
        /// The sandbox could not be started.
        Failed = "Failed",
        /// The state cannot be determined.
        Unknown = "Unknown",
    }
}

impl SandboxState {
    /// Returns the pod phase for this state when no exit status is available.
    #[must_use]
    pub fn phase(self) -> PodPhase {
        match self {
            Self::Pending | Self::Preparing | Self::Created | Self::Starting => PodPhase::Pending,
            Self::Running | Self::Suspended | Self::Hibernated | Self::Stopping => {
                PodPhase::Running
            }
            Self::Exited | Self::Removed => PodPhase::Succeeded,
            Self::Failed => PodPhase::Failed,
            Self::Unknown => PodPhase::Unknown,
        }
    }
}

words! {
    /// The reason why a pod is not in its desired state. The values are stable, so programs may
    /// rely on them.
    Reason, "reason" {
        /// The sandbox class is not supported.
        UnsupportedClass = "UnsupportedClass",
        /// The class cannot run this artifact.
        UnsupportedArtifact = "UnsupportedArtifact",
        /// No provider offers the requested isolation level.
        IsolationMismatch = "IsolationMismatch",
        /// The node currently cannot start sandboxes of this kind, regardless of the pod's spec.
        /// This is the only reason that counts as a failure of the node.
        ProviderUnavailable = "ProviderUnavailable",
        /// The artifact could not be fetched.
        ArtifactFetchFailed = "ArtifactFetchFailed",
        /// The pod has read content of a lazily loaded image that no source could deliver.
        ImageUnavailable = "ImageUnavailable",
        /// The spec contradicts itself.
        InvalidSpec = "InvalidSpec",
        /// A required resource is not available in the requested amount.
        InsufficientResources = "InsufficientResources",
        /// The pod's files exceeded its disk limit.
        DiskLimitExceeded = "DiskLimitExceeded",
        /// The node was under disk pressure, and the pod used more than it requested.
        Evicted = "Evicted",
        /// The pod did not finish before its deadline.
        DeadlineExceeded = "DeadlineExceeded",
        /// The host denied a required permission.
        PermissionDenied = "PermissionDenied",
        /// The sandbox could not be created.
        CreateFailed = "CreateFailed",
        /// The sandbox could not be started.
        StartFailed = "StartFailed",
        /// The sandbox could not be stopped.
        StopFailed = "StopFailed",
        /// The sandbox's resources could not be removed.
        RemoveFailed = "RemoveFailed",
        /// The sandbox's state could not be read.
        StatusUnknown = "StatusUnknown",
        /// A Secret or ConfigMap that a container refers to does not exist, lacks the key, or
        /// cannot be used.
        ConfigMissing = "ConfigMissing",
        /// The pod has no network yet.
        NetworkUnavailable = "NetworkUnavailable",
        /// The pod fits on no node.
        Unschedulable = "Unschedulable",
        /// The sandbox's memory could not be saved. The sandbox keeps running.
        CheckpointFailed = "CheckpointFailed",
        /// The sandbox could not be restored from its checkpoint, which is kept.
        RestoreFailed = "RestoreFailed",
    }
}

words! {
    /// A resource that a node is low on, named by the type of its condition. New pods are scheduled
    /// on other nodes.
    Pressure, "condition of a node" {
        /// The file system that holds the sandboxes is low on space or inodes.
        Disk = "DiskPressure",
        /// The node is low on memory.
        Memory = "MemoryPressure",
        /// The node is low on process IDs.
        ProcessIds = "PIDPressure",
    }
}

impl Pressure {
    /// Returns the pressure that a condition reports, if it is a pressure condition with the status
    /// `True`.
    #[must_use]
    pub fn told_by(condition: &v1::Condition) -> Option<Self> {
        let is_type = |pressure: &&Self| pressure.as_str() == condition.r#type;
        Self::ALL.iter().find(is_type).copied().filter(|_| condition.status == "True")
    }
}

words! {
    /// The effect of a taint on pods that do not tolerate it.
    TaintEffect, "taint effect" {
        /// New pods are not scheduled on the node.
        NoSchedule = "NoSchedule",
        /// New pods are scheduled on other nodes if possible.
        PreferNoSchedule = "PreferNoSchedule",
        /// Running pods are evicted as well.
        NoExecute = "NoExecute",
    }
}
