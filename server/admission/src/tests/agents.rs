//! Tests of node agent restrictions. An agent may write its node, its pods' status and events,
//! delete its terminated pods, and read only the objects that its pods reference.

use boss_server_access::auth::node_authorizer::{
    ObjectAccess, check_audience, check_get, check_token,
};

use super::*;

#[test]
fn an_agent_creates_only_its_own_node_without_restricted_fields() {
    let node = |text: &str| format!("kind: Node\nmetadata: {{{text}}}");
    try_create(&agent(), &node("name: n1, labels: {zone: a}")).unwrap();
    check_forbidden(try_create(&agent(), &node("name: n2")), "write node n2");
    check_forbidden(
        try_create(&agent(), &node("name: n1, labels: {boss.dev/x: y}")),
        "labels under boss.dev/",
    );
    check_forbidden(
        try_create(&agent(), &node("name: n1, finalizers: [a]")),
        "owners or finalizers",
    );
    let tainted =
        "kind: Node\nmetadata: {name: n1}\nspec: {taints: [{key: a, effect: NoSchedule}]}";
    check_forbidden(try_create(&agent(), tainted), "taints");
    check_forbidden(try_create(&agent(), &pod("containers: [{command: [x]}]")), "create pods");
}

#[test]
fn an_agent_writes_events_only_about_its_node_and_pods_with_its_own_source() {
    let event = |metadata: &str, involved: &str, source: &str| {
        format!(
            "kind: Event\nmetadata: {{name: e, namespace: default{metadata}}}\ninvolvedObject: {{{involved}}}\n\
             reason: X\ntype: Normal\nsource: {source}"
        )
    };
    let pod = |name: &str| format!("kind: Pod, namespace: default, name: {name}");
    let create_event = |involved: &str| try_create(&agent(), &event("", involved, "agent/n1"));
    create_event(&pod("mine")).unwrap();
    create_event(&pod("gone")).unwrap();
    create_event("kind: Node, name: n1").unwrap();
    check_forbidden(create_event(&pod("theirs")), "not bound to it");
    check_forbidden(create_event("kind: Node, name: n2"), "write node n2");
    check_forbidden(
        create_event("kind: Secret, namespace: default, name: s"),
        "events about Secret default/s",
    );
    check_forbidden(
        create_event("kind: Pod, namespace: other, name: mine"),
        "events about Pod other/mine",
    );
    check_forbidden(try_create(&agent(), &event("", &pod("mine"), "scheduler")), "only as");
    let with_finalizer = event(", finalizers: [a.b/c]", &pod("mine"), "agent/n1");
    check_forbidden(try_create(&agent(), &with_finalizer), "owners or finalizers");
}

#[test]
fn an_agent_cannot_change_the_restricted_fields_of_its_node() {
    let node = |text: &str| format!("kind: Node\nmetadata: {{name: n1, {text}}}");
    try_update(&agent(), &node("labels: {boss.dev/pool: a, zone: b}")).unwrap();
    check_forbidden(
        try_update(&agent(), &node("labels: {boss.dev/pool: b}")),
        "labels under boss.dev/",
    );
    check_forbidden(try_update(&agent(), &node("labels: {zone: b}")), "labels under boss.dev/");
    let owned = "labels: {boss.dev/pool: a}, ownerReferences: [{kind: Pod, name: x, uid: y}]";
    check_forbidden(try_update(&agent(), &node(owned)), "owners");
    let cordoned =
        "kind: Node\nmetadata: {name: n1, labels: {boss.dev/pool: a}}\nspec: {unschedulable: true}";
    check_forbidden(try_update(&agent(), cordoned), "schedulability");
    check_forbidden(
        try_update(&agent(), "kind: Namespace\nmetadata: {name: default}"),
        "update namespaces",
    );
}

#[test]
fn an_agent_updates_only_the_status_of_its_own_node_and_pods() {
    let pod_status =
        |name: &str| format!("kind: Pod\nmetadata: {{name: {name}}}\nstatus: {{phase: Running}}");
    try_update_status(&agent(), &pod_status("mine")).unwrap();
    check_forbidden(try_update_status(&agent(), &pod_status("theirs")), "not bound to it");
    try_update_status(&agent(), "kind: Node\nmetadata: {name: n1}\nstatus: {}").unwrap();
    check_forbidden(
        try_update_status(&agent(), "kind: Namespace\nmetadata: {name: default}\nstatus: {}"),
        "namespaces",
    );
}

