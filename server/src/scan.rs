//! Keeps long scans of the registry off the threads that serve requests. Knows no kind.

use boss_raft::state::View;
use tokio::runtime::{Handle, RuntimeFlavor};

/// In a smaller registry no scan takes long enough to be worth a change of threads.
const SCAN_OBJECTS_MIN: usize = 10_000;

/// Does work that may go through all objects of a kind. Meanwhile another thread takes over this one's other tasks, so that
/// requests and heartbeats do not wait for it.
pub(crate) fn scan<T>(view: &View, work: impl FnOnce() -> T) -> T {
    let has_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if view.len() >= SCAN_OBJECTS_MIN && Handle::try_current().is_ok_and(has_threads) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}
