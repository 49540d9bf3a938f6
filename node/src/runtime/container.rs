//! The container provider: each sandbox is a process with the files of an image and namespaces of its own. Says what a monitor
//! is to make of image and pod; the monitor makes it.

mod command;
mod kept_image;
mod surroundings;
mod trial;
mod user_ranges;

use std::{
    collections::BTreeMap,
    fs, io,
    net::IpAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Mutex, MutexGuard, PoisonError},
};

use boss_proto::{
    features::Feature,
    ids::Uid,
    intent::{ArtifactType, Isolation, NetworkMode, Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Workload,
    container::{self, Container, FILES, POD_ADDRESS, RootFs, UPPER, WORK},
    copy::{self, Operation},
    disk_usage::DiskUsage,
    files::Plan,
};
use futures_util::future::BoxFuture;

use self::user_ranges::UserRanges;
use crate::{
    artifacts::{self, Digest, Held, Image, ImageConfig, Images, Progress, PullPolicy, Reference},
    network::{Network, Networks, Wish},
    runtime::{
        Error, Fetch, Lack, Reached, Runtime,
        monitored::{Kind, Monitored, Settings},
    },
    volumes::open_up,
};

/// What containers honour of a pod.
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
    Feature::Sysctls,
    Feature::SharedProcesses,
    Feature::Hostname,
    Feature::HostAliases,
    Feature::Dns,
    Feature::FieldVariables,
    Feature::ResourceVariables,
    Feature::PullPolicy,
    Feature::Stdin,
    Feature::Tty,
    Feature::NoInit,
    Feature::Stop,
    Feature::StopSignal,
    Feature::PullSecrets,
    Feature::UserNamespace,
    Feature::HostPorts,
    Feature::Egress,
];

/// The provider.
pub type ContainerRuntime = Monitored<Containers>;

/// What is special about containers.
pub struct Containers {
    images: Images,
    /// The images of those that are here; nobody else keeps them from being removed.
    held: Mutex<BTreeMap<SandboxId, Held>>,
    /// Of images that were not here when they were wanted.
    pulls: Mutex<BTreeMap<SandboxId, Pull>>,
    /// Of those that are here.
    reached: Mutex<BTreeMap<SandboxId, Reached>>,
    /// Of containers whose users are nobody on the host.
    users: UserRanges,
    /// Of pods that want one of their own; none when there are none on this node.
    networks: Option<Networks>,
}

/// A pull for one container.
struct Pull {
    image: String,
    progress: Progress,
}

impl ContainerRuntime {
    /// A provider that keeps its sandboxes in `settings.root` and runs images of this store.
    #[must_use]
    pub fn new(settings: Settings, images: Images, networks: Option<Networks>) -> Self {
        let kind = Containers {
            images,
            held: Mutex::default(),
            pulls: Mutex::default(),
            reached: Mutex::default(),
            users: UserRanges::default(),
            networks,
        };
        Self::with(kind, settings)
    }

    /// Keeps the images of containers that an earlier agent has made. To be called before any image is removed.
    pub async fn hold_images(&self) -> Result<(), Error> {
        for id in self.list().await? {
            let root = self.plan_of(&id)?.and_then(|plan| plan.root);
            if let Some(first) = root.as_ref().and_then(|root| root.users) {
                self.kind().users.note(&id, first);
            }
            let digest = root.and_then(|root| root.image.parse().ok());
            if let Some(held) = digest.and_then(|digest| self.kind().images.hold(&digest)) {
                self.kind().held().insert(id, held);
            }
        }
        Ok(())
    }
}

impl Kind for Containers {
    const CLASS: SandboxClass = SandboxClass::Container;

    fn owns(dir: &Path) -> bool {
        dir.join(FILES).exists()
    }

