//! The counters of a pod or of the node at one time.

use std::{sync::Arc, time::Duration};

use boss_node_runtime::guest::Usage;
use boss_proto::{intent::SandboxClass, v1};
use boss_sandbox::{
    SandboxId, Workload,
    cgroup::UsageReader,
    files::{self, Plan, State},
    spec::Limits,
};

use super::rates;
use crate::sandbox::Sandbox;

/// The time of a sample.
#[derive(Clone, Copy, Default)]
pub(super) struct Time {
    pub(super) unix_millis: u64,
    pub(super) monotonic: Duration,
}

#[derive(Clone)]
pub(super) struct NodeSample {
    pub(super) time: Time,
    pub(super) usage: Usage,
    pub(super) interface: Option<String>,
}

pub(super) struct PodSample {
    pub(super) time: Time,
    /// The running containers. Each has the pod's network counters.
    pub(super) containers: Vec<ContainerSample>,
}

pub(super) struct ContainerSample {
    pub(super) info: Arc<ContainerInfo>,
    pub(super) usage: Usage,
}

/// The properties of a container that are fixed while it runs, so that its files are parsed once.
pub(super) struct ContainerInfo {
    pub(super) id: SandboxId,
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) name: String,
    /// The class, if it has no image: dashboards select containers with `image!=""`.
    pub(super) image: String,
    pub(super) limits: Limits,
    pub(super) started_at_us: u64,
    pub(super) reader: UsageReader,
}

impl PodSample {
    pub(super) fn container(&self, id: &SandboxId) -> Option<&ContainerSample> {
        self.containers.iter().find(|container| container.info.id == *id)
    }

    /// The pod's usage since an earlier sample. A container that has started since then began at 0.
    pub(super) fn usage_since(&self, earlier: &Self) -> v1::Usage {
        let window = self.time.monotonic.saturating_sub(earlier.time.monotonic);
        let mut sum = v1::Usage::default();
        for ContainerSample { info, usage } in &self.containers {
            let before = match earlier.container(&info.id) {
                Some(before) => before.usage,
                None if info.started_at_us / 1_000 >= earlier.time.unix_millis => Usage::default(),
                None => *usage,
            };
            rates::add(&mut sum, &rates::between(&before, usage, window));
        }
        sum
    }
}

impl ContainerInfo {
    /// Returns `None` unless the sandbox is running. Reuses the properties of a `previous` sample.
    pub(super) fn load(sandbox: &Sandbox, previous: Option<&ContainerSample>) -> Option<Arc<Self>> {
        let dir = sandbox.dir().filter(|dir| !dir.join(files::EXIT).exists())?;
        if let Some(previous) = previous {
            return Some(Arc::clone(&previous.info));
        }
        let state: State = files::read(&dir, files::STATE).ok()??;
        let plan: Plan = files::read(&dir, files::PLAN).ok()??;
        let class = sandbox.runtime.description().class();
        // An external runtime has not created the container's cgroups yet.
        if class == SandboxClass::Container && plan.shim.is_some() && plan.cgroups.is_empty() {
            return None;
        }
        let image = match &plan.spec.workload {
            Workload::Container(container) if !container.image.is_empty() => {
                container.image.clone()
            }
            Workload::Container(_) | Workload::Process => class.to_string(),
        };
        Some(Arc::new(Self {
            started_at_us: state.running.started_at_us,
            reader: UsageReader::new(&plan, state.running),
            id: plan.spec.id,
            namespace: plan.spec.namespace,
            pod: plan.spec.name,
            name: plan.spec.container,
            image,
            limits: plan.spec.limits,
        }))
    }
}
