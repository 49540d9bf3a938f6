//! The providers `microvm` and `vm`: each sandbox is a QEMU virtual machine. This module plans the
//! VM; the shim in `boss_vm` runs it.

mod checkpoint;
mod compatibility;
mod disk_image;
mod download;
mod features;
pub mod helper;
mod kernel_image;
mod size;
mod snapshot;

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use boss_node_host::fsync;
use boss_node_host::pod_network;
use boss_node_images::{Capture, Digest, ImageGuard, Images, Progress, PullPolicy};
use boss_proto::{
    features::Feature,
    intent::{ArtifactType, Isolation, NetworkMode, Reason, SandboxClass},
    v1,
};
use boss_sandbox::{
    SandboxId, Spec, Workload,
    cgroup::Freezer,
    checkpoint::{Checkpoint, Restore},
    container::{Container, FILES, Network, RootFs, vm_support},
    files::{self, Plan, Shim},
    spec::Limits,
};
use boss_vm::{
    control::{self, Request},
    disk,
    hardware::{Accelerator, Host, MachineType, SavedGuest, Shape},
    prepare::{KvmAttempt, Settings, WarmMounts},
    shim::{self, Root},
};
use futures_util::future::BoxFuture;
use rustix::thread::CapabilitySet;
use tokio::sync::OnceCell;

use self::{
    download::{Downloads, ImageRequest},
    features::FEATURES,
    helper::{EROFS, Job, Machine, Prepared},
};
use super::{
    Error, Provider, Resources, Suspend, Suspension,
    guest::{Guest, ProtocolGuest},
    registry::Options,
};
use crate::config;

/// The subdirectory of a sandbox's directory that holds its writable disk.
const LAYER: &str = "disks";

/// The number of starts after which an image gets its own warm guest. Creating the guest costs a
/// boot and 100 MiB of disk, and breaks even after about this many starts.
const STARTS_FOR_DEDICATED_GUEST: u32 = 16;
/// The room that the two warm guests of one start may need.
const WARM_GUESTS_BYTES: u64 = 512 << 20;
const COUNTED_IMAGES_MAX: usize = 4_096;
/// A pod with any of these capabilities can use drivers that an ordinary boot does not load.
const DRIVER_CAPABILITIES: CapabilitySet =
    CapabilitySet::NET_ADMIN.union(CapabilitySet::SYS_ADMIN).union(CapabilitySet::SYS_MODULE);

/// The `microvm` or the `vm` provider.
pub(super) struct VmProvider {
    machine_type: MachineType,
    config: config::Vm,
    program: PathBuf,
    images: PathBuf,
    downloads: Downloads,
    store: Option<Images>,
    ledger: boss_node_host::disk::Ledger,
    /// The image with the kernel, if one is configured and has been pulled.
    kernel: OnceCell<ImageGuard>,
    /// The host capabilities that the latest self-test detected.
    host: Mutex<Option<Host>>,
    /// When the agent started, on the monotonic clock.
    created_at: Duration,
    /// The [`VmProvider::kvm_attempt`] of the latest trial.
    last_kvm_attempt: Mutex<KvmAttempt>,
    /// Start counts, by image digest.
    starts: Mutex<HashMap<String, u32>>,
}

impl VmProvider {
    pub(super) fn new(machine_type: MachineType, config: &config::Vm, options: &Options) -> Self {
        Self {
            machine_type,
            config: config.clone(),
            program: options.program.clone(),
            images: options.state_dir.join(super::converted::VM_IMAGES),
            downloads: Downloads {
                dir: options.state_dir.join(super::converted::VM_DISKS),
                program: options.program.clone(),
            },
            store: options.images.clone(),
            ledger: options.ledger(),
            kernel: OnceCell::new(),
            host: Mutex::default(),
            created_at: SystemClock.monotonic(),
            last_kvm_attempt: Mutex::default(),
            starts: Mutex::default(),
        }
    }

