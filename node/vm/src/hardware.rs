//! The hardware of a VM. A saved guest can only be restored on identical hardware.

use std::{fmt, path::PathBuf};

use serde::{Deserialize, Serialize};

/// The maximum number of CPUs. QEMU puts the initramfs 4 KiB below the end of a microvm's memory,
/// where the ACPI tables grow with each CPU.
pub const CPUS_MAX: u32 = 32;
/// Linux maps persistent memory only in multiples of this size.
pub(crate) const IMAGE_ALIGNMENT: u64 = 2 << 20;

/// QEMU's machine type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MachineType {
    /// A minimal machine without PCI and legacy devices.
    Microvm,
    /// A standard PC.
    Q35,
}

/// The way in which QEMU runs the guest's instructions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Accelerator {
    /// Hardware virtualization.
    Kvm,
    /// Software emulation with QEMU's TCG.
    Emulation,
}

impl fmt::Display for Accelerator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kvm => "KVM",
            Self::Emulation => "software emulation",
        })
    }
}

/// The virtual hardware of a guest. Its `Debug` output is part of cache keys, so renaming the type
/// or a field invalidates the cached guests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    /// The machine type.
    pub board: MachineType,
    /// The memory size in MiB.
    pub memory_mib: u64,
    /// The number of CPUs.
    pub cpus: u32,
    /// Whether the guest reports free pages through a balloon device.
    #[serde(default)]
    pub has_balloon: bool,
    /// The size of the image that the guest maps as persistent memory, or 0 if it reads it from a disk.
    #[serde(default)]
    pub mapped_image_mib: u64,
}

impl Shape {
    /// Returns the shape of a guest that maps an image of this size, if that is possible. The device
    /// needs a PCI bus.
    #[must_use]
    pub fn with_mapped_image(self, bytes: u64) -> Self {
        if !bytes.is_multiple_of(IMAGE_ALIGNMENT) {
            return self;
        }
        Self { board: MachineType::Q35, mapped_image_mib: bytes >> 20, ..self }
    }

    /// The memory size, with the page descriptors of a mapped image: 2 MiB for each 128 MiB.
    #[must_use]
    pub fn ram_mib(self) -> u64 {
        self.memory_mib + self.mapped_image_mib.div_ceil(128) * 2
    }
}

/// This host's QEMU, accelerator and guest kernel. Valid until the host reboots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The QEMU binary.
    pub qemu: PathBuf,
    /// The QEMU version, such as `10.0.2`.
    pub qemu_version: String,
    /// The machine type that `q35` is an alias of, like `pc-q35-10.0`. An upgraded QEMU restores a
    /// guest only into the same type.
    #[serde(default)]
    pub q35_version: Option<String>,
    /// The accelerator. It is KVM only if a guest has booted under it.
    pub accelerator: Accelerator,
    /// The reason that KVM is not used.
    pub kvm_problem: String,
    /// Whether KVM is not used because a guest hung under it.
    #[serde(default)]
    pub kvm_timed_out: bool,
    /// The frequency of the time stamp counter. An emulated guest on a busy host fails to measure
    /// it, and hangs.
    pub tsc_khz: u64,
    /// The version of the guest kernel.
    pub kernel_version: String,
    /// The cache entry with `kernel` and `initramfs`.
    pub boot: PathBuf,
    /// The time that the trial took to restore a warm guest, until its agent responded.
    pub warm_start_us: u32,
}

/// A tenant's kernel, which QEMU loads in place of a boot loader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KernelBoot {
    /// The kernel. Every user can read the file.
    pub kernel: PathBuf,
    /// The initramfs. Every user can read the file.
    pub initramfs: Option<PathBuf>,
    /// Additions to the kernel's command line.
    pub args: String,
}

/// A saved guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedGuest {
    /// A sparse file. Restored guests map it privately, and so share the pages that they have not written.
    pub memory: PathBuf,
    /// The state of CPUs and devices.
    pub devices: PathBuf,
}

impl SavedGuest {
    /// Returns the paths of the two files in `dir`.
    #[must_use]
    pub fn in_dir(dir: &std::path::Path) -> Self {
        Self { memory: dir.join("memory"), devices: dir.join("devices") }
    }
}
