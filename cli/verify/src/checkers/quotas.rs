//! Checks quotas: the number of objects never exceeds the quota at any revision, and no create is
//! rejected while there is room.

use std::collections::{BTreeMap, BTreeSet};

use super::{Verdict, violation};
use crate::history::{Call, CallRecord, Reply};

/// The maximum number of objects. It is small, so that clients contend at the limit.
pub const HARD_LIMIT: usize = 6;

/// All calls on one object.
#[derive(Default)]
struct Object<'a> {
    create: Option<&'a CallRecord>,
    deletes: Vec<&'a CallRecord>,
}

/// Checks all calls in a namespace whose quota allows [`HARD_LIMIT`] objects, where each name is used
/// once. The verdict is unknown unless the limit was reached and a create succeeded afterwards.
#[must_use]
pub fn check(calls: &[CallRecord]) -> Verdict {
    let mut objects: BTreeMap<&str, Object> = BTreeMap::new();
    for record in calls {
        match &record.call {
            Call::ConsumeQuota { name } => objects.entry(name).or_default().create = Some(record),
            Call::ReleaseQuota { name } => objects.entry(name).or_default().deletes.push(record),
            _ => {}
        }
    }
    let checked = check_no_object_lost(&objects)
        .and_then(|()| check_limit_in_log(&objects))
        .and_then(|()| check_limit_in_lists(calls))
        .and_then(|()| check_rejections(calls, &objects));
    match checked {
        Err(problem) => violation(problem),
        Ok(()) if was_full_and_free_again(calls) => Verdict::Valid,
        Ok(()) => Verdict::Unknown(format!(
            "none of {} objects was created after the quota was full",
            objects.len()
        )),
    }
}

impl Object<'_> {
    /// Returns the revisions between which the object definitely existed, or `None` if there is no
    /// such range.
    fn certain_lifetime(&self) -> Option<(u64, u64)> {
        let from = self.create?.revision()?;
        // A delete of unknown outcome may have taken effect at any time.
        let is_certain = self.deletes.iter().all(|delete| delete.reply.is_some());
        let until =
            self.deletes.iter().filter_map(|delete| delete.revision()).min().unwrap_or(u64::MAX);
        is_certain.then_some((from, until))
    }

    /// Returns whether the object may have existed at any time in this interval, in nanoseconds.
    fn may_have_existed(&self, from_ns: u64, until_ns: u64) -> bool {
        let Some(create) = self.create else { return false };
        let was_created =
            !matches!(create.reply, Some((_, Reply::Full))) && create.start_ns < until_ns;
        let is_deleted = self
            .deletes
            .iter()
            .any(|delete| delete.revision().is_some() && delete.end_ns() < from_ns);
        was_created && !is_deleted
    }
}

fn check_no_object_lost(objects: &BTreeMap<&str, Object<'_>>) -> Result<(), String> {
    for (name, object) in objects {
        let was_created = object.create.is_some_and(|create| create.revision().is_some());
        let absent =
            object.deletes.iter().find(|delete| matches!(delete.reply, Some((_, Reply::Absent))));
        // Another delete of unknown outcome may have removed it.
        let explained = object
            .deletes
            .iter()
            .any(|delete| delete.reply.is_none() || delete.revision().is_some());
        if let (true, Some(absent), false) = (was_created, absent, explained) {
            return Err(format!(
                "{name} was created and never deleted, but process {} did not find it",
                absent.process
            ));
        }
        if object.create.is_some_and(|create| matches!(create.reply, Some((_, Reply::Exists)))) {
            return Err(format!("{name} was created twice under one request id"));
        }
    }
    Ok(())
}

