//! Adds the default user of sandbox APIs such as E2B's to a container whose image lacks it. Running
//! a command for this would cost a sixth of a short-lived sandbox's CPU time.

use std::{collections::BTreeSet, io, path::Path};

use rustix::{
    fs::{AtFlags, chownat, fstat},
    process::{Gid, Uid},
};

use crate::root_dir::{Kind, RootDir};

const NAME: &str = "user";
const HOME: &str = "/home/user";
const FIRST_ID: u32 = 1_000;
const SUDOERS: &str = "/etc/sudoers.d/user";
const CODE: &str = "/code";
/// The directories in which the user can install programs, as in E2B's templates. Python's package
/// directory is left out: pip could not upgrade root's packages there, and otherwise uses the home.
const WRITABLE: [&str; 8] = [
    CODE,
    "/usr/local",
    "/usr/local/bin",
    "/usr/local/etc",
    "/usr/local/include",
    "/usr/local/lib",
    "/usr/local/lib/node_modules",
    "/usr/local/share",
];
/// A login script that makes the programs available which pip installs in the home directory.
const PROFILE: &str = "/etc/profile.d/user-path.sh";

/// Adds the user and its home, unless both exist. Call it before anything is mounted in the
/// container, so that no symlink in the image can lead into a volume.
pub fn add(root_dir: &RootDir) -> io::Result<()> {
    let exists = |path: &str| root_dir.find(Path::new(path)).is_ok();
    let passwd = root_dir.read("/etc/passwd").unwrap_or_default();
    let existing = passwd.lines().find_map(|line| {
        let fields = line.strip_prefix(NAME)?.strip_prefix(':')?;
        id_in(fields, 1).zip(id_in(fields, 2))
    });
    let (uid, gid) = match existing {
        Some(_) if exists(HOME) && exists(PROFILE) => return Ok(()),
        Some(ids) => ids,
        None => {
            let id = free_id(&passwd, &root_dir.read("/etc/group").unwrap_or_default());
            root_dir.add_line("/etc/passwd", &format!("{NAME}:x:{id}:{id}::{HOME}:/bin/bash"))?;
            root_dir.add_line("/etc/group", &format!("{NAME}:x:{id}:"))?;
            if exists("/etc/shadow") {
                root_dir.add_line("/etc/shadow", &format!("{NAME}:*:1::::::"))?;
            }
            (id, id)
        }
    };
    // The kernel treats this ID as "unchanged".
    if uid == u32::MAX || gid == u32::MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let (uid, gid) = (Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)));
    // An image with an unusual layout must still start.
    let _ = allow_installs(root_dir, uid, gid);
    if existing.is_some() && exists(HOME) {
        return Ok(());
    }
    root_dir.add_line(SUDOERS, &format!("{NAME} ALL=(ALL:ALL) NOPASSWD: ALL"))?;
    let home = root_dir.find_or_create(Path::new(HOME), Kind::Directory)?;
    Ok(chownat(home, "", uid, gid, AtFlags::EMPTY_PATH)?)
}

/// Gives the user those of the [`WRITABLE`] directories that belong to root, but not their contents.
fn allow_installs(root_dir: &RootDir, uid: Option<Uid>, gid: Option<Gid>) -> io::Result<()> {
    root_dir.add_line(PROFILE, r#"PATH="$PATH:$HOME/.local/bin""#)?;
    root_dir.find_or_create(Path::new(CODE), Kind::Directory)?;
    for directory in WRITABLE.iter().filter_map(|path| root_dir.find(Path::new(path)).ok()) {
        if fstat(&directory)?.st_uid == 0 {
            chownat(directory, "", uid, gid, AtFlags::EMPTY_PATH)?;
        }
    }
    Ok(())
}

/// Returns the first ID that no user or group has.
fn free_id(passwd: &str, group: &str) -> u32 {
    let used_ids: BTreeSet<u32> =
        passwd.lines().chain(group.lines()).filter_map(|line| id_in(line, 2)).collect();
    (FIRST_ID..u32::MAX).find(|id| !used_ids.contains(id)).unwrap_or(u32::MAX)
}

fn id_in(line: &str, column: usize) -> Option<u32> {
    line.split(':').nth(column)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, File},
        os::unix::fs::{MetadataExt, symlink},
    };

    use super::*;

    fn image(passwd: &str) -> (tempfile::TempDir, RootDir) {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("etc")).unwrap();
        fs::write(root.path().join("etc/passwd"), passwd).unwrap();
        let root_dir = RootDir::new(File::open(root.path()).unwrap().into());
        (root, root_dir)
    }

    #[test]
    fn the_id_is_unused_by_all_users_and_groups() {
        assert_eq!(free_id("", ""), 1_000);
        assert_eq!(free_id("node:x:1000:7::/:/bin/sh\n", "staff:x:1001:\n"), 1_002);
    }

    #[test]
    fn adding_an_existing_user_creates_its_home_and_is_idempotent() {
        let uid = rustix::process::getuid().as_raw();
        let gid = rustix::process::getgid().as_raw();
        let passwd = format!("user:x:{uid}:{gid}::/home/user:/bin/sh\n");
        let (root, root_dir) = image(&passwd);
        add(&root_dir).unwrap();
        add(&root_dir).unwrap();
        assert_eq!(root_dir.read("/etc/passwd").unwrap(), passwd);
        assert_eq!(root_dir.read(SUDOERS).unwrap().lines().count(), 1);
        assert_eq!(fs::metadata(root.path().join("home/user")).unwrap().uid(), uid);
    }

    #[test]
    fn a_line_starts_on_a_new_line_and_stays_inside_the_root() {
        let (root, root_dir) = image("root:x:0:0::/root:/bin/sh");
        root_dir.add_line("/etc/passwd", "new").unwrap();
        assert_eq!(root_dir.read("/etc/passwd").unwrap(), "root:x:0:0::/root:/bin/sh\nnew\n");
        let outside = tempfile::NamedTempFile::new().unwrap();
        symlink(outside.path(), root.path().join("etc/group")).unwrap();
        root_dir.add_line("/etc/group", "new").unwrap();
        assert_eq!(root_dir.read("/etc/group").unwrap(), "new\n");
        assert_eq!(fs::read(outside.path()).unwrap(), b"");
        assert!(root_dir.add_line("/etc", "new").is_err());
    }
}
