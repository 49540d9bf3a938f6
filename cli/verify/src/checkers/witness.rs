//! Checks linearizability with a witness: the revisions that the registry reported are taken as the
//! order of all changes, and must explain every response. It runs in O(n log n), so it suits whole
//! runs.
//!
//! It checks that no revision belongs to two changes, that the order respects real time across all
//! objects, that each read's revision lies within its real-time bounds, that each object's changes
//! form a legal sequence, and that each response shows the object's state at that point. Changes of
//! unknown outcome may fill a gap, each at most once.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::{Verdict, invalid};
use crate::history::{Action, Operation, RegisterResponse, Version};

/// A fact about an object at one revision.
#[derive(Debug, Clone, Copy)]
enum Evidence<'a> {
    /// The object was changed.
    Change(&'a Operation),
    /// A read returned this version.
    Seen(Version, &'a Operation),
    /// A read found the object absent.
    Absent(&'a Operation),
}

/// Checks a whole history.
#[must_use]
pub fn check(operations: &[Operation]) -> Verdict {
    match Checker::new(operations).and_then(|checker| checker.run()) {
        Ok(()) => Verdict::Valid,
        Err(verdict) => verdict,
    }
}

struct Checker<'a> {
    operations: &'a [Operation],
    /// Every change whose revision is known, keyed by that revision.
    changes: BTreeMap<u64, &'a Operation>,
    /// The revisions of each object's changes, ascending.
    by_key: HashMap<&'a str, Vec<u64>>,
    unobserved: HashMap<&'a str, UnobservedChanges>,
    clock: RealTime,
}

impl<'a> Evidence<'a> {
    fn operation(&self) -> &'a Operation {
        match *self {
            Self::Change(operation) | Self::Seen(_, operation) | Self::Absent(operation) => {
                operation
            }
        }
    }
}

impl<'a> Checker<'a> {
    fn new(operations: &'a [Operation]) -> Result<Self, Verdict> {
        let changes = known_changes(operations)?;
        let mut by_key: HashMap<&str, Vec<u64>> = HashMap::new();
        for (revision, operation) in &changes {
            by_key.entry(&operation.key).or_default().push(*revision);
        }
        let clock = RealTime::new(operations, &changes);
        let unobserved = UnobservedChanges::by_key(operations, &changes);
        Ok(Self { operations, changes, by_key, unobserved, clock })
    }

    fn run(&self) -> Result<(), Verdict> {
        self.check_order_of_changes()?;
        let mut evidence: HashMap<&str, Vec<(u64, Evidence)>> = HashMap::new();
        for (revision, operation) in &self.changes {
            evidence
                .entry(&operation.key)
                .or_default()
                .push((*revision, Evidence::Change(operation)));
        }
        for operation in self.operations {
            if let Some((at, fact)) = self.check_response(operation)? {
                evidence.entry(&operation.key).or_default().push((at, fact));
            }
        }
        for (key, mut evidence) in evidence {
            // The sort is stable, so a read at a revision comes after the change at that revision.
            evidence.sort_by_key(|(at, _)| *at);
            self.replay(key, &evidence)?;
        }
        Ok(())
    }

    /// Checks that no change is ordered before one that had ended when it started.
    fn check_order_of_changes(&self) -> Result<(), Verdict> {
        let mut earliest_end: Option<&Operation> = None;
        for operation in self.changes.values().rev() {
            if let Some(later) = earliest_end.filter(|later| later.end_ns() < operation.start_ns) {
                return Err(invalid(
                    "a change started after another had ended, but has a lower revision",
                    [later, *operation],
                ));
            }
            if earliest_end.is_none_or(|later| operation.end_ns() < later.end_ns()) {
                earliest_end = Some(operation);
            }
        }
        Ok(())
    }

