//! The reference model of the registry, in plain maps and lists: the objects, all events, the
//! retained history and request ids, and the expected response to each step. It is independent of
//! the registry's implementation.

use std::collections::{BTreeMap, VecDeque};

use boss_proto::{key::Key, kind::Kind};
use proptest::prelude::*;
use proptest_state_machine::ReferenceStateMachine;

use super::machine::set_up;
use crate::{EventKind, Limits};

/// The ConfigMap quota of the namespace `small`.
pub(super) const QUOTA: usize = 2;
/// The number of pods that fit on the node.
const NODE_CAPACITY: usize = 2;
const TOKENS: u8 = 2;

/// Small limits, so that the tests reach all of them.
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

/// A request to the registry, or another action on it. Objects are named by small numbers.
#[derive(Debug, Clone)]
pub(super) enum Step {
    Create(u8),
    /// Updates a ConfigMap, with its current revision or a stale one as the precondition.
    Write(u8, bool),
    Remove(u8),
    /// Updates two ConfigMaps in a transaction that compares the first one with its current
    /// revision or a stale one.
    UpdateBoth(u8, u8, bool),
    CreatePod(u8),
    Bind(u8),
    RemovePod(u8),
    /// The agent confirms that the pod has stopped, which completes its deletion.
    ConfirmStopped(u8),
    /// Retries an earlier request.
    Retry(u8),
    GrantAccess,
    RevokeAccess,
    /// Eve creates a ConfigMap.
    CreateAsEve,
    RevokeToken(u8),
    /// Creates a ConfigMap, authenticated with a token.
    CreateWithToken(u8),
    ConsumeQuota,
    ReleaseQuota,
    /// Compacts the history up to this many revisions ago.
    Compact(u8),
    Wait(u16),
    /// Serializes the state to rows and loads it again.
    Reload,
    /// Starts a watch with the given filter, from this many revisions ago.
    Watch(u8, u8),
    /// Polls a watcher. The flag says whether the watchers are notified of all events first.
    PollWatcher(u8, bool),
    /// Lists all ConfigMaps as of this many revisions ago.
    ListAt(u8),
}

/// The expected response to a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ModelResponse {
    Done(u64),
    Exists(u64),
    NotFound,
    Conflict(u64),
    CompareFailed,
    AlreadyBound,
    Infeasible,
    Forbidden,
    Revoked,
    QuotaExceeded,
    /// The request id has expired, so the outcome is no longer known.
    RequestExpired(u64),
    /// The step was not a request.
    NoRequest,
}

/// An object in the model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ModelObject {
    pub(super) revision: u64,
    pub(super) value: u64,
    pub(super) is_bound: bool,
    pub(super) is_terminating: bool,
}

/// A watch event in the model.
#[derive(Debug, Clone)]
pub(super) struct ModelEvent {
    pub(super) revision: u64,
    pub(super) ordinal: u32,
    pub(super) kind: EventKind,
    pub(super) key: Key,
    pub(super) value: u64,
    /// Whether the pod was bound before or after the event.
    pub(super) is_bound: bool,
    pub(super) time_ms: u64,
}

/// The reference model of the registry.
#[derive(Debug, Clone)]
pub(super) struct Model {
    pub(super) revision: u64,
    pub(super) now_ms: u64,
    pub(super) objects: BTreeMap<Key, ModelObject>,
    /// Every event since the start.
    pub(super) events: Vec<ModelEvent>,
    /// The number of evicted events. `floor` is the revision of the last evicted event.
    pub(super) evicted: usize,
    pub(super) floor: u64,
    /// The revisions of all successful requests that had an id. `deduplication_table` lists those still in
    /// the deduplication table.
    sent: Vec<u64>,
    pub(super) deduplication_table: VecDeque<(usize, u64)>,
    pub(super) requests_floor: u64,
    /// The last label value assigned. No two objects ever get the same one.
    pub(super) last_value: u64,
    watchers: usize,
    /// The key that the last step addressed.
    pub(super) key: Key,
    pub(super) response: ModelResponse,
}

pub(super) fn config_map_key(name: u8) -> Key {
    Key::new(Kind::ConfigMap, "default", format!("m{name}"))
}

fn pod_key(name: u8) -> Key {
    Key::new(Kind::Pod, "default", format!("p{name}"))
}

/// The key of the RoleBinding that grants Eve access.
pub(super) fn binding_key() -> Key {
    Key::new(Kind::RoleBinding, "default", "eve-may-all")
}

