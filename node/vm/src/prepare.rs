//! Shared preparation before sandboxes start: the trial boot and warm guests.

use std::{
    env,
    fs::{self, File},
    io,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use boss_base::{
    clock::{Clock, SystemClock},
    proc_stat::boot_id,
};
use boss_guest::protocol::machine::{Action, Configuration, Setting};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::{
    Context, PATH,
    cache::{self, Cache},
    control::Snapshot,
    disk,
    hardware::{Accelerator, Host, SavedGuest, Shape},
    kernel::{Kernel, modules},
    machine::{Agent, Machine, seed_and_clock},
    qemu::{Devices, Disk, Start},
    run_tool,
    tail::Tail,
};

const QEMU: &str = "qemu-system-x86_64";
/// The first QEMU version that can map a read-only file as a guest's memory.
const QEMU_MIN: [u32; 2] = [8, 2];
const TOOLS: [&str; 3] = ["mkfs.erofs", "mke2fs", "qemu-img"];
/// The timeout of the KVM trial. A guest boots in under a second with KVM, and hangs silently where
/// KVM opens but does not work.
const KVM_TRIAL_TIMEOUT: Duration = Duration::from_secs(8);
/// The maximum time for which a failed trial is cached.
const RETRY_SECONDS: u64 = 300;
const RESULT: &str = "result.json";
/// The packed writable disk, next to the files of an image's warm guest.
const PACKED_DISK: &str = "packed-disk";

/// The VM settings from the node's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The QEMU binary. If unset, the standard directories are searched.
    pub qemu: Option<PathBuf>,
    /// See [`Kernel::find`].
    pub kernel: Option<PathBuf>,
    /// The `boss-guest` binary.
    pub agent: PathBuf,
    /// The directory of the [`Cache`]. It holds no pod data, so all agents of a host may share it.
    pub cache: PathBuf,
    /// The accelerator. If unset, KVM is used if it works, and emulation otherwise.
    pub accelerator: Option<Accelerator>,
    /// How long a guest may take to boot or to respond.
    pub timeout: Duration,
}

/// The disks and files that the warm guest of an image has mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WarmMounts {
    /// The EROFS image. The guest's memory refers to offsets in this exact file.
    pub image: PathBuf,
    /// The size of the writable disk.
    pub disk_bytes: u64,
    /// The names of the files that each pod replaces in `/etc`.
    pub etc_files: Vec<String>,
    /// The path of the termination message file, or empty if a volume could be mounted over it.
    pub termination_message: String,
}

/// The modules that a guest can load on demand.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KernelModules {
    /// The cache entry that holds the modules.
    pub entry: PathBuf,
    /// The directory in it that the guest mounts.
    pub dir: PathBuf,
}

/// Identifies an attempt to use KVM after a fallback to emulation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvmAttempt {
    /// The agent's process ID.
    pub agent_pid: u32,
    /// The number of the attempt, which is 0 when the agent starts.
    pub number: u32,
}

impl KvmAttempt {
    /// A guest that hangs keeps a core busy until its timeout, so it is not booted again while the
    /// agent starts its first pods.
    fn is_worthwhile(self, kvm_timed_out: bool) -> bool {
        self.number > 0 || !kvm_timed_out
    }

    fn marker(self) -> String {
        format!("attempt-{}-{}", self.agent_pid, self.number)
    }
}

impl Settings {
    /// Finds QEMU and the kernel, or reports what is missing. Starts nothing.
    pub fn check(&self) -> io::Result<(PathBuf, Kernel)> {
        if !cfg!(target_arch = "x86_64") {
            return Err(io::Error::other("virtual machines run on x86-64 nodes only"));
        }
        if !rustix::process::geteuid().is_root() {
            return Err(io::Error::other("virtual machines need an agent that runs as root"));
        }
        let find = |name: &Path| {
            let found =
                env::split_paths(PATH).map(|dir| dir.join(name)).find(|path| path.is_file());
            let problem = format!(
                "{} is not installed: run `boss-vm-setup` or `make deps` as root",
                name.display()
            );
            fs::canonicalize(found.ok_or_else(|| io::Error::other(problem))?)
        };
        let qemu = find(self.qemu.as_deref().unwrap_or(Path::new(QEMU)))?;
        TOOLS.iter().try_for_each(|tool| find(Path::new(tool)).map(drop))?;
        if !self.agent.is_file() {
            let agent = self.agent.display();
            return Err(io::Error::other(format!(
                "{agent} is missing: install it beside boss-node"
            )));
        }
        Ok((qemu, Kernel::find(self.kernel.as_deref())?))
    }

