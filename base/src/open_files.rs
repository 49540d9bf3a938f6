//! The process's limit on open file descriptors.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// macOS has no hard limit by default, but may refuse a soft limit above this.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the soft limit to the hard limit and returns it, or `None` if it is unlimited. Service
/// managers often default to 1,024, which is fewer than the connections that a server supports.
pub fn raise_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let target = limit.maximum.or(limit.current.map(|current| current.max(MACOS_OPEN_MAX)));
    if limit.current != target {
        let raised = Rlimit { current: target, maximum: limit.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::warn!(%error, current = ?limit.current, "failed to raise the open file limit");
        }
    }
    current_limit()
}

/// The current soft limit, or `None` if it is unlimited.
#[must_use]
pub fn current_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_is_raised_to_the_hard_limit() {
        let before = getrlimit(Resource::Nofile);
        let lower = Rlimit { current: Some(256), maximum: before.maximum };
        setrlimit(Resource::Nofile, lower).unwrap();
        assert_eq!(raise_limit(), before.maximum);
        setrlimit(Resource::Nofile, before).unwrap();
    }
}
