//! Finds the mounts of a container that a virtual machine can keep in its own memory. Pure.

use std::path::PathBuf;

use boss_proto::{quantity::Bytes, v1};
use boss_sandbox::container::Tmpfs;

const SHARED_MEMORY: &str = "/dev/shm";

/// Returns the container's `emptyDir` volumes with the medium `Memory`, and the `/dev/shm` that it
/// shares with init containers. An init container gets none: later containers read what it writes,
/// so its data must stay on the node.
pub(super) fn guest_mounts(spec: &v1::PodSpec, container: &v1::Container) -> Vec<Tmpfs> {
    if spec.init_containers.iter().any(|init| init.name == container.name) {
        return Vec::new();
    }
    let mounts = &container.volume_mounts;
    let tmpfs = |mount: &v1::VolumeMount| {
        let volume = spec.volumes.iter().find(|volume| volume.name == mount.name)?;
        let source = volume.empty_dir.as_ref().filter(|source| source.medium == "Memory")?;
        // Two mounts of one volume have to show the same files.
        let is_only_mount = mounts.iter().filter(|other| other.name == mount.name).count() == 1;
        (is_only_mount && !mount.read_only).then(|| Tmpfs {
            target: PathBuf::from(&mount.mount_path),
            bytes_max: source.size_limit.parse::<Bytes>().ok().map(|bytes| bytes.0),
        })
    };
    let mut tmpfs_mounts: Vec<Tmpfs> = mounts.iter().filter_map(tmpfs).collect();
    let shared = PathBuf::from(SHARED_MEMORY);
    let is_mounted = mounts.iter().any(|mount| shared.as_path() == mount.mount_path.as_str());
    if !spec.init_containers.is_empty() && !is_mounted {
        tmpfs_mounts.push(Tmpfs { target: shared, bytes_max: None });
    }
    tmpfs_mounts
}
