//! The container provider: each sandbox is a process with an image's files and its own namespaces.
//! The provider plans the root file system, and the monitor builds it.

pub(super) mod apparmor;
mod checkpoints;
mod criu;
mod gpus;
mod host_devices;
mod host_files;
mod ownership;
mod pod_checkpoints;
mod seccomp;
mod shared_objects;
mod trial;
mod user_ranges;

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
};

use boss_node_host::volumes::make_accessible;
use boss_node_images::Capture;
use boss_proto::{
    features::Feature,
    intent::{ArtifactType, Isolation, NetworkMode, Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Workload,
    cgroup::Freezer,
    checkpoint::{self, Checkpoint, Purpose},
    container::{self, FILES, RootFs, UPPER, WORK},
    copy::{self, Operation},
    disk_usage::DiskUsage,
    files::Plan,
};
use futures_util::future::BoxFuture;

use self::{criu::Criu, user_ranges::UserRanges};
use super::{
    Error, FrozenContainer, Provider, Resources,
    guest::{Guest, NamespaceGuest},
    registry::Options,
};
use crate::devices::Devices;

/// The provider's name.
pub const NAME: &str = "container";

/// The pod features that containers support.
const FEATURES: &[Feature] = &[
    Feature::Containers,
    Feature::InitContainers,
    Feature::Sidecars,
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
    Feature::Privileged,
    Feature::ReadOnlyRoot,
    Feature::NoNewPrivileges,
    Feature::Seccomp,
    Feature::LocalhostSeccomp,
    Feature::Sysctls,
    Feature::SharedProcesses,
    Feature::Hostname,
    Feature::HostAliases,
    Feature::Dns,
    Feature::Credentials,
    Feature::UpstreamProxy,
    Feature::FieldVariables,
    Feature::ResourceVariables,
    Feature::PullPolicy,
    Feature::Snapshots,
    Feature::Builds,
    Feature::Stdin,
    Feature::Tty,
    Feature::NoInit,
    Feature::Stop,
    Feature::StopSignal,
    Feature::KeepFiles,
    Feature::RestartLimit,
    Feature::StartPeriod,
    Feature::PullSecrets,
    Feature::UserNamespace,
    Feature::HostPorts,
    Feature::Egress,
    Feature::EgressDeny,
    Feature::NetworkUpdate,
    Feature::Resize,
    Feature::SharedNetwork,
    Feature::Devices,
    Feature::EphemeralContainers,
];
/// The features that a rootless agent lacks: in a user namespace it can neither mount the host's
/// `/proc` nor propagate mounts to the host.
const ROOT_FEATURES: &[Feature] =
    &[Feature::HostPid, Feature::MountPropagation, Feature::TmpfsOptions];

/// The container provider.
pub(super) struct ContainerProvider {
    helper: PathBuf,
    /// The uid ranges of pods with `hostUsers: false`.
    users: UserRanges,
    devices: Arc<Devices>,
    seccomp_dir: PathBuf,
    criu: Criu,
}

impl ContainerProvider {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            helper: options.program.clone(),
            users: UserRanges::default(),
            devices: Arc::clone(&options.devices),
            seccomp_dir: options.state_dir.join(seccomp::DIR),
            criu: Criu::new(options.providers.criu.clone()),
        }
    }

    fn root(&self, spec: &Spec, dir: &Path, resources: &Resources) -> Result<RootFs, Error> {
        let root = root_fs(spec, dir, resources)?;
        Ok(RootFs { users: self.allocate_users(spec)?, ..root })
    }

    /// Returns the host ID of the container's root, if it has its own user namespace.
    fn allocate_users(&self, spec: &Spec) -> Result<Option<u32>, Error> {
        // Without root, every container already has a user namespace and never the host's users.
        let has_user_namespace = matches!(&spec.workload, Workload::Container(container) if container.has_user_namespace)
            && rustix::process::geteuid().is_root();
        has_user_namespace.then(|| self.users.allocate(&spec.id)).transpose()
    }
}

