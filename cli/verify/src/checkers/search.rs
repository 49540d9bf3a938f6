//! Checks linearizability by search, one object at a time: looks for an order of the operations
//! that respects real time and explains every response (Wing and Gong's algorithm, with Lowe's
//! memoization). An operation of unknown outcome may take effect at any time after it started, or
//! never. Revisions are trusted only as names of versions.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    hash::{BuildHasher, RandomState},
};

use super::{Explanation, Verdict, invalid};
use crate::history::{Action, Operation, RegisterResponse};

/// The limit of a search. It is counted in steps, so that the verdict does not depend on the
/// machine.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    /// The maximum number of steps for one object. Ten million take about a second.
    pub steps: u64,
}

impl Default for Budget {
    fn default() -> Self {
        Self { steps: 200_000_000 }
    }
}

/// How many operations from the end of the longest valid order an explanation shows.
const EXPLANATION_OPERATIONS: usize = 12;

/// Checks a whole history.
#[must_use]
pub fn check(operations: &[Operation], budget: Budget) -> Verdict {
    let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        by_key.entry(&operation.key).or_default().push(operation);
    }
    let verdicts = by_key.values().map(|operations| check_object(operations, budget));
    verdicts.fold(Verdict::Valid, Verdict::and)
}

fn check_object(operations: &[&Operation], budget: Budget) -> Verdict {
    let revisions = match Revisions::new(operations) {
        Ok(revisions) => revisions,
        Err(verdict) => return verdict,
    };
    let are_conflicts_explained = revisions.explain_all_conflicts(operations);
    let is_useful = |operation: &&Operation| match operation.action {
        _ if operation.response().is_some() => true,
        // A read without a response neither changes nor reveals anything.
        Action::Read => false,
        // A write whose value was never observed is irrelevant, unless it may have caused a
        // conflict.
        Action::Write { value } | Action::Cas { value, .. } => {
            !are_conflicts_explained || revisions.0.contains_key(&value)
        }
        Action::Create { .. } | Action::Delete => true,
    };
    let useful: Vec<&Operation> = operations.iter().copied().filter(is_useful).collect();
    Search::new(&useful, &revisions).run(budget)
}

/// The revision at which each value was written, as far as any response revealed it.
struct Revisions(HashMap<u64, u64>);

impl Revisions {
    fn new(operations: &[&Operation]) -> Result<Self, Verdict> {
        let mut revisions: HashMap<u64, u64> = HashMap::new();
        for operation in operations {
            let pair = match (operation.response(), &operation.action) {
                (
                    Some(RegisterResponse::Changed { revision }),
                    Action::Create { value } | Action::Cas { value, .. } | Action::Write { value },
                ) => (*value, *revision),
                (Some(RegisterResponse::Read { found: Some(version), .. }), _) => {
                    (version.value, version.revision)
                }
                _ => continue,
            };
            if revisions.insert(pair.0, pair.1).is_some_and(|before| before != pair.1) {
                return Err(invalid(
                    format!("the value {} has two revisions", pair.0),
                    [*operation],
                ));
            }
        }
        Ok(Self(revisions))
    }

    /// Returns whether every revision that a conflict reported belongs to an observed value.
    fn explain_all_conflicts(&self, operations: &[&Operation]) -> bool {
        let observed: HashSet<u64> = self.0.values().copied().collect();
        operations.iter().all(|operation| match operation.response() {
            Some(RegisterResponse::Exists { current } | RegisterResponse::Conflict { current }) => {
                observed.contains(current)
            }
            _ => true,
        })
    }

    /// Returns whether the value can have this revision. A value that was never observed can have
    /// any.
    fn may_have_revision(&self, value: u64, revision: u64) -> bool {
        self.0.get(&value).is_none_or(|observed| *observed == revision)
    }

    fn has_revision(&self, value: u64, revision: u64) -> bool {
        self.0.get(&value) == Some(&revision)
    }

