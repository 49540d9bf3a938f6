//! Tests of quota enforcement, and of the incremental usage against a recount.

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource as _,
    raft::v1::{Operation, Txn, operation::Action},
    v1::{self, object::Body},
};
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::{
    Limits, Outcome, State,
    rows::{Loader, header, rows},
    testing::*,
};

fn quota(name: &str, hard: &[(&str, &str)]) -> v1::Object {
    let hard = hard
        .iter()
        .map(|(resource, amount)| ((*resource).to_owned(), (*amount).to_owned()))
        .collect();
    let spec = Some(v1::ResourceQuotaSpec { hard });
    v1::ResourceQuota { metadata: meta("default", name), spec, ..Default::default() }.into_object()
}

/// A pod of a class with the given requests and limits, in millicores and mebibytes.
fn pod_with_resources(name: &str, class: &str, cpu: u32, memory: u32) -> v1::Object {
    let mut object = pod(name);
    let Some(Body::Pod(pod)) = object.body.as_mut() else {
        unreachable!("the object must be a pod")
    };
    let spec = pod.spec.get_or_insert_default();
    class.clone_into(&mut spec.sandbox_class);
    let list = v1::ResourceList {
        cpu: format!("{cpu}m"),
        memory: format!("{memory}Mi"),
        ..Default::default()
    };
    spec.containers[0].resources =
        Some(v1::Resources { requests: Some(list.clone()), limits: Some(list) });
    object
}

fn with_phase(mut object: v1::Object, phase: &str) -> v1::Object {
    let Some(Body::Pod(pod)) = object.body.as_mut() else {
        unreachable!("the object must be a pod")
    };
    phase.clone_into(&mut pod.status.get_or_insert_default().phase);
    object
}

#[track_caller]
fn expect_quota_exceeded(outcome: Outcome) -> (String, String, String, String, String) {
    match outcome {
        Outcome::Rejected(Rejection::QuotaExceeded { quota, resource, used, requested, hard }) => {
            (quota, resource, used, requested, hard)
        }
        other => panic!("expected a full quota, got {other:?}"),
    }
}

fn strings(fields: (&str, &str, &str, &str, &str)) -> (String, String, String, String, String) {
    (fields.0.into(), fields.1.into(), fields.2.into(), fields.3.into(), fields.4.into())
}

#[test]
fn an_exceeded_quota_reports_its_name_the_resource_and_the_amounts() {
    let mut cluster = Cluster::new();
    cluster.must_write(
        admin(),
        create(quota("small", &[("requests.cpu", "1500m"), ("count/pods", "9")])),
    );
    cluster.must_write(admin(), create(pod_with_resources("a", "process", 1_000, 64)));
    let rejection = expect_quota_exceeded(
        cluster.submit(admin(), create(pod_with_resources("b", "process", 600, 64))),
    );
    assert_eq!(rejection, strings(("small", "requests.cpu", "1", "600m", "1500m")));
    cluster.must_write(admin(), create(pod_with_resources("b", "process", 500, 64)));
}

#[test]
fn classes_and_kinds_are_counted_separately() {
    let mut cluster = Cluster::new();
    let hard = [("pods.microvm", "1"), ("pods", "2"), ("count/configmaps", "1")];
    cluster.must_write(admin(), create(quota("q", &hard)));
    cluster.must_write(admin(), create(pod_with_resources("a", "microvm", 1, 1)));
    let rejection = expect_quota_exceeded(
        cluster.submit(admin(), create(pod_with_resources("b", "microvm", 1, 1))),
    );
    assert_eq!(rejection, strings(("q", "pods.microvm", "1", "1", "1")));
    cluster.must_write(admin(), create(pod_with_resources("b", "process", 1, 1)));
    assert_eq!(
        expect_quota_exceeded(
            cluster.submit(admin(), create(pod_with_resources("c", "process", 1, 1)))
        )
        .1,
        "pods"
    );
    let map = |name| {
        v1::ConfigMap { metadata: meta("default", name), ..Default::default() }.into_object()
    };
    cluster.must_write(admin(), create(map("one")));
    assert_eq!(
        expect_quota_exceeded(cluster.submit(admin(), create(map("two")))).1,
        "count/configmaps"
    );
}

