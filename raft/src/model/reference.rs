//! What the registry should be, in plain maps and lists: every object, everything that ever happened, what is still
//! remembered of it, and what each step is answered. Knows nothing of how the registry does it.

use std::collections::{BTreeMap, VecDeque};

use boss_proto::{key::Key, kind::Kind};
use proptest::prelude::*;
use proptest_state_machine::ReferenceStateMachine;

use super::machine::set_up;
use crate::state::{EventKind, Limits};

/// Room in the quota of the namespace `small`.
pub(super) const QUOTA: usize = 2;
/// Pods that the node takes.
const ROOM: usize = 2;
const TOKENS: u8 = 2;

/// Little, so that all of it is met.
pub(super) fn limits() -> Limits {
    Limits {
        history_events_max: 20,
        history_age_max_ms: 20_000,
        requests_max: 6,
        request_age_max_ms: 8_000,
        decoded_pods_max: 1,
        ..Limits::default()
    }
}

/// What is asked of the registry, or done to it. Small numbers are names.
#[derive(Debug, Clone)]
pub(super) enum Step {
    Create(u8),
    /// From the map's revision, or from one that it had before.
    Write(u8, bool),
    Remove(u8),
    /// Both maps in one transaction, which compares the first with its revision, or with one that it had before.
    Both(u8, u8, bool),
    CreatePod(u8),
    Bind(u8),
    RemovePod(u8),
    /// The agent says that nothing is left of it.
    Prove(u8),
    /// An earlier request once more.
    Again(u8),
    Grant,
    Withdraw,
    /// Eve creates a map.
    Act,
    Revoke(u8),
    /// Somebody creates a map with a token.
    Show(u8),
    Take,
    Free,
    /// The history is forgotten up to so many revisions ago.
    Compact(u8),
    Wait(u16),
    /// The state is written down as rows, and read from them.
    Reload,
    /// Somebody begins to watch something from so many revisions ago.
    Watch(u8, u8),
    /// A watcher looks, and has been told of all that happened, or perhaps not yet.
    Look(u8, bool),
    /// All maps as they were so many revisions ago.
    Past(u8),
}

/// What whoever asks is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Said {
    Done(u64),
    Exists(u64),
    Absent,
    Conflict(u64),
    NotSucceeded,
    Bound,
    NoRoom,
    Forbidden,
    Withdrawn,
    Full,
    /// It is not known any more whether it was done.
    Forgotten(u64),
    /// Nobody asked anything.
    Nothing,
}

/// An object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Thing {
    pub(super) revision: u64,
    pub(super) value: u64,
    pub(super) is_bound: bool,
    pub(super) is_going: bool,
}

/// An event.
#[derive(Debug, Clone)]
pub(super) struct Happened {
    pub(super) revision: u64,
    pub(super) ordinal: u32,
    pub(super) kind: EventKind,
    pub(super) key: Key,
    pub(super) value: u64,
    /// Before or after.
    pub(super) is_bound: bool,
    pub(super) time_ms: u64,
}

/// See the file's head.
#[derive(Debug, Clone)]
pub(super) struct Model {
    pub(super) revision: u64,
    pub(super) now_ms: u64,
    pub(super) things: BTreeMap<Key, Thing>,
    /// Everything that ever happened.
    pub(super) all: Vec<Happened>,
    /// How much of that is forgotten, and up to which revision.
    pub(super) forgotten: usize,
    pub(super) floor: u64,
    /// Revisions of all requests that were done under an id, and which of them are remembered.
    sent: Vec<u64>,
    pub(super) remembered: VecDeque<(usize, u64)>,
    pub(super) requests_floor: u64,
    /// The latest value of a label: no two objects ever have the same.
    pub(super) values: u64,
    watchers: usize,
    /// What the last step was about, and what was said to it.
    pub(super) key: Key,
    pub(super) said: Said,
}

pub(super) fn map(name: u8) -> Key {
    Key::new(Kind::ConfigMap, "default", format!("m{name}"))
}

