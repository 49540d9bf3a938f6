//! Finds the device number of the disk that holds a directory, as cgroups need it.

use std::{fs, path::Path};

use rustix::fs::{major, minor, stat};

/// The sysfs directory that lists disks and partitions by device number.
const SYS_DEV_BLOCK: &str = "/sys/dev/block";

/// Returns `MAJOR:MINOR`, or `None` for file systems without a single disk, such as tmpfs, NFS and
/// btrfs.
pub(super) fn device_of(dir: &Path) -> Option<String> {
    let device = dir.ancestors().find_map(|ancestor| stat(ancestor).ok())?.st_dev;
    whole_disk(&Path::new(SYS_DEV_BLOCK).join(format!("{}:{}", major(device), minor(device))))
}

/// Returns whether `MAJOR:MINOR` is a whole physical disk. The I/O of partitions, and of loop, RAID
/// and device-mapper devices, is counted again on such a disk.
#[must_use]
pub fn is_physical_disk(number: &str) -> bool {
    Path::new(SYS_DEV_BLOCK).join(number).join("device").exists()
}

/// Maps a partition to its disk, because the kernel limits only whole disks.
fn whole_disk(device: &Path) -> Option<String> {
    let number = if device.join("partition").exists() { "../dev" } else { "dev" };
    Some(fs::read_to_string(device.join(number)).ok()?.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_maps_to_its_disk() {
        let root = tempfile::tempdir().unwrap();
        let path_for = |path: &str| root.path().join(path);
        fs::create_dir_all(path_for("sda/sda1")).unwrap();
        for (file, text) in
            [("sda/dev", "8:0\n"), ("sda/sda1/dev", "8:1\n"), ("sda/sda1/partition", "1\n")]
        {
            fs::write(path_for(file), text).unwrap();
        }
        std::os::unix::fs::symlink(path_for("sda/sda1"), path_for("8:1")).unwrap();
        assert_eq!(whole_disk(&path_for("8:1")).as_deref(), Some("8:0"));
        assert_eq!(whole_disk(&path_for("sda")).as_deref(), Some("8:0"));
        assert_eq!(device_of(Path::new("/proc")), None);
    }
}
