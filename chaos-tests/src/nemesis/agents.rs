//! Injects and heals faults of agents and whole nodes.

use std::{fs, io, path::Path, time::Duration};

use bossctl_bootstrap::dev::shell_image;
use nix::sys::signal::Signal;

use super::{error::InjectError, fault::Fault, servers};
use crate::{
    cgroups::Cgroup,
    cluster::Cluster,
    machine::Machine,
    proc::{self, Stat},
    process::{Exit, Process},
};

/// The timeout for a second agent to exit. It waits 5 s for the first one to release the state
/// directory.
const SECOND_AGENT_EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The exit code of an agent that refuses to start.
const REFUSED_TO_START: Exit = Exit::Code(2);
/// The number of attempts to remove a directory, in which monitors may still create files.
const REMOVE_ATTEMPTS: usize = 100;

/// An active agent fault, with the state needed to heal it.
pub(super) enum ActiveAgentFault {
    Killed(usize),
    Paused(usize),
    SecondInstance(Process),
    /// The copy is killed on drop.
    Copied(Machine),
    /// The processes are thawed on drop.
    Frozen(Cgroup),
}

/// Injects an agent fault. Other faults are skipped.
pub(super) async fn install(
    cluster: &mut Cluster,
    fault: &Fault,
) -> Result<(ActiveAgentFault, Vec<String>), InjectError> {
    let (active, index) = match fault {
        Fault::KillAgent(index) => {
            running(cluster, *index)?;
            cluster.kill_node(*index);
            (ActiveAgentFault::Killed(*index), *index)
        }
        Fault::PauseAgent(index) => {
            running(cluster, *index)?.signal(Signal::SIGSTOP);
            (ActiveAgentFault::Paused(*index), *index)
        }
        Fault::DuplicateAgent(index) => {
            running(cluster, *index)?;
            (ActiveAgentFault::SecondInstance(cluster.start_node_twice(*index)), *index)
        }
        Fault::CopyAgent { original, host } => {
            running(cluster, *original)?;
            (ActiveAgentFault::Copied(cluster.start_copy_of_node(*original, *host)?), *original)
        }
        Fault::LoseAgentState(index) => {
            running(cluster, *index)?;
            cluster.kill_node(*index);
            lose_state(&cluster.node_state_dir(*index))?;
            // The image was deleted with the state, and there is no registry to pull it from.
            shell_image::preload(cluster.layout())?;
            (ActiveAgentFault::Killed(*index), *index)
        }
        Fault::FreezeNode(index) => {
            let pid = running(cluster, *index)?.id().pid;
            let pids = node_processes(pid, &cluster.node_state_dir(*index));
            let group = Cgroup::freeze(cluster.dir(), &format!("node-{index}"), &pids).await?;
            (ActiveAgentFault::Frozen(group), *index)
        }
        other => return Err(InjectError::Skipped(format!("{other} is not an agent fault"))),
    };
    Ok((active, vec![cluster.node_name(index).to_owned()]))
}

fn running(cluster: &Cluster, index: usize) -> Result<&Process, InjectError> {
    servers::running(cluster.node(index), cluster.node_name(index))
}

/// Whether the fault had no effect because the node runs no sandbox that could be lost, duplicated
/// or orphaned. Never true for `DuplicateAgent`, because a second agent must refuse to start even
/// without sandboxes.
pub(super) fn had_no_effect(cluster: &Cluster, fault: &Fault) -> bool {
    match fault {
        Fault::KillAgent(index)
        | Fault::PauseAgent(index)
        | Fault::LoseAgentState(index)
        | Fault::FreezeNode(index)
        | Fault::CopyAgent { original: index, .. } => {
            monitors_of(&cluster.node_state_dir(*index)).is_empty()
        }
        _ => false,
    }
}

