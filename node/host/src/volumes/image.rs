//! Image volumes. Each has a directory on disk with the digest of its image. Its files are a read-only
//! overlay of the image's layers, or a copy of them if the agent cannot mount one. All I/O blocks.

use std::{
    ffi::CString,
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use boss_base::files::create_private_directory;
use boss_proto::{ids::Uid, image::Digest};
use boss_sandbox::{container::lazy_layers::overlay_options, proc_stat::boot_id};
use rustix::mount::{MountFlags, mount};

use super::{Medium, Volumes, empty::is_mounted, removal};

/// No volume can have such a name, so no container can write to the directory.
const DIR_PREFIX: &str = "@image-";
const DIGEST_FILE: &str = "digest";
const COPIES_DIR: &str = "copies";
/// The kernel truncates longer mount options.
const OPTIONS_BYTES_MAX: usize = 4_095;

/// One image volume of a pod.
#[derive(Debug, Clone)]
pub struct ImageVolume {
    volumes: Volumes,
    pod: Uid,
    name: String,
    dir: PathBuf,
}

impl Volumes {
    /// Returns the pod's image volume of this name, which may not exist yet.
    pub fn image(&self, pod: &Uid, name: &str) -> ImageVolume {
        let dir = self.0.disk.join(pod.as_str()).join(format!("{DIR_PREFIX}{name}"));
        ImageVolume { volumes: self.clone(), pod: pod.clone(), name: name.to_owned(), dir }
    }

    /// Returns the image of every image volume, with its pod.
    pub fn pinned_images(&self) -> Vec<(Uid, Digest)> {
        let mut pinned = Vec::new();
        for pod in removal::entries(&self.0.disk).unwrap_or_default() {
            let entries = removal::entries(&self.0.disk.join(&pod)).unwrap_or_default();
            let pod = Uid::from(&*pod);
            for name in entries.iter().filter_map(|entry| entry.strip_prefix(DIR_PREFIX)) {
                pinned.extend(self.image(&pod, name).digest().map(|digest| (pod.clone(), digest)));
            }
        }
        pinned
    }
}

impl ImageVolume {
    /// The empty directory that is the source of the volume's mounts until the image is pulled.
    pub fn placeholder(&self) -> PathBuf {
        self.dir.join("placeholder")
    }

    /// Returns the digest that the volume is pinned to, if any.
    pub fn digest(&self) -> Option<Digest> {
        fs::read_to_string(self.dir.join(DIGEST_FILE)).ok()?.parse().ok()
    }

    /// Pins the volume to an image for the life of the pod.
    pub fn pin(&self, digest: &Digest) -> io::Result<()> {
        fs::write(self.dir.join(DIGEST_FILE), digest.to_string())
    }

    /// Mounts the layers, lowest first, unless they are mounted. Returns the mount point, which is
    /// among the in-memory volumes, so that it is unmounted with them and counts as no disk usage.
    pub fn mount(&self, layers: &[PathBuf]) -> io::Result<PathBuf> {
        let target = self.volumes.prepare_path(&self.pod, &self.name, Medium::Memory)?;
        create_private_directory(&target)?;
        if is_mounted(&target)? {
            return Ok(target);
        }
        // Without an upper directory, not even a privileged container can make the overlay
        // writable. It then needs at least two lower directories.
        let empty = self.dir.join("empty");
        create_private_directory(&empty)?;
        // Data-only layers count too, and only the lowest directory can refer to them.
        let extra = overlay_options(layers);
        let empty = (!extra.starts_with("::")).then_some(&empty);
        let dirs: Vec<File> =
            layers.iter().rev().chain(empty).map(File::open).collect::<io::Result<_>>()?;
        let paths: Vec<String> =
            dirs.iter().map(|dir| format!("/proc/self/fd/{}", dir.as_raw_fd())).collect();
        let options = format!("lowerdir={}{extra}", paths.join(":"));
        if options.len() > OPTIONS_BYTES_MAX {
            return Err(io::Error::other("the image has too many layers"));
        }
        let options = CString::new(options)?;
        let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
        mount("overlay", &target, "overlay", flags, options.as_c_str())?;
        Ok(target)
    }

    /// The path of the complete copy. It is not synced, so it is valid only until the next boot.
    pub fn copy_path(&self) -> PathBuf {
        self.dir.join(COPIES_DIR).join(boot_id())
    }

    /// Removes incomplete and outdated copies, and returns an unused path for a new one.
    pub fn begin_copy(&self) -> io::Result<PathBuf> {
        let copies = self.dir.join(COPIES_DIR);
        removal::remove(&copies)?;
        Ok(copies.join(format!("{:016x}", rand::random::<u64>())))
    }

    /// Makes `files` the complete copy, and returns its path.
    pub fn finish_copy(&self, files: &Path) -> io::Result<PathBuf> {
        let path = self.copy_path();
        fs::rename(files, &path)?;
        Ok(path)
    }
}