    fn complete<'a>(&'a self, plan: Plan, dir: &'a Path) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(self.complete_now(plan, dir))
    }

    fn trial(&self, id: SandboxId) -> Spec {
        trial::spec(id)
    }

    fn disk_usage(&self, _plan: &Plan, dir: &Path) -> Option<u64> {
        let mut usage = DiskUsage::default();
        usage.add_folder(&upper(dir));
        Some(usage.bytes())
    }

    fn writable_layer(dir: &Path) -> Option<PathBuf> {
        Some(upper(dir)).filter(|upper| upper.exists())
    }

    fn has_files(dir: &Path) -> bool {
        upper(dir).exists()
    }

    fn ready(&self, dir: &Path, earlier: Option<&Path>) -> io::Result<()> {
        let taken = match earlier.map(upper) {
            Some(earlier) if !upper(dir).exists() => fs::rename(earlier, upper(dir)),
            _ => fs::create_dir_all(upper(dir)),
        };
        taken?;
        // The root of the container, which others than its root may enter.
        fs::set_permissions(upper(dir), fs::Permissions::from_mode(0o755))
    }

    fn removing(&self, dir: &Path) {
        // The kernel leaves folders that only root can look into.
        open_up(&dir.join(FILES).join(WORK));
        if container::has_ranges() {
            // What is left is found by the removal of the folder, which says so.
            let _ = remove_as_users(dir);
        }
    }

    fn removed(&self, id: &SandboxId, is_last: bool) {
        self.held().remove(id);
        self.pulls().remove(id);
        self.all_reached().remove(id);
        self.users.free(id);
        if is_last {
            self.settle(&id.pod_uid());
        }
    }

    fn settle(&self, pod: &Uid) {
        if let Some(networks) = &self.networks {
            networks.release(pod);
        }
    }

    fn leave<'a>(&'a self, pod: &'a Uid) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(networks) = &self.networks {
                networks.leave_services(pod).await;
            }
        })
    }

    fn address(&self, pod: &Uid) -> Option<IpAddr> {
        Some(self.networks.as_ref()?.addresses(pod)?.v4.into())
    }

    fn look_around(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Some(networks) = &self.networks {
                networks.probe().await;
            }
        })
    }

    fn fetch(&self, id: &SandboxId) -> Option<Fetch> {
        let pulls = self.pulls();
        let Pull { image, progress } = pulls.get(id)?;
        let seen = progress.look();
        Some(Fetch {
            image: image.clone(),
            bytes: seen.bytes,
            bytes_done: seen.bytes_done,
            took: progress.took(),
        })
    }

    fn image_id(&self, id: &SandboxId) -> Option<String> {
        self.held().get(id).map(|held| held.digest.to_string())
    }

    fn reached(&self, id: &SandboxId) -> Reached {
        self.all_reached().get(id).copied().unwrap_or_default()
    }

    fn offer(&self) -> v1::Provider {
        let obstacle = self.networks.as_ref().map(Networks::obstacle);
        let nat = (obstacle == Some(None)).then_some(NetworkMode::Nat);
        let reason = obstacle.flatten().map(|obstacle| format!("no network mode nat: {obstacle}"));
        v1::Provider {
            artifact_types: vec![ArtifactType::ContainerImage.to_string()],
            network_modes: [NetworkMode::None, NetworkMode::Host]
                .into_iter()
                .chain(nat)
                .map(|mode| mode.to_string())
                .collect(),
            reason: reason.unwrap_or_default(),
            isolation_levels: vec![Isolation::Namespaced.to_string()],
            features: FEATURES.iter().map(ToString::to_string).collect(),
            ..Default::default()
        }
    }
}

/// Files of users whom only the container's root may touch.
fn remove_as_users(dir: &Path) -> io::Result<()> {
    let mut command = std::process::Command::new("/proc/self/exe");
    command.args(copy::arguments(dir, Operation::Remove, FILES, None));
    command.env_clear().stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(Stdio::null()).status().map(drop)
}

/// What the sandbox in `dir` has written.
fn upper(dir: &Path) -> PathBuf {
    dir.join(FILES).join(UPPER)
}

/// Variables that hold the pod's address could not until now.
fn name_address(spec: &mut Spec, network: &Network) {
    for (_, value) in spec.env.iter_mut().filter(|(_, value)| value == POD_ADDRESS) {
        *value = network.addresses.v4.to_string();
    }
}

/// What a container needs to know of an image.
struct Found {
    digest: String,
    layers: Vec<PathBuf>,
    config: ImageConfig,
}

impl From<&Image> for Found {
    fn from(image: &Image) -> Self {
        Self {
            digest: image.digest.to_string(),
            layers: image.layers.clone(),
            config: image.config.clone(),
        }
    }
}

impl Containers {
    /// Also a name that is none is waited for, as Kubernetes does: nothing else of the pod may be wrong.
    async fn pull(
        &self,
        id: &SandboxId,
        container: &Container,
        kept: Option<Digest>,
    ) -> Result<Held, Error> {
        if let Some(held) = kept.as_ref().and_then(|digest| self.images.hold(digest)) {
            return Ok(held);
        }
        let failed = |error: artifacts::Error| {
            Error::NotYet(Lack {
                reason: Reason::ArtifactFetchFailed,
                waiting: error.reason(),
                message: error.to_string(),
            })
        };
        let name: Reference =
            container.image.parse().map_err(|problem| failed(artifacts::Error::from(problem)))?;
        let name = kept.map_or_else(|| name.clone(), |digest| name.at(digest));
        let policy = match &*container.image_pull_policy {
            "Always" => PullPolicy::Always,
            "IfNotPresent" => PullPolicy::IfNotPresent,
            "Never" => PullPolicy::Never,
            _ => PullPolicy::default_for(&name),
        };
        let progress = Progress::default();
        let pull = Pull { image: container.image.clone(), progress: progress.clone() };
        self.pulls().insert(id.clone(), pull);
        let held = self.images.ensure(&name, policy, &container.image_logins, &progress).await;
        if held.is_err() || progress.look().layers == 0 {
            self.pulls().remove(id);
        }
        held.map_err(|error| {
            let is_here = matches!(policy, PullPolicy::Always) && self.images.has(&name);
            let lack = failed(error);
            match lack {
                Error::NotYet(lack) if is_here => {
                    let hint =
                        "the node has an image of this name: imagePullPolicy IfNotPresent uses it";
                    Error::NotYet(Lack { message: format!("{}; {hint}", lack.message), ..lack })
                }
                lack => lack,
            }
        })
    }

