//! Detects the host's cgroup layout (v1, v2 or both) and translates limits into cgroup settings.
//!
//! Joining a cgroup is expensive: a write to `cgroup.procs` takes a global lock that waits for an
//! RCU grace period (measured at about 18 ms per cgroup). A single thread that writes itself into
//! v1's `tasks` skips that lock (0.5 ms). Sandboxes therefore join only cgroups that enforce a
//! limit or account for CPU and memory, and join v1 cgroups through `tasks`.

mod capacity;
mod disk;
mod freezer;
mod memory;
mod parent;
mod processes;
mod reader;
mod resize;
mod unified;
mod usage;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::spec::Limits;
pub use capacity::CgroupCapacity;
pub use disk::is_physical_disk;
pub use freezer::Freezer;
pub use memory::MemoryUsage;
pub use parent::parent_for_runtime;
pub use processes::descendants_usage;
pub use reader::UsageReader;
pub use resize::resize;
pub use unified::SetupError;
pub use usage::{
    MemoryStats, UnbackedMemory, Usage, anonymous_bytes, cpu_time, peak_memory_bytes,
    unbacked_memory, usage,
};

/// A cgroup to create and join, with the settings to write first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cgroup {
    /// The cgroup's directory.
    pub dir: PathBuf,
    /// The file through which a process joins.
    pub join: String,
    /// The v2 controllers that the settings require.
    #[serde(default)]
    pub controllers: Vec<String>,
    /// File names and contents.
    pub settings: Vec<(String, String)>,
    /// The memory limit of its parent, which all sandboxes of the node share.
    #[serde(default)]
    pub parent_memory_max: Option<u64>,
}

impl Cgroup {
    /// Returns whether this cgroup has a memory limit, so that its processes can be OOM-killed on
    /// their own.
    #[must_use]
    pub fn limits_memory(&self) -> bool {
        self.parent_memory_max.is_some()
            || self.settings.iter().any(|(name, _)| name.starts_with("memory."))
    }

    /// Returns whether this is a v2 cgroup.
    #[must_use]
    pub fn is_unified(&self) -> bool {
        self.join == JOIN_V2
    }

    /// Returns the file through which a process can join now. Once a privileged container has
    /// enabled controllers in its v2 cgroup, only child cgroups accept processes. The container's
    /// own processes are then in the nearest non-empty one.
    pub(crate) fn join_file(&self) -> PathBuf {
        let enabled = || fs::read_to_string(self.dir.join("cgroup.subtree_control"));
        let has_subtree_control =
            self.is_unified() && enabled().is_ok_and(|controllers| !controllers.trim().is_empty());
        let occupied_child = has_subtree_control
            .then(|| subgroups(&self.dir).into_iter().find(|child| !members(child).is_empty()));
        occupied_child.flatten().as_ref().unwrap_or(&self.dir).join(&self.join)
    }

    /// Returns the name of the v1 hierarchy's directory, or an empty string on v2, which has a
    /// single hierarchy.
    pub(crate) fn hierarchy(&self) -> &str {
        let setting = self.settings.first().filter(|_| self.join == JOIN_V1);
        setting.and_then(|(name, _)| name.split_once('.')).map_or("", |(controller, _)| controller)
    }
}

/// A thread joins by writing 0 here, which avoids the lock that `cgroup.procs` takes.
const JOIN_V1: &str = "tasks";
/// v2 has no equivalent for a single thread.
const JOIN_V2: &str = "cgroup.procs";

/// A cgroup controller that can limit sandboxes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Controller {
    /// CPU time.
    Cpu,
    /// Memory.
    Memory,
    /// Number of tasks.
    Pids,
    /// Disk bandwidth. It is optional, since many hosts lack it.
    Io,
}

impl Controller {
    /// All controllers, in the order in which they are enabled on v2. Memory comes first because it
    /// is the only one that the kernel refuses to enable in a cgroup that has processes. The kernel
    /// accepts the others, after which no process can join the child cgroups.
    pub const ALL: [Controller; 4] =
        [Controller::Memory, Controller::Pids, Controller::Cpu, Controller::Io];

    /// Returns the kernel's name for the controller.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Controller::Cpu => "cpu",
            Controller::Memory => "memory",
            Controller::Pids => "pids",
            Controller::Io => "io",
        }
    }

    fn name_in_v1(self) -> &'static str {
        if self == Controller::Io { "blkio" } else { self.as_str() }
    }
}

