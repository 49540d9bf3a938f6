//! What the init of a VM does to the VM itself.

use std::{io, path::PathBuf};

use crate::protocol::machine::{Request, Response};

/// Returns the device of the port to the host.
pub(super) fn init() -> io::Result<PathBuf> {
    Err(io::Error::other("this build cannot boot a VM"))
}

pub(super) fn handle(_request: Request) -> io::Result<Response> {
    Err(io::Error::other("this is not a VM"))
}

/// Runs in each child before it becomes its user.
pub(super) fn confine() -> io::Result<()> {
    Ok(())
}

/// Processes that the kernel has killed for lack of memory.
pub(super) fn oom_kills() -> u64 {
    super::counter("/proc/vmstat", "oom_kill").unwrap_or(0)
}