fn pod(name: u8) -> Key {
    Key::new(Kind::Pod, "default", format!("p{name}"))
}

/// The binding that gives Eve her right.
pub(super) fn right() -> Key {
    Key::new(Kind::RoleBinding, "default", "eve-may-all")
}

impl Model {
    /// As the registry is set up.
    fn new() -> Self {
        let cluster = set_up();
        let happened = |event: &crate::state::Event| Happened {
            revision: event.revision.0,
            ordinal: event.ordinal,
            kind: event.kind,
            key: event.key().clone(),
            value: 0,
            is_bound: false,
            time_ms: event.time_ms,
        };
        let history = cluster.state.history();
        Self {
            revision: cluster.state.revision().0,
            now_ms: cluster.now_ms,
            things: BTreeMap::new(),
            all: history.iter().map(|event| happened(event)).collect(),
            forgotten: 0,
            floor: history.floor().0,
            sent: Vec::new(),
            remembered: VecDeque::new(),
            requests_floor: 0,
            values: 0,
            watchers: 0,
            key: right(),
            said: Said::Nothing,
        }
    }

    /// What is not forgotten.
    pub(super) fn kept(&self) -> &[Happened] {
        &self.all[self.forgotten..]
    }

    /// A revision that was, so many ago.
    pub(super) fn ago(&self, back: u8) -> u64 {
        self.revision.saturating_sub(u64::from(back))
    }

    /// All maps after a revision, with their values and revisions.
    pub(super) fn maps_at(&self, revision: u64) -> BTreeMap<Key, (u64, u64)> {
        let mut maps = BTreeMap::new();
        let before = self.all.iter().take_while(|event| event.revision <= revision);
        for event in before.filter(|event| event.key.kind == Kind::ConfigMap) {
            let _ = match event.kind {
                EventKind::Deleted => maps.remove(&event.key),
                EventKind::Added | EventKind::Modified => {
                    maps.insert(event.key.clone(), (event.value, event.revision))
                }
            };
        }
        maps
    }

    fn take(&mut self, step: &Step) {
        self.said = match *step {
            Step::Create(name) => self.with_id(map(name), Self::create),
            Step::Write(name, is_fresh) => {
                self.with_id(map(name), |model, key| model.write(key, is_fresh))
            }
            Step::Remove(name) => self.with_id(map(name), Self::remove),
            Step::Both(one, other, holds) => self.both(map(one), map(other), holds),
            Step::CreatePod(name) => self.create(pod(name)),
            Step::Bind(name) => self.bind(pod(name)),
            Step::RemovePod(name) => self.remove(pod(name)),
            Step::Prove(name) => self.go(pod(name)),
            Step::Again(number) => self.again(usize::from(number)),
            Step::Grant => self.create(right()),
            Step::Withdraw => self.remove(right()),
            Step::Act => self.create_anew(
                "default",
                (!self.things.contains_key(&right())).then_some(Said::Forbidden),
            ),
            Step::Revoke(token) => self.create(revocation(token)),
            Step::Show(token) => {
                let is_revoked = self.things.contains_key(&revocation(token));
                self.create_anew("default", is_revoked.then_some(Said::Withdrawn))
            }
            Step::Take => {
                self.create_anew("small", (self.small().count() >= QUOTA).then_some(Said::Full))
            }
            Step::Free => self.free(),
            Step::Compact(back) => self.compact(self.ago(back)),
            Step::Wait(_) | Step::Reload | Step::Watch(..) | Step::Look(..) | Step::Past(_) => {
                Said::Nothing
            }
        };
        match *step {
            Step::Wait(millis) => self.now_ms += u64::from(millis),
            Step::Watch(..) => self.watchers += 1,
            _ => {}
        }
        if self.said != Said::Nothing {
            self.forget();
        }
    }

    fn with_id(&mut self, key: Key, ask: impl FnOnce(&mut Self, Key) -> Said) -> Said {
        let said = ask(self, key);
        if let Said::Done(revision) = said {
            self.remembered.push_back((self.sent.len(), self.now_ms));
            self.sent.push(revision);
        }
        said
    }

