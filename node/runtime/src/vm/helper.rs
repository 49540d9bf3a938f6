//! `boss-node vm`: helper processes for VM work that creates namespaces and forks, which the
//! agent's threads must not do. `prepare` boots the trial and warm guests and builds root file
//! systems, `download` fetches a disk image, and `follow` is the shim.

use std::{
    ffi::OsString,
    fs,
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{ExitCode, Stdio},
    thread,
};

use boss_guest::protocol::machine::{Configuration, Setting};
use boss_sandbox::{
    Workload,
    container::{Container, Mount, RootFs, UPPER, WORK, vm_support},
    files,
};
use boss_vm::{
    cache::Cache,
    control::Snapshot,
    disk,
    hardware::{Host, SavedGuest, Shape},
    prepare::{KernelModules, KvmAttempt, Settings, WarmMounts},
    shim::{self, Pod},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::AsyncWriteExt;

use super::download;

/// The first argument of `boss-node`.
pub const COMMAND: &str = "vm";
pub(super) const FOLLOW: &str = "follow";
const PREPARE: &str = "prepare";
pub(super) const DOWNLOAD: &str = "download";
/// The file in a sandbox's directory that holds a [`Machine`].
pub(super) const MACHINE: &str = "vm.json";
/// The root file system image, in a sandbox's directory and in each entry of the image cache.
pub(super) const EROFS: &str = "root.erofs";
/// The file in an image cache entry that lists the layer directories it was built from.
const LAYERS: &str = "layers.json";
/// The kind of the cache's entries for root file systems.
const ROOT_ENTRY: &str = "image";

/// The VM configuration that a shim reads in addition to the sandbox's plan.
#[derive(Serialize, Deserialize)]
pub(super) struct Machine {
    pub(super) plan: shim::Plan,
    pub(super) etc_files: Vec<(String, String)>,
    /// The paths that the image declares with `VOLUME`.
    pub(super) image_volumes: Vec<String>,
}

/// The input of `prepare`.
#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) settings: Settings,
    pub(super) trial: Shape,
    /// See [`Settings::host`].
    pub(super) kvm_attempt: Option<KvmAttempt>,
    /// Whether the guest loads kernel modules on demand.
    pub(super) exports_modules: bool,
    pub(super) warm: Option<Shape>,
    /// Whether the cache's disk has room for a new warm guest. Without one, the guest boots.
    pub(super) has_room: bool,
    /// Requests a warm guest of the shape `warm` with the image already mounted.
    pub(super) mounted: Option<WarmMounts>,
    /// The root file system. Its layers are packed into an [`EROFS`] image next to its `files`
    /// directory, unless the image already exists. The layers also populate its volumes.
    pub(super) root: Option<RootFs>,
    /// The image cache; `None` for layers that may change.
    pub(super) images: Option<PathBuf>,
}

/// The output of `prepare`.
#[derive(Serialize, Deserialize)]
pub(super) struct Prepared {
    pub(super) host: Host,
    pub(super) warm: Option<SavedGuest>,
    /// The warm guest of the image, with its own shape.
    pub(super) mounted: Option<(Shape, Snapshot)>,
    pub(super) modules: Option<KernelModules>,
}

/// Runs `job` in a helper process, which is killed if this future is dropped.
pub(super) async fn call<T: DeserializeOwned>(
    program: &Path,
    subcommand: &str,
    job: &(impl Serialize + Sync),
) -> io::Result<T> {
    let mut command = tokio::process::Command::new(program);
    command.args([COMMAND, subcommand]).env_clear().kill_on_drop(true);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(&serde_json::to_vec(job)?).await?;
    }
    let output = child.wait_with_output().await?;
    let response: Result<T, String> = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| Err(format!("boss-node vm {subcommand} exited ({})", output.status)));
    response.map_err(io::Error::other)
}

impl Job {
    pub(super) async fn run(&self, program: &Path) -> io::Result<Prepared> {
        call(program, PREPARE, self).await
    }

    /// Whether the job must pack the layers of its root file system.
    pub(super) fn packs_root(&self) -> bool {
        self.root.as_ref().is_some_and(|root| {
            let cache = self.images.as_ref().and_then(|images| Cache::open(images).ok());
            !root.files.with_file_name(EROFS).exists()
                && !cache.is_some_and(|cache| cache.contains(ROOT_ENTRY, &root_key(root)))
        })
    }