#[test]
fn a_quota_below_the_usage_only_prevents_growth() {
    let mut cluster = Cluster::new();
    for name in ["a", "b", "c"] {
        cluster.must_write(admin(), create(pod_with_resources(name, "process", 100, 1)));
    }
    cluster
        .must_write(admin(), create(quota("q", &[("count/pods", "1"), ("requests.cpu", "100m")])));
    assert_eq!(
        expect_quota_exceeded(
            cluster.submit(admin(), create(pod_with_resources("d", "process", 1, 1)))
        )
        .2,
        "3"
    );
    // Shrinking is allowed, but growing is not.
    cluster.must_write(admin(), update(pod_with_resources("a", "process", 50, 1)));
    assert_eq!(
        expect_quota_exceeded(
            cluster.submit(admin(), update(pod_with_resources("a", "process", 60, 1)))
        )
        .1,
        "requests.cpu"
    );
    cluster.must_write(admin(), delete(&key("b")));
}

#[test]
fn status_writes_are_never_rejected_and_a_terminated_pod_frees_its_quota() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(pod_with_resources("a", "process", 100, 1)));
    cluster.must_write(
        admin(),
        create(quota("q", &[("pods", "1"), ("count/pods", "5"), ("limits.memory", "9Mi")])),
    );
    assert_eq!(
        expect_quota_exceeded(
            cluster.submit(admin(), create(pod_with_resources("b", "process", 100, 1)))
        )
        .1,
        "pods"
    );
    cluster.must_write(
        servers(),
        update_status(with_phase(pod_with_resources("a", "process", 100, 1), "Succeeded")),
    );
    cluster.must_write(admin(), create(pod_with_resources("b", "process", 100, 1)));
    // The pod runs again. That exceeds the quota, but an observed status is never rejected.
    cluster.must_write(
        servers(),
        update_status(with_phase(pod_with_resources("a", "process", 100, 1), "Running")),
    );
    assert_eq!(cluster.state.quota_usage("default", QuotaResource::Pods), 2);
}

#[test]
fn a_pod_that_omits_a_limited_resource_is_rejected() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(quota("q", &[("requests.memory", "1Gi")])));
    let Outcome::Rejected(Rejection::Invalid { field, problem, .. }) =
        cluster.submit(admin(), create(pod("a")))
    else {
        panic!("expected a rejection");
    };
    assert_eq!(field, "spec.containers[0].resources.requests.memory");
    assert!(problem.contains("\"q\""), "{problem}");
}

/// Whether this change is allowed for a pod that was bound before the quota and omits the resources
/// that it limits.
fn can_change_pod_without_resources(
    version: ApplyVersion,
    change: impl FnOnce(&mut v1::ObjectMeta),
) -> bool {
    let mut cluster = Cluster::with_version(version, Limits::default());
    let mut unspecified = pod("a");
    unspecified.metadata_mut().unwrap().finalizers = vec!["x/y".to_owned()];
    cluster.must_write(admin(), create(unspecified));
    cluster.must_write(servers(), bind("a", "n1"));
    cluster.must_write(
        admin(),
        create(quota("q", &[("requests.memory", "1Gi"), ("limits.cpu", "1")])),
    );
    let mut changed = cluster.must_write(admin(), delete(&key("a"))).object.clone();
    change(changed.metadata_mut().unwrap());
    match cluster.submit(admin(), update(changed)) {
        Outcome::Written { .. } => true,
        Outcome::Rejected(Rejection::Invalid { .. }) => false,
        other => panic!("expected a write or a rejection, got {other:?}"),
    }
}

