//! Loads the kernel modules in the initramfs. Optional ones are loaded on demand, because under
//! emulation each adds about 1% to the boot time.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use rustix::thread::CapabilitySet;

use super::{Context, find_device};
use crate::protocol::machine::{Configuration, MODULES};

/// The optional drivers to load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OptionalDrivers {
    pub(super) network: bool,
    fuse: bool,
}

impl OptionalDrivers {
    pub(super) const ALL: Self = Self { network: true, fuse: true };
    const NONE: Self = Self { network: false, fuse: false };

    /// Returns the drivers that a pod needs. A pod that can create links or mounts itself also gets
    /// the drivers for those.
    pub(super) fn for_pod(pod: &Configuration) -> Self {
        let capabilities = CapabilitySet::from_bits_retain(pod.capabilities);
        Self {
            network: pod.network.is_some() || capabilities.contains(CapabilitySet::NET_ADMIN),
            fuse: !pod.volumes.is_empty()
                || !pod.modules_release.is_empty()
                || capabilities.contains(CapabilitySet::SYS_ADMIN),
        }
    }

    fn includes(self, module: &Path) -> bool {
        match name_of(module) {
            "failover" | "net_failover" | "virtio_net" => self.network,
            "fuse" => self.fuse,
            _ => true,
        }
    }
}

fn name_of(module: &Path) -> &str {
    let name = module.file_stem().and_then(|stem| stem.to_str()?.split_once('-'));
    name.map_or("", |(_number, name)| name)
}

/// Whether the VM has a virtio-pmem device, which holds its image.
pub(super) fn has_pmem() -> bool {
    find_device("/sys/bus/pci/devices", "device", "0x105b").is_ok()
}

/// The modules that are not loaded yet, in dependency order. They are kept open because the
/// initramfs is unreachable once the image is the root.
pub(super) struct Drivers(Vec<(PathBuf, File)>);

impl Drivers {
    pub(super) const NONE: Self = Self(Vec::new());

    /// Loads the modules that every pod needs.
    pub(super) fn init() -> io::Result<Self> {
        let dir = Path::new("/").join(MODULES);
        let mut modules: Vec<PathBuf> =
            fs::read_dir(&dir)?.flatten().map(|entry| entry.path()).collect();
        modules.sort();
        // A microvm has no PCI bus.
        if !fs::read_dir("/sys/bus/pci/devices").is_ok_and(|mut devices| devices.next().is_some()) {
            modules.retain(|module| !module.to_string_lossy().contains("virtio_pci"));
        }
        if !has_pmem() {
            let unused = ["libnvdimm", "nd_btt", "nd_pmem", "nd_virtio", "virtio_pmem"];
            modules.retain(|module| !unused.contains(&name_of(module)));
        }
        let open = |path: PathBuf| File::open(&path).map(|file| (path, file));
        let mut drivers = Self(modules.into_iter().map(open).collect::<io::Result<_>>()?);
        // The initramfs is never freed. Unlinking the modules frees each one's memory once it is
        // loaded and closed.
        fs::remove_dir_all(dir)?;
        drivers.load(OptionalDrivers::NONE)?;
        Ok(drivers)
    }

    /// Loads the needed modules that are not loaded yet.
    pub(super) fn load(&mut self, needs: OptionalDrivers) -> io::Result<()> {
        self.0.extract_if(.., |(path, _)| needs.includes(path)).try_for_each(|(path, file)| {
            match rustix::system::finit_module(file, c"", 0) {
                // The module is a CPU-specific variant of an algorithm, unsupported on this CPU.
                Err(rustix::io::Errno::NODEV) => Ok(()),
                loaded => loaded.context(format_args!("load the kernel module {}", path.display())),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::machine::Network;

    #[test]
    fn a_pod_gets_the_drivers_that_it_can_use() {
        let loaded = |pod: Configuration| {
            ["/modules/001-erofs.ko", "/modules/002-virtio_net.ko", "/modules/003-fuse.ko"]
                .map(|module| OptionalDrivers::for_pod(&pod).includes(Path::new(module)))
        };
        let minimal = Configuration::default;
        assert_eq!(loaded(minimal()), [true, false, false]);
        let network = Some(Network::default());
        assert_eq!(loaded(Configuration { network, ..minimal() }), [true, true, false]);
        let volumes = vec!["/data".to_owned()];
        assert_eq!(loaded(Configuration { volumes, ..minimal() }), [true, false, true]);
        assert_eq!(loaded(Configuration { capabilities: u64::MAX, ..minimal() }), [true; 3]);
    }
}
