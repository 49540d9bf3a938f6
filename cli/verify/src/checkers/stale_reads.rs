//! Checks that reads are not stale: no read returns an earlier revision than any client had
//! observed before the read started. Revisions are global, so it does not matter which client
//! observed which object.

use super::{Verdict, violation};
use crate::history::{CallRecord, Operation, RegisterResponse, Reply};

/// Checks all calls that read state. Register operations contribute to the observed revisions.
#[must_use]
pub fn check(operations: &[Operation], calls: &[CallRecord]) -> Verdict {
    let observed = observed_revisions(operations, calls);
    let stale = calls.iter().find_map(|record| {
        let returned = read_revision(record)?;
        let before = observed.partition_point(|(ended_ns, _)| *ended_ns < record.start_ns);
        let (_, highest) = observed[before.checked_sub(1)?];
        let CallRecord { process, call, start_ns, .. } = record;
        let problem = || {
            format!("process {process} started a read at {start_ns} ns, after revision {highest} had been observed, and got revision {returned}: {call:?}")
        };
        (returned < highest).then(problem)
    });
    stale.map_or(Verdict::Valid, violation)
}

/// Returns the revision of the state that a read returned.
fn read_revision(record: &CallRecord) -> Option<u64> {
    match record.reply {
        Some((
            _,
            Reply::Members { revision, .. }
            | Reply::Pairs { revision, .. }
            | Reply::Seen { revision },
        )) => Some(revision),
        _ => None,
    }
}

/// Returns, for the end time of each response, the highest revision observed by then.
fn observed_revisions(operations: &[Operation], calls: &[CallRecord]) -> Vec<(u64, u64)> {
    let from_registers = operations.iter().filter_map(|operation| match operation.response()? {
        RegisterResponse::Changed { revision } => Some((operation.end_ns(), *revision)),
        RegisterResponse::Read { at, .. } => Some((operation.end_ns(), *at)),
        RegisterResponse::Exists { .. }
        | RegisterResponse::Conflict { .. }
        | RegisterResponse::Absent => None,
    });
    let from_calls = calls.iter().filter_map(|record| {
        Some((record.end_ns(), record.revision().or_else(|| read_revision(record))?))
    });
    let mut observed: Vec<(u64, u64)> = from_registers.chain(from_calls).collect();
    observed.sort_unstable();
    let mut highest = 0;
    for (_, revision) in &mut observed {
        highest = highest.max(*revision);
        *revision = highest;
    }
    observed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{AccessRequest, Action, Call, Completion, ObjectRef, Verb};

    /// A write to a register, from 10 to 20 ns.
    fn written(revision: u64) -> Operation {
        let end = Completion::Ok { response: RegisterResponse::Changed { revision }, at_ns: 20 };
        Operation {
            process: 1,
            key: "k".into(),
            action: Action::Delete,
            start_ns: 10,
            completion: end,
        }
    }

    fn call_record(start_ns: u64, call: Call, reply: Reply) -> CallRecord {
        CallRecord { process: 2, call, start_ns, reply: Some((start_ns + 5, reply)) }
    }

    /// Returns one read of each kind, all at this revision.
    fn reads(start_ns: u64, revision: u64) -> [CallRecord; 4] {
        let target = ObjectRef { namespace: "x".into(), name: "a".into() };
        [
            call_record(start_ns, Call::List, Reply::Members { revision, names: Vec::new() }),
            call_record(start_ns, Call::Look, Reply::Pairs { revision, values: Vec::new() }),
            call_record(start_ns, Call::Show { token: 1, writes: false }, Reply::Seen { revision }),
            call_record(
                start_ns,
                Call::Access { tenant: 1, access: AccessRequest { verb: Verb::Get, target } },
                Reply::Seen { revision },
            ),
        ]
    }

    #[test]
    fn a_stale_response_is_detected_for_every_kind_of_read() {
        for read in reads(30, 6) {
            match check(&[written(7)], std::slice::from_ref(&read)) {
                Verdict::Invalid(explanation) => {
                    assert!(explanation.problem.contains("revision 7"), "{explanation}")
                }
                other => panic!("{read:?}: {other:?}"),
            }
        }
        let seen_by_another = [reads(10, 9)[0].clone(), reads(30, 8)[1].clone()];
        assert!(
            !check(&[], &seen_by_another).is_valid(),
            "a revision that one client observed binds all others"
        );
        let done = call_record(10, Call::Remove { name: "a".into() }, Reply::Done { revision: 9 });
        assert!(!check(&[], &[done, reads(30, 8)[2].clone()]).is_valid());
    }

    #[test]
    fn a_read_concurrent_with_a_write_may_see_either_state() {
        for revision in [6, 7] {
            assert_eq!(check(&[written(7)], &reads(15, revision)), Verdict::Valid, "{revision}");
        }
        assert_eq!(check(&[written(7)], &reads(30, 7)), Verdict::Valid);
        assert_eq!(check(&[], &[]), Verdict::Valid);
    }
}
