//! Finds the disk image that a pod boots: a file on the node, or the only file in the directory
//! `/disk` of a container image, as in KubeVirt's container disks.

use std::{
    fs,
    path::{Path, PathBuf},
};

use boss_proto::intent::Reason;
use boss_sandbox::{Spec, container::Container};
use boss_vm::{
    disk::{self, Format},
    shim::DiskImage,
};

use crate::{Error, Resources};

pub(super) fn resolve(
    spec: &Spec,
    container: &Container,
    node_path: Option<PathBuf>,
    resources: &Resources,
    disk_bytes: u64,
) -> Result<DiskImage, Error> {
    let invalid_spec = |message: String| Error::sandbox(Reason::InvalidSpec, message);
    let boot_disk = container.boot_disk.clone().unwrap_or_default();
    let mut layers = resources.image.iter().flat_map(|image| image.layers.iter().rev());
    let path =
        node_path.or_else(|| layers.find_map(|layer| find_in_layer(layer))).ok_or_else(|| {
            invalid_spec(format!(
                "the image {} must have exactly one file in /disk",
                container.image
            ))
        })?;
    let format = match boot_disk.format.as_str() {
        "qcow2" => Format::Qcow2,
        "" if path.extension().is_some_and(|extension| extension == "qcow2") => Format::Qcow2,
        _ => Format::Raw,
    };
    disk::open_image(&path, format).map_err(|error| invalid_spec(error.to_string()))?;
    let resolv_conf = resources.etc_files.iter().find(|file| file.name == "resolv.conf");
    Ok(DiskImage {
        path,
        format,
        disk_bytes,
        instance_id: spec.id.uid.clone(),
        hostname: container.hostname.clone(),
        resolv_conf: resolv_conf.map(|file| file.content.clone()).unwrap_or_default(),
        user_data: boot_disk.user_data,
        kernel: None,
    })
}

/// Returns the only file in the layer's `/disk`. Does not follow symlinks, which could point to a
/// file on the node.
pub(super) fn find_in_layer(layer: &Path) -> Option<PathBuf> {
    let dir = Some(layer.join("disk")).filter(|dir| !dir.is_symlink())?;
    let entries = fs::read_dir(dir).ok()?.flatten();
    let mut files =
        entries.filter(|entry| entry.file_type().is_ok_and(|file_type| file_type.is_file()));
    files.next().filter(|_| files.next().is_none()).map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn symlinks_in_an_image_are_not_used_as_disks() {
        let root = tempfile::tempdir().unwrap();
        let [plain, linked_dir, linked_file] = ["a", "b", "c"].map(|name| root.path().join(name));
        for dir in [&plain.join("disk"), &linked_dir, &linked_file.join("disk")] {
            fs::create_dir_all(dir).unwrap();
        }
        let file = plain.join("disk/os.img");
        fs::write(&file, "").unwrap();
        symlink(plain.join("disk"), linked_dir.join("disk")).unwrap();
        symlink(&file, linked_file.join("disk/os.img")).unwrap();
        assert_eq!(
            [&plain, &linked_dir, &linked_file].map(|layer| find_in_layer(layer)),
            [Some(file), None, None]
        );
    }
}
