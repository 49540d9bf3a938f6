//! The kernel's limits that all pods of a node share, whose defaults suffice for a few hundred pods.

use std::{fs, io, path::PathBuf};

/// A sysctl, and the value that a full node needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// The name of the sysctl.
    pub name: &'static str,
    /// The lowest sufficient value.
    pub needed: u64,
}

const LIMITS: [Limit; 3] = [
    // Beyond it, a user's new pipes hold 8 KiB instead of 64. This is eight for each of 4,096 pods.
    Limit { name: "fs.pipe-user-pages-soft", needed: 4_096 * 8 * 16 },
    Limit { name: "fs.inotify.max_user_instances", needed: 8_192 },
    Limit { name: "kernel.pty.max", needed: 32_768 },
];

/// Returns the limits that are too low on this host.
#[must_use]
pub fn too_low() -> Vec<Limit> {
    let is_too_low =
        |limit: &Limit| fs::read_to_string(limit.path()).is_ok_and(|value| limit.is_above(&value));
    LIMITS.into_iter().filter(is_too_low).collect()
}

impl Limit {
    /// Sets the needed value. This takes root, and a writable `/proc/sys`.
    pub fn raise(self) -> io::Result<()> {
        fs::write(self.path(), self.needed.to_string())
    }

    fn path(self) -> PathBuf {
        PathBuf::from("/proc/sys").join(self.name.replace('.', "/"))
    }

    /// For pipes, 0 means no limit. For the others, an administrator has turned the feature off.
    fn is_above(self, value: &str) -> bool {
        value.trim().parse().is_ok_and(|value| (1..self.needed).contains(&value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_zero_nor_a_higher_value_is_changed() {
        let values = ["16384\n", "0\n", "524288\n", "9999999\n"];
        assert_eq!(values.map(|value| LIMITS[0].is_above(value)), [true, false, false, false]);
    }
}
