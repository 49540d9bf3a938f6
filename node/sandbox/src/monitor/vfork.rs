//! Gets a frozen container out of `vfork`, which shells and `posix_spawn` use to start programs.
//! The parent cannot be stopped until its child has called `execve`, so CRIU would time out.

use std::{io, thread::sleep, time::Duration};

use boss_base::proc_stat::ProcStat;
use nix::libc;

use super::time;
use crate::cgroup::{Cgroup, Freezer};

/// How long the container runs between two checks.
const RUN_TIME: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(10);
/// The type of `kcmp` that compares address spaces.
const KCMP_VM: libc::c_int = 1;

/// Thaws and freezes the container until none of its processes shares its parent's memory.
pub fn wait_for_children(freezer: &Freezer, groups: &[Cgroup]) -> io::Result<()> {
    let deadline = time::boottime() + TIMEOUT;
    let mut is_frozen = true;
    while !is_frozen || freezer.members().into_iter().any(shares_memory_with_parent) {
        if time::boottime() > deadline {
            return Err(io::Error::other(
                "a process shares the memory of its parent, as during vfork: try again",
            ));
        }
        if is_frozen {
            freezer.thaw()?;
        }
        #[expect(clippy::disallowed_methods, reason = "the monitor has no async runtime")]
        sleep(RUN_TIME);
        is_frozen = freezer.freeze(groups)?;
    }
    Ok(())
}

#[expect(unsafe_code, reason = "no library wraps kcmp")]
fn shares_memory_with_parent(pid: u32) -> bool {
    let Ok(Some(stat)) = ProcStat::read(pid) else { return false };
    // SAFETY: the arguments are plain integers.
    unsafe { libc::syscall(libc::SYS_kcmp, pid, stat.parent, KCMP_VM, 0, 0) == 0 }
}
