//! The in-memory registry: ordered and copy-on-write, with its indexes and running hash. It keeps
//! these consistent; `decide` determines which changes are allowed.

use std::{
    ops::{Bound, Deref},
    sync::Arc,
};

use boss_proto::{
    ids::{Incarnation, NodeName, Revision},
    key::Key,
    kind::Kind,
    limits::COMMAND_OPERATIONS_MAX,
    raft::v1::Caller,
};
use rpds::RedBlackTreeMapSync;

use super::{
    catalog::Catalog,
    clock_hand::ClockHand,
    credentials::Revocations,
    digest::Digest,
    feasible::NodeUsage,
    history::{Event, EventId, Expired, History, HistoryPage, WatchFilter},
    indexes::Indexes,
    limits::Limits,
    nodes::ByNode,
    objects::Objects,
    outcome::Rejection,
    owners::Owners,
    params::Params,
    position::Position,
    quota::{self, QuotaLedger, QuotaResource},
    rbac,
    record::Record,
    requests::{self, Effect, PackedBuilder, RequestKey, Requests},
    version::{ApplyVersion, COMMAND_TIMESTAMPS, INCREMENTAL_EVICTION},
};

/// One change that apply made, to be written to the state store.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// An object was created or updated.
    Object(Arc<Record>),
    /// An object was deleted.
    Deleted(Key),
    /// An event was added to the history.
    Event(Arc<Event>),
    /// An event was evicted. Reported only for events at the history's floor, because the floor
    /// implies the eviction of all earlier ones.
    EventEvicted(EventId),
    /// The effect of a request was recorded.
    Request(RequestKey, Arc<Effect>),
    /// The effect of a request was evicted. Also reported only at the floor.
    RequestEvicted(RequestKey),
    /// The admission epoch of a namespace (or of the cluster, if empty) advanced, or was deleted
    /// with its namespace.
    Epoch {
        /// Name of the namespace.
        namespace: String,
        /// Revision of the change.
        revision: Option<Revision>,
    },
}

/// The registry at one log position. Cloning costs a few reference counts.
#[derive(Debug, Clone, Default)]
pub struct Registry {
    objects: Objects,
    pods: ByNode,
    pod_count: usize,
    clock_hand: ClockHand,
    owners: Owners,
    indexes: Indexes,
    ledger: QuotaLedger,
    history: History,
    requests: Requests,
    epochs: Epochs,
    rules: rbac::Rules,
    revocations: Revocations,
    params: Params,
    catalog: Catalog,
    pub(super) revision: Revision,
    pub(super) applied: Position,
    pub(super) time_ms: u64,
    /// The timestamp of the command being applied. It is not part of the state between commands.
    pub(super) proposed_at_ms: u64,
    pub(super) incarnation: Incarnation,
    pub(super) apply_version: ApplyVersion,
    digest: Digest,
    limits: Limits,
}

/// The maximum number of expired events, and of expired request effects, that one log entry evicts.
/// A full entry of single writes adds fewer, so the backlog shrinks. Evicting this many takes about
/// a millisecond.
const AGED_PER_ENTRY_MAX: usize = 2 * COMMAND_OPERATIONS_MAX;

type Epochs = Ordered<String, Revision>;

/// An ordered persistent map that implements `Default`, which the library's sync variant does not.
#[derive(Debug, Clone)]
struct Ordered<K: Ord, V>(RedBlackTreeMapSync<K, V>);

impl<K: Ord, V> Default for Ordered<K, V> {
    fn default() -> Self {
        Self(RedBlackTreeMapSync::new_sync())
    }
}

impl Registry {
    /// Revision of the last write.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Term and index of the last entry applied.
    #[must_use]
    pub fn applied(&self) -> Position {
        self.applied
    }

    /// Index of the last entry applied.
    #[must_use]
    pub fn applied_index(&self) -> u64 {
        self.applied.index
    }

    /// Registry time in milliseconds since the epoch. It never goes back, and advances only with
    /// commands.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The time to use for timestamps in objects.
    pub(super) fn object_time_ms(&self) -> u64 {
        if self.apply_version >= COMMAND_TIMESTAMPS { self.proposed_at_ms } else { self.time_ms }
    }

