//! Tests of transactions: comparisons, a single revision, and atomicity.

use boss_proto::{
    key::Key,
    raft::v1::{Caller, Operation, Read, Txn, operation::Action},
    v1::{self, Compare, compare::Condition},
};

use crate::{EventKind, Outcome, Rejection, TxnOpResult, WatchFilter, testing::*};

fn exists(name: &str, expected: bool) -> Compare {
    Compare { key: Some(key(name).to_proto()), condition: Some(Condition::Exists(expected)) }
}

fn read(name: &str) -> Action {
    Action::Read(Read { key: Some(key(name).to_proto()) })
}

fn txn(
    cluster: &Cluster,
    caller: Caller,
    compare: Vec<Compare>,
    success: Vec<Action>,
    failure: Vec<Action>,
) -> Operation {
    let inner = |action| Operation { caller: None, ..cluster.admit(caller.clone(), action) };
    let success = success.into_iter().map(inner).collect();
    let failure = failure.into_iter().map(inner).collect();
    let action = Some(Action::Txn(Txn { compare, success, failure, is_fork: false }));
    Operation {
        caller: Some(caller.clone()),
        action,
        request_id: request(0, 1),
        ..Operation::default()
    }
}

#[track_caller]
fn expect_txn(outcome: Outcome) -> (bool, u64, Vec<TxnOpResult>) {
    match outcome {
        Outcome::Txn { succeeded, revision, results } => (succeeded, revision.0, results),
        other => panic!("expected a transaction, got {other:?}"),
    }
}

#[track_caller]
fn expect_rejection(outcome: Outcome) -> Rejection {
    match outcome {
        Outcome::Rejected(rejection) => rejection,
        other => panic!("expected a rejection, got {other:?}"),
    }
}

#[test]
fn a_branch_is_applied_in_one_revision() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(pod("old")));
    let before = cluster.state.revision();
    let operation = txn(
        &cluster,
        admin(),
        vec![exists("old", true), exists("new", false)],
        vec![create(pod("new")), delete(&key("old")), read("none")],
        vec![create(pod("never"))],
    );
    let (succeeded, revision, results) = expect_txn(cluster.apply(operation));
    assert!(succeeded && revision == before.next().0);
    assert!(
        matches!(
            &results[..],
            [
                TxnOpResult::Written(_),
                TxnOpResult::Deleted { gone: true, .. },
                TxnOpResult::Read(None)
            ]
        ),
        "{results:?}"
    );
    let events = cluster
        .state
        .events_after(before, &WatchFilter::in_kind(boss_proto::kind::Kind::Pod), 1)
        .unwrap()
        .events;
    let received: Vec<_> = events
        .iter()
        .map(|event| (event.revision.0, event.kind, event.key().name.as_str()))
        .collect();
    assert_eq!(
        received,
        [(revision, EventKind::Added, "new"), (revision, EventKind::Deleted, "old")],
        "the events of one revision are never split"
    );
    assert_eq!(cluster.state.revision(), before.next());
}

#[test]
fn the_failure_branch_runs_when_a_comparison_fails() {
    let mut cluster = Cluster::new();
    let created = cluster.must_write(admin(), create(pod("a")));
    for (condition, holds) in [
        (Condition::Exists(true), true),
        (Condition::Exists(false), false),
        (Condition::ResourceVersion(created.revision.0), true),
        (Condition::ResourceVersion(0), false),
        (Condition::Uid(created.uid().to_string()), true),
        (Condition::Uid("another".to_owned()), false),
    ] {
        let compare =
            Compare { key: Some(key("a").to_proto()), condition: Some(condition.clone()) };
        let operation =
            txn(&cluster, admin(), vec![compare], vec![read("a")], vec![read("a"), read("b")]);
        let (succeeded, _, results) =
            expect_txn(cluster.apply(Operation { request_id: None, ..operation }));
        assert_eq!((succeeded, results.len()), (holds, if holds { 1 } else { 2 }), "{condition:?}");
    }
}

#[test]
fn one_rejection_aborts_the_transaction_and_names_its_operation() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(pod("taken")));
    let before = cluster.state.hash();
    let operation =
        txn(&cluster, admin(), vec![], vec![create(pod("free")), create(pod("taken"))], vec![]);
    match expect_rejection(cluster.apply(operation)) {
        Rejection::InTxn { index: 1, key: rejected_key, rejection } => {
            assert_eq!(rejected_key, key("taken"));
            assert!(matches!(*rejection, Rejection::AlreadyExists { .. }));
        }
        other => panic!("{other:?}"),
    }
    assert!(cluster.state.get(&key("free")).is_none());
    assert_eq!(before, cluster.state.hash());
    assert_eq!(cluster.state.requests().len(), 0, "a rejection is not recorded as an effect");
}

#[test]
fn both_branches_are_authorized_before_anything_is_compared() {
    let mut cluster = Cluster::new();
    let unprivileged = || caller("user:x", "x", &[]);
    for (compare, success, failure) in [
        (vec![exists("secret", true)], vec![], vec![]),
        (vec![], vec![read("secret")], vec![]),
        (vec![], vec![], vec![create(pod("x"))]),
        (vec![], vec![delete(&key("secret"))], vec![]),
    ] {
        let operation = txn(&cluster, unprivileged(), compare, success, failure);
        assert!(matches!(expect_rejection(cluster.apply(operation)), Rejection::Forbidden { .. }));
    }
}