    fn create(&mut self, key: Key) -> Said {
        self.key = key.clone();
        self.values += 1;
        match self.things.get(&key) {
            Some(thing) => Said::Exists(thing.revision),
            None => self.commit(vec![(key, Some(self.made()))]),
        }
    }

    /// A map of a name that nobody had, unless it is refused.
    fn create_anew(&mut self, namespace: &str, refused: Option<Said>) -> Said {
        self.key = Key::new(Kind::ConfigMap, namespace, format!("x{:04}", self.values));
        refused.unwrap_or_else(|| self.create(self.key.clone()))
    }

    fn made(&self) -> Thing {
        Thing { revision: 0, value: self.values, is_bound: false, is_going: false }
    }

    fn write(&mut self, key: Key, is_fresh: bool) -> Said {
        self.key = key.clone();
        self.values += 1;
        match self.things.get(&key) {
            None => Said::Absent,
            Some(thing) if !is_fresh => Said::Conflict(thing.revision),
            Some(_) => self.commit(vec![(key, Some(self.made()))]),
        }
    }

    fn remove(&mut self, key: Key) -> Said {
        self.key = key.clone();
        match self.things.get(&key).cloned() {
            None => Said::Absent,
            Some(thing) if thing.is_going => Said::Done(thing.revision),
            Some(thing) if thing.is_bound => {
                self.commit(vec![(key, Some(Thing { is_going: true, ..thing }))])
            }
            Some(_) => self.commit(vec![(key, None)]),
        }
    }

    fn go(&mut self, key: Key) -> Said {
        self.key = key.clone();
        self.commit(vec![(key, None)])
    }

    fn both(&mut self, one: Key, other: Key, holds: bool) -> Said {
        self.values += 1;
        if !holds {
            return Said::NotSucceeded;
        }
        let changes = [one, other].map(|key| (key, Some(self.made())));
        self.commit(changes.to_vec())
    }

    fn bind(&mut self, key: Key) -> Said {
        self.key = key.clone();
        let is_full = self.things.values().filter(|thing| thing.is_bound).count() >= ROOM;
        match self.things.get(&key).cloned() {
            None => Said::Absent,
            Some(thing) if thing.is_bound => Said::Bound,
            Some(_) if is_full => Said::NoRoom,
            Some(thing) => self.commit(vec![(key, Some(Thing { is_bound: true, ..thing }))]),
        }
    }

    /// Which request it is.
    pub(super) fn request(&self, number: u8) -> usize {
        usize::from(number) % self.sent.len().max(1)
    }

    fn again(&mut self, number: usize) -> Said {
        let number = number % self.sent.len().max(1);
        let is_known = self.remembered.iter().any(|(known, _)| *known == number);
        if is_known { Said::Done(self.sent[number]) } else { Said::Forgotten(self.requests_floor) }
    }

    fn small(&self) -> impl Iterator<Item = &Key> {
        self.things.keys().filter(|key| key.kind == Kind::ConfigMap && key.namespace == "small")
    }

    fn free(&mut self) -> Said {
        let first = self.small().next().cloned();
        first.map_or(Said::Absent, |key| self.remove(key))
    }

    /// All of it in one revision.
    fn commit(&mut self, changes: Vec<(Key, Option<Thing>)>) -> Said {
        self.revision += 1;
        for ((key, now), ordinal) in changes.into_iter().zip(0..) {
            let before = self.things.remove(&key);
            let kind = match (&before, &now) {
                (_, None) => EventKind::Deleted,
                (None, Some(_)) => EventKind::Added,
                (Some(_), Some(_)) => EventKind::Modified,
            };
            let both = || before.iter().chain(&now);
            self.all.push(Happened {
                revision: self.revision,
                ordinal,
                kind,
                key: key.clone(),
                value: both().last().map_or(0, |thing| thing.value),
                is_bound: both().any(|thing| thing.is_bound),
                time_ms: self.now_ms,
            });
            if let Some(now) = now {
                self.things.insert(key, Thing { revision: self.revision, ..now });
            }
        }
        Said::Done(self.revision)
    }

