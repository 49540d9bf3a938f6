//! The methods by which a provider suspends its sandboxes.

use std::path::Path;

use futures_util::future::BoxFuture;

use super::Error;

/// The suspension method of a provider.
pub enum Suspension<'a> {
    /// The sandboxes cannot be suspended.
    Unsupported,
    /// All processes in the sandbox's cgroups are frozen, on nodes that have a freezer.
    Freezer,
    /// The provider implements suspension itself.
    Custom(&'a dyn Suspend),
}

/// Suspends and resumes the sandbox in `dir`. The monitor's child process stays alive, so the
/// sandbox still counts as running. Both methods are idempotent, and never overlap for one sandbox.
pub trait Suspend: Send + Sync {
    /// Resolves when the sandbox no longer uses CPU time.
    fn suspend<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>>;

    /// Resolves when the guest responds again. Also called after a `suspend` that failed or was
    /// interrupted, and before a stop with a grace period.
    fn resume<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>>;
}
