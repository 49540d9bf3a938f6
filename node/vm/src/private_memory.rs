//! Lets QEMU discard pages of a private mapping without write access to the mapped file.
//!
//! QEMU discards a page by punching a hole in the file and then calling `madvise`, and refuses to do
//! either with a file that it has opened read-only. But other guests map the same file. So QEMU is
//! told that the file is writable, and gets a read-only descriptor for it as its standard input. A
//! seccomp filter makes two calls return 0 without running: the `openat`, which so yields that
//! descriptor, and `fallocate` on it. The file's safety does not depend on the filter.

use std::{io, mem::offset_of};

use nix::libc::{self, seccomp_data, sock_filter, sock_fprog};

static FILTER: [sock_filter; 9] = [
    load(offset_of!(seccomp_data, nr)),
    skip(libc::SYS_openat as u32, 0, 2),
    load_argument(2),
    // QEMU opens all other files with O_CLOEXEC.
    skip(libc::O_RDWR as u32, 3, 4),
    skip(libc::SYS_fallocate as u32, 0, 3),
    load_argument(0),
    skip(libc::STDIN_FILENO as u32, 0, 1),
    statement(libc::BPF_RET, libc::SECCOMP_RET_ERRNO),
    statement(libc::BPF_RET, libc::SECCOMP_RET_ALLOW),
];

/// Installs the filter. Safe to call between fork and exec.
#[expect(unsafe_code, reason = "rustix cannot install seccomp filters")]
pub(crate) fn install_filter() -> io::Result<()> {
    let program = sock_fprog { len: FILTER.len() as u16, filter: FILTER.as_ptr().cast_mut() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the kernel only reads the program, which is valid during the call.
    let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

const fn statement(code: u32, operand: u32) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: 0, k: operand }
}

const fn load(offset: usize) -> sock_filter {
    statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset as u32)
}

const fn load_argument(index: usize) -> sock_filter {
    load(offset_of!(seccomp_data, args) + index * size_of::<u64>())
}

/// Skips a number of instructions that depends on whether the loaded value equals `value`.
const fn skip(value: u32, if_equal: u8, otherwise: u8) -> sock_filter {
    sock_filter { jt: if_equal, jf: otherwise, ..statement(libc::BPF_JMP | libc::BPF_JEQ, value) }
}