    fn settings(&self) -> Settings {
        let program = fs::read_link(&self.program).unwrap_or_else(|_| self.program.clone());
        // The kernel and its modules are in one layer.
        let pulled = self.kernel.get().and_then(|image| {
            image
                .layers
                .iter()
                .rfind(|layer| layer.join("boot").is_dir())
                .or(image.layers.last())
                .cloned()
        });
        Settings {
            qemu: self.config.qemu.clone(),
            kernel: pulled.or_else(|| self.config.kernel.clone()),
            agent: program.with_file_name(boss_guest::PROGRAM),
            cache: self.config.cache_dir.clone(),
            accelerator: self.config.accelerator,
            timeout: self.config.timeout,
        }
    }

    fn shape(
        &self,
        machine_type: MachineType,
        limits: &Limits,
        tmpfs_bytes: u64,
        has_agent: bool,
    ) -> Shape {
        let memory = rustix::system::sysinfo();
        let node = size::Node {
            cpus: thread::available_parallelism().map_or(1, |count| count.get() as u32),
            memory_mib: (memory.totalram * u64::from(memory.mem_unit)) >> 20,
            default_memory_mib: self.config.memory_mib,
        };
        size::shape(machine_type, limits, tmpfs_bytes, has_agent, node)
    }

    /// Returns a job that only tests the host. Both providers share that test.
    async fn base_job(&self) -> Result<Job, Error> {
        if let Some((name, store)) = self.config.kernel_image.as_ref().zip(self.store.as_ref()) {
            let progress = Progress::default();
            let pull = || store.ensure(name, PullPolicy::IfNotPresent, &[], &progress);
            self.kernel.get_or_try_init(pull).await.map_err(|error| {
                Error::sandbox(
                    Reason::CreateFailed,
                    format!("cannot pull the guest kernel {name}: {error}"),
                )
            })?;
        }
        let trial = self.shape(MachineType::Microvm, &Limits::default(), 0, true);
        Ok(Job {
            settings: self.settings(),
            trial,
            kvm_attempt: None,
            exports_modules: false,
            warm: None,
            has_room: false,
            mounted: None,
            root: None,
            images: None,
        })
    }

    /// Returns the ID of the current attempt to use KVM. The ID changes when the agent restarts,
    /// and then with exponential backoff (after 1, 3, 7, 15 minutes and so on), because an attempt
    /// takes seconds of CPU time where KVM does not work.
    fn kvm_attempt(&self) -> KvmAttempt {
        let minutes = SystemClock.monotonic().saturating_sub(self.created_at).as_secs() / 60;
        KvmAttempt { agent_pid: std::process::id(), number: (minutes + 1).ilog2() }
    }

    async fn prepare_trial(&self) -> Result<(), Error> {
        let attempt = self.kvm_attempt();
        let job = Job { kvm_attempt: Some(attempt), ..self.base_job().await? };
        let host = job.run(&self.program).await.map_err(create_failed)?.host;
        *self.last_kvm_attempt.lock().unwrap_or_else(PoisonError::into_inner) = attempt;
        *self.host.lock().unwrap_or_else(PoisonError::into_inner) = Some(host);
        self.sweep_images().await;
        Ok(())
    }

    /// Counts a start of the image, and returns whether it is started often enough for its own warm
    /// guest.
    fn is_started_often(&self, digest: String) -> bool {
        let mut starts = self.starts.lock().unwrap_or_else(PoisonError::into_inner);
        if starts.len() >= COUNTED_IMAGES_MAX {
            starts.clear();
        }
        let count = starts.entry(digest).or_default();
        *count = count.saturating_add(1);
        *count >= STARTS_FOR_DEDICATED_GUEST
    }