/// Replays the log with the objects that definitely existed, and checks their number.
fn check_limit_in_log(objects: &BTreeMap<&str, Object<'_>>) -> Result<(), String> {
    let mut steps: Vec<(u64, i64, &str)> = Vec::new();
    for (name, object) in objects {
        let Some((from, until)) = object.certain_lifetime() else { continue };
        steps.push((from, 1, name));
        steps.push((until, -1, name));
    }
    // Each revision belongs to one write, so the only ties are the end steps of objects that were
    // never deleted.
    steps.sort_unstable();
    let mut existing: BTreeSet<&str> = BTreeSet::new();
    for (revision, step, name) in steps {
        if step < 0 {
            existing.remove(name);
            continue;
        }
        existing.insert(name);
        if existing.len() > HARD_LIMIT {
            return Err(format!(
                "{} objects at revision {revision}, the quota allows {HARD_LIMIT}: {existing:?}",
                existing.len()
            ));
        }
    }
    Ok(())
}

fn check_limit_in_lists(calls: &[CallRecord]) -> Result<(), String> {
    for record in calls {
        if let (Call::Count, Some((_, Reply::Members { revision, names }))) =
            (&record.call, &record.reply)
            && names.len() > HARD_LIMIT
        {
            return Err(format!(
                "a list of revision {revision} has {} objects, the quota allows {HARD_LIMIT}",
                names.len()
            ));
        }
    }
    Ok(())
}

fn check_rejections(
    calls: &[CallRecord],
    objects: &BTreeMap<&str, Object<'_>>,
) -> Result<(), String> {
    for record in calls {
        let (Call::ConsumeQuota { name }, Some((ended_ns, Reply::Full))) =
            (&record.call, &record.reply)
        else {
            continue;
        };
        let possible = objects
            .values()
            .filter(|object| object.may_have_existed(record.start_ns, *ended_ns))
            .count();
        if possible < HARD_LIMIT {
            return Err(format!(
                "the quota rejected {name}, requested at {} ns, when there were {possible} objects at most and the quota allows {HARD_LIMIT}",
                record.start_ns
            ));
        }
    }
    Ok(())
}

