//! The sections `[providers.microvm]` and `[providers.vm]`, which have the same keys.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::config::{Problems, Section};
use boss_proto::image::Reference;
use boss_vm::hardware::Accelerator;

/// The settings of a virtual machine provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vm {
    /// The path of QEMU, if it is not in one of the usual directories.
    pub qemu: Option<PathBuf>,
    /// A directory with `boot/vmlinuz-VERSION` and `lib/modules/VERSION`.
    pub kernel: Option<PathBuf>,
    /// An image with the same files, named by its digest.
    pub kernel_image: Option<Reference>,
    /// The cache for the unpacked kernel, the self-test's result and warm guests.
    pub cache_dir: PathBuf,
    /// The accelerator; `None` means KVM if it works.
    pub accelerator: Option<Accelerator>,
    /// The memory of a machine whose pod has no memory limit.
    pub memory_mib: u64,
    /// The size of the writable disk of a pod without a disk limit.
    pub disk_gib: u64,
    /// How long a guest may take to boot or to respond.
    pub timeout: Duration,
    /// Whether machines are restored from a saved guest instead of booting.
    pub warm_starts: bool,
}

impl Default for Vm {
    fn default() -> Self {
        Self {
            qemu: None,
            kernel: None,
            kernel_image: None,
            cache_dir: "/var/cache/boss-vm".into(),
            accelerator: None,
            memory_mib: 512,
            disk_gib: 16,
            timeout: Duration::from_secs(120),
            warm_starts: true,
        }
    }
}

pub(super) fn read(mut section: Section, base_dir: &Path, problems: &mut Problems) -> Vm {
    let default = Vm::default();
    // Shim processes run in a different working directory, so paths must be absolute.
    let path = |text: String| std::path::absolute(base_dir.join(text)).ok();
    let accelerator = match section.text("accelerator", problems).as_deref() {
        None | Some("auto") => None,
        Some("kvm") => Some(Accelerator::Kvm),
        Some("emulation") => Some(Accelerator::Emulation),
        Some(other) => problems
            .none(section.path("accelerator"), format!("is {other:?}: use auto, kvm or emulation")),
    };
    let memory_mib = section.number("memory_mib", problems);
    let disk_gib = section.number("disk_gib", problems);
    let timeout_seconds = section.number("timeout_seconds", problems);
    for (key, value, min, max) in [
        ("memory_mib", memory_mib, 256, 1 << 20),
        ("disk_gib", disk_gib, 1, 4_096),
        ("timeout_seconds", timeout_seconds, 1, 3_600),
    ] {
        if value.is_some_and(|value| !(min..=max).contains(&value)) {
            problems.add(section.path(key), format!("must be between {min} and {max}"));
        }
    }
    let has_kernel = section.has("kernel");
    let kernel_image = section.text("kernel_image", problems).and_then(|text| {
        let key_path = section.path("kernel_image");
        match text.parse::<Reference>() {
            Ok(_) if has_kernel => {
                problems.none(key_path, "conflicts with kernel: remove one of them")
            }
            Ok(name) if name.digest().is_some() => Some(name),
            Ok(_) => problems.none(key_path, "has no digest: write it as NAME@sha256:HEX"),
            Err(error) => problems.none(key_path, error.to_string()),
        }
    });
    let config = Vm {
        kernel_image,
        qemu: section.text("qemu", problems).and_then(path),
        kernel: section.text("kernel", problems).and_then(path),
        cache_dir: section.text("cache_dir", problems).and_then(path).unwrap_or(default.cache_dir),
        accelerator,
        memory_mib: memory_mib.unwrap_or(default.memory_mib),
        disk_gib: disk_gib.unwrap_or(default.disk_gib),
        timeout: timeout_seconds.map_or(default.timeout, Duration::from_secs),
        warm_starts: section.flag("warm_starts", problems).unwrap_or(default.warm_starts),
    };
    section.finish(problems);
    config
}