impl Model {
    /// Creates a model of the registry as `set_up` leaves it.
    fn new() -> Self {
        let cluster = set_up();
        let to_model_event = |event: &crate::Event| ModelEvent {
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
            objects: BTreeMap::new(),
            events: history.iter().map(|event| to_model_event(event)).collect(),
            evicted: 0,
            floor: history.floor().0,
            sent: Vec::new(),
            deduplication_table: VecDeque::new(),
            requests_floor: 0,
            last_value: 0,
            watchers: 0,
            key: binding_key(),
            response: ModelResponse::NoRequest,
        }
    }

    /// The events that are still in the history.
    pub(super) fn retained(&self) -> &[ModelEvent] {
        &self.events[self.evicted..]
    }

    /// The revision `revisions_ago` revisions before the current one.
    pub(super) fn revision_before(&self, revisions_ago: u8) -> u64 {
        self.revision.saturating_sub(u64::from(revisions_ago))
    }

    /// All ConfigMaps as of a revision, with their values and revisions.
    pub(super) fn config_maps_at(&self, revision: u64) -> BTreeMap<Key, (u64, u64)> {
        let mut maps = BTreeMap::new();
        let events = self.events.iter().take_while(|event| event.revision <= revision);
        for event in events.filter(|event| event.key.kind == Kind::ConfigMap) {
            let _ = match event.kind {
                EventKind::Deleted => maps.remove(&event.key),
                EventKind::Added | EventKind::Modified => {
                    maps.insert(event.key.clone(), (event.value, event.revision))
                }
            };
        }
        maps
    }

    fn apply_step(&mut self, step: &Step) {
        self.response = match *step {
            Step::Create(name) => self.with_id(config_map_key(name), Self::create),
            Step::Write(name, is_fresh) => {
                self.with_id(config_map_key(name), |model, key| model.write(key, is_fresh))
            }
            Step::Remove(name) => self.with_id(config_map_key(name), Self::remove),
            Step::UpdateBoth(first, second, compare_holds) => {
                self.update_both(config_map_key(first), config_map_key(second), compare_holds)
            }
            Step::CreatePod(name) => self.create(pod_key(name)),
            Step::Bind(name) => self.bind(pod_key(name)),
            Step::RemovePod(name) => self.remove(pod_key(name)),
            Step::ConfirmStopped(name) => self.finish_deletion(pod_key(name)),
            Step::Retry(number) => self.retry(usize::from(number)),
            Step::GrantAccess => self.create(binding_key()),
            Step::RevokeAccess => self.remove(binding_key()),
            Step::CreateAsEve => self.create_unique(
                "default",
                (!self.objects.contains_key(&binding_key())).then_some(ModelResponse::Forbidden),
            ),
            Step::RevokeToken(token) => self.create(revocation_key(token)),
            Step::CreateWithToken(token) => {
                let is_revoked = self.objects.contains_key(&revocation_key(token));
                self.create_unique("default", is_revoked.then_some(ModelResponse::Revoked))
            }
            Step::ConsumeQuota => self.create_unique(
                "small",
                (self.keys_under_quota().count() >= QUOTA).then_some(ModelResponse::QuotaExceeded),
            ),
            Step::ReleaseQuota => self.release_quota(),
            Step::Compact(revisions_ago) => self.compact(self.revision_before(revisions_ago)),
            Step::Wait(_)
            | Step::Reload
            | Step::Watch(..)
            | Step::PollWatcher(..)
            | Step::ListAt(_) => ModelResponse::NoRequest,
        };
        match *step {
            Step::Wait(millis) => self.now_ms += u64::from(millis),
            Step::Watch(..) => self.watchers += 1,
            _ => {}
        }
        if self.response != ModelResponse::NoRequest {
            self.evict();
        }
    }

    fn with_id(
        &mut self,
        key: Key,
        request: impl FnOnce(&mut Self, Key) -> ModelResponse,
    ) -> ModelResponse {
        let response = request(self, key);
        if let ModelResponse::Done(revision) = response {
            self.deduplication_table.push_back((self.sent.len(), self.now_ms));
            self.sent.push(revision);
        }
        response
    }

    fn create(&mut self, key: Key) -> ModelResponse {
        self.key = key.clone();
        self.last_value += 1;
        match self.objects.get(&key) {
            Some(object) => ModelResponse::Exists(object.revision),
            None => self.commit(vec![(key, Some(self.new_object()))]),
        }
    }

