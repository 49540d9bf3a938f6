//! The providers that delegate containers to another runtime: Docker or podman, gVisor, and any OCI
//! runtime.
//!
//! The monitor runs a [`shim`], which has the runtime start our guest agent as PID 1 of the
//! container, with the pod's user, capabilities and limits. The pod's program, `exec`, files and
//! ports then go through the guest protocol on that agent's standard input and output, so they are
//! the same for every runtime and have no more permissions than the container.

mod docker;
mod oci;
pub mod shim;

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_node_images::Capture;
use boss_proto::{
    features::Feature,
    intent::{ArtifactType, Isolation, NetworkMode, Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, cgroup,
    container::{FILES, RootFs, UPPER, external},
    disk_usage::DiskUsage,
    files::{self, Plan, Shim},
    spec::Limits,
};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{
    Error, Provider, Resources, Suspension, container,
    guest::{Guest, ProtocolGuest},
    monitored,
    registry::Options,
};
use crate::config::{Docker, OciRuntime};

/// The file in a sandbox's directory that holds its [`Launch`].
const LAUNCH: &str = "launch.json";
/// The subdirectory of the state directory where volumes are mounted for the runtime. It is not
/// below a sandbox's directory, which is removed recursively.
const STAGING: &str = "staging";

/// The pod features that these containers support. They cannot share an IPC namespace, so a pod
/// runs one container at a time.
const FEATURES: &[Feature] = &[
    Feature::InitContainers,
    Feature::StartupProbes,
    Feature::ReadinessProbes,
    Feature::LivenessProbes,
    Feature::PostStart,
    Feature::PreStop,
    Feature::ActiveDeadline,
    Feature::TerminationMessage,
    Feature::EmptyDir,
    Feature::HostPath,
    Feature::ConfigMaps,
    Feature::Secrets,
    Feature::Projected,
    Feature::DownwardApi,
    Feature::ImageVolumes,
    Feature::PersistentVolumes,
    Feature::SubPath,
    Feature::FsGroup,
    Feature::Users,
    Feature::UserNames,
    Feature::Capabilities,
    Feature::ReadOnlyRoot,
    Feature::NoNewPrivileges,
    Feature::Seccomp,
    Feature::Hostname,
    Feature::HostAliases,
    Feature::Dns,
    Feature::UpstreamProxy,
    Feature::FieldVariables,
    Feature::ResourceVariables,
    Feature::PullPolicy,
    Feature::Stdin,
    Feature::Tty,
    Feature::Stop,
    Feature::StopSignal,
    Feature::PullSecrets,
    Feature::HostPorts,
    Feature::Egress,
    Feature::EgressDeny,
    Feature::NetworkUpdate,
    Feature::Resize,
];

/// The runtime that creates the containers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Engine {
    Docker(Docker),
    Oci(OciRuntime),
}

/// The shim's inputs, in addition to the plan.
#[derive(Serialize, Deserialize)]
struct Launch {
    engine: Engine,
    root: RootFs,
    /// The path of the `boss-guest` binary.
    agent: PathBuf,
    staging: PathBuf,
    /// The cgroups that a native container would have. The runtime creates its own beside them.
    #[serde(default)]
    cgroups: Vec<cgroup::Cgroup>,
}

/// A provider that is backed by an external runtime.
pub(super) struct External {
    engine: Engine,
    helper: PathBuf,
    state_dir: PathBuf,
}

impl External {
    pub(super) fn new(engine: Engine, options: &Options) -> Self {
        Self { engine, helper: options.program.clone(), state_dir: options.state_dir.clone() }
    }

