//! Seccomp rules for 32-bit programs on x86-64, whose system calls have different numbers. The
//! lists mirror those of the parent module in i386 numbering.

use rustix::thread::CapabilitySet;

use super::{bpf::ArchRules, denied};

/// The kernel's audit identifier of i386.
const I386: u32 = 0x4000_0003;

const CLONE: u32 = 120;
const PERSONALITY: u32 = 136;
const SOCKET: u32 = 359;
const CLONE3: u32 = 435;

/// add_key, io_uring_enter, io_uring_register, io_uring_setup, keyctl, nfsservctl, pkey_alloc, request_key, swapoff, swapon,
/// userfaultfd, _sysctl, sysfs, uselib, ustat, vm86old, vm86.
const ALWAYS_DENIED: &[u32] =
    &[286, 426, 427, 425, 288, 169, 381, 287, 115, 87, 374, 149, 135, 86, 62, 113, 166];

const NEEDS_CAPABILITY: &[(CapabilitySet, &[u32])] = &[
    // fanotify_init, fsconfig, fsmount, fsopen, fspick, lookup_dcookie, mount, mount_setattr, move_mount, open_tree, pivot_root,
    // quotactl, quotactl_fd, setdomainname, sethostname, setns, umount, umount2, unshare, and the three lsm calls.
    (
        CapabilitySet::SYS_ADMIN,
        &[
            338, 431, 432, 430, 433, 253, 21, 442, 429, 428, 217, 131, 443, 121, 74, 346, 22, 52,
            310, 459, 460, 461,
        ],
    ),
    // bpf; perf_event_open; syslog.
    (CapabilitySet::SYS_ADMIN.union(CapabilitySet::BPF), &[357]),
    (CapabilitySet::SYS_ADMIN.union(CapabilitySet::PERFMON), &[336]),
    (CapabilitySet::SYS_ADMIN.union(CapabilitySet::SYSLOG), &[103]),
    // kexec_load, reboot.
    (CapabilitySet::SYS_BOOT, &[283, 88]),
    // delete_module, finit_module, init_module.
    (CapabilitySet::SYS_MODULE, &[129, 350, 128]),
    // acct; chroot; kcmp, pidfd_getfd, process_madvise.
    (CapabilitySet::SYS_PACCT, &[51]),
    (CapabilitySet::SYS_CHROOT, &[61]),
    (CapabilitySet::SYS_PTRACE, &[349, 438, 440]),
    // clock_settime, clock_settime64, settimeofday, stime; vhangup; open_by_handle_at.
    (CapabilitySet::SYS_TIME, &[264, 404, 79, 25]),
    (CapabilitySet::SYS_TTY_CONFIG, &[111]),
    (CapabilitySet::DAC_READ_SEARCH, &[342]),
    // get_mempolicy, mbind, migrate_pages, move_pages, set_mempolicy, set_mempolicy_home_node.
    (CapabilitySet::SYS_NICE, &[275, 274, 294, 317, 276, 450]),
    // ioperm, iopl.
    (CapabilitySet::SYS_RAWIO, &[101, 110]),
];

/// Returns the i386 equivalent of the parent module's rules.
pub(super) fn rules(capabilities: CapabilitySet) -> ArchRules {
    ArchRules {
        arch: I386,
        denied: denied(ALWAYS_DENIED, NEEDS_CAPABILITY, capabilities).collect(),
        personality: PERSONALITY,
        socket: SOCKET,
        clones: (!capabilities.contains(CapabilitySet::SYS_ADMIN)).then_some([CLONE, CLONE3]),
    }
}