    /// Creates a ConfigMap with a new name, unless a rejection is expected.
    fn create_unique(
        &mut self,
        namespace: &str,
        rejection: Option<ModelResponse>,
    ) -> ModelResponse {
        self.key = Key::new(Kind::ConfigMap, namespace, format!("x{:04}", self.last_value));
        rejection.unwrap_or_else(|| self.create(self.key.clone()))
    }

    fn new_object(&self) -> ModelObject {
        ModelObject { revision: 0, value: self.last_value, is_bound: false, is_terminating: false }
    }

    fn write(&mut self, key: Key, is_fresh: bool) -> ModelResponse {
        self.key = key.clone();
        self.last_value += 1;
        match self.objects.get(&key) {
            None => ModelResponse::NotFound,
            Some(object) if !is_fresh => ModelResponse::Conflict(object.revision),
            Some(_) => self.commit(vec![(key, Some(self.new_object()))]),
        }
    }

    fn remove(&mut self, key: Key) -> ModelResponse {
        self.key = key.clone();
        match self.objects.get(&key).cloned() {
            None => ModelResponse::NotFound,
            Some(object) if object.is_terminating => ModelResponse::Done(object.revision),
            Some(object) if object.is_bound => {
                self.commit(vec![(key, Some(ModelObject { is_terminating: true, ..object }))])
            }
            Some(_) => self.commit(vec![(key, None)]),
        }
    }

    fn finish_deletion(&mut self, key: Key) -> ModelResponse {
        self.key = key.clone();
        self.commit(vec![(key, None)])
    }

    fn update_both(&mut self, first: Key, second: Key, compare_holds: bool) -> ModelResponse {
        self.last_value += 1;
        if !compare_holds {
            return ModelResponse::CompareFailed;
        }
        let changes = [first, second].map(|key| (key, Some(self.new_object())));
        self.commit(changes.to_vec())
    }

    fn bind(&mut self, key: Key) -> ModelResponse {
        self.key = key.clone();
        let is_full =
            self.objects.values().filter(|object| object.is_bound).count() >= NODE_CAPACITY;
        match self.objects.get(&key).cloned() {
            None => ModelResponse::NotFound,
            Some(object) if object.is_bound => ModelResponse::AlreadyBound,
            Some(_) if is_full => ModelResponse::Infeasible,
            Some(object) => {
                self.commit(vec![(key, Some(ModelObject { is_bound: true, ..object }))])
            }
        }
    }

    /// The index of the earlier request that `number` selects.
    pub(super) fn request_index(&self, number: u8) -> usize {
        usize::from(number) % self.sent.len().max(1)
    }

    fn retry(&mut self, number: usize) -> ModelResponse {
        let number = number % self.sent.len().max(1);
        let is_known = self
            .deduplication_table
            .iter()
            .any(|(deduplication_table, _)| *deduplication_table == number);
        if is_known {
            ModelResponse::Done(self.sent[number])
        } else {
            ModelResponse::RequestExpired(self.requests_floor)
        }
    }

    fn keys_under_quota(&self) -> impl Iterator<Item = &Key> {
        self.objects.keys().filter(|key| key.kind == Kind::ConfigMap && key.namespace == "small")
    }

    fn release_quota(&mut self) -> ModelResponse {
        let first = self.keys_under_quota().next().cloned();
        first.map_or(ModelResponse::NotFound, |key| self.remove(key))
    }

    /// Commits all changes in one revision.
    fn commit(&mut self, changes: Vec<(Key, Option<ModelObject>)>) -> ModelResponse {
        self.revision += 1;
        for ((key, after), ordinal) in changes.into_iter().zip(0..) {
            let before = self.objects.remove(&key);
            let kind = match (&before, &after) {
                (_, None) => EventKind::Deleted,
                (None, Some(_)) => EventKind::Added,
                (Some(_), Some(_)) => EventKind::Modified,
            };
            let versions = || before.iter().chain(&after);
            self.events.push(ModelEvent {
                revision: self.revision,
                ordinal,
                kind,
                key: key.clone(),
                value: versions().last().map_or(0, |object| object.value),
                is_bound: versions().any(|object| object.is_bound),
                time_ms: self.now_ms,
            });
            if let Some(object) = after {
                self.objects.insert(key, ModelObject { revision: self.revision, ..object });
            }
        }
        ModelResponse::Done(self.revision)
    }