#[test]
fn a_pod_that_predates_a_quota_may_omit_its_resources() {
    let older = ApplyVersion::from_number(QUOTA_EXEMPTS_EXISTING_PODS.number() - 1);
    for (version, is_allowed) in [(older, false), (QUOTA_EXEMPTS_EXISTING_PODS, true)] {
        let can_add_label = can_change_pod_without_resources(version, |metadata| {
            metadata.labels.insert("team".to_owned(), "blue".to_owned());
        });
        let can_remove_finalizer =
            can_change_pod_without_resources(version, |metadata| metadata.finalizers.clear());
        assert_eq!(
            (can_add_label, can_remove_finalizer),
            (is_allowed, is_allowed),
            "version {version}"
        );
    }
}

#[test]
fn an_update_cannot_remove_a_resource_that_a_quota_limits() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(pod_with_resources("a", "process", 0, 0)));
    cluster.must_write(admin(), create(quota("q", &[("requests.memory", "1Gi")])));
    let rejection = cluster.submit(admin(), update(pod("a")));
    assert!(matches!(rejection, Outcome::Rejected(Rejection::Invalid { .. })), "{rejection:?}");
}

#[test]
fn a_transaction_is_measured_as_a_whole() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(quota("q", &[("count/pods", "2")])));
    cluster.must_write(admin(), create(pod("a")));
    let txn = |cluster: &Cluster, actions: Vec<Action>| {
        let inner = |action| Operation { caller: None, ..cluster.admit(admin(), action) };
        let success = actions.into_iter().map(inner).collect();
        let action = Some(Action::Txn(Txn { success, ..Default::default() }));
        Operation { caller: Some(admin()), action, ..Operation::default() }
    };
    let two_more = txn(&cluster, vec![create(pod("b")), create(pod("c"))]);
    assert_eq!(
        expect_quota_exceeded(cluster.apply(two_more)),
        strings(("q", "count/pods", "1", "2", "2"))
    );
    let exchanged = txn(&cluster, vec![create(pod("b")), create(pod("c")), delete(&key("a"))]);
    assert!(matches!(cluster.apply(exchanged), Outcome::Txn { succeeded: true, .. }));
    assert_eq!(cluster.state.quota_usage("default", QuotaResource::Objects(Kind::Pod)), 2);
}

#[test]
fn quota_usage_is_computed_on_read_and_never_stored() {
    let mut cluster = Cluster::new();
    let mut object = quota("q", &[("pods", "3"), ("requests.memory", "1Gi")]);
    let Some(Body::ResourceQuota(body)) = object.body.as_mut() else {
        unreachable!("the object must be a quota")
    };
    body.status = Some(v1::ResourceQuotaStatus {
        used: [("pods".into(), "0".into())].into(),
        ..Default::default()
    });
    let stored = cluster.must_write(admin(), create(object));
    let Some(Body::ResourceQuota(body)) = &stored.object.body else {
        unreachable!("the object must be a quota")
    };
    assert_eq!(body.status, None);
    cluster.must_write(admin(), create(pod_with_resources("a", "process", 100, 64)));
    let with_status = cluster.state.quota_with_status(&stored).unwrap();
    let Some(Body::ResourceQuota(body)) = &with_status.object.body else {
        unreachable!("the object must be a quota")
    };
    let used = &body.status.as_ref().unwrap().used;
    assert_eq!((used["pods"].as_str(), used["requests.memory"].as_str()), ("1", "64Mi"));
}

/// One step of a random history of a namespace.
#[derive(Debug, Clone)]
enum QuotaStep {
    Create(u8, u8, u32),
    Resize(u8, u32),
    Phase(u8, u8),
    Bind(u8),
    Delete(u8),
    Quota(u8, u64),
    DeleteQuota(u8),
    Exchange(u8, u8),
}

