//! Finds out whether a node agent sees the same files as this process. In a container with the
//! host's network, either one has the host's name and boot id, but files of its own.

use std::{
    fs,
    path::{Path, PathBuf},
};

use boss_base::proc_stat;

/// Whether an agent on this machine finds the same file at each of these paths. Blocks.
pub(super) fn shares(paths: &[PathBuf]) -> bool {
    // Unlike its root directory, the mount table of another user's process is readable.
    let read = |process: &dyn std::fmt::Display, name: &str| {
        let bytes = fs::read(format!("/proc/{process}/{name}")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let own = read(&"self", "mountinfo");
    // A missing path is created on the file system of its nearest ancestor.
    let resolved =
        paths.iter().filter_map(|path| path.ancestors().find_map(|path| path.canonicalize().ok()));
    let paths: Vec<PathBuf> = resolved.chain(paths.iter().cloned()).collect();
    (proc_stat::all_pids().unwrap_or_default().iter())
        .filter(|pid| read(pid, "comm") == "boss-node\n")
        .map(|pid| read(pid, "mountinfo"))
        .any(|table| paths.iter().all(|path| locate(&table, path) == locate(&own, path)))
}

/// Returns the device of a path, and the path within that file system, from a `mountinfo` file.
fn locate<'t>(table: &'t str, path: &Path) -> Option<(&'t str, PathBuf)> {
    let path = [("\\", "\\134"), (" ", "\\040"), ("\t", "\\011"), ("\n", "\\012")]
        .iter()
        .fold(path.to_string_lossy().into_owned(), |path, (plain, escaped)| {
            path.replace(plain, escaped)
        });
    let mounts = table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(2);
        let (device, root, mount_point) = (fields.next()?, fields.next()?, fields.next()?);
        let rest = Path::new(&path).strip_prefix(mount_point).ok()?;
        Some((mount_point.len(), (device, Path::new(root).join(rest))))
    });
    // Of several mounts on one directory, the last is on top.
    mounts.max_by_key(|(depth, _)| *depth).map(|(_, location)| location)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_shares_only_the_directories_that_are_mounted_at_their_own_paths() {
        let host = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n";
        let container = "2 0 0:40 / / rw - overlay overlay rw\n\
            3 2 8:1 /srv/my\\040data /srv/my\\040data rw - ext4 /dev/sda1 rw\n\
            4 2 8:1 /srv/node /etc/boss rw - ext4 /dev/sda1 rw\n\
            5 2 8:1 /tmp /tmp rw - ext4 /dev/sda1 rw\n\
            6 5 0:41 / /tmp rw - tmpfs none rw\n";
        let is_shared =
            |path: &str| locate(host, Path::new(path)) == locate(container, Path::new(path));
        assert!(is_shared("/srv/my data") && is_shared("/srv/my data/file"));
        for path in ["/srv", "/srv/my data2", "/etc/boss", "/tmp/file"] {
            assert!(!is_shared(path), "{path}");
        }
    }
}
