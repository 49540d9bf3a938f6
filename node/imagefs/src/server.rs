//! The file server: the process that serves devices and objects over FUSE, and outlives the agent.
//!
//! The FUSE connection lasts while any process has its descriptor. The server, its standby and the
//! agent each have it, and each of them starts a missing server or standby.

use std::{
    collections::HashMap,
    ffi::OsString,
    fs::{self, File},
    io,
    os::{
        fd::AsFd,
        unix::{fs::MetadataExt, net::UnixListener, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
    sync::{Arc, Condvar, Mutex, PoisonError},
    thread,
    time::Duration,
};

use rustix::io::Errno;

use crate::{
    Cache, Connection, Device, Id, Miss,
    device::Object,
    fuse::{self, Operation, Slot},
    lock,
    session::{DEVICES, MOUNTS, SERVER_LOCK, SOCKET, STANDBY_LOCK},
};

/// The subcommand that runs this process.
pub const COMMAND: &str = "image-server";
const THREADS: usize = 4;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

struct Server {
    dir: PathBuf,
    fuse: File,
    cache: Cache,
    devices: Mutex<HashMap<PathBuf, Arc<Device>>>,
    free: Mutex<Vec<Slot>>,
    freed: Condvar,
    /// The reads that wait for the agent.
    waiting: Mutex<HashMap<u64, Slot>>,
    agent: Mutex<Option<Arc<Connection>>>,
}

/// A device, or an object of it.
struct Target(Arc<Device>, Option<Object>);

impl Target {
    fn id(&self) -> Id {
        self.1.as_ref().map_or_else(|| self.0.id(), |object| object.id)
    }

    fn size(&self) -> u64 {
        self.1.as_ref().map_or_else(|| self.0.capacity(), |object| object.size)
    }
}

/// Starts a process that becomes the server or its standby, or exits if both exist.
pub(crate) fn spawn(dir: &Path, fuse: &File) -> io::Result<Child> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("boss-node").arg(COMMAND).arg(dir).current_dir("/");
    command.stdin(fuse.try_clone()?).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
}

/// Serves the FUSE descriptor on standard input, until the directory in the argument or its mounts
/// are removed.
pub fn run(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    // Leave the agent's session, so that Ctrl-C does not reach this process.
    let _ = rustix::process::setsid();
    // The standby must take over the request of a thread that panics.
    std::panic::set_hook(Box::new(|_| std::process::abort()));
    match args.next().map(|dir| serve(dir.into())) {
        Some(Ok(())) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn serve(dir: PathBuf) -> io::Result<()> {
    let mounts = fs::read_link(dir.join(MOUNTS))?;
    let standby_lock = File::open(mounts.join(STANDBY_LOCK))?;
    standby_lock.try_lock()?;
    // The lock must be held until all threads are gone.
    let server_lock = Box::leak(Box::new(File::open(mounts.join(SERVER_LOCK))?));
    server_lock.lock()?;
    drop(standby_lock);
    let own_mount = server_lock.metadata()?.dev();
    let is_mounted = || match fs::metadata(mounts.join(SERVER_LOCK)) {
        Ok(file) => file.dev() == own_mount,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    };
    if !is_mounted() {
        return Ok(());
    }
    let server = Server::start(dir, &mounts)?;
    let mut standby: Option<Child> = None;
    while is_mounted() {
        if matches!(server.dir.join(DEVICES).try_exists(), Ok(false)) {
            crate::kernel::unmount(&mounts);
            break;
        }
        if standby.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)))
            && !crate::session::is_locked(&mounts.join(STANDBY_LOCK))
        {
            standby = spawn(&server.dir, &server.fuse).ok();
        }
        server.load_devices();
        server.release_killed_readers();
        thread::park_timeout(CHECK_INTERVAL);
    }
    Ok(())
}