fn any_step() -> impl Strategy<Value = QuotaStep> {
    prop_oneof![
        4 => (0..6u8, 0..3u8, 0..400u32).prop_map(|(name, class, cpu)| QuotaStep::Create(name, class, cpu)),
        1 => (0..6u8, 0..400u32).prop_map(|(name, cpu)| QuotaStep::Resize(name, cpu)),
        2 => (0..6u8, 0..3u8).prop_map(|(name, phase)| QuotaStep::Phase(name, phase)),
        1 => (0..6u8).prop_map(QuotaStep::Bind),
        2 => (0..6u8).prop_map(QuotaStep::Delete),
        1 => (0..2u8, 0..900u64).prop_map(|(name, hard)| QuotaStep::Quota(name, hard)),
        1 => (0..2u8).prop_map(QuotaStep::DeleteQuota),
        1 => (0..6u8, 0..6u8).prop_map(|(deleted, new)| QuotaStep::Exchange(deleted, new)),
    ]
}

const CLASSES: [&str; 3] = ["process", "microvm", "wasm"];
const PHASES: [&str; 3] = ["Running", "Succeeded", "Failed"];

fn operation(cluster: &Cluster, step: &QuotaStep) -> Option<Operation> {
    let name = |number: &u8| format!("p{number}");
    let stored = |name: &str| cluster.state.get(&key(name)).map(|record| record.object.clone());
    Some(match step {
        QuotaStep::Create(number, class, cpu) => {
            let object = pod_with_resources(&name(number), CLASSES[usize::from(*class)], *cpu, 16);
            cluster.admit(admin(), create(object))
        }
        QuotaStep::Resize(number, cpu) => {
            cluster.admit(admin(), update(pod_with_resources(&name(number), "process", *cpu, 32)))
        }
        QuotaStep::Phase(number, phase) => {
            let object = with_phase(stored(&name(number))?, PHASES[usize::from(*phase)]);
            cluster.admit(servers(), update_status(object))
        }
        QuotaStep::Bind(number) => cluster.admit(servers(), bind(&name(number), "n1")),
        QuotaStep::Delete(number) => {
            let mut operation =
                cluster.admit(agent(), delete_with_proven_absence(&key(&name(number))));
            operation.preconditions = uid_precondition(&format!("uid-default-p{number}"));
            let is_terminating = cluster.state.get(&key(&name(number)))?.is_terminating();
            if is_terminating {
                operation
            } else {
                cluster.admit(admin(), delete(&key(&name(number))))
            }
        }
        QuotaStep::Quota(number, hard) => {
            let cpu = format!("{hard}m");
            let object = quota(
                &format!("q{number}"),
                &[("requests.cpu", &cpu), ("pods.microvm", "2"), ("pods", "4")],
            );
            let exists = cluster.state.get(&object.key()?).is_some();
            cluster.admit(admin(), if exists { update(object) } else { create(object) })
        }
        QuotaStep::DeleteQuota(number) => cluster.admit(
            admin(),
            delete(&Key::new(Kind::ResourceQuota, "default", format!("q{number}"))),
        ),
        QuotaStep::Exchange(deleted, new) => {
            let inner = |action| Operation { caller: None, ..cluster.admit(admin(), action) };
            let actions = [
                delete(&key(&name(deleted))),
                create(pod_with_resources(&name(new), "microvm", 100, 16)),
            ];
            let txn = Txn { success: actions.map(inner).to_vec(), ..Default::default() };
            Operation {
                caller: Some(admin()),
                action: Some(Action::Txn(txn)),
                ..Operation::default()
            }
        }
    })
}

