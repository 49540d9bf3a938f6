//! Platforms of images, and which of them run on this machine.

use std::fmt;

use serde::Deserialize;

/// Operating system and CPU, with the names that Go uses.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Platform {
    pub(super) architecture: String,
    pub(super) os: String,
    #[serde(default)]
    pub(super) variant: Option<String>,
}

impl Platform {
    /// The platform of this machine.
    pub(super) fn host() -> Self {
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            "x86" => "386",
            "powerpc64" => "ppc64le",
            "loongarch64" => "loong64",
            other => other,
        };
        Self {
            architecture: architecture.to_owned(),
            os: "linux".to_owned(),
            variant: cpu_variant(),
        }
    }

    /// The most capable machine of each architecture that Boss runs on.
    pub(super) fn supported() -> [Self; 2] {
        [("amd64", "v4"), ("arm64", "v8")].map(|(architecture, variant)| Self {
            architecture: architecture.to_owned(),
            os: "linux".to_owned(),
            variant: Some(variant.to_owned()),
        })
    }

    /// Ranks how well an image for `self` runs on `machine`: higher is better, and `None` means not
    /// at all.
    pub(super) fn match_rank(&self, machine: &Self) -> Option<u32> {
        // Every machine can run a module, but a native image is preferred.
        if self.architecture == "wasm" {
            return Some(0);
        }
        if self.os != machine.os {
            return None;
        }
        match (self.architecture.as_str(), machine.architecture.as_str()) {
            ("amd64", "amd64") => self.level().filter(|level| Some(*level) <= machine.level()),
            ("386", "amd64") => Some(0),
            (image_arch, other) if image_arch != other => None,
            // Newer variants than v8 may use instructions that this machine lacks.
            (image_arch, _) => match (image_arch, self.variant.as_deref()) {
                (_, None | Some("")) | ("arm64", Some("v8")) => Some(2),
                ("arm", Some("v7")) => Some(1),
                ("arm", Some(_)) => Some(0),
                _ => None,
            },
        }
    }

    /// The microarchitecture level of amd64.
    fn level(&self) -> Option<u32> {
        match self.variant.as_deref() {
            None | Some("") => Some(1),
            Some(variant) => variant.strip_prefix('v')?.parse().ok(),
        }
    }
}

/// The highest level of the x86-64 psABI that the CPU and the kernel support.
#[cfg(target_arch = "x86_64")]
fn cpu_variant() -> Option<String> {
    macro_rules! has {
        ($($feature:tt),+) => { [$(is_x86_feature_detected!($feature)),+].iter().all(|has| *has) };
    }
    let levels = [
        has!("cmpxchg16b", "popcnt", "sse3", "sse4.1", "sse4.2", "ssse3"),
        has!("avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "lzcnt", "movbe", "xsave"),
        has!("avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"),
    ];
    let level = 1 + levels.iter().take_while(|has| **has).count();
    (level > 1).then(|| format!("v{level}"))
}

#[cfg(not(target_arch = "x86_64"))]
fn cpu_variant() -> Option<String> {
    None
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match self.variant.as_deref() {
            None | Some("") => Ok(()),
            Some(variant) => write!(f, "/{variant}"),
        }
    }
}
