//! The default seccomp profile. It blocks system calls that change the host, expose other
//! processes' secrets, or have a history of vulnerabilities. It is as permissive as Docker's
//! default: calls that a granted capability enables stay allowed.

mod bpf;
#[cfg(target_arch = "x86_64")]
mod compat;
pub(super) mod compile;
pub(super) mod oci;
mod profile;

use std::io;

use nix::libc::{self, c_long, sock_filter};
use rustix::thread::CapabilitySet;

use self::bpf::ArchRules;

/// The kernel's audit identifier of the native architecture.
#[cfg(target_arch = "x86_64")]
const AUDIT_ARCH: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const AUDIT_ARCH: u32 = 0xc000_00b7;
#[cfg(target_arch = "riscv64")]
const AUDIT_ARCH: u32 = 0xc000_00f3;

/// The name of a system call, with the prefix `SYS_`, and its number. The libc crate lacks the newest
/// ones, whose numbers are the same on all architectures.
type Call = (&'static str, c_long);

macro_rules! call {
    ($name:ident) => {
        (stringify!($name), libc::$name)
    };
}

/// System calls that are always blocked.
const ALWAYS_DENIED: &[Call] = &[
    call!(SYS_add_key),
    call!(SYS_io_uring_enter),
    call!(SYS_io_uring_register),
    call!(SYS_io_uring_setup),
    call!(SYS_keyctl),
    call!(SYS_nfsservctl),
    // Docker allows it, but CRIU does not restore protection keys, and V8 then crashes.
    call!(SYS_pkey_alloc),
    call!(SYS_request_key),
    call!(SYS_swapoff),
    call!(SYS_swapon),
    call!(SYS_userfaultfd),
    #[cfg(target_arch = "x86_64")]
    call!(SYS__sysctl),
    #[cfg(target_arch = "x86_64")]
    call!(SYS_sysfs),
    #[cfg(target_arch = "x86_64")]
    call!(SYS_uselib),
    #[cfg(target_arch = "x86_64")]
    call!(SYS_ustat),
];

/// System calls that are blocked unless the program has one of the listed capabilities. The kernel
/// checks those too, but for some calls only after doing much of the work.
const NEEDS_CAPABILITY: &[(CapabilitySet, &[Call])] = &[
    (
        CapabilitySet::SYS_ADMIN,
        &[
            call!(SYS_fanotify_init),
            call!(SYS_fsconfig),
            call!(SYS_fsmount),
            call!(SYS_fsopen),
            call!(SYS_fspick),
            call!(SYS_lookup_dcookie),
            ("SYS_lsm_get_self_attr", 459),
            ("SYS_lsm_list_modules", 461),
            ("SYS_lsm_set_self_attr", 460),
            call!(SYS_mount),
            call!(SYS_mount_setattr),
            call!(SYS_move_mount),
            call!(SYS_open_tree),
            call!(SYS_pivot_root),
            call!(SYS_quotactl),
            call!(SYS_quotactl_fd),
            call!(SYS_setdomainname),
            call!(SYS_sethostname),
            call!(SYS_setns),
            call!(SYS_umount2),
            call!(SYS_unshare),
        ],
    ),
    (CapabilitySet::SYS_ADMIN.union(CapabilitySet::BPF), &[call!(SYS_bpf)]),
    (CapabilitySet::SYS_ADMIN.union(CapabilitySet::PERFMON), &[call!(SYS_perf_event_open)]),
    (CapabilitySet::SYS_ADMIN.union(CapabilitySet::SYSLOG), &[call!(SYS_syslog)]),
    (
        CapabilitySet::SYS_BOOT,
        &[call!(SYS_kexec_file_load), call!(SYS_kexec_load), call!(SYS_reboot)],
    ),
    (
        CapabilitySet::SYS_MODULE,
        &[call!(SYS_delete_module), call!(SYS_finit_module), call!(SYS_init_module)],
    ),
    (CapabilitySet::SYS_PACCT, &[call!(SYS_acct)]),
    (CapabilitySet::SYS_CHROOT, &[call!(SYS_chroot)]),
    (
        CapabilitySet::SYS_PTRACE,
        &[call!(SYS_kcmp), call!(SYS_pidfd_getfd), call!(SYS_process_madvise)],
    ),
    (CapabilitySet::SYS_TIME, &[call!(SYS_clock_settime), call!(SYS_settimeofday)]),
    (CapabilitySet::SYS_TTY_CONFIG, &[call!(SYS_vhangup)]),
    (CapabilitySet::DAC_READ_SEARCH, &[call!(SYS_open_by_handle_at)]),
    (
        CapabilitySet::SYS_NICE,
        &[
            call!(SYS_get_mempolicy),
            call!(SYS_mbind),
            call!(SYS_migrate_pages),
            call!(SYS_move_pages),
            call!(SYS_set_mempolicy),
            ("SYS_set_mempolicy_home_node", 450),
        ],
    ),
    #[cfg(target_arch = "x86_64")]
    (CapabilitySet::SYS_RAWIO, &[call!(SYS_ioperm), call!(SYS_iopl)]),
];

/// Returns the filter for a program with these capabilities.
pub(super) fn filter(capabilities: CapabilitySet) -> Vec<sock_filter> {
    bpf::program(rules_by_arch(capabilities))
}

/// Makes a filter also refuse Multipath TCP sockets, as a kernel without them does.
pub(super) fn without_multipath_tcp(filter: Vec<sock_filter>) -> Vec<sock_filter> {
    let socket = u32::try_from(libc::SYS_socket).expect("system call numbers fit in a u32");
    [bpf::without_protocol(AUDIT_ARCH, socket, libc::IPPROTO_MPTCP.unsigned_abs()), filter].concat()
}

fn rules_by_arch(capabilities: CapabilitySet) -> impl Iterator<Item = ArchRules> {
    let number = |call: c_long| u32::try_from(call).expect("system call numbers fit in a u32");
    let clones = [libc::SYS_clone, libc::SYS_clone3].map(number);
    let native = ArchRules {
        arch: AUDIT_ARCH,
        denied: denied(ALWAYS_DENIED, NEEDS_CAPABILITY, capabilities)
            .map(|(_, call)| number(call))
            .collect(),
        personality: number(libc::SYS_personality),
        socket: number(libc::SYS_socket),
        clones: (!capabilities.contains(CapabilitySet::SYS_ADMIN)).then_some(clones),
    };
    [
        native,
        #[cfg(target_arch = "x86_64")]
        compat::rules(capabilities),
    ]
    .into_iter()
}

fn denied<N: Copy>(
    always_denied: &'static [N],
    needs_capability: &'static [(CapabilitySet, &'static [N])],
    capabilities: CapabilitySet,
) -> impl Iterator<Item = N> {
    let not_granted =
        needs_capability.iter().filter(move |(any_of, _)| !capabilities.intersects(*any_of));
    always_denied.iter().chain(not_granted.flat_map(|(_, calls)| *calls)).copied()
}

/// Installs the filter for this process and all its descendants.
#[expect(unsafe_code, reason = "neither rustix nor nix has seccomp")]
pub(super) fn install(filter: &[sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog {
        len: u16::try_from(filter.len()).map_err(|_| io::ErrorKind::InvalidInput)?,
        filter: filter.as_ptr().cast_mut(),
    };
    let no_flags: libc::c_uint = 0;
    // SAFETY: the kernel copies the instructions, and `len` matches their number.
    let result = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            no_flags,
            &raw const program,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
