//! Tests that a credential becomes invalid at exactly one position in the log.

use boss_proto::{
    raft::v1::{Operation, operation::Action},
    v1::{self, ObjectMeta, ServiceAccount},
};
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::{
    Outcome, Rejection,
    rows::{Loader, header, rows},
    testing::{Cluster, admin, create, delete, meta, namespace, pod, servers, update},
};

fn with_token(id: &str, generation: u64) -> Caller {
    Caller { token_id: id.to_owned(), subject_generation: generation, ..admin() }
}

fn revocation(spec: RevocationSpec) -> Object {
    let name = Target::from_spec(&spec).map(Target::revocation_name).unwrap_or_default();
    let metadata = ObjectMeta { name, uid: "u".to_owned(), ..ObjectMeta::default() };
    Revocation { metadata: Some(metadata), spec: Some(spec), ..Revocation::default() }.into_object()
}

fn token_revocation(id: &str) -> Object {
    revocation(RevocationSpec { token_id: id.to_owned(), ..RevocationSpec::default() })
}

fn subject_revocation(uid: &str, generation: u64) -> Object {
    revocation(RevocationSpec { subject: uid.to_owned(), generation, ..RevocationSpec::default() })
}

fn is_revoked(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Rejected(Rejection::InvalidCredential(_)))
}

#[test]
fn a_write_that_was_admitted_before_a_revocation_and_ordered_after_it_is_refused() {
    let mut cluster = Cluster::new();
    let admitted = cluster.admit(with_token("t1", 5), create(pod("late")));
    let other = cluster.admit(with_token("t2", 5), create(pod("other")));
    cluster.must_write(admin(), create(token_revocation("t1")));
    assert!(is_revoked(&cluster.apply(admitted)));
    assert!(
        matches!(cluster.apply(other), Outcome::Written { .. }),
        "another token of the same user is still valid"
    );
}

#[test]
fn a_revocation_takes_effect_from_the_next_operation_of_its_entry() {
    let mut cluster = Cluster::new();
    let revoke = cluster.admit(admin(), create(token_revocation("t1")));
    let before = cluster.admit(with_token("t1", 5), create(pod("before")));
    let after = cluster.admit(with_token("t1", 5), create(pod("after")));
    let outcomes = cluster.apply_all(vec![before, revoke, after]).outcomes;
    assert!(
        matches!(outcomes[0], Outcome::Written { .. }) && is_revoked(&outcomes[2]),
        "{outcomes:?}"
    );
}

#[test]
fn a_transaction_with_a_revoked_credential_is_rejected_entirely() {
    let mut cluster = Cluster::new();
    let inner = Operation { caller: None, ..cluster.admit(admin(), create(pod("x"))) };
    let txn = boss_proto::raft::v1::Txn { success: vec![inner], ..Default::default() };
    let operation = cluster.admit(with_token("t1", 5), Action::Txn(txn));
    cluster.must_write(admin(), create(token_revocation("t1")));
    assert!(is_revoked(&cluster.apply(operation)));
}

#[test]
fn a_retry_with_a_revoked_credential_does_not_return_the_original_outcome() {
    let mut cluster = Cluster::new();
    let request_id = crate::testing::request(0, 1);
    let first = Operation { request_id, ..cluster.admit(with_token("t1", 5), create(pod("x"))) };
    assert!(matches!(cluster.apply(first.clone()), Outcome::Written { .. }));
    cluster.must_write(admin(), create(token_revocation("t1")));
    assert!(is_revoked(&cluster.apply(first)));
}

#[test]
fn revoking_a_subject_invalidates_only_older_generations() {
    let mut cluster = Cluster::new();
    cluster.must_write(servers(), create(subject_revocation("user:admin", 10)));
    assert_eq!(cluster.state.subject_generation("user:admin"), 10);
    for (generation, revoked) in [(0, true), (9, true), (10, false), (11, false)] {
        let outcome = cluster
            .submit(with_token("t", generation), create(namespace(&format!("n{generation}"))));
        assert_eq!(is_revoked(&outcome), revoked, "generation {generation}: {outcome:?}");
    }
}

#[test]
fn revoking_a_certificate_does_not_affect_others_of_its_owner() {
    let mut cluster = Cluster::new();
    let with_certificate =
        |serial: &str| Caller { certificate_serial: serial.to_owned(), ..admin() };
    let spec =
        RevocationSpec { certificate_serial: "0a1b".to_owned(), ..RevocationSpec::default() };
    cluster.must_write(admin(), create(revocation(spec)));
    assert!(is_revoked(&cluster.submit(with_certificate("0a1b"), create(namespace("a")))));
    assert!(matches!(
        cluster.submit(with_certificate("0a1c"), create(namespace("a"))),
        Outcome::Written { .. }
    ));
}

