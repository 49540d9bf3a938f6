//! The process provider: each sandbox is a process of the host.

mod disk_usage;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_proto::{
    features::Feature,
    intent::{ArtifactType, Isolation, NetworkMode, Reason, SandboxClass},
    v1,
};
use boss_sandbox::{FileGroup, SandboxId, Spec, Workload, files::Plan};
use futures_util::future::BoxFuture;

use self::disk_usage::DiskUsageTracker;
use super::{
    Error, Provider, Resources,
    guest::{Guest, NamespaceGuest},
    registry::Options,
};
use crate::config;

/// The provider's name.
pub(super) const NAME: &str = "process";

/// The pod features that process sandboxes support.
const FEATURES: [Feature; 17] = [
    Feature::Containers,
    Feature::InitContainers,
    Feature::Sidecars,
    Feature::StartupProbes,
    Feature::ReadinessProbes,
    Feature::LivenessProbes,
    Feature::PostStart,
    Feature::PreStop,
    Feature::ActiveDeadline,
    Feature::FieldVariables,
    Feature::ResourceVariables,
    Feature::Resize,
    Feature::Stdin,
    Feature::Tty,
    Feature::Stop,
    Feature::StopSignal,
    // A process uses the node's ports anyway.
    Feature::HostPorts,
];

/// The process provider.
pub(super) struct ProcessProvider {
    config: config::Process,
    helper: PathBuf,
    files: DiskUsageTracker,
}

impl ProcessProvider {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            config: options.process,
            helper: options.program.clone(),
            files: DiskUsageTracker::default(),
        }
    }

    fn complete_plan(&self, mut plan: Plan) -> Result<Plan, Error> {
        match plan.spec.workload {
            Workload::Process => {}
            Workload::Container(_) => {
                return Err(Error::sandbox(
                    Reason::InvalidSpec,
                    "provider process does not support images",
                ));
            }
        }
        plan.user = self.config.user;
        if plan.spec.limits.disk_bytes_max.is_some() {
            if FileGroup::is_supported() {
                plan.file_group = Some(FileGroup::for_sandbox(&plan.spec.id));
            } else {
                tracing::warn!(sandbox = %plan.spec.id, "limits.disk is not enforced: an agent that is not root cannot distinguish the files of a process from other files");
            }
        }
        Ok(plan)
    }
}

impl Provider for ProcessProvider {
    fn name(&self) -> &'static str {
        NAME
    }

    fn class(&self) -> SandboxClass {
        SandboxClass::Process
    }

    fn capabilities(&self) -> BoxFuture<'_, v1::Provider> {
        Box::pin(async {
            v1::Provider {
                artifact_types: vec![ArtifactType::Executable.to_string()],
                network_modes: vec![NetworkMode::Host.to_string()],
                isolation_levels: vec![Isolation::SharedHost.to_string()],
                features: FEATURES.iter().map(ToString::to_string).collect(),
                concurrency_max: self.config.concurrency_max,
                ..Default::default()
            }
        })
    }

    fn trial(&self, id: SandboxId, _dir: &Path) -> Result<(Spec, Resources), Error> {
        // Run the monitor's own binary, boss-node, through /proc: the sandbox's user may have no
        // access to its directory.
        let program = "/proc/self/exe".to_owned();
        let spec = Spec { program, args: vec!["--version".to_owned()], ..Spec::empty(id) };
        Ok((spec, Resources::default()))
    }

    fn prepare<'a>(
        &'a self,
        plan: Plan,
        _dir: &'a Path,
        _resources: &'a Resources,
    ) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(async { self.complete_plan(plan) })
    }

    fn guest(&self, dir: &Path) -> Arc<dyn Guest> {
        Arc::new(NamespaceGuest::new(dir.to_owned(), self.helper.clone()))
    }

    fn suspension(&self) -> super::Suspension<'_> {
        super::Suspension::Freezer
    }

    fn writable_layer(&self, _dir: &Path) -> Option<PathBuf> {
        None
    }

    fn disk_usage(&self, plan: &Plan, dir: &Path) -> Option<u64> {
        Some(self.files.usage(plan, dir, plan.file_group?))
    }

    fn ensure_absent<'a>(
        &'a self,
        _id: &'a SandboxId,
        _dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn remove<'a>(&'a self, id: &'a SandboxId, _dir: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            self.files.forget(id);
            Ok(())
        })
    }
}
