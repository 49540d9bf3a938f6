//! Prepares the cgroup v2 hierarchy for pod limits. The kernel allows controllers only below
//! cgroups without processes, except for the host's root cgroup. Pod cgroups are therefore created
//! below the mount's top cgroup. In a container that is an ordinary cgroup, so its processes first
//! move to a sibling of the pods.
//!
//! Pods are never placed below the cgroup of the agent's unit: systemd starts the next agent there,
//! which the kernel refuses while a limited pod exists below it. `Delegate=` and
//! `DelegateSubgroup=` do not help (systemd issue 24064 and pull request 41304).

use std::{
    fmt, fs, io, iter,
    path::{Path, PathBuf},
};

use super::{JOIN_V2 as PROCESSES, members};
use crate::{monitor, proc_stat::ProcStat};

/// The file that lists the controllers available in a cgroup.
const CONTROLLERS_FILE: &str = "cgroup.controllers";
/// The file that lists the controllers enabled for a cgroup's children.
const SUBTREE_CONTROL_FILE: &str = "cgroup.subtree_control";
/// A file that exists in every cgroup except the host's root cgroup.
const TYPE_FILE: &str = "cgroup.type";
/// The cgroup to which the processes of a container's top cgroup are moved.
const AGENT_CGROUP: &str = "boss-agent";
/// The maximum number of passes to empty a cgroup. A process may fork just before it is moved.
const MOVE_PASSES_MAX: usize = 100;

/// The reason that limits cannot be enforced, with advice for fixing it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SetupError {
    /// No cgroup file system is mounted.
    #[error("no cgroups are mounted: mount them (mount -t cgroup2 none /sys/fs/cgroup)")]
    NotMounted,
    /// The cgroup file system is read-only, as is usual in containers.
    #[error(
        "{} is mounted read-only: start the agent's container with --privileged, or remove ProtectControlGroups= from \
         the agent's unit", .0.display()
    )]
    ReadOnly(PathBuf),
    /// The agent lacks the permission to change the cgroup.
    #[error("permission denied for {}: run the agent as root, and in a container with --privileged", .0.display())]
    Denied(PathBuf),
    /// To limit pods, the agent would have to move unrelated processes.
    #[error(
        "the cgroup of the agent's container has unrelated processes ({pids}), so controllers cannot be enabled in {}: make the agent the container's main process, or start the container with --cgroupns=host",
        .group.display()
    )]
    ForeignProcesses {
        /// The container's cgroup.
        group: PathBuf,
        /// The PIDs of the unrelated processes.
        pids: String,
    },
    /// The kernel lacks the controllers, or the container does not get them.
    #[error(
        "{} lacks the controllers: check whether the kernel was started without them (cgroup_disable= in /proc/cmdline), \
         or the container engine does not delegate them", .0.display()
    )]
    ControllersUnavailable(PathBuf),
    /// Any other failure, with its description.
    #[error("cannot {0}")]
    Failed(String),
}

impl SetupError {
    /// Classifies the error that occurred while trying to perform `action` in `group`.
    pub(super) fn new(group: &Path, action: &dyn fmt::Display, error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ReadOnlyFilesystem => Self::ReadOnly(group.to_owned()),
            io::ErrorKind::PermissionDenied => Self::Denied(group.to_owned()),
            _ => Self::Failed(format!("{action}: {error}")),
        }
    }
}

/// Prepares the hierarchy below `top`. Returns the requested controllers that a cgroup like `trial`
/// can enable for its children, and the error that prevents the others.
pub(super) fn open<'a>(
    top: &Path,
    trial: &Path,
    requested: &[&'a str],
) -> (Vec<&'a str>, Option<SetupError>) {
    let prepared = prepare(top, trial, requested);
    let enabled = read_list(trial, SUBTREE_CONTROL_FILE);
    let usable: Vec<&str> = requested
        .iter()
        .copied()
        .filter(|name| enabled.iter().any(|controller| controller == name))
        .collect();
    let _ = fs::remove_dir(trial);
    let is_incomplete = usable.len() < requested.len();
    (
        usable,
        is_incomplete.then(|| {
            prepared.err().unwrap_or_else(|| SetupError::ControllersUnavailable(top.to_owned()))
        }),
    )
}

