//! The system calls that containers do without: those that change the machine, reach into other processes' secrets, or were
//! holes more often than they were of use. As wide as Docker's default: what a capability gives is not taken away here.

mod bpf;
#[cfg(target_arch = "x86_64")]
mod compat;

use std::io;

use nix::libc::{self, c_long, sock_filter};
use rustix::thread::CapabilitySet;

use self::bpf::Calls;

/// As the kernel calls the machine that this program is for.
#[cfg(target_arch = "x86_64")]
const MACHINE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const MACHINE: u32 = 0xc000_00b7;
#[cfg(target_arch = "riscv64")]
const MACHINE: u32 = 0xc000_00f3;

/// Nobody needs them in a container.
const NEVER: &[c_long] = &[
    libc::SYS_add_key,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
    libc::SYS_io_uring_setup,
    libc::SYS_keyctl,
    libc::SYS_nfsservctl,
    libc::SYS_request_key,
    libc::SYS_swapoff,
    libc::SYS_swapon,
    libc::SYS_userfaultfd,
    #[cfg(target_arch = "x86_64")]
    libc::SYS__sysctl,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_sysfs,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_uselib,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_ustat,
];

/// They come with a capability. The kernel asks for it, too, but for some only once it has done much of the work.
const WITH: &[(CapabilitySet, &[c_long])] = &[
    (
        CapabilitySet::SYS_ADMIN,
        &[
            libc::SYS_fanotify_init,
            libc::SYS_fsconfig,
            libc::SYS_fsmount,
            libc::SYS_fsopen,
            libc::SYS_fspick,
            libc::SYS_lookup_dcookie,
            libc::SYS_mount,
            libc::SYS_mount_setattr,
            libc::SYS_move_mount,
            libc::SYS_open_tree,
            libc::SYS_pivot_root,
            libc::SYS_quotactl,
            libc::SYS_quotactl_fd,
            libc::SYS_setdomainname,
            libc::SYS_sethostname,
            libc::SYS_setns,
            libc::SYS_umount2,
            libc::SYS_unshare,
        ],
    ),
    (CapabilitySet::SYS_ADMIN.union(CapabilitySet::BPF), &[libc::SYS_bpf]),
    (CapabilitySet::SYS_ADMIN.union(CapabilitySet::PERFMON), &[libc::SYS_perf_event_open]),
    (CapabilitySet::SYS_ADMIN.union(CapabilitySet::SYSLOG), &[libc::SYS_syslog]),
    (CapabilitySet::SYS_BOOT, &[libc::SYS_kexec_file_load, libc::SYS_kexec_load, libc::SYS_reboot]),
    (
        CapabilitySet::SYS_MODULE,
        &[libc::SYS_delete_module, libc::SYS_finit_module, libc::SYS_init_module],
    ),
    (CapabilitySet::SYS_PACCT, &[libc::SYS_acct]),
    (CapabilitySet::SYS_CHROOT, &[libc::SYS_chroot]),
    (CapabilitySet::SYS_PTRACE, &[libc::SYS_kcmp, libc::SYS_pidfd_getfd]),
    (CapabilitySet::SYS_TIME, &[libc::SYS_clock_settime, libc::SYS_settimeofday]),
    (CapabilitySet::SYS_TTY_CONFIG, &[libc::SYS_vhangup]),
    (CapabilitySet::DAC_READ_SEARCH, &[libc::SYS_open_by_handle_at]),
    (
        CapabilitySet::SYS_NICE,
        &[libc::SYS_mbind, libc::SYS_migrate_pages, libc::SYS_move_pages, libc::SYS_set_mempolicy],
    ),
    #[cfg(target_arch = "x86_64")]
    (CapabilitySet::SYS_RAWIO, &[libc::SYS_ioperm, libc::SYS_iopl]),
];

/// The filter for a program with these capabilities.
pub(super) fn filter(capabilities: CapabilitySet) -> Vec<sock_filter> {
    bpf::program(machines(capabilities))
}

fn machines(capabilities: CapabilitySet) -> impl Iterator<Item = Calls> {
    let number = |call: c_long| u32::try_from(call).expect("calls have small numbers");
    let clones = [libc::SYS_clone, libc::SYS_clone3].map(number);
    let native = Calls {
        machine: MACHINE,
        refused: refused(NEVER, WITH, capabilities).map(number).collect(),
        personality: number(libc::SYS_personality),
        socket: number(libc::SYS_socket),
        clones: (!capabilities.contains(CapabilitySet::SYS_ADMIN)).then_some(clones),
    };
    [
        native,
        #[cfg(target_arch = "x86_64")]
        compat::calls(capabilities),
    ]
    .into_iter()
}

fn refused<N: Copy>(
    never: &'static [N],
    with: &'static [(CapabilitySet, &'static [N])],
    capabilities: CapabilitySet,
) -> impl Iterator<Item = N> {
    let without = with.iter().filter(move |(any_of, _)| !capabilities.intersects(*any_of));
    never.iter().chain(without.flat_map(|(_, calls)| *calls)).copied()
}

/// Makes the kernel ask the filter for this process and all that it becomes.
#[expect(unsafe_code, reason = "neither rustix nor nix has seccomp")]
pub(super) fn install(filter: &[sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog {
        len: u16::try_from(filter.len()).map_err(|_| io::ErrorKind::InvalidInput)?,
        filter: filter.as_ptr().cast_mut(),
    };
    let no_flags: libc::c_uint = 0;
    // SAFETY: the kernel copies the instructions, of which there are as many as it is told.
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
