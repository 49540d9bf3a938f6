//! The agent's side of the file server: starts or adopts it, and mounts devices.
//!
//! All mounts are on one tmpfs outside the state directory, so that a backup or a removal of that
//! directory never enters them. `remote` is the FUSE mount. `cached` is a link to the cache, and
//! exists only if the kernel follows redirects.

use std::{
    fs::{self, File, TryLockError},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, symlink},
    },
    path::{Path, PathBuf},
    process::Child,
    sync::Mutex,
    thread,
    time::Duration,
};

use rustix::mount::{MountFlags, UnmountFlags};

use crate::{
    Cache, Connection, Device, Tree,
    erofs::{self, Options},
    kernel, lock, server,
};

/// The entries of the state directory: the device files, and a link to the tmpfs.
pub(crate) const DEVICES: &str = "devices";
pub(crate) const MOUNTS: &str = "image-mounts";
/// The extensions of the files beside a merged device.
const LAYERS: &str = "layers";
const DISK: &str = "erofs";
/// The entries of the tmpfs.
pub(crate) const SOCKET: &str = "socket";
pub(crate) const SERVER_LOCK: &str = "server.lock";
pub(crate) const STANDBY_LOCK: &str = "standby.lock";
const REMOTE: &str = "remote";
const CACHED: &str = "cached";
const CONNECT_INTERVAL: Duration = Duration::from_millis(2);
const CONNECT_ATTEMPTS_MAX: usize = 5_000;

/// One FUSE connection, with the mounts that depend on it. All methods block.
#[derive(Debug)]
pub struct Session {
    dir: PathBuf,
    mounts: PathBuf,
    salt: [u8; 32],
    fuse: File,
    /// False if the file server of an earlier release was adopted.
    spaced_inodes: bool,
    children: Mutex<Vec<Child>>,
}

impl Session {
    /// Whether a session has been opened in `mounts`, and not closed.
    #[must_use]
    pub fn exists(mounts: &Path) -> bool {
        mounts.join(SERVER_LOCK).exists()
    }

    /// Whether a server or a standby runs for `mounts`.
    #[must_use]
    pub fn is_alive(mounts: &Path) -> bool {
        [STANDBY_LOCK, SERVER_LOCK].iter().any(|name| is_locked(&mounts.join(name)))
    }

    /// Adopts the running session, or starts one. `secret` keys the names of objects.
    pub fn open(dir: &Path, mounts: &Path, secret: &str) -> io::Result<(Self, Connection)> {
        let dir = &std::path::absolute(dir)?;
        let session = |fuse, spaced_inodes| Self {
            dir: dir.to_owned(),
            mounts: mounts.to_owned(),
            salt: blake3::derive_key("boss.dev image cache 1 object names", secret.as_bytes()),
            fuse,
            spaced_inodes,
            children: Mutex::default(),
        };
        if Self::is_alive(mounts) {
            let (connection, fuse) = connect(mounts)?;
            return Ok((session(fuse, connection.supports_spaced_inodes()), connection));
        }
        let session =
            session(File::options().read(true).write(true).open(kernel::FUSE_DEVICE)?, true);
        let started = session.create_mounts().and_then(|()| session.reconnect());
        started.inspect_err(|_| session.close()).map(|connection| (session, connection))
    }

    fn create_mounts(&self) -> io::Result<()> {
        let Self { dir, mounts, .. } = self;
        self.close();
        let cache = Cache::new(dir);
        cache.invalidate()?;
        let _ = fs::remove_dir_all(dir.join(DEVICES));
        fs::create_dir(dir.join(DEVICES))?;
        let _ = fs::remove_file(dir.join(MOUNTS));
        symlink(mounts, dir.join(MOUNTS))?;
        kernel::mount("tmpfs", mounts, "tmpfs", MountFlags::empty(), "mode=700")?;
        if kernel::follows_redirects(&mounts.join("probe")) {
            symlink(cache.dir(), mounts.join(CACHED))?;
        }
        let options =
            format!("fd={},rootmode=40000,user_id=0,group_id=0,allow_other", self.fuse.as_raw_fd());
        kernel::mount("boss", &mounts.join(REMOTE), "fuse", MountFlags::RDONLY, &options)?;
        [STANDBY_LOCK, SERVER_LOCK].iter().try_for_each(|name| fs::write(mounts.join(name), ""))
    }

    /// Connects to the next server, and starts it if there is no standby.
    pub fn reconnect(&self) -> io::Result<Connection> {
        let mut children = lock(&self.children);
        let mut attempt = 0;
        retry(|| {
            children.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
            // The standby may be killed a moment after the server.
            if attempt % 100 == 0 && !Self::is_alive(&self.mounts) {
                children.push(server::spawn(&self.dir, &self.fuse)?);
            }
            attempt += 1;
            Ok(Connection::open(&self.mounts.join(SOCKET))?.0)
        })
    }

