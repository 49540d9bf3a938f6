//! Finds the kernel, initramfs and disk of a `KernelImage`. The files are a tenant's, so the node
//! only copies them, and QEMU parses them in its jail.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use boss_proto::intent::Reason;
use boss_vm::{
    hardware::KernelBoot,
    kernel::{INITRAMFS, KERNEL},
};

use super::disk_image;
use crate::{Error, Resources};

/// The size limit of a kernel, and of an initramfs.
const FILE_BYTES_MAX: u64 = 256 << 20;
const SECTOR_BYTES: usize = 512;

/// Copies the kernel and the initramfs into the sandbox's directory `dir`. Also returns the path of
/// the disk. `node_path` is a kernel, or a directory with the layout of an image.
pub(super) async fn prepare(
    node_path: Option<PathBuf>,
    resources: &Resources,
    dir: &Path,
    args: String,
) -> Result<(KernelBoot, PathBuf), Error> {
    let sources: Vec<PathBuf> = match node_path {
        Some(path) => vec![path],
        None => {
            resources.image.iter().flat_map(|image| image.layers.iter().rev()).cloned().collect()
        }
    };
    let dir = dir.to_owned();
    let copied = boss_base::tasks::spawn_blocking(move || copy_files(&sources, &dir, args)).await;
    copied.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
        Error::sandbox(
            Reason::CreateFailed,
            format!("cannot use the kernel in spec.artifact: {error}"),
        )
    })
}

fn copy_files(sources: &[PathBuf], dir: &Path, args: String) -> io::Result<(KernelBoot, PathBuf)> {
    let kernel = match sources {
        [path] if fs::metadata(path)?.is_file() => path.clone(),
        layers => find(layers, "vmlinu")?.ok_or_else(|| {
            io::Error::other("it needs a regular file /boot/vmlinuz* or /boot/vmlinux*")
        })?,
    };
    let kernel = copy(&kernel, dir.join(KERNEL))?;
    let initramfs =
        find(sources, "initr")?.map(|path| copy(&path, dir.join(INITRAMFS))).transpose()?;
    let disk = match sources.iter().find_map(|layer| disk_image::find_in_layer(layer)) {
        Some(disk) => disk,
        None => {
            // The overlay extends it to the size of the pod's disk.
            let blank = dir.join("blank");
            fs::write(&blank, [0; SECTOR_BYTES])?;
            blank
        }
    };
    Ok((KernelBoot { kernel, initramfs, args }, disk))
}

/// Returns the file in `/boot` with this prefix, from the first layer that has one. Does not follow
/// symlinks, which could point to a file on the node.
fn find(layers: &[PathBuf], prefix: &str) -> io::Result<Option<PathBuf>> {
    for dir in layers.iter().map(|layer| layer.join("boot")).filter(|dir| !dir.is_symlink()) {
        let mut files = fs::read_dir(dir).into_iter().flatten().flatten().filter(|entry| {
            entry.file_name().to_string_lossy().starts_with(prefix)
                && entry.file_type().is_ok_and(|file_type| file_type.is_file())
        });
        let Some(file) = files.next() else { continue };
        if files.next().is_some() {
            return Err(io::Error::other(format!("several files match /boot/{prefix}*: keep one")));
        }
        return Ok(Some(file.path()));
    }
    Ok(None)
}

/// Makes a copy that QEMU's user can read. Distributions often restrict these files to root.
fn copy(source: &Path, target: PathBuf) -> io::Result<PathBuf> {
    let mut source = File::open(source)?;
    if source.metadata()?.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("the kernel and the initramfs can each have at most 256 MiB"));
    }
    io::copy(&mut source, &mut File::create(&target)?)?;
    fs::set_permissions(&target, Permissions::from_mode(0o644))?;
    Ok(target)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_kernel_is_never_a_symlink_or_one_of_several() {
        let root = tempfile::tempdir().unwrap();
        let layers = ["a", "b", "c"].map(|name| root.path().join(name));
        let [linked_dir, linked_file, plain] = &layers;
        for dir in [linked_dir, &linked_file.join("boot"), &plain.join("boot")] {
            fs::create_dir_all(dir).unwrap();
        }
        let kernel = plain.join("boot/vmlinuz-6");
        fs::write(&kernel, "").unwrap();
        symlink(plain.join("boot"), linked_dir.join("boot")).unwrap();
        symlink(&kernel, linked_file.join("boot/vmlinuz")).unwrap();
        assert_eq!(find(&layers, "vmlinu").unwrap(), Some(kernel));
        fs::write(plain.join("boot/vmlinuz-7"), "").unwrap();
        assert!(find(&layers, "vmlinu").unwrap_err().to_string().contains("several"));
    }
}