    /// The cluster incarnation. Tokens of another incarnation are rejected.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The apply version for the next command.
    #[must_use]
    pub fn apply_version(&self) -> ApplyVersion {
        self.apply_version
    }

    /// The hash of the whole state. Equal states have equal hashes on every server.
    #[must_use]
    pub fn hash(&self) -> Digest {
        let numbers: [&[u8]; 7] = [
            b"registry",
            &self.revision.0.to_le_bytes(),
            &self.time_ms.to_le_bytes(),
            &self.history.floor().0.to_le_bytes(),
            &self.requests.floor().0.to_le_bytes(),
            &self.incarnation.0.to_le_bytes(),
            &self.apply_version.number().to_le_bytes(),
        ];
        // The first version is not hashed, so that builds without apply versions compute the same
        // hash.
        let hashed = if self.apply_version > ApplyVersion::FIRST { 7 } else { 6 };
        self.digest.plus(Digest::of(&numbers[..hashed]))
    }

    /// The limits that the registry enforces.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Number of objects.
    #[must_use]
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    /// Whether there is no object.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// One object.
    #[must_use]
    pub fn get(&self, key: &Key) -> Option<&Arc<Record>> {
        self.objects.get(key)
    }

    /// Every object, in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Record>> {
        self.objects.iter()
    }

    /// Objects of a kind, of one namespace or of all, in key order.
    pub fn list(
        &self,
        kind: Kind,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.list_from(
            Bound::Included(Key::new(kind, namespace.unwrap_or(""), "")),
            kind,
            namespace,
        )
    }

    /// Continues a list after one of its keys.
    pub fn list_after(
        &self,
        after: &Key,
        kind: Kind,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        let start = Key::new(kind, namespace.unwrap_or(""), "");
        let start =
            if *after < start { Bound::Included(start) } else { Bound::Excluded(after.clone()) };
        self.list_from(start, kind, namespace)
    }

    fn list_from(
        &self,
        start: Bound<Key>,
        kind: Kind,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        let namespace = namespace.map(str::to_owned);
        let is_in_scope = move |key: &Key| {
            key.kind == kind
                && namespace.as_ref().is_none_or(|namespace| *namespace == key.namespace)
        };
        self.objects
            .range((start, Bound::Unbounded))
            .take_while(move |record| is_in_scope(&record.key))
    }

    /// Objects of a range of keys.
    pub(super) fn objects_in(
        &self,
        range: (Bound<Key>, Bound<Key>),
    ) -> impl Iterator<Item = (&Key, &Arc<Record>)> + use<'_> {
        self.objects.range(range).map(|record| (&record.key, record))
    }

    /// Pods of a node in a range of keys.
    pub(super) fn pods_on_node_in(
        &self,
        node: &NodeName,
        range: (Bound<Key>, Bound<Key>),
    ) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.pods.get(node).into_iter().flat_map(move |entry| entry.pods.range(range.clone()))
    }

    pub(super) fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    /// Pods bound to a node, in key order.
    pub fn pods_on_node(&self, node: &NodeName) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.pods.get(node).into_iter().flat_map(|entry| entry.pods.iter())
    }

    /// The names of the nodes to which a pod or claim is bound, whether or not the nodes exist.
    pub fn nodes_in_use(&self) -> impl Iterator<Item = &NodeName> {
        self.pods.names()
    }

    /// The node's non-terminated pods that have required anti-affinity.
    pub(super) fn anti_affine_pods_on(
        &self,
        node: &NodeName,
    ) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.pods.get(node).into_iter().flat_map(|entry| entry.anti_affine.iter())
    }

    /// The pods whose required anti-affinity has a topology domain larger than one node.
    pub(super) fn wide_anti_affine_pods(&self) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.pods.wide_anti_affine().iter()
    }

    /// The resources that the node's non-terminated pods use.
    #[must_use]
    pub fn used_on(&self, node: &NodeName) -> NodeUsage {
        self.pods.get(node).map(|entry| entry.used.clone()).unwrap_or_default()
    }

    /// The amount of a quota resource that a namespace uses.
    #[must_use]
    pub fn quota_usage(&self, namespace: &str, resource: QuotaResource) -> u128 {
        self.ledger.used(namespace, resource)
    }

    /// The lowest limit that a quota of the namespace sets for a resource.
    #[must_use]
    pub fn quota_limit(&self, namespace: &str, resource: QuotaResource) -> Option<u64> {
        self.ledger.limit(namespace, resource)
    }

    /// Whether warm sandboxes use a resource of which the namespace has more than its quota.
    #[must_use]
    pub fn has_warm_above_quota(&self, namespace: &str) -> bool {
        self.ledger.has_warm_above_quota(namespace)
    }

    /// What is left of that limit.
    #[must_use]
    pub fn quota_left(&self, namespace: &str, resource: QuotaResource) -> Option<u64> {
        let used = u64::try_from(self.quota_usage(namespace, resource)).unwrap_or(u64::MAX);
        Some(self.quota_limit(namespace, resource)?.saturating_sub(used))
    }

    /// Whether a blob counts toward the namespace's `snapshots.storage` already.
    #[must_use]
    pub fn is_blob_counted(&self, namespace: &str, blob: &boss_proto::v1::StoredBlob) -> bool {
        self.ledger.has_blob(namespace, blob)
    }

    /// A quota with its current usage in the status, or `None` for other kinds.
    #[must_use]
    pub fn quota_with_status(&self, record: &Record) -> Option<Record> {
        if record.kind() != Kind::ResourceQuota {
            return None;
        }
        self.ledger.with_status(record, self.allows_warm(&record.key.namespace) == Some(true))
    }

    pub(super) fn ledger(&self) -> &QuotaLedger {
        &self.ledger
    }

    pub(super) fn check_quota<'a>(
        &self,
        namespace: &str,
        steps: impl Iterator<Item = quota::ObjectChange<'a>> + Clone,
    ) -> Result<(), Rejection> {
        steps.clone().try_for_each(|step| self.check_warm(namespace, step))?;
        self.ledger.check(self.apply_version, namespace, steps)
    }

    /// The definitions of custom resources.
    #[must_use]
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// The index of dependents by owner.
    #[must_use]
    pub fn owners(&self) -> &Owners {
        &self.owners
    }

    /// Authorizes a request, and checks that the caller's credential is still valid.
    #[must_use]
    pub fn authorize(&self, caller: &Caller, attributes: &rbac::Attributes<'_>) -> rbac::Decision {
        if let Err(invalid) = self.check_credential(caller.into()) {
            return rbac::Decision { allowed: false, reason: invalid.to_string().into() };
        }
        self.rules.authorize(caller, attributes)
    }

    /// Whether a pod may reference this object without a permission. That holds only for a
    /// `default` service account whose token allows nothing.
    #[must_use]
    pub fn is_free_to_reference(&self, key: &Key) -> bool {
        key.kind == Kind::ServiceAccount
            && key.name == boss_proto::references::DEFAULT_SERVICE_ACCOUNT
            && self.apply_version() >= super::version::DEFAULT_ACCOUNT_WITHOUT_PERMISSION
            && !self.rules.is_bound(key)
    }

    pub(super) fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    #[cfg(test)]
    pub(super) fn revocations_mut(&mut self) -> &mut Revocations {
        &mut self.revocations
    }

    /// All roles and bindings.
    #[must_use]
    pub fn rules(&self) -> &rbac::Rules {
        &self.rules
    }

    /// The revision of the last change that admission in this namespace depends on, such as RBAC or
    /// the Namespace itself. The namespace is empty for cluster-scoped objects.
    #[must_use]
    pub fn admission_epoch(&self, namespace: &str) -> u64 {
        let epoch_of = |name: &str| self.epochs.0.get(name).map_or(0, |revision| revision.0);
        epoch_of("").max(epoch_of(namespace))
    }

    /// Every admission epoch with its namespace.
    pub(super) fn epochs(&self) -> impl Iterator<Item = (&String, &Revision)> {
        self.epochs.0.iter()
    }

    /// The watch history.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns about `max` matching events after `revision`, oldest first. The events of one
    /// revision stay together.
    pub fn events_after(
        &self,
        revision: Revision,
        filter: &WatchFilter,
        max: usize,
    ) -> Result<HistoryPage, Expired> {
        self.history.after(revision, filter, max, self.revision)
    }

    /// Remembered effects of request ids.
    #[must_use]
    pub fn requests(&self) -> &Requests {
        &self.requests
    }

    /// Whether the namespace contains no objects.
    #[must_use]
    pub fn namespace_is_empty(&self, namespace: &str) -> bool {
        let kinds = self.catalog.kinds().filter(|kind| kind.is_namespaced());
        kinds.into_iter().all(|kind| self.list(kind, Some(namespace)).next().is_none())
    }

    // Mutations. Each keeps the indexes and the hash consistent. Only `apply` and the loader call
    // them.

    /// Indexes an object that will be passed to [`Self::put_objects`], and returns its stored form.
    pub(super) fn index_loaded_object(&mut self, record: Record) -> Arc<Record> {
        let mut record = Arc::new(record);
        self.update_derived(&record.key, None, Some(&record));
        if let Some(unshared) = Arc::get_mut(&mut record) {
            unshared.drop_decoded();
        } else {
            record = record.to_encoded_only();
            self.pods.replace_record(&record);
        }
        record
    }

    /// In a large cluster, drops the decoded form of some pods that were not written recently.
    pub(super) fn evict_decoded_pods(&mut self, changes: usize) {
        if self.pod_count <= self.limits.decoded_pods_max || changes == 0 {
            return;
        }
        let visits = self.clock_hand.take_visits(changes, self.pod_count);
        if visits == 0 {
            return;
        }
        let first = Key::new(Kind::Pod, "", "");
        let after = self.clock_hand.last.as_deref().unwrap_or(&first);
        let visited: Vec<_> = self.list_after(after, Kind::Pod, None).take(visits).collect();
        let last = visited.get(visits - 1).map(|last| Arc::new(last.key.clone()));
        let evictable =
            visited.into_iter().filter(|pod| !pod.is_encoded_only() && !self.is_recent(pod));
        let encoded: Vec<_> = evictable.map(Record::to_encoded_only).collect();
        self.clock_hand.last = last;
        self.clock_hand.record_evictions(encoded.len());
        for record in encoded {
            self.pods.replace_record(&record);
            self.objects.insert(record);
        }
    }

    fn is_recent(&self, pod: &Record) -> bool {
        self.revision.0.saturating_sub(pod.revision.0) <= self.limits.decoded_pods_max as u64
    }

    /// Installs all objects at once into an empty registry.
    pub(super) fn put_objects(&mut self, objects: Objects) {
        self.objects = objects;
    }

    /// Sets or removes the object at a key, and returns the previous one. `after` holds the decoded
    /// and the stored form of the new record.
    pub(super) fn replace_object(
        &mut self,
        key: &Key,
        after: Option<(&Arc<Record>, Arc<Record>)>,
    ) -> Option<Arc<Record>> {
        let (after, stored) = after.unzip();
        let previous = match stored {
            Some(record) => self.objects.insert(record),
            None => self.objects.remove(key),
        };
        if key.kind == Kind::Pod && self.pod_count > self.limits.decoded_pods_max {
            let was_recent = previous.as_ref().is_some_and(|pod| self.is_recent(pod));
            self.clock_hand.record_write(was_recent, after.is_some());
        }
        self.update_derived(key, previous.as_ref(), after);
        previous
    }

    /// Updates the indexes and the hash for the change of one object.
    fn update_derived(
        &mut self,
        key: &Key,
        previous: Option<&Arc<Record>>,
        after: Option<&Arc<Record>>,
    ) {
        if key.kind == Kind::Pod {
            self.pod_count += usize::from(after.is_some());
            self.pod_count -= usize::from(previous.is_some());
        }
        if let Some(previous) = previous {
            self.digest = self.digest.minus(previous.digest());
        }
        self.pods.change(previous, after);
        self.catalog.change(key, after.map(|record| &**record));
        self.owners.change(previous.map(|record| &**record), after.map(|record| &**record));
        self.indexes.change(key, previous.map(|record| &**record), after.map(|record| &**record));
        self.ledger.change(key, previous.map(|record| &**record), after.map(|record| &**record));
        if let Some(record) = after {
            self.digest = self.digest.plus(record.digest());
        }
    }

    pub(super) fn record_owner_change(
        &mut self,
        before: Option<&Record>,
        after: Option<&Record>,
        revision: Revision,
    ) {
        self.owners.record_write(before, after, revision);
    }

    pub(super) fn change_rules(&mut self, before: Option<&Record>, after: Option<&Record>) {
        self.rules.change(before, after);
        self.revocations.change(before, after);
        self.params.change(before, after);
    }

    /// See [`Params::scope`].
    pub(super) fn params_scope<'k>(&self, key: &'k Key) -> Option<&'k str> {
        self.params.scope(key)
    }

    /// Adds the event of a write to the history, and returns its stored form.
    pub(super) fn put_new_event(&mut self, event: Event) -> Arc<Event> {
        let event = self.history.trim(Arc::new(event), &self.limits);
        self.put_event(event.clone());
        event
    }

    pub(super) fn put_event(&mut self, event: Arc<Event>) {
        self.digest = self.digest.plus(event.digest());
        self.history.push(event);
    }

    pub(super) fn put_request(&mut self, key: RequestKey, effect: Arc<Effect>) {
        self.digest = self.digest.plus(requests::digest(key, &effect));
        self.requests.remember(key, effect);
    }

    /// Installs all request effects at once into an empty registry.
    pub(super) fn put_requests(&mut self, builder: PackedBuilder) {
        self.digest = self.digest.plus(builder.digest());
        self.requests.load(builder);
    }

    pub(super) fn put_epoch(&mut self, namespace: &str, revision: Option<Revision>) {
        if let Some(previous) = self.epochs.0.get(namespace) {
            self.digest = self.digest.minus(epoch_digest(namespace, *previous));
            self.epochs.0.remove_mut(namespace);
        }
        if let Some(revision) = revision {
            self.digest = self.digest.plus(epoch_digest(namespace, revision));
            self.epochs.0.insert_mut(namespace.to_owned(), revision);
        }
    }

    pub(super) fn set_floors(&mut self, history: Revision, requests: Revision) {
        self.history.set_floor(history);
        self.requests.set_floor(requests);
    }

    /// Evicts the events up to `up_to`.
    pub(super) fn compact(&mut self, up_to: Revision, changes: &mut Vec<Change>) {
        let mut evicted = Vec::new();
        while let Some(event) = self.history.evict_up_to(up_to) {
            self.digest = self.digest.minus(event.digest());
            evicted.push(event);
        }
        changes.extend(self.eviction_changes(&evicted));
    }

    /// The changes to report for evicted events.
    fn eviction_changes(&self, evicted: &[Arc<Event>]) -> impl Iterator<Item = Change> {
        let floor = self.history.floor();
        let at_floor = evicted.iter().rev().take_while(move |event| event.revision >= floor);
        at_floor.map(|event| Change::EventEvicted(event.id()))
    }

    /// Evicts events and request effects that exceed their limits at the registry's time. Size
    /// limits are always enforced; eviction by age may be spread over later entries.
    pub(super) fn evict(&mut self, changes: &mut Vec<Change>) {
        let aged_max = if self.apply_version >= INCREMENTAL_EVICTION {
            AGED_PER_ENTRY_MAX
        } else {
            usize::MAX
        };
        // A time of 0 disables eviction by age.
        let time_ms = |evicted: usize| if evicted < aged_max { self.time_ms } else { 0 };
        let mut evicted = Vec::new();
        while let Some(event) = self.history.evict(time_ms(evicted.len()), &self.limits) {
            self.digest = self.digest.minus(event.digest());
            evicted.push(event);
        }
        changes.extend(self.eviction_changes(&evicted));
        let mut evicted = Vec::new();
        while let Some((key, effect)) = self.requests.evict(time_ms(evicted.len()), &self.limits) {
            self.digest = self.digest.minus(requests::digest(key, &effect));
            evicted.push((key, effect.revision));
        }
        let floor = self.requests.floor();
        let at_floor = evicted.iter().rev().take_while(|(_, revision)| *revision >= floor);
        changes.extend(at_floor.map(|(key, _)| Change::RequestEvicted(*key)));
    }
}

