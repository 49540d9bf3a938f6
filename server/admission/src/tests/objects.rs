//! Tests that apply to objects of any kind: metadata, envelopes, sizes, and what admission records
//! in the operation.

use boss_proto::limits::{
    CONFIG_KEY_LEN_MAX, LEASE_HOLDER_BYTES_MAX, LEASE_SECONDS_MAX, LEASE_SECONDS_MIN,
    OBJECT_BYTES_MAX,
};

use super::*;

#[test]
fn every_invalid_metadata_field_is_reported() {
    let with_metadata =
        |metadata: &str| format!("kind: ServiceAccount\nmetadata: {{name: a, {metadata}}}");
    check_invalid(&with_metadata("resourceVersion: 7"), "metadata.resourceVersion");
    check_invalid(&with_metadata("labels: {'a b': c}"), "metadata.labels[\"a b\"]");
    check_invalid(&with_metadata("labels: {a: '-'}"), "metadata.labels[\"a\"]");
    check_invalid(&with_metadata("annotations: {'/': c}"), "metadata.annotations[\"/\"]");
    check_invalid(&with_metadata("finalizers: ['a b']"), "metadata.finalizers[0]");
    check_invalid(&with_metadata("finalizers: [a, a]"), "metadata.finalizers[1]");
    check_invalid(
        &with_metadata("ownerReferences: [{kind: Ghost, name: x, uid: y}]"),
        "metadata.ownerReferences[0].kind",
    );
    check_invalid(
        &with_metadata("ownerReferences: [{kind: Pod, name: x}]"),
        "metadata.ownerReferences[0].uid",
    );
    check_invalid("kind: Namespace\nmetadata: {namespace: x, name: a}", "metadata.namespace");
    let many: Vec<String> = (0..65).map(|index| format!("l{index}: x")).collect();
    check_invalid(&with_metadata(&format!("labels: {{{}}}", many.join(", "))), "metadata.labels");
}

#[test]
fn every_invalid_field_of_the_other_kinds_is_reported() {
    let role = |rules: &str| format!("kind: Role\nmetadata: {{name: r}}\nrules: [{rules}]");
    check_invalid(&role("{resources: [pods]}"), "rules[0].verbs");
    check_invalid(&role("{verbs: [get]}"), "rules[0].resources");
    check_invalid(&role("{verbs: [Get], resources: [pods]}"), "rules[0].verbs[0]");
    check_invalid(&role("{verbs: [get], resources: [pod]}"), "rules[0].resources[0]");
    check_invalid(
        &role("{verbs: [get], nonResourcePaths: [/metrics]}"),
        "rules[0].nonResourcePaths",
    );
    check_invalid(
        &role("{verbs: [get], resources: [pods], resourceNames: [a, '']}"),
        "rules[0].resourceNames[1]",
    );
    let paths = |paths: &str| {
        format!(
            "kind: ClusterRole\nmetadata: {{name: r}}\nrules: [{{verbs: [get], nonResourcePaths: [{paths}]}}]"
        )
    };
    check_invalid(&paths("metrics"), "rules[0].nonResourcePaths[0]");
    check_invalid(&paths("/a/*, '/a**'"), "rules[0].nonResourcePaths[1]");
    let binding = |text: &str| format!("kind: ClusterRoleBinding\nmetadata: {{name: b}}\n{text}");
    check_invalid(&binding("subjects: []"), "roleRef");
    check_invalid(&binding("roleRef: {kind: Role, name: x}"), "roleRef.kind");
    let subject = |text: &str| {
        binding(&format!("roleRef: {{kind: ClusterRole, name: admin}}\nsubjects: [{{{text}}}]"))
    };
    check_invalid(&subject("kind: Robot, name: x"), "subjects[0].kind");
    check_invalid(&subject("kind: User"), "subjects[0].name");
    check_invalid(&subject("kind: ServiceAccount, name: x"), "subjects[0].namespace");
    check_invalid(
        "kind: Node\nmetadata: {name: n}\nspec: {taints: [{key: a, effect: Never}]}",
        "spec.taints[0].effect",
    );
    check_invalid("kind: Event\nmetadata: {name: e}\nreason: X\ntype: Normal", "involvedObject");
    let event = "kind: Event\nmetadata: {name: e}\ninvolvedObject: {kind: Pod, name: p}";
    check_invalid(&format!("{event}\nreason: {}\ntype: Normal", "x".repeat(129)), "reason");
    check_invalid(&format!("{event}\nreason: X\ntype: Loud"), "type");
}