fn was_full_and_free_again(calls: &[CallRecord]) -> bool {
    let reply_times = |is_match: fn(&Reply) -> bool| {
        calls
            .iter()
            .filter(move |record| matches!(record.call, Call::ConsumeQuota { .. }))
            .filter_map(move |record| {
                record.reply.as_ref().filter(|(_, reply)| is_match(reply)).map(|(at_ns, _)| *at_ns)
            })
    };
    let full = reply_times(|reply| *reply == Reply::Full).min();
    let last = reply_times(|reply| matches!(reply, Reply::Done { .. })).max();
    full.zip(last).is_some_and(|(full, last)| full < last)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call_record(start_ns: u64, call: Call, reply: Option<Reply>) -> CallRecord {
        CallRecord {
            process: start_ns,
            call,
            start_ns,
            reply: reply.map(|reply| (start_ns + 1, reply)),
        }
    }

    fn create_call(at_ns: u64, reply: Option<Reply>) -> CallRecord {
        call_record(at_ns, Call::ConsumeQuota { name: format!("q-{at_ns}") }, reply)
    }

    fn delete_call(at_ns: u64, created_at: u64, reply: Option<Reply>) -> CallRecord {
        call_record(at_ns, Call::ReleaseQuota { name: format!("q-{created_at}") }, reply)
    }

    fn done(revision: u64) -> Option<Reply> {
        Some(Reply::Done { revision })
    }

    fn count(at_ns: u64, revision: u64, len: usize) -> CallRecord {
        let names = (0..len).map(|number| format!("q-{number}")).collect();
        call_record(at_ns, Call::Count, Some(Reply::Members { revision, names }))
    }

    /// Fills the quota: `q-0` at revision 1, and so on.
    fn full() -> Vec<CallRecord> {
        (0..HARD_LIMIT as u64).map(|number| create_call(10 * number, done(number + 1))).collect()
    }

    fn full_then(more: &[CallRecord]) -> Vec<CallRecord> {
        [&full()[..], more].concat()
    }

    #[track_caller]
    fn assert_invalid(calls: &[CallRecord], problem: &str) {
        match check(calls) {
            Verdict::Invalid(explanation) => {
                assert!(explanation.problem.contains(problem), "{explanation}")
            }
            other => panic!("expected {problem:?}, got {other:?}"),
        }
    }

    #[test]
    fn a_full_quota_rejects_and_has_room_again_after_a_delete() {
        let good = full_then(&[
            create_call(100, Some(Reply::Full)),
            count(105, 8, HARD_LIMIT),
            delete_call(110, 0, done(9)),
            create_call(120, done(10)),
            create_call(130, Some(Reply::Full)),
        ]);
        assert_eq!(check(&good), Verdict::Valid);
    }

    #[test]
    fn exceeding_the_quota_is_detected_in_the_log_and_in_lists() {
        assert_invalid(&full_then(&[create_call(100, done(20))]), "7 objects at revision 20");
        assert_invalid(
            &full_then(&[count(100, 9, HARD_LIMIT + 1)]),
            "a list of revision 9 has 7 objects",
        );
        // If the delete precedes the create in the log, the quota is not exceeded.
        let freed = full_then(&[
            create_call(90, Some(Reply::Full)),
            delete_call(100, 0, done(19)),
            create_call(101, done(20)),
        ]);
        assert_eq!(check(&freed), Verdict::Valid);
        assert_invalid(
            &full_then(&[delete_call(100, 0, done(21)), create_call(101, done(20))]),
            "7 objects at revision 20",
        );
    }

    #[test]
    fn a_rejection_while_there_is_room_is_detected() {
        let room = full_then(&[
            delete_call(100, 0, done(9)),
            create_call(110, Some(Reply::Full)),
            create_call(120, done(11)),
        ]);
        assert_invalid(&room, "when there were 5 objects at most");
        // The delete is concurrent, so the rejected create may have come first.
        let mut concurrent_delete = delete_call(100, 0, done(9));
        concurrent_delete.reply = Some((111, Reply::Done { revision: 9 }));
        let calls = full_then(&[
            concurrent_delete,
            create_call(110, Some(Reply::Full)),
            create_call(120, done(11)),
        ]);
        assert_eq!(check(&calls), Verdict::Valid);
    }

    #[test]
    fn an_object_of_unknown_outcome_may_exist_or_not() {
        // After a call without a response the object may or may not exist, so neither one more
        // create nor a rejection is a violation.
        let free_unknown = full_then(&[
            create_call(95, Some(Reply::Full)),
            delete_call(100, 0, None),
            create_call(110, done(20)),
        ]);
        assert_eq!(check(&free_unknown), Verdict::Valid);
        let mut calls = full();
        calls[0] = create_call(0, None);
        calls.extend([
            create_call(100, Some(Reply::Full)),
            delete_call(110, 10, done(9)),
            create_call(120, done(10)),
        ]);
        assert_eq!(check(&calls), Verdict::Valid);
    }

    #[test]
    fn an_object_that_was_lost_or_created_twice_is_detected() {
        assert_invalid(
            &full_then(&[delete_call(100, 0, Some(Reply::Absent))]),
            "q-0 was created and never deleted",
        );
        let freed = full_then(&[
            create_call(90, Some(Reply::Full)),
            delete_call(100, 0, None),
            delete_call(110, 0, Some(Reply::Absent)),
            create_call(120, done(20)),
        ]);
        assert_eq!(check(&freed), Verdict::Valid);
        assert_invalid(&[create_call(0, Some(Reply::Exists))], "created twice");
    }

    #[test]
    fn a_run_that_never_reached_the_limit_is_unknown() {
        assert!(matches!(check(&full()), Verdict::Unknown(_)));
        assert!(matches!(
            check(&full_then(&[create_call(100, Some(Reply::Full))])),
            Verdict::Unknown(_)
        ));
        assert!(matches!(check(&[]), Verdict::Unknown(_)));
    }
}
