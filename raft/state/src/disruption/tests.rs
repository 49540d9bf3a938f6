//! Tests of evictions against disruption budgets, through apply.

use boss_proto::{
    manifest,
    raft::v1::{Delete, Operation, Txn, operation::Action},
};

use super::*;
use crate::{
    ApplyVersion, Outcome,
    testing::{
        Cluster, admin, bind, caller, create, delete, key, meta, node, pod, servers, update_status,
    },
};

/// A cluster with ReplicaSet `web`, which has `replicas` desired pods, and budget `web` with this
/// spec.
fn cluster(replicas: u32, spec: &str) -> Cluster {
    let mut cluster = Cluster::new();
    add(&mut cluster, "ReplicaSet", "web", "", &format!("replicas: {replicas}"));
    add(&mut cluster, "PodDisruptionBudget", "web", "", spec);
    cluster
}

fn add(cluster: &mut Cluster, kind: &str, name: &str, owner: &str, spec: &str) {
    let text =
        format!("apiVersion: boss.dev/v1\nkind: {kind}\nmetadata: {{name: x}}\nspec: {{{spec}}}");
    let mut object = manifest::from_yaml(&text).unwrap().remove(0);
    *object.metadata_mut().unwrap() = owned_metadata(name, owner);
    cluster.must_write(admin(), create(object));
}

/// `owner` is `KIND/NAME`, or empty.
fn owned_metadata(name: &str, owner: &str) -> v1::ObjectMeta {
    let reference = owner.split_once('/').map(|(kind, name)| v1::OwnerReference {
        kind: kind.to_owned(),
        name: name.to_owned(),
        uid: format!("uid-default-{name}"),
        controller: true,
        ..Default::default()
    });
    v1::ObjectMeta {
        owner_references: reference.into_iter().collect(),
        labels: [("app".to_owned(), "web".to_owned())].into(),
        ..meta("default", name).unwrap()
    }
}

fn run_pod(cluster: &mut Cluster, name: &str, owner: &str, ready: &str) {
    let mut object = pod(name);
    *object.metadata_mut().unwrap() = owned_metadata(name, owner);
    cluster.must_write(servers(), create(node(name)));
    cluster.must_write(admin(), create(object));
    let mut pod = cluster.must_write(servers(), bind(name, name)).pod().unwrap().clone();
    let status = pod.status.get_or_insert_default();
    status.phase = "Running".to_owned();
    let ready =
        v1::Condition { r#type: "Ready".into(), status: ready.into(), ..Default::default() };
    status.conditions.push(ready);
    cluster.must_write(servers(), update_status(pod.into_object()));
}

fn run_ready(cluster: &mut Cluster, names: &[&str]) {
    names.iter().for_each(|name| run_pod(cluster, name, "ReplicaSet/web", "True"));
}

fn eviction(name: &str) -> Action {
    Action::Delete(Delete { key: Some(key(name).to_proto()), evict: true, ..Delete::default() })
}

fn is_evicted(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Deleted { .. } => true,
        Outcome::Rejected(Rejection::DisruptionBudget { .. }) => false,
        other => panic!("{other:?}"),
    }
}

fn evict(cluster: &mut Cluster, name: &str) -> bool {
    is_evicted(&cluster.submit(admin(), eviction(name)))
}

