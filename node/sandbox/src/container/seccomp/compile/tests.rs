//! Runs compiled seccomp profiles in a BPF interpreter.

use nix::libc::{self, SECCOMP_RET_ALLOW, SECCOMP_RET_ERRNO, c_long};
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::{Value, json};

use super::*;

const DENIED: u32 = SECCOMP_RET_ERRNO | 1;
const OPERATORS: &[&str] = &["EQ", "NE", "LT", "LE", "GT", "GE", "MASKED_EQ"];

fn compile(rules: Value) -> io::Result<SeccompFilter> {
    let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": rules});
    SeccompFilter::compile(profile.to_string().as_bytes(), &Security::default(), "6.12.3-cloud")
}

fn run(filter: &SeccompFilter, arch: u32, call: c_long, arguments: &[u64]) -> u32 {
    let mut data = vec![call as u32, arch, 0, 0];
    data.extend(arguments.iter().flat_map(|value| [*value as u32, (*value >> 32) as u32]));
    let mut index = 0;
    let mut loaded = 0;
    loop {
        let (code, jt, jf, k) = filter.0[index];
        let branch = |holds: bool| usize::from(if holds { jt } else { jf });
        index += 1;
        match code {
            LOAD => loaded = data[k as usize / 4],
            AND => loaded &= k,
            JUMP => index += k as usize,
            IF_EQUAL => index += branch(loaded == k),
            IF_ABOVE => index += branch(loaded > k),
            IF_AT_LEAST => index += branch(loaded >= k),
            RETURN => return k,
            other => panic!("unexpected opcode {other:#x}"),
        }
    }
}

/// Generates numbers whose halves are often equal.
fn operand() -> impl Strategy<Value = u64> {
    (0..3_u64, 0..3_u64).prop_map(|(high, low)| (high << 62) | (low << 30))
}

proptest! {
    #[test]
    fn a_rule_matches_if_all_its_comparisons_hold(
        cases in vec((select(OPERATORS), operand(), operand(), operand()), 1..4),
    ) {
        let mut args = Vec::new();
        let mut arguments = Vec::new();
        let mut holds = true;
        for (index, (operator, argument, value, second)) in cases.into_iter().enumerate() {
            let op = format!("SCMP_CMP_{operator}");
            args.push(json!({"index": index, "op": op, "value": value, "valueTwo": second}));
            arguments.push(argument);
            holds &= match operator {
                "EQ" => argument == value,
                "NE" => argument != value,
                "LT" => argument < value,
                "LE" => argument <= value,
                "GT" => argument > value,
                "GE" => argument >= value,
                _ => argument & value == second & value,
            };
        }
        let rule = json!({"names": ["kill"], "action": "SCMP_ACT_ALLOW", "args": args});
        let result = run(&compile(json!([rule])).unwrap(), AUDIT_ARCH, libc::SYS_kill, &arguments);
        prop_assert_eq!(result, if holds { SECCOMP_RET_ALLOW } else { DENIED });
    }
}

#[test]
fn the_strictest_rule_decides_and_newer_calls_are_reported_as_missing() {
    let first_is = |value: u64| json!({"index": 0, "op": "SCMP_CMP_EQ", "value": value});
    let filter = compile(json!([
        {"names": ["read", "write", "kill", "unheard"], "action": "SCMP_ACT_ALLOW", "args": null},
        {"name": "kill", "action": "SCMP_ACT_ERRNO", "errnoRet": 13, "args": [first_is(1), first_is(2)]},
    ]))
    .unwrap();
    for (call, argument, expected) in [
        (libc::SYS_read, 1, SECCOMP_RET_ALLOW),
        (libc::SYS_write, 1, SECCOMP_RET_ALLOW),
        (libc::SYS_close, 1, DENIED),
        (libc::SYS_kill, 1, SECCOMP_RET_ERRNO | 13),
        (libc::SYS_kill, 2, SECCOMP_RET_ERRNO | 13),
        (libc::SYS_kill, 3, SECCOMP_RET_ALLOW),
        (libc::SYS_clone3, 0, fail(ENOSYS).k),
    ] {
        assert_eq!(run(&filter, AUDIT_ARCH, call, &[argument]), expected, "{call}({argument})");
    }
    assert_eq!(run(&filter, 7, libc::SYS_read, &[]), SECCOMP_RET_KILL_PROCESS);
}

#[test]
fn rules_are_selected_by_capability_architecture_and_kernel() {
    for (selector, holds) in [
        (json!({"caps": ["CAP_KILL"]}), true),
        (json!({"caps": ["CAP_SYS_ADMIN"]}), false),
        (json!({"arches": ["amd64", "arm64", "riscv64"]}), true),
        (json!({"arches": ["s390x"]}), false),
        (json!({"minKernel": "6.9"}), true),
        (json!({"minKernel": "6.13"}), false),
    ] {
        for (key, applies) in [("includes", holds), ("excludes", !holds)] {
            let rule = json!({"names": ["kill"], "action": "SCMP_ACT_ALLOW", key: selector});
            let result = run(&compile(json!([rule])).unwrap(), AUDIT_ARCH, libc::SYS_kill, &[]);
            assert_eq!(result == SECCOMP_RET_ALLOW, applies, "{rule}");
        }
    }
}

#[test]
fn a_profile_that_cannot_be_enforced_is_rejected() {
    let comparison = |index: u8| json!({"index": index, "op": "SCMP_CMP_EQ", "value": 1});
    for (action, args, problem) in [
        ("SCMP_ACT_NOTIFY", Vec::new(), "SCMP_ACT_NOTIFY"),
        ("SCMP_ACT_LOG", vec![comparison(6)], "syscalls[0].args"),
        ("SCMP_ACT_LOG", vec![comparison(0); 1_000], "4096"),
    ] {
        let error = compile(json!([{"name": "kill", "action": action, "args": args}])).unwrap_err();
        assert!(error.to_string().contains(problem), "{error}");
    }
}
