//! Parses a seccomp profile in the JSON format of the OCI runtime specification, with Docker's
//! extensions. Pure: no I/O.

use nix::libc;
use rustix::thread::CapabilitySet;
use serde::{Deserialize, Deserializer};
use syscalls::Sysno;

/// Docker's name of the native architecture.
#[cfg(target_arch = "x86_64")]
const ARCH: &str = "amd64";
#[cfg(target_arch = "aarch64")]
const ARCH: &str = "arm64";
#[cfg(target_arch = "riscv64")]
const ARCH: &str = "riscv64";

/// A seccomp profile.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Profile {
    pub(super) default_action: Action,
    pub(super) default_errno_ret: Option<u16>,
    #[serde(default, deserialize_with = "nullable")]
    pub(super) syscalls: Vec<Rule>,
}

/// The action for some system calls.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Rule {
    #[serde(default, deserialize_with = "nullable")]
    names: Vec<String>,
    /// The predecessor of `names` in Docker's format.
    name: Option<String>,
    pub(super) action: Action,
    pub(super) errno_ret: Option<u16>,
    #[serde(default, deserialize_with = "nullable")]
    pub(super) args: Vec<Comparison>,
    #[serde(default, deserialize_with = "nullable")]
    includes: Selector,
    #[serde(default, deserialize_with = "nullable")]
    excludes: Selector,
}

/// Selects the containers to which a rule applies.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Selector {
    #[serde(default, deserialize_with = "nullable")]
    caps: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    arches: Vec<String>,
    min_kernel: Option<String>,
}

/// A condition on an argument of a system call.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Comparison {
    pub(super) index: u8,
    /// The operand, or the mask of [`Operator::MaskedEqual`].
    #[serde(default)]
    pub(super) value: u64,
    /// The operand of [`Operator::MaskedEqual`].
    #[serde(default)]
    pub(super) value_two: u64,
    pub(super) op: Operator,
}

#[derive(Clone, Copy, Deserialize)]
pub(super) enum Operator {
    #[serde(rename = "SCMP_CMP_EQ")]
    Equal,
    #[serde(rename = "SCMP_CMP_NE")]
    NotEqual,
    #[serde(rename = "SCMP_CMP_LT")]
    Less,
    #[serde(rename = "SCMP_CMP_LE")]
    AtMost,
    #[serde(rename = "SCMP_CMP_GT")]
    Greater,
    #[serde(rename = "SCMP_CMP_GE")]
    AtLeast,
    #[serde(rename = "SCMP_CMP_MASKED_EQ")]
    MaskedEqual,
}

/// The actions in the kernel's order of precedence, the strictest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) enum Action {
    #[serde(rename = "SCMP_ACT_KILL_PROCESS")]
    KillProcess,
    #[serde(rename = "SCMP_ACT_KILL_THREAD", alias = "SCMP_ACT_KILL")]
    KillThread,
    #[serde(rename = "SCMP_ACT_TRAP")]
    Trap,
    #[serde(rename = "SCMP_ACT_ERRNO")]
    Errno,
    #[serde(rename = "SCMP_ACT_TRACE")]
    Trace,
    #[serde(rename = "SCMP_ACT_LOG")]
    Log,
    #[serde(rename = "SCMP_ACT_ALLOW")]
    Allow,
}

impl Action {
    /// Returns the value that a filter returns for this action.
    pub(super) fn return_value(self, errno: Option<u16>) -> u32 {
        let errno = errno.map_or(libc::EPERM.unsigned_abs(), u32::from);
        match self {
            Self::KillProcess => libc::SECCOMP_RET_KILL_PROCESS,
            Self::KillThread => libc::SECCOMP_RET_KILL_THREAD,
            Self::Trap => libc::SECCOMP_RET_TRAP,
            Self::Errno => libc::SECCOMP_RET_ERRNO | errno,
            Self::Trace => libc::SECCOMP_RET_TRACE | errno,
            Self::Log => libc::SECCOMP_RET_LOG,
            Self::Allow => libc::SECCOMP_RET_ALLOW,
        }
    }
}

impl Rule {
    /// Returns the numbers of the rule's system calls. Unknown names are skipped, because one
    /// profile serves all architectures.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.names.iter().chain(&self.name).filter_map(|name| {
            let is_renamed = name == "newfstatat" && cfg!(target_arch = "aarch64");
            let name = if is_renamed { "fstatat" } else { name.as_str() };
            Some(name.parse::<Sysno>().ok()?.id().unsigned_abs())
        })
    }

    /// Whether the rule applies to a container with these capabilities on this kernel release.
    pub(super) fn applies(&self, capabilities: CapabilitySet, kernel: &str) -> bool {
        self.includes.conditions(capabilities, kernel).all(|holds| holds)
            && !self.excludes.conditions(capabilities, kernel).any(|holds| holds)
    }
}

impl Selector {
    /// Evaluates each condition that is set.
    fn conditions(&self, granted: CapabilitySet, kernel: &str) -> impl Iterator<Item = bool> {
        let capabilities = self.caps.iter().map(move |name| {
            CapabilitySet::from_name(name.trim_start_matches("CAP_"))
                .is_some_and(|capability| granted.contains(capability))
        });
        let arch = (!self.arches.is_empty()).then(|| self.arches.iter().any(|arch| arch == ARCH));
        let release = self.min_kernel.as_deref().map(|min| version(kernel) >= version(min));
        capabilities.chain(arch).chain(release)
    }
}

fn version(release: &str) -> Vec<u32> {
    release.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
}

/// Reads `null`, which Go programs write for an empty list, as the default.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(deserializer)?.unwrap_or_default())
}