    /// Detects this host's capabilities by booting and restoring a guest of this shape. The result
    /// is cached until the host reboots.
    /// After a fallback to emulation, KVM is tried again once for each new `attempt`.
    pub async fn host(&self, shape: Shape, attempt: Option<KvmAttempt>) -> io::Result<Host> {
        let (qemu, kernel) = self.check()?;
        let cache = Cache::open(&self.cache)?;
        // Entries are not synced to disk, so the key includes the boot ID.
        let key =
            boot_id() + &cache::fingerprint(&kernel.image)? + &cache::fingerprint(&self.agent)?;
        let boot = cache.entry("boot", &key, async |dir| kernel.unpack(&self.agent, dir)).await?;
        let key = format!("{} {:?}", host_key(&qemu, &boot)?, self.accelerator);
        let cache_success = async |dir: &Path| {
            attempt.iter().try_for_each(|attempt| fs::write(dir.join(attempt.marker()), ""))?;
            let period = SystemClock.unix_seconds() / RETRY_SECONDS;
            let try_once = async |dir: &Path| {
                let result = self.trial(&qemu, &kernel, &boot, shape).await;
                write_result(dir, &result.map_err(|error| error.to_string()))
            };
            let key = format!("{key} {period} {:?}", self.timeout);
            write_result(dir, &Ok(read(&cache.entry("trial", &key, try_once).await?)?))
        };
        let entry = cache.entry("host", &key, cache_success).await?;
        if let Some(attempt) = attempt.filter(|_| self.accelerator.is_none()) {
            // Both providers make the same attempt, and the second waits for the result of the
            // first.
            let lock = File::create(entry.join("lock"))?;
            flock(&lock, FlockOperation::LockExclusive)?;
            let cached = read(&entry)?;
            if cached.accelerator == Accelerator::Emulation
                && attempt.is_worthwhile(cached.kvm_timed_out)
                && File::create_new(entry.join(attempt.marker())).is_ok()
                && let Ok(host) = self.trial(&qemu, &kernel, &boot, shape).await
            {
                write_result(&entry, &Ok(host))?;
            }
        }
        read(&entry)
    }

    /// The modules of the guests' kernel, for a guest that loads them on demand.
    pub async fn modules(&self, host: &Host) -> io::Result<KernelModules> {
        let export = async |dir: &Path| Kernel::find(self.kernel.as_deref())?.export_modules(dir);
        let key = host.boot.to_string_lossy();
        let entry = Cache::open(&self.cache)?.entry("modules", &key, export).await?;
        Ok(KernelModules { dir: modules::export_dir(&entry, &host.kernel_version), entry })
    }

    /// Returns a warm guest whose kernel has booted and whose agent is waiting. It contains no
    /// image or pod data, so all pods can share it.
    pub async fn warm(&self, host: &Host, shape: Shape) -> io::Result<SavedGuest> {
        self.warm_with_timeout(host, shape, self.timeout).await
    }

    /// Whether [`Self::warm`] would find its guest in the cache.
    #[must_use]
    pub fn has_warm(&self, host: &Host, shape: Shape) -> bool {
        let contains = |key: String| Ok(Cache::open(&self.cache)?.contains("warm", &key));
        warm_key(host, shape).and_then(contains).unwrap_or(false)
    }