fn all_used(state: &State) -> BTreeMap<QuotaResource, u128> {
    state.ledger().used.get("default").cloned().unwrap_or_default()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn incremental_usage_matches_a_recount_and_a_restart(steps in vec(any_step(), 1..80)) {
        let mut cluster = Cluster::new();
        for step in &steps {
            let Some(operation) = operation(&cluster, step) else { continue };
            let may_grow = matches!(step, QuotaStep::Create(..) | QuotaStep::Resize(..) | QuotaStep::Exchange(..));
            let before = all_used(&cluster.state);
            cluster.apply(operation);
            let after = all_used(&cluster.state);
            let objects = Kind::ALL.into_iter().flat_map(|kind| cluster.state.list(kind, Some("default")));
            prop_assert_eq!(&after, &recount(objects.map(|record| &*record.object)));
            let rules = cluster.state.ledger().quotas.get("default").cloned().unwrap_or_default();
            for (resource, hard) in rules.values().flat_map(|rule| &rule.hard).filter(|_| may_grow) {
                let usage = |used: &BTreeMap<QuotaResource, u128>| used.get(resource).copied().unwrap_or_default();
                prop_assert!(usage(&after) <= u128::from(*hard).max(usage(&before)), "{} after {:?}", resource, step);
            }
        }
        let mut loader = Loader::new(&header(&cluster.state), Limits::default()).unwrap();
        for row in rows(&cluster.state) {
            loader.row(&row.key, row.value.as_deref().unwrap()).unwrap();
        }
        let loaded = loader.finish().unwrap();
        prop_assert_eq!(all_used(&loaded), all_used(&cluster.state));
        prop_assert_eq!(loaded.ledger().quotas.get("default"), cluster.state.ledger().quotas.get("default"));
    }
}

fn manifest(kind: &str, name: &str, spec: &str) -> v1::Object {
    let text = format!("apiVersion: boss.dev/v1\nkind: {kind}\nspec: {{{spec}}}");
    let mut object = boss_proto::manifest::from_yaml(&text).unwrap().remove(0);
    *object.metadata_mut().unwrap() = meta("default", name).unwrap();
    object
}

fn claim(name: &str, size: &str) -> v1::Object {
    manifest(
        "PersistentVolumeClaim",
        name,
        &format!("resources: {{requests: {{storage: {size}}}}}"),
    )
}

fn service(name: &str, kind: &str) -> v1::Object {
    manifest("Service", name, &format!("type: {kind}, ports: [{{port: 1}}, {{port: 2}}]"))
}

#[test]
fn storage_is_counted_when_claims_are_created_resized_and_deleted() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(claim("a", "1Gi")));
    cluster.must_write(admin(), create(quota("q", &[("requests.storage", "3Gi")])));
    let rejection = expect_quota_exceeded(cluster.submit(admin(), create(claim("b", "3Gi"))));
    assert_eq!(rejection, strings(("q", "requests.storage", "1Gi", "3Gi", "3Gi")));
    cluster.must_write(admin(), update(claim("a", "2Gi")));
    let rejection = expect_quota_exceeded(cluster.submit(admin(), update(claim("a", "4Gi"))));
    assert_eq!(rejection, strings(("q", "requests.storage", "2Gi", "2Gi", "3Gi")));
    cluster.must_write(admin(), delete(&Key::new(Kind::PersistentVolumeClaim, "default", "a")));
    cluster.must_write(admin(), create(claim("b", "3Gi")));
}

#[test]
fn node_ports_and_load_balancers_are_counted_also_when_a_service_changes_its_type() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(service("a", "NodePort")));
    let hard = [("services.nodeports", "3"), ("services.loadbalancers", "0")];
    cluster.must_write(admin(), create(quota("q", &hard)));
    cluster.must_write(admin(), create(service("b", "ClusterIP")));
    let rejection =
        expect_quota_exceeded(cluster.submit(admin(), update(service("b", "NodePort"))));
    assert_eq!(rejection, strings(("q", "services.nodeports", "2", "2", "3")));
    cluster.must_write(admin(), update(service("a", "ClusterIP")));
    cluster.must_write(admin(), update(service("b", "NodePort")));
    let rejection =
        expect_quota_exceeded(cluster.submit(admin(), update(service("b", "LoadBalancer"))));
    assert_eq!(rejection, strings(("q", "services.loadbalancers", "0", "1", "0")));
}