/// Enables the controllers for a cgroup in its two ancestors, from the top down. This is repeated
/// for each cgroup, because systemd disables controllers that none of its own cgroups need.
pub(super) fn enable_controllers(group: &Path, controllers: &[String]) -> io::Result<()> {
    let parent = group.parent();
    for controller in controllers {
        for ancestor in [parent.and_then(Path::parent), parent].into_iter().flatten() {
            enable(ancestor, controller).map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("cannot enable {controller} below {}: {error}", ancestor.display()),
                )
            })?;
        }
    }
    Ok(())
}

fn prepare(top: &Path, trial: &Path, requested: &[&str]) -> Result<(), SetupError> {
    // Do this first, because it shows whether the hierarchy is writable at all.
    fs::create_dir_all(trial).map_err(|error| SetupError::new(top, &"create cgroups", &error))?;
    let mut outcome = Ok(());
    for step in steps(top, trial, &TopCgroup::read(top, requested))? {
        let Err(error) = step.apply() else { continue };
        // Keep the first error, since later ones may be its consequences.
        outcome = outcome.and(Err(SetupError::new(top, &step, &error)));
        // A controller that fails for its own reasons does not affect the others. But if a process
        // has joined in the meantime, the kernel might accept the next controller, and then no
        // process could join the child cgroups.
        if !matches!(step, HierarchyChange::Enable(..))
            || error.kind() == io::ErrorKind::ResourceBusy
        {
            break;
        }
    }
    outcome
}

/// The state of the top cgroup before any change.
#[derive(Debug, Default, PartialEq, Eq)]
struct TopCgroup {
    /// The processes that must move out. Empty for the host's root cgroup.
    members: Vec<u32>,
    /// The members that are unrelated to the agent.
    foreign: Vec<u32>,
    /// The controllers that are enabled for child cgroups.
    enabled: Vec<String>,
    /// The requested controllers that are available.
    available: Vec<String>,
}

impl TopCgroup {
    fn read(top: &Path, requested: &[&str]) -> Self {
        let pids = if top.join(TYPE_FILE).exists() { members(top) } else { Vec::new() };
        let parent = |pid| ProcStat::read(pid).ok().flatten().map(|stat| stat.parent);
        let available = read_list(top, CONTROLLERS_FILE);
        let is_available = |name: &&str| available.iter().any(|controller| controller == name);
        Self {
            foreign: foreign_processes(&pids, std::process::id(), &parent, is_monitor),
            members: pids,
            enabled: read_list(top, SUBTREE_CONTROL_FILE),
            available: requested.iter().copied().filter(is_available).map(str::to_owned).collect(),
        }
    }
}

/// Returns the processes that are neither ancestors nor descendants of the agent, and do not belong
/// to a sandbox's monitor.
fn foreign_processes(
    pids: &[u32],
    agent: u32,
    parent: &impl Fn(u32) -> Option<u32>,
    is_monitor: impl Fn(u32) -> bool,
) -> Vec<u32> {
    let ancestry = |pid: u32| {
        iter::successors(Some(pid), move |pid| parent(*pid).filter(|ancestor| *ancestor != 0))
    };
    let ancestors: Vec<u32> = ancestry(agent).collect();
    let is_related = |pid: u32| {
        ancestors.contains(&pid)
            || ancestry(pid).any(|ancestor| ancestor == agent || is_monitor(ancestor))
    };
    // A process without a parent has exited in the meantime.
    pids.iter().copied().filter(|pid| parent(*pid).is_some() && !is_related(*pid)).collect()
}

