//! Finds the guest kernel and builds what QEMU boots from it: the uncompressed kernel, and an
//! initramfs with the agent and drivers.

pub(crate) mod modules;

use std::{
    fs::{self, File},
    io::{self, Seek, Write},
    path::{Path, PathBuf},
    process::Command,
};

use boss_guest::protocol::machine::MODULES;
use rustix::fs::{MemfdFlags, memfd_create};

use self::modules::Modules;
use crate::{Context, run_tool};

/// The file name of the kernel in a cache entry.
pub const KERNEL: &str = "kernel";
/// The file name of the initramfs in a cache entry.
pub const INITRAMFS: &str = "initramfs";
/// The directory into which `make deps` unpacks Debian's cloud kernel.
pub const DEFAULT_KERNEL_DIR: &str = "/var/lib/boss-kernel";

/// The drivers that guests need. One without a module file is assumed to be built in.
const DRIVERS: [&str; 12] = [
    "virtio_mmio",
    "virtio_pci",
    "virtio_console",
    "virtio_blk",
    "virtio_net",
    "virtio_balloon",
    "nd_pmem",
    "virtio_pmem",
    "ext4",
    "erofs",
    "overlay",
    "fuse",
];
/// The magic number of each compression format, and the program that decompresses it.
const COMPRESSIONS: [(&[u8], &str); 4] = [
    (b"\x1f\x8b", "gzip"),
    (b"\x02\x21\x4c\x18", "lz4"),
    (b"\xfd7zXZ\0", "xz"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
];
/// Other kernel configuration settings that reject unsigned modules. The last two appear in a
/// built-in command line.
const SIGNATURE_SETTINGS: [&str; 5] = [
    "CONFIG_LOCK_DOWN_KERNEL_FORCE_INTEGRITY=y",
    "CONFIG_LOCK_DOWN_KERNEL_FORCE_CONFIDENTIALITY=y",
    "CONFIG_IMA_APPRAISE_REQUIRE_MODULE_SIGS=y",
    "module.sig_enforce",
    "lockdown=",
];
const MODULE_DIRECTORIES: [&str; 2] = ["lib/modules", "usr/lib/modules"];
const PAGE_BYTES: usize = 4096;

/// A kernel as its package installs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kernel {
    /// The version, such as `6.1.0-37-cloud-amd64`.
    pub version: String,
    /// `boot/vmlinuz-VERSION`, or `vmlinuz` among its modules.
    pub image: PathBuf,
    root: PathBuf,
}