    fn pulls(&self) -> MutexGuard<'_, BTreeMap<SandboxId, Pull>> {
        self.pulls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn all_reached(&self) -> MutexGuard<'_, BTreeMap<SandboxId, Reached>> {
        self.reached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn service_links(
        &self,
        spec: &Spec,
        container: &Container,
    ) -> Result<Vec<(String, String)>, Error> {
        let Some(networks) = self.networks.as_ref().filter(|_| container.service_links) else {
            return Ok(Vec::new());
        };
        networks.service_links(&spec.namespace).ok_or_else(|| {
            let message =
                "the node has not yet received the services, which enableServiceLinks needs";
            let reason = Reason::ConfigMissing;
            Error::NotYet(Lack {
                reason,
                waiting: "ContainerCreating",
                message: message.to_owned(),
            })
        })
    }

    fn has_nat(&self) -> bool {
        self.networks.as_ref().is_some_and(|networks| networks.obstacle().is_none())
    }

    async fn connect(&self, spec: &Spec, container: &Container) -> Result<Network, Error> {
        let wish = Wish::of(spec, container);
        let claimed = match &self.networks {
            Some(networks) => networks.claim(&spec.id.pod_uid(), wish).await,
            None => Err(io::Error::other("this node makes none")),
        };
        claimed.map_err(|error| {
            let message = format!("the pod has no network yet: {error}");
            let reason = Reason::NetworkUnavailable;
            Error::NotYet(Lack { reason, waiting: reason.as_str(), message })
        })
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<SandboxId, Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn complete_now(&self, mut plan: Plan, dir: &Path) -> Result<Plan, Error> {
        let Workload::Container(container) = &plan.spec.workload else {
            return Err(Error::sandbox(Reason::InvalidSpec, "this is no container"));
        };
        let files = dir.join(FILES);
        let failed = |error: io::Error| {
            let message = format!("cannot make the container's files: {error}");
            Error::sandbox(Reason::CreateFailed, message)
        };
        fs::create_dir_all(files.join(WORK)).map_err(failed)?;
        let image = match container.image.as_str() {
            trial::IMAGE => trial::image(dir).map_err(failed)?,
            _ => {
                let kept = kept_image::digest(dir, &plan.spec.container, &container.image);
                let held = self.pull(&plan.spec.id, container, kept).await?;
                let image = Found::from(&*held);
                self.held().insert(plan.spec.id.clone(), held);
                self.all_reached().entry(plan.spec.id.clone()).or_default().image_us =
                    self.images.now_us();
                image
            }
        };
        let links = self.service_links(&plan.spec, container)?;
        let is_nat = container.network == container::Network::Nat;
        let network = match container.network {
            container::Network::Nat => {
                let network = self.connect(&plan.spec, container).await?;
                self.all_reached().entry(plan.spec.id.clone()).or_default().network_us =
                    self.images.now_us();
                Some(network)
            }
            // A node without networks for pods has no DNS of the cluster either.
            container::Network::Host if container.with_services && self.has_nat() => {
                Some(self.connect(&plan.spec, container).await?)
            }
            container::Network::None | container::Network::Host => None,
        };
        let mut mounts =
            surroundings::write(dir, &plan.spec.namespace, container, network.as_ref())
                .map_err(failed)?;
        mounts.extend(container.mounts.iter().cloned());
        // An agent that is not root gives no container the host's users.
        let is_root = rustix::process::geteuid().is_root();
        let users = match container.own_users && is_root {
            true => Some(self.users.take(&plan.spec.id)?),
            false => None,
        };
        let named_user = container.security.user_name.clone();
        let network = network.filter(|_| is_nat);
        surroundings::name_host(&mut plan.spec);
        // The pod's own variables override them, and may refer to them.
        plan.spec.env.splice(..0, links);
        if let Some(network) = &network {
            name_address(&mut plan.spec, network);
        }
        command::complete(&mut plan.spec, &image.config)?;
        let user = if named_user.is_empty() { image.config.user } else { named_user };
        let volumes = image.config.volumes.iter().map(|path| Path::new("/").join(path)).collect();
        let layers = image.layers;
        let image = image.digest;
        let network = network.map(|network| network.namespace);
        plan.root = Some(RootFs { image, layers, files, user, users, mounts, volumes, network });
        // Everything in it is the image's user's, not ours.
        plan.user = None;
        Ok(plan)
    }
}