fn is_monitor(pid: u32) -> bool {
    fs::read(format!("/proc/{pid}/comm"))
        .is_ok_and(|name| name.trim_ascii_end() == monitor::PROCESS_NAME.to_bytes())
}

/// One change to the hierarchy.
#[derive(Debug)]
enum HierarchyChange {
    /// Disables a controller for the children of this cgroup.
    Disable(PathBuf, String),
    Create(PathBuf),
    /// Moves all processes from the first cgroup to the second.
    MoveAll(PathBuf, PathBuf),
    /// Enables a controller for the children of this cgroup.
    Enable(PathBuf, String),
}

/// Returns the steps that prepare the hierarchy, in the only order that the kernel accepts.
fn steps(top: &Path, trial: &Path, state: &TopCgroup) -> Result<Vec<HierarchyChange>, SetupError> {
    if !state.foreign.is_empty() {
        let pids: Vec<String> = state.foreign.iter().map(ToString::to_string).collect();
        return Err(SetupError::ForeignProcesses { group: top.to_owned(), pids: pids.join(", ") });
    }
    let mut steps = Vec::new();
    if !state.members.is_empty() {
        let agent_cgroup = top.join(AGENT_CGROUP);
        // Earlier builds left controllers enabled while the agent was inside, which prevents any
        // process from joining a child cgroup.
        steps.extend(
            state
                .enabled
                .iter()
                .map(|controller| HierarchyChange::Disable(top.to_owned(), controller.clone())),
        );
        steps.extend([
            HierarchyChange::Create(agent_cgroup.clone()),
            HierarchyChange::MoveAll(top.to_owned(), agent_cgroup),
        ]);
    }
    for controller in &state.available {
        steps.extend(
            [top, trial].map(|group| HierarchyChange::Enable(group.to_owned(), controller.clone())),
        );
    }
    Ok(steps)
}

impl HierarchyChange {
    fn apply(&self) -> io::Result<()> {
        match self {
            Self::Disable(group, controller) => {
                fs::write(group.join(SUBTREE_CONTROL_FILE), format!("-{controller}"))
            }
            Self::Create(group) => fs::create_dir_all(group),
            Self::MoveAll(from, to) => move_all(from, to),
            Self::Enable(group, controller) => enable(group, controller),
        }
    }
}

impl fmt::Display for HierarchyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disable(group, controller) => {
                write!(f, "disable {controller} below {}", group.display())
            }
            Self::Create(group) => write!(f, "create {}", group.display()),
            Self::MoveAll(from, to) => {
                write!(f, "move all processes from {} to {}", from.display(), to.display())
            }
            Self::Enable(group, controller) => {
                write!(f, "enable {controller} below {}", group.display())
            }
        }
    }
}

fn move_all(from: &Path, to: &Path) -> io::Result<()> {
    for _ in 0..MOVE_PASSES_MAX {
        let remaining = members(from);
        if remaining.is_empty() {
            return Ok(());
        }
        for pid in remaining {
            match fs::write(to.join(PROCESSES), pid.to_string()) {
                // The process has exited in the meantime.
                Err(error) if error.raw_os_error() == Some(nix::libc::ESRCH) => {}
                written => written?,
            }
        }
    }
    Err(io::Error::new(io::ErrorKind::ResourceBusy, "new processes keep appearing"))
}

/// Enables a controller unless it is enabled already. A write would wait for cgroups that are being
/// removed.
fn enable(group: &Path, controller: &str) -> io::Result<()> {
    if read_list(group, SUBTREE_CONTROL_FILE).iter().any(|name| name == controller) {
        Ok(())
    } else {
        fs::write(group.join(SUBTREE_CONTROL_FILE), format!("+{controller}"))
    }
}

fn read_list(group: &Path, file: &str) -> Vec<String> {
    let text = fs::read_to_string(group.join(file)).unwrap_or_default();
    text.split_ascii_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
#[path = "unified_tests.rs"]
mod tests;
