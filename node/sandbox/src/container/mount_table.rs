//! Reads a container's mounts, and decides which of them CRIU recreates and which the monitor
//! provides.

use std::{
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
};

use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use super::RootFs;

/// A mount whose contents are not in a checkpoint. The sandbox that restores it must have the same.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExternalMount {
    /// The mount point in the container.
    pub(crate) path: PathBuf,
    pub(crate) is_read_only: bool,
    /// Whether its files are in memory. That may differ between nodes.
    #[serde(skip)]
    pub(crate) is_tmpfs: bool,
}

/// Returns the external mounts of the container of `pid`, ordered by path.
pub(crate) fn external_mounts(pid: Pid, root: &RootFs) -> io::Result<Vec<ExternalMount>> {
    let table = fs::read(format!("/proc/{pid}/mountinfo"))?;
    Ok(parse(&table, |path| root.mounts.iter().any(|mount| mount.target == path)))
}

fn parse(table: &[u8], is_volume: impl Fn(&Path) -> bool) -> Vec<ExternalMount> {
    let mut external: Vec<ExternalMount> = Vec::new();
    let mut dev_number: &[u8] = &[];
    for line in table.split(|byte| *byte == b'\n') {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let kind = fields.iter().skip_while(|field| **field != b"-").nth(1);
        let (&[_, _, number, _, path, options, ..], Some(&kind)) = (&fields[..], kind) else {
            continue;
        };
        let path = unescape(path);
        if path == Path::new("/dev") && !is_volume(&path) {
            dev_number = number;
        }
        // These belong to the container's own namespaces, or have contents that CRIU saves.
        let is_recreated = path == Path::new("/")
            || matches!(kind, b"proc" | b"mqueue")
            || number == dev_number
            || path == Path::new("/dev/shm");
        if is_volume(&path) || !is_recreated {
            external.retain(|covered| covered.path != path);
            let is_read_only = options.starts_with(b"ro");
            external.push(ExternalMount { path, is_read_only, is_tmpfs: kind == b"tmpfs" });
        }
    }
    external.sort_by(|left, right| left.path.cmp(&right.path));
    external
}

/// Replaces the octal escapes with which the kernel writes white space and backslashes.
fn unescape(mut escaped: &[u8]) -> PathBuf {
    let mut path = Vec::new();
    while let [first, rest @ ..] = escaped {
        let digits = rest.get(..3).and_then(|digits| str::from_utf8(digits).ok());
        match digits.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) if *first == b'\\' => {
                path.push(byte);
                escaped = &rest[3..];
            }
            _ => {
                path.push(*first);
                escaped = rest;
            }
        }
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_root_and_the_containers_own_file_systems_are_recreated() {
        let table = b"1 0 0:40 / / rw - overlay overlay rw\n\
            2 1 0:41 / /proc rw - proc none rw\n\
            3 2 0:6 /null /proc/kcore rw master:2 - devtmpfs udev rw\n\
            4 1 0:42 / /dev rw - tmpfs none rw\n\
            5 4 0:42 /null /dev/null rw - tmpfs none rw\n\
            6 4 0:43 / /dev/shm rw - tmpfs none rw\n\
            7 1 8:1 /claims/c /my\\040data\\134 ro,nodev - ext4 /dev/sda rw\n\
            8 1 0:44 / /cache rw - tmpfs none rw\n";
        let mount = |path: &str, is_read_only, is_tmpfs| ExternalMount {
            path: path.into(),
            is_read_only,
            is_tmpfs,
        };
        let expected = [
            mount("/cache", false, true),
            mount("/my data\\", true, false),
            mount("/proc/kcore", false, false),
        ];
        assert_eq!(parse(table, |_| false), expected);
        let with_volume = parse(table, |path| path == Path::new("/dev/shm"));
        assert!(with_volume.contains(&mount("/dev/shm", false, true)), "{with_volume:?}");
    }
}
