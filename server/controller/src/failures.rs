//! Shows what controllers cannot do as a condition and an event on the user's object. Every write
//! that apply rejects is reported by [`Leader::write`], unless its controller does that itself.
//!
//! A controller repeats its report with each attempt. A failure that is no longer reported expires,
//! so that no condition outlives its cause, even across a change of the leader.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::clock::Clock;
use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{Condition, Object, object::Body},
};
use boss_raft_state::{ApplyVersion, Record};
use boss_server_admission::events::is_reserved;
use boss_server_objects::scan::scan;
use boss_server_registry::leader::{Error, FailureReporter, Leader, Write};
use tokio::sync::Notify;

use super::{
    ControllerContext,
    conditions::{self, DesiredCondition},
    driver::{Controller, NextRun},
    events::{EventType, NewEvent, Recorder},
};
use crate::events::reference;

/// The type of the condition.
const CONTROLLER_FAILURE: &str = "ControllerFailure";
/// Longer than the longest backoff of a controller.
const EXPIRY_MS: u64 = 90_000;
const INTERVAL: Duration = Duration::from_secs(1);

/// Defines the kinds that get the condition. ReplicaSets, Deployments, StatefulSets and pools have
/// `ReplicaFailure` instead, and kinds without conditions get only the event.
macro_rules! with_conditions {
    ($($kind:ident),*) => {
        const KINDS: &[Kind] = &[$(Kind::$kind),*];

        fn condition_of(object: &Object) -> Option<&Condition> {
            let conditions = match object.body.as_ref()? {
                $(Body::$kind(inner) => &inner.status.as_ref()?.conditions,)*
                _ => return None,
            };
            conditions.iter().find(|condition| condition.r#type == CONTROLLER_FAILURE)
        }

        fn conditions_mut(object: &mut Object) -> Option<&mut Vec<Condition>> {
            match object.body.as_mut()? {
                $(Body::$kind(inner) => Some(&mut inner.status.get_or_insert_default().conditions),)*
                _ => None,
            }
        }
    };
}
with_conditions!(
    Pod,
    PersistentVolumeClaim,
    PodSnapshot,
    StorageSnapshot,
    Job,
    CronJob,
    DaemonSet,
    Service
);

struct Failure {
    reason: &'static str,
    message: String,
    reported_ms: u64,
}

/// The failures of one object, by controller and by whether a write was rejected.
struct ObjectFailures {
    key: Key,
    failures: BTreeMap<(&'static str, bool), Failure>,
}

/// The current failures, by the uid of their object. Cheap to clone.
#[derive(Clone)]
pub struct Failures {
    by_uid: Arc<Mutex<BTreeMap<String, ObjectFailures>>>,
    changed: Arc<Notify>,
    events: Recorder,
    clock: Arc<dyn Clock>,
}

impl FailureReporter for Failures {
    fn report(&self, record: &Record, source: &'static str, reason: &'static str, message: String) {
        Self::report(self, record, source, reason, message);
    }

    fn record_write(
        &self,
        record: &Record,
        source: &'static str,
        rejection: Option<(&'static str, String)>,
    ) {
        match rejection {
            Some((reason, message)) => self.report_as(record, (source, true), reason, message),
            None => self.remove(&record.metadata().uid, (source, true)),
        }
    }
}

impl Failures {
    pub(crate) fn new(events: Recorder, clock: Arc<dyn Clock>) -> Self {
        Self { by_uid: Arc::default(), changed: Arc::default(), events, clock }
    }

    /// Reports that the controller `source` cannot do its work for the object. Records an event if
    /// the message is new.
    pub fn report(
        &self,
        record: &Record,
        source: &'static str,
        reason: &'static str,
        message: String,
    ) {
        self.report_as(record, (source, false), reason, message);
    }

    /// Like `report`, for a controller that records the event itself.
    pub fn set_condition(
        &self,
        record: &Record,
        source: &'static str,
        reason: &'static str,
        message: String,
    ) {
        self.insert(record, (source, false), reason, message);
    }

    /// Ends the failure that `source` has reported for the object with this uid, if any.
    pub fn resolve(&self, uid: &str, source: &'static str) {
        self.remove(uid, (source, false));
    }

    fn report_as(
        &self,
        record: &Record,
        slot: (&'static str, bool),
        reason: &'static str,
        message: String,
    ) {
        // The previous leader has recorded the event of a stored condition.
        if self.insert(record, slot, reason, message.clone())
            && condition_of(&record.object).is_none_or(|stored| stored.message != message)
        {
            let source = if is_reserved(slot.0) { slot.0 } else { FailureConditions::NAME };
            let (involved_object, event_type) = (reference(record), EventType::Warning);
            self.events.record(NewEvent { involved_object, source, reason, message, event_type });
        }
    }

    /// Returns whether the message is new.
    fn insert(
        &self,
        record: &Record,
        slot: (&'static str, bool),
        reason: &'static str,
        message: String,
    ) -> bool {
        let mut by_uid = self.lock();
        let new = || ObjectFailures { key: record.key.clone(), failures: BTreeMap::new() };
        let failures =
            &mut by_uid.entry(record.metadata().uid.clone()).or_insert_with(new).failures;
        let is_new = failures.get(&slot).is_none_or(|old| old.message != message);
        failures.insert(slot, Failure { reason, message, reported_ms: self.clock.unix_millis() });
        if is_new {
            self.changed.notify_one();
        }
        is_new
    }

    fn remove(&self, uid: &str, slot: (&'static str, bool)) {
        if self.lock().get_mut(uid).and_then(|object| object.failures.remove(&slot)).is_some() {
            self.changed.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, ObjectFailures>> {
        self.by_uid.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The controller that writes the conditions.
pub(crate) struct FailureConditions {
    leader: Leader,
    failures: Failures,
    /// When to look for the conditions of the previous leader. By then, the failures that last have
    /// been reported again.
    sweep_at_ms: Option<u64>,
}

impl FailureConditions {
    pub(super) fn new(context: ControllerContext) -> Self {
        let sweep_at_ms = Some(context.clock.unix_millis() + EXPIRY_MS);
        Self { leader: context.leader, failures: context.failures, sweep_at_ms }
    }
}

impl Controller for FailureConditions {
    const NAME: &'static str = "failure-conditions";
    const REPORTS_REJECTIONS: bool = true;

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let now_ms = self.failures.clock.unix_millis();
        if self.sweep_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            scan(&view, || {
                let has_condition = |record: &Record| match record.kind() {
                    Kind::Pod => {
                        record.inspect_pod(|pod| {
                            Some(
                                !conditions::status(
                                    &pod.status.as_ref()?.conditions,
                                    CONTROLLER_FAILURE,
                                )
                                .is_empty(),
                            )
                        }) == Some(true)
                    }
                    _ => condition_of(&record.object).is_some(),
                };
                let records = KINDS.iter().flat_map(|kind| view.list(*kind, None));
                for record in records.filter(|record| has_condition(record)) {
                    let new = ObjectFailures { key: record.key.clone(), failures: BTreeMap::new() };
                    self.failures.lock().entry(record.metadata().uid.clone()).or_insert(new);
                }
            });
        }
        let has_fields = view.apply_version() >= ApplyVersion::WITH_STORAGE_LEDGER;
        let mut writes = Vec::new();
        self.failures.lock().retain(|uid, ObjectFailures { key, failures }| {
            let Some(record) = view.get(key).filter(|record| record.has_uid(uid)) else {
                return false;
            };
            failures.retain(|_, failure| now_ms.saturating_sub(failure.reported_ms) < EXPIRY_MS);
            let write =
                with_condition(record, failures.values().next(), now_ms).filter(|_| has_fields);
            let is_pending = write.is_some();
            writes.extend(write.map(|object| Write::status(record, object)));
            is_pending || !failures.is_empty()
        });
        self.leader.write(writes).await?;
        Ok(match self.sweep_at_ms {
            _ if !self.failures.lock().is_empty() => NextRun::Within(INTERVAL),
            Some(at_ms) => NextRun::Within(Duration::from_millis(at_ms.saturating_sub(now_ms))),
            None => NextRun::OnChange,
        })
    }

    async fn changed(&mut self) {
        self.failures.changed.notified().await;
    }
}

/// Returns the object with the condition of `failure`, or without one, unless it is already so.
fn with_condition(record: &Record, failure: Option<&Failure>, now_ms: u64) -> Option<Object> {
    let stored = condition_of(&record.object).map(|stored| (&*stored.reason, &*stored.message));
    if stored == failure.map(|failure| (failure.reason, &*failure.message)) {
        return None;
    }
    let mut object: Object = record.object.clone();
    let list = conditions_mut(&mut object)?;
    match failure {
        Some(Failure { reason, message, .. }) => {
            let desired =
                DesiredCondition { r#type: CONTROLLER_FAILURE, status: "True", reason, message };
            conditions::set(list, desired, record.metadata().generation, now_ms);
        }
        None => list.retain(|condition| condition.r#type != CONTROLLER_FAILURE),
    }
    Some(object)
}
