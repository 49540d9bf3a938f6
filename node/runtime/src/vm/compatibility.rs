//! Decides which hosts can resume a saved guest.

use std::fs;

use boss_proto::snapshots::requirements::{MEMORY_DEVICES, is_needed_by_guests, of_vm_host};
use boss_vm::hardware::{Accelerator, Host};

use crate::cpu;

/// Returns the host version and CPU features that a guest requires if this host saves it. The CPU
/// model stands in for the rate of its time stamp counter, which the guest's clock depends on.
pub(super) fn requirements(host: &Host) -> (String, Vec<String>) {
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let field = |name: &str| {
        let mut fields = cpu.lines().filter_map(|line| line.split_once(':'));
        fields.find(|(key, _)| key.trim() == name).map_or("", |(_, value)| value.trim())
    };
    let release: Vec<&str> = host.qemu_version.split('.').take(2).collect();
    let release = release.join(".");
    let accelerator = host.accelerator;
    let version = format!("with QEMU {release} and {accelerator} on {}", field("model name"));
    // Agents before 0.5.0 look for each feature among these flags.
    let flags: Vec<&str> = field("flags").split_ascii_whitespace().collect();
    let mut features = usable_features(host);
    features.retain(|feature| flags.contains(&feature.as_str()));
    (version, features)
}

/// Returns the saved flags that this CPU has, or that a guest does without. Releases before 0.5.0
/// saved all flags of `/proc/cpuinfo`, including those that only their kernel had.
pub(super) fn satisfied(saved: &[String]) -> Vec<String> {
    let features = cpu::guest_features();
    let is_satisfied = |flag: &&String| !is_needed_by_guests(flag) || features.contains(flag);
    saved.iter().filter(is_satisfied).cloned().collect()
}

/// Returns the properties that the host reports to the scheduler.
pub(super) fn properties(host: &Host) -> Vec<String> {
    let (version, _) = requirements(host);
    [
        vec![cpu::architecture(), MEMORY_DEVICES.to_owned()],
        of_vm_host(&version, &usable_features(host)),
    ]
    .concat()
}

/// An emulated guest uses no feature of the host's CPU.
fn usable_features(host: &Host) -> Vec<String> {
    if host.accelerator == Accelerator::Kvm { cpu::guest_features() } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_of_an_earlier_kernel_is_not_required_but_a_missing_instruction_is() {
        // No CPU has both AMD's XOP and Intel's AMX.
        let saved = ["invpcid_single", "md_clear", "xop", "amx_tile"].map(str::to_owned);
        let satisfied = satisfied(&saved);
        assert_eq!(satisfied[..2], saved[..2]);
        assert!(satisfied.len() < saved.len());
    }
}