/// The monitors of all sandboxes under this state directory, including those that an earlier agent
/// started.
fn monitors_of(state: &Path) -> Vec<i32> {
    let state = state.display().to_string();
    let is_monitor =
        |stat: &Stat| stat.is_alive() && proc::command_line(stat.id.pid).contains(&state);
    proc::all().iter().filter(|stat| is_monitor(stat)).map(|stat| stat.id.pid).collect()
}

/// All processes of a node: the agent, its launcher, and all monitors with their sandboxes. An
/// earlier agent's monitors are not descendants of this one.
fn node_processes(agent: i32, state: &Path) -> Vec<i32> {
    let mut roots = monitors_of(state);
    roots.push(agent);
    let descendants: Vec<i32> = proc::descendants(&roots).iter().map(|stat| stat.id.pid).collect();
    roots.extend(descendants);
    roots.sort_unstable();
    roots.dedup();
    roots.retain(|pid| Stat::read(*pid).is_some_and(|stat| stat.is_alive()));
    roots
}

/// Deletes an agent's state directory but keeps the volumes, as if they were on a separate disk.
/// They are not replicated, so no guarantee covers their loss.
fn lose_state(state: &Path) -> io::Result<()> {
    for entry in fs::read_dir(state)? {
        let entry = entry?;
        if !entry.file_type()?.is_dir() {
            fs::remove_file(entry.path())?;
        } else if entry.file_name() != "claims" {
            remove_dir_with_retries(&entry.path())?;
        }
    }
    Ok(())
}

fn remove_dir_with_retries(dir: &Path) -> io::Result<()> {
    let mut removed = Ok(());
    for _ in 0..REMOVE_ATTEMPTS {
        removed = fs::remove_dir_all(dir);
        if !dir.exists() {
            return Ok(());
        }
    }
    removed
}

/// Heals the fault. A second agent must exit on its own, whereas one with a copied certificate must
/// keep running.
pub(super) async fn heal(cluster: &mut Cluster, active: ActiveAgentFault) -> io::Result<()> {
    match active {
        ActiveAgentFault::Killed(index) => cluster.start_node(index),
        ActiveAgentFault::Paused(index) => {
            if let Some(agent) = cluster.node(index) {
                agent.signal(Signal::SIGCONT);
            }
        }
        ActiveAgentFault::SecondInstance(second_agent) => {
            let exit =
                second_agent.wait(SECOND_AGENT_EXIT_TIMEOUT).await.map_err(io::Error::other)?;
            if exit != REFUSED_TO_START {
                return Err(io::Error::other(format!(
                    "the second agent exited with {exit:?} instead of {REFUSED_TO_START:?}"
                )));
            }
        }
        ActiveAgentFault::Copied(copy) => {
            // The copy must keep waiting, because the original may disappear at any time.
            if let Some(exit) = copy.running().and_then(Process::exit) {
                return Err(io::Error::other(format!(
                    "the copy of the agent exited with {exit:?}"
                )));
            }
        }
        ActiveAgentFault::Frozen(group) => drop(group),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{
        io::Read,
        process::{Command, Stdio},
    };

    use super::*;
    use crate::cluster::Spec;

    #[test]
    fn a_fault_has_no_effect_on_a_node_without_sandboxes_except_a_second_agent() {
        let cluster = Cluster::prepare(Spec { servers: 1, nodes: 2, ..Spec::default() });
        let (mut output, stdout) = std::io::pipe().expect("failed to create a pipe");
        let mut monitor = Command::new("sh");
        monitor
            .stdout(stdout)
            .args(["-c", "echo; read line", "monitor"])
            .arg(cluster.node_state_dir(1).join("sandboxes/u/1"));
        let _monitor = Process::spawn(monitor.stdin(Stdio::piped())).expect("failed to start sh");
        // `spawn` can return before the command line appears in `/proc`.
        output.read_exact(&mut [0]).expect("sh prints a line");
        let faults = [Fault::KillAgent(0), Fault::KillAgent(1), Fault::DuplicateAgent(0)];
        assert_eq!(faults.map(|fault| had_no_effect(&cluster, &fault)), [true, false, false]);
    }
}