    /// Returns a warm guest that has also mounted an image and an empty disk, and has read the
    /// image's common files. It contains no pod data.
    pub async fn warm_with_mounts(
        &self,
        host: &Host,
        shape: Shape,
        mounted: &WarmMounts,
    ) -> io::Result<Snapshot> {
        let WarmMounts { image, disk_bytes, etc_files, termination_message } = mounted;
        let qemu = host_key(&host.qemu, &host.boot)?;
        let identity = cache::fingerprint(image)?;
        let files = (etc_files, termination_message);
        let key =
            format!("{qemu} {} {shape:?} {identity} {disk_bytes} {files:?}", host.accelerator);
        let boot = async |dir: &Path| {
            let saved = SavedGuest::in_dir(dir);
            let writable = dir.join(disk::WRITABLE);
            disk::create_ext4(&writable, *disk_bytes)?;
            let disks = [image.as_path(), writable.as_path()];
            let (mut machine, mut agent, _volumes) =
                start(host, shape, self.timeout, Start::BootInto(&saved), Some(disks)).await?;
            let empty = |name: &String| Setting { name: name.clone(), value: String::new() };
            let configuration = Configuration {
                seed_and_clock: Some(seed_and_clock()?),
                etc_files: etc_files.iter().map(empty).collect(),
                termination_message: termination_message.clone(),
                ..Configuration::default()
            };
            let configure = Action::Configure(Box::new(configuration));
            for action in [configure, Action::Preload(()), Action::Sync(())] {
                machine
                    .guard()
                    .run("the guest was not set up", agent.request(Some(action)))
                    .await?;
            }
            machine.save_in_place(&saved).await?;
            disk::pack(&writable, &dir.join(PACKED_DISK))?;
            fs::remove_file(&writable)
        };
        let entry = Cache::open(&self.cache)?.entry("mounted", &key, boot).await?;
        Ok(Snapshot { saved: SavedGuest::in_dir(&entry), disk: entry.join(PACKED_DISK) })
    }

    async fn warm_with_timeout(
        &self,
        host: &Host,
        shape: Shape,
        timeout: Duration,
    ) -> io::Result<SavedGuest> {
        let key = warm_key(host, shape)?;
        let boot = async |dir: &Path| {
            let saved = SavedGuest::in_dir(dir);
            let (mut machine, _agent, _volumes) =
                start(host, shape, timeout, Start::BootInto(&saved), None).await?;
            machine.save_in_place(&saved).await
        };
        let cache = Cache::open(&self.cache)?;
        let entry = cache.entry("warm", &key, boot).await;
        cache.prune();
        Ok(SavedGuest::in_dir(&entry?))
    }

    async fn trial(
        &self,
        qemu: &Path,
        kernel: &Kernel,
        boot: &Path,
        shape: Shape,
    ) -> io::Result<Host> {
        let mut host = Host {
            qemu: qemu.to_owned(),
            qemu_version: qemu_version(qemu)?,
            q35_version: q35_version(qemu)?,
            accelerator: Accelerator::Kvm,
            kvm_problem: String::new(),
            kvm_timed_out: false,
            tsc_khz: tsc_khz().await,
            kernel_version: kernel.version.clone(),
            boot: boot.to_owned(),
            warm_start_us: 0,
        };
        let boot_under_kvm = async |timeout| {
            File::options().read(true).write(true).open("/dev/kvm").context("open /dev/kvm")?;
            self.warm_with_timeout(&host, shape, timeout).await.map(drop)
        };
        let kvm_problem = match self.accelerator {
            Some(Accelerator::Emulation) => {
                Some(io::Error::other("KVM is disabled in the configuration"))
            }
            Some(Accelerator::Kvm) => boot_under_kvm(self.timeout).await.map(|()| None)?,
            None => boot_under_kvm(KVM_TRIAL_TIMEOUT).await.err(),
        };
        if let Some(problem) = kvm_problem {
            (host.accelerator, host.kvm_problem) = (Accelerator::Emulation, problem.to_string());
            host.kvm_timed_out = problem.kind() == io::ErrorKind::TimedOut;
        }
        let saved = self.warm(&host, shape).await;
        let saved = saved.context(format_args!("use the kernel {}", kernel.image.display()))?;
        let started_at = SystemClock.monotonic();
        start(&host, shape, self.timeout, Start::Restore(&saved), None).await?;
        let elapsed = SystemClock.monotonic().saturating_sub(started_at);
        Ok(Host { warm_start_us: u32::try_from(elapsed.as_micros()).unwrap_or(u32::MAX), ..host })
    }
}