#[test]
fn only_the_agent_can_prove_that_a_sandbox_is_absent() {
    try_delete(&agent(), "Pod", "default", "mine", true).unwrap();
    check_forbidden(try_delete(&agent(), "Pod", "default", "theirs", true), "not bound to it");
    check_forbidden(try_delete(&agent(), "Pod", "default", "mine", false), "absence");
    check_forbidden(try_delete(&agent(), "Node", "", "n1", false), "delete nodes");
    check_forbidden(try_delete(&admin(), "Pod", "default", "mine", true), "only the agent");
    // The pod is already deleted: apply returns the recorded result of the request.
    try_delete(&agent(), "Pod", "default", "gone", true).unwrap();
}

#[test]
fn an_agent_cannot_run_transactions() {
    let key = |kind: &str, name: &str| v1::ObjectKey {
        kind: kind.into(),
        namespace: "default".into(),
        name: name.into(),
    };
    let get = |key| {
        v1::txn_operation::Operation::Get(v1::GetRequest { key: Some(key), ..Default::default() })
    };
    let exists =
        |key| v1::Compare { key: Some(key), condition: Some(v1::compare::Condition::Exists(true)) };
    let txn_operation = |operation| v1::TxnOperation { operation: Some(operation) };
    for key in [key("Pod", "theirs"), key("Pod", "mine"), key("Secret", "s"), key("ConfigMap", "c")]
    {
        for request in [
            v1::TxnRequest { success: vec![txn_operation(get(key.clone()))], ..Default::default() },
            v1::TxnRequest { failure: vec![txn_operation(get(key.clone()))], ..Default::default() },
            v1::TxnRequest { compare: vec![exists(key.clone())], ..Default::default() },
        ] {
            check_forbidden(
                admit(&registry(CLUSTER), &agent(), Write::Txn(request), leader_inputs()),
                "may not run transactions",
            );
        }
    }
}

#[test]
fn an_agent_cannot_delete_a_collection_even_if_it_is_empty() {
    for name in ["theirs", "mine", "absent"] {
        let request = v1::DeleteCollectionRequest {
            kind: "Pod".into(),
            namespace: "default".into(),
            field_selector: format!("metadata.name={name}"),
            dry_run: true,
            ..Default::default()
        };
        let collected = collect(&registry(CLUSTER), &agent(), &request, leader_inputs());
        check_forbidden(collected.map(|page| page.operations.len()), "may not delete collections");
    }
}

/// Pods that reference Secrets and ConfigMaps: one on n1, one on n2, and one unbound.
const REFERENCING_PODS: &str = r#"
---
kind: Namespace
metadata: {name: other}
---
kind: Node
metadata: {name: n2}
status:
  conditions: [{type: Ready, status: "True"}]
  allocatable: {cpu: "4", memory: 4Gi}
  runtimeCapabilities:
    providers:
      - {name: process, classes: [process], healthy: true, isolationLevels: [sharedHost], networkModes: [host],
         artifactTypes: [Executable]}
---
kind: Pod
metadata: {name: here, namespace: default}
spec: {nodeName: n1, serviceAccountName: robot, sandboxClass: process, containers: [{name: main, command: [a], envFrom: [{secretRef: {name: s}}],
       env: [{name: A, valueFrom: {configMapKeyRef: {name: m, key: k}}}]}]}
---
kind: Pod
metadata: {name: there, namespace: default}
spec: {nodeName: n2, sandboxClass: process, containers: [{name: main, command: [a], envFrom: [{secretRef: {name: t}}]}]}
---
kind: Pod
metadata: {name: nowhere, namespace: default}
spec: {sandboxClass: process, containers: [{name: main, command: [a], envFrom: [{secretRef: {name: u}}]}]}
"#;