    async fn prepare_machine(
        &self,
        spec: &Spec,
        container: &Container,
        dir: &Path,
        resources: &Resources,
    ) -> Result<shim::Plan, Error> {
        let invalid_spec = |message| Err(Error::sandbox(Reason::InvalidSpec, message));
        let artifact = container.artifact.clone().unwrap_or_default();
        let mut node_path = Some(&artifact.path).filter(|path| !path.is_empty()).map(PathBuf::from);
        if container.network == Network::Host {
            return invalid_spec(
                "a virtual machine cannot use the node's network: use the mode nat",
            );
        }
        let has_agent = container.boot_disk.is_none();
        let disk_bytes = size::disk_bytes(&spec.limits, self.config.disk_gib);
        if node_path.is_none() && !has_agent && !artifact.uri.is_empty() {
            let request = ImageRequest {
                artifact: &artifact,
                namespace: &spec.namespace,
                bytes_max: disk_bytes,
                ledger: &self.ledger,
            };
            node_path = Some(self.downloads.link(request, resources, dir).await?);
        }
        if node_path.is_none() && resources.image.is_none() {
            return invalid_spec("a virtual machine needs an image, or spec.artifact.path");
        }
        let tmpfs_sizes = container.tmpfs.iter().filter_map(|tmpfs| tmpfs.bytes_max);
        let tmpfs_bytes = tmpfs_sizes.fold(0, u64::saturating_add);
        let mut shape = self.shape(self.machine_type, &spec.limits, tmpfs_bytes, has_agent);
        let mut job = self.base_job().await?;
        let (host, guest) = if has_agent {
            let hibernated = checkpoint::adopt(dir)?;
            let saved = match &hibernated {
                Some(hibernated) => {
                    shape = hibernated.shape;
                    None
                }
                None => snapshot::adopt(resources, dir, &spec.limits, &mut shape)?,
            };
            let is_new = saved.is_none() && hibernated.is_none();
            job.warm = (self.config.warm_starts && is_new).then_some(shape);
            job.has_room = self.ledger.has_room(&self.config.cache_dir, WARM_GUESTS_BYTES);
            job.images = node_path.is_none().then(|| self.images.clone());
            let image = resources.image.as_ref();
            if let Some(image) = image.filter(|_| is_new && node_path.is_none()) {
                self.link_lazy_root(&image.digest, dir).await.map_err(create_failed)?;
            }
            let is_frequent = job.images.is_some()
                && job.has_room
                // A later sandbox may take over a disk, and then cannot use that guest.
                && spec.id.attempt == 1
                && hibernated.is_none()
                && image.is_some_and(|image| self.is_started_often(image.digest.to_string()));
            job.mounted = is_frequent.then(|| WarmMounts {
                image: dir.join(EROFS),
                disk_bytes,
                etc_files: resources.etc_files.iter().map(|file| file.name.to_owned()).collect(),
                termination_message: Some(&container.termination_message)
                    .filter(|path| path.parent() == Some(Path::new("/dev")))
                    .map(|path| path.to_string_lossy().into_owned())
                    .unwrap_or_default(),
            });
            job.root = Some(RootFs {
                image: image.map(|image| image.digest.to_string()).unwrap_or_default(),
                layers: node_path.map_or_else(
                    || image.iter().flat_map(|image| image.layers.clone()).collect(),
                    |path| vec![path],
                ),
                files: dir.join(FILES),
                mounts: container.mounts.clone(),
                ..RootFs::default()
            });
            let capabilities = vm_support::capability_mask(&container.security);
            job.exports_modules =
                capabilities.is_ok_and(|bits| bits & DRIVER_CAPABILITIES.bits() != 0);
            let reserved = match image.filter(|_| job.packs_root()) {
                Some(image) => Some(self.ledger.reserve(dir, image.size_bytes).await),
                None => None,
            };
            let reserved = reserved.transpose().map_err(create_failed)?;
            let Prepared { mut host, mut warm, mounted, modules } =
                job.run(&self.program).await.map_err(create_failed)?;
            drop(reserved);
            let mounted = mounted.map(|(own_shape, guest)| {
                warm.take_if(|_| own_shape != shape);
                shape = own_shape;
                guest
            });
            // The snapshot may be from before KVM worked on this node.
            let emulated = Host { accelerator: Accelerator::Emulation, ..host.clone() };
            let may_emulate = self.config.accelerator.is_none() && !container.needs_kvm;
            let was_emulated = saved.is_some_and(|saved| snapshot::check(saved, &emulated).is_ok())
                || hibernated.as_ref().is_some_and(|saved| saved.check(&emulated).is_ok());
            if may_emulate && was_emulated {
                host = emulated;
            }
            hibernated.iter().try_for_each(|saved| saved.check(&host))?;
            let checkpoint = hibernated.map(|_| SavedGuest::in_dir(Checkpoint::of_pod(dir).dir()));
            let checked = saved.map(|saved| snapshot::check(saved, &host));
            let snapshot =
                checked.map(|result| result.map_err(|error| error.to_string())).or(mounted.map(Ok));
            (
                host,
                shim::Guest::Root(Root {
                    image: dir.join(EROFS),
                    disk_bytes,
                    warm,
                    snapshot,
                    modules,
                    checkpoint,
                }),
            )
        } else {
            let resolve = |path| disk_image::resolve(spec, container, path, resources, disk_bytes);
            let image = match container.boot_disk.as_ref().and_then(|disk| disk.kernel_args.clone())
            {
                Some(args) => {
                    let (kernel, disk) =
                        kernel_image::prepare(node_path, resources, dir, args).await?;
                    shim::DiskImage { kernel: Some(kernel), ..resolve(Some(disk))? }
                }
                None => resolve(node_path)?,
            };
            let host = job.run(&self.program).await.map_err(create_failed)?.host;
            (host, shim::Guest::DiskImage(image))
        };
        Ok(shim::Plan {
            host,
            shape,
            timeout: self.config.timeout,
            disk: writable_disk(dir),
            link: resources.network.as_ref().map(guest_link),
            guest,
        })
    }

