//! Checks a set of objects: each list is a complete snapshot of the members that were added and not
//! removed, and a call that is retried with the same request ID takes effect once and gets the
//! original response. [`super::stale_reads`] checks that lists are not stale.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::IntoIter},
    iter::Peekable,
};

use super::{Verdict, violation};
use crate::history::{Call, CallRecord, Event, EventData, Process, Reply};

/// How many consecutive lists may fail at the end of a history.
const FAILED_AT_END_MAX: usize = 2;

/// The calls on one member.
#[derive(Default)]
struct Member<'a> {
    add: Option<&'a CallRecord>,
    remove: Option<&'a CallRecord>,
}

/// Checks all calls on a set whose names are unique and are each removed at most once.
#[must_use]
pub fn check(calls: &[CallRecord]) -> Verdict {
    match check_calls(calls) {
        Ok(()) => Verdict::Valid,
        Err(problem) => violation(problem),
    }
}

/// Returns an unknown verdict if no list succeeded, or if the last ones failed, because lost
/// members would then go unnoticed.
#[must_use]
pub fn check_list_coverage(events: &[Event]) -> Verdict {
    let succeeded = list_outcomes(events);
    let failed_at_end = succeeded.iter().rev().take_while(|has_succeeded| !**has_succeeded).count();
    if failed_at_end == succeeded.len() {
        return Verdict::Unknown(format!("none of {failed_at_end} lists succeeded"));
    }
    if failed_at_end > FAILED_AT_END_MAX {
        return Verdict::Unknown(format!("the last {failed_at_end} lists failed"));
    }
    Verdict::Valid
}

/// Returns whether each list succeeded, in order of completion.
fn list_outcomes(events: &[Event]) -> Vec<bool> {
    let mut pending: BTreeSet<Process> = BTreeSet::new();
    let mut succeeded = Vec::new();
    for Event { process, what, .. } in events {
        let is_completion = matches!(
            what,
            EventData::Reply { .. } | EventData::Fail { .. } | EventData::Info { .. }
        );
        if matches!(what, EventData::Call { call: Call::List, .. }) {
            pending.insert(*process);
        } else if is_completion && pending.remove(process) {
            succeeded.push(matches!(what, EventData::Reply { .. }));
        }
    }
    succeeded
}

fn check_calls(calls: &[CallRecord]) -> Result<(), String> {
    let mut members: BTreeMap<&str, Member> = BTreeMap::new();
    let mut revisions: BTreeMap<u64, &CallRecord> = BTreeMap::new();
    for record in calls {
        match &record.call {
            Call::Add { name } => members.entry(name).or_default().add = Some(record),
            Call::Remove { name } => members.entry(name).or_default().remove = Some(record),
            _ => continue,
        }
        check_once(record)?;
        if let Some(other) =
            record.revision().and_then(|revision| revisions.insert(revision, record))
        {
            return Err(format!("two calls took effect at one revision: {other:?} and {record:?}"));
        }
    }
    // In revision order, the membership can be updated incrementally instead of being recomputed
    // for each list.
    let mut lists: Vec<(u64, &CallRecord, &[String])> = calls.iter().filter_map(list_of).collect();
    lists.sort_by_key(|(revision, ..)| *revision);
    let mut present =
        Membership { changes: revisions.into_iter().peekable(), names: BTreeSet::new() };
    for (revision, list, names) in lists {
        let checked = check_list(list, (revision, names), &members, present.advance_to(revision));
        checked.map_err(|problem| format!("{problem}; {}", describe_list(list)))?;
    }
    Ok(())
}

fn list_of(record: &CallRecord) -> Option<(u64, &CallRecord, &[String])> {
    match (&record.call, &record.reply) {
        (Call::List, Some((_, Reply::Members { revision, names }))) => {
            Some((*revision, record, names))
        }
        _ => None,
    }
}

