//! Tests the phases of admission: what each decides, and that a write can wait between them.

use boss_proto::v1::txn_operation::Operation as Inner;

use super::*;
use crate::phases::mutate;

const MAP: &str = "kind: ConfigMap\nmetadata: {name: settings}";

fn transaction(manifests: &[&str]) -> Write {
    let create = |yaml: &&str| {
        let request = v1::CreateRequest { object: Some(object(yaml)), ..Default::default() };
        v1::TxnOperation { operation: Some(Inner::Create(request)) }
    };
    Write::Txn(v1::TxnRequest {
        success: manifests.iter().map(create).collect(),
        ..Default::default()
    })
}

/// Requires a value that is owned and `Send`, as an asynchronous step does.
fn through_another_thread<T: Send + 'static>(value: T) -> T {
    std::thread::scope(|scope| scope.spawn(|| value).join().unwrap())
}

#[test]
fn a_write_that_waits_between_phases_is_admitted_again_if_the_state_has_changed() {
    let key = Key::new(Kind::Pod, "default", "theirs");
    let label = |value: &str| {
        patch_request(&key, &format!(r#"{{"metadata":{{"labels":{{"a":"{value}"}}}}}}"#))
    };
    let role =
        "kind: ClusterRole\nmetadata: {name: new}\nrules: [{verbs: [get], resources: [pods]}]";
    for (write, concurrent, is_outdated) in [
        (label("first"), create_request(MAP), false),
        (label("first"), label("second"), true),
        (create_request(MAP), create_request(role), true),
        (transaction(&[MAP]), create_request(role), true),
    ] {
        let view = registry(CLUSTER);
        let inputs = leader_inputs();
        let mutated = through_another_thread(mutate(&view, &admin(), write, inputs).unwrap());
        let mut state =
            commit(&view, admit(&view, &admin(), concurrent, inputs).unwrap()).to_state();
        let validated = through_another_thread(mutated.validate(&admin(), inputs).unwrap());
        let operations = vec![validated.finalize(&admin(), inputs).unwrap()];
        let command =
            Command { format: ApplyVersion::NEWEST.number(), proposed_at_ms: 5_000, operations };
        let outcomes = apply(&mut state, Position { term: 1, index: 5_000 }, &command).outcomes;
        match &outcomes[0] {
            Outcome::Readmit if is_outdated => {}
            Outcome::Written { .. } if !is_outdated => {}
            other => panic!("{other:?} for {command:?}"),
        }
    }
}

#[test]
fn mutation_authorizes_and_validation_reports_the_problems_of_both_phases() {
    let view = registry(CLUSTER);
    let write = transaction(&[MAP, "kind: Pod\nmetadata: {name: web, resourceVersion: '1'}"]);
    let nobody = identity(Role::User, "nobody", &[]);
    check_forbidden(
        mutate(&view, &nobody, write.clone(), leader_inputs()).map(drop),
        "may not create",
    );
    let mutated = mutate(&view, &admin(), write, leader_inputs()).unwrap();
    let result = mutated.validate(&admin(), leader_inputs()).map(|_| Operation::default());
    assert_eq!(invalid_fields(result), ["success[1].metadata.resourceVersion", "success[1].spec"]);
}

#[test]
fn each_operation_of_a_transaction_keeps_its_own_warnings_and_grant() {
    let aliased = pod("sandboxClass: firecracker, containers: [{image: alpine}]");
    let write = transaction(&[&aliased, MAP]);
    let operation = admit(&registry(CLUSTER), &admin(), write, leader_inputs()).unwrap();
    let Some(Proposed::Txn(txn)) = &operation.action else { panic!("{operation:?}") };
    assert!(warnings(&txn.success[0])[0].contains("firecracker"));
    assert_eq!(warnings(&txn.success[1]), [""; 0]);
    assert!(
        txn.success.iter().all(|inner| !inner.admitted.as_ref().unwrap().allowed_by.is_empty())
    );
}