#[test]
fn a_transaction_branch_cannot_create_in_a_namespace_that_it_deletes() {
    let view = registry(&format!("{CLUSTER}---\nkind: Namespace\nmetadata: {{name: empty}}\n"));
    let txn_operation = |operation| v1::TxnOperation { operation: Some(operation) };
    let create = |namespace: &str| {
        let object = Some(object(&format!(
            "kind: ServiceAccount\nmetadata: {{name: a, namespace: {namespace}}}"
        )));
        txn_operation(v1::txn_operation::Operation::Create(v1::CreateRequest {
            object,
            ..Default::default()
        }))
    };
    let key =
        v1::ObjectKey { kind: "Namespace".into(), name: "empty".into(), ..Default::default() };
    let delete = txn_operation(v1::txn_operation::Operation::Delete(v1::DeleteRequest {
        key: Some(key),
        ..Default::default()
    }));
    let attempt = |success: &[v1::TxnOperation], failure: &[v1::TxnOperation]| {
        let request = v1::TxnRequest {
            success: success.to_vec(),
            failure: failure.to_vec(),
            ..Default::default()
        };
        admit(&view, &admin(), Write::Txn(request), leader_inputs())
    };
    let orphan = [create("empty"), delete.clone()];
    for (refused, field) in [
        (attempt(&orphan, &[]), "success[0].metadata.namespace"),
        (attempt(&[], &orphan), "failure[0].metadata.namespace"),
    ] {
        match refused {
            Err(Refusal::Invalid(problems)) => assert_eq!(problems[0].field, field),
            other => panic!("{field}: {other:?}"),
        }
    }
    attempt(&[delete.clone(), create("default")], &[]).expect("the object is in another namespace");
    attempt(&[delete], &[create("empty")]).expect("only one branch runs");
}