#[test]
fn only_one_of_two_concurrent_evictions_takes_the_last_allowed_disruption() {
    let mut cluster = cluster(2, "minAvailable: '1', selector: {matchLabels: {app: web}}");
    run_ready(&mut cluster, &["a", "b"]);
    let evictions = ["a", "b"].map(|name| cluster.admit(admin(), eviction(name))).to_vec();
    let outcomes = cluster.apply_all(evictions).outcomes;
    assert_eq!(outcomes.iter().map(is_evicted).collect::<Vec<_>>(), [true, false]);
    let evicted = cluster.state.get(&key("a")).unwrap().pod().unwrap().status.clone().unwrap();
    assert!(evicted.conditions.iter().any(|condition| condition.r#type == "DisruptionTarget"));

    assert!(evict(&mut cluster, "a"), "a pod that is being deleted disrupts nothing more");
    run_ready(&mut cluster, &["c"]);
    assert!(evict(&mut cluster, "b"), "the replacement is ready");
    assert!(!evict(&mut cluster, "c"));
    assert!(
        is_evicted(&cluster.submit(admin(), delete(&key("c")))),
        "a plain delete ignores budgets"
    );
}

#[test]
fn percentages_apply_to_the_desired_replicas_and_round_up() {
    let pods = ["a", "b", "c", "d", "e"];
    for (replicas, limit, allowed) in [
        (5, "minAvailable: 50%", 2),
        (5, "maxUnavailable: 30%", 2),
        (5, "maxUnavailable: '0'", 0),
        (5, "minAvailable: 100%", 0),
        (5, "minAvailable: '0'", 5),
        (6, "maxUnavailable: '2'", 1),
        (9, "minAvailable: '4'", 1),
    ] {
        let mut cluster = cluster(replicas, &format!("{limit}, selector: {{}}"));
        run_ready(&mut cluster, &pods);
        let evicted = pods.into_iter().filter(|name| evict(&mut cluster, name)).count();
        assert_eq!(evicted, allowed, "{limit} of {replicas}");
    }
}

#[test]
fn a_budget_covers_only_the_pods_that_it_selects() {
    for selector in ["", "selector: {matchLabels: {app: db}}"] {
        let mut cluster = cluster(1, &format!("minAvailable: '1', {selector}"));
        run_ready(&mut cluster, &["a"]);
        assert!(evict(&mut cluster, "a"), "{selector}");
    }
}

#[test]
fn during_a_rollout_the_deployment_determines_the_expected_pods() {
    let mut cluster = cluster(0, "maxUnavailable: '1', selector: {}");
    add(&mut cluster, "Deployment", "shop", "", "replicas: 2");
    add(&mut cluster, "ReplicaSet", "old", "Deployment/shop", "replicas: 2");
    add(&mut cluster, "ReplicaSet", "new", "Deployment/shop", "replicas: 1");
    for (name, owner) in [("a", "old"), ("b", "old"), ("c", "new")] {
        run_pod(&mut cluster, name, &format!("ReplicaSet/{owner}"), "True");
    }
    assert_eq!(["a", "b", "c"].map(|name| evict(&mut cluster, name)), [true, true, false]);
}

#[test]
fn a_pod_that_is_not_ready_is_evicted_while_the_budget_is_met_or_if_the_policy_allows_it() {
    for (min, policy, expected) in [(1, "", true), (2, "", false), (2, "AlwaysAllow", true)] {
        let spec = format!(
            "minAvailable: '{min}', selector: {{}}, unhealthyPodEvictionPolicy: '{policy}'"
        );
        let mut cluster = cluster(2, &spec);
        run_ready(&mut cluster, &["a"]);
        run_pod(&mut cluster, "b", "ReplicaSet/web", "False");
        assert_eq!(evict(&mut cluster, "b"), expected, "{spec}");
        cluster.must_write(admin(), create(pod("pending")));
        assert!(evict(&mut cluster, "pending"), "{spec}");
    }
}

#[test]
fn no_pod_is_evicted_while_the_expected_number_is_unknown() {
    let mut cluster = cluster(1, "maxUnavailable: '1', selector: {}");
    add(&mut cluster, "Job", "once", "", "");
    run_pod(&mut cluster, "a", "Job/once", "True");
    let Outcome::Rejected(rejection) = cluster.submit(admin(), eviction("a")) else {
        panic!("expected a rejection")
    };
    assert!(rejection.to_string().contains("Job once of pod a"), "{rejection}");
}

#[test]
fn a_transaction_cannot_evict() {
    let mut cluster = cluster(2, "minAvailable: '1', selector: {}");
    run_ready(&mut cluster, &["a", "b"]);
    let inner = |name| Operation { caller: None, ..cluster.admit(admin(), eviction(name)) };
    let txn = Txn { success: ["a", "b"].map(inner).to_vec(), ..Txn::default() };
    let Outcome::Rejected(rejection) = cluster.submit(admin(), Action::Txn(txn)) else {
        panic!("expected a rejection")
    };
    assert!(rejection.to_string().contains("evict: is not possible"), "{rejection}");
}

#[test]
fn the_eviction_permission_applies_from_version_9_and_does_not_allow_deletion() {
    for (version, is_allowed) in
        [(ApplyVersion::WITH_DISRUPTION_BUDGETS, false), (ApplyVersion::WITH_LARGE_OBJECTS, true)]
    {
        let mut cluster = Cluster::with_version(version, Default::default());
        for fields in [
            "kind: ClusterRole, rules: [{verbs: [create], resources: [pods/eviction]}]",
            "kind: ClusterRoleBinding, roleRef: {kind: ClusterRole, name: drain}, subjects: [{kind: User, name: ann}]",
        ] {
            let text =
                format!("{{apiVersion: boss.dev/v1, metadata: {{name: drain, uid: u}}, {fields}}}");
            let object = manifest::from_yaml(&text).unwrap().remove(0);
            cluster.must_write(admin(), create(object));
        }
        cluster.bound_pod("a");
        let ann = || caller("user:ann", "ann", &[]);
        let is_forbidden =
            |outcome| matches!(outcome, Outcome::Rejected(Rejection::Forbidden { .. }));
        assert!(is_forbidden(cluster.submit(ann(), delete(&key("a")))));
        assert_eq!(is_forbidden(cluster.submit(ann(), eviction("a"))), !is_allowed, "{version}");
    }
}