#[test]
fn invalid_transactions_are_rejected() {
    let mut cluster = Cluster::new();
    let duplicate_key =
        txn(&cluster, admin(), vec![], vec![create(pod("a")), create(pod("a"))], vec![]);
    assert!(matches!(expect_rejection(cluster.apply(duplicate_key)), Rejection::Invalid { .. }));
    let empty = txn(&cluster, admin(), vec![], vec![], vec![]);
    assert!(matches!(expect_rejection(cluster.apply(empty)), Rejection::Invalid { .. }));
    let inner = txn(&cluster, admin(), vec![exists("a", false)], vec![], vec![]);
    let nested = txn(&cluster, admin(), vec![], vec![inner.action.unwrap()], vec![]);
    assert!(matches!(expect_rejection(cluster.apply(nested)), Rejection::Invalid { .. }));
    let bound = txn(&cluster, admin(), vec![], vec![bind("a", "n1")], vec![]);
    assert!(matches!(expect_rejection(cluster.apply(bound)), Rejection::Invalid { .. }));
    let many = (0..129).map(|number| exists(&format!("a{number}"), true)).collect();
    let large = txn(&cluster, admin(), many, vec![], vec![]);
    assert!(matches!(expect_rejection(cluster.apply(large)), Rejection::Invalid { .. }));
}

#[test]
fn leader_only_objects_need_a_leader_term_in_transactions_too() {
    let mut cluster = Cluster::new();
    let head = create(v1::AuditHead { metadata: meta("", "s1"), ..Default::default() }.into());
    let operation = txn(&cluster, servers(), vec![], vec![head], vec![]);
    assert!(matches!(expect_rejection(cluster.apply(operation.clone())), Rejection::InTxn { .. }));
    assert!(expect_txn(cluster.apply(Operation { leader_term: Some(1), ..operation })).0);
}

#[test]
fn a_transaction_is_readmitted_when_the_inputs_of_admission_change() {
    let mut cluster = Cluster::new();
    let stored = cluster.must_write(admin(), create(pod("a")));
    let mut changed = stored.object.clone();
    changed.metadata_mut().unwrap().labels.insert("x".into(), "1".into());
    let operation = txn(&cluster, admin(), vec![], vec![update(changed.clone())], vec![]);
    changed.metadata_mut().unwrap().labels.insert("x".into(), "2".into());
    cluster.must_write(admin(), update(changed));
    assert_eq!(cluster.apply(operation), Outcome::Readmit);
}

#[test]
fn a_retried_transaction_has_one_effect_and_the_same_outcome() {
    let mut cluster = Cluster::new();
    let operation = txn(
        &cluster,
        admin(),
        vec![exists("a", false)],
        vec![create(pod("a")), create(pod("b"))],
        vec![],
    );
    let first = cluster.apply(operation.clone());
    let revision = cluster.state.revision();
    assert_eq!(cluster.apply(operation.clone()), first, "though the comparison would fail now");
    assert_eq!(cluster.state.revision(), revision);
    // The request id of a transaction cannot be reused for a single operation, or the reverse.
    let single =
        Operation { request_id: operation.request_id, ..cluster.admit(admin(), create(pod("a"))) };
    assert!(matches!(expect_rejection(cluster.apply(single)), Rejection::Invalid { .. }));
}

#[test]
fn dependents_are_indexed_by_owner_and_block_its_deletion_according_to_the_policy() {
    use boss_proto::v1::{OwnerReference, Propagation};
    let mut cluster = Cluster::new();
    let owner = cluster.must_write(admin(), create(pod("owner")));
    let mut child = pod("child");
    child.metadata_mut().unwrap().owner_references.push(OwnerReference {
        kind: "Pod".into(),
        name: "owner".into(),
        uid: owner.uid().to_string(),
        block_owner_deletion: true,
        ..Default::default()
    });
    cluster.must_write(admin(), create(child));
    let children = |cluster: &Cluster| -> Vec<Key> {
        cluster.state.owners().dependents(&owner.uid()).cloned().collect()
    };
    assert_eq!(children(&cluster), [key("child")]);
    let delete_owner = |propagation: Propagation| {
        let mut action = delete(&key("owner"));
        let Action::Delete(delete) = &mut action else { panic!("expected a delete action") };
        delete.set_propagation(propagation);
        action
    };
    for (propagation, finalizer) in [
        (Propagation::Foreground, crate::finalizers::FOREGROUND),
        (Propagation::Orphan, crate::finalizers::ORPHAN),
    ] {
        let marked = cluster.must_write(admin(), delete_owner(propagation));
        assert_eq!(
            marked.metadata().finalizers,
            [finalizer],
            "the latest policy replaces the earlier one"
        );
        assert_eq!(cluster.state.owners().waiting().collect::<Vec<_>>(), [&key("owner")]);
    }
    let mut without_finalizers = cluster.state.get(&key("owner")).unwrap().object.clone();
    without_finalizers.metadata_mut().unwrap().finalizers.clear();
    cluster.must_write(servers(), update(without_finalizers));
    assert!(
        cluster.state.get(&key("owner")).is_none()
            && cluster.state.owners().waiting().next().is_none()
    );
    cluster.must_write(admin(), delete(&key("child")));
    assert!(children(&cluster).is_empty());
}