    fn compact(&mut self, up_to: u64) -> ModelResponse {
        while self.retained().first().is_some_and(|oldest| oldest.revision <= up_to) {
            self.evict_oldest();
        }
        ModelResponse::Done(up_to)
    }

    fn evict_oldest(&mut self) {
        self.floor = self.events[self.evicted].revision;
        self.evicted += 1;
    }

    /// Evicts the events and request ids that exceed the count or age limits, as apply does after
    /// each command.
    fn evict(&mut self) {
        let limits = limits();
        let too_old = |time_ms: u64, age_max_ms: u64| time_ms + age_max_ms < self.now_ms;
        let events_too_old = self
            .retained()
            .iter()
            .take_while(|event| too_old(event.time_ms, limits.history_age_max_ms))
            .count();
        let requests_too_old = self
            .deduplication_table
            .iter()
            .take_while(|(_, time_ms)| too_old(*time_ms, limits.request_age_max_ms))
            .count();
        for _ in
            0..events_too_old.max(self.retained().len().saturating_sub(limits.history_events_max))
        {
            self.evict_oldest();
        }
        for _ in 0..requests_too_old
            .max(self.deduplication_table.len().saturating_sub(limits.requests_max))
        {
            let evicted = self.deduplication_table.pop_front();
            self.requests_floor =
                evicted.map_or(self.requests_floor, |(number, _)| self.sent[number]);
        }
    }
}

/// The key of a token's Revocation.
pub(super) fn revocation_key(token: u8) -> Key {
    crate::credentials::Target::Token(&format!("t{token}")).revocation_key()
}

impl ReferenceStateMachine for Model {
    type State = Self;
    type Transition = Step;

    fn init_state() -> BoxedStrategy<Self> {
        Just(Self::new()).boxed()
    }

    fn transitions(_: &Self) -> BoxedStrategy<Step> {
        let name = || 0..3_u8;
        let revisions_ago = || 0..30_u8;
        prop_oneof![
            3 => name().prop_map(Step::Create),
            4 => (name(), any::<bool>()).prop_map(|(name, is_fresh)| Step::Write(name, is_fresh)),
            2 => name().prop_map(Step::Remove),
            2 => (name(), name(), any::<bool>()).prop_map(|(first, second, compare_holds)| Step::UpdateBoth(first, second, compare_holds)),
            2 => name().prop_map(Step::CreatePod),
            3 => name().prop_map(Step::Bind),
            1 => name().prop_map(Step::RemovePod),
            1 => name().prop_map(Step::ConfirmStopped),
            3 => any::<u8>().prop_map(Step::Retry),
            1 => Just(Step::GrantAccess),
            1 => Just(Step::RevokeAccess),
            2 => Just(Step::CreateAsEve),
            1 => (0..TOKENS).prop_map(Step::RevokeToken),
            2 => (0..TOKENS).prop_map(Step::CreateWithToken),
            2 => Just(Step::ConsumeQuota),
            1 => Just(Step::ReleaseQuota),
            1 => revisions_ago().prop_map(Step::Compact),
            2 => (0..6_000_u16).prop_map(Step::Wait),
            1 => Just(Step::Reload),
            3 => (0..6_u8, revisions_ago()).prop_map(|(filter, revisions_ago)| Step::Watch(filter, revisions_ago)),
            4 => (any::<u8>(), any::<bool>()).prop_map(|(number, notify)| Step::PollWatcher(number, notify)),
            1 => revisions_ago().prop_map(Step::ListAt),
        ]
        .boxed()
    }

    fn apply(mut state: Self, step: &Step) -> Self {
        state.apply_step(step);
        state
    }

    fn preconditions(state: &Self, step: &Step) -> bool {
        match *step {
            Step::UpdateBoth(first, second, _) => {
                first != second
                    && [first, second]
                        .iter()
                        .all(|name| state.objects.contains_key(&config_map_key(*name)))
            }
            Step::ConfirmStopped(name) => {
                state.objects.get(&pod_key(name)).is_some_and(|pod| pod.is_terminating)
            }
            Step::Retry(_) => !state.sent.is_empty(),
            Step::RevokeToken(token) => !state.objects.contains_key(&revocation_key(token)),
            Step::ReleaseQuota => state.keys_under_quota().next().is_some(),
            Step::PollWatcher(..) => state.watchers > 0,
            _ => true,
        }
    }
}
