//! The guest's root file system: an overlay of the image and a writable disk, with files from the
//! node mounted on top.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ffi::CString,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
};

use rustix::{
    mount::{MountFlags, mount, mount_bind, mount_move, mount_remount},
    process::{chdir, chroot},
};

use super::{Context, drivers::has_pmem, find_device};
use crate::protocol::machine::{IMAGE_DISK, WRITABLE_DISK};

/// The directory for the agent's own files, which is in memory.
pub(super) const AGENT_DIR: &str = "/dev/.boss";

/// The devices of both disks.
pub(super) struct Disks {
    image: PathBuf,
    writable: PathBuf,
}

impl Disks {
    /// Finds the devices without reading them, because a warm guest is saved with empty disks.
    pub(super) fn find() -> io::Result<Self> {
        ["/image", "/disk", "/new", AGENT_DIR].into_iter().try_for_each(fs::create_dir_all)?;
        let find = |serial| find_device("/sys/block", "serial", serial);
        Ok(Self { image: find(IMAGE_DISK)?, writable: find(WRITABLE_DISK)? })
    }

    /// Mounts the overlay and makes it the root of all threads of this process.
    pub(super) fn enter(self) -> io::Result<()> {
        mount_mapped_image()
            .or_else(|_| mount(&self.image, "/image", "erofs", MountFlags::RDONLY, None))
            .context("mount the image")?;
        // Disable background initialization of inode tables and block bitmaps, which every restored
        // guest would repeat.
        let options = c"discard,noinit_itable,no_prefetch_block_bitmaps,commit=1";
        mount(&self.writable, "/disk", "ext4", MountFlags::NOATIME, options)
            .context("mount the writable disk")?;
        ["/disk/upper", "/disk/work"].into_iter().try_for_each(fs::create_dir_all)?;
        let _ = super::export::UPPER.set(File::open("/disk/upper")?);
        let features = crate::overlay::feature_options(Path::new("/disk/upper"));
        let options = format!("lowerdir=/image,upperdir=/disk/upper,workdir=/disk/work{features}");
        mount("overlay", "/new", "overlay", MountFlags::empty(), CString::new(options)?.as_c_str())
            .context("mount the root file system")?;
        for name in ["dev", "proc", "sys"] {
            let mount_point = Path::new("/new").join(name);
            create_mount_point(&mount_point, true)?;
            mount_move(Path::new("/").join(name), mount_point)
                .context(format_args!("mount /{name}"))?;
        }
        chdir("/new")?;
        mount_move(".", "/")?;
        chroot(".")?;
        Ok(chdir("/")?)
    }
}

/// Mounts the image with DAX, so that its pages are those of the host's page cache.
fn mount_mapped_image() -> io::Result<()> {
    if !has_pmem() {
        return Err(io::ErrorKind::NotFound.into());
    }
    // The device appears asynchronously. Reading this file waits for it.
    fs::read("/sys/bus/nd/devices/ndbus0/wait_probe")?;
    Ok(mount("/dev/pmem0", "/image", "erofs", MountFlags::RDONLY, c"dax=always")?)
}

pub(super) fn set_read_only(is_read_only: bool) -> io::Result<()> {
    let flags = if is_read_only { MountFlags::RDONLY } else { MountFlags::empty() };
    mount_remount("/", MountFlags::BIND | flags, "").context("remount the root file system")
}

/// Bind-mounts `path` on itself, so that it stays writable when the root becomes read-only.
pub(super) fn keep_writable(path: &str) -> io::Result<()> {
    let is_directory = create_mount_point(Path::new(path), true).is_ok();
    if is_directory && fs::canonicalize(path)? != Path::new("/") {
        mount_bind(path, path).context(format_args!("make the image's volume {path}"))?;
    }
    Ok(())
}

/// Files that the agent mounts over the image's, keyed by target path. They stay open, so that a
/// restored VM can update them without a path lookup or a mount.
pub(super) struct MountedFiles(BTreeMap<String, File>);

impl MountedFiles {
    pub(super) const NONE: Self = Self(BTreeMap::new());

    /// Sets the content of `target`. `mode` applies only to a new file.
    pub(super) fn write(&mut self, target: &str, mode: u32, content: &str) -> io::Result<()> {
        let number = self.0.len();
        let file = match self.0.entry(target.to_owned()) {
            Entry::Occupied(mounted) => mounted.into_mut(),
            Entry::Vacant(entry) => {
                let source = Path::new(AGENT_DIR).join(number.to_string());
                let file = File::options().read(true).write(true).create_new(true).open(&source)?;
                file.set_permissions(Permissions::from_mode(mode))?;
                bind_mount(&source, Path::new(target))?;
                entry.insert(file)
            }
        };
        file.write_all_at(content.as_bytes(), 0)?;
        file.set_len(content.len() as u64)
    }

    /// Reads up to `bytes_max` bytes of the file, even if `target` was since unmounted or replaced.
    pub(super) fn read(&self, target: &str, bytes_max: usize) -> Vec<u8> {
        let mut content = vec![0; bytes_max];
        let length = self.0.get(target).and_then(|file| file.read_at(&mut content, 0).ok());
        content.truncate(length.unwrap_or(0));
        content
    }
}

/// Mounts a file or directory at `target`, which is created if it is missing.
pub(super) fn bind_mount(source: &Path, target: &Path) -> io::Result<()> {
    create_mount_point(target, source.is_dir())?;
    Ok(mount_bind(source, target)?)
}

fn create_mount_point(path: &Path, is_directory: bool) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() == is_directory => return Ok(()),
        Ok(_) if is_directory => return Err(io::ErrorKind::NotADirectory.into()),
        Ok(_) => return Err(io::ErrorKind::IsADirectory.into()),
        // A dangling link, such as a resolv.conf that points to the files of systemd-resolved.
        Err(_) if path.is_symlink() => fs::remove_file(path)?,
        Err(_) => {}
    }
    if is_directory {
        return fs::create_dir_all(path);
    }
    path.parent().map(fs::create_dir_all).transpose()?;
    File::create(path).map(drop)
}
