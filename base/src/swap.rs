//! Inspects the host's swap, and keeps a service's memory out of swap that is not encrypted. Never
//! changes which swap the host uses.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The cgroup of the services that systemd has not started.
const SERVICES_CGROUP: &str = "boss-services";
const SWAP_LIMIT: &str = "memory.swap.max";

/// The host's swap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Swap {
    /// The size of all swap areas.
    pub total_bytes: u64,
    /// The unused part of them.
    pub free_bytes: u64,
    /// The areas that are not known to be encrypted or in memory. A cgroup cannot choose among areas.
    pub unencrypted: Vec<String>,
}

impl Swap {
    /// Reads the active swap areas.
    #[must_use]
    pub fn read() -> Self {
        let table = fs::read_to_string("/proc/swaps").unwrap_or_default();
        Self::parse(&table, |area| {
            block_device(area).is_some_and(|device| is_confidential(&device))
        })
    }

    fn parse(table: &str, is_confidential: impl Fn(&str) -> bool) -> Self {
        let bytes = |kib: &str| kib.parse::<u64>().unwrap_or(0) << 10;
        let mut swap = Self::default();
        for line in table.lines().skip(1) {
            if let [area, _, size, used, ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
                swap.total_bytes += bytes(size);
                swap.free_bytes += bytes(size).saturating_sub(bytes(used));
                swap.unencrypted.extend((!is_confidential(area)).then(|| area.to_owned()));
            }
        }
        swap
    }
}

/// Returns the sysfs directory of the device that holds a swap area.
fn block_device(area: &str) -> Option<PathBuf> {
    let metadata = fs::metadata(area).ok()?;
    let id = if metadata.file_type().is_block_device() { metadata.rdev() } else { metadata.dev() };
    Some(format!("/sys/dev/block/{}:{}", rustix::fs::major(id), rustix::fs::minor(id)).into())
}

/// Whether no plain text that is written to the device reaches a disk.
fn is_confidential(device: &Path) -> bool {
    let read = |name: &str| fs::read_to_string(device.join(name)).unwrap_or_default();
    let is_zram = device.join("comp_algorithm").exists();
    if is_zram {
        return matches!(read("backing_dev").trim(), "" | "none");
    }
    let uuid = read("dm/uuid");
    let lower: Vec<_> =
        fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().collect();
    ["CRYPT-PLAIN", "CRYPT-LUKS"].iter().any(|prefix| uuid.starts_with(prefix))
        || (!lower.is_empty() && lower.iter().all(|entry| is_confidential(&entry.path())))
}

/// If the host has unencrypted swap, keeps this process, its children and their files on tmpfs out
/// of it, or logs why it cannot. Call it before any secret is read.
pub fn protect_process() {
    let areas = Swap::read().unencrypted.join(", ");
    if !areas.is_empty()
        && let Err(error) = disable_for_own_cgroup()
    {
        tracing::warn!(areas, %error, "keys and Secrets can reach unencrypted swap: encrypt or disable it");
    }
}

fn disable_for_own_cgroup() -> io::Result<()> {
    let root = Path::new(CGROUP_ROOT);
    let memberships = fs::read_to_string("/proc/self/cgroup")?;
    let path = memberships.lines().find_map(|line| line.strip_prefix("0::/"));
    let Some(path) = path.filter(|_| root.join("cgroup.controllers").exists()) else {
        return Err(io::Error::other("the host does not use cgroup v2"));
    };
    let own_limit = root.join(path).join(SWAP_LIMIT);
    if fs::read_to_string(own_limit).is_ok_and(|limit| limit.trim() == "0") {
        return Ok(());
    }
    // A supervisor finds its processes by their cgroup.
    if std::env::var_os("SYSTEMD_EXEC_PID")
        .is_some_and(|pid| pid == *std::process::id().to_string())
    {
        return Err(io::Error::other("the unit lacks MemorySwapMax=0"));
    }
    let services = root.join(SERVICES_CGROUP);
    fs::create_dir_all(&services)?;
    fs::write(services.join(SWAP_LIMIT), "0")?;
    fs::write(services.join("cgroup.procs"), "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_areas_count_and_the_unencrypted_ones_are_named() {
        let table =
            "Filename Type Size Used Priority\n/dev/zram0 partition 8 2 100\n/swap file 4 0 -2\n";
        let expected =
            Swap { total_bytes: 12 << 10, free_bytes: 10 << 10, unencrypted: vec!["/swap".into()] };
        assert_eq!(Swap::parse(table, |area| area.contains("zram")), expected);
    }

    #[test]
    fn a_device_is_confidential_only_if_every_path_to_a_disk_is_encrypted() {
        let luks = ("slaves/a/dm/uuid", "CRYPT-LUKS2-1");
        for (files, expected) in [
            (vec![], false),
            (vec![("comp_algorithm", "lz4"), ("backing_dev", "none\n")], true),
            (vec![("comp_algorithm", "lz4"), ("backing_dev", "/dev/sda2\n")], false),
            (vec![("dm/uuid", "CRYPT-PLAIN-swap")], true),
            (vec![("dm/uuid", "CRYPT-INTEGRITY-swap")], false),
            (vec![("dm/uuid", "LVM-1"), luks], true),
            (vec![("dm/uuid", "LVM-1"), luks, ("slaves/b/size", "1")], false),
        ] {
            let device = tempfile::tempdir().unwrap();
            for (name, text) in &files {
                let path = device.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            assert_eq!(is_confidential(device.path()), expected, "{files:?}");
        }
    }
}