fn epoch_digest(namespace: &str, revision: Revision) -> Digest {
    Digest::of(&[b"epoch", namespace.as_bytes(), &revision.0.to_le_bytes()])
}

/// An immutable registry at one log position. Cloning costs one reference count.
#[derive(Debug, Clone, Default)]
pub struct View(Arc<Registry>);

boss_proto::declare_send_sync!(View { 0 });

impl View {
    /// Creates a mutable state that continues from this view.
    #[must_use]
    pub fn to_state(&self) -> State {
        State { registry: (*self.0).clone(), panics: 0 }
    }

    /// The same objects without the history and the request ids, so that a long-lived view does not
    /// pin them.
    #[must_use]
    pub fn without_history(&self) -> Self {
        let mut registry = (*self.0).clone();
        registry.history = History::default();
        registry.history.set_floor(registry.revision);
        registry.requests = Requests::default();
        Self(Arc::new(registry))
    }
}

impl Deref for View {
    type Target = Registry;

    fn deref(&self) -> &Registry {
        &self.0
    }
}

/// The minimum revision increase on a restore. It exceeds the number of writes that a cluster makes
/// between a snapshot and its restore.
const REVISION_JUMP: u64 = 1_000_000_000;
/// An upper bound on a cluster's writes per millisecond, used to derive an incarnation's first
/// revision from the time. No incarnation then reaches the revisions of a later one, even if both
/// come from the same snapshot. Revisions stay below 2^53 until the year 2255, for clients that
/// parse them as floats.
const REVISIONS_PER_MS: u64 = 1_000;