    /// Gives the sandbox a root disk that is fetched on demand, if its image is loaded lazily.
    async fn link_lazy_root(&self, image: &Digest, dir: &Path) -> io::Result<()> {
        let Some(store) = &self.store else { return Ok(()) };
        let Some(disk) = store.merged_disk(image).await.map_err(io::Error::other)? else {
            return Ok(());
        };
        let _ = fs::remove_file(dir.join(EROFS));
        std::os::unix::fs::symlink(disk, dir.join(EROFS))
    }

    /// Makes the root disk a plain file, which a snapshot or a checkpoint can include.
    async fn complete_root(&self, dir: &Path) -> io::Result<()> {
        let Some(store) = &self.store else { return Ok(()) };
        store.copy_merged_disk(&dir.join(EROFS)).await.map_err(io::Error::other)
    }

    async fn sweep_images(&self) {
        let images = self.images.clone();
        let downloads = self.downloads.dir.clone();
        let sweep = move || {
            helper::sweep_images(&images);
            download::sweep(&downloads);
        };
        let _ = boss_base::tasks::spawn_blocking(sweep).await;
    }
}

impl Provider for VmProvider {
    fn name(&self) -> &str {
        self.class().as_str()
    }

    fn class(&self) -> SandboxClass {
        match self.machine_type {
            MachineType::Microvm => SandboxClass::Microvm,
            MachineType::Q35 => SandboxClass::Vm,
        }
    }