/// The parent cgroups under which sandbox cgroups can be created on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Layout {
    /// One parent per v1 controller.
    v1: Vec<(Controller, PathBuf)>,
    /// The parent in the v1 hierarchy that counts CPU time, which may be that of the CPU controller.
    cpuacct: Option<PathBuf>,
    /// The parent on v2, with the controllers that work there.
    v2: Option<(PathBuf, Vec<Controller>)>,
    /// The reason that some controllers work in neither version.
    setup_error: Option<SetupError>,
    /// The disk whose bandwidth is limited, as `MAJOR:MINOR`.
    disk: Option<String>,
    /// The parent of the freezer cgroups.
    freezer: Option<Freezer>,
    /// The memory limit of all sandboxes together.
    memory_max: Option<u64>,
}

impl Layout {
    /// Detects the layout by creating a trial cgroup in each hierarchy, as a sibling of the future
    /// parent cgroup `name`.
    #[must_use]
    pub fn probe(name: &str) -> Self {
        let mounts = parse_mounts(&fs::read_to_string("/proc/self/mountinfo").unwrap_or_default());
        let own_cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let mut layout =
            Self { freezer: Freezer::probe(&mounts, &own_cgroups, name), ..Self::default() };
        for mount in mounts.iter().filter(|mount| mount.version == Version::V1) {
            layout.probe_v1(mount, &own_cgroups, name);
        }
        // Probe v2 last, and only for the controllers that v1 lacks.
        layout.probe_v2(mounts.iter().find(|mount| mount.version == Version::V2), name);
        if layout.has_required_controllers() {
            layout.setup_error = None;
        }
        layout
    }

    /// Applies bandwidth limits to the disk that holds this directory. Without this call they are
    /// not enforced.
    #[must_use]
    pub fn with_disk_of(self, dir: &Path) -> Self {
        Self { disk: disk::device_of(dir), ..self }
    }

    /// Returns the controllers that can limit sandboxes on this host.
    #[must_use]
    pub fn controllers(&self) -> Vec<Controller> {
        Controller::ALL.into_iter().filter(|controller| self.has(*controller)).collect()
    }

    /// Returns why some limits cannot be enforced and how to fix that, or `None` if all can.
    #[must_use]
    pub fn setup_error(&self) -> Option<&SetupError> {
        self.setup_error.as_ref()
    }

    fn has_required_controllers(&self) -> bool {
        Controller::ALL
            .into_iter()
            .all(|controller| controller == Controller::Io || self.has(controller))
    }

    fn has(&self, controller: Controller) -> bool {
        self.v1.iter().any(|(available, _)| *available == controller)
            || self.v2.as_ref().is_some_and(|(_, available)| available.contains(&controller))
    }

    /// Returns the cgroups that enforce `limits` on `sandbox` and account for its [`Usage`], as far
    /// as this host supports them.
    #[must_use]
    pub fn plan(&self, sandbox: &str, limits: &Limits) -> Vec<Cgroup> {
        let disk = self.disk.as_deref();
        let memory_parent = self.parent_of(Controller::Memory);
        let group = |parent: &Path, join: &str, settings| Cgroup {
            dir: parent.join(sandbox),
            join: join.into(),
            controllers: Vec::new(),
            settings,
            parent_memory_max: self.memory_max.filter(|_| memory_parent.as_deref() == Some(parent)),
        };
        let mut groups = Vec::new();
        for (controller, parent) in &self.v1 {
            let settings = v1_settings(*controller, limits, disk);
            if !settings.is_empty() || *controller == Controller::Memory {
                groups.push(group(parent, JOIN_V1, settings));
            }
        }
        if let Some(parent) = &self.cpuacct
            && groups.iter().all(|group| group.dir.parent() != Some(parent))
        {
            groups.push(group(parent, JOIN_V1, Vec::new()));
        }
        if let Some((parent, controllers)) = &self.v2 {
            // A v2 cgroup accounts for CPU time even without the CPU controller.
            let mut group = group(parent, JOIN_V2, Vec::new());
            for controller in controllers {
                let settings = v2_settings(*controller, limits, disk);
                // I/O accounting alone is not worth the time to join a cgroup.
                let counts_io = *controller == Controller::Io && !group.controllers.is_empty();
                if !settings.is_empty() || *controller == Controller::Memory || counts_io {
                    group.controllers.push(controller.as_str().to_owned());
                    group.settings.extend(settings);
                }
            }
            if !group.controllers.is_empty() {
                groups.push(group);
            }
        }
        groups
    }