/// Starts a VM without a pod and has its agent load all drivers. Also returns the volumes port.
/// `disks` are the image and the writable disk.
async fn start(
    host: &Host,
    shape: Shape,
    timeout: Duration,
    start: Start<'_>,
    disks: Option<[&Path; 2]>,
) -> io::Result<(Machine, Agent, UnixStream)> {
    let (tail, output) = Tail::new()?;
    let (mut devices, ports) = Devices::unconnected(&output, true)?;
    if let Some([image, writable]) = disks {
        devices.read_only = Disk::Raw(File::open(image)?);
        devices.writable = Disk::Raw(File::options().read(true).write(true).open(writable)?);
        devices.image = Some(image.to_owned());
    }
    let mut machine = Machine::new(host, shape, timeout, devices, tail)?;
    machine.start(start).await?;
    let mut agent = Agent::connect(&machine, ports.agent).await?;
    let loading = agent.request(Some(Action::LoadDrivers(())));
    machine.guard().run("the guest did not boot", loading).await?;
    // Keep the port open. A guest saved with closed ports would first have to notice that they are
    // open.
    Ok((machine, agent, ports.volumes))
}

fn warm_key(host: &Host, shape: Shape) -> io::Result<String> {
    Ok(format!("{} {} {shape:?}", host_key(&host.qemu, &host.boot)?, host.accelerator))
}

fn host_key(qemu: &Path, boot: &Path) -> io::Result<String> {
    Ok(format!("{} {}", cache::fingerprint(qemu)?, boot.display()))
}

fn write_result(dir: &Path, result: &Result<Host, String>) -> io::Result<()> {
    let staged = dir.join(RESULT).with_extension("new");
    fs::write(&staged, serde_json::to_vec(result)?)?;
    fs::rename(staged, dir.join(RESULT))
}

fn read(entry: &Path) -> io::Result<Host> {
    serde_json::from_slice::<Result<Host, String>>(&fs::read(entry.join(RESULT))?)?
        .map_err(io::Error::other)
}

fn qemu_version(qemu: &Path) -> io::Result<String> {
    let output = run_tool(Command::new(qemu).arg("-version"))?;
    let output = String::from_utf8_lossy(&output);
    let version = output.split_ascii_whitespace().skip_while(|word| *word != "version").nth(1);
    let version = version.unwrap_or("of an unknown version");
    if version.split('.').map_while(|part| part.parse::<u32>().ok()).ge(QEMU_MIN) {
        Ok(version.to_owned())
    } else {
        Err(io::Error::other(format!(
            "QEMU {version} is older than 8.2: run `boss-vm-setup` or `make deps` as root"
        )))
    }
}

/// Reads the line `q35  Standard PC (Q35 + ICH9, 2009) (alias of pc-q35-10.0)` of QEMU's machine
/// types.
fn q35_version(qemu: &Path) -> io::Result<Option<String>> {
    let output = run_tool(Command::new(qemu).args(["-machine", "help"]))?;
    let output = String::from_utf8_lossy(&output);
    let line = output.lines().find(|line| line.starts_with("q35 "));
    let target = line.and_then(|line| line.split_once("(alias of ")?.1.split_once(')'));
    Ok(target.map(|(name, _)| name.to_owned()))
}

/// Measures the TSC frequency, which Linux reports only in its boot messages.
async fn tsc_khz() -> u64 {
    // Use the reading that was interrupted least.
    let sample = || {
        let read = |_| {
            let before = SystemClock.monotonic();
            let ticks = ticks();
            (SystemClock.monotonic().saturating_sub(before), before, ticks)
        };
        (0..8).map(read).min().map_or((Duration::ZERO, 0), |(_, time, ticks)| (time, ticks))
    };
    let (started_at, first) = sample();
    tokio::time::sleep(Duration::from_millis(50)).await;
    let (ended_at, last) = sample();
    let nanos = ended_at.saturating_sub(started_at).as_nanos().max(1);
    (u128::from(last.wrapping_sub(first)) * 1_000_000 / nanos) as u64
}

#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "the RDTSC intrinsic is unsafe")]
fn ticks() -> u64 {
    // SAFETY: every x86-64 CPU has RDTSC, and it accesses no memory.
    unsafe { std::arch::x86_64::_rdtsc() }
}

#[cfg(not(target_arch = "x86_64"))]
fn ticks() -> u64 {
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starting_agent_tries_kvm_again_unless_the_last_guest_hung() {
        let attempt = |number| KvmAttempt { agent_pid: 1, number };
        assert!(attempt(0).is_worthwhile(false));
        assert!(!attempt(0).is_worthwhile(true));
        assert!(attempt(1).is_worthwhile(true));
    }
}