/// The members whose addition was acknowledged and whose removal was not, advanced revision by
/// revision.
struct Membership<'a> {
    changes: Peekable<IntoIter<u64, &'a CallRecord>>,
    names: BTreeSet<&'a str>,
}

impl<'a> Membership<'a> {
    /// Returns the members at a revision, which must not be earlier than in the previous call.
    fn advance_to(&mut self, revision: u64) -> &BTreeSet<&'a str> {
        while let Some((_, record)) =
            self.changes.next_if(|(changed_at, _)| *changed_at <= revision)
        {
            match &record.call {
                Call::Add { name } => drop(self.names.insert(name)),
                Call::Remove { name } => drop(self.names.remove(name.as_str())),
                _ => {}
            }
        }
        &self.names
    }
}

/// Names are unique, so a response that the member already exists or is absent means that a retry
/// was applied again.
fn check_once(record: &CallRecord) -> Result<(), String> {
    match (&record.call, &record.reply) {
        (Call::Add { name }, Some((_, Reply::Exists))) => {
            Err(format!("{name} was added twice under one request id"))
        }
        (Call::Remove { name }, Some((_, Reply::Absent))) => {
            Err(format!("{name} was removed twice under one request id, or was lost before"))
        }
        _ => Ok(()),
    }
}

fn check_list(
    list: &CallRecord,
    (revision, names): (u64, &[String]),
    members: &BTreeMap<&str, Member<'_>>,
    present: &BTreeSet<&str>,
) -> Result<(), String> {
    let listed: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    if listed.len() < names.len() {
        return Err("the list contains a member twice".to_owned());
    }
    let must_be_listed =
        |name: &str| members.get(name).map(|member| member.must_be_listed(list, revision));
    for &name in &listed {
        match must_be_listed(name) {
            None => return Err(format!("no client added {name}")),
            Some(Some(false)) => {
                return Err(format!("{name} is wrongly listed at revision {revision}"));
            }
            Some(_) => {}
        }
    }
    // A member whose removal got no response may be missing.
    let missing = present
        .iter()
        .find(|&&name| !listed.contains(name) && must_be_listed(name) == Some(Some(true)));
    missing.map_or(Ok(()), |name| Err(format!("{name} is missing at revision {revision}")))
}

impl Member<'_> {
    /// Returns whether the member must be in a list at this revision, or `None` if that is unknown.
    fn must_be_listed(&self, list: &CallRecord, revision: u64) -> Option<bool> {
        let add = has_happened(self.add?, list, revision);
        let remove = self.remove.map_or(Some(false), |remove| has_happened(remove, list, revision));
        match (add, remove) {
            (Some(false), _) | (_, Some(true)) => Some(false),
            (Some(true), Some(false)) => Some(true),
            _ => None,
        }
    }
}

/// Returns whether a call took effect before a list: by revision if that is known, and otherwise by
/// real time.
fn has_happened(record: &CallRecord, list: &CallRecord, revision: u64) -> Option<bool> {
    match record.revision() {
        Some(changed_at) => Some(changed_at <= revision),
        None if record.start_ns > list.end_ns() => Some(false),
        None => None,
    }
}

