//! Files that the agent writes for containers. A whole set lies in a folder of its own, to which one link leads: renaming another
//! link over it exchanges all files in one instant. Kubernetes' programs know these names:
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

use super::{give_to, removal};

/// Leads to the current set.
const CURRENT: &str = "..data";
/// About to become it.
const NEXT: &str = "..data.new";
const FOLDER_MODE: u32 = 0o755;
/// What a group may do that a volume is for.
const GROUP_READS: u32 = 0o040;

/// By their paths in the volume.
pub type Files = BTreeMap<PathBuf, File>;

/// One file.
#[derive(Clone, PartialEq, Eq)]
pub struct File {
    /// What is in it.
    pub bytes: Bytes,
    /// Its permissions.
    pub mode: u32,
}

/// It may be a secret.
impl std::fmt::Debug for File {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes, {:o}", self.bytes.len(), self.mode)
    }
}

/// Gives the volume exactly these files. Does nothing if it has them.
pub(super) fn put(folder: &Path, files: &Files, group: Option<u32>) -> io::Result<()> {
    let current = fs::read_link(folder.join(CURRENT)).ok();
    let is_same = current.as_ref().is_some_and(|set| holds(&folder.join(set), files, group));
    if !is_same {
        let set = PathBuf::from(format!("..{}", number(current.as_deref()) + 1));
        // An agent that died may have left it half done.
        removal::remove(&folder.join(&set))?;
        write(&folder.join(&set), files, group)?;
        removal::remove(&folder.join(NEXT))?;
        symlink(&set, folder.join(NEXT))?;
        fs::rename(folder.join(NEXT), folder.join(CURRENT))?;
    }
    tidy(folder, files)?;
    fs::set_permissions(folder, Permissions::from_mode(FOLDER_MODE))
}

fn number(set: Option<&Path>) -> u64 {
    let name = set.and_then(Path::to_str).and_then(|name| name.strip_prefix(".."));
    name.and_then(|number| number.parse().ok()).unwrap_or(0)
}

fn mode(file: &File, group: Option<u32>) -> u32 {
    file.mode | group.map_or(0, |_| GROUP_READS)
}

fn write(set: &Path, files: &Files, group: Option<u32>) -> io::Result<()> {
    let make_folder = |path: &Path| {
        fs::create_dir(path)?;
        // Whatever the agent's own files are like.
        fs::set_permissions(path, Permissions::from_mode(FOLDER_MODE))
    };
    make_folder(set)?;
    for (path, file) in files {
        let place = set.join(path);
        let folders: Vec<_> = place.ancestors().skip(1).take_while(|above| *above != set).collect();
        folders.into_iter().rev().filter(|above| !above.is_dir()).try_for_each(make_folder)?;
        let mut options = fs::File::options();
        let mut written = options.write(true).create_new(true).mode(0o600).open(&place)?;
        written.write_all(&file.bytes)?;
        if let Some(group) = group {
            give_to(&place, group)?;
        }
        written.set_permissions(Permissions::from_mode(mode(file, group)))?;
    }
    Ok(())
}

/// Whether the set is what is wanted: also a power cut may have changed it.
fn holds(set: &Path, files: &Files, group: Option<u32>) -> bool {
    let is_same = |(path, file): (&PathBuf, &File)| {
        let place = set.join(path);
        let found = place.symlink_metadata().ok();
        found.is_some_and(|found| {
            found.is_file()
                && found.mode() & 0o7777 == mode(file, group)
                && group.is_none_or(|group| found.gid() == group)
        }) && fs::read(place).is_ok_and(|bytes| bytes == file.bytes)
    };
    count(set) == Some(files.len()) && files.iter().all(is_same)
}

fn count(folder: &Path) -> Option<usize> {
    let mut found = 0;
    for entry in fs::read_dir(folder).ok()? {
        let entry = entry.ok()?;
        found += if entry.file_type().ok()?.is_dir() { count(&entry.path())? } else { 1 };
    }
    Some(found)
}

/// Makes the place at `path` in the volume on which another one is mounted: containers may not write here.
pub(super) fn make_mount_point(folder: &Path, path: &Path, is_folder: bool) -> io::Result<()> {
    let mut place = folder.to_owned();
    let mut parts = path.components().peekable();
    while let Some(Component::Normal(name)) = parts.next() {
        place.push(name);
        match place.symlink_metadata() {
            Ok(found) if found.is_dir() => {}
            // One of the volume's own files is there, or an earlier execution had the place.
            Ok(_) => break,
            Err(_) if is_folder || parts.peek().is_some() => {
                fs::create_dir(&place)?;
                fs::set_permissions(&place, Permissions::from_mode(FOLDER_MODE))?;
            }
            Err(_) => drop(fs::File::create_new(&place)?),
        }
    }
    Ok(())
}

/// To remove one would take the mount away from the container. All else that we make is a link or begins with two dots.
fn is_mount_point(folder: &Path, name: &str) -> bool {
    let found = folder.join(name).symlink_metadata();
    !name.starts_with("..") && found.is_ok_and(|found| !found.is_symlink())
}

/// Links to all that is in the current set, and nothing else but mount points.
fn tidy(folder: &Path, files: &Files) -> io::Result<()> {
    let current = fs::read_link(folder.join(CURRENT))?;
    let names: BTreeSet<String> = files.keys().filter_map(|path| first(path)).collect();
    let links = |name: &str| fs::read_link(folder.join(name)).ok();
    for name in &names {
        let target = Path::new(CURRENT).join(name);
        if links(name).as_ref() != Some(&target) && !is_mount_point(folder, name) {
            removal::remove(&folder.join(name))?;
            symlink(target, folder.join(name))?;
        }
    }
    for entry in removal::entries(folder)? {
        let is_wanted =
            entry == CURRENT || current.as_path() == Path::new(&entry) || names.contains(&entry);
        if !is_wanted && !is_mount_point(folder, &entry) {
            removal::remove(&folder.join(entry))?;
        }
    }
    Ok(())
}

fn first(path: &Path) -> Option<String> {
    path.components().find_map(|part| match part {
        Component::Normal(name) => Some(name.to_string_lossy().into_owned()),
        _ => None,
    })
}