    /// Returns the state after the operation, if it can give its response in `state`. A state of
    /// `None` means that the object is absent.
    fn step(&self, state: Option<u64>, operation: &Operation) -> Option<Option<u64>> {
        let Some(response) = operation.response() else {
            return self.effect(state, &operation.action);
        };
        match (response, &operation.action) {
            (RegisterResponse::Changed { .. }, action) => self.effect(state, action),
            (RegisterResponse::Read { found, .. }, Action::Read) => {
                (state == found.map(|version| version.value)).then_some(state)
            }
            (RegisterResponse::Exists { current }, Action::Create { .. }) => {
                state.is_some_and(|value| self.may_have_revision(value, *current)).then_some(state)
            }
            (RegisterResponse::Conflict { current }, Action::Cas { from, .. }) => state
                .is_some_and(|value| from != current && self.may_have_revision(value, *current))
                .then_some(state),
            (
                RegisterResponse::Absent,
                Action::Cas { .. } | Action::Write { .. } | Action::Delete,
            ) => state.is_none().then_some(state),
            _ => None,
        }
    }

    fn effect(&self, state: Option<u64>, action: &Action) -> Option<Option<u64>> {
        match *action {
            Action::Create { value } => state.is_none().then_some(Some(value)),
            Action::Cas { from, value } => {
                state.filter(|current| self.has_revision(*current, from)).map(|_| Some(value))
            }
            Action::Write { value } => state.map(|_| Some(value)),
            Action::Delete => state.map(|_| None),
            Action::Read => None,
        }
    }
}

/// The start or end of an operation, in a doubly linked list of the remaining ones.
#[derive(Clone, Copy)]
struct Entry {
    operation: usize,
    is_end: bool,
    before: usize,
    after: usize,
}

struct Search<'a> {
    operations: &'a [&'a Operation],
    revisions: &'a Revisions,
    /// The starts and ends of the completed operations, between two sentinel entries.
    entries: Vec<Entry>,
    /// The indexes of each operation's start and end entries, or `None` if its outcome is unknown.
    positions: Vec<Option<(usize, usize)>>,
    /// The operations of unknown outcome that are not linearized yet, ordered by start time.
    unknown: BTreeSet<(u64, usize)>,
    /// Two XOR hashes of the set of linearized operations, so that adding and removing one is the
    /// same step.
    linearized_hashes: [u64; 2],
    completed_remaining: usize,
    tried: HashSet<(Option<u64>, [u64; 2])>,
    hashers: [RandomState; 2],
}