    async fn perform(self) -> io::Result<Prepared> {
        let host = self.settings.host(self.trial, self.kvm_attempt).await?;
        let modules =
            if self.exports_modules { Some(self.settings.modules(&host).await?) } else { None };
        if let Some(root) = &self.root {
            for name in [UPPER, WORK] {
                fs::create_dir_all(root.files.join(name))?;
                fs::set_permissions(root.files.join(name), fs::Permissions::from_mode(0o755))?;
            }
            self.build_root(root).await?;
            if root.mounts.iter().any(|mount| mount.populate) {
                on_thread(|| vm_support::populate_volumes(root))?;
            }
        }
        let is_available = |shape: &Shape| self.has_room || self.settings.has_warm(&host, *shape);
        let Some(shape) = self.warm.filter(is_available) else {
            return Ok(Prepared { host, warm: None, mounted: None, modules });
        };
        let warm = Some(self.settings.warm(&host, shape).await?);
        let mounted = match &self.mounted {
            // Ignore errors: the pod either starts without this warm guest, or reports the problem
            // when its own start fails.
            Some(mounted) => {
                let shape = shape.with_mapped_image(fs::metadata(&mounted.image)?.len());
                let guest = self.settings.warm_with_mounts(&host, shape, mounted).await;
                guest.ok().map(|guest| (shape, guest))
            }
            None => None,
        };
        Ok(Prepared { host, warm, mounted, modules })
    }

    async fn build_root(&self, root: &RootFs) -> io::Result<()> {
        let target = root.files.with_file_name(EROFS);
        let build = |erofs: &Path| {
            on_thread(|| {
                vm_support::mount_image(root)?;
                disk::create_erofs(&root.files, erofs)
            })
        };
        match &self.images {
            _ if target.exists() => Ok(()),
            None => {
                let staged = target.with_extension("new");
                build(&staged).and_then(|()| fs::rename(&staged, &target))
            }
            Some(images) => {
                let fill = async |dir: &Path| {
                    files::write(dir, LAYERS, &root.layers)?;
                    build(&dir.join(EROFS))
                };
                let entry = Cache::open(images)?.entry(ROOT_ENTRY, &root_key(root), fill).await?;
                fs::hard_link(entry.join(EROFS), target)
            }
        }
    }
}

fn root_key(root: &RootFs) -> String {
    format!("{} {:?}", root.image, root.layers)
}

/// Removes the root file systems of images that the node no longer has. Blocks.
pub(super) fn sweep_images(images: &Path) {
    let Some(Ok(cache)) = images.exists().then(|| Cache::open(images)) else { return };
    for entry in cache.entries() {
        let layers: Option<Vec<PathBuf>> = files::read(&entry, LAYERS).ok().flatten();
        if layers.is_none_or(|layers| !layers.iter().all(|layer| layer.exists())) {
            cache.remove(&entry);
        }
    }
}

