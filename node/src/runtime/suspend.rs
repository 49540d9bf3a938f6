//! How a provider's sandboxes are suspended.

use std::path::Path;

use futures_util::future::BoxFuture;

use super::Error;

/// What a provider chooses.
pub enum Suspension<'a> {
    /// They cannot be.
    Unsupported,
    /// All processes in the sandbox's cgroups are frozen, on nodes that have a freezer.
    Freezer,
    /// The provider does it.
    Own(&'a dyn Suspend),
}

/// Suspends the sandbox in `dir` while its monitor's program stays alive, so that it still counts as running. Both calls are
/// idempotent, and never overlap for one sandbox.
pub trait Suspend: Send + Sync {
    /// Resolves when the sandbox takes no CPU time any more.
    fn suspend<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>>;

    /// Resolves when its guest answers again. Also called after a `suspend` that failed or was interrupted, and before a stop
    /// with a grace period.
    fn resume<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<(), Error>>;
}
