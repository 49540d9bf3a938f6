//! Sets up the VM in which the agent is PID 1. [`init`] does the setup common to all pods, which is
//! part of every saved warm guest. [`handle`] does the rest.

mod blocked_locks;
mod clock;
mod drivers;
mod export;
mod image_volumes;
mod modprobe;
mod network;
mod preload;
mod root;
mod tmpfs;
mod volumes;

use std::{
    fmt::Display,
    fs::{self, File},
    io::{self, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    sync::{
        Mutex, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use boss_base::clock::{Clock, SystemClock};
use nix::libc;
use rustix::{
    mount::{MountFlags, mount, mount_remount},
    thread::{CapabilitySet, remove_capability_from_bounding_set},
    time::{ClockId, Timespec, clock_settime},
};

pub(super) use self::export::export_layer;
pub use self::modprobe::{MODPROBE, modprobe};
use self::{
    drivers::{Drivers, OptionalDrivers},
    root::MountedFiles,
    volumes::Volumes,
};
use crate::{
    default_user,
    protocol::machine::{AGENT_PORT, Action, Configuration, Request, Response, SeedAndClock},
    root_dir::RootDir,
};

/// The cgroup of all processes except the agent, which must stay responsive whatever they consume.
pub(super) const CGROUP: &str = "/sys/fs/cgroup/pod";
const RCU_EXPEDITED: &str = "/sys/kernel/rcu_expedited";
/// The maximum size of a termination message that the node stores.
const TERMINATION_MESSAGE_BYTES_MAX: usize = 4096;
/// The guest's default sysctls. The `net.*` values match a pod's network namespace. The `vm.*`
/// values limit the data lost by a killed VM to about two seconds of writes.
const SYSCTLS: [(&str, &str); 5] = [
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.ping_group_range", "0 2147483647"),
    ("vm.dirty_expire_centisecs", "100"),
    ("vm.dirty_writeback_centisecs", "100"),
    ("kernel.panic", "-1"),
];

/// The capability bounding set for child processes. All bits stay set unless the agent is the init
/// of a VM.
static CAPABILITIES: AtomicU64 = AtomicU64::new(u64::MAX);
/// Set only when the agent is the init of a VM.
static CONTROLS: OnceLock<ControlFiles> = OnceLock::new();
static STATE: Mutex<MachineState> = Mutex::new(MachineState {
    drivers: Drivers::NONE,
    has_link: false,
    disks: None,
    volumes: Volumes::NONE,
    files: MountedFiles::NONE,
    previous: None,
});

/// Kernel files that every start needs. They are opened before a warm guest is saved.
struct ControlFiles {
    /// The `cgroup.procs` of [`CGROUP`].
    join: File,
    /// The `cgroup.freeze` of the same cgroup.
    freeze: File,
    random: File,
}

struct MachineState {
    drivers: Drivers,
    /// Whether the driver of `eth0` is loaded and the link is configured.
    has_link: bool,
    /// The disks, until they are mounted.
    disks: Option<root::Disks>,
    volumes: Volumes,
    files: MountedFiles,
    /// The previous configuration of a restored VM. Only the differences are applied, because after
    /// a restore the emulator must retranslate all code that runs.
    previous: Option<Configuration>,
}

/// Mounts the kernel's file systems and loads the drivers that every pod needs. Returns the device of the agent's port.
pub(super) fn init() -> io::Result<PathBuf> {
    let restricted = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    for (kind, path, flags, options) in [
        ("devtmpfs", "/dev", MountFlags::NOSUID, c""),
        ("proc", "/proc", restricted, c""),
        ("sysfs", "/sys", restricted, c""),
        ("cgroup2", "/sys/fs/cgroup", restricted, c""),
        ("devpts", "/dev/pts", MountFlags::NOSUID, c"gid=5,mode=620,ptmxmode=666"),
        ("tmpfs", "/dev/shm", MountFlags::NOSUID | MountFlags::NODEV, c"mode=1777"),
        ("mqueue", "/dev/mqueue", restricted, c""),
    ] {
        fs::create_dir_all(path)?;
        mount(kind, path, kind, flags, options).context(format_args!("mount {path}"))?;
    }
    for (name, target) in [("fd", ""), ("stdin", "/0"), ("stdout", "/1"), ("stderr", "/2")] {
        std::os::unix::fs::symlink(format!("/proc/self/fd{target}"), Path::new("/dev").join(name))?;
    }
    // Drivers and cgroups wait for RCU grace periods. Expediting them is harmless because nothing
    // else runs yet.
    let _ = fs::write(RCU_EXPEDITED, "1");
    let drivers = Drivers::init()?;
    SYSCTLS.iter().try_for_each(|(name, value)| set_sysctl(name, value))?;
    network::init().context("set up the loopback interface")?;
    fs::write("/sys/fs/cgroup/cgroup.subtree_control", "+memory +pids")?;
    fs::create_dir(CGROUP)?;
    // Without this option (Linux 6.0 and later), each process that joins a cgroup waits for an RCU
    // grace period.
    let _ = mount_remount("/sys/fs/cgroup", restricted, "favordynmods");
    let _ = fs::write(RCU_EXPEDITED, "0");
    let _ = CONTROLS.set(ControlFiles {
        join: open_cgroup("cgroup.procs")?,
        freeze: open_cgroup("cgroup.freeze")?,
        random: File::open("/dev/urandom")?,
    });
    let mut state = STATE.lock().unwrap_or_else(PoisonError::into_inner);
    state.disks = Some(root::Disks::find()?);
    state.drivers = drivers;
    find_port(AGENT_PORT)
}

/// Handles one machine request. Blocks.
pub(super) fn handle(request: Request) -> io::Result<Response> {
    let Some(action) = request.action else {
        return Ok(Response { unix_millis: SystemClock.unix_millis(), ..Response::default() });
    };
    let mut state = STATE.lock().unwrap_or_else(PoisonError::into_inner);
    match action {
        Action::Configure(configuration) => state.configure(&configuration)?,
        Action::Freeze(()) => {
            set_frozen(true)?;
            rustix::fs::sync();
            volumes::pause(true);
        }
        Action::Thaw(seed_and_clock) => {
            reseed_and_set_clock(&seed_and_clock)?;
            thaw()?;
        }
        Action::Sync(()) => rustix::fs::sync(),
        Action::Preload(()) => preload::run(),
        Action::LoadDrivers(()) => state.load_drivers(OptionalDrivers::ALL)?,
        Action::AdjustClock(millis) => clock::adjust(millis).context("adjust the clock")?,
        Action::Finish(()) => return Ok(state.finish()),
    }
    Ok(Response::default())
}

/// Puts this process under the pod's limits and capabilities. Called between fork and exec.
pub(super) fn confine() -> io::Result<()> {
    if let Some(controls) = CONTROLS.get() {
        rustix::io::write(&controls.join, b"0")?;
    }
    let allowed = CAPABILITIES.load(Ordering::Relaxed);
    for bit in (0..u64::BITS).map(|number| 1 << number).filter(|bit| allowed & bit == 0) {
        match remove_capability_from_bounding_set(CapabilitySet::from_bits_retain(bit)) {
            // This is past the kernel's last capability.
            Err(rustix::io::Errno::INVAL) => break,
            removed => removed?,
        }
    }
    Ok(())
}

/// Returns the number of OOM kills since boot.
pub(super) fn oom_kills() -> u64 {
    super::counter("/proc/vmstat", "oom_kill").unwrap_or(0)
}

impl MachineState {
    fn configure(&mut self, desired: &Configuration) -> io::Result<()> {
        reseed_and_set_clock(&desired.seed_and_clock.clone().unwrap_or_default())?;
        self.load_drivers(OptionalDrivers::for_pod(desired))?;
        let is_restored = self.disks.is_none();
        self.disks.take().map(root::Disks::enter).transpose()?;
        let previous = self.previous.replace(desired.clone()).unwrap_or_default();
        if previous.read_only_root {
            root::set_read_only(false)?;
        }
        self.volumes.unmount();
        if desired.has_dockerenv && std::fs::symlink_metadata("/.dockerenv").is_err() {
            File::create_new("/.dockerenv").context("create /.dockerenv")?;
        }
        if desired.has_default_user && !previous.has_default_user {
            let root_dir = RootDir::new(File::open("/")?.into());
            default_user::add(&root_dir).context("add the user `user` to the image")?;
        }
        if (&desired.trusted_ca, &desired.sudo_variables)
            != (&previous.trusted_ca, &previous.sudo_variables)
        {
            let root_dir = RootDir::new(File::open("/")?.into());
            crate::trust::install(
                &root_dir,
                &desired.trusted_ca,
                &desired.sudo_variables,
                &desired.image_bundles,
            )
            .context("install the credential proxy's CA")?;
        }
        rustix::system::sethostname(desired.hostname.as_bytes()).context("set the host name")?;
        for file in desired.etc_files.iter().filter(|file| !previous.etc_files.contains(file)) {
            let path = ["/etc/", file.name.as_str()].concat();
            self.files.write(&path, 0o644, &file.value).context(format_args!("write {path}"))?;
        }
        network::configure(desired.network.as_ref(), previous.network.is_some())
            .context("set up the network")?;
        desired.sysctls.iter().try_for_each(|sysctl| set_sysctl(&sysctl.name, &sysctl.value))?;
        for limit in &desired.limits {
            let current = previous.limits.iter().find(|old| old.name == limit.name);
            if limit.value != current.map_or("max", |old| old.value.as_str()) {
                set_cgroup(&limit.name, &limit.value)?;
            }
        }
        image_volumes::mount(desired)?;
        if desired.read_only_root && !previous.read_only_root {
            desired.writable_paths.iter().try_for_each(|path| root::keep_writable(path))?;
        }
        self.volumes.mount(desired)?;
        export::configure(desired);
        if !desired.termination_message.is_empty() {
            let path = &desired.termination_message;
            self.files.write(path, 0o666, "").context(format_args!("mount {path}"))?;
        }
        if desired.read_only_root {
            root::set_read_only(true)?;
        }
        CAPABILITIES.store(desired.capabilities, Ordering::Relaxed);
        if is_restored { thaw() } else { Ok(()) }
    }

    fn load_drivers(&mut self, needs: OptionalDrivers) -> io::Result<()> {
        self.drivers.load(needs)?;
        if needs.network && !self.has_link {
            network::init_link();
            self.has_link = true;
        }
        Ok(())
    }

    fn finish(&self) -> Response {
        // Signaling process group 1 signals all processes except the caller.
        let _ = rustix::process::kill_process_group(
            rustix::process::Pid::INIT,
            rustix::process::Signal::KILL,
        );
        self.volumes.save_tmpfs();
        rustix::fs::sync();
        let path = self
            .previous
            .as_ref()
            .map_or("", |configuration| configuration.termination_message.as_str());
        let termination_message = self.files.read(path, TERMINATION_MESSAGE_BYTES_MAX);
        Response { termination_message, ..Response::default() }
    }
}

fn thaw() -> io::Result<()> {
    volumes::pause(false);
    set_frozen(false)
}

fn set_frozen(is_frozen: bool) -> io::Result<()> {
    let value = if is_frozen { b"1" } else { b"0" };
    (&controls()?.freeze).write_all(value).context("write cgroup.freeze")
}

fn controls() -> io::Result<&'static ControlFiles> {
    CONTROLS.get().ok_or_else(|| io::Error::other("the agent is not the init of a VM"))
}

fn reseed_and_set_clock(seed_and_clock: &SeedAndClock) -> io::Result<()> {
    reseed(&seed_and_clock.seed).context("seed the random number generator")?;
    let now = Timespec {
        tv_sec: (seed_and_clock.unix_millis / 1_000).cast_signed(),
        tv_nsec: (seed_and_clock.unix_millis % 1_000 * 1_000_000).cast_signed(),
    };
    clock_settime(ClockId::Realtime, now).context("set the clock")
}

/// Reseeds the kernel's RNG at once. A plain write to `/dev/urandom` would not change its output
/// for up to a minute.
#[expect(unsafe_code, reason = "no dependency wraps the ioctls of /dev/random")]
fn reseed(seed: &[u8]) -> io::Result<()> {
    const RNDADDENTROPY: libc::Ioctl = 0x4008_5203;
    const RNDRESEEDCRNG: libc::Ioctl = 0x5207;
    #[repr(C)]
    struct Entropy {
        bits: libc::c_int,
        length: libc::c_int,
        bytes: [u8; 32],
    }
    let bytes = seed.try_into().map_err(|_| io::ErrorKind::InvalidInput)?;
    let entropy = Entropy { bits: 256, length: 32, bytes };
    let fd = controls()?.random.as_raw_fd();
    // SAFETY: the kernel only reads `entropy`, whose `length` matches its buffer. The second call
    // takes no argument.
    let succeeded = unsafe {
        libc::ioctl(fd, RNDADDENTROPY, &raw const entropy) == 0
            && libc::ioctl(fd, RNDRESEEDCRNG, 0) == 0
    };
    if succeeded { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Waits for the virtio port called `name`. Ports appear and get their names some time after their
/// driver loads. The host enforces the timeout.
#[expect(clippy::disallowed_methods, reason = "without udev nothing announces a port's name")]
fn find_port(name: &str) -> io::Result<PathBuf> {
    loop {
        match find_device("/sys/class/virtio-ports", "name", name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                std::thread::sleep(std::time::Duration::from_millis(2));
            }
            found => return found,
        }
    }
}

/// Finds the device of a sysfs class whose `attribute` equals `value`.
fn find_device(class: &str, attribute: &str, value: &str) -> io::Result<PathBuf> {
    let has_value = |entry: &fs::DirEntry| {
        fs::read_to_string(entry.path().join(attribute)).is_ok_and(|text| text.trim_end() == value)
    };
    let found = fs::read_dir(class)?.flatten().find(has_value);
    let missing = || io::Error::new(io::ErrorKind::NotFound, format!("device {value} not found"));
    Ok(Path::new("/dev").join(found.ok_or_else(missing)?.file_name()))
}

fn set_sysctl(name: &str, value: &str) -> io::Result<()> {
    let path = if name.contains('/') { name.to_owned() } else { name.replace('.', "/") };
    fs::write(format!("/proc/sys/{path}"), value).context(format_args!("set the sysctl {name}"))
}

fn set_cgroup(name: &str, value: &str) -> io::Result<()> {
    let written = open_cgroup(name).and_then(|mut file| file.write_all(value.as_bytes()));
    written.context(format_args!("write {name}"))
}

fn open_cgroup(name: &str) -> io::Result<File> {
    File::options().write(true).open(Path::new(CGROUP).join(name))
}

/// Adds the failed operation to an I/O error, because users see only the message.
trait Context<T> {
    fn context(self, what: impl Display) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, component: impl Display) -> io::Result<T> {
        self.map_err(|error| {
            let error = error.into();
            io::Error::new(error.kind(), format!("cannot {component}: {error}"))
        })
    }
}
