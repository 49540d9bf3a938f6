//! Expresses the seccomp rules as a profile of the OCI runtime specification, which Docker also
//! accepts.

use nix::libc::{ENOSYS, EPERM};
use rustix::thread::CapabilitySet;
use serde_json::{Value, json};

use super::{ALWAYS_DENIED, NEEDS_CAPABILITY, bpf, denied};

#[cfg(target_arch = "x86_64")]
const ARCHITECTURES: &[&str] = &["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"];
#[cfg(target_arch = "aarch64")]
const ARCHITECTURES: &[&str] = &["SCMP_ARCH_AARCH64"];
#[cfg(target_arch = "riscv64")]
const ARCHITECTURES: &[&str] = &["SCMP_ARCH_RISCV64"];

/// Returns the profile for a program with these capabilities.
pub(in crate::container) fn profile(capabilities: CapabilitySet) -> Value {
    let fail = |names: &[&str], error: i32| json!({"names": names, "action": "SCMP_ACT_ERRNO", "errnoRet": error});
    let fail_if = |name: &str, (mask, value): (u32, u32)| {
        let mut rule = fail(&[name], EPERM);
        rule["args"] =
            json!([{"index": 0, "value": mask, "valueTwo": value, "op": "SCMP_CMP_MASKED_EQ"}]);
        rule
    };
    let names = denied(ALWAYS_DENIED, NEEDS_CAPABILITY, capabilities)
        .map(|(name, _)| name.trim_start_matches("SYS_"));
    let mut rules = vec![fail(&names.collect::<Vec<_>>(), EPERM)];
    // A profile cannot name a range of numbers. Runtimes ignore the names that they do not know.
    rules.push(fail(&["open_tree_attr", "file_getattr", "file_setattr"], ENOSYS));
    rules.extend(bpf::DENIED_FAMILIES.map(|family| fail_if("socket", (u32::MAX, family))));
    rules.extend(other_personalities().into_iter().map(|test| fail_if("personality", test)));
    if !capabilities.contains(CapabilitySet::SYS_ADMIN) {
        rules.push(fail(&["clone3"], ENOSYS));
        let flags = bits().filter(|bit| bpf::NAMESPACES.unsigned_abs() & bit != 0);
        rules.extend(flags.map(|flag| fail_if("clone", (flag, flag))));
    }
    json!({"defaultAction": "SCMP_ACT_ALLOW", "architectures": ARCHITECTURES, "syscalls": rules})
}

fn bits() -> impl Iterator<Item = u32> {
    (0..u32::BITS).map(|shift| 1 << shift)
}

/// Returns masks and values that match every personality except the allowed ones, because a rule
/// cannot express "none of these". The `free` bits may be set in any combination; the other bits
/// are `fixed`. An allowed value has either no fixed bit set or all 32 bits set. In any other
/// value, a fixed bit is set while the next fixed bit, or a free bit, is clear.
fn other_personalities() -> Vec<(u32, u32)> {
    let free = bpf::PERSONALITIES
        .into_iter()
        .filter(|personality| *personality != u32::MAX)
        .fold(0, |all, personality| all | personality);
    let (free, fixed): (Vec<u32>, Vec<u32>) = bits().partition(|bit| free & bit != 0);
    let neighbors = fixed.iter().zip(fixed.iter().cycle().skip(1));
    let with_free = free.iter().map(|bit| (&fixed[0], bit));
    neighbors.chain(with_free).map(|(set, clear)| (set | clear, *set)).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn is_denied(personality: u32) -> bool {
        other_personalities().iter().any(|(mask, value)| personality & mask == *value)
    }

    proptest! {
        #[test]
        fn exactly_the_personalities_of_the_native_filter_are_allowed(any: u32, bit in 0..32_u32) {
            let near = bpf::PERSONALITIES.map(|allowed| allowed ^ (1 << bit));
            for value in bpf::PERSONALITIES.into_iter().chain(near).chain([any]) {
                prop_assert_eq!(is_denied(value), !bpf::PERSONALITIES.contains(&value));
            }
        }
    }
}