#[test]
fn config_map_keys_are_unique_file_names() {
    let map = |text: &str| format!("kind: ConfigMap\nmetadata: {{name: m}}\n{text}");
    let longest = "k".repeat(CONFIG_KEY_LEN_MAX);
    try_create(
        &admin(),
        &map(&format!("data: {{a-b_c.D1: x, {longest}: y}}\nbinaryData: {{b: AAE=}}")),
    )
    .unwrap();
    check_invalid(&map("data: {'': x}"), r#"data[""]"#);
    check_invalid(&map("data: {..: x}"), r#"data[".."]"#);
    check_invalid(&map("data: {a/b: x}"), r#"data["a/b"]"#);
    check_invalid(&map("binaryData: {ä: AAE=}"), r#"binaryData["ä"]"#);
    check_invalid(&map(&format!("data: {{{longest}k: y}}")), &format!(r#"data["{longest}k"]"#));
    check_invalid(&map("data: {a: x}\nbinaryData: {a: AAE=}"), r#"binaryData["a"]"#);
}

#[test]
fn a_lease_has_a_holder_a_duration_and_a_renewal_time() {
    let lease = |spec: &str| format!("kind: Lease\nmetadata: {{name: l}}\nspec: {{{spec}}}");
    let longest = "h".repeat(LEASE_HOLDER_BYTES_MAX);
    for seconds in [LEASE_SECONDS_MIN, LEASE_SECONDS_MAX] {
        let object =
            try_create(&admin(), &lease(&format!("holder: {longest}, durationSeconds: {seconds}")))
                .unwrap();
        let renewed = manifest::to_value(&object)["spec"]["renewedAt"].clone();
        assert!(renewed.is_string(), "{renewed}");
    }
    check_invalid(&lease("durationSeconds: 10"), "spec.holder");
    check_invalid(&lease(&format!("holder: {longest}h, durationSeconds: 10")), "spec.holder");
    for seconds in [LEASE_SECONDS_MIN - 1, LEASE_SECONDS_MAX + 1] {
        check_invalid(
            &lease(&format!("holder: h, durationSeconds: {seconds}")),
            "spec.durationSeconds",
        );
    }
}

#[test]
fn all_invalid_fields_are_reported_at_once() {
    let Err(Refusal::Invalid(problems)) =
        try_create(&admin(), &pod("isolation: x, restartPolicy: y, containers: []"))
    else {
        panic!("expected invalid fields");
    };
    assert_eq!(problems.len(), 3, "{problems:?}");
}

#[test]
fn an_object_above_the_limit_is_refused() {
    let mut big = object(&container("name: main"));
    let Some(v1::object::Body::Pod(pod)) = big.body.as_mut() else { panic!("expected a pod") };
    pod.spec.as_mut().unwrap().containers[0]
        .args
        .push("x".repeat(OBJECT_BYTES_MAX + boss_proto::limits::ANNOTATIONS_BYTES_MAX));
    let write = Write::Create(v1::CreateRequest { object: Some(big), ..Default::default() });
    let result = admit(&registry(CLUSTER), &admin(), write, leader_inputs());
    assert!(matches!(result, Err(Refusal::TooLarge { .. })), "{result:?}");
}

#[test]
fn envelopes_that_are_empty_or_of_another_version_are_refused() {
    let view = registry(CLUSTER);
    let admit_object = |object| {
        let write = Write::Create(v1::CreateRequest { object, ..Default::default() });
        admit(&view, &admin(), write, leader_inputs())
    };
    assert!(matches!(admit_object(None), Err(Refusal::Invalid(_))));
    assert!(matches!(admit_object(Some(Object { body: None })), Err(Refusal::Invalid(_))));
    let no_metadata = v1::Pod::default().into_object();
    assert!(matches!(admit_object(Some(no_metadata)), Err(Refusal::Invalid(_))));
    let mut other = object("kind: Namespace\nmetadata: {name: x}");
    if let Some(v1::object::Body::Namespace(namespace)) = other.body.as_mut() {
        namespace.api_version = "v2".into();
    }
    assert!(matches!(admit_object(Some(other)), Err(Refusal::Invalid(_))));
}

#[test]
fn a_request_id_has_sixteen_random_bytes() {
    let view = registry(CLUSTER);
    let create_with_nonce = |nonce: &'static [u8]| {
        let request_id =
            Some(RequestId { seen_revision: 0, nonce: bytes::Bytes::from_static(nonce) });
        let write = Write::Create(v1::CreateRequest {
            object: Some(object("kind: Namespace\nmetadata: {name: x}")),
            request_id,
            ..Default::default()
        });
        admit(&view, &admin(), write, leader_inputs())
    };
    assert!(create_with_nonce(b"0123456789abcdef").is_ok());
    assert!(matches!(create_with_nonce(b"short"), Err(Refusal::Invalid(_))));
}

#[test]
fn admission_records_the_revision_epoch_and_preconditions() {
    let view = registry(CLUSTER);
    let stored = view.get(&Key::new(Kind::Pod, "default", "theirs")).unwrap().revision;
    let operation = try_update(
        &admin(),
        "kind: Pod\nmetadata: {name: theirs, resourceVersion: 3, uid: u}\nspec: {containers: [{command: [sleep]}]}",
    )
    .unwrap();
    assert_eq!(operation.admitted_revision, stored.0);
    assert_eq!(operation.admission_epoch, view.admission_epoch("default"));
    assert_eq!(
        operation.preconditions,
        Some(Preconditions { resource_version: Some(3), uid: Some("u".into()) })
    );
    assert_eq!(operation.leader_term, None);
}

#[test]
fn a_status_update_is_validated() {
    let result =
        try_update_status(&admin(), "kind: Pod\nmetadata: {name: mine}\nstatus: {phase: Flying}");
    assert!(
        matches!(result, Err(Refusal::Invalid(problems)) if problems[0].field == "status.phase")
    );
    let duplicate_conditions = "kind: Node\nmetadata: {name: n1}\nstatus: {conditions: [{type: A, status: 'True'}, {type: A, status: Maybe}]}";
    let Err(Refusal::Invalid(problems)) = try_update_status(&admin(), duplicate_conditions) else {
        panic!("expected invalid fields")
    };
    assert_eq!(problems.len(), 2);
    let result = try_update_status(&admin(), "kind: Role\nmetadata: {name: r}");
    assert!(matches!(result, Err(Refusal::Invalid(_))));
}