#[test]
fn an_agent_reads_only_what_its_own_pods_reference() {
    let view = registry(&format!("{}{REFERENCING_PODS}", CLUSTER.trim_end()));
    let other = identity(Role::Node("n2".into()), "system:node:n2", &[NODES_GROUP]);
    let can_read = |caller: &Identity, kind, namespace: &str, name: &str, is_past| {
        let key = Key::new(kind, namespace, name);
        check_get(caller, ObjectAccess { view: &view, key: &key, record: None, is_past }).is_ok()
    };
    for (kind, namespace, name, [first, second]) in [
        (Kind::Secret, "default", "s", [true, false]),
        (Kind::ConfigMap, "default", "m", [true, false]),
        (Kind::Secret, "default", "t", [false, true]),
        (Kind::Secret, "default", "u", [false, false]),
        // The same names in another namespace, or of another kind.
        (Kind::Secret, "other", "s", [false, false]),
        (Kind::Secret, "default", "m", [false, false]),
        (Kind::ConfigMap, "default", "s", [false, false]),
        (Kind::ServiceAccount, "default", "s", [false, false]),
    ] {
        let allowed = [
            can_read(&agent(), kind, namespace, name, false),
            can_read(&other, kind, namespace, name, false),
        ];
        assert_eq!(allowed, [first, second], "{kind} {namespace}/{name}");
    }
    assert!(
        !can_read(&agent(), Kind::Secret, "default", "s", true),
        "an agent may not read past versions"
    );
    assert!(
        can_read(&admin(), Kind::Secret, "default", "t", true),
        "other callers are checked only against their roles"
    );
}

#[test]
fn an_agent_gets_only_tokens_bound_to_its_own_pods_and_their_service_accounts() {
    let view = registry(&format!("{}{REFERENCING_PODS}", CLUSTER.trim_end()));
    let other = identity(Role::Node("n2".into()), "system:node:n2", &[NODES_GROUP]);
    let uid_of = |name: &str| {
        view.get(&Key::new(Kind::Pod, "default", name)).unwrap().metadata().uid.clone()
    };
    let here_uid = &*uid_of("here");
    let mine_uid = &*uid_of("mine");
    let may_request = |caller: &Identity, [namespace, name, pod_name, pod_uid]: [&str; 4]| {
        let [namespace, name, pod_name, pod_uid] =
            [namespace, name, pod_name, pod_uid].map(str::to_owned);
        check_token(caller, &view, &v1::TokenServiceAccount { namespace, name, pod_name, pod_uid })
            .is_ok()
    };
    let valid = ["default", "robot", "here", here_uid];
    assert!(
        may_request(&agent(), valid) && !may_request(&other, valid) && may_request(&admin(), valid)
    );
    for invalid in [
        ["default", "robot", "", ""],
        ["default", "robot", "here", ""],
        ["default", "robot", "here", mine_uid],
        ["default", "robot", "mine", mine_uid],
        ["default", "other", "here", here_uid],
        ["other", "robot", "here", here_uid],
    ] {
        assert!(!may_request(&agent(), invalid), "{invalid:?}");
    }
}

#[test]
fn an_agent_gets_tokens_for_other_audiences_only_if_a_volume_requests_them() {
    let extra_pods = r#"
---
kind: Pod
metadata: {name: asking, namespace: default}
spec: {nodeName: n1, serviceAccountName: robot, automountServiceAccountToken: false, sandboxClass: process,
       volumes: [{name: v, projected: {sources: [{serviceAccountToken: {path: t, audience: vault}}]}}],
       containers: [{name: main, command: [a]}]}
---
kind: Pod
metadata: {name: silent, namespace: default}
spec: {nodeName: n1, serviceAccountName: robot, automountServiceAccountToken: false, sandboxClass: process,
       containers: [{name: main, command: [a]}]}
"#;
    let with_feature = "artifactTypes: [Executable], features: [volumes.projected]";
    let cluster = CLUSTER.replacen("artifactTypes: [Executable]", with_feature, 1);
    let view = registry(&format!("{}{extra_pods}", cluster.trim_end()));
    let account = |pod: &str| v1::TokenServiceAccount {
        namespace: "default".into(),
        name: "robot".into(),
        pod_name: pod.into(),
        pod_uid: view.get(&Key::new(Kind::Pod, "default", pod)).unwrap().metadata().uid.clone(),
    };
    let may_request = |pod: &str, audience: &str| {
        check_audience(&agent(), &view, &account(pod), audience).is_ok()
    };
    assert!(
        may_request("asking", "vault")
            && !may_request("asking", "bank")
            && !may_request("silent", "vault")
    );
    let gets_token = |pod: &str| check_token(&agent(), &view, &account(pod)).is_ok();
    assert!(gets_token("asking") && !gets_token("silent"), "a pod that disables tokens gets none");
}