    /// Like `plan`, for a sandbox that creates its own cgroups. On v2 it gets all controllers,
    /// whether or not it has limits.
    #[must_use]
    pub fn plan_delegated(&self, sandbox: &str, limits: &Limits) -> Vec<Cgroup> {
        let mut groups = self.plan(sandbox, limits);
        if let Some((parent, controllers)) = self.v2.as_ref().filter(|_| self.v1.is_empty()) {
            let settings = groups.pop().map(|group| group.settings).unwrap_or_default();
            let controllers =
                controllers.iter().map(|controller| controller.as_str().to_owned()).collect();
            groups.push(Cgroup {
                dir: parent.join(sandbox),
                join: JOIN_V2.into(),
                controllers,
                settings,
                parent_memory_max: self.memory_max.filter(|_| self.has(Controller::Memory)),
            });
        }
        groups
    }

    /// Returns the controllers that `limits` needs and that this host lacks.
    #[must_use]
    pub fn missing(&self, limits: &Limits) -> Vec<Controller> {
        let is_needed = |controller: &Controller| {
            v2_settings(*controller, limits, Some(""))
                != v2_settings(*controller, &Limits::default(), Some(""))
        };
        let is_available = |controller: Controller| {
            self.has(controller) && (controller != Controller::Io || self.disk.is_some())
        };
        Controller::ALL
            .into_iter()
            .filter(is_needed)
            .filter(|controller| !is_available(*controller))
            .collect()
    }

    fn probe_v1(&mut self, mount: &Mount, own_cgroups: &str, name: &str) {
        if mount.options.split(',').any(|option| option == "cpuacct") {
            let base = existing_base(mount, own_path(own_cgroups, "cpuacct"));
            self.cpuacct = try_create(&base.join(trial_name(name))).ok().map(|()| base.join(name));
        }
        for controller in Controller::ALL {
            if mount.options.split(',').any(|option| option == controller.name_in_v1()) {
                let base = existing_base(mount, own_path(own_cgroups, controller.name_in_v1()));
                match try_create(&base.join(trial_name(name))) {
                    Ok(()) => self.v1.push((controller, base.join(name))),
                    Err(error) => {
                        self.setup_error = Some(SetupError::new(&base, &"create cgroups", &error))
                    }
                }
            }
        }
    }

    fn probe_v2(&mut self, mount: Option<&Mount>, name: &str) {
        if self.has_required_controllers() {
            return;
        }
        let mut needed = Controller::ALL.to_vec();
        needed.retain(|controller| !self.has(*controller));
        let Some(Mount { point: top, .. }) = mount else {
            self.setup_error = self.setup_error.take().or(Some(SetupError::NotMounted));
            return;
        };
        let names: Vec<&str> = needed.iter().map(|controller| controller.as_str()).collect();
        let (usable, setup_error) = unified::open(top, &top.join(trial_name(name)), &names);
        needed.retain(|controller| usable.contains(&controller.as_str()));
        if !needed.is_empty() {
            self.v2 = Some((top.join(name), needed));
        }
        // Prefer the v1 error: a controller that is bound to v1 is unavailable on v2, whether or
        // not it works on v1.
        self.setup_error = self.setup_error.take().or(setup_error);
    }
}

/// Creates a cgroup, unless it exists, and writes its settings.
pub fn create(group: &Cgroup) -> io::Result<()> {
    let with_path = |path: &Path, error: io::Error| {
        io::Error::new(error.kind(), format!("{}: {error}", path.display()))
    };
    create_with_parent(&group.dir).map_err(|error| with_path(&group.dir, error))?;
    unified::enable_controllers(&group.dir, &group.controllers)?;
    parent::limit_memory(group);
    if group.limits_memory() {
        // The agent allows swapping later, unless Secrets could reach a disk.
        group.set_swap_limit(Some(0));
    }
    for (name, value) in &group.settings {
        let path = group.dir.join(name);
        // Swap accounting can be disabled at kernel build or boot time.
        if SWAP_LIMITS.contains(&&**name) && !path.exists() {
            continue;
        }
        fs::write(&path, value).map_err(|error| with_path(&path, error))?;
    }
    Ok(())
}

/// Creates a cgroup and its parent. Retries because the parent can be removed concurrently, along
/// with its last child.
fn create_with_parent(dir: &Path) -> io::Result<()> {
    const ATTEMPTS: usize = 10;
    let mut created = fs::create_dir_all(dir);
    for _ in 1..ATTEMPTS {
        match &created {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                created = fs::create_dir_all(dir)
            }
            _ => break,
        }
    }
    created
}

