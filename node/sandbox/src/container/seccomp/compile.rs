//! Compiles a named seccomp profile to a BPF program. Pure: no I/O.

use std::{collections::BTreeMap, io};

use nix::libc::{ENOSYS, SECCOMP_RET_KILL_PROCESS, sock_filter};
use rustix::thread::CapabilitySet;
use serde::{Deserialize, Serialize};

use super::{
    AUDIT_ARCH,
    bpf::{
        ARCH_OFFSET, ARGUMENT_OFFSET, IF_ABOVE, IF_EQUAL, JUMP, LOAD, NUMBER_OFFSET, RETURN, X32,
        fail, jump_if, statement,
    },
    profile::{Action, Comparison, Operator, Profile, Rule},
};
use crate::container::{Security, privileges::granted_capabilities};

/// The kernel's limit for one filter.
const INSTRUCTIONS_MAX: usize = 4_096;
/// The number of arguments that a system call can have.
const ARGUMENTS_MAX: u8 = 6;

const AND: u16 = 0x54;
const IF_AT_LEAST: u16 = 0x35;

/// A compiled profile. A container's plan holds it, so that later commands get the same filter as
/// the program, even if the profile's file has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeccompFilter(Vec<(u16, u8, u8, u32)>);

impl SeccompFilter {
    /// Compiles the JSON of a profile for a container on this kernel release.
    pub fn compile(json: &[u8], security: &Security, kernel: &str) -> io::Result<Self> {
        let profile: Profile = serde_json::from_slice(json)?;
        let program = program(&profile, granted_capabilities(security)?, kernel)?;
        Ok(Self(program.iter().map(|step| (step.code, step.jt, step.jf, step.k)).collect()))
    }

    pub(in crate::container) fn instructions(&self) -> Vec<sock_filter> {
        self.0.iter().map(|&(code, jt, jf, k)| sock_filter { code, jt, jf, k }).collect()
    }
}

fn program(
    profile: &Profile,
    capabilities: CapabilitySet,
    kernel: &str,
) -> io::Result<Vec<sock_filter>> {
    let mut by_number: BTreeMap<u32, Vec<&Rule>> = BTreeMap::new();
    for (index, rule) in profile.syscalls.iter().enumerate() {
        if rule.args.iter().any(|comparison| comparison.index >= ARGUMENTS_MAX) {
            return Err(io::Error::other(format!("syscalls[{index}].args has an index above 5")));
        }
        if rule.applies(capabilities, kernel) {
            rule.numbers().for_each(|number| by_number.entry(number).or_default().push(rule));
        }
    }
    let default = statement(RETURN, profile.default_action.return_value(profile.default_errno_ret));
    // The rules would not cover the system calls of another architecture.
    let mut program = vec![
        statement(LOAD, ARCH_OFFSET),
        jump_if(IF_EQUAL, AUDIT_ARCH, 1, 0),
        statement(RETURN, SECCOMP_RET_KILL_PROCESS),
        statement(LOAD, NUMBER_OFFSET),
        jump_if(IF_AT_LEAST, X32, 0, 1),
        fail(ENOSYS),
    ];
    let highest = by_number.keys().next_back().copied().unwrap_or(0);
    let mut blocks = (0..=highest)
        .map(|number| (number, block(by_number.remove(&number).unwrap_or_default(), default)))
        .peekable();
    while let Some((number, steps)) = blocks.next() {
        // Consecutive calls with the same unconditional action share one comparison.
        if steps.len() == 1
            && blocks.peek().is_some_and(|(_, next)| next.len() == 1 && next[0].k == steps[0].k)
        {
            continue;
        }
        program.extend([jump_if(IF_ABOVE, number, 0, 1), statement(JUMP, steps.len() as u32)]);
        program.extend(steps);
        if program.len() >= INSTRUCTIONS_MAX {
            return Err(io::Error::other(format!(
                "the rules need more than {INSTRUCTIONS_MAX} BPF instructions"
            )));
        }
    }
    // C libraries fall back from a call that is newer than the profile only after ENOSYS.
    program.push(if profile.default_action == Action::Errno { fail(ENOSYS) } else { default });
    Ok(program)
}

/// Returns the instructions for one system call. The strictest rule that matches decides.
fn block(mut rules: Vec<&Rule>, default: sock_filter) -> Vec<sock_filter> {
    rules.sort_by_key(|rule| rule.action);
    let mut steps = Vec::new();
    for rule in rules {
        let action = statement(RETURN, rule.action.return_value(rule.errno_ret));
        if rule.args.is_empty() {
            steps.push(action);
            return steps;
        }
        // As in runc, comparisons are alternatives if two of them have the same argument.
        let repeats_argument = (0..ARGUMENTS_MAX).any(|index| {
            rule.args.iter().filter(|comparison| comparison.index == index).count() > 1
        });
        for comparisons in rule.args.chunks(if repeats_argument { 1 } else { rule.args.len() }) {
            steps.extend(comparisons.iter().fold(vec![action], guard));
        }
        if steps.len() >= INSTRUCTIONS_MAX {
            // The caller rejects the profile.
            break;
        }
    }
    steps.push(default);
    steps
}

/// Prepends instructions that skip `body` unless the comparison holds. BPF compares 32 bits at a
/// time, and all supported architectures are little-endian.
fn guard(body: Vec<sock_filter>, comparison: &Comparison) -> Vec<sock_filter> {
    let skip = u8::try_from(body.len()).expect("an action has at most six comparisons");
    let offset = ARGUMENT_OFFSET + 8 * u32::from(comparison.index);
    let high = |value: u64| (value >> 32) as u32;
    let equal = |mask: u64, value: u64, if_true: u8, if_false: u8| {
        vec![
            statement(LOAD, offset + 4),
            statement(AND, high(mask)),
            jump_if(IF_EQUAL, high(value), 0, if_false + 3),
            statement(LOAD, offset),
            statement(AND, mask as u32),
            jump_if(IF_EQUAL, value as u32, if_true, if_false),
        ]
    };
    let value = comparison.value;
    let order = |code: u16, if_true: u8, if_false: u8| {
        vec![
            statement(LOAD, offset + 4),
            jump_if(IF_ABOVE, high(value), if_true + 3, 0),
            jump_if(IF_EQUAL, high(value), 0, if_false + 2),
            statement(LOAD, offset),
            jump_if(code, value as u32, if_true, if_false),
        ]
    };
    let mut steps = match comparison.op {
        Operator::Equal => equal(u64::MAX, value, 0, skip),
        Operator::NotEqual => equal(u64::MAX, value, skip, 0),
        Operator::MaskedEqual => equal(value, comparison.value_two & value, 0, skip),
        Operator::Greater => order(IF_ABOVE, 0, skip),
        Operator::AtMost => order(IF_ABOVE, skip, 0),
        Operator::AtLeast => order(IF_AT_LEAST, 0, skip),
        Operator::Less => order(IF_AT_LEAST, skip, 0),
    };
    steps.extend(body);
    steps
}

#[cfg(test)]
mod tests;
