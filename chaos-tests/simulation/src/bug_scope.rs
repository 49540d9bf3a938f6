//! Confines a deliberate bug to one simulated server. All servers share one process and thread, so
//! they are told apart by their runtimes.

use std::cell::Cell;

use boss_base::bugs;
use tokio::runtime::{Handle, Id};

thread_local! {
    /// The runtime of the server that has the bug.
    static BUGGY_RUNTIME: Cell<Option<Id>> = const { Cell::new(None) };
}

/// Enables bugs only in the server that calls [`enable_here`].
pub(super) fn confine() {
    bugs::restrict_to(|| {
        Handle::try_current().is_ok_and(|runtime| BUGGY_RUNTIME.get() == Some(runtime.id()))
    });
}

/// Marks the calling server as the one with the bug. It must be called on every start, because a
/// crash destroys the runtime.
pub(super) fn enable_here() {
    BUGGY_RUNTIME.set(Some(Handle::current().id()));
}