    /// Detaches all mounts, which makes the server exit.
    pub fn close(&self) {
        // This fails the waiting reads. The unmount of a layer would wait for them, unkillably.
        let flags = UnmountFlags::FORCE | UnmountFlags::DETACH;
        let _ = rustix::mount::unmount(self.mounts.join(REMOTE), flags);
        kernel::unmount(&self.mounts);
    }

    /// Returns the device with this name, if it was added in this session.
    #[must_use]
    pub fn device(&self, name: &str) -> Option<Device> {
        Device::open(&self.dir.join(DEVICES).join(name)).ok()
    }

    /// Adds the device of a layer.
    pub fn add_device(&self, name: &str, tree: &Tree<'_>) -> io::Result<Device> {
        let options = Options { redirects: false, spaced_inodes: self.spaced_inodes };
        Device::create(&self.dir.join(DEVICES).join(name), tree, &self.salt, options)
    }

    /// Adds the device of merged layers, which is removed with any of them. Without `redirects`, it
    /// is the disk of a microVM.
    pub fn add_merged(
        &self,
        name: &str,
        layers: &[&str],
        tree: &Tree<'_>,
        redirects: bool,
    ) -> io::Result<Device> {
        let path = self.dir.join(DEVICES).join(name);
        fs::write(path.with_extension(LAYERS), layers.join("\n"))?;
        let options = Options { redirects, spaced_inodes: redirects && self.spaced_inodes };
        Device::create(&path, tree, &self.salt, options)
    }

    /// Whether the lowest layer of an overlay can redirect its files to the cache.
    #[must_use]
    pub fn has_redirects(&self) -> bool {
        self.mounts.join(CACHED).exists()
    }

    /// A path for a link to a device or a copy of it, which is removed with the device.
    #[must_use]
    pub fn disk(&self, name: &str) -> PathBuf {
        self.dir.join(DEVICES).join(name).with_extension(DISK)
    }

    /// The path at which a device can be read.
    #[must_use]
    pub fn path(&self, device: &Device) -> PathBuf {
        self.mounts.join(REMOTE).join(device.id().to_string())
    }

    /// Whether a device is mounted on the directory `name`.
    #[must_use]
    pub fn is_mounted(&self, name: &str) -> bool {
        let device = |path: &Path| fs::metadata(path).ok().map(|root| root.dev());
        device(&self.mounts.join(name)).is_some_and(|root| Some(root) != device(&self.mounts))
    }

    /// Mounts a device on the directory `name`. Returns false if it was mounted already.
    pub fn mount(&self, name: &str, device: &Device, reads_ahead: bool) -> io::Result<bool> {
        if self.is_mounted(name) {
            return Ok(false);
        }
        let image = File::open(self.path(device))?;
        // The loop device keeps the file open, and so locked, until no overlay has the layer.
        image.lock_shared()?;
        // Spaced inodes are read at other addresses, and would fill a page each.
        let metadata = erofs::mapped_bytes(device.metadata())..device.metadata().len() as u64;
        let ahead = if reads_ahead { metadata } else { 0..0 };
        kernel::mount_erofs(&image, ahead, &self.mounts.join(name)).map(|()| true)
    }

    /// Unmounts and removes a layer and its merged devices. Returns false if an overlay still has one.
    #[must_use]
    pub fn remove(&self, layer: &str) -> bool {
        let entries = fs::read_dir(self.dir.join(DEVICES)).into_iter().flatten().flatten();
        let merged = entries.map(|entry| entry.path()).filter(|path| {
            path.extension() == Some(LAYERS.as_ref())
                && fs::read_to_string(path).is_ok_and(|layers| layers.contains(layer))
        });
        for path in merged.chain([self.dir.join(DEVICES).join(layer)]) {
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            kernel::unmount(&self.mounts.join(&*name));
            if self.device(&name).is_some_and(|device| is_locked(&self.path(&device))) {
                return false;
            }
            for extension in [DISK, "", LAYERS] {
                let _ = fs::remove_file(path.with_extension(extension));
            }
        }
        true
    }
}

pub(crate) fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

fn connect(mounts: &Path) -> io::Result<(Connection, File)> {
    retry(|| Connection::open(&mounts.join(SOCKET)))
}

/// Waits for a server that is starting. One that listens but does not respond is not asked again.
fn retry<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..CONNECT_ATTEMPTS_MAX {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(_) => thread::park_timeout(CONNECT_INTERVAL),
        }
    }
    Err(io::Error::other("the image file server does not respond"))
}
