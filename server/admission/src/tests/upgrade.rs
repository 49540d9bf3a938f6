//! Tests that nothing is stored that an older server in the cluster would drop.

use super::*;

const OLDER: ApplyVersion = ApplyVersion::from_number(ApplyVersion::WITH_CONTAINERS.number() - 1);

fn attempt(version: ApplyVersion, caller: &Identity, write: Write) -> Result<Operation, Refusal> {
    admit(&registry_at_version(version, CLUSTER), caller, write, leader_inputs())
}

fn update(yaml: &str) -> v1::UpdateRequest {
    v1::UpdateRequest { object: Some(object(yaml)), ..Default::default() }
}

#[test]
fn no_kind_of_write_stores_a_field_that_an_older_server_would_drop() {
    let spec = "spec: {sandboxClass: process, terminationGracePeriodSeconds: 3, containers: [{command: [a]}], hostname: b}";
    let yaml = |name: &str| format!("kind: Pod\nmetadata: {{name: {name}}}\n{spec}");
    let create = v1::CreateRequest { object: Some(object(&yaml("new"))), ..Default::default() };
    let manifest = |name: &str| {
        let object = manifest::to_value(&object(&yaml(name)));
        v1::ApplyRequest {
            manifest: object.to_string().into(),
            field_manager: "me".into(),
            ..Default::default()
        }
    };
    let key = Some(v1::ObjectKey {
        kind: "Pod".into(),
        namespace: "default".into(),
        name: "theirs".into(),
    });
    let patch = |text: &'static str, status| {
        let merge_patch = text.into();
        Write::Patch(v1::PatchRequest {
            key: key.clone(),
            merge_patch,
            status,
            ..Default::default()
        })
    };
    let txn = |operation| {
        let operation = v1::TxnOperation { operation: Some(operation) };
        Write::Txn(v1::TxnRequest { success: vec![operation], ..Default::default() })
    };
    let status =
        "kind: Pod\nmetadata: {name: theirs}\nstatus: {containerStatuses: [{name: a, imageID: b}]}";
    let writes = [
        ("spec.hostname", Write::Create(create.clone())),
        ("spec.hostname", Write::Update(update(&yaml("theirs")))),
        ("spec.hostname", Write::Apply(manifest("new"))),
        ("spec.hostname", Write::Apply(manifest("theirs"))),
        ("spec.hostname", patch(r#"{"spec":{"hostname":"b"}}"#, false)),
        ("spec.hostname", txn(v1::txn_operation::Operation::Create(create))),
        (
            "status.containerStatuses[0].imageID",
            patch(r#"{"status":{"containerStatuses":[{"name":"a","imageID":"b"}]}}"#, true),
        ),
        ("status.containerStatuses[0].imageID", Write::UpdateStatus(update(status))),
    ];
    for (field, write) in writes {
        let refused = Refusal::NotYetSupported { feature: field.to_owned() };
        assert_eq!(attempt(OLDER, &admin(), write.clone()), Err(refused.clone()), "{write:?}");
        let later = attempt(ApplyVersion::WITH_CONTAINERS, &admin(), write.clone());
        assert_ne!(later, Err(refused), "{write:?}");
    }
}

#[test]
fn fields_that_older_servers_support_are_still_stored() {
    let plain = pod("containers: [{command: [a]}]");
    let write = |yaml: &str| {
        Write::Create(v1::CreateRequest { object: Some(object(yaml)), ..Default::default() })
    };
    attempt(OLDER, &admin(), write(&plain)).unwrap();
    let kind = "kind: Deployment\nmetadata: {name: web}";
    let refused = attempt(OLDER, &admin(), write(kind)).unwrap_err();
    assert_eq!(refused.to_string(), "not all servers support kind Deployment yet");
}

/// An agent cannot know the servers' versions, and must keep reporting.
#[test]
fn the_status_of_a_newer_agent_is_stored_without_unsupported_fields() {
    let node =
        "kind: Node\nmetadata: {name: n1}\nstatus: {addresses: [10.0.0.1], images: [{digest: a}]}";
    let images = |version| {
        let operation = attempt(version, &agent(), Write::UpdateStatus(update(node))).unwrap();
        let Some(Proposed::UpdateStatus(log::UpdateStatus { object })) = operation.action else {
            panic!("expected a status update")
        };
        let status = v1::Node::try_from_object(object.unwrap()).unwrap().status.unwrap();
        assert_eq!(status.addresses, ["10.0.0.1"]);
        status.images.len()
    };
    assert_eq!(images(OLDER), 0);
    assert_eq!(images(ApplyVersion::WITH_CONTAINERS), 1);
}

#[test]
fn a_server_forwards_nothing_that_an_older_leader_would_drop() {
    let object =
        object("kind: Pod\nmetadata: {name: a}\nspec: {hostname: b, containers: [{command: [a]}]}");
    let create = v1::CreateRequest { object: Some(object), ..Default::default() };
    let operation = v1::txn_operation::Operation::Create(create.clone());
    let operation = v1::TxnOperation { operation: Some(operation) };
    let txn = v1::TxnRequest { failure: vec![operation], ..Default::default() };
    let refused = Err(Refusal::NotYetSupported { feature: "spec.hostname".to_owned() });
    for write in [Write::Create(create), Write::Txn(txn)] {
        let check = |version| crate::upgrade::check_before_forwarding(version, &admin(), &write);
        assert_eq!(check(OLDER), refused);
        assert_eq!(check(ApplyVersion::WITH_CONTAINERS), Ok(()));
    }
}

#[test]
fn a_misspelled_value_is_invalid_and_does_not_wait_for_an_upgrade() {
    let object = Some(object(&pod("runState: Paused, containers: [{command: [a]}]")));
    let write = Write::Create(v1::CreateRequest { object, ..Default::default() });
    let refused = attempt(ApplyVersion::WITH_DISRUPTION_BUDGETS, &admin(), write);
    assert!(matches!(refused, Err(Refusal::Invalid(_))), "{refused:?}");
}

#[test]
fn a_bound_pod_gets_only_a_run_state_that_its_provider_has() {
    let stop = |cluster: &str, name: &str| {
        let key = Some(Key::new(Kind::Pod, "default", name).to_proto());
        let merge_patch = r#"{"spec":{"runState":"Stopped"}}"#.into();
        let write = Write::Patch(v1::PatchRequest { key, merge_patch, ..Default::default() });
        admit(&registry(cluster), &admin(), write, leader_inputs()).map(drop)
    };
    // Fill in the defaults as admission would, because nothing else may change in a bound pod.
    let mut bound = object(
        "kind: Pod\nmetadata: {name: bound, namespace: default}\n\
         spec: {nodeName: n1, sandboxClass: process, containers: [{command: [a]}]}",
    );
    boss_proto::defaults::fill(&mut bound);
    let bound = manifest::to_yaml(&bound).replace("apiVersion: boss.dev/v1\n", "");
    let cluster = format!("{CLUSTER}---\n{bound}");
    let refused = stop(&cluster, "bound").unwrap_err().to_string();
    assert!(
        refused.contains("provider process of the pod's node lacks the feature stop"),
        "{refused}"
    );
    assert_eq!(stop(CLUSTER, "theirs"), Ok(()), "the scheduler will find it a provider");
    let upgraded = cluster.replace("healthy: true,", "healthy: true, features: [stop],");
    assert_eq!(stop(&upgraded, "bound"), Ok(()));
}
