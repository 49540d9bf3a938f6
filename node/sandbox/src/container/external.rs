//! The parts of a container that Boss decides even when another runtime creates it: its root file system, volumes, user,
//! capabilities, seccomp profile and masked paths. They come from the same code as those of a native container.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FileType, Mode, OFlags, fstat, open},
    mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount_change, unmount},
    process::{chdir, chroot, fchdir},
};
use serde_json::Value;

use super::{
    Context, Identity, Mount, RootFs, Seccomp, Security, masks, mounts, privileges, root,
    root_dir::{Kind, RootDir, is_normalized},
    seccomp, volumes,
};

/// The image's layers and the container's writable layer, mounted at [`RootFs::files`].
pub struct Root {
    directory: File,
    /// The user of the container's program.
    pub identity: Identity,
}

impl Root {
    /// Mounts the root in a new mount namespace of the calling thread, and populates empty volumes
    /// from the image. Requires root.
    pub fn mount(root: &RootFs, security: &Security) -> io::Result<Self> {
        root::unshare_mounts().context("create a mount namespace")?;
        root::stop_mount_propagation()?;
        let populated =
            volumes::mounts_to_populate(
                root,
                |mount| Ok(root::clone_mount(mount, false, None)?.0),
            )?;
        root::mount_overlay(root, root::UpperLayer::Writable, MountFlags::NODEV, true)
            .context("mount the image's layers")?;
        let host = File::open("/")?;
        let directory = File::open(&root.files)?;
        let root_dir = RootDir::new(directory.try_clone()?.into());
        // Use chroot so that no symlink in the image can lead to the host's files.
        fchdir(&directory)?;
        chroot(".")?;
        let prepared = volumes::prepare(&root_dir, root, &populated, security.read_only_root);
        fchdir(&host)?;
        chroot(".")?;
        chdir("/")?;
        prepared?;
        Ok(Self { identity: Identity::find(&root_dir, &root.user, security)?, directory })
    }

    /// Returns a path to the root that is valid in every thread of this process.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.directory.as_raw_fd()).into()
    }

    /// Makes the container trust the credential proxy, if it has credentials.
    pub fn install_ca(&self, container: &super::Container) -> io::Result<()> {
        let root_dir = RootDir::new(self.directory.try_clone()?.into());
        boss_guest::trust::install(
            &root_dir,
            &container.trusted_ca,
            &container.sudo_variables,
            &container.image_bundles,
        )
        .context("install the credential proxy's CA")
    }

    /// Creates `/tmp` unless the image has it.
    pub fn create_tmp(&self) -> io::Result<()> {
        let root_dir = RootDir::new(self.directory.try_clone()?.into());
        let path = Path::new("/tmp");
        if root_dir.find(path).is_err() {
            let created = root_dir.find_or_create(path, Kind::Directory).context("create /tmp")?;
            rustix::fs::chmodat(
                &created,
                ".",
                Mode::from_raw_mode(0o1777),
                rustix::fs::AtFlags::empty(),
            )?;
        }
        Ok(())
    }
}

/// Mounts each source at a numbered path in `staging` and returns those paths. The mounts have
/// their subPath resolved and are nodev and nosuid. A runtime that bind-mounts such a path cannot
/// be redirected by a symlink in the volume.
pub fn stage(specs: &[Mount], staging: &Path) -> io::Result<Vec<PathBuf>> {
    boss_base::files::create_private_directory(staging)?;
    let stage_mount = |(index, spec): (usize, &Mount)| {
        if !is_normalized(&spec.target) {
            let problem =
                format!("{}: the path must be absolute, without ..", spec.target.display());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
        }
        let (mount, _) = root::clone_mount(spec, false, None)?;
        let mount_point = staging.join(index.to_string());
        match FileType::from_raw_mode(fstat(&mount)?.st_mode) {
            FileType::Directory => fs::create_dir(&mount_point)?,
            _ => drop(File::create_new(&mount_point)?),
        }
        mounts::attach(&mount, open(&mount_point, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)?;
        // Otherwise, unmounting it would also unmount the mounts below the source.
        mount_change(&mount_point, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        Ok(mount_point)
    };
    specs.iter().enumerate().map(stage_mount).collect()
}

/// Undoes [`stage`]. Never removes recursively, because a path that is still mounted holds a
/// volume's data.
pub fn unstage(staging: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(staging) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let mount_point = entry?.path();
        let _ =
            mount_change(&mount_point, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC);
        let _ = unmount(&mount_point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        fs::remove_dir(&mount_point).or_else(|_| fs::remove_file(&mount_point))?;
    }
    fs::remove_dir(staging)
}

/// Returns the names of the container's capabilities, with `CAP_`. Excludes those that this process
/// lacks.
pub fn capabilities(security: &Security) -> io::Result<Vec<String>> {
    let permitted = rustix::thread::capabilities(None)?.permitted;
    let granted = privileges::granted_capabilities(security)?.intersection(permitted);
    Ok(granted.iter_names().map(|(name, _)| format!("CAP_{name}")).collect())
}

/// Returns the container's seccomp profile in the format of the OCI runtime specification, or
/// `None` if it is unconfined.
pub fn seccomp_profile(security: &Security) -> io::Result<Option<Value>> {
    Ok(match security.seccomp {
        Seccomp::Default => {
            Some(seccomp::oci::profile(privileges::granted_capabilities(security)?))
        }
        Seccomp::Unconfined => None,
    })
}

/// Returns the paths to hide from the container.
#[must_use]
pub fn masked_paths() -> Vec<String> {
    let in_proc = masks::HIDDEN_IN_PROC.iter().map(|path| format!("/proc/{path}"));
    in_proc.chain(masks::HIDDEN_IN_SYS.iter().map(|path| format!("/sys/{path}"))).collect()
}

/// Returns the paths to make read-only in the container.
#[must_use]
pub fn read_only_paths() -> Vec<String> {
    masks::READ_ONLY_IN_PROC.iter().map(|path| format!("/proc/{path}")).collect()
}