/// Runs `boss-node vm`. The arguments are those after [`COMMAND`].
pub fn run(args: &mut dyn Iterator<Item = OsString>) -> ExitCode {
    let result =
        match (args.next().as_deref().and_then(|subcommand| subcommand.to_str()), args.next()) {
            (Some(PREPARE), None) => serve_job(Job::perform),
            (Some(DOWNLOAD), None) => serve_job(download::Job::perform),
            (Some(FOLLOW), Some(dir)) => Err(shim::run(dir.as_ref(), || read_plan(dir.as_ref()))),
            // The trial sandbox has nothing to do: the self-test ran while it was prepared.
            (None, _) => Ok(()),
            _ => Err(io::Error::other("this command is only for use by the agent")),
        };
    result.map_or_else(
        |error| {
            let _ = writeln!(io::stderr(), "boss-node {COMMAND}: {error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

/// The helper's side of [`call`]: reads a job from stdin and writes the result to stdout.
fn serve_job<J, T, F>(perform: fn(J) -> F) -> io::Result<()>
where
    J: DeserializeOwned,
    T: Serialize,
    F: Future<Output = io::Result<T>>,
{
    let job: J = serde_json::from_reader(io::stdin().lock())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let response = runtime.block_on(Box::pin(perform(job))).map_err(|error| error.to_string());
    // Do not wait for the runtime's threads, which may still be blocked in a DNS lookup.
    runtime.shutdown_background();
    io::stdout().write_all(&serde_json::to_vec(&response)?)
}

/// Locates a writable subPath mount within a writable mount of its whole volume, if there is one.
fn sub_path_of(mount: &Mount, container: &Container) -> Option<Setting> {
    let is_plain = |mount: &Mount| {
        !mount.read_only && container.tmpfs.iter().all(|tmpfs| tmpfs.target != mount.target)
    };
    let is_whole = |mount: &Mount| mount.sub_path.as_os_str().is_empty();
    let is_parent =
        |other: &Mount| other.source == mount.source && is_whole(other) && is_plain(other);
    let index = container.mounts.iter().position(is_parent)?;
    (is_plain(mount) && !is_whole(mount)).then(|| Setting {
        name: mount.target.to_string_lossy().into_owned(),
        value: format!("{index}/{}", mount.sub_path.display()),
    })
}

fn read_plan(dir: &Path) -> io::Result<(shim::Plan, Pod)> {
    let machine: Machine = files::read(dir, MACHINE)?.ok_or(io::ErrorKind::NotFound)?;
    let plan: files::Plan = files::read(dir, files::PLAN)?.ok_or(io::ErrorKind::NotFound)?;
    let Workload::Container(container) = &plan.spec.workload else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let settings = |pairs: &[(String, String)]| {
        pairs.iter().cloned().map(|(name, value)| Setting { name, value }).collect()
    };
    let limit = |name: &str, value: Option<u64>| {
        (name.to_owned(), value.map_or_else(|| "max".to_owned(), |value| value.to_string()))
    };
    let limits = &plan.spec.limits;
    let modules = match &machine.plan.guest {
        shim::Guest::Root(root) => root.modules.as_ref(),
        shim::Guest::DiskImage(_) => None,
    };
    let modules = modules.map(|modules| Mount {
        source: modules.dir.clone(),
        read_only: true,
        ..Mount::default()
    });
    let release = modules.as_ref().map(|_| machine.plan.host.kernel_version.clone());
    let tmpfs_targets = container.tmpfs.iter().map(|tmpfs| tmpfs.target.to_string_lossy());
    let configuration = Configuration {
        tmpfs_volumes: tmpfs_targets.map(String::from).collect(),
        modules_release: release.unwrap_or_default(),
        seed_and_clock: None,
        network: None,
        hostname: container.hostname.clone(),
        etc_files: settings(&machine.etc_files),
        volumes: container
            .mounts
            .iter()
            .map(|mount| mount.target.to_string_lossy().into_owned())
            .collect(),
        sub_paths: container
            .mounts
            .iter()
            .filter_map(|mount| sub_path_of(mount, container))
            .collect(),
        sysctls: settings(&container.sysctls),
        limits: settings(&[
            limit("memory.max", limits.memory_bytes_max),
            limit("pids.max", limits.tasks_max),
        ]),
        read_only_root: container.security.read_only_root,
        trusted_ca: container.trusted_ca.clone(),
        sudo_variables: container.sudo_variables.clone(),
        image_bundles: container.image_bundles.clone(),
        has_default_user: container.has_default_user,
        has_dockerenv: container.has_dockerenv,
        writable_paths: machine.image_volumes,
        capabilities: vm_support::capability_mask(&container.security)?,
        termination_message: container.termination_message.to_string_lossy().into_owned(),
    };
    let mounts = container.mounts.iter().chain(&modules);
    let volumes = mounts.map(vm_support::clone_volume_mount).collect::<Result<_, _>>()?;
    let termination_message = dir.join(files::TERMINATION_MESSAGE);
    let restore = plan.restore.clone();
    let before_thaw =
        Box::new(move || restore.map_or(Ok(()), |restore| restore.checkpoint.discard()));
    Ok((machine.plan, Pod { configuration, volumes, termination_message, before_thaw }))
}

/// Runs `work` on a temporary thread, because it leaves the thread in another mount namespace.
fn on_thread(work: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().map_err(|_| io::Error::other("a helper thread panicked"))?
    })
}