impl Server {
    fn start(dir: PathBuf, mounts: &Path) -> io::Result<&'static Self> {
        let requests = mounts.join("requests");
        let mut used: Vec<Slot> = Slot::map_all(&requests)?.collect();
        let unused = used.split_off(Slot::count_used(&requests)?);
        let server: &Self = Box::leak(Box::new(Self {
            cache: Cache::new(&dir),
            dir,
            fuse: io::stdin().as_fd().try_clone_to_owned()?.into(),
            devices: Mutex::default(),
            free: Mutex::new(unused.into_iter().rev().collect()),
            freed: Condvar::new(),
            waiting: Mutex::default(),
            agent: Mutex::default(),
        }));
        for slot in used {
            if slot.is_pending() {
                server.handle(slot, &mut Vec::new())
            } else {
                server.release(slot)
            }
        }
        let _ = fs::remove_file(mounts.join(SOCKET));
        let listener = UnixListener::bind(mounts.join(SOCKET))?;
        thread::Builder::new().spawn(move || {
            for stream in listener.incoming().flatten() {
                let _ = Connection::accept(stream, &server.fuse).map(|agent| server.follow(agent));
            }
        })?;
        for _ in 0..THREADS {
            thread::Builder::new().spawn(|| server.receive())?;
        }
        Ok(server)
    }

    fn receive(&self) {
        let mut buffer = Vec::new();
        loop {
            let free = self.freed.wait_while(lock(&self.free), |free| free.is_empty());
            let Some(mut slot) = free.unwrap_or_else(PoisonError::into_inner).pop() else {
                continue;
            };
            match slot.receive(&self.fuse) {
                Ok(()) => self.handle(slot, &mut buffer),
                Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => return,
                Err(_) => self.release(slot),
            }
        }
    }

    /// Reports all waiting reads to a new agent, and handles its answers until it is gone.
    fn follow(&self, agent: Connection) {
        let agent = Arc::new(agent);
        let mut buffer = Vec::new();
        *lock(&self.agent) = Some(Arc::clone(&agent));
        let waiting = std::mem::take(&mut *lock(&self.waiting));
        waiting.into_values().for_each(|slot| self.handle(slot, &mut buffer));
        while let Ok((request, is_cached)) = agent.next_answer() {
            let Some(slot) = lock(&self.waiting).remove(&request) else { continue };
            if is_cached {
                self.handle(slot, &mut buffer)
            } else {
                self.finish(slot, Err(Errno::IO))
            }
        }
        *lock(&self.agent) = None;
    }

    fn handle(&self, slot: Slot, buffer: &mut Vec<u8>) {
        let node = slot.node();
        let result = match slot.operation() {
            Operation::Read { offset, len } => return self.read(slot, offset, len, buffer),
            Operation::Notification => return self.release(slot),
            Operation::Init => Ok(fuse::init()),
            Operation::StatFs => Ok(fuse::statfs()),
            Operation::Lookup(id) => id
                .and_then(|id| self.find(id.node()).filter(|target| target.id() == id))
                .map(|target| fuse::entry(target.id(), target.size()))
                .ok_or(Errno::NOENT),
            Operation::GetAttributes if node == fuse::ROOT => Ok(fuse::attributes(node, 0)),
            Operation::GetAttributes => {
                self.find(node).map(|target| fuse::attributes(node, target.size())).ok_or(Errno::IO)
            }
            // Without this, a copy-up would fill the holes of a sparse file.
            Operation::Seek { offset, is_data } => {
                self.find(node).ok_or(Errno::IO).and_then(|target| {
                    let found = match &target {
                        _ if offset >= target.size() => None,
                        Target(device, Some(object)) => device.seek(object, offset, is_data),
                        Target(_, None) => Some(if is_data { offset } else { target.size() }),
                    };
                    found.map(|offset| offset.to_ne_bytes().into()).ok_or(Errno::NXIO)
                })
            }
            Operation::Unsupported => Err(Errno::NOSYS),
        };
        self.finish(slot, result.as_deref().map_err(|error| *error));
    }

    fn read(&self, slot: Slot, offset: u64, len: u64, buffer: &mut Vec<u8>) {
        let Some(target) = self.find(slot.node()) else { return self.finish(slot, Err(Errno::IO)) };
        buffer.clear();
        buffer.resize(len.min(target.size().saturating_sub(offset)) as usize, 0);
        let result = match &target {
            Target(device, Some(object)) => self.cache.read(device, object, offset, buffer),
            Target(device, None) => self.cache.read_device(device, offset, buffer),
        };
        let Err((object, bytes)) = result else { return self.finish(slot, Ok(buffer)) };
        let miss = Miss { request: slot.unique(), object, bytes, pid: slot.pid() };
        lock(&self.waiting).insert(miss.request, slot);
        let agent = lock(&self.agent).clone();
        // If this fails, the next agent is told.
        let _ = agent.map(|agent| agent.report(&miss));
    }

    fn finish(&self, slot: Slot, result: Result<&[u8], Errno>) {
        slot.reply(&self.fuse, result);
        self.release(slot);
    }

    fn release(&self, mut slot: Slot) {
        slot.clear();
        lock(&self.free).push(slot);
        self.freed.notify_one();
    }

    fn find(&self, node: u64) -> Option<Target> {
        let search = || {
            let devices = lock(&self.devices);
            let mut found = devices.values().flat_map(|device| {
                let whole = (device.id().node() == node).then_some(None);
                device
                    .find(node)
                    .map(Some)
                    .chain(whole)
                    .map(|object| Target(Arc::clone(device), object))
            });
            // A node id is only half of an id. If two ever collide, an error is better than wrong data.
            found.next().filter(|first| found.all(|other| other.id() == first.id()))
        };
        search().or_else(|| {
            self.load_devices();
            search()
        })
    }

    fn load_devices(&self) {
        let mut devices = lock(&self.devices);
        let Ok(entries) = fs::read_dir(self.dir.join(DEVICES)) else { return };
        let mut known = std::mem::take(&mut *devices);
        let paths = entries.flatten().map(|entry| entry.path());
        for path in paths.filter(|path| path.extension().is_none()) {
            let device = known.remove(&path).or_else(|| Device::open(&path).ok().map(Arc::new));
            devices.extend(device.map(|device| (path, device)));
        }
    }

    /// Fails the reads of killed threads, which cannot exit before they have a reply.
    fn release_killed_readers(&self) {
        let readers: Vec<_> =
            lock(&self.waiting).values().map(|slot| (slot.unique(), slot.pid())).collect();
        for (request, _) in readers.into_iter().filter(|(_, pid)| is_killed(*pid)) {
            let Some(slot) = lock(&self.waiting).remove(&request) else { continue };
            self.finish(slot, Err(Errno::INTR));
        }
    }
}

fn is_killed(pid: u32) -> bool {
    let status = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
    let pending = |line: &str| u64::from_str_radix(line.strip_prefix("SigPnd:")?.trim(), 16).ok();
    let signals = String::from_utf8_lossy(&status).lines().find_map(pending);
    signals.is_some_and(|signals| signals & (1 << (libc::SIGKILL - 1)) != 0)
}
