//! The CPU and memory of a container, which can change while it runs. Pure. Apply uses this module
//! from version 16.

use crate::{
    intent::RestartPolicy,
    quantity::{Bytes, MilliCpu},
    v1::{Condition, Container, Pod, PodSpec, ResourceList, Resources},
};

/// The pod condition that says why the node has not applied a resize.
pub const IN_PROGRESS: &str = "PodResizeInProgress";

/// The requests and limits of a container, in millicores and bytes. `None` means unset or 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// The CPU request.
    pub cpu_request: Option<u64>,
    /// The CPU limit.
    pub cpu_limit: Option<u64>,
    /// The memory request.
    pub memory_request: Option<u64>,
    /// The memory limit.
    pub memory_limit: Option<u64>,
}

impl Size {
    /// The size that the spec asks for. The container's values override the pod's.
    #[must_use]
    pub fn desired(spec: &PodSpec, container: &Container) -> Self {
        Self::first_of(&[container.resources.as_ref(), spec.resources.as_ref()])
    }

    /// The size that the node has reported for a running container.
    #[must_use]
    pub fn actual(pod: &Pod, container: &str) -> Option<Self> {
        let status = pod.status.as_ref()?;
        let mut statuses = status.container_statuses.iter().chain(&status.init_container_statuses);
        let status = statuses.find(|status| status.name == container)?;
        status.state.as_ref()?.running.as_ref()?;
        Some(Self::first_of(&[status.resources.as_ref()]))
    }

    fn first_of(levels: &[Option<&Resources>]) -> Self {
        let cpu = |list: &ResourceList| list.cpu.parse().ok().map(|MilliCpu(millis)| millis);
        let memory = |list: &ResourceList| list.memory.parse().ok().map(|Bytes(bytes)| bytes);
        let requests = || levels.iter().flatten().flat_map(|level| &level.requests);
        let limits = || levels.iter().flatten().flat_map(|level| &level.limits);
        let is_set = |amount: &u64| *amount > 0;
        let size = Self {
            cpu_request: requests().filter_map(cpu).find(is_set),
            cpu_limit: limits().filter_map(cpu).find(is_set),
            memory_request: requests().filter_map(memory).find(is_set),
            memory_limit: limits().filter_map(memory).find(is_set),
        };
        size.with_default_requests()
    }

    /// Uses each limit for a missing request.
    #[must_use]
    pub fn with_default_requests(self) -> Self {
        Self {
            cpu_request: self.cpu_request.or(self.cpu_limit),
            memory_request: self.memory_request.or(self.memory_limit),
            ..self
        }
    }

    /// The size as quantities.
    #[must_use]
    pub fn to_resources(self) -> Resources {
        let list = |cpu: Option<u64>, memory: Option<u64>| {
            cpu.or(memory).map(|_| ResourceList {
                cpu: cpu.map(|millis| MilliCpu(millis).to_string()).unwrap_or_default(),
                memory: memory.map(|bytes| Bytes(bytes).to_string()).unwrap_or_default(),
                ..ResourceList::default()
            })
        };
        Resources {
            requests: list(self.cpu_request, self.memory_request),
            limits: list(self.cpu_limit, self.memory_limit),
        }
    }
}

/// Whether an init container keeps running beside the main containers.
#[must_use]
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy == RestartPolicy::Always.as_str()
}

/// The containers that can be resized: main containers and sidecars.
pub fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.containers.iter().chain(spec.init_containers.iter().filter(|init| is_sidecar(init)))
}

/// Whether the specs differ only in what a resize may change.
#[must_use]
pub fn changes_only_size(before: &PodSpec, after: &PodSpec) -> bool {
    without_size(before) == without_size(after)
}

fn without_size(spec: &PodSpec) -> PodSpec {
    let mut spec = spec.clone();
    let sidecars = spec.init_containers.iter_mut().filter(|init| is_sidecar(init));
    let containers = spec.containers.iter_mut().chain(sidecars);
    for level in containers.map(|container| &mut container.resources).chain([&mut spec.resources]) {
        let Resources { requests, limits } = level.get_or_insert_default();
        for list in [requests.get_or_insert_default(), limits.get_or_insert_default()] {
            list.cpu.clear();
            list.memory.clear();
        }
    }
    spec
}

/// The condition of a resize that the node cannot apply at the moment.
#[must_use]
pub fn failure(pod: &Pod) -> Option<&Condition> {
    pod.status.as_ref()?.conditions.iter().find(|condition| condition.r#type == IN_PROGRESS)
}