    /// Locates the engine's binary or socket, and the guest agent. The error names what is missing.
    fn locate(&self) -> Result<(Engine, PathBuf), Error> {
        let missing = |message: String| Error::sandbox(Reason::ProviderUnavailable, message);
        let engine = match &self.engine {
            Engine::Docker(docker) if docker.socket.exists() => self.engine.clone(),
            Engine::Docker(Docker { socket }) => {
                let hint = "start Docker, or correct providers.docker.socket";
                return Err(missing(format!("socket {} not found: {hint}", socket.display())));
            }
            Engine::Oci(runtime) => {
                let path = env::var_os("PATH").unwrap_or_default();
                let mut candidates = env::split_paths(&path).map(|dir| dir.join(&runtime.program));
                let program =
                    candidates.find(|candidate| candidate.is_absolute() && candidate.is_file());
                let program = program.ok_or_else(|| {
                    let name = runtime.program.display();
                    missing(format!("{name} was not found: install it, or set the provider's program in node.toml"))
                })?;
                Engine::Oci(OciRuntime { program, ..runtime.clone() })
            }
        };
        if !rustix::process::geteuid().is_root() {
            return Err(missing(format!(
                "provider {} needs an agent that runs as root",
                self.name()
            )));
        }
        let node_binary = fs::read_link(&self.helper).unwrap_or_else(|_| self.helper.clone());
        let agent = node_binary.with_file_name(boss_guest::PROGRAM);
        if !agent.is_file() {
            return Err(missing(format!(
                "{} is missing: install it beside boss-node",
                agent.display()
            )));
        }
        Ok((engine, agent))
    }

    fn staging(&self, id: &SandboxId) -> PathBuf {
        self.state_dir.join(STAGING).join(id.to_string())
    }

    async fn complete_plan(
        &self,
        mut plan: Plan,
        dir: &Path,
        resources: &Resources,
    ) -> Result<Plan, Error> {
        let (engine, agent) = self.locate()?;
        let mut root = container::root_fs(&plan.spec, dir, resources)?;
        // Docker applies its own profile, and gVisor runs no program on the host's kernel.
        if matches!(&engine, Engine::Oci(runtime) if !runtime.is_gvisor) {
            root.has_apparmor_profile = container::apparmor::prepare(&plan.spec).await;
        }
        // The runtime creates the container's cgroups, and the shim then records them in the
        // plan.
        let cgroups = std::mem::take(&mut plan.cgroups);
        let launch = Launch { engine, root, agent, staging: self.staging(&plan.spec.id), cgroups };
        files::write_without_sync(dir, LAUNCH, &launch).map_err(|error| {
            Error::sandbox(Reason::CreateFailed, format!("cannot write {LAUNCH}: {error}"))
        })?;
        let args = vec![shim::COMMAND.to_owned(), dir.display().to_string()];
        plan.set_shim(Shim { program: self.helper.clone(), args, user: String::new() });
        Ok(plan)
    }
}

impl Provider for External {
    fn name(&self) -> &str {
        match &self.engine {
            Engine::Docker(_) => "docker",
            Engine::Oci(runtime) => &runtime.name,
        }
    }

    fn class(&self) -> SandboxClass {
        SandboxClass::Container
    }