#[test]
fn storage_is_limited_from_apply_version_8_on_and_earlier_claims_count() {
    let mut cluster = Cluster::with_version(ApplyVersion::WITH_SERVICES, Limits::default());
    cluster.must_write(admin(), create(quota("q", &[("requests.storage", "1Gi")])));
    cluster.must_write(admin(), create(claim("a", "2Gi")));
    cluster.version = ApplyVersion::NEWEST;
    let rejection = expect_quota_exceeded(cluster.submit(admin(), create(claim("b", "1Gi"))));
    assert_eq!(rejection, strings(("q", "requests.storage", "2Gi", "1Gi", "1Gi")));
}

/// A pod with the label of a warm sandbox that expires after this time.
fn warm_pod(name: &str, seconds: u64) -> v1::Object {
    let mut pod = v1::Pod::try_from_object(pod(name)).unwrap();
    pod.metadata.as_mut().unwrap().labels.insert(boss_proto::warm::LABEL.into(), "true".into());
    let expires_at = Some(boss_proto::lifetime::timestamp(START_MS + seconds * 1_000));
    pod.spec.as_mut().unwrap().expiry =
        Some(v1::Expiry { after_seconds: 30, action: "Delete".into(), expires_at });
    pod.into_object()
}

fn opted_in(version: ApplyVersion, pods: &str) -> Cluster {
    let mut cluster = Cluster::with_version(version, Limits::default());
    let mut default = namespace("default");
    let annotations = &mut default.metadata_mut().unwrap().annotations;
    annotations.insert(boss_proto::warm::ANNOTATION.into(), "true".into());
    cluster.must_write(admin(), update(default));
    cluster.must_write(admin(), create(quota("q", &[("pods", pods), ("count/pods", pods)])));
    cluster
}

#[test]
fn a_warm_sandbox_takes_the_quota_of_other_pods_only_at_older_versions() {
    for (version, fits) in [(ApplyVersion::WITH_QUEUES, false), (WARM_SANDBOXES, true)] {
        let mut cluster = opted_in(version, "1");
        cluster.must_write(admin(), create(warm_pod("warm", 30)));
        let outcome = cluster.submit(admin(), create(pod("requested")));
        assert_eq!(matches!(outcome, Outcome::Written { .. }), fits, "{outcome:?}");
    }
}

#[test]
fn a_quota_refuses_warm_sandboxes_unless_the_namespace_opts_in() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(warm_pod("before", 30)));
    cluster.must_write(admin(), create(quota("q", &[("pods", "9")])));
    let outcome = cluster.submit(admin(), create(warm_pod("after", 30)));
    assert!(matches!(outcome, Outcome::Rejected(Rejection::Invalid { .. })), "{outcome:?}");
}

proptest! {
    #[test]
    fn warm_sandboxes_need_unused_quota_and_extending_one_is_a_claim(
        steps in vec((0..6_u8, any::<bool>()), 0..30),
    ) {
        let mut cluster = opted_in(WARM_SANDBOXES, "3");
        let mut warm_by_name = BTreeMap::<String, bool>::new();
        for (number, is_warm) in steps {
            let name = format!("p{number}");
            let requested = warm_by_name.values().filter(|is_warm| !**is_warm).count();
            let (action, fits) = match (warm_by_name.get(&name).copied(), is_warm) {
                (None, true) => (create(warm_pod(&name, 30)), warm_by_name.len() < 3),
                (None, false) => (create(pod(&name)), requested < 3),
                (Some(true), false) => (update(warm_pod(&name, 32)), requested < 3),
                (Some(_), _) => {
                    cluster.must_write(admin(), delete(&key(&name)));
                    warm_by_name.remove(&name);
                    continue;
                }
            };
            if fits {
                cluster.must_write(admin(), action);
                warm_by_name.insert(name, is_warm);
            } else {
                expect_quota_exceeded(cluster.submit(admin(), action));
            }
        }
    }
}
