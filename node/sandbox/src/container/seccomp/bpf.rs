//! Compiles the seccomp rules to a BPF program. The program is short and takes few steps for each
//! call, because at each start the kernel compiles it and runs it once for every call number. With
//! a linear list of comparisons that took a millisecond.

use nix::libc::{
    self, ENOSYS, EPERM, SECCOMP_RET_ALLOW, SECCOMP_RET_ERRNO, SECCOMP_RET_KILL_PROCESS,
    sock_filter,
};

/// The bit that marks x32 system calls. Few kernels support them, and the lists here do not cover
/// them.
pub(super) const X32: u32 = 0x4000_0000;

/// The last system call that the lists have been reviewed for: `removexattrat` of Linux 6.13. Later
/// ones fail as on an older kernel, so that a new kernel exposes nothing more.
const REVIEWED_MAX: u32 = 466;

/// The flags of clone(2) that create namespaces.
pub(super) const NAMESPACES: libc::c_int = libc::CLONE_NEWNS
    | libc::CLONE_NEWCGROUP
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET;

/// The allowed arguments of personality(2): the default Linux and 32-bit personalities, and the
/// query for the current one.
pub(super) const PERSONALITIES: [u32; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// Socket families that network namespaces do not confine: the kernel's crypto API, and vsock.
pub(super) const DENIED_FAMILIES: [u32; 2] =
    [libc::AF_ALG.unsigned_abs(), libc::AF_VSOCK.unsigned_abs()];

/// The number of system calls that one comparison can skip.
const GROUP_SIZE: usize = 8;

// Offsets in `struct seccomp_data`.
pub(super) const NUMBER_OFFSET: u32 = 0;
pub(super) const ARCH_OFFSET: u32 = 4;
pub(super) const ARGUMENT_OFFSET: u32 = 16;

pub(super) const LOAD: u16 = 0x20;
pub(super) const JUMP: u16 = 0x05;
pub(super) const IF_EQUAL: u16 = 0x15;
pub(super) const IF_ABOVE: u16 = 0x25;
const IF_ANY_BIT: u16 = 0x45;
pub(super) const RETURN: u16 = 0x06;

/// The seccomp rules for one architecture, in its system call numbers.
pub(super) struct ArchRules {
    /// The kernel's audit identifier of the architecture.
    pub(super) arch: u32,
    /// The calls that are denied regardless of their arguments.
    pub(super) denied: Vec<u32>,
    pub(super) personality: u32,
    pub(super) socket: u32,
    /// The numbers of clone and clone3, if they must not create namespaces.
    pub(super) clones: Option<[u32; 2]>,
}

/// Builds the BPF program. It kills processes of any other architecture.
pub(super) fn program(architectures: impl IntoIterator<Item = ArchRules>) -> Vec<sock_filter> {
    let mut program = vec![statement(LOAD, ARCH_OFFSET)];
    for rules in architectures {
        let arch = rules.arch;
        let steps = rules.steps();
        let skip_count = u32::try_from(steps.len()).expect("the lists are short");
        program.extend([jump_if(IF_EQUAL, arch, 1, 0), statement(JUMP, skip_count)]);
        program.extend(steps);
    }
    program.push(statement(RETURN, SECCOMP_RET_KILL_PROCESS));
    program
}

/// Returns instructions that fail the call `socket` of one architecture for one protocol. All other
/// calls fall through.
pub(super) fn without_protocol(arch: u32, socket: u32, protocol: u32) -> Vec<sock_filter> {
    const PROTOCOL_OFFSET: u32 = ARGUMENT_OFFSET + 2 * 8;
    vec![
        statement(LOAD, ARCH_OFFSET),
        jump_if(IF_EQUAL, arch, 0, 5),
        statement(LOAD, NUMBER_OFFSET),
        jump_if(IF_EQUAL, socket, 0, 3),
        statement(LOAD, PROTOCOL_OFFSET),
        jump_if(IF_EQUAL, protocol, 0, 1),
        fail(libc::EPROTONOSUPPORT),
    ]
}

impl ArchRules {
    /// Returns the instructions for this architecture. Every path through them ends in a return.
    fn steps(mut self) -> Vec<sock_filter> {
        let mut steps = vec![
            statement(LOAD, NUMBER_OFFSET),
            jump_if(IF_ABOVE, REVIEWED_MAX, 0, 1),
            fail(ENOSYS),
        ];
        steps.extend(by_argument(self.personality, &PERSONALITIES, allow(), fail(EPERM)));
        steps.extend(by_argument(self.socket, &DENIED_FAMILIES, fail(EPERM), allow()));
        if let Some([clone, clone3]) = self.clones {
            steps.extend([
                // A filter cannot read the flags of clone3, which are in memory. ENOSYS makes
                // callers fall back to clone.
                jump_if(IF_EQUAL, clone3, 0, 1),
                fail(ENOSYS),
                jump_if(IF_EQUAL, clone, 0, 4),
                statement(LOAD, ARGUMENT_OFFSET),
                jump_if(IF_ANY_BIT, NAMESPACES.unsigned_abs(), 0, 1),
                fail(EPERM),
                allow(),
            ]);
        }
        self.denied.sort_unstable();
        for group in self.denied.chunks(GROUP_SIZE) {
            steps.push(jump_if(IF_ABOVE, group[group.len() - 1], jump_offset(group.len() + 2), 0));
            steps.extend(one_of(group, fail(EPERM), allow()));
        }
        steps.push(allow());
        steps
    }
}

/// Returns instructions that decide one call by whether its first argument is in `values`. Other
/// calls fall through.
fn by_argument(
    call: u32,
    values: &[u32],
    on_match: sock_filter,
    otherwise: sock_filter,
) -> Vec<sock_filter> {
    let mut steps = vec![
        jump_if(IF_EQUAL, call, 0, jump_offset(values.len() + 3)),
        statement(LOAD, ARGUMENT_OFFSET),
    ];
    steps.extend(one_of(values, on_match, otherwise));
    steps
}

/// Returns instructions that decide by whether the loaded value is in `numbers`. There are two more
/// instructions than numbers.
fn one_of(numbers: &[u32], on_match: sock_filter, otherwise: sock_filter) -> Vec<sock_filter> {
    let jump_to_match = |(index, number): (usize, &u32)| {
        jump_if(IF_EQUAL, *number, jump_offset(numbers.len() - index), 0)
    };
    numbers.iter().enumerate().map(jump_to_match).chain([otherwise, on_match]).collect()
}

fn jump_offset(steps: usize) -> u8 {
    u8::try_from(steps).expect("no jump is longer than a group")
}

pub(super) fn statement(code: u16, k: u32) -> sock_filter {
    sock_filter { code, jt: 0, jf: 0, k }
}

/// Builds a conditional jump that skips `jt` instructions if the condition holds, and `jf`
/// otherwise.
pub(super) fn jump_if(code: u16, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter { code, jt, jf, k }
}

fn allow() -> sock_filter {
    statement(RETURN, SECCOMP_RET_ALLOW)
}

pub(super) fn fail(error: i32) -> sock_filter {
    statement(RETURN, SECCOMP_RET_ERRNO | error.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use rustix::thread::CapabilitySet;

    use super::*;
    use crate::container::seccomp::rules_by_arch;

    const RET_EPERM: u32 = SECCOMP_RET_ERRNO | 1;
    const RET_ENOSYS: u32 = SECCOMP_RET_ERRNO | 38;

    /// Interprets a filter as the kernel would, and returns its verdict.
    fn run(program: &[sock_filter], arch: u32, number: u32, argument: u32) -> u32 {
        let mut index = 0;
        let mut loaded = 0;
        loop {
            let sock_filter { code, jt, jf, k } = program[index];
            index += 1;
            let is_true = match code {
                LOAD => {
                    loaded = match k {
                        NUMBER_OFFSET => number,
                        ARCH_OFFSET => arch,
                        _ => argument,
                    };
                    continue;
                }
                JUMP => {
                    index += k as usize;
                    continue;
                }
                RETURN => return k,
                IF_EQUAL => loaded == k,
                IF_ABOVE => loaded > k,
                IF_ANY_BIT => loaded & k != 0,
                other => panic!("unexpected opcode {other:#x}"),
            };
            index += usize::from(if is_true { jt } else { jf });
        }
    }

    #[test]
    fn the_filter_matches_the_rules_for_every_call_and_architecture() {
        for capabilities in [CapabilitySet::empty(), CapabilitySet::all()] {
            let filter = program(rules_by_arch(capabilities));
            for calls in rules_by_arch(capabilities) {
                for number in 0..1_024 {
                    let expected = match calls.clones {
                        _ if number > REVIEWED_MAX => RET_ENOSYS,
                        Some([_, clone3]) if number == clone3 => RET_ENOSYS,
                        _ if calls.denied.contains(&number) => RET_EPERM,
                        _ => SECCOMP_RET_ALLOW,
                    };
                    assert_eq!(run(&filter, calls.arch, number, 0), expected, "{number}");
                }
                assert_eq!(run(&filter, calls.arch, X32 + 1, 0), RET_ENOSYS);
            }
            assert_eq!(run(&filter, 7, 1, 0), SECCOMP_RET_KILL_PROCESS);
        }
    }

    #[test]
    fn clone_and_personality_are_filtered_by_their_argument() {
        let filter = program(rules_by_arch(CapabilitySet::empty()));
        for calls in rules_by_arch(CapabilitySet::empty()) {
            let [clone, _] = calls.clones.unwrap();
            let verdict = |number, argument| run(&filter, calls.arch, number, argument);
            assert_eq!(verdict(clone, 17), SECCOMP_RET_ALLOW);
            assert_eq!(verdict(clone, 0x1000_0011), RET_EPERM);
            for personality in PERSONALITIES {
                assert_eq!(verdict(calls.personality, personality), SECCOMP_RET_ALLOW);
            }
            assert_eq!(verdict(calls.personality, 0x4_0000), RET_EPERM);
        }
    }

    #[cfg(target_arch = "x86_64")]
    #[test]
    fn i386_calls_are_filtered_like_their_native_equivalents() {
        let verdict = |capabilities, number| {
            run(&program(rules_by_arch(capabilities)), 0x4000_0003, number, 0)
        };
        // getpid, write; unshare, mount, keyctl.
        let unprivileged =
            [20, 4, 310, 21, 288].map(|number| verdict(CapabilitySet::empty(), number));
        assert_eq!(
            unprivileged,
            [SECCOMP_RET_ALLOW, SECCOMP_RET_ALLOW, RET_EPERM, RET_EPERM, RET_EPERM]
        );
        let privileged = [21, 288].map(|number| verdict(CapabilitySet::all(), number));
        assert_eq!(privileged, [SECCOMP_RET_ALLOW, RET_EPERM]);
    }
}