    /// Returns what a response shows and at which revision, or an error if no revision is possible.
    fn check_response(
        &self,
        operation: &'a Operation,
    ) -> Result<Option<(u64, Evidence<'a>)>, Verdict> {
        let Some(response) = operation.response() else { return Ok(None) };
        if !response.is_possible_for(&operation.action) {
            return Err(invalid("the response does not fit the request", [operation]));
        }
        let (low, high) = self.clock.bounds(operation);
        match *response {
            RegisterResponse::Changed { .. } => Ok(None),
            RegisterResponse::Read { found, at } if at > 0 => {
                if at < low {
                    return Err(invalid(
                        format!("a read at {at} started after {low} had been observed"),
                        [operation],
                    ));
                }
                if at >= high {
                    return Err(invalid(
                        format!("a read at {at} ended before the change at {high} started"),
                        [operation],
                    ));
                }
                match found {
                    Some(version) if version.revision > at => Err(invalid(
                        "a read returned a version newer than its own revision",
                        [operation],
                    )),
                    Some(version) => Ok(Some((at, Evidence::Seen(version, operation)))),
                    None => Ok(Some((at, Evidence::Absent(operation)))),
                }
            }
            RegisterResponse::Read { found: Some(Version { revision: current, .. }), .. }
            | RegisterResponse::Exists { current }
            | RegisterResponse::Conflict { current } => {
                self.check_was_current(operation, current, low, high).map(|()| None)
            }
            RegisterResponse::Read { found: None, .. } | RegisterResponse::Absent => {
                self.check_was_absent(operation, low, high).map(|()| None)
            }
        }
    }

    /// Checks that the object was at revision `current` at some moment during the operation.
    fn check_was_current(
        &self,
        operation: &Operation,
        current: u64,
        low: u64,
        high: u64,
    ) -> Result<(), Verdict> {
        let revisions = self.by_key.get(operation.key.as_str()).map_or(&[][..], Vec::as_slice);
        let Ok(index) = revisions.binary_search(&current) else {
            // The revision can only belong to a change of this object whose outcome is unknown.
            if !self.changes.contains_key(&current) && self.has_earlier_unknown_change(operation) {
                return Ok(());
            }
            return Err(invalid(
                format!("no client changed {} at {current}", operation.key),
                [operation],
            ));
        };
        let next = revisions.get(index + 1).copied().unwrap_or(u64::MAX);
        if current < high && next > low {
            return Ok(());
        }
        Err(invalid(
            format!(
                "{} was at revision {current} only before or after the operation",
                operation.key
            ),
            [operation],
        ))
    }

    /// Checks that the object was absent at some moment during the operation.
    fn check_was_absent(&self, operation: &Operation, low: u64, high: u64) -> Result<(), Verdict> {
        let revisions = self.by_key.get(operation.key.as_str()).map_or(&[][..], Vec::as_slice);
        // The object must be absent at `low`, or be deleted between `low` and `high`.
        let before = revisions.partition_point(|revision| *revision <= low);
        let absent_at_low = before == 0 || self.is_delete(revisions[before - 1]);
        let deleted_within =
            revisions[before..].iter().take_while(|at| **at < high).any(|at| self.is_delete(*at));
        if absent_at_low || deleted_within || self.has_earlier_unknown_change(operation) {
            return Ok(());
        }
        Err(invalid(format!("{} existed throughout the operation", operation.key), [operation]))
    }

    fn is_delete(&self, revision: u64) -> bool {
        self.changes.get(&revision).is_some_and(|operation| operation.action == Action::Delete)
    }

    /// Returns whether a change of the object with an unknown outcome started before the operation
    /// ended.
    fn has_earlier_unknown_change(&self, operation: &Operation) -> bool {
        self.clock
            .unknown
            .get(&operation.key)
            .is_some_and(|start_ns| *start_ns < operation.end_ns())
    }

