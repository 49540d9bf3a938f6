//! The section `[devices]`: where CDI files are, and which kinds of devices count as GPUs.

use std::path::{Path, PathBuf};

use boss_base::config::{Problems, Section};

/// The directories of the CDI specification.
const CDI_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
const GPU_KINDS: [&str; 2] = ["nvidia.com/gpu", "amd.com/gpu"];

/// The settings that select the devices that a node offers.
#[derive(Debug, Clone, Default)]
pub struct Devices {
    /// Directories of CDI files. A later one overrides a device of an earlier one.
    pub(crate) cdi_dirs: Vec<PathBuf>,
    /// The CDI kinds whose devices are the resource `gpu`.
    pub(crate) gpu_kinds: Vec<String>,
}

/// Reads the section `[devices]`.
pub fn read_devices(root: &mut Section, base_dir: &Path, problems: &mut Problems) -> Devices {
    let mut section = root.section("devices", problems);
    let cdi_dirs = if section.has("cdi_dirs") {
        section.texts("cdi_dirs", problems).iter().map(|dir| base_dir.join(dir)).collect()
    } else {
        CDI_DIRS.map(PathBuf::from).into()
    };
    let gpu_kinds: Vec<String> = if section.has("gpu_kinds") {
        section.texts("gpu_kinds", problems)
    } else {
        GPU_KINDS.map(str::to_owned).into()
    };
    for kind in gpu_kinds.iter().filter(|kind| !kind.contains('/')) {
        let problem =
            format!("{kind:?} is not a CDI kind: write VENDOR/CLASS, like nvidia.com/gpu");
        problems.add(section.path("gpu_kinds"), problem);
    }
    section.finish(problems);
    Devices { cdi_dirs, gpu_kinds }
}