/// Plans a container's root file system, and creates its directories and `/etc` files in `dir`.
pub(super) fn root_fs(spec: &Spec, dir: &Path, resources: &Resources) -> Result<RootFs, Error> {
    let (Workload::Container(container), Some(image)) = (&spec.workload, &resources.image) else {
        return Err(Error::sandbox(Reason::InvalidSpec, "a container needs an image"));
    };
    let files = dir.join(FILES);
    fs::create_dir_all(files.join(WORK)).map_err(create_error)?;
    let mut mounts =
        host_files::write(dir, container, &resources.etc_files).map_err(create_error)?;
    mounts.extend(container.mounts.iter().cloned());
    let user = match container.security.user_name.as_str() {
        "" => &image.config.user,
        name => name,
    };
    Ok(RootFs {
        image: image.digest.to_string(),
        layers: image.layers.clone(),
        files,
        user: user.to_owned(),
        mounts,
        volumes: image.config.volumes.iter().map(|path| Path::new("/").join(path)).collect(),
        network: resources.network.as_ref().map(|network| network.namespace.clone()),
        ..RootFs::default()
    })
}

/// Builds the trial container, whose image is generated in `dir`.
pub(super) fn trial_sandbox(id: SandboxId, dir: &Path) -> Result<(Spec, Resources), Error> {
    Ok((trial::spec(id), trial::resources(dir).map_err(create_error)?))
}