    /// Replays one object's evidence in revision order.
    fn replay(&self, key: &str, evidence: &[(u64, Evidence<'a>)]) -> Result<(), Verdict> {
        let mut unobserved = self.unobserved.get(key).cloned().unwrap_or_default();
        let deadlines = deadlines(evidence);
        let mut state: Option<Version> = None;
        let mut last: Option<&Operation> = None;
        for ((revision, evidence), deadline) in evidence.iter().zip(deadlines) {
            let operation = evidence.operation();
            let is_consistent = match *evidence {
                Evidence::Seen(version, _) => state == Some(version),
                Evidence::Absent(_) => {
                    state.is_none() || UnobservedChanges::take(&mut unobserved.deletes, deadline)
                }
                Evidence::Change(_) => match operation.action {
                    Action::Create { .. } => {
                        state.is_none()
                            || UnobservedChanges::take(&mut unobserved.deletes, deadline)
                    }
                    Action::Cas { from, .. } => {
                        state.is_some_and(|version| version.revision == from)
                    }
                    Action::Write { .. } | Action::Delete => {
                        state.is_some()
                            || UnobservedChanges::take(&mut unobserved.creates, deadline)
                    }
                    Action::Read => false,
                },
            };
            if !is_consistent {
                let problem = format!(
                    "{key} at {revision}: the response does not follow from the previous state, {state:?}"
                );
                return Err(invalid(problem, last.into_iter().chain([operation])));
            }
            state = match *evidence {
                Evidence::Seen(..) => state,
                Evidence::Absent(_) => None,
                Evidence::Change(_) => {
                    value_of(&operation.action).map(|value| Version { value, revision: *revision })
                }
            };
            last = Some(operation);
        }
        Ok(())
    }
}

fn value_of(action: &Action) -> Option<u64> {
    match *action {
        Action::Create { value } | Action::Cas { value, .. } | Action::Write { value } => {
            Some(value)
        }
        Action::Read | Action::Delete => None,
    }
}

/// Returns the changes whose revision is known from their own response or from a read of their
/// value.
fn known_changes(operations: &[Operation]) -> Result<BTreeMap<u64, &Operation>, Verdict> {
    let mut changes: BTreeMap<u64, &Operation> = BTreeMap::new();
    let mut add = |revision: u64, operation| match changes.insert(revision, operation) {
        Some(other) if !std::ptr::eq(other, operation) => {
            Err(invalid(format!("revision {revision} is used by two changes"), [other, operation]))
        }
        _ => Ok(()),
    };
    let mut writers: HashMap<(&str, u64), &Operation> = HashMap::new();
    for operation in operations {
        if let Some(value) = value_of(&operation.action) {
            writers.insert((&operation.key, value), operation);
        }
        if let Some(RegisterResponse::Changed { revision }) = operation.response() {
            add(*revision, operation)?;
        }
    }
    for operation in operations {
        let Some(RegisterResponse::Read { found: Some(version), .. }) = operation.response() else {
            continue;
        };
        let Some(writer) = writers.get(&(operation.key.as_str(), version.value)) else {
            return Err(invalid(
                format!("no client wrote the value {}", version.value),
                [operation],
            ));
        };
        match writer.response() {
            Some(RegisterResponse::Changed { revision }) if *revision == version.revision => {}
            None => add(version.revision, writer)?,
            Some(_) => {
                let problem =
                    format!("the value {} was not written at {}", version.value, version.revision);
                return Err(invalid(problem, [*writer, operation]));
            }
        }
    }
    Ok(changes)
}

/// The bounds that real time puts on the revisions that an operation can observe.
struct RealTime {
    /// The highest revision observed by each end time.
    observed: Vec<(u64, u64)>,
    /// The lowest revision of the changes that started at or after each start time.
    started: Vec<(u64, u64)>,
    /// The start time of each object's first change with an unknown outcome.
    unknown: HashMap<String, u64>,
}

impl RealTime {
    fn new(operations: &[Operation], changes: &BTreeMap<u64, &Operation>) -> Self {
        let mut observed: Vec<(u64, u64)> = operations
            .iter()
            .filter_map(|operation| match operation.response()? {
                RegisterResponse::Changed { revision } => Some((operation.end_ns(), *revision)),
                RegisterResponse::Read { found, at } => {
                    let version_revision = found.map_or(0, |version| version.revision);
                    Some((operation.end_ns(), version_revision.max(*at)))
                }
                RegisterResponse::Exists { current } | RegisterResponse::Conflict { current } => {
                    Some((operation.end_ns(), *current))
                }
                RegisterResponse::Absent => None,
            })
            .collect();
        observed.sort_unstable();
        let mut highest = 0;
        for (_, revision) in &mut observed {
            highest = highest.max(*revision);
            *revision = highest;
        }
        let mut started: Vec<(u64, u64)> =
            changes.iter().map(|(revision, change)| (change.start_ns, *revision)).collect();
        started.sort_unstable();
        let mut lowest = u64::MAX;
        for (_, revision) in started.iter_mut().rev() {
            lowest = lowest.min(*revision);
            *revision = lowest;
        }
        let mut unknown: HashMap<String, u64> = HashMap::new();
        for operation in operations.iter().filter(|operation| operation.response().is_none()) {
            if operation.action != Action::Read {
                let start_ns = unknown.entry(operation.key.clone()).or_insert(operation.start_ns);
                *start_ns = operation.start_ns.min(*start_ns);
            }
        }
        Self { observed, started, unknown }
    }

    /// Returns the inclusive lower and exclusive upper bound of the revision that the operation can
    /// have observed.
    fn bounds(&self, operation: &Operation) -> (u64, u64) {
        let observed = self.observed.partition_point(|(ended, _)| *ended < operation.start_ns);
        let started = self.started.partition_point(|(start_ns, _)| *start_ns <= operation.end_ns());
        let low = observed.checked_sub(1).map_or(0, |last| self.observed[last].1);
        (low, self.started.get(started).map_or(u64::MAX, |(_, revision)| *revision))
    }
}

/// The start times of one object's changes whose outcome is unknown and whose effect was never
/// observed. Each may fill one gap in its history.
#[derive(Debug, Clone, Default)]
struct UnobservedChanges {
    deletes: Vec<u64>,
    creates: Vec<u64>,
}

impl UnobservedChanges {
    fn by_key<'a>(
        operations: &'a [Operation],
        changes: &BTreeMap<u64, &Operation>,
    ) -> HashMap<&'a str, Self> {
        let observed: HashSet<*const Operation> =
            changes.values().map(|change| std::ptr::from_ref(*change)).collect();
        let mut by_key: HashMap<&str, Self> = HashMap::new();
        let is_unobserved = |operation: &&Operation| {
            operation.response().is_none() && !observed.contains(&std::ptr::from_ref(*operation))
        };
        for operation in operations.iter().filter(is_unobserved) {
            let unobserved = by_key.entry(&operation.key).or_default();
            match operation.action {
                Action::Delete => unobserved.deletes.push(operation.start_ns),
                Action::Create { .. } => unobserved.creates.push(operation.start_ns),
                Action::Read | Action::Cas { .. } | Action::Write { .. } => {}
            }
        }
        for unobserved in by_key.values_mut() {
            unobserved.deletes.sort_unstable_by(|a, b| b.cmp(a));
            unobserved.creates.sort_unstable_by(|a, b| b.cmp(a));
        }
        by_key
    }

    /// Consumes a change that started before `deadline`. Deadlines only grow from gap to gap, so
    /// greedily taking the earliest is always correct.
    fn take(start_times: &mut Vec<u64>, deadline: u64) -> bool {
        if start_times.last().is_some_and(|start_times| *start_times < deadline) {
            start_times.pop().is_some()
        } else {
            false
        }
    }
}

/// Returns, for each piece of evidence, the earliest end time among it and all later ones.
fn deadlines(evidence: &[(u64, Evidence<'_>)]) -> Vec<u64> {
    let mut first = u64::MAX;
    let mut deadlines: Vec<u64> = evidence
        .iter()
        .rev()
        .map(|(_, evidence)| {
            first = first.min(evidence.operation().end_ns());
            first
        })
        .collect();
    deadlines.reverse();
    deadlines
}
