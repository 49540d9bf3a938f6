//! Creates, packs and validates the files that back a VM's disks.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::Path,
    process::Command,
};

use rustix::{
    fs::{OFlags, SeekFrom, seek},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use crate::{Context, hardware::IMAGE_ALIGNMENT, run_tool};

/// The maximum size of a disk.
pub const BYTES_MAX: u64 = 4 << 40;
/// The name of the writable disk in a sandbox's writable layer.
pub const WRITABLE: &str = "disk";

const JOURNAL_MIB: u64 = 16;
const QCOW2_MAGIC: &[u8] = b"QFI\xfb";
const QCOW2_EXTERNAL_DATA: u64 = 1 << 2;

/// The format of a tenant's disk image. It is never auto-detected, because a guest can write any
/// header to a raw disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// A raw image.
    Raw,
    /// QEMU's qcow2 format.
    Qcow2,
}

/// Returns the host disk usage of a writable disk, excluding the journal, which fills up on its
/// own.
#[must_use]
pub fn used_bytes(disk: &Path) -> u64 {
    fs::metadata(disk)
        .map_or(0, |metadata| (metadata.blocks() * 512).saturating_sub(JOURNAL_MIB << 20))
}

/// Writes an EROFS image of a directory.
pub fn create_erofs(source: &Path, image: &Path) -> io::Result<()> {
    let mut mkfs = Command::new("mkfs.erofs");
    // A guest can map only files that consist of whole blocks.
    run_tool(mkfs.args(["--quiet", "-Enoinline_data"]).arg(image).arg(source))?;
    let image = File::options().write(true).open(image)?;
    image.set_len(image.metadata()?.len().next_multiple_of(IMAGE_ALIGNMENT))?;
    image.sync_all()
}

/// Writes an empty ext4 file system. It takes about 200 KiB of the host's disk.
pub(crate) fn create_ext4(image: &Path, bytes: u64) -> io::Result<()> {
    create(image, |staged| {
        File::create(staged)?.set_len(bytes.min(BYTES_MAX))?;
        let mut mkfs = Command::new("mke2fs");
        mkfs.args([
            "-q",
            "-t",
            "ext4",
            "-b",
            "4096",
            "-m",
            "0",
            "-J",
            &format!("size={JOURNAL_MIB}"),
        ]);
        mkfs.args(["-O", "sparse_super2,^resize_inode"]);
        mkfs.args(["-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard,num_backup_sb=0"]);
        run_tool(mkfs.arg(staged)).map(drop)
    })
}

/// Writes an empty qcow2 file that names no backing file.
pub(crate) fn create_overlay(image: &Path, bytes: u64) -> io::Result<()> {
    let mut command = Command::new("qemu-img");
    command.args(["create", "-q", "-f", "qcow2"]);
    create(image, |staged| run_tool(command.arg(staged).arg(bytes.to_string())).map(drop))
}

/// Packs a sparse file without its holes, which would otherwise be hashed and transferred with a
/// snapshot. The format is the file's length, followed by the offset, length and data of each
/// extent. Numbers are little-endian `u64`s.
pub(crate) fn pack(source: &Path, packed: &Path) -> io::Result<()> {
    let source = File::open(source)?;
    let mut packed = File::create(packed)?;
    packed.write_all(&source.metadata()?.len().to_le_bytes())?;
    let mut end = 0;
    loop {
        let start = match seek(&source, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return Ok(()),
            start => start?,
        };
        end = seek(&source, SeekFrom::Hole(start))?;
        packed.write_all(&[start, end - start].map(u64::to_le_bytes).concat())?;
        seek(&source, SeekFrom::Start(start))?;
        io::copy(&mut (&source).take(end - start), &mut packed)?;
    }
}

/// Undoes [`pack`].
pub(crate) fn unpack(packed: &Path, target: &Path) -> io::Result<()> {
    let packed = File::open(packed)?;
    let number = || {
        let mut bytes = [0; 8];
        (&packed).read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
    };
    create(target, |staged| {
        let mut target = File::create(staged)?;
        target.set_len(number()?)?;
        loop {
            let start = match number() {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                start => start?,
            };
            seek(&target, SeekFrom::Start(start))?;
            io::copy(&mut (&packed).take(number()?), &mut target)?;
        }
    })
}

/// Opens a tenant's disk image and returns it with its virtual size. Rejects an image that refers
/// to other files.
pub fn open_image(path: &Path, format: Format) -> io::Result<(File, u64)> {
    let invalid_data = |problem: &str| io::Error::new(io::ErrorKind::InvalidData, problem);
    let file =
        File::options().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path);
    let file = file.context(format_args!("open the disk image {}", path.display()))?;
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.len() == 0 {
        return Err(invalid_data("the disk image is empty, or not a regular file"));
    }
    let bytes = match format {
        Format::Raw => metadata.len(),
        Format::Qcow2 => {
            let mut header = [0; 80];
            let _ = file.read_exact_at(&mut header, 0);
            qcow2_size(&header).map_err(invalid_data)?
        }
    };
    if bytes <= BYTES_MAX {
        Ok((file, bytes))
    } else {
        Err(invalid_data("the disk image is larger than 4 TiB"))
    }
}

fn qcow2_size(header: &[u8; 80]) -> Result<u64, &'static str> {
    let number = |offset: usize, bytes: usize| {
        header[offset..offset + bytes].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    };
    if !header.starts_with(QCOW2_MAGIC) {
        return Err(
            "the disk image is not in the format qcow2: correct spec.virtualMachine.diskFormat",
        );
    }
    let has_data_file = number(4, 4) >= 3 && number(72, 8) & QCOW2_EXTERNAL_DATA != 0;
    if number(8, 8) != 0 || has_data_file {
        return Err(
            "the disk image refers to a backing file or data file, which is never followed: \
                    flatten it with qemu-img convert",
        );
    }
    Ok(number(24, 8))
}

/// Creates a file atomically.
fn create(path: &Path, write: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let staged = path.with_extension("new");
    let created = write(&staged).and_then(|()| fs::rename(&staged, path));
    let _ = fs::remove_file(&staged);
    created
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_qcow2_image_that_refers_to_another_file_is_refused() {
        let header = |changes: &[(usize, u8)]| {
            let mut header = [0; 80];
            header[..8].copy_from_slice(b"QFI\xfb\0\0\0\x03");
            changes.iter().for_each(|(offset, byte)| header[*offset] = *byte);
            qcow2_size(&header)
        };
        assert_eq!(header(&[(29, 1)]), Ok(65_536));
        assert!(header(&[(15, 104)]).unwrap_err().contains("backing file"));
        assert!(header(&[(79, 4)]).unwrap_err().contains("data file"));
        assert!(header(&[(0, 0)]).unwrap_err().contains("diskFormat"));
    }

    #[test]
    fn pack_and_unpack_preserve_data_and_holes() {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("source");
        let target = dir.path().join("target");
        let file = File::create(&source).unwrap();
        file.set_len(8 << 20).unwrap();
        [0, 3 << 20].into_iter().for_each(|offset| file.write_all_at(b"data", offset).unwrap());
        let packed = dir.path().join("packed");
        pack(&source, &packed).unwrap();
        assert!(fs::metadata(&packed).unwrap().len() < 1 << 20);
        unpack(&packed, &target).unwrap();
        assert!(fs::read(&source).unwrap() == fs::read(&target).unwrap());
        assert!(fs::metadata(&target).unwrap().blocks() <= file.metadata().unwrap().blocks());
    }
}