    fn compact(&mut self, upto: u64) -> Said {
        while self.kept().first().is_some_and(|oldest| oldest.revision <= upto) {
            self.forget_oldest();
        }
        Said::Done(upto)
    }

    fn forget_oldest(&mut self) {
        self.floor = self.all[self.forgotten].revision;
        self.forgotten += 1;
    }

    /// What is too much or too old at the end of each command.
    fn forget(&mut self) {
        let limits = limits();
        let too_old = |time_ms: u64, age_max_ms: u64| time_ms + age_max_ms < self.now_ms;
        let events_too_old = self
            .kept()
            .iter()
            .take_while(|event| too_old(event.time_ms, limits.history_age_max_ms))
            .count();
        let effects_too_old = self
            .remembered
            .iter()
            .take_while(|(_, time_ms)| too_old(*time_ms, limits.request_age_max_ms))
            .count();
        for _ in 0..events_too_old.max(self.kept().len().saturating_sub(limits.history_events_max))
        {
            self.forget_oldest();
        }
        for _ in 0..effects_too_old.max(self.remembered.len().saturating_sub(limits.requests_max)) {
            let gone = self.remembered.pop_front();
            self.requests_floor = gone.map_or(self.requests_floor, |(number, _)| self.sent[number]);
        }
    }
}

/// The revocation of a token.
pub(super) fn revocation(token: u8) -> Key {
    crate::state::credentials::Target::Token(&format!("t{token}")).revocation_key()
}

impl ReferenceStateMachine for Model {
    type State = Self;
    type Transition = Step;

    fn init_state() -> BoxedStrategy<Self> {
        Just(Self::new()).boxed()
    }

    fn transitions(_: &Self) -> BoxedStrategy<Step> {
        let name = || 0..3_u8;
        let back = || 0..30_u8;
        prop_oneof![
            3 => name().prop_map(Step::Create),
            4 => (name(), any::<bool>()).prop_map(|(name, is_fresh)| Step::Write(name, is_fresh)),
            2 => name().prop_map(Step::Remove),
            2 => (name(), name(), any::<bool>()).prop_map(|(one, other, holds)| Step::Both(one, other, holds)),
            2 => name().prop_map(Step::CreatePod),
            3 => name().prop_map(Step::Bind),
            1 => name().prop_map(Step::RemovePod),
            1 => name().prop_map(Step::Prove),
            3 => any::<u8>().prop_map(Step::Again),
            1 => Just(Step::Grant),
            1 => Just(Step::Withdraw),
            2 => Just(Step::Act),
            1 => (0..TOKENS).prop_map(Step::Revoke),
            2 => (0..TOKENS).prop_map(Step::Show),
            2 => Just(Step::Take),
            1 => Just(Step::Free),
            1 => back().prop_map(Step::Compact),
            2 => (0..6_000_u16).prop_map(Step::Wait),
            1 => Just(Step::Reload),
            3 => (0..6_u8, back()).prop_map(|(what, back)| Step::Watch(what, back)),
            4 => (any::<u8>(), any::<bool>()).prop_map(|(number, is_told)| Step::Look(number, is_told)),
            1 => back().prop_map(Step::Past),
        ]
        .boxed()
    }

    fn apply(mut state: Self, step: &Step) -> Self {
        state.take(step);
        state
    }

    fn preconditions(state: &Self, step: &Step) -> bool {
        match *step {
            Step::Both(one, other, _) => {
                one != other
                    && [one, other].iter().all(|name| state.things.contains_key(&map(*name)))
            }
            Step::Prove(name) => state.things.get(&pod(name)).is_some_and(|pod| pod.is_going),
            Step::Again(_) => !state.sent.is_empty(),
            Step::Revoke(token) => !state.things.contains_key(&revocation(token)),
            Step::Free => state.small().next().is_some(),
            Step::Look(..) => state.watchers > 0,
            _ => true,
        }
    }
}
