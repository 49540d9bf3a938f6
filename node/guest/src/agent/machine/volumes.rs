//! The pod's volumes, as one FUSE file system whose requests a thread relays to the shim one at
//! a time. Unlike virtiofs, this needs no shared memory, so it works in a guest restored from a
//! file.

use std::{
    ffi::CString,
    fs::{self, File},
    io::{self, Read, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    thread,
};

use nix::libc;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::{Context, blocked_locks::BlockedLocks, find_port, modprobe, root, tmpfs::Tmpfs};
use crate::protocol::machine::{Configuration, FUSE_BYTES_MAX, VOLUMES_PORT};

/// Locked from each request until its response, so that neither is in flight when the guest is
/// saved.
static PORT: Mutex<Port> = Mutex::new(Port { file: None, generation: 0, is_paused: false });
static UNPAUSED: Condvar = Condvar::new();

struct Port {
    file: Option<File>,
    /// Incremented for each new file server. A fork's server does not know the inodes of the
    /// previous one.
    generation: u64,
    is_paused: bool,
}

/// The pod's mounted volumes.
pub(super) struct Volumes {
    mount_points: Vec<String>,
    tmpfs: Vec<Tmpfs>,
}

impl Volumes {
    pub(super) const NONE: Self = Self { mount_points: Vec::new(), tmpfs: Vec::new() };

    pub(super) fn mount(&mut self, pod: &Configuration) -> io::Result<()> {
        let mut previous_tmpfs = std::mem::take(&mut self.tmpfs);
        let targets = &pod.volumes;
        if targets.is_empty() && pod.modules_release.is_empty() {
            return Ok(());
        }
        let volumes_root = Path::new(root::AGENT_DIR).join("volumes");
        fs::create_dir_all(&volumes_root)?;
        let fuse = open(Path::new("/dev/fuse"))?;
        let options = format!(
            "fd={},rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions",
            fuse.as_raw_fd()
        );
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        mount("volumes", &volumes_root, "fuse", flags, CString::new(options)?.as_c_str())
            .context("mount the volumes")?;
        let mut port = lock();
        if port.file.is_none() {
            port.file = Some(open(&find_port(VOLUMES_PORT)?)?);
        }
        port.is_paused = false;
        let generation = port.generation;
        drop(port);
        thread::Builder::new().spawn(move || relay(&fuse, generation))?;
        if !pod.modules_release.is_empty() {
            let source = volumes_root.join(targets.len().to_string());
            self.mount_points = modprobe::enable(&source, &pod.modules_release)
                .context("mount the kernel modules")?;
        }
        for (index, target) in targets.iter().enumerate() {
            let mut source = volumes_root.join(index.to_string());
            // As two exports, the same files would have two caches, which disagree for a second.
            let within = pod.sub_paths.iter().find(|sub_path| sub_path.name == *target);
            let within = within.map(|sub_path| volumes_root.join(&sub_path.value));
            let is_plain =
                |dir: &PathBuf| dir.is_dir() && dir.canonicalize().is_ok_and(|it| it == *dir);
            source = within.filter(is_plain).unwrap_or(source);
            if pod.tmpfs_volumes.contains(target) {
                let existing =
                    previous_tmpfs.extract_if(.., |tmpfs| tmpfs.target == *target).next();
                let mounted = Tmpfs::mount(&source, target, existing);
                if let Some(tmpfs) = mounted.context(format_args!("mount a tmpfs at {target}"))? {
                    source.clone_from(&tmpfs.path);
                    self.tmpfs.push(tmpfs);
                }
            }
            root::bind_mount(&source, Path::new(target)).context(format_args!("mount {target}"))?;
            self.mount_points.push(target.clone());
        }
        Ok(unmount(&volumes_root, UnmountFlags::DETACH)?)
    }

    /// Copies the files of each tmpfs to the node, for the container's next run.
    pub(super) fn save_tmpfs(&self) {
        for tmpfs in &self.tmpfs {
            // Ignore errors: the container's exit status must still be reported.
            let _ = tmpfs.save();
        }
    }

    /// Unmounts the volumes. Files that are still open on them fail from now on.
    pub(super) fn unmount(&mut self) {
        lock().generation += 1;
        UNPAUSED.notify_all();
        for target in self.mount_points.drain(..).rev() {
            let _ = unmount(target, UnmountFlags::DETACH);
        }
    }
}

/// Pauses or resumes the relay. Waits for the response in flight, if any.
pub(super) fn pause(is_paused: bool) {
    lock().is_paused = is_paused;
    UNPAUSED.notify_all();
}

/// Relays FUSE requests to the host. The caller then closes `fuse`, which fails all requests of its
/// file system.
fn relay(mut fuse: &File, generation: u64) -> io::Result<()> {
    let mut request = vec![0; FUSE_BYTES_MAX];
    let mut reply = vec![0; FUSE_BYTES_MAX];
    let mut blocked = BlockedLocks::default();
    rustix::io::ioctl_fionbio(fuse, true)?;
    loop {
        let due = blocked.wait(fuse)?;
        for request in &due {
            forward(fuse, generation, request, &mut reply, &mut blocked)?;
        }
        if !due.is_empty() {
            continue;
        }
        let length = match fuse.read(&mut request) {
            // The request was interrupted before it was read.
            Err(error)
                if matches!(
                    error.raw_os_error(),
                    Some(libc::ENOENT | libc::EINTR | libc::EAGAIN)
                ) =>
            {
                continue;
            }
            length => length?,
        };
        let request = &mut request[..length];
        match blocked.intercept(request) {
            Some(interrupted) => drop(fuse.write(&interrupted)),
            None => forward(fuse, generation, request, &mut reply, &mut blocked)?,
        }
    }
}

/// Sends one request to the file server, and its reply to the kernel.
fn forward(
    mut fuse: &File,
    generation: u64,
    request: &[u8],
    buffer: &mut [u8],
    blocked: &mut BlockedLocks,
) -> io::Result<()> {
    let port = UNPAUSED
        .wait_while(lock(), |port| port.is_paused && port.generation == generation)
        .unwrap_or_else(PoisonError::into_inner);
    let Some(mut file) = port.file.as_ref().filter(|_| port.generation == generation) else {
        return Err(io::ErrorKind::NotConnected.into());
    };
    file.write_all(request)?;
    let mut length = [0; 4];
    file.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    let reply = buffer.get_mut(..length).ok_or(io::ErrorKind::InvalidData)?;
    file.read_exact(reply)?;
    if !reply.is_empty() && !blocked.queue_if_blocked(request, reply) {
        // Fails if the requesting process is no longer waiting.
        let _ = fuse.write(reply);
    }
    Ok(())
}

fn open(device: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(device)
}

fn lock() -> MutexGuard<'static, Port> {
    PORT.lock().unwrap_or_else(PoisonError::into_inner)
}