impl<'a> Search<'a> {
    fn new(operations: &'a [&'a Operation], revisions: &'a Revisions) -> Self {
        let mut times: Vec<(u64, bool, usize)> = Vec::with_capacity(operations.len() * 2);
        let mut unknown = BTreeSet::new();
        for (number, operation) in operations.iter().enumerate() {
            if operation.response().is_some() {
                times.extend([
                    (operation.start_ns, false, number),
                    (operation.end_ns(), true, number),
                ]);
            } else {
                unknown.insert((operation.start_ns, number));
            }
        }
        // A start at the same instant as another operation's end is concurrent with it, because
        // `false` sorts first.
        times.sort_unstable();
        let last = times.len() + 1;
        let mut entries = vec![Entry { operation: usize::MAX, is_end: false, before: 0, after: 1 }];
        let mut positions = vec![None; operations.len()];
        for (index, (_, is_end, operation)) in (1..).zip(times) {
            entries.push(Entry { operation, is_end, before: index - 1, after: index + 1 });
            let (begin, _) = positions[operation].unwrap_or((index, index));
            positions[operation] = Some((begin, index));
        }
        entries.push(Entry { operation: usize::MAX, is_end: true, before: last - 1, after: last });
        let completed_remaining =
            operations.iter().filter(|operation| operation.response().is_some()).count();
        let linearized_hashes = [0; 2];
        let tried = HashSet::new();
        let hashers = [RandomState::new(), RandomState::new()];
        Self {
            operations,
            revisions,
            entries,
            positions,
            unknown,
            linearized_hashes,
            completed_remaining,
            tried,
            hashers,
        }
    }

    fn run(mut self, budget: Budget) -> Verdict {
        let mut order: Vec<(usize, Option<u64>)> = Vec::new();
        let mut longest: Vec<usize> = Vec::new();
        let mut stuck_at = None;
        let mut state = None;
        let mut index = self.entries[0].after;
        let mut steps = 0;
        while self.completed_remaining > 0 {
            steps += 1;
            if steps > budget.steps {
                return Verdict::Unknown(format!(
                    "gave up on {} after {steps} steps",
                    self.operations[0].key
                ));
            }
            let entry = self.entries[index];
            if !entry.is_end {
                let next = self.revisions.step(state, self.operations[entry.operation]);
                if let Some(next) = next.filter(|next| self.is_new(entry.operation, *next)) {
                    order.push((entry.operation, state));
                    state = next;
                    self.linearize(entry.operation);
                    index = self.entries[0].after;
                } else {
                    index = entry.after;
                }
                continue;
            }
            // No completed operation can come next, so try one of unknown outcome.
            if let Some((operation, next)) = self.find_unknown(entry.operation, state, &mut steps) {
                order.push((operation, state));
                state = next;
                self.linearize(operation);
                index = self.entries[0].after;
                continue;
            }
            // An operation has ended without being linearized, so backtrack.
            if order.len() > longest.len() || stuck_at.is_none() {
                longest = order.iter().map(|(operation, _)| *operation).collect();
                stuck_at = self.operations.get(entry.operation).copied();
            }
            let Some((operation, before)) = order.pop() else {
                return self.explain(&longest, stuck_at);
            };
            state = before;
            self.undo(operation);
            // After undoing an operation of unknown outcome, rescan from the start. Memoization
            // skips what was already tried.
            index = self.entries[self.positions[operation].map_or(0, |(begin, _)| begin)].after;
        }
        Verdict::Valid
    }

    fn explain(&self, longest: &[usize], stuck_at: Option<&Operation>) -> Verdict {
        let shown = &longest[longest.len().saturating_sub(EXPLANATION_OPERATIONS)..];
        let key = &self.operations[0].key;
        let problem = format!(
            "no order of the operations on {key} explains their responses; {} of {} can be explained, and the last one shown cannot follow",
            longest.len(),
            self.operations.len()
        );
        let operations =
            shown.iter().map(|number| self.operations[*number]).chain(stuck_at).cloned().collect();
        Verdict::Invalid(Explanation { problem, operations })
    }

    /// Finds an operation of unknown outcome that started before `ended` ended and leads to an
    /// untried configuration. Returns it with the resulting state.
    fn find_unknown(
        &mut self,
        ended: usize,
        state: Option<u64>,
        steps: &mut u64,
    ) -> Option<(usize, Option<u64>)> {
        let end_ns = self.operations.get(ended)?.end_ns();
        let candidates: Vec<usize> =
            self.unknown.range(..=(end_ns, usize::MAX)).map(|(_, number)| *number).collect();
        *steps += candidates.len() as u64;
        candidates.into_iter().find_map(|number| {
            let next = self.revisions.step(state, self.operations[number])?;
            self.is_new(number, next).then_some((number, next))
        })
    }

    /// Records the configuration reached by linearizing this operation, and returns whether it is
    /// new.
    fn is_new(&mut self, operation: usize, state: Option<u64>) -> bool {
        let hashes = self.hashes_with(operation);
        self.tried.insert((state, hashes))
    }

    /// Returns the hashes of the linearized set with this operation toggled.
    fn hashes_with(&self, operation: usize) -> [u64; 2] {
        [0, 1].map(|index| self.linearized_hashes[index] ^ self.hashers[index].hash_one(operation))
    }

    fn linearize(&mut self, operation: usize) {
        self.linearized_hashes = self.hashes_with(operation);
        match self.positions[operation] {
            Some((begin, end)) => {
                self.unlink(begin);
                self.unlink(end);
                self.completed_remaining -= 1;
            }
            None => drop(self.unknown.remove(&(self.operations[operation].start_ns, operation))),
        }
    }

    fn undo(&mut self, operation: usize) {
        self.linearized_hashes = self.hashes_with(operation);
        match self.positions[operation] {
            Some((begin, end)) => {
                self.link(end);
                self.link(begin);
                self.completed_remaining += 1;
            }
            None => drop(self.unknown.insert((self.operations[operation].start_ns, operation))),
        }
    }

    fn unlink(&mut self, index: usize) {
        let Entry { before, after, .. } = self.entries[index];
        self.entries[before].after = after;
        self.entries[after].before = before;
    }

    fn link(&mut self, index: usize) {
        let Entry { before, after, .. } = self.entries[index];
        self.entries[before].after = index;
        self.entries[after].before = index;
    }
}