    fn capabilities(&self) -> BoxFuture<'_, v1::Provider> {
        let host = self.host.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let has_kvm = host.as_ref().is_some_and(|host| host.accelerator == Accelerator::Kvm);
        let levels =
            [Some(Isolation::KernelIsolated), has_kvm.then_some(Isolation::HardwareVirtualized)];
        let (artifacts, extra_features): (&[_], &[_]) = match self.machine_type {
            MachineType::Microvm => {
                (&[ArtifactType::ContainerImage], &[Feature::Snapshots, Feature::Builds])
            }
            // Snapshots are not supported: without the guest agent, a restored VM would keep the
            // address and random number generator state of the original.
            MachineType::Q35 => (
                &[
                    ArtifactType::ContainerImage,
                    ArtifactType::RootFsImage,
                    ArtifactType::DiskImage,
                    ArtifactType::KernelImage,
                ],
                &[],
            ),
        };
        let emulated = host.as_ref().filter(|_| !has_kvm);
        let features = FEATURES.iter().chain(extra_features).map(ToString::to_string);
        let report = v1::Provider {
            artifact_types: artifacts.iter().map(ToString::to_string).collect(),
            network_modes: [NetworkMode::None, NetworkMode::Nat]
                .map(|mode| mode.to_string())
                .into(),
            isolation_levels: levels.iter().flatten().map(ToString::to_string).collect(),
            features: features.chain(host.iter().flat_map(compatibility::properties)).collect(),
            // Copying files from a stopped VM is not supported, because the host never mounts a
            // disk that a guest has written to.
            unsupported: vec![Feature::StoppedFiles.to_string()],
            reason: emulated.map_or_else(String::new, |host| {
                format!("{}, without KVM: {}", host.accelerator, host.kvm_problem)
            }),
            start_latency_us: host.as_ref().map_or(0, |host| host.warm_start_us),
            ..Default::default()
        };
        Box::pin(async { report })
    }

    /// The trial VM boots while the trial sandbox is prepared. The result is cached until the host
    /// reboots, unless it is a fallback to emulation.
    fn trial(&self, id: SandboxId, _dir: &Path) -> Result<(Spec, Resources), Error> {
        if self.config.kernel_image.is_none() {
            self.settings().check().map_err(create_failed)?;
        }
        let program = self.program.to_string_lossy().into_owned();
        let spec = Spec { program, args: vec![helper::COMMAND.to_owned()], ..Spec::empty(id) };
        Ok((spec, Resources::default()))
    }

    fn is_trial_due(&self) -> bool {
        let host = self.host.lock().unwrap_or_else(PoisonError::into_inner);
        self.config.accelerator.is_none()
            && host.as_ref().is_some_and(|host| host.accelerator == Accelerator::Emulation)
            && *self.last_kvm_attempt.lock().unwrap_or_else(PoisonError::into_inner)
                != self.kvm_attempt()
    }

    fn prepare<'a>(
        &'a self,
        mut plan: Plan,
        dir: &'a Path,
        resources: &'a Resources,
    ) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(async move {
            let container = match &plan.spec.workload {
                Workload::Container(container) => container,
                Workload::Process
                    if Path::new(&plan.spec.program) == self.program
                        && plan.spec.args == [helper::COMMAND] =>
                {
                    return self.prepare_trial().await.map(|()| plan);
                }
                Workload::Process => {
                    let message = format!("provider {} needs an image", self.name());
                    return Err(Error::sandbox(Reason::InvalidSpec, message));
                }
            };
            let image =
                resources.image.as_ref().map(|image| image.config.clone()).unwrap_or_default();
            let user_name =
                Some(container.security.user_name.clone()).filter(|name| !name.is_empty());
            let machine = Machine {
                plan: self.prepare_machine(&plan.spec, container, dir, resources).await?,
                etc_files: resources
                    .etc_files
                    .iter()
                    .map(|file| (file.name.into(), file.content.clone()))
                    .collect(),
                image_volumes: image.volumes,
            };
            files::write_without_sync(dir, helper::MACHINE, &machine).map_err(create_failed)?;
            size::raise_cgroup_limits(&mut plan.cgroups, machine.plan.shape);
            if matches!(machine.plan.guest, shim::Guest::DiskImage(_)) {
                // Use the default stop signal, SIGTERM, which triggers the VM's ACPI power button.
                plan.spec.stop_signal.clear();
            }
            if matches!(&machine.plan.guest, shim::Guest::Root(root) if root.checkpoint.is_some()) {
                let checkpoint = Checkpoint::of_pod(dir);
                plan.restore = Some(Restore {
                    checkpoint,
                    is_copy: false,
                    criu: PathBuf::new(),
                    addresses: None,
                });
            }
            let args = [helper::COMMAND, helper::FOLLOW, &dir.to_string_lossy()].map(str::to_owned);
            let user = user_name.unwrap_or(image.user);
            plan.set_shim(Shim { program: self.program.clone(), args: args.into(), user });
            Ok(plan)
        })
    }

    fn guest(&self, dir: &Path) -> Arc<dyn Guest> {
        Arc::new(ProtocolGuest::new(dir.to_owned(), self.program.clone()))
    }

    /// Admission keeps the memory limit as it is.
    fn cgroup_limits(&self, dir: &Path, limits: Limits) -> io::Result<Limits> {
        let machine: Machine = files::read(dir, helper::MACHINE)?.ok_or(io::ErrorKind::NotFound)?;
        let cpus = machine.plan.shape.cpus;
        if self.shape(self.machine_type, &limits, 0, true).cpus > cpus {
            return Err(io::Error::other(format!(
                "its virtual machine has {cpus} vCPUs, and gets more only while the pod is stopped"
            )));
        }
        Ok(Limits { memory_bytes_max: None, ..limits })
    }

    fn suspension(&self) -> Suspension<'_> {
        Suspension::Custom(self)
    }

    fn capture<'a>(
        &'a self,
        _plan: &'a Plan,
        dir: &'a Path,
        destination: &'a mut Capture,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            match self.machine_type {
                MachineType::Microvm => {
                    self.complete_root(dir).await.map_err(create_failed)?;
                    snapshot::capture(dir, destination).await
                }
                MachineType::Q35 => Err(Error::snapshots_unsupported(self.name())),
            }
        })
    }

    fn can_hibernate(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn hibernate<'a>(
        &'a self,
        dir: &'a Path,
        _: Option<Freezer>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            let saved = async {
                self.complete_root(dir).await?;
                self.write_memory(dir).await?;
                checkpoint::save(dir).await
            };
            let failed =
                |error: io::Error| Error::sandbox(Reason::CheckpointFailed, error.to_string());
            saved.await.map(drop).map_err(failed)
        })
    }

    fn writable_layer(&self, dir: &Path) -> Option<PathBuf> {
        Some(dir.join(LAYER))
    }

    fn disk_usage(&self, _plan: &Plan, dir: &Path) -> Option<u64> {
        Some(disk::used_bytes(&writable_disk(dir)))
    }

    fn ensure_absent<'a>(
        &'a self,
        _id: &'a SandboxId,
        dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), Error>> {
        // A checkpoint has its own links to these files.
        let SavedGuest { memory, devices } = shim::suspended_guest(dir);
        let _ = (fs::remove_file(memory), fs::remove_file(devices));
        Box::pin(async { Ok(()) })
    }

    fn remove<'a>(
        &'a self,
        _id: &'a SandboxId,
        _dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            self.sweep_images().await;
            Ok(())
        })
    }
}