impl Kernel {
    /// Finds the newest kernel in the configured directory. If no directory is configured, uses the
    /// kernel in `DEFAULT_KERNEL_DIR`, or else a cloud kernel installed on the host.
    pub fn find(configured: Option<&Path>) -> io::Result<Self> {
        let (found, problem) = match configured {
            Some(root) => (
                Self::newest(root, ""),
                format!("{} has no boot/vmlinuz-VERSION: correct the key kernel", root.display()),
            ),
            None => (
                Self::newest(Path::new(DEFAULT_KERNEL_DIR), "")
                    .or_else(|| Self::newest(Path::new("/"), "-cloud-")),
                format!(
                    "no guest kernel found: run `boss-vm-setup` or `make deps` as root, which unpacks Debian's cloud kernel into {DEFAULT_KERNEL_DIR}"
                ),
            ),
        };
        found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, problem))
    }

    fn newest(root: &Path, flavour: &str) -> Option<Self> {
        let kernel = |entry: fs::DirEntry| {
            let version = entry.file_name().to_str()?.strip_prefix("vmlinuz-")?.to_owned();
            Some(Self { version, image: entry.path(), root: root.to_owned() })
        };
        let numbers = |kernel: &Self| -> Vec<u64> {
            kernel.version.split(['.', '-', '+']).filter_map(|part| part.parse().ok()).collect()
        };
        let kernel_in_modules = |entry: fs::DirEntry| {
            let image = Some(entry.path().join("vmlinuz")).filter(|image| image.is_file())?;
            let version = entry.file_name().into_string().ok()?;
            Some(Self { version, image, root: root.to_owned() })
        };
        let entries = |dir: &str| fs::read_dir(root.join(dir)).into_iter().flatten().flatten();
        let kernels =
            MODULE_DIRECTORIES.into_iter().flat_map(entries).filter_map(kernel_in_modules);
        let kernels = kernels.chain(entries("boot").filter_map(kernel));
        kernels.filter(|kernel| kernel.version.contains(flavour)).max_by_key(numbers)
    }

    /// Writes [`KERNEL`] and [`INITRAMFS`] into `dir`.
    pub(crate) fn unpack(&self, agent: &Path, dir: &Path) -> io::Result<()> {
        let image = fs::read(&self.image)?;
        // Booting the ELF file avoids decompression, which takes seconds under emulation. It
        // requires the PVH entry point.
        let has_pvh = self.config().contains("CONFIG_PVH=y");
        let elf = payload(&image)
            .filter(|_| has_pvh)
            .and_then(|compressed| decompress(compressed).ok().flatten());
        write_public(&dir.join(KERNEL), elf.as_ref().unwrap_or(&image))?;

        let mut archive = Vec::new();
        let program = fs::read(agent).context(format_args!("read {}", agent.display()))?;
        append(&mut archive, "init", 0o100_755, &program);
        append(&mut archive, MODULES, 0o040_755, &[]);
        let mut modules = self.modules();
        for (number, name) in (1..).zip(modules.load_order(&DRIVERS)?) {
            let path = format!("{MODULES}/{number:03}-{name}.ko");
            append(&mut archive, &path, 0o100_644, &modules.read(&name)?);
        }
        append(&mut archive, "TRAILER!!!", 0, &[]);
        // Pad the initramfs to a whole number of pages. Otherwise QEMU lets it overlap the ACPI
        // tables of a microvm.
        archive.resize(archive.len().next_multiple_of(PAGE_BYTES), 0);
        write_public(&dir.join(INITRAMFS), &archive)
    }

    /// Writes the modules that guests load on demand below `dir`.
    pub(crate) fn export_modules(&self, dir: &Path) -> io::Result<()> {
        self.modules().export(dir, &self.version)
    }

    fn modules(&self) -> Modules {
        // Strip module signatures unless the kernel may require them. Under emulation, verifying
        // them takes longer than loading the modules, and does not protect a kernel that also
        // accepts unsigned modules.
        Modules::find(&self.module_directory(), may_require_signatures(&self.config()))
    }

    fn module_directory(&self) -> PathBuf {
        let [first, second] = MODULE_DIRECTORIES.map(|dir| self.root.join(dir).join(&self.version));
        if first.is_dir() { first } else { second }
    }

    /// Empty if the kernel comes without its configuration.
    fn config(&self) -> String {
        fs::read_to_string(self.root.join(format!("boot/config-{}", self.version)))
            .or_else(|_| fs::read_to_string(self.module_directory().join("config")))
            .unwrap_or_default()
    }
}

/// Writes a file that QEMU's user can read, whatever the umask is.
fn write_public(path: &Path, bytes: &[u8]) -> io::Result<()> {
    fs::write(path, bytes)?;
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o644))
}

/// Returns the compressed kernel in a bzImage, without the trailing length.
fn payload(image: &[u8]) -> Option<&[u8]> {
    let number =
        |offset: usize| Some(u32::from_le_bytes(*image.get(offset..)?.first_chunk()?) as usize);
    let setup_bytes = (usize::from(*image.get(0x1f1)?) + 1) * 512;
    image.get(setup_bytes + number(0x248)?..)?.get(..number(0x24c)?.checked_sub(4)?)
}

/// Decompresses `bytes`. Returns `None` if the format is unknown.
fn decompress(bytes: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let Some((_, tool)) = COMPRESSIONS.iter().find(|(magic, _)| bytes.starts_with(magic)) else {
        return Ok(None);
    };
    let mut input = File::from(memfd_create("compressed", MemfdFlags::CLOEXEC)?);
    input.write_all(bytes)?;
    input.rewind()?;
    run_tool(Command::new(tool).arg("-dc").stdin(input)).map(Some)
}

/// Returns true unless the kernel's configuration shows that it loads unsigned modules.
fn may_require_signatures(config: &str) -> bool {
    !config.contains("# CONFIG_MODULE_SIG_FORCE is not set")
        || SIGNATURE_SETTINGS.iter().any(|setting| config.contains(setting))
}

