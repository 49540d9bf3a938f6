//! The properties of a node that decide whether it can restore saved memory. Pure.
//!
//! A provider lists its properties among its features, as `restore.KEY.VALUE`. Saved memory requires
//! those of the provider that saved it.

use crate::v1::{ImageContent, Provider};

const PREFIX: &str = "restore.";
/// The length limit of a feature.
const FEATURE_BYTES_MAX: usize = 63;
/// The number of missing properties that an explanation names.
const SHOWN_MAX: usize = 3;

/// The CPU architecture, as in OCI images.
pub const ARCHITECTURE: &str = "arch";
/// The cgroup version.
pub const CGROUP: &str = "cgroup";
/// The current and the maximum size of the XSAVE area, in bytes.
pub const XSAVE: &str = "xsave";
/// A CPU feature.
pub const CPU: &str = "cpu";
/// The property of hosts whose guests have a balloon device and can map their image.
pub const MEMORY_DEVICES: &str = "restore.device.virtio-balloon";
const MODEL: &str = "model";
const QEMU: &str = "qemu";
const ACCELERATOR: &str = "accelerator";

/// The register of a CPUID leaf that has feature bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Register {
    /// ECX of leaf 1.
    Basic,
    /// EBX of leaf 7.
    StructuredEbx,
    /// ECX of leaf 7.
    StructuredEcx,
    /// EDX of leaf 7.
    StructuredEdx,
    /// EAX of leaf 7, subleaf 1.
    StructuredEax,
    /// EAX of leaf 13, subleaf 1.
    Xsave,
    /// ECX of leaf 0x80000001.
    ExtendedEcx,
    /// EDX of leaf 0x80000001.
    ExtendedEdx,
}

