//! Tests that a pod's author needs permission for the Secrets, ConfigMaps and service account that
//! the pod references. Apply checks this at the write's position in the log, regardless of
//! admission.

use boss_proto::raft::v1::Txn;

use super::*;

fn ann() -> Caller {
    caller("user:ann", "ann", &["devs"])
}

fn rule(verbs: &[&str], resource: &str, names: &[&str]) -> v1::PolicyRule {
    let strings = |values: &[&str]| values.iter().map(|value| (*value).to_owned()).collect();
    v1::PolicyRule {
        verbs: strings(verbs),
        resources: strings(&[resource]),
        resource_names: strings(names),
        ..v1::PolicyRule::default()
    }
}

/// A pod that references one key of Secret `s` and all of ConfigMap `m`.
fn pod_with_references(name: &str) -> v1::Object {
    let mut object = pod(name);
    let Some(v1::object::Body::Pod(pod)) = &mut object.body else {
        unreachable!("the object must be a pod")
    };
    let container = &mut pod.spec.as_mut().unwrap().containers[0];
    let reference = v1::KeyReference { name: "s".into(), key: "k".into(), optional: true };
    let value_from = Some(v1::EnvVarSource {
        secret_key_ref: Some(reference),
        config_map_key_ref: None,
        ..Default::default()
    });
    container.env = vec![v1::EnvVar { name: "S".into(), value_from, ..v1::EnvVar::default() }];
    let config_map = v1::ObjectNameReference { name: "m".into(), optional: true };
    container.env_from = vec![v1::EnvFromSource {
        config_map_ref: Some(config_map),
        ..v1::EnvFromSource::default()
    }];
    object
}

/// A cluster in which the user ann may manage pods, and also has the given rules.
fn cluster(rules: Vec<v1::PolicyRule>) -> Cluster {
    let mut cluster = Cluster::new();
    let rules = [vec![rule(&["create", "update", "get", "delete"], "pods", &[])], rules].concat();
    let role = v1::Role { metadata: meta("default", "runner"), rules, ..v1::Role::default() };
    cluster.must_write(servers(), create(role.into_object()));
    let subjects =
        vec![v1::Subject { kind: "User".into(), name: "ann".into(), ..v1::Subject::default() }];
    let role_ref =
        Some(v1::RoleRef { kind: "Role".into(), name: "runner".into(), ..Default::default() });
    let metadata = meta("default", "runner");
    let binding = v1::RoleBinding { metadata, role_ref, subjects, ..Default::default() };
    cluster.must_write(servers(), create(binding.into_object()));
    cluster
}

fn read_rules() -> Vec<v1::PolicyRule> {
    vec![rule(&["get"], "secrets", &["s"]), rule(&["get"], "configmaps", &["m"])]
}

#[track_caller]
fn assert_forbidden(outcome: Outcome, expected: &str) {
    match rejection(outcome) {
        Rejection::Forbidden { reason } => {
            assert!(reason.contains(expected), "{reason:?} lacks {expected:?}")
        }
        other => panic!("expected a rejection, got {other:?}"),
    }
}

#[test]
fn a_user_who_may_read_the_references_may_create_the_pod() {
    cluster(read_rules()).must_write(ann(), create(pod_with_references("a")));
}

#[test]
fn a_user_who_may_not_read_a_reference_may_not_create_the_pod() {
    assert_forbidden(
        cluster(read_rules()[1..].to_vec()).submit(ann(), create(pod_with_references("a"))),
        "secrets \"s\"",
    );
    assert_forbidden(
        cluster(read_rules()[..1].to_vec()).submit(ann(), create(pod_with_references("a"))),
        "configmaps \"m\"",
    );
    let other = vec![
        rule(&["get"], "secrets", &["t"]),
        rule(&["list", "watch"], "secrets", &[]),
        read_rules().remove(1),
    ];
    assert_forbidden(
        cluster(other).submit(ann(), create(pod_with_references("a"))),
        "secrets \"s\"",
    );
    cluster(Vec::new()).must_write(ann(), create(pod("a")));
}

#[test]
fn using_a_service_account_requires_permission_to_create_its_tokens() {
    let pod_with_account = || {
        let mut object = pod("a");
        let Some(v1::object::Body::Pod(pod)) = &mut object.body else {
            unreachable!("the object must be a pod")
        };
        pod.spec.as_mut().unwrap().service_account_name = "robot".into();
        object
    };
    cluster(vec![rule(&["create"], "serviceaccounts/token", &["robot"])])
        .must_write(ann(), create(pod_with_account()));
    let others = vec![
        rule(&["create"], "serviceaccounts/token", &["other"]),
        rule(&["get", "create", "update"], "serviceaccounts", &[]),
        rule(&["get"], "serviceaccounts/token", &[]),
    ];
    assert_forbidden(
        cluster(others).submit(ann(), create(pod_with_account())),
        "serviceaccounts/token \"robot\"",
    );
}

#[test]
fn a_permission_revoked_before_the_write_does_not_count() {
    let mut cluster = cluster(read_rules());
    let late = cluster.admit(ann(), create(pod_with_references("a")));
    let key = Key::new(Kind::Role, "default", "runner");
    let mut role = v1::Role::from_object(&cluster.state.get(&key).unwrap().object).unwrap().clone();
    role.rules.retain(|rule| rule.resources != ["secrets"]);
    cluster.must_write(servers(), update(role.into_object()));
    assert_forbidden(cluster.apply(late), "secrets \"s\"");
}

#[test]
fn changing_the_spec_requires_permission_to_read_the_references() {
    let mut cluster = cluster(Vec::new());
    let stored = cluster.must_write(admin(), create(pod_with_references("a")));
    let changed = edited(&stored, |pod| {
        pod.spec.as_mut().unwrap().containers[0].command = vec!["env".into()]
    });
    assert_forbidden(cluster.submit(ann(), update(changed)), "the pod is given");
    let labelled = edited(&stored, |pod| {
        pod.metadata.as_mut().unwrap().labels.insert("a".into(), "b".into());
    });
    cluster.must_write(ann(), update(labelled));
    let plain = cluster.must_write(ann(), create(pod("b")));
    let Some(v1::object::Body::Pod(referencing)) = pod_with_references("b").body else {
        unreachable!("the object must be a pod")
    };
    let with_references = edited(&plain, |pod| pod.spec = referencing.spec);
    assert_forbidden(cluster.submit(ann(), update(with_references)), "the pod is given");
}

#[test]
fn references_are_authorized_in_both_branches_of_a_transaction() {
    let mut cluster = cluster(Vec::new());
    for succeeds in [true, false] {
        let inner =
            Operation { caller: None, ..cluster.admit(ann(), create(pod_with_references("a"))) };
        let (success, failure) =
            if succeeds { (vec![inner], vec![]) } else { (vec![], vec![inner]) };
        let txn = Action::Txn(Txn { success, failure, ..Txn::default() });
        assert_forbidden(cluster.submit(ann(), txn), "the pod is given");
    }
}