/// Strips the signature. Returns `None` unless the module ends with a signature, a 12-byte trailer
/// that ends with its length, and a marker.
fn without_signature(module: &[u8]) -> Option<&[u8]> {
    let signed = module.strip_suffix(b"~Module signature appended~\n")?;
    let (signed, [.., a, b, c, d]) = signed.split_last_chunk::<12>()?;
    signed.get(..signed.len().checked_sub(u32::from_be_bytes([*a, *b, *c, *d]) as usize)?)
}

/// Appends one entry to a cpio archive in the `newc` format.
fn append(archive: &mut Vec<u8>, name: &str, mode: usize, content: &[u8]) {
    archive.extend(b"070701");
    // Inode, mode, user, group, links, time, size, four device numbers, the name's length, checksum.
    for field in [0, mode, 0, 0, 1, 0, content.len(), 0, 0, 0, 0, name.len() + 1, 0] {
        archive.extend(format!("{field:08x}").bytes());
    }
    for part in [format!("{name}\0").as_bytes(), content] {
        archive.extend(part);
        archive.resize(archive.len().next_multiple_of(4), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_kernel_is_found_and_its_modules_are_in_dependency_order() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, content: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        assert!(
            Kernel::find(Some(root.path())).unwrap_err().to_string().contains("no boot/vmlinuz")
        );
        write("boot/vmlinuz-6.9.0-1", "old");
        write("boot/vmlinuz-6.12.0-1", "new");
        write("lib/modules/6.12.0-1/fs/erofs.ko", "\0depends=lib-crc,absent\0");
        write("lib/modules/6.12.0-1/lib-crc.ko", "\0depends=erofs\0");
        write("lib/modules/6.12.0-1/unused.ko", "");
        write("agent", "");
        let kernel = Kernel::find(Some(root.path())).unwrap();
        kernel.unpack(&root.path().join("agent"), root.path()).unwrap();
        assert_eq!(fs::read(root.path().join(KERNEL)).unwrap(), b"new");
        let archive = fs::read_to_string(root.path().join(INITRAMFS)).unwrap();
        assert_eq!(archive.len() % PAGE_BYTES, 0);
        assert!(archive.contains("001-lib_crc.ko") && archive.contains("002-erofs.ko"));
        assert!(!archive.contains("unused"));
    }

    #[test]
    fn a_kernel_and_its_configuration_are_found_among_its_modules() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("usr/lib/modules/7.3.8+deb13-cloud-amd64");
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("vmlinuz"), "").unwrap();
        fs::write(dir.join("config"), "CONFIG_PVH=y").unwrap();
        let kernel = Kernel::find(Some(root.path())).unwrap();
        assert_eq!(kernel.version, "7.3.8+deb13-cloud-amd64");
        assert_eq!(kernel.config(), "CONFIG_PVH=y");
    }

    #[test]
    fn a_module_keeps_its_signature_unless_the_kernel_is_known_not_to_require_it() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        ["boot", "lib/modules/6"].iter().for_each(|dir| fs::create_dir_all(path(dir)).unwrap());
        fs::write(path("boot/vmlinuz-6"), "").unwrap();
        let module = "codeSIGNED\0\0\x02\0\0\0\0\0\0\0\0\x06~Module signature appended~\n";
        fs::write(path("lib/modules/6/erofs.ko"), module).unwrap();
        let is_signed = |config: &str| {
            fs::write(path("boot/config-6"), config).unwrap();
            let kernel = Kernel::find(Some(root.path())).unwrap();
            kernel.unpack(&kernel.image, root.path()).unwrap();
            let archive = fs::read_to_string(path(INITRAMFS)).unwrap();
            assert!(archive.contains(module) || archive.contains("code070701"));
            archive.contains(module)
        };
        let optional = "# CONFIG_MODULE_SIG_FORCE is not set\n";
        assert!(!is_signed(optional));
        assert!(is_signed("") && is_signed("CONFIG_MODULE_SIG_FORCE=y\n"));
        assert!(is_signed(&format!("{optional}CONFIG_LOCK_DOWN_KERNEL_FORCE_INTEGRITY=y\n")));
        assert_eq!(without_signature(&module.as_bytes()[5..]), None);
    }
}
