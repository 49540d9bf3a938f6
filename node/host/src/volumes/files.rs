//! Volumes whose files the agent writes. Each version of the files has its own directory, to which
//! one symlink points. Renaming a new symlink over it replaces all files atomically. The names
//! match those of Kubernetes, which applications rely on:
//!
//! ```text
//! app.conf -> ..data/app.conf
//! ..data   -> ..7
//! ..7/app.conf
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    io::{self, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, symlink},
    path::{Component, Path, PathBuf},
};

use bytes::Bytes;

use super::{removal, set_group};

/// The symlink to the current version.
const CURRENT_LINK: &str = "..data";
/// The temporary symlink that is renamed over the current one.
const TEMPORARY_LINK: &str = "..data.new";
const DIR_MODE: u32 = 0o755;
/// The permission that the volume's fsGroup gets.
const GROUP_READ: u32 = 0o040;

/// The files of a volume, by relative path.
pub type Files = BTreeMap<PathBuf, File>;

/// One file.
#[derive(Clone, PartialEq, Eq)]
pub struct File {
    /// The content.
    pub bytes: Bytes,
    /// Its permissions.
    pub mode: u32,
}

/// Omits the content, which may be a secret.
impl std::fmt::Debug for File {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes, {:o}", self.bytes.len(), self.mode)
    }
}

/// Updates the volume to hold exactly these files. Does nothing if it already does.
pub(super) fn put(dir: &Path, files: &Files, group: Option<u32>) -> io::Result<()> {
    let current = fs::read_link(dir.join(CURRENT_LINK)).ok();
    let is_same = current
        .as_ref()
        .is_some_and(|version_dir| matches_files(&dir.join(version_dir), files, group));
    if !is_same {
        let version_dir = PathBuf::from(format!("..{}", version_number(current.as_deref()) + 1));
        // An agent that crashed may have left a partial directory.
        removal::remove(&dir.join(&version_dir))?;
        write(&dir.join(&version_dir), files, group)?;
        removal::remove(&dir.join(TEMPORARY_LINK))?;
        symlink(&version_dir, dir.join(TEMPORARY_LINK))?;
        fs::rename(dir.join(TEMPORARY_LINK), dir.join(CURRENT_LINK))?;
    }
    sync_links(dir, files)?;
    fs::set_permissions(dir, Permissions::from_mode(DIR_MODE))
}

fn version_number(version_dir: Option<&Path>) -> u64 {
    let name = version_dir.and_then(Path::to_str).and_then(|name| name.strip_prefix(".."));
    name.and_then(|number| number.parse().ok()).unwrap_or(0)
}

fn mode(file: &File, group: Option<u32>) -> u32 {
    file.mode | group.map_or(0, |_| GROUP_READ)
}

fn write(version_dir: &Path, files: &Files, group: Option<u32>) -> io::Result<()> {
    let create_dir = |path: &Path| {
        fs::create_dir(path)?;
        // Override the agent's umask.
        fs::set_permissions(path, Permissions::from_mode(DIR_MODE))
    };
    create_dir(version_dir)?;
    for (path, file) in files {
        let file_path = version_dir.join(path);
        let parents: Vec<_> =
            file_path.ancestors().skip(1).take_while(|parent| *parent != version_dir).collect();
        parents.into_iter().rev().filter(|parent| !parent.is_dir()).try_for_each(create_dir)?;
        let mut options = fs::File::options();
        let mut output = options.write(true).create_new(true).mode(0o600).open(&file_path)?;
        output.write_all(&file.bytes)?;
        if let Some(group) = group {
            set_group(&file_path, group)?;
        }
        output.set_permissions(Permissions::from_mode(mode(file, group)))?;
    }
    Ok(())
}

/// Whether the directory holds exactly these files. Checks the content on disk, because a power
/// failure may have corrupted it.
fn matches_files(version_dir: &Path, files: &Files, group: Option<u32>) -> bool {
    let is_same = |(path, file): (&PathBuf, &File)| {
        let file_path = version_dir.join(path);
        let metadata = file_path.symlink_metadata().ok();
        metadata.is_some_and(|metadata| {
            metadata.is_file()
                && metadata.mode() & 0o7777 == mode(file, group)
                && group.is_none_or(|group| metadata.gid() == group)
        }) && fs::read(file_path).is_ok_and(|bytes| bytes == file.bytes)
    };
    count_files(version_dir) == Some(files.len()) && files.iter().all(is_same)
}

fn count_files(dir: &Path) -> Option<usize> {
    let mut count = 0;
    for entry in fs::read_dir(dir).ok()? {
        let entry = entry.ok()?;
        count += if entry.file_type().ok()?.is_dir() { count_files(&entry.path())? } else { 1 };
    }
    Some(count)
}

/// Creates a mount point for a nested volume at `path`, because this volume is read-only in the
/// container.
pub(super) fn create_mount_point(dir: &Path, path: &Path, is_dir: bool) -> io::Result<()> {
    let mut target = dir.to_owned();
    let mut parts = path.components().peekable();
    while let Some(Component::Normal(name)) = parts.next() {
        target.push(name);
        match target.symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => {}
            // One of the volume's own files is at this path, or an earlier container run created
            // the mount point.
            Ok(_) => break,
            Err(_) if is_dir || parts.peek().is_some() => {
                fs::create_dir(&target)?;
                fs::set_permissions(&target, Permissions::from_mode(DIR_MODE))?;
            }
            Err(_) => drop(fs::File::create_new(&target)?),
        }
    }
    Ok(())
}

/// Whether the entry is a mount point, whose removal would detach the mount from the container. All
/// other entries are symlinks or start with two dots.
fn is_mount_point(dir: &Path, name: &str) -> bool {
    let metadata = dir.join(name).symlink_metadata();
    !name.starts_with("..") && metadata.is_ok_and(|metadata| !metadata.is_symlink())
}

/// Links every top-level entry of the current version, and removes everything else except mount
/// points.
fn sync_links(dir: &Path, files: &Files) -> io::Result<()> {
    let current = fs::read_link(dir.join(CURRENT_LINK))?;
    let names: BTreeSet<String> = files.keys().filter_map(|path| first_component(path)).collect();
    let link_target = |name: &str| fs::read_link(dir.join(name)).ok();
    for name in &names {
        let target = Path::new(CURRENT_LINK).join(name);
        if link_target(name).as_ref() != Some(&target) && !is_mount_point(dir, name) {
            removal::remove(&dir.join(name))?;
            symlink(target, dir.join(name))?;
        }
    }
    for entry in removal::entries(dir)? {
        let is_needed = entry == CURRENT_LINK
            || current.as_path() == Path::new(&entry)
            || names.contains(&entry);
        if !is_needed && !is_mount_point(dir, &entry) {
            removal::remove(&dir.join(entry))?;
        }
    }
    Ok(())
}

fn first_component(path: &Path) -> Option<String> {
    path.components().find_map(|part| match part {
        Component::Normal(name) => Some(name.to_string_lossy().into_owned()),
        _ => None,
    })
}