#[test]
fn revoking_a_certificate_invalidates_its_whole_lineage() {
    let with_certificate =
        |serial: &str| Caller { certificate_serial: serial.to_owned(), ..admin() };
    let first = "4a".repeat(16);
    let other = "4b".repeat(16);
    let second = format!("{first}00000001");
    let third = format!("{first}00000002");
    for revoked_serial in [&first, &second] {
        let mut cluster = Cluster::new();
        let spec = RevocationSpec {
            certificate_serial: revoked_serial.clone(),
            ..RevocationSpec::default()
        };
        let stored = cluster.must_write(admin(), create(revocation(spec)));
        for serial in [&first, &second, &third] {
            assert!(
                is_revoked(&cluster.submit(with_certificate(serial), create(namespace("a")))),
                "revoking {revoked_serial} must invalidate {serial}"
            );
        }
        assert!(matches!(
            cluster.submit(with_certificate(&other), create(namespace("a"))),
            Outcome::Written { .. }
        ));
        cluster.must_write(admin(), delete(&stored.key));
        assert!(matches!(
            cluster.submit(with_certificate(&third), create(namespace("b"))),
            Outcome::Written { .. }
        ));
    }
}

#[test]
fn a_token_is_invalid_once_its_bound_object_is_deleted() {
    let mut cluster = Cluster::new();
    let account = || {
        ServiceAccount { metadata: meta("default", "bot"), ..ServiceAccount::default() }
            .into_object()
    };
    let stored = cluster.must_write(admin(), create(account()));
    let bound_to = vec![v1::ObjectReference {
        kind: "ServiceAccount".to_owned(),
        namespace: "default".to_owned(),
        name: "bot".to_owned(),
        uid: stored.metadata().uid.clone(),
    }];
    let bot = Caller { bound_to, ..admin() };
    assert!(matches!(cluster.submit(bot.clone(), create(namespace("a"))), Outcome::Written { .. }));
    cluster.must_write(admin(), delete(&stored.key));
    assert!(is_revoked(&cluster.submit(bot.clone(), create(namespace("b")))));
    let mut recreated = account();
    recreated.metadata_mut().unwrap().uid = "another".to_owned();
    cluster.must_write(admin(), create(recreated));
    assert!(
        is_revoked(&cluster.submit(bot, create(namespace("b")))),
        "a new object of the name is not the old one"
    );
}

#[test]
fn callers_may_revoke_only_their_own_credential() {
    let mut cluster = Cluster::new();
    let unprivileged = Caller {
        uid: "user:x".to_owned(),
        username: "x".to_owned(),
        groups: vec![],
        ..with_token("mine", 5)
    };
    let other = cluster.submit(unprivileged.clone(), create(token_revocation("yours")));
    assert!(matches!(other, Outcome::Rejected(Rejection::Forbidden { .. })), "{other:?}");
    let all = cluster.submit(unprivileged.clone(), create(subject_revocation("user:x", 10)));
    assert!(matches!(all, Outcome::Rejected(Rejection::Forbidden { .. })), "{all:?}");
    cluster.must_write(unprivileged.clone(), create(token_revocation("mine")));
    assert!(is_revoked(&cluster.submit(unprivileged, create(token_revocation("mine")))));
}

#[test]
fn a_credential_is_valid_again_when_its_revocation_is_deleted() {
    let mut cluster = Cluster::new();
    let stored = cluster.must_write(admin(), create(token_revocation("t1")));
    cluster.must_write(admin(), delete(&stored.key));
    assert!(matches!(
        cluster.submit(with_token("t1", 5), create(pod("x"))),
        Outcome::Written { .. }
    ));
}

#[test]
fn revocations_are_accepted_up_to_the_limit() {
    let mut cluster = Cluster::new();
    let revoked = &mut cluster.state.registry.revocations_mut().tokens;
    (1..REVOCATIONS_MAX).for_each(|number| revoked.insert_mut(number.to_string(), ()));
    cluster.must_write(admin(), create(token_revocation("last")));
    let outcome = cluster.submit(admin(), create(token_revocation("one more")));
    assert!(
        matches!(&outcome, Outcome::Rejected(Rejection::Invalid { field, problem, .. })
            if field == "spec" && problem.contains("maximum number of revocations")),
        "{outcome:?}"
    );
    cluster.must_write(admin(), create(subject_revocation("user:x", 1)));
    cluster.must_write(admin(), delete(&Target::Token("last").revocation_key()));
    cluster.must_write(admin(), create(token_revocation("one more")));
}

#[test]
fn the_name_of_a_revocation_must_match_its_target() {
    let mut cluster = Cluster::new();
    let mut object = token_revocation("t1");
    object.metadata_mut().unwrap().name = "mine".to_owned();
    let outcome = cluster.submit(admin(), create(object));
    assert!(
        matches!(&outcome, Outcome::Rejected(Rejection::Invalid { field, .. }) if field == "metadata.name")
    );
    let without_target = revocation(RevocationSpec::default());
    assert!(matches!(
        cluster.submit(admin(), create(without_target)),
        Outcome::Rejected(Rejection::Invalid { .. })
    ));
    // An update cannot change the target of a Revocation.
    cluster.must_write(admin(), create(token_revocation("t1")));
    let mut other = token_revocation("t2");
    other.metadata_mut().unwrap().name = Target::Token("t1").revocation_name();
    assert!(matches!(
        cluster.submit(admin(), update(other)),
        Outcome::Rejected(Rejection::Invalid { .. })
    ));
}

