//! Finds a tmpfs for in-memory volumes. Their files never reach a disk and are lost on reboot.

use std::{
    env, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use boss_base::files::create_private_directory;

use crate::disk::is_tmpfs;

const RUNTIME_DIR_VARIABLE: &str = "XDG_RUNTIME_DIR";

/// The agent's directory on a tmpfs, created on first use.
#[derive(Debug)]
pub(crate) struct Memory {
    name: String,
    directory: OnceLock<PathBuf>,
}

impl Memory {
    pub(super) fn new(id: &str) -> Self {
        Self { name: format!("boss-volumes-{id}"), directory: OnceLock::new() }
    }

    /// Returns the existing directories that an agent with this ID may have chosen.
    pub(super) fn existing_dirs(&self) -> impl Iterator<Item = PathBuf> {
        candidates().map(|root| root.join(&self.name)).filter(|dir| dir.exists())
    }

    /// Returns the chosen directory, if any.
    pub(super) fn chosen_dir(&self) -> Option<PathBuf> {
        self.directory.get().cloned()
    }

    /// Chooses and creates the directory, unless it exists.
    pub(super) fn open(&self) -> io::Result<()> {
        if let Some(dir) = self.directory.get() {
            return create_private_directory(dir);
        }
        let mut dirs = candidates().map(|root| root.join(&self.name));
        let directory = dirs.find(|dir| create_owned_dir(dir).is_ok()).ok_or_else(|| {
            let problem = format!(
                "the node has no tmpfs that the agent can write to: mount a tmpfs at /dev/shm, or set {RUNTIME_DIR_VARIABLE}"
            );
            io::Error::new(io::ErrorKind::Unsupported, problem)
        })?;
        self.directory.get_or_init(|| directory);
        Ok(())
    }
}

/// Returns the candidate directories that are on a tmpfs. On most machines all are; in containers
/// often only the last one.
fn candidates() -> impl Iterator<Item = PathBuf> {
    let runtime_dir =
        env::var_os(RUNTIME_DIR_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from);
    let roots = [Some(PathBuf::from("/run")), runtime_dir, Some(PathBuf::from("/dev/shm"))];
    roots.into_iter().flatten().filter(|path| is_tmpfs(path))
}

/// Creates a private directory. The parent may be world-writable, so an existing directory must
/// belong to this user.
fn create_owned_dir(dir: &Path) -> io::Result<()> {
    create_private_directory(dir)?;
    let metadata = dir.symlink_metadata()?;
    let is_private = metadata.is_dir()
        && metadata.uid() == rustix::process::geteuid().as_raw()
        && metadata.mode() & 0o077 == 0;
    if is_private { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}
