//! The provider-independent specification of a sandbox.

use std::{fmt, path::PathBuf};

use serde::{Deserialize, Serialize};

use boss_proto::{ids::Uid, intent::SandboxClass, resize::Size};

use crate::container::Container;

/// The environment variable that identifies a sandbox's processes after they have lost their
/// monitor.
pub const SANDBOX_ID_VARIABLE: &str = "BOSS_SANDBOX_ID";

/// One execution of one pod: the pod's uid and the number of the attempt, from 1.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SandboxId {
    /// The pod's uid.
    pub uid: String,
    /// The attempt number.
    pub attempt: u32,
}

impl SandboxId {
    /// The attempt number of the sandbox that holds the files of a container before its first start.
    pub const CREATED: u32 = 0;
    /// The attempt number of the temporary microVM that serves the files of a stopped one. No pod
    /// restarts this often.
    pub const FILE_SERVER: u32 = 1 << 23;

    /// Returns the ID of attempt `attempt` of the pod `uid`.
    pub fn new(uid: &Uid, attempt: u32) -> Self {
        Self { uid: uid.as_str().to_owned(), attempt }
    }

    /// Returns the pod's uid as a typed value.
    #[must_use]
    pub fn pod_uid(&self) -> Uid {
        Uid::new(&*self.uid)
    }

    /// Returns the sandbox's directory, relative to a provider's root.
    #[must_use]
    pub fn relative_dir(&self) -> PathBuf {
        PathBuf::from(&self.uid).join(self.attempt.to_string())
    }
}

impl fmt::Display for SandboxId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.uid, self.attempt)
    }
}

/// Uniquely identifies one execution. It is recorded in all state that the execution leaves behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The pod's uid.
    pub uid: String,
    /// The generation of the pod's spec that was started.
    pub generation: u32,
    /// The attempt number.
    pub attempt: u32,
}

/// Everything that a provider needs to run one execution.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    /// The ID of the execution.
    pub id: SandboxId,
    /// Generation of the pod's spec.
    pub generation: u32,
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub name: String,
    /// Name of the container.
    pub container: String,
    /// The program, looked up in the sandbox's own PATH when it has no slash.
    pub program: String,
    /// The arguments, without the program name.
    pub args: Vec<String>,
    /// The environment in order, without the start-time values. The last duplicate wins.
    pub env: Vec<(String, String)>,
    /// The names of the variables whose values are supplied at the start and never written to disk.
    #[serde(default, rename = "given")]
    pub start_time_variables: Vec<String>,
    /// The names of the start-time variables whose source was deleted while the sandbox was
    /// hibernated. Their values are taken from the restored main process.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub saved_variables: Vec<String>,
    /// The working directory, or `None` for the provider's default.
    pub working_dir: Option<String>,
    /// Limits of getrlimit(2).
    pub rlimits: Vec<Rlimit>,
    /// The stop signal, as written in the pod or its image. Empty means SIGTERM.
    #[serde(default)]
    pub stop_signal: String,
    /// Limits of the whole process tree.
    pub limits: Limits,
    /// The pod's restart policy.
    pub restart_policy: String,
    /// The number of consecutive quick failures before this execution. An agent that adopts it
    /// continues the backoff from here.
    pub failures_before: u32,
    /// The number of earlier executions of this container. `None` means that the pod has only this
    /// container, so every earlier attempt counts as a restart.
    #[serde(default)]
    pub restarts: Option<u32>,
    /// Whether the sandbox takes over the files of the previous execution, however that ended.
    #[serde(default)]
    pub keeps_files: bool,
    /// The terminal and stdin settings.
    #[serde(default)]
    pub attachment: Attachment,
    /// The kind of sandbox and its settings.
    #[serde(default)]
    pub workload: Workload,
}

