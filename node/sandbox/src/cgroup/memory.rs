//! Measures, protects and reclaims the memory of a running sandbox. A setting that the kernel or the
//! cgroup version lacks has no effect.

use std::{
    fs::File,
    io::{self, Write},
    ops::Range,
    os::fd::AsRawFd,
    path::Path,
};

use nix::libc;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::{
    Cgroup,
    freezer::members_below,
    usage::{field, memory_total, read_number, read_text},
};

/// The kernel's default, with which a v1 cgroup may swap.
const SWAPPINESS: u64 = 60;
/// The kernel truncates advice for 2 GiB or more.
const ADVICE_BYTES_MAX: usize = 1 << 30;

/// The memory of a cgroup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// All memory in RAM.
    pub total_bytes: u64,
    /// The same without the caches that the kernel can drop.
    pub resident_bytes: u64,
    /// The part of the resident memory that can be swapped out.
    pub swappable_bytes: u64,
    /// The memory that is only in swap.
    pub swapped_bytes: u64,
    /// An upper bound of the memory that is being written to swap.
    pub swapping_out_bytes: u64,
    /// The cgroup's limit.
    pub limit_bytes: Option<u64>,
}

impl Cgroup {
    /// Returns `None` unless the cgroup exists and accounts for memory.
    #[must_use]
    pub fn memory_usage(&self) -> Option<MemoryUsage> {
        let total_bytes = memory_total(self)?;
        let stat = read_text(self.dir.join("memory.stat"))?;
        let prefix = if self.is_unified() { "" } else { "total_" };
        let value = |name: &str| field(&stat, &[prefix, name].concat()).unwrap_or(0);
        let caches = value("inactive_file") + value("active_file") + value("slab_reclaimable");
        let (swapped_bytes, limit_file) = if self.is_unified() {
            let swap = read_number(self, "memory.swap.current").unwrap_or(0);
            (swap.saturating_sub(value("swapcached")), "memory.max")
        } else {
            (value("swap"), "memory.limit_in_bytes")
        };
        Some(MemoryUsage {
            total_bytes,
            resident_bytes: total_bytes.saturating_sub(caches),
            swappable_bytes: value("inactive_anon") + value("active_anon"),
            swapped_bytes,
            swapping_out_bytes: value("file_writeback").min(value("swapcached")),
            limit_bytes: read_number(self, limit_file),
        })
    }

    /// Limits further swapping; `None` means no limit. Swaps nothing in.
    pub fn set_swap_limit(&self, bytes: Option<u64>) {
        if self.is_unified() {
            self.set("memory.swap.max", bytes);
        } else {
            self.set("memory.swappiness", Some(if bytes == Some(0) { 0 } else { SWAPPINESS }));
        }
    }

    /// Makes the kernel reclaim from other cgroups first while this one uses at most `bytes`.
    pub fn protect_memory(&self, bytes: u64) {
        self.set("memory.low", Some(bytes));
    }

    /// Throttles allocations above `bytes`.
    pub fn throttle_memory(&self, bytes: Option<u64>) {
        self.set("memory.high", bytes);
    }

    /// Sets the `oom_score_adj` of the current processes.
    pub fn set_oom_score_adj(&self, score: i32) {
        for pid in members_below(&self.dir) {
            let _ = write(format!("/proc/{pid}/oom_score_adj"), &score.to_string());
        }
    }

    /// Tries to swap out `bytes`, and returns by how much the cgroup has shrunk. Cgroup v1
    /// reclaims everything. Blocks.
    #[must_use]
    pub fn reclaim_memory(&self, bytes: u64) -> u64 {
        let before = memory_total(self).unwrap_or(0);
        if self.is_unified() {
            // Spare the file cache, which other sandboxes share. The option needs Linux 6.11.
            let file = self.dir.join("memory.reclaim");
            let result = write(&file, &format!("{bytes} swappiness=200"));
            if result.is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput) {
                let _ = write(&file, &bytes.to_string());
            }
        } else {
            self.set("memory.force_empty", Some(1));
        }
        before.saturating_sub(memory_total(self).unwrap_or(before))
    }

    /// Reads the processes' anonymous memory back from swap in large requests, which is several times
    /// faster than their page faults. Blocks.
    pub fn prefetch_memory(&self) {
        for pid in members_below(&self.dir) {
            prefetch(pid);
        }
    }

    fn set(&self, name: &str, value: Option<u64>) {
        let text = value.map_or_else(|| "max".to_owned(), |value| value.to_string());
        let _ = write(self.dir.join(name), &text);
    }
}

/// Returns `None` if the process has exited.
#[expect(unsafe_code, reason = "no library wraps process_madvise")]
fn prefetch(pid: u32) -> Option<()> {
    let process = pidfd_open(Pid::from_raw(pid.cast_signed())?, PidfdFlags::empty()).ok()?;
    for range in read_text(format!("/proc/{pid}/maps"))?.lines().filter_map(anonymous_range) {
        for start in range.clone().step_by(ADVICE_BYTES_MAX) {
            let part = libc::iovec {
                iov_base: std::ptr::without_provenance_mut(start),
                iov_len: (range.end - start).min(ADVICE_BYTES_MAX),
            };
            let fd = process.as_raw_fd();
            // SAFETY: the kernel only reads `part`, and this advice changes no memory.
            unsafe {
                libc::syscall(
                    libc::SYS_process_madvise,
                    fd,
                    &raw const part,
                    1_usize,
                    libc::MADV_WILLNEED,
                    0,
                )
            };
        }
    }
    Some(())
}

/// Parses a line of `/proc/PID/maps`, if it is a writable mapping without a file.
fn anonymous_range(line: &str) -> Option<Range<usize>> {
    let [range, "rw-p" | "rwxp", _, _, "0", ..] = line.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let (start, end) = range.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

fn write(path: impl AsRef<Path>, text: &str) -> io::Result<()> {
    File::options().write(true).open(path)?.write_all(text.as_bytes())
}