/// The mutable registry that apply changes.
#[derive(Debug, Clone, Default)]
pub struct State {
    pub(super) registry: Registry,
    panics: u64,
}

impl State {
    /// Creates an empty registry with these limits. Every server of a cluster must use the same
    /// ones.
    #[must_use]
    pub fn with_limits(limits: Limits) -> Self {
        Self { registry: Registry { limits, ..Registry::default() }, panics: 0 }
    }

    /// An immutable view of the current state, which later changes do not affect.
    #[must_use]
    pub fn view(&self) -> View {
        View(Arc::new(self.registry.clone()))
    }

    /// Operations that were discarded because applying them panicked, since this process started.
    #[must_use]
    pub fn panics(&self) -> u64 {
        self.panics
    }

    pub(super) fn count_panic(&mut self) {
        self.panics += 1;
    }

    /// Starts a new cluster incarnation from this state, at `now_ms` since the epoch. The history
    /// is cleared and the revision jumps ahead, so that later revisions of the old incarnation
    /// count as expired and are never reused.
    pub fn begin_incarnation(&mut self, incarnation: Incarnation, now_ms: u64) {
        let registry = &mut self.registry;
        registry.incarnation = incarnation;
        let leap = registry.revision.0.saturating_add(REVISION_JUMP);
        registry.revision = Revision(leap.max(now_ms.saturating_mul(REVISIONS_PER_MS)));
        while let Some(event) = registry.history.evict_up_to(registry.revision) {
            registry.digest = registry.digest.minus(event.digest());
        }
        registry.history.set_floor(registry.revision);
    }

    /// Advances the applied position for an entry without a command.
    pub fn advance(&mut self, to: Position) {
        self.registry.applied = to;
    }
}

impl Deref for State {
    type Target = Registry;

    fn deref(&self) -> &Registry {
        &self.registry
    }
}