#[test]
fn clear_text_of_a_secret_never_gets_into_the_state() {
    let mut cluster = Cluster::new();
    let sealed =
        v1::Sealed { key_id: "k".to_owned(), wrapped_key: "w".into(), ciphertext: "c".into() };
    let secret = |data: &[(&str, &str)], sealed: Option<v1::Sealed>| {
        let data =
            data.iter().map(|(key, value)| ((*key).to_owned(), value.to_string().into())).collect();
        v1::Secret { metadata: meta("default", "s"), data, sealed, ..v1::Secret::default() }
            .into_object()
    };
    for bad in [
        secret(&[("a", "b")], None),
        secret(&[], None),
        secret(&[("a", "b")], Some(sealed.clone())),
    ] {
        let outcome = cluster.submit(servers(), create(bad));
        assert!(matches!(outcome, Outcome::Rejected(Rejection::Invalid { .. })), "{outcome:?}");
    }
    cluster.must_write(admin(), create(secret(&[], Some(sealed))));
}

#[test]
fn keys_are_written_by_the_leader_only_and_annotated_by_others() {
    let mut cluster = Cluster::new();
    let key = |annotation: &str| {
        let annotations = [("boss.dev/rotate".to_owned(), annotation.to_owned())].into();
        let metadata = meta("", "k").map(|metadata| ObjectMeta { annotations, ..metadata });
        v1::SealingKey { metadata, spec: Some(v1::SealingKeySpec::default()), ..Default::default() }
    };
    let forbidden =
        |outcome: Outcome| matches!(outcome, Outcome::Rejected(Rejection::Forbidden { .. }));
    assert!(forbidden(cluster.submit(admin(), create(key("").into_object()))));
    let leader_write = Operation {
        leader_term: Some(1),
        ..cluster.admit(servers(), create(key("").into_object()))
    };
    let Outcome::Written { record, .. } = cluster.apply(leader_write) else {
        panic!("the leader may create keys")
    };
    cluster.must_write(admin(), update(key("now").into_object()));
    let retired = v1::SealingKeySpec { phase: "Retired".to_owned(), ..Default::default() };
    assert!(forbidden(cluster.submit(
        admin(),
        update(v1::SealingKey { spec: Some(retired), ..key("now") }.into_object())
    )));
    assert!(forbidden(cluster.submit(admin(), delete(&record.key))));
}

/// One step of a random history.
#[derive(Debug, Clone)]
enum Step {
    Revoke(u8),
    DeleteRevocation(u8),
    RevokeSubject(u64),
    Write(u8, u64),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..3_u8).prop_map(Step::Revoke),
        (0..3_u8).prop_map(Step::DeleteRevocation),
        (1..5_u64).prop_map(Step::RevokeSubject),
        (0..3_u8, 0..6_u64).prop_map(|(token, generation)| Step::Write(token, generation)),
    ]
}

proptest! {
    #[test]
    fn no_write_succeeds_after_its_credential_is_revoked(steps in vec(any_step(), 1..60)) {
        let mut cluster = Cluster::new();
        let mut revoked = [false; 3];
        let mut floor = 0;
        // All writes are admitted before any is applied, so only apply can reject them.
        let admitted: Vec<_> = steps.iter().enumerate().map(|(index, step)| match step {
            Step::Write(token, generation) => {
                let caller = with_token(&format!("t{token}"), *generation);
                Some(cluster.admit(caller, create(namespace(&format!("n{index}")))))
            }
            _ => None,
        }).collect();
        for (step, admitted) in steps.iter().zip(admitted) {
            match step {
                Step::Revoke(token) => {
                    cluster.submit(servers(), create(token_revocation(&format!("t{token}"))));
                    revoked[usize::from(*token)] = true;
                }
                Step::DeleteRevocation(token) => {
                    let id = format!("t{token}");
                    cluster.submit(servers(), delete(&Target::Token(&id).revocation_key()));
                    revoked[usize::from(*token)] = false;
                }
                Step::RevokeSubject(generation) => {
                    let object = subject_revocation("user:admin", *generation);
                    if floor == 0 {
                        cluster.submit(servers(), create(object));
                    } else {
                        cluster.submit(servers(), update(object));
                    }
                    floor = *generation;
                }
                Step::Write(token, generation) => {
                    let outcome = cluster.apply(admitted.unwrap());
                    let expected = revoked[usize::from(*token)] || *generation < floor;
                    prop_assert_eq!(is_revoked(&outcome), expected, "{:?}", outcome);
                }
            }
        }
        // A loaded state must decide like the one that applied the commands.
        let mut loader = Loader::new(&header(&cluster.state), *cluster.state.limits()).unwrap();
        for row in rows(&cluster.state) {
            loader.row(&row.key, row.value.as_deref().unwrap()).unwrap();
        }
        let loaded = loader.finish().unwrap();
        for token in 0..3_u8 {
            for generation in 0..6 {
                let caller = with_token(&format!("t{token}"), generation);
                prop_assert_eq!(loaded.check_credential((&caller).into()), cluster.state.check_credential((&caller).into()));
            }
        }
    }
}
