//! Detects the properties of this machine that saved memory depends on. On x86-64, CPU features
//! come from CPUID, because the flags in `/proc/cpuinfo` change with the kernel.

use std::path::Path;

use boss_proto::snapshots::requirements::{
    ARCHITECTURE, CGROUP, CPU, CpuFeatures, GUEST_FEATURES, PROCESS_FEATURES, Register, XSAVE,
    property,
};
use nix::unistd::{SysconfVar, sysconf};

/// The CPUID leaf that describes the XSAVE area.
const XSAVE_LEAF: u32 = 13;
/// The first of the extended CPUID leaves.
const EXTENDED: u32 = 0x8000_0000;

/// Returns the property with the machine's architecture.
pub(crate) fn architecture() -> String {
    property(ARCHITECTURE, &boss_node_images::host_architecture())
}

/// Returns the properties that a container's checkpoint requires if this machine writes it.
pub fn container_properties() -> Vec<String> {
    let is_unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let cgroup = property(CGROUP, if is_unified { "v2" } else { "v1" });
    let mut properties = vec![architecture(), cgroup];
    // CRIU requires equal sizes, so a newer CPU is not always enough.
    let [_, enabled_bytes, supported_bytes, _] = cpuid(XSAVE_LEAF, 0);
    if enabled_bytes > 0 {
        properties.push(property(XSAVE, &format!("{enabled_bytes}-{supported_bytes}")));
    }
    properties.extend(detect(PROCESS_FEATURES).map(|name| property(CPU, name)));
    if cfg!(target_arch = "aarch64") {
        let page_bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or_default();
        properties.push(property("page-size", &page_bytes.to_string()));
        let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        properties.extend(aarch64_features(&cpuinfo).map(|name| property(CPU, name)));
    }
    properties
}

/// Returns the hardware capabilities, by which programs choose their instructions on AArch64. Those
/// that only reflect the kernel's timer and mitigations are left out.
fn aarch64_features(cpuinfo: &str) -> impl Iterator<Item = &str> {
    let line = cpuinfo.lines().find_map(|line| line.strip_prefix("Features")).unwrap_or_default();
    line.split_whitespace().filter(|word| !matches!(*word, ":" | "evtstrm" | "ssbs"))
}

/// Returns the features of this CPU that a guest may depend on.
pub(crate) fn guest_features() -> Vec<String> {
    detect(PROCESS_FEATURES).chain(detect(GUEST_FEATURES)).map(str::to_owned).collect()
}

fn detect(features: CpuFeatures) -> impl Iterator<Item = &'static str> {
    features.iter().flat_map(|(register, bits)| {
        let value = match register {
            Register::Basic => cpuid(1, 0)[2],
            Register::StructuredEbx => cpuid(7, 0)[1],
            Register::StructuredEcx => cpuid(7, 0)[2],
            Register::StructuredEdx => cpuid(7, 0)[3],
            Register::StructuredEax => cpuid(7, 1)[0],
            Register::Xsave => cpuid(XSAVE_LEAF, 1)[0],
            Register::ExtendedEcx => cpuid(EXTENDED + 1, 0)[2],
            Register::ExtendedEdx => cpuid(EXTENDED + 1, 0)[3],
        };
        bits.iter().filter(move |(bit, _)| (value >> *bit) & 1 == 1).map(|(_, name)| *name)
    })
}

/// Returns EAX, EBX, ECX and EDX, or zeros for a leaf that the CPU does not have.
#[cfg(target_arch = "x86_64")]
fn cpuid(leaf: u32, subleaf: u32) -> [u32; 4] {
    use std::arch::x86_64::__cpuid_count;

    if leaf > __cpuid_count(leaf & EXTENDED, 0).eax {
        return [0; 4];
    }
    let result = __cpuid_count(leaf, subleaf);
    [result.eax, result.ebx, result.ecx, result.edx]
}

#[cfg(not(target_arch = "x86_64"))]
fn cpuid(_leaf: u32, _subleaf: u32) -> [u32; 4] {
    [0; 4]
}

#[cfg(test)]
mod tests {
    use boss_proto::snapshots::requirements::is_needed_by_guests;

    use super::*;

    #[test]
    fn an_aarch64_checkpoint_needs_the_instructions_of_its_cpu() {
        let cpuinfo = "processor\t: 0\nFeatures\t: fp evtstrm sve\n\nFeatures\t: fp evtstrm sve\n";
        assert_eq!(Vec::from_iter(aarch64_features(cpuinfo)), ["fp", "sve"]);
    }

    #[test]
    fn cpuid_has_every_needed_flag_that_the_kernel_lists() {
        let text = std::fs::read_to_string("/proc/cpuinfo").unwrap();
        let line = text.lines().find(|line| line.starts_with("flags")).unwrap_or_default();
        let detected = guest_features();
        for flag in line.split_whitespace().filter(|flag| is_needed_by_guests(flag)) {
            assert!(detected.iter().any(|name| name == flag), "{flag}");
        }
    }
}