impl VmProvider {
    /// Suspends the guest to disk. QEMU cannot be stopped when the disk fills up.
    async fn write_memory(&self, dir: &Path) -> io::Result<()> {
        let machine: Option<helper::Machine> = boss_sandbox::files::read(dir, helper::MACHINE)?;
        let is_written = boss_vm::shim::suspended_guest(dir).memory.exists();
        let _reserved = match machine.filter(|_| !is_written) {
            Some(machine) => {
                Some(self.ledger.reserve(dir, machine.plan.shape.ram_mib() << 20).await?)
            }
            None => None,
        };
        control::send_request(dir, &Request::Suspend).await.map(drop)
    }
}

impl Suspend for VmProvider {
    fn suspend<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            self.complete_root(dir).await.map_err(suspend_failed)?;
            self.write_memory(dir).await.map_err(suspend_failed)?;
            // With a checkpoint, the guest survives a reboot. A resume does not wait for the disk.
            if let Ok(checkpoint) = checkpoint::save(dir).await {
                let synced = [dir.to_owned(), checkpoint.dir().to_owned()];
                let sync = move || synced.iter().try_for_each(|dir| fsync::sync_tree(dir));
                drop(boss_base::tasks::spawn_blocking(move || checkpoint.sync_with(sync)));
            }
            Ok(())
        })
    }

    fn resume<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            Checkpoint::of_pod(dir).discard().map_err(suspend_failed)?;
            control::send_request(dir, &Request::Resume).await.map_err(suspend_failed)
        })
    }
}

fn writable_disk(dir: &Path) -> PathBuf {
    dir.join(LAYER).join(disk::WRITABLE)
}

fn create_failed(error: io::Error) -> Error {
    Error::sandbox(Reason::CreateFailed, error.to_string())
}

fn suspend_failed(error: io::Error) -> Error {
    Error::sandbox(Reason::StopFailed, error.to_string())
}

/// The settings with which a virtual machine takes over the pod's link. The resolver is also the
/// gateway.
fn guest_link(network: &pod_network::Network) -> boss_vm::network::Link {
    boss_vm::network::Link {
        namespace: network.namespace.clone(),
        mac: network.addresses.mac(),
        gateway_mac: pod_network::Addresses::from_v4(network.resolver).mac(),
        v4: (network.addresses.v4, network.resolver),
        v6: (network.addresses.v6, pod_network::GATEWAY_V6),
    }
}
