//! Tests how admission asks for webhook calls, and uses their responses when it runs again.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use super::*;

const MAP: &str = "kind: ConfigMap\nmetadata: {generateName: m-}";

fn configuration(phase: &str) -> String {
    format!(
        "kind: {phase}WebhookConfiguration
metadata: {{name: all}}
webhooks:
  - name: a.example.com
    clientConfig: {{url: 'https://127.0.0.1'}}
    sideEffects: None
    admissionReviewVersions: [v1]
    rules: [{{operations: ['*'], apiGroups: ['*'], apiVersions: ['*'], resources: ['*/*'], scope: '*'}}]
"
    )
}

fn cluster() -> View {
    registry(
        &[CLUSTER.to_owned(), configuration("Mutating"), configuration("Validating")].join("---\n"),
    )
}

/// Admits a write, and returns the number of calls in each round. The first round gets `patch`.
fn admit_with(write: &Write, patch: &Value) -> (Vec<usize>, Result<Operation, Refusal>) {
    let view = cluster();
    let mut calls = crate::webhooks::Calls::default();
    let mut rounds = Vec::new();
    let patch = BASE64_STANDARD.encode(patch.to_string());
    let mut response = json!({"allowed": true, "patchType": "JSONPatch", "patch": patch});
    loop {
        let inputs = LeaderInputs { uid: &Uid::random, ..leader_inputs() };
        let result = calls.replay(inputs, |inputs| admit(&view, &admin(), write.clone(), inputs));
        if !matches!(result, Err(Refusal::WebhookPending { .. })) {
            return (rounds, result);
        }
        let needed = calls.take_needed();
        rounds.push(needed.len());
        assert!(rounds.len() < 5, "admission is not deterministic");
        needed.into_keys().for_each(|id| calls.insert(id, Ok(response.clone().into())));
        response = json!({"allowed": true});
    }
}

#[test]
fn the_operations_of_a_transaction_are_reviewed_in_parallel() {
    let create = v1::CreateRequest { object: Some(object(MAP)), ..Default::default() };
    let inner = v1::TxnOperation { operation: Some(v1::txn_operation::Operation::Create(create)) };
    let write = Write::Txn(v1::TxnRequest { success: vec![inner; 3], ..Default::default() });
    let (rounds, result) =
        admit_with(&write, &json!([{"op": "add", "path": "/data", "value": {"k": "patched"}}]));
    assert_eq!(rounds, [3, 3]);
    assert_eq!(format!("{:?}", result.unwrap()).matches("patched").count(), 3);
}

#[test]
fn a_patch_cannot_move_an_object_or_choose_its_uid() {
    let set = |field: &str| {
        let patch = json!([{"op": "add", "path": format!("/metadata/{field}"), "value": "forged"}]);
        admit_with(&create_request(MAP), &patch).1
    };
    assert!(matches!(set("name"), Err(Refusal::WebhookFailed { .. })));
    assert!(matches!(set("namespace"), Err(Refusal::WebhookFailed { .. })));
    assert!(!format!("{:?}", set("uid").unwrap()).contains("forged"));
}

#[test]
fn without_responses_only_webhook_configurations_can_be_written() {
    let write = |write| admit(&cluster(), &admin(), write, leader_inputs());
    assert!(matches!(write(create_request(MAP)), Err(Refusal::WebhookPending { .. })));
    write(update_request(&configuration("Mutating"))).unwrap();
}

#[test]
fn a_caller_cannot_skip_a_webhook_by_naming_it_in_the_pod() {
    let pod = "kind: Pod
metadata: {name: p, namespace: default, annotations: {boss.dev/mutated-by: 'all/a.example.com,other/b'}}
spec: {sandboxClass: process, containers: [{command: [sleep, '1']}]}";
    let patch = json!([{"op": "add", "path": "/metadata/labels", "value": {"k": "patched"}}]);
    let admitted = format!("{:?}", admit_with(&create_request(pod), &patch).1.unwrap());
    assert!(admitted.contains("patched") && !admitted.contains("other/b"), "{admitted}");
}
