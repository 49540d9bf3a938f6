//! Marks the processes of a sandbox so that they can be found without cgroups. The mark is stored
//! in `RLIMIT_LOCKS`, which the kernel has ignored since Linux 2.4.25 and which every child
//! inherits. It survives changes of environment, session and parent, and an unprivileged process
//! cannot raise it to take on another mark.

use std::{fs, io};

use rustix::process::{Resource, Rlimit, setrlimit};
use serde::{Deserialize, Serialize};

use crate::SandboxId;

/// The number of bits that identify an exec within its sandbox.
const PROGRAM_BITS: u32 = 18;
/// The remaining bits identify the sandbox. The highest bit stays clear because the maximum value
/// means "unlimited".
const SANDBOX_BITS: u32 = 63 - PROGRAM_BITS;

/// The mark of a sandbox, or of one exec in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessMark(u64);

impl ProcessMark {
    /// Returns the mark of a sandbox's main process and its descendants.
    #[must_use]
    pub fn for_sandbox(id: &SandboxId) -> Self {
        let hash = fnv1a(id.to_string().as_bytes()) >> (64 - SANDBOX_BITS);
        // Avoid 0, which is the value that users set when they want a real limit.
        Self(hash.max(1) << PROGRAM_BITS)
    }

    /// Returns the mark of exec `number`, counted from 1, in the same sandbox. Numbers wrap after
    /// about a quarter of a million.
    #[must_use]
    pub fn program(self, number: u64) -> Self {
        let programs = (1 << PROGRAM_BITS) - 1;
        Self(self.sandbox().0 | (number % programs).max(1))
    }

    /// Returns the mark of the sandbox that this mark belongs to.
    #[must_use]
    pub fn sandbox(self) -> Self {
        Self(self.0 >> PROGRAM_BITS << PROGRAM_BITS)
    }

    /// Reads the mark of a process. The value may also be an unrelated limit that a user set.
    #[must_use]
    pub fn read(pid: u32) -> Option<Self> {
        parse(&fs::read_to_string(format!("/proc/{pid}/limits")).ok()?)
    }

    /// Marks this process. It makes a single system call, so it is safe between fork and exec.
    pub(crate) fn apply(self) -> io::Result<()> {
        Ok(setrlimit(Resource::Locks, Rlimit { current: Some(self.0), maximum: Some(self.0) })?)
    }
}

/// Parses the hard limit, because a process may have lowered the soft one.
fn parse(limits: &str) -> Option<ProcessMark> {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max file locks"))?;
    line.split_ascii_whitespace().nth(1)?.parse().ok().map(ProcessMark)
}

/// FNV-1a. It must be the same in every build, because agents look for processes that earlier ones
/// started.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(attempt: u32) -> SandboxId {
        SandboxId { uid: "0193-ab".to_owned(), attempt }
    }

    #[test]
    fn each_exec_has_its_own_mark_within_that_of_the_sandbox() {
        let main = ProcessMark::for_sandbox(&id(1));
        assert_eq!(main.sandbox(), main);
        let [first, second] = [1, 2].map(|number| main.program(number));
        assert!(first != second && first != main);
        assert_eq!((first.sandbox(), second.program(1)), (main, first));
        assert_ne!(main.program((1 << PROGRAM_BITS) - 1), main, "numbers must wrap to 1");
        assert_ne!(ProcessMark::for_sandbox(&id(2)), main);
    }

    #[test]
    fn marks_are_the_same_in_every_build() {
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8, "a published test value");
    }

    #[test]
    fn a_mark_is_read_from_the_kernels_table() {
        let limits = "Limit  Soft Limit  Hard Limit  Units\nMax file locks   7     4611686018427387     locks     \n";
        assert_eq!(parse(limits), Some(ProcessMark(4_611_686_018_427_387)));
        assert_eq!(
            parse("Max file locks            unlimited            unlimited            locks"),
            None
        );
        assert_eq!(ProcessMark::read(u32::MAX), None);
    }
}