/// The settings for attaching to the main program. New fields need a default, because plans outlive
/// the build that wrote them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attachment {
    /// Whether the program has a terminal.
    pub terminal: bool,
    /// Whether the program has an open stdin.
    pub input: bool,
    /// Whether stdin closes at the first client's EOF.
    pub input_once: bool,
    /// Whether a client is expected to attach immediately and needs all the output.
    pub is_awaited: bool,
}

/// The kind of sandbox. Older plans lack this value and describe process sandboxes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Workload {
    /// A host process.
    #[default]
    Process,
    /// A process with its own root file system and namespaces.
    Container(Box<Container>),
}

impl Workload {
    /// Returns the sandbox class of this workload.
    #[must_use]
    pub fn class(&self) -> SandboxClass {
        match self {
            Self::Process => SandboxClass::Process,
            Self::Container(_) => SandboxClass::Container,
        }
    }
}

impl Spec {
    /// Returns a spec with no pod and no program.
    #[must_use]
    pub fn empty(id: SandboxId) -> Self {
        Self {
            id,
            generation: 0,
            namespace: String::new(),
            name: String::new(),
            container: String::new(),
            program: String::new(),
            args: Vec::new(),
            env: Vec::new(),
            start_time_variables: Vec::new(),
            saved_variables: Vec::new(),
            working_dir: None,
            rlimits: Vec::new(),
            stop_signal: String::new(),
            limits: Limits::default(),
            restart_policy: String::from("Never"),
            failures_before: 0,
            restarts: None,
            keeps_files: false,
            attachment: Attachment::default(),
            workload: Workload::Process,
        }
    }

    /// Returns whether the sandbox has no main program, and only runs commands.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        std::iter::once(&self.program).chain(&self.args).eq(boss_guest::IDLE_COMMAND)
    }

    /// The fence of this execution.
    #[must_use]
    pub fn fence(&self) -> Fence {
        Fence { uid: self.id.uid.clone(), generation: self.generation, attempt: self.id.attempt }
    }
}

/// One limit of getrlimit(2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    /// The resource name in lower case and without prefix, such as `nofile`.
    pub resource: String,
    /// The soft limit.
    pub soft: u64,
    /// The hard limit, up to which the sandbox may raise the soft limit.
    pub hard: u64,
}

/// The resource limits of a process tree. `None` means that no limit was requested.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The CPU limit in millicores.
    pub cpu_millis_max: Option<u64>,
    /// The CPU request in millicores, which is the sandbox's weight under contention.
    pub cpu_millis_requested: Option<u64>,
    /// The memory limit in bytes.
    pub memory_bytes_max: Option<u64>,
    /// The memory request in bytes.
    #[serde(default)]
    pub memory_bytes_requested: Option<u64>,
    /// The maximum number of processes and threads.
    pub tasks_max: Option<u64>,
    /// The maximum disk usage in bytes.
    #[serde(default)]
    pub disk_bytes_max: Option<u64>,
    /// The maximum disk bandwidth in bytes per second, for reads and for writes.
    #[serde(default)]
    pub disk_bytes_per_second_max: Option<u64>,
    /// The maximum disk operations per second, for reads and for writes.
    #[serde(default)]
    pub disk_operations_per_second_max: Option<u32>,
    /// The `oom_score_adj` of its processes: the OOM killer chooses higher values first.
    #[serde(default)]
    pub oom_score_adj: i32,
}

impl Limits {
    /// Returns the CPU and memory.
    #[must_use]
    pub fn size(&self) -> Size {
        let size = Size {
            cpu_request: self.cpu_millis_requested,
            cpu_limit: self.cpu_millis_max,
            memory_request: self.memory_bytes_requested,
            memory_limit: self.memory_bytes_max,
        };
        size.with_default_requests()
    }

    /// Returns these limits with another size.
    #[must_use]
    pub fn with_size(&self, size: Size) -> Self {
        Self {
            cpu_millis_requested: size.cpu_request,
            cpu_millis_max: size.cpu_limit,
            memory_bytes_requested: size.memory_request,
            memory_bytes_max: size.memory_limit,
            ..self.clone()
        }
    }

    /// Returns whether no limit is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
