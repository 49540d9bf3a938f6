//! The system under test: the real registry with its watchers. Applies the steps, and compares the
//! outcomes, objects and history with the model.

use std::{
    collections::BTreeMap,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use boss_proto::{
    ids::{NodeName, Revision},
    key::Key,
    kind::Kind,
    object::Resource,
    raft::v1::{Caller, Compact, Operation, Read, Txn, operation::Action},
    selector::Selector,
    v1::{self, Compare, compare::Condition},
};
use proptest_state_machine::StateMachineTest;

use super::reference::{Model, ModelEvent, ModelResponse, QUOTA, Step, binding_key, limits};
use crate::{
    Event, Outcome, Position, Rejection, State, WatchFilter, apply,
    bugs::{Bug, except},
    rows::{Loader, header, rows},
    testing::*,
    watch::{Cursor, Fanout, WatchError},
};

/// Sets up a registry in which the user Eve may only list pods.
pub(super) fn set_up() -> Cluster {
    let mut cluster = Cluster::with_limits(limits());
    let control_plane = v1::ControlPlane { metadata: meta("", "boss"), ..Default::default() };
    let creation = Operation {
        leader_term: Some(1),
        ..cluster.admit(servers(), create(control_plane.into_object()))
    };
    assert!(matches!(cluster.apply(creation), Outcome::Written { .. }));
    cluster.must_write(servers(), create(namespace("small")));
    let hard = [("count/configmaps".to_owned(), QUOTA.to_string())].into();
    let spec = Some(v1::ResourceQuotaSpec { hard });
    let quota = v1::ResourceQuota { metadata: meta("small", "few"), spec, ..Default::default() };
    cluster.must_write(servers(), create(quota.into_object()));
    let rule = v1::PolicyRule {
        verbs: vec!["list".into()],
        resources: vec!["pods".into()],
        ..Default::default()
    };
    let role =
        v1::Role { metadata: meta("default", "lists"), rules: vec![rule], ..Default::default() };
    cluster.must_write(servers(), create(role.into_object()));
    cluster.must_write(
        servers(),
        create(binding_for_eve(
            &Key::new(Kind::RoleBinding, "default", "eve-lists"),
            "Role",
            "lists",
        )),
    );
    cluster
}

fn eve() -> Caller {
    caller("user:eve", "eve", &[])
}

fn binding_for_eve(key: &Key, kind: &str, role: &str) -> v1::Object {
    let subject =
        v1::Subject { kind: "User".to_owned(), name: "eve".to_owned(), ..Default::default() };
    let role_ref =
        Some(v1::RoleRef { kind: kind.to_owned(), name: role.to_owned(), ..Default::default() });
    let metadata = meta(&key.namespace, &key.name);
    v1::RoleBinding { metadata, role_ref, subjects: vec![subject], ..Default::default() }
        .into_object()
}

/// A watcher and the revision up to which it has received every event.
struct TestWatcher {
    filter: WatchFilter,
    cursor: Cursor,
    last: u64,
}

/// The real registry and its watchers.
pub(super) struct Machine {
    cluster: Cluster,
    fanout: Fanout,
    /// The revision up to which watchers were notified.
    notified: Revision,
    watchers: Vec<TestWatcher>,
    /// Every successful request that had a request id.
    sent: Vec<Operation>,
}

impl Machine {
    fn apply_step(&mut self, model: &Model, step: &Step) {
        match step {
            Step::Wait(_) => self.cluster.now_ms = model.now_ms,
            Step::Reload => self.reload(),
            Step::Watch(filter, revisions_ago) => {
                self.watch(*filter, model.revision_before(*revisions_ago))
            }
            Step::PollWatcher(number, notify) => {
                self.poll_watcher(model, usize::from(*number), *notify)
            }
            Step::ListAt(revisions_ago) => {
                self.check_list_at(model, model.revision_before(*revisions_ago))
            }
            request => self.submit(model, request),
        }
    }

    fn submit(&mut self, model: &Model, step: &Step) {
        let operation = self.operation(model, step);
        let has_id = operation.request_id.is_some() && !matches!(step, Step::Retry(_));
        let response = to_response(self.cluster.apply(operation.clone()));
        assert_eq!(response, model.response, "the response to {step:?}");
        if has_id && matches!(response, ModelResponse::Done(_)) {
            self.sent.push(operation);
        }
    }

    fn operation(&self, model: &Model, step: &Step) -> Operation {
        let key = &model.key;
        match step {
            Step::Create(_) => self.with_id(
                self.operation_by(admin(), create(labelled_object(key, model.last_value))),
            ),
            Step::Write(_, is_fresh) => {
                let operation =
                    self.operation_by(admin(), update(labelled_object(key, model.last_value)));
                let preconditions =
                    revision_precondition(Revision(self.expected_revision(key, *is_fresh)));
                self.with_id(Operation { preconditions, ..operation })
            }
            Step::Remove(_) => self.with_id(self.operation_by(admin(), delete(key))),
            Step::UpdateBoth(first, second, compare_holds) => {
                self.update_both(model, [*first, *second], *compare_holds)
            }
            Step::CreatePod(_) | Step::ConsumeQuota => {
                self.operation_by(admin(), create(labelled_object(key, model.last_value)))
            }
            Step::Bind(_) => self.operation_by(servers(), bind(&key.name, "n1")),
            Step::RemovePod(_) | Step::ReleaseQuota => self.operation_by(admin(), delete(key)),
            Step::ConfirmStopped(_) => {
                let preconditions = uid_precondition(&format!("uid-default-{}", key.name));
                Operation {
                    preconditions,
                    ..self.operation_by(agent(), delete_with_proven_absence(key))
                }
            }
            Step::Retry(number) => self.sent[model.request_index(*number)].clone(),
            Step::GrantAccess => {
                self.operation_by(servers(), create(binding_for_eve(key, "ClusterRole", "admin")))
            }
            Step::RevokeAccess => self.operation_by(servers(), delete(&binding_key())),
            Step::CreateAsEve => {
                self.operation_by(eve(), create(labelled_object(key, model.last_value)))
            }
            Step::RevokeToken(token) => {
                self.operation_by(admin(), create(revocation_object(key, *token)))
            }
            Step::CreateWithToken(token) => {
                let caller = Caller { token_id: format!("t{token}"), ..admin() };
                self.operation_by(caller, create(labelled_object(key, model.last_value)))
            }
            Step::Compact(revisions_ago) => {
                let action =
                    Action::Compact(Compact { revision: model.revision_before(*revisions_ago) });
                Operation { leader_term: Some(1), ..self.operation_by(servers(), action) }
            }
            other => unreachable!("{other:?} is not a request"),
        }
    }

    fn operation_by(&self, caller: Caller, action: Action) -> Operation {
        self.cluster.admit(caller, action)
    }

    fn with_id(&self, operation: Operation) -> Operation {
        let seen_revision = self.cluster.state.revision().0;
        let nonce = [self.cluster.index.to_le_bytes(); 2].concat().into();
        Operation { request_id: Some(v1::RequestId { seen_revision, nonce }), ..operation }
    }

    fn expected_revision(&self, key: &Key, is_fresh: bool) -> u64 {
        let current = self.cluster.state.get(key).map_or(0, |record| record.revision.0);
        if is_fresh { current } else { current.saturating_sub(1) }
    }

    fn update_both(&self, model: &Model, names: [u8; 2], compare_holds: bool) -> Operation {
        let keys = names.map(super::reference::config_map_key);
        let condition =
            Some(Condition::ResourceVersion(self.expected_revision(&keys[0], compare_holds)));
        let compare = vec![Compare { key: Some(keys[0].to_proto()), condition }];
        let inner = |action| Operation { caller: None, ..self.operation_by(admin(), action) };
        let success = keys
            .each_ref()
            .map(|key| inner(update(labelled_object(key, model.last_value))))
            .to_vec();
        let failure = vec![inner(Action::Read(Read { key: Some(keys[0].to_proto()) }))];
        let action = Some(Action::Txn(Txn { compare, success, failure, is_fork: false }));
        Operation { caller: Some(admin()), action, ..Operation::default() }
    }

    fn reload(&mut self) {
        let state = &self.cluster.state;
        let mut loader = Loader::new(&header(state), limits()).unwrap();
        for row in rows(state) {
            loader.row(&row.key, row.value.as_deref().unwrap()).unwrap();
        }
        let loaded = loader.finish().unwrap();
        assert_eq!(loaded.hash(), state.hash(), "the hash of a state reloaded from rows");
        self.cluster.state = loaded;
    }

    fn watch(&mut self, filter_index: u8, from: u64) {
        let all = WatchFilter::in_kind;
        let filter = match filter_index {
            0 => all(Kind::ConfigMap),
            1 => WatchFilter { namespace: Some("default".to_owned()), ..all(Kind::ConfigMap) },
            2 => WatchFilter { namespace: Some("small".to_owned()), ..all(Kind::ConfigMap) },
            3 => WatchFilter { name: Some("m0".to_owned()), ..all(Kind::ConfigMap) },
            4 => all(Kind::Pod),
            _ => WatchFilter { node: Some(NodeName::new("n1")), ..all(Kind::Pod) },
        };
        let cursor = Cursor::new(&self.fanout, filter.clone(), Revision(from));
        self.watchers.push(TestWatcher { filter, cursor, last: from });
    }

    fn poll_watcher(&mut self, model: &Model, number: usize, notify: bool) {
        let view = self.cluster.state.view();
        if notify {
            self.fanout.advance(&view, self.notified);
            self.notified = view.revision();
        }
        let number = number % self.watchers.len();
        let watcher = &mut self.watchers[number];
        let expected: Vec<&ModelEvent> = model
            .events
            .iter()
            .filter(|event| event.revision > watcher.last && matches_filter(&watcher.filter, event))
            .collect();
        let mut context = Context::from_waker(Waker::noop());
        let mut received: Vec<Arc<Event>> = Vec::new();
        let result = loop {
            match watcher.cursor.poll_ready(&mut context) {
                Poll::Pending => break Ok(()),
                Poll::Ready(Ok(())) => match watcher.cursor.take(&view) {
                    Ok(events) => received.extend(events),
                    Err(error) => break Err(error),
                },
                Poll::Ready(Err(error)) => break Err(error),
            }
        };
        if let Err(error) = result {
            assert_eq!(error, WatchError::Expired { current: Revision(model.revision) });
            assert!(
                received.is_empty() && watcher.last < model.floor,
                "a watch from {} expired unexpectedly",
                watcher.last
            );
            let filter = watcher.filter.clone();
            let cursor = Cursor::new(&self.fanout, filter.clone(), Revision(model.revision));
            self.watchers[number] = TestWatcher { filter, cursor, last: model.revision };
            return;
        }
        let expected_count =
            if notify { expected.len() } else { received.len().min(expected.len()) };
        assert_same_events(
            received.iter().map(|event| &**event),
            expected[..expected_count].iter().copied(),
        );
        watcher.last = if notify {
            model.revision
        } else {
            received.last().map_or(watcher.last, |event| event.revision.0)
        };
        let bookmark = watcher.cursor.position().0;
        let missed = expected
            .iter()
            .find(|event| event.revision > watcher.last && event.revision <= bookmark);
        assert!(
            missed.is_none() && bookmark <= model.revision,
            "a bookmark at {bookmark} before {missed:?}"
        );
    }

    fn check_list_at(&self, model: &Model, revision: u64) {
        let view = self.cluster.state.view();
        let everything = Selector::parse(Kind::ConfigMap, "", "").unwrap();
        let listed =
            view.candidates_at(Revision(revision), Kind::ConfigMap, None, &everything, None);
        assert_eq!(
            listed.is_err(),
            revision < model.floor,
            "a list at revision {revision}, with the history floor at {}",
            model.floor
        );
        if let Ok(listed) = listed {
            let listed = listed
                .map(|record| (record.key.clone(), (value(record.metadata()), record.revision.0)));
            assert_eq!(
                listed.collect::<BTreeMap<_, _>>(),
                model.config_maps_at(revision),
                "a list at revision {revision}"
            );
        }
    }

    fn check(&self, model: &Model) {
        let state = &self.cluster.state;
        assert_eq!(state.revision().0, model.revision, "the revision");
        let records =
            [Kind::ConfigMap, Kind::Pod].into_iter().flat_map(|kind| state.list(kind, None));
        let stored = records.map(|record| {
            let flags = (record.bound_to().is_some(), record.is_terminating());
            (record.key.clone(), (record.revision.0, value(record.metadata()), flags))
        });
        let objects =
            model.objects.iter().filter(|(key, _)| matches!(key.kind, Kind::ConfigMap | Kind::Pod));
        let expected = objects.map(|(key, object)| {
            (key.clone(), (object.revision, object.value, (object.is_bound, object.is_terminating)))
        });
        assert_eq!(stored.collect::<BTreeMap<_, _>>(), expected.collect(), "the objects");
        assert_same_events(state.history().iter().map(|event| &**event), model.retained());
        assert_eq!(state.history().floor().0, model.floor, "the floor of the history");
        assert_eq!(
            state.requests().len(),
            model.deduplication_table.len(),
            "the size of the deduplication table"
        );
        assert_eq!(state.requests().floor().0, model.requests_floor, "the floor of the requests");
    }

    /// Checks that another server reaches the same state from the same commands.
    fn check_replica(&self) {
        let mut replica = State::with_limits(limits());
        for (command, index) in self.cluster.log.iter().zip(1..) {
            apply(&mut replica, Position { term: 1, index }, command);
        }
        assert_eq!(replica.hash(), self.cluster.state.hash(), "the state of another server");
    }
}

fn labelled_object(key: &Key, value: u64) -> v1::Object {
    let mut object = match key.kind {
        Kind::Pod => pod(&key.name),
        _ => v1::ConfigMap { metadata: meta(&key.namespace, &key.name), ..Default::default() }
            .into_object(),
    };
    object.metadata_mut().unwrap().labels.insert("v".to_owned(), value.to_string());
    object
}

fn value(metadata: &v1::ObjectMeta) -> u64 {
    metadata.labels.get("v").map_or(0, |text| text.parse().unwrap())
}

fn revocation_object(key: &Key, token: u8) -> v1::Object {
    let spec = Some(v1::RevocationSpec { token_id: format!("t{token}"), ..Default::default() });
    v1::Revocation { metadata: meta("", &key.name), spec, ..Default::default() }.into_object()
}

fn to_response(outcome: Outcome) -> ModelResponse {
    match outcome {
        Outcome::Txn { succeeded: false, .. } => ModelResponse::CompareFailed,
        Outcome::Written { revision, .. }
        | Outcome::Deleted { revision, .. }
        | Outcome::Txn { revision, .. } => ModelResponse::Done(revision.0),
        Outcome::Rejected(Rejection::AlreadyExists { current }) => ModelResponse::Exists(current.0),
        Outcome::Rejected(Rejection::NotFound) => ModelResponse::NotFound,
        Outcome::Rejected(Rejection::Conflict { current }) => ModelResponse::Conflict(current.0),
        Outcome::Rejected(Rejection::AlreadyBound { .. }) => ModelResponse::AlreadyBound,
        Outcome::Rejected(Rejection::Infeasible { .. }) => ModelResponse::Infeasible,
        Outcome::Rejected(Rejection::Forbidden { .. }) => ModelResponse::Forbidden,
        Outcome::Rejected(Rejection::InvalidCredential(_)) => ModelResponse::Revoked,
        Outcome::Rejected(Rejection::QuotaExceeded { .. }) => ModelResponse::QuotaExceeded,
        Outcome::Rejected(Rejection::RequestExpired { floor }) => {
            ModelResponse::RequestExpired(floor.0)
        }
        other => panic!("{other:?}"),
    }
}

fn matches_filter(filter: &WatchFilter, event: &ModelEvent) -> bool {
    event.key.kind == filter.kind
        && filter.namespace.as_ref().is_none_or(|namespace| *namespace == event.key.namespace)
        && filter.name.as_ref().is_none_or(|name| *name == event.key.name)
        && (filter.node.is_none() || event.is_bound)
}

#[track_caller]
fn assert_same_events<'a>(
    actual: impl IntoIterator<Item = &'a Event>,
    expected: impl IntoIterator<Item = &'a ModelEvent>,
) {
    let has_value = |kind| matches!(kind, Kind::ConfigMap | Kind::Pod);
    let actual = actual.into_iter().map(|event| {
        let value = if has_value(event.key().kind) { value(event.record.metadata()) } else { 0 };
        (event.revision.0, event.ordinal, event.kind, event.key().clone(), value)
    });
    let expected = expected.into_iter().map(|event| {
        let value = if has_value(event.key.kind) { event.value } else { 0 };
        (event.revision, event.ordinal, event.kind, event.key.clone(), value)
    });
    assert_eq!(actual.collect::<Vec<_>>(), expected.collect::<Vec<_>>(), "events");
}

/// The state machine test that compares the registry with the model.
pub(super) struct RegistryTest;

impl StateMachineTest for RegistryTest {
    type SystemUnderTest = Machine;
    type Reference = Model;

    fn init_test(_: &Model) -> Machine {
        let cluster = set_up();
        let notified = cluster.state.revision();
        let fanout = Fanout::default();
        fanout.advance(&cluster.state.view(), notified);
        Machine { cluster, fanout, notified, watchers: Vec::new(), sent: Vec::new() }
    }

    fn apply(mut machine: Machine, model: &Model, step: Step) -> Machine {
        machine.apply_step(model, &step);
        machine
    }

    fn check_invariants(machine: &Machine, model: &Model) {
        machine.check(model);
    }

    fn teardown(machine: Machine, _: Model) {
        except(Bug::StateDiffers, || machine.check_replica());
    }
}