impl Provider for ContainerProvider {
    fn name(&self) -> &'static str {
        NAME
    }

    fn class(&self) -> SandboxClass {
        SandboxClass::Container
    }

    fn capabilities(&self) -> BoxFuture<'_, v1::Provider> {
        let modes = [NetworkMode::None, NetworkMode::Host, NetworkMode::Nat];
        let root_features = if rustix::process::geteuid().is_root() { ROOT_FEATURES } else { &[] };
        Box::pin(async move {
            v1::Provider {
                artifact_types: [ArtifactType::ContainerImage, ArtifactType::RootFsImage]
                    .map(|artifact_type| artifact_type.to_string())
                    .into(),
                network_modes: modes.iter().map(ToString::to_string).collect(),
                isolation_levels: vec![Isolation::Namespaced.to_string()],
                features: FEATURES.iter().chain(root_features).map(ToString::to_string).collect(),
                devices: self.devices.names(),
                reason: self.devices.problem().unwrap_or_default(),
                ..Default::default()
            }
        })
    }

    fn is_trial_due(&self) -> bool {
        self.devices.reload() || self.criu.is_new()
    }

    fn trial(&self, id: SandboxId, dir: &Path) -> Result<(Spec, Resources), Error> {
        trial_sandbox(id, dir)
    }

    fn prepare<'a>(
        &'a self,
        mut plan: Plan,
        dir: &'a Path,
        resources: &'a Resources,
    ) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(async move {
            seccomp::load(&self.seccomp_dir, &mut plan.spec)?;
            let mut root = self.root(&plan.spec, dir, resources)?;
            root.has_apparmor_profile = apparmor::prepare(&plan.spec).await;
            gpus::add(&self.devices, dir, &mut plan.spec, &mut root)?;
            host_devices::add(&plan.spec, &mut root)?;
            let restore = checkpoints::plan_restore(&self.criu, &plan.spec, dir, resources).await?;
            Ok(Plan { root: Some(root), restore, ..plan })
        })
    }

    fn adopt(&self, plan: &Plan) {
        if let Some(first) = plan.root.as_ref().and_then(|root| root.users) {
            self.users.adopt(&plan.spec.id, first);
        }
        if let Some(root) = &plan.root
            && let Some(dir) = root.files.parent()
        {
            self.devices.adopt(dir, &root.device_names);
        }
    }

    fn guest(&self, dir: &Path) -> Arc<dyn Guest> {
        Arc::new(NamespaceGuest::new(dir.to_owned(), self.helper.clone()))
    }

    fn suspension(&self) -> super::Suspension<'_> {
        super::Suspension::Freezer
    }

    fn writable_layer(&self, dir: &Path) -> Option<PathBuf> {
        Some(upper_dir(dir))
    }

    fn capture<'a>(
        &'a self,
        plan: &'a Plan,
        dir: &'a Path,
        capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let first_user = plan.root.as_ref().and_then(|root| root.users);
        Box::pin(async move { Ok(capture_target.add_layer(&upper_dir(dir), first_user).await?) })
    }

    fn capture_memory<'a>(
        &'a self,
        dir: &'a Path,
        freezer: Freezer,
        thaws: bool,
        capture_target: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let criu = checkpoints::require(&self.criu, Reason::CheckpointFailed).await?;
            let checkpoint = Checkpoint::at(dir.join(checkpoint::SNAPSHOT));
            let purpose = Purpose::Snapshot { thaws };
            let request = checkpoints::request(criu, checkpoint.clone(), freezer, purpose);
            checkpoints::save(dir, request).await?;
            checkpoints::store(checkpoint, capture_target).await
        })
    }

    fn can_hibernate(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.criu.program().await.is_some() })
    }

    fn hibernate<'a>(
        &'a self,
        dir: &'a Path,
        freezer: Option<Freezer>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let criu = checkpoints::require(&self.criu, Reason::CheckpointFailed).await?;
            let freezer = freezer.ok_or_else(|| Error::hibernation_unsupported(NAME))?;
            let checkpoint = Checkpoint::of_pod(dir);
            let purpose = Purpose::Hibernation;
            checkpoints::save(dir, checkpoints::request(criu, checkpoint, freezer, purpose)).await
        })
    }

    fn hibernate_pod(&self, containers: Vec<FrozenContainer>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let criu = checkpoints::require(&self.criu, Reason::CheckpointFailed).await?;
            pod_checkpoints::save(&criu, containers).await
        })
    }

    fn plan_import(&self, plan: &mut Plan) -> Result<(), Error> {
        plan.root = Some(RootFs { users: self.allocate_users(&plan.spec)?, ..RootFs::default() });
        Ok(())
    }

    fn import_layer<'a>(
        &'a self,
        plan: &'a Plan,
        layer: &'a Path,
        first_host_id: Option<u32>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let ranges = first_host_id.zip(plan.root.as_ref().and_then(|root| root.users));
        let layer = layer.to_owned();
        Box::pin(async move {
            let Some((from, to)) = ranges.filter(|(from, to)| from != to) else { return Ok(()) };
            let shifted =
                boss_base::tasks::spawn_blocking(move || ownership::shift(&layer, from, to));
            shifted.await.map_err(io::Error::other).flatten().map_err(create_error)
        })
    }

    fn disk_usage(&self, _plan: &Plan, dir: &Path) -> Option<u64> {
        let mut usage = DiskUsage::default();
        usage.add_dir(&upper_dir(dir));
        Some(usage.bytes())
    }

    fn ensure_absent<'a>(
        &'a self,
        _id: &'a SandboxId,
        _dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn remove<'a>(&'a self, id: &'a SandboxId, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            // Overlayfs leaves directories that only root can enter.
            make_accessible(&dir.join(FILES).join(WORK));
            if container::has_subordinate_ids() {
                // Ignore errors: if files are left, removing the directory reports it.
                let _ = remove_as_users(&self.helper, dir).await;
            }
            self.users.free(id);
            Ok(())
        })
    }
}

fn create_error(error: io::Error) -> Error {
    Error::sandbox(Reason::CreateFailed, format!("cannot create the container's files: {error}"))
}

/// Removes files that belong to the container's users, from inside its user namespace.
async fn remove_as_users(helper: &Path, dir: &Path) -> io::Result<()> {
    let mut command = tokio::process::Command::new(helper);
    command.args(copy::arguments(dir, Operation::Remove, FILES, None));
    command.env_clear().stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(Stdio::null()).status().await.map(drop)
}

/// The upper directory of the sandbox in `dir`, which holds what it has written.
fn upper_dir(dir: &Path) -> PathBuf {
    dir.join(FILES).join(UPPER)
}
