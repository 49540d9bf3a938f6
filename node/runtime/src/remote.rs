//! The remote provider: each sandbox is a container in another Boss cluster, represented on this
//! node by a shim.

mod backend;
mod cleanup;
mod manifest;
mod ports;
pub mod shim;
mod state;
mod template;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_client::Client;
use boss_proto::{
    features::Feature,
    intent::{ArtifactType, Isolation, NetworkMode, Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Workload,
    files::{Plan, Shim},
};
use futures_util::future::BoxFuture;

use self::state::LocalNetwork;
pub use self::state::{State, StatusOverride};
use super::{
    Error, Provider, Resources, WaitReason,
    guest::{Guest, ProtocolGuest},
    registry::Options,
};
use crate::config;

/// The provider's name.
const NAME: &str = "remote";

/// The features that the remote cluster provides, or that this node implements through the
/// shim.
const FEATURES: [Feature; 19] = [
    Feature::StartupProbes,
    Feature::ReadinessProbes,
    Feature::LivenessProbes,
    Feature::PostStart,
    Feature::PreStop,
    Feature::StopSignal,
    Feature::ActiveDeadline,
    Feature::FieldVariables,
    Feature::ResourceVariables,
    Feature::Users,
    Feature::UserNames,
    Feature::ReadOnlyRoot,
    Feature::Hostname,
    Feature::Egress,
    Feature::PullPolicy,
    Feature::Stdin,
    Feature::Tty,
    Feature::Stop,
    Feature::Restart,
];

/// The remote provider.
pub(super) struct RemoteProvider {
    config: config::Remote,
    program: PathBuf,
    /// A client of the local cluster, for reading the Secrets with the credentials.
    client: Option<Client>,
}

impl RemoteProvider {
    pub(super) fn new(options: &Options, config: &config::Remote) -> Self {
        let program = options.program.clone();
        let client = options.client.clone();
        Self { config: config.clone(), program, client }
    }

    async fn complete_plan(
        &self,
        mut plan: Plan,
        dir: &Path,
        resources: &Resources,
    ) -> Result<Plan, Error> {
        if !matches!(plan.spec.workload, Workload::Container(_)) {
            return Err(Error::sandbox(
                Reason::InvalidSpec,
                "provider remote supports only container images",
            ));
        }
        let state = State::new(dir);
        let network = resources.network.as_ref().map(|network| LocalNetwork {
            namespace: network.namespace.clone(),
            address: network.addresses.v4,
        });
        let created = match (&*plan.spec.namespace, &self.client) {
            // The trial sandbox belongs to no pod.
            ("", _) | (_, None) => state.create(&self.config, "", None, None),
            (namespace, Some(client)) => {
                let login = state::read_login(client, namespace).await.map_err(|problem| {
                    let reason = Reason::ConfigMissing;
                    let waiting = "CreateContainerConfigError";
                    Error::Waiting(WaitReason::new(reason, waiting, problem.to_string()))
                })?;
                state.create(&self.config, namespace, Some(&login), network)
            }
        };
        created.map_err(|error| Error::sandbox(Reason::CreateFailed, error.to_string()))?;
        // The remote cluster enforces the limits.
        plan.cgroups.clear();
        let args = vec![shim::COMMAND.to_owned(), dir.display().to_string()];
        plan.set_shim(Shim { program: self.program.clone(), args, user: String::new() });
        Ok(plan)
    }
}

impl Provider for RemoteProvider {
    fn name(&self) -> &'static str {
        NAME
    }

    fn class(&self) -> SandboxClass {
        SandboxClass::Remote
    }

    fn capabilities(&self) -> BoxFuture<'_, v1::Provider> {
        Box::pin(async {
            v1::Provider {
                artifact_types: vec![
                    ArtifactType::ContainerImage.to_string(),
                    ArtifactType::RemoteTemplate.to_string(),
                ],
                network_modes: vec![NetworkMode::None.to_string(), NetworkMode::Nat.to_string()],
                isolation_levels: vec![Isolation::Namespaced.to_string()],
                features: FEATURES.iter().map(ToString::to_string).collect(),
                unsupported: vec![Feature::StoppedFiles.to_string()],
                ..Default::default()
            }
        })
    }

    fn trial(&self, id: SandboxId, _dir: &Path) -> Result<(Spec, Resources), Error> {
        let workload = Workload::Container(Box::default());
        Ok((Spec { program: NAME.to_owned(), workload, ..Spec::empty(id) }, Resources::default()))
    }

    fn prepare<'a>(
        &'a self,
        plan: Plan,
        dir: &'a Path,
        resources: &'a Resources,
    ) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(self.complete_plan(plan, dir, resources))
    }

    fn guest(&self, dir: &Path) -> Arc<dyn Guest> {
        Arc::new(ProtocolGuest::new(dir.to_owned(), self.program.clone()))
    }

    fn writable_layer(&self, dir: &Path) -> Option<PathBuf> {
        Some(State::new(dir).layer())
    }

    fn disk_usage(&self, _plan: &Plan, _dir: &Path) -> Option<u64> {
        None
    }

    fn ensure_absent<'a>(
        &'a self,
        _id: &'a SandboxId,
        dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let stopped = cleanup::stop(&State::new(dir), self.client.as_ref()).await;
            stopped.map_err(|problem| Error::sandbox(Reason::StatusUnknown, problem.to_string()))
        })
    }

    fn remove<'a>(&'a self, _id: &'a SandboxId, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let deleted = cleanup::delete(&State::new(dir), self.client.as_ref()).await;
            deleted.map_err(|problem| Error::sandbox(Reason::RemoveFailed, problem.to_string()))
        })
    }
}