    fn capabilities(&self) -> BoxFuture<'_, v1::Provider> {
        let (isolation, extra_features): (_, &[Feature]) = match &self.engine {
            Engine::Docker(_) => (Isolation::Namespaced, &[]),
            Engine::Oci(runtime) => (
                runtime.isolation(),
                &[
                    Feature::KeepFiles,
                    Feature::RestartLimit,
                    Feature::StartPeriod,
                    Feature::Snapshots,
                    Feature::Builds,
                    Feature::Credentials,
                ],
            ),
        };
        let modes = [NetworkMode::None, NetworkMode::Host, NetworkMode::Nat];
        Box::pin(async move {
            v1::Provider {
                artifact_types: vec![ArtifactType::ContainerImage.to_string()],
                network_modes: modes.iter().map(ToString::to_string).collect(),
                isolation_levels: vec![isolation.to_string()],
                features: FEATURES.iter().chain(extra_features).map(ToString::to_string).collect(),
                unsupported: vec![Feature::StoppedFiles.to_string()],
                ..Default::default()
            }
        })
    }

    fn trial(&self, id: SandboxId, dir: &Path) -> Result<(Spec, Resources), Error> {
        self.locate()?;
        container::trial_sandbox(id, dir)
    }

    fn prepare<'a>(
        &'a self,
        plan: Plan,
        dir: &'a Path,
        resources: &'a Resources,
    ) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(self.complete_plan(plan, dir, resources))
    }

    fn cgroup_limits(&self, dir: &Path, limits: Limits) -> io::Result<Limits> {
        let launch: Launch = files::read(dir, LAUNCH)?.ok_or(io::ErrorKind::NotFound)?;
        let with_overhead = shim::CgroupLimits::from_limits(&limits, &launch.engine);
        Ok(Limits { memory_bytes_max: with_overhead.memory_bytes, ..limits })
    }

    fn guest(&self, dir: &Path) -> Arc<dyn Guest> {
        Arc::new(ProtocolGuest::new(dir.to_owned(), self.helper.clone()))
    }

    fn suspension(&self) -> Suspension<'_> {
        Suspension::Freezer
    }

    fn capture<'a>(
        &'a self,
        _plan: &'a Plan,
        dir: &'a Path,
        capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            match self.engine {
                Engine::Docker(_) => Err(Error::snapshots_unsupported(self.name())),
                Engine::Oci(_) => {
                    Ok(capture_target.add_layer(&dir.join(FILES).join(UPPER), None).await?)
                }
            }
        })
    }

    fn external_files(&self, dir: &Path) -> Option<PathBuf> {
        docker::Layer::read(dir)?.upper
    }

    fn writable_layer(&self, dir: &Path) -> Option<PathBuf> {
        Some(match self.engine {
            Engine::Docker(_) => dir.join(docker::LAYER_DIR),
            Engine::Oci(_) => dir.join(FILES).join(UPPER),
        })
    }

    fn disk_usage(&self, _plan: &Plan, dir: &Path) -> Option<u64> {
        let upper = match self.engine {
            Engine::Docker(_) => docker::Layer::read(dir)?.upper?,
            Engine::Oci(_) => dir.join(FILES).join(UPPER),
        };
        let mut usage = DiskUsage::default();
        usage.add_dir(&upper);
        Some(usage.bytes())
    }

    /// Uses the container's cgroups to verify that no process is left, so that no daemon is needed.
    /// Until the cgroups are recorded, the container runs only the guest agent, which exits with
    /// its shim.
    fn ensure_absent<'a>(
        &'a self,
        id: &'a SandboxId,
        dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let plan: Option<Plan> = files::read(dir, files::PLAN).unwrap_or_default();
            let groups = plan.map(|plan| plan.cgroups).unwrap_or_default();
            if groups.iter().all(|group| cgroup::members(&group.dir).is_empty()) {
                return Ok(());
            }
            monitored::kill_until_absent(id, None, &groups).await
        })
    }

    fn remove<'a>(&'a self, id: &'a SandboxId, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let remove_error =
                |error: io::Error| Error::sandbox(Reason::RemoveFailed, error.to_string());
            let launch: Option<Launch> = files::read(dir, LAUNCH).unwrap_or_default();
            // A shim that was killed during the start leaves these cgroups behind.
            for group in launch.iter().flat_map(|launch| &launch.cgroups) {
                let _ = cgroup::remove(group);
            }
            let removed = match launch.map(|launch| launch.engine) {
                Some(Engine::Docker(docker)) => {
                    docker::remove(&docker, id, dir, &self.state_dir).await
                }
                Some(Engine::Oci(runtime)) => oci::delete(&runtime, &name(id, dir), dir).await,
                None => Ok(()),
            };
            // The container is not running, so an unavailable runtime must not block the pod's
            // deletion.
            if let Err(error) = removed {
                tracing::warn!(sandbox = %id, %error, "the runtime failed to remove the container");
            }
            external::unstage(&self.staging(id)).map_err(remove_error)
        })
    }
}

/// The container's name in its runtime. It includes a hash of the directory, since nodes on one
/// machine may share a daemon and have trial sandboxes with the same id.
fn name(id: &SandboxId, dir: &Path) -> String {
    format!("boss-{id}-{}", short_hash(dir.as_os_str().as_encoded_bytes(), 4))
}

fn short_hash(bytes: &[u8], length: usize) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, bytes);
    hash.as_ref().iter().take(length).map(|byte| format!("{byte:02x}")).collect()
}