/// Returns the cgroups of a process in every mounted hierarchy.
pub fn for_process(pid: u32) -> io::Result<Vec<Cgroup>> {
    let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let group = |mount: Mount| {
        let (path, join) = match mount.version {
            Version::V1 => (
                mount
                    .options
                    .split(',')
                    .find_map(|controller| own_path(&memberships, controller))?,
                JOIN_V1,
            ),
            Version::V2 => (own_path(&memberships, "")?, JOIN_V2),
        };
        let dir = mount.point.join(path.trim_start_matches('/'));
        let group = Cgroup { dir, join: join.into(), ..Cgroup::default() };
        group.dir.exists().then_some(group)
    };
    let mounts = parse_mounts(&fs::read_to_string("/proc/self/mountinfo")?);
    Ok(mounts.into_iter().filter_map(group).collect())
}

/// Returns the processes in a cgroup, or nothing if it does not exist.
#[must_use]
pub fn members(dir: &Path) -> Vec<u32> {
    let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Returns the number of OOM kills in these cgroups since their creation.
#[must_use]
pub fn memory_kills(groups: &[Cgroup]) -> u64 {
    let files = groups
        .iter()
        .flat_map(|group| ["memory.oom_control", "memory.events"].map(|name| group.dir.join(name)));
    files.map(|file| count_kills(&fs::read_to_string(file).unwrap_or_default())).sum()
}

fn count_kills(text: &str) -> u64 {
    let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
    count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}

/// Removes an empty cgroup, if it exists. The parent is removed with its last child, so that a
/// cluster leaves nothing behind.
pub fn remove(group: &Cgroup) -> io::Result<()> {
    remove_dir(&group.dir)
}

fn remove_dir(dir: &Path) -> io::Result<()> {
    let removed = fs::remove_dir(dir).or_else(|error| match error.kind() {
        // A privileged container left child cgroups.
        io::ErrorKind::ResourceBusy => subgroups(dir)
            .iter()
            .rev()
            .map(PathBuf::as_path)
            .chain([dir])
            .try_for_each(fs::remove_dir),
        _ => Err(error),
    });
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    if let Some(parent) = dir.parent() {
        let _ = fs::remove_dir(parent);
    }
    Ok(())
}

/// Returns all descendants of a cgroup, breadth first.
fn subgroups(dir: &Path) -> Vec<PathBuf> {
    let children = |dir: &Path| {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect::<Vec<_>>()
    };
    let mut descendants = children(dir);
    let mut next = 0;
    while let Some(group) = descendants.get(next) {
        descendants.extend(children(group));
        next += 1;
    }
    descendants
}

fn v1_settings(
    controller: Controller,
    limits: &Limits,
    disk: Option<&str>,
) -> Vec<(String, String)> {
    let mut settings = Vec::new();
    match controller {
        Controller::Cpu => {
            if let Some(millis) = limits.cpu_millis_max {
                settings.push(("cpu.cfs_period_us".into(), CPU_PERIOD_US.to_string()));
                settings.push(("cpu.cfs_quota_us".into(), quota_us(millis).to_string()));
            }
            settings.push(("cpu.shares".into(), cpu_shares(limits).to_string()));
        }
        Controller::Memory => {
            if let Some(bytes) = limits.memory_bytes_max {
                settings.push(("memory.limit_in_bytes".into(), bytes.to_string()));
                // This limits the sum of memory and swap.
                settings.push((SWAP_LIMITS[0].into(), bytes.to_string()));
            }
        }
        Controller::Pids => {
            if let Some(tasks) = limits.tasks_max {
                settings.push(("pids.max".into(), tasks.to_string()));
            }
        }
        Controller::Io => {
            let Some(disk) = disk else { return settings };
            for (unit, limit) in io_limits(limits) {
                let file = |direction| format!("blkio.throttle.{direction}_{unit}_device");
                settings.extend(
                    ["read", "write"].map(|direction| (file(direction), format!("{disk} {limit}"))),
                );
            }
        }
    }
    settings
}

fn v2_settings(
    controller: Controller,
    limits: &Limits,
    disk: Option<&str>,
) -> Vec<(String, String)> {
    let mut settings = Vec::new();
    match controller {
        Controller::Cpu => {
            if let Some(millis) = limits.cpu_millis_max {
                settings.push(("cpu.max".into(), format!("{} {CPU_PERIOD_US}", quota_us(millis))));
            }
            let weight = (cpu_request(limits) / 10).clamp(1, 10_000);
            settings.push(("cpu.weight".into(), weight.to_string()));
        }
        Controller::Memory => {
            if let Some(bytes) = limits.memory_bytes_max {
                settings.push(("memory.max".into(), bytes.to_string()));
                settings.push((SWAP_LIMITS[1].into(), "0".into()));
            }
        }
        Controller::Pids => {
            if let Some(tasks) = limits.tasks_max {
                settings.push(("pids.max".into(), tasks.to_string()));
            }
        }
        Controller::Io => {
            let Some(disk) = disk else { return settings };
            let line = |(unit, limit)| format!("{disk} r{unit}={limit} w{unit}={limit}");
            settings.extend(io_limits(limits).map(|speed| ("io.max".into(), line(speed))));
        }
    }
    settings
}

/// As in Kubernetes, a missing request equals the limit, and a sandbox with neither gets the lowest
/// weight. The kernel's default weight would be that of a whole core.
fn cpu_request(limits: &Limits) -> u64 {
    limits.cpu_millis_requested.or(limits.cpu_millis_max).unwrap_or(0)
}

/// The CPU weight of a sandbox in the unit of cgroup v1, which OCI runtimes also use.
#[must_use]
pub fn cpu_shares(limits: &Limits) -> u64 {
    (cpu_request(limits).saturating_mul(1024) / 1000).clamp(2, 262_144)
}

/// Returns the disk bandwidth limits, each with the kernel's name for its unit.
fn io_limits(limits: &Limits) -> impl Iterator<Item = (&'static str, u64)> {
    let bytes = limits.disk_bytes_per_second_max.map(|limit| ("bps", limit));
    let operations = limits.disk_operations_per_second_max.map(|limit| ("iops", limit.into()));
    bytes.into_iter().chain(operations)
}

/// The CFS period, in microseconds.
pub const CPU_PERIOD_US: u64 = 100_000;
/// Without these settings, a sandbox at its memory limit uses the host's swap and slows down all
/// others.
const SWAP_LIMITS: [&str; 2] = ["memory.memsw.limit_in_bytes", "memory.swap.max"];

/// Converts a CPU limit to a CFS quota. The kernel refuses quotas below a millisecond.
#[must_use]
pub fn quota_us(millis: u64) -> u64 {
    (millis.saturating_mul(CPU_PERIOD_US) / 1000).max(1_000)
}

/// Returns the name of the trial cgroup. It differs from the parent's name, because a monitor of an
/// earlier agent can remove the parent at any time.
fn trial_name(name: &str) -> String {
    format!("{name}-trial")
}

fn try_create(group: &Path) -> io::Result<()> {
    fs::create_dir_all(group)?;
    // Creating a directory succeeds on many file systems, but only a real cgroup has this file.
    let result = fs::metadata(group.join("cgroup.procs")).map(drop);
    let _ = fs::remove_dir(group);
    result
}

/// Returns the agent's own cgroup, or the mount point if a cgroup namespace hides it.
fn existing_base(mount: &Mount, own_cgroup: Option<&str>) -> PathBuf {
    let relative = own_cgroup.unwrap_or("/").trim_start_matches('/');
    let base = mount.point.join(relative);
    if base.join("cgroup.procs").exists() { base } else { mount.point.clone() }
}

/// Finds a controller's path in lines like `4:memory:/system.slice`. The v2 line has an empty
/// controller.
fn own_path<'a>(text: &'a str, controller: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let controllers = parts.next()?;
        let path = parts.next()?;
        controllers.split(',').any(|name| name == controller).then_some(path)
    })
}

#[derive(Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

#[derive(Debug, PartialEq, Eq)]
struct Mount {
    version: Version,
    point: PathBuf,
    options: String,
}

fn parse_mounts(mountinfo: &str) -> Vec<Mount> {
    let parse = |line: &str| {
        let (front, back) = line.split_once(" - ")?;
        let point = PathBuf::from(front.split(' ').nth(4)?);
        let mut back = back.split(' ');
        let version = match back.next()? {
            "cgroup" => Version::V1,
            "cgroup2" => Version::V2,
            _ => return None,
        };
        Some(Mount { version, point, options: back.nth(1)?.to_owned() })
    };
    mountinfo.lines().filter_map(parse).collect()
}

#[cfg(test)]
#[path = "cgroup_tests.rs"]
mod tests;