/// CPU features by register, each with its bit and its name in `/proc/cpuinfo`.
pub type CpuFeatures = &'static [(Register, &'static [(u8, &'static str)])];

/// The optional instructions of x86-64 that a process may have started to use.
#[rustfmt::skip]
pub const PROCESS_FEATURES: CpuFeatures = &[
    (Register::Basic, &[
        (0, "pni"), (1, "pclmulqdq"), (9, "ssse3"), (13, "cx16"), (19, "sse4_1"), (20, "sse4_2"),
        (22, "movbe"), (23, "popcnt"), (25, "aes"), (26, "xsave"), (28, "avx"), (29, "f16c"),
        (30, "rdrand"),
    ]),
    (Register::StructuredEbx, &[
        (0, "fsgsbase"), (3, "bmi1"), (4, "hle"), (5, "avx2"), (8, "bmi2"), (11, "rtm"),
        (16, "avx512f"), (17, "avx512dq"), (18, "rdseed"), (19, "adx"), (23, "clflushopt"),
        (28, "avx512cd"), (29, "sha_ni"), (30, "avx512bw"), (31, "avx512vl"),
    ]),
    (Register::StructuredEcx, &[
        (1, "avx512vbmi"), (6, "avx512_vbmi2"), (8, "gfni"), (9, "vaes"), (10, "vpclmulqdq"),
        (11, "avx512_vnni"), (12, "avx512_bitalg"), (14, "avx512_vpopcntdq"), (22, "rdpid"),
    ]),
    (Register::Xsave, &[(0, "xsaveopt"), (1, "xsavec"), (2, "xgetbv1")]),
    (Register::ExtendedEcx, &[(5, "abm"), (6, "sse4a"), (11, "xop"), (16, "fma4"), (21, "tbm")]),
    (Register::ExtendedEdx, &[(27, "rdtscp")]),
];

/// The further features that a guest may depend on. Mitigations and the flags that Linux defines
/// itself are left out, because they come and go with the host's kernel.
#[rustfmt::skip]
pub const GUEST_FEATURES: CpuFeatures = &[
    (Register::Basic, &[(12, "fma"), (17, "pcid")]),
    (Register::StructuredEbx, &[
        (7, "smep"), (10, "invpcid"), (20, "smap"), (21, "avx512ifma"), (24, "clwb"),
    ]),
    (Register::StructuredEcx, &[
        (2, "umip"), (3, "pku"), (5, "waitpkg"), (16, "la57"), (27, "movdiri"), (28, "movdir64b"),
    ]),
    (Register::StructuredEdx, &[
        (14, "serialize"), (22, "amx_bf16"), (23, "avx512_fp16"), (24, "amx_tile"), (25, "amx_int8"),
    ]),
    (Register::StructuredEax, &[(4, "avx_vnni"), (5, "avx512_bf16")]),
    (Register::Xsave, &[(3, "xsaves")]),
    (Register::ExtendedEdx, &[(20, "nx"), (26, "pdpe1gb")]),
];

/// Whether a guest that was saved with this flag of `/proc/cpuinfo` needs it to continue.
#[must_use]
pub fn is_needed_by_guests(flag: &str) -> bool {
    let registers = PROCESS_FEATURES.iter().chain(GUEST_FEATURES);
    registers.flat_map(|(_, bits)| *bits).any(|(_, name)| *name == flag)
}

/// Formats a property as a provider feature, which has the syntax of a label value.
#[must_use]
pub fn property(key: &str, value: &str) -> String {
    let is_separator =
        |character: char| !character.is_ascii_alphanumeric() && !"._".contains(character);
    let words: Vec<&str> = value.split(is_separator).filter(|word| !word.is_empty()).collect();
    let mut feature = format!("{PREFIX}{key}.{}", words.join("-"));
    feature.truncate(FEATURE_BYTES_MAX);
    feature.trim_end_matches(['-', '.', '_']).to_owned()
}

/// Returns the properties of a VM host, from the version and the CPU features that its snapshots
/// record. Emulation is not a property, because a host with KVM can emulate too.
#[must_use]
pub fn of_vm_host(version: &str, cpu_features: &[String]) -> Vec<String> {
    let parse = || {
        let (release, rest) = version.strip_prefix("with QEMU ")?.split_once(" and ")?;
        Some((release, rest.split_once(" on ")?))
    };
    let Some((release, (accelerator, model))) = parse() else { return Vec::new() };
    let mut properties = vec![property(QEMU, release), property(MODEL, model)];
    properties.extend((accelerator == "KVM").then(|| property(ACCELERATOR, accelerator)));
    let needed = cpu_features.iter().filter(|flag| is_needed_by_guests(flag));
    properties.extend(needed.map(|flag| property(CPU, flag)));
    properties
}

/// Returns the properties that the provider reports. Agents before 0.5.0 report none.
pub fn of_provider(provider: &Provider) -> impl Iterator<Item = &String> {
    provider.features.iter().filter(|feature| feature.starts_with(PREFIX))
}

/// Returns the properties that the memory in a snapshot requires.
#[must_use]
pub fn of_snapshot(content: &ImageContent) -> Vec<String> {
    // A container's snapshot lists the properties themselves.
    let listed = content.cpu_features.iter().filter(|feature| feature.starts_with(PREFIX));
    let mut required: Vec<String> = listed.cloned().collect();
    if required.iter().all(|property| property == MEMORY_DEVICES) {
        required.push(property(ARCHITECTURE, &content.architecture));
        required.extend(of_vm_host(&content.provider_version, &content.cpu_features));
    }
    required
}

/// Names the required properties that the provider lacks, if there are any. A provider that reports
/// no properties may be able to restore anything.
#[must_use]
pub fn explain_missing(required: &[String], provider: &Provider) -> Option<String> {
    of_provider(provider).next()?;
    let missing = required.iter().filter(|property| !provider.features.contains(property));
    let mut names: Vec<String> = missing.filter_map(|property| describe(property)).collect();
    if names.len() > SHOWN_MAX {
        let more = names.drain(SHOWN_MAX..).count();
        names.push(format!("{more} more"));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

fn describe(property: &str) -> Option<String> {
    let (key, value) = property.strip_prefix(PREFIX)?.split_once('.')?;
    let subject = match key {
        ARCHITECTURE => "architecture",
        XSAVE => "XSAVE size",
        CPU => "CPU feature",
        MODEL => "CPU model",
        QEMU => "QEMU",
        other => other,
    };
    Some(format!("{subject} {value}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::labels;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn a_vm_snapshot_needs_the_cpu_of_its_source_but_not_the_flags_of_its_kernel() {
        let kvm = "with QEMU 9.2 and KVM on Intel(R) Xeon(R) @ 2.00GHz";
        let emulated = kvm.replace("KVM", "software emulation");
        let upgraded = kvm.replace("9.2", "10.0");
        for (saved, saved_flags, host, host_flags, expected) in [
            (kvm, "avx2 invpcid_single pti md_clear", kvm, "avx2", None),
            (kvm, "avx2 avx512f", kvm, "avx2", Some("CPU feature avx512f")),
            (kvm, "", &*emulated, "", Some("accelerator KVM")),
            (&*emulated, "", kvm, "avx2", None),
            (kvm, "", &*upgraded, "", Some("QEMU 9.2")),
        ] {
            let content = ImageContent {
                architecture: "amd64".to_owned(),
                provider_version: saved.to_owned(),
                cpu_features: words(saved_flags),
                ..ImageContent::default()
            };
            let mut features = of_vm_host(host, &words(host_flags));
            features.push(property(ARCHITECTURE, "amd64"));
            let provider = Provider { features, ..Provider::default() };
            let required = of_snapshot(&content);
            assert_eq!(explain_missing(&required, &provider).as_deref(), expected, "{host}");
            assert_eq!(explain_missing(&required, &Provider::default()), None);
        }
    }

    #[test]
    fn every_value_gives_a_valid_feature() {
        for value in ["", "größe (x)", &"Xeon @ ".repeat(30), "a._"] {
            assert!(labels::check_value(&property(MODEL, value)).is_ok(), "{value}");
        }
    }
}