fn describe_list(record: &CallRecord) -> String {
    let CallRecord { process, start_ns, .. } = record;
    format!(
        "the list of process {process} that started at {start_ns} ns and ended at {} ns",
        record.end_ns()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call_record(at: u64, call: Call, reply: Option<Reply>) -> CallRecord {
        CallRecord { process: at, call, start_ns: at, reply: reply.map(|reply| (at + 1, reply)) }
    }

    fn add(at: u64, name: &str, revision: Option<u64>) -> CallRecord {
        call_record(
            at,
            Call::Add { name: name.into() },
            revision.map(|revision| Reply::Done { revision }),
        )
    }

    fn remove(at: u64, name: &str, revision: Option<u64>) -> CallRecord {
        call_record(
            at,
            Call::Remove { name: name.into() },
            revision.map(|revision| Reply::Done { revision }),
        )
    }

    fn list(at: u64, revision: u64, names: &[&str]) -> CallRecord {
        let names = names.iter().map(ToString::to_string).collect();
        call_record(at, Call::List, Some(Reply::Members { revision, names }))
    }

    fn problem(calls: &[CallRecord]) -> String {
        match check(calls) {
            Verdict::Invalid(explanation) => explanation.problem,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_correct_set_is_valid_and_unknown_calls_may_have_happened() {
        let before = [
            add(1, "a", Some(5)),
            add(3, "b", None),
            add(5, "c", Some(7)),
            remove(7, "a", Some(9)),
        ];
        for names in [["b", "c"].as_slice(), &["c"]] {
            let calls = [&before[..], &[list(10, 9, names)]].concat();
            assert!(check(&calls).is_valid(), "{names:?}");
        }
        let unknown =
            [add(1, "a", Some(5)), remove(3, "a", None), list(5, 5, &[]), list(7, 5, &["a"])];
        assert!(check(&unknown).is_valid());
    }

    #[test]
    fn lost_resurrected_and_invented_members_are_detected() {
        let a = add(1, "a", Some(5));
        assert!(problem(&[a.clone(), list(4, 6, &[])]).contains("a is missing"));
        assert!(
            problem(&[a.clone(), remove(4, "a", Some(6)), list(7, 6, &["a"])])
                .contains("a is wrongly listed")
        );
        assert!(
            problem(&[list(1, 4, &["a"]), add(9, "a", Some(5))]).contains("a is wrongly listed"),
            "listed before it was added"
        );
        assert!(problem(&[list(1, 4, &["x"])]).contains("no client added x"));
        assert!(problem(&[a, list(4, 6, &["a", "a"])]).contains("twice"));
    }

    #[test]
    fn the_cost_of_a_list_does_not_depend_on_earlier_members() {
        // Visiting every member for every list would take an hour.
        let calls = (1..=100_000_u64).flat_map(|number| {
            let at = 10 * number;
            let revision = 2 * number;
            let name = format!("m-{number}");
            [
                add(at, &name, Some(revision)),
                list(at + 3, revision, &[&name]),
                remove(at + 6, &name, Some(revision + 1)),
            ]
        });
        assert!(check(&calls.collect::<Vec<_>>()).is_valid());
    }

    #[test]
    fn a_set_without_recent_successful_lists_is_unknown() {
        let invoke = || EventData::Call { call: Call::List, request: None };
        let end = |has_succeeded: bool| {
            if has_succeeded {
                EventData::Reply { reply: Reply::Members { revision: 1, names: Vec::new() } }
            } else {
                EventData::Fail { why: "no leader".into() }
            }
        };
        let verdict_of = |succeeded: &[bool]| {
            let kinds = succeeded.iter().flat_map(|has_succeeded| [invoke(), end(*has_succeeded)]);
            let events: Vec<Event> =
                kinds.zip(1..).map(|(what, at_ns)| Event { at_ns, process: 1, what }).collect();
            check_list_coverage(&events)
        };
        assert!(
            verdict_of(&[false, false, false, true]).is_valid()
                && verdict_of(&[true, false, false]).is_valid()
        );
        for bad in [[false].as_slice(), &[], &[true, false, false, false]] {
            assert!(matches!(verdict_of(bad), Verdict::Unknown(_)), "{bad:?}");
        }
    }

    #[test]
    fn a_forgotten_request_id_is_detected() {
        let replayed = call_record(1, Call::Add { name: "a".into() }, Some(Reply::Exists));
        assert!(problem(&[replayed]).contains("added twice"));
        let replayed = call_record(3, Call::Remove { name: "a".into() }, Some(Reply::Absent));
        assert!(problem(&[add(1, "a", Some(5)), replayed]).contains("removed twice"));
        assert!(problem(&[add(1, "a", Some(5)), add(1, "b", Some(5))]).contains("one revision"));
    }
}
