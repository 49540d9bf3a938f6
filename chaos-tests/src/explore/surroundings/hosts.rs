//! Gives each node a small disk, a mount namespace and a boot ID of its own, so that it can lose
//! power, reboot and get a new disk.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use boss_proto::ids::Uid;
use nix::sys::{signal::Signal, statvfs::statvfs};

use crate::{
    binaries,
    cluster::{Cluster, WAIT_TIMEOUT},
    net::namespaces::run,
    proc::{self, Stat},
    process::{Process, kill_process},
    run_dir, wait,
};

/// Larger disks are image files. They are those for microVMs, whose checkpoints on a tmpfs would count
/// toward QEMU's memory limit.
const TMPFS_BYTES_MAX: u64 = 1 << 30;
/// The file that stands for other programs' data on a disk.
const FILLER: &str = "other-data";

/// The machine of one node.
pub(in crate::explore) struct Host {
    index: usize,
    /// The node's state directory.
    pub(in crate::explore) disk: PathBuf,
    /// The size of the disk. The node is under pressure below a twentieth of it.
    pub(in crate::explore) disk_bytes: u64,
    /// The process that keeps the mount namespace of the current boot.
    holder: Option<Process>,
}

impl Host {
    /// Mounts the disk of a node that has not started yet. Call it within new namespaces.
    pub(in crate::explore) fn new(
        cluster: &Cluster,
        index: usize,
        disk_bytes: u64,
    ) -> io::Result<Self> {
        let disk = cluster.node_state_dir(index);
        fs::create_dir_all(&disk)?;
        let host = Self { index, disk, disk_bytes, holder: None };
        host.mount_disk()?;
        Ok(host)
    }

    /// Makes the agent's next start that of a new boot.
    pub(in crate::explore) async fn boot(&mut self, cluster: &mut Cluster) -> io::Result<()> {
        let boot_id = self.disk.with_file_name("boot-id");
        fs::write(&boot_id, format!("{}\n", Uid::random()))?;
        // A user namespace can mount /proc only while some mount of it has nothing on top.
        let unmasked_proc = self.disk.with_file_name("proc");
        fs::create_dir_all(&unmasked_proc)?;
        let script =
            "mount --bind \"$0\" /proc/sys/kernel/random/boot_id; mount -t proc proc \"$1\"
            exec sleep infinity";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", script]).args([boot_id, unmasked_proc]);
        let holder =
            Process::spawn(command.env(proc::RUN_VARIABLE, cluster.dir()).stdin(Stdio::null()))?;
        let pid = holder.id().pid;
        let is_ready = async || wait::holds(proc::command_line(pid) == "sleep infinity", "not yet");
        wait::until("the boot ID is mounted", WAIT_TIMEOUT, is_ready)
            .await
            .map_err(io::Error::other)?;
        self.holder = Some(holder);
        let agent = binaries::find("boss-node").map_err(io::Error::other)?;
        let wrapper = self.disk.with_file_name("boss-node");
        let enter = format!("nsenter --mount=/proc/{pid}/ns/mnt");
        fs::write(&wrapper, format!("#!/bin/sh\nexec {enter} {} \"$@\"\n", agent.display()))?;
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
        cluster.use_node_binary(self.index, wrapper);
        Ok(())
    }

    /// Kills the agent and every process that it has started.
    pub(in crate::explore) async fn power_off(&mut self, cluster: &mut Cluster) {
        let agent = cluster.node(self.index).map(|agent| agent.id().pid);
        let mut processes = self.processes(agent);
        cluster.kill_node(self.index);
        let have_ended = async || {
            processes.extend(self.processes(None));
            // Monitors first, so that none records the end of its container.
            for process in &processes {
                kill_process(process.id, Signal::SIGKILL);
            }
            processes.iter().for_each(|process| thaw(process.id.pid));
            processes.retain(|process| process.id.is_alive());
            wait::holds(processes.is_empty(), format!("{processes:?}"))
        };
        wait::or_fail(
            wait::until("the node's processes have ended", WAIT_TIMEOUT, have_ended).await,
        );
        self.holder = None;
    }

    /// Replaces the disk of a node that is powered off with an empty one.
    pub(in crate::explore) fn replace_disk(&self) -> io::Result<()> {
        run_dir::remove_sandbox_cgroups(&self.disk);
        run_dir::remove_host_state_of(&self.disk);
        run(Command::new("umount").arg("--lazy").arg(&self.disk))?;
        self.mount_disk()
    }

    /// Fills the disk so that this many bytes stay free, or removes the filler for `None`.
    pub(in crate::explore) fn leave_free(&self, bytes: Option<u64>) -> io::Result<()> {
        let filler = self.disk.join(FILLER);
        fs::write(&filler, "")?;
        match bytes.map(|bytes| self.free_bytes().saturating_sub(bytes)) {
            None | Some(0) => fs::remove_file(filler),
            Some(length) => run(Command::new("fallocate").arg(format!("-l{length}")).arg(filler)),
        }
    }

    /// The bytes that Boss stores on the disk.
    pub(in crate::explore) fn used_bytes(&self) -> u64 {
        let used = statvfs(&self.disk)
            .map_or(0, |disk| (disk.blocks() - disk.blocks_free()) * disk.fragment_size());
        used.saturating_sub(self.filler_bytes())
    }

    /// The size of the file that stands for other programs' data.
    pub(in crate::explore) fn filler_bytes(&self) -> u64 {
        fs::metadata(self.disk.join(FILLER)).map_or(0, |file| file.len())
    }

    fn free_bytes(&self) -> u64 {
        statvfs(&self.disk).map_or(0, |disk| disk.blocks_available() * disk.fragment_size())
    }

    fn mount_disk(&self) -> io::Result<()> {
        if self.disk_bytes > TMPFS_BYTES_MAX {
            let script =
                "rm -f \"$0.img\"; mkfs.ext4 -q -m 0 -O ^has_journal \"$0.img\" \"$1\"k >/dev/null
                mount -o loop \"$0.img\" \"$0\"; rmdir \"$0/lost+found\"; chmod 700 \"$0\"";
            let kib = (self.disk_bytes >> 10).to_string();
            return run(Command::new("sh").args(["-ec", script]).arg(&self.disk).arg(kib));
        }
        let options = format!("size={},mode=700", self.disk_bytes);
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "disk"]).arg(&self.disk))
    }

    /// The processes that name the disk, which outlive the agent, and all descendants.
    fn processes(&self, agent: Option<i32>) -> Vec<Stat> {
        let disk = self.disk.display().to_string();
        let mut processes = proc::all();
        processes.retain(|process| proc::command_line(process.id.pid).contains(&disk));
        let roots: Vec<i32> = processes.iter().map(|process| process.id.pid).chain(agent).collect();
        processes.extend(proc::descendants(&roots));
        processes
    }
}

/// In cgroup v1, a frozen process ends only once it is thawed.
fn thaw(pid: i32) {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    if let Some((_, group)) = groups.lines().find_map(|line| line.split_once(":freezer:/")) {
        let state = Path::new("/sys/fs/cgroup/freezer").join(group).join("freezer.state");
        fs::write(state, "THAWED").ok();
    }
}
