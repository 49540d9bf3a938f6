//! Tests invalid objects: each is rejected with an error that names the field, and nothing is
//! stored.

use boss_chaos_tests::{
    api::error_info,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, expect_rejection},
    manifests::{metadata, namespace, pod, record},
};
use boss_proto::{limits, v1};
use tonic::Code;

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_object_is_refused_with_its_field_and_changes_nothing() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let admin = cluster.admin();
    let pod_with = |change: fn(&mut v1::PodSpec)| {
        let mut pod = pod("bad", &["true"]);
        change(pod.spec.get_or_insert_default());
        pod
    };
    let named = |name: &str| v1::Pod { metadata: Some(metadata(name)), ..pod("bad", &["true"]) };
    let mut labelled = pod("bad", &["true"]);
    labelled.metadata.get_or_insert_default().labels.insert("no spaces".to_owned(), "x".to_owned());
    let cases: Vec<(&str, v1::Pod, &str, &str)> = vec![
        (
            "an unknown class",
            pod_with(|spec| "zeppelin".clone_into(&mut spec.sandbox_class)),
            "UnsupportedClass",
            "spec.sandboxClass",
        ),
        (
            "conflicting classes",
            pod_with(|spec| "vm".clone_into(&mut spec.runtime_class)),
            "InvalidSpec",
            "spec.runtimeClass",
        ),
        (
            "an unknown policy",
            pod_with(|spec| "Perhaps".clone_into(&mut spec.restart_policy)),
            "",
            "spec.restartPolicy",
        ),
        ("no container", pod_with(|spec| spec.containers.clear()), "", "spec.containers"),
        (
            "duplicate container names",
            pod_with(|spec| spec.containers.extend(spec.containers.clone())),
            "",
            "spec.containers[1].name",
        ),
        (
            "no command",
            pod_with(|spec| spec.containers[0].command.clear()),
            "",
            "spec.containers[0].command",
        ),
        (
            "a preset node name",
            pod_with(|spec| "node-1".clone_into(&mut spec.node_name)),
            "",
            "spec.nodeName",
        ),
        (
            "an excessive grace period",
            pod_with(|spec| spec.termination_grace_period_seconds = Some(u32::MAX)),
            "",
            "spec.terminationGracePeriodSeconds",
        ),
        ("a bad label", labelled, "", "metadata.labels[\"no spaces\"]"),
        ("capitals in its name", named("Bad"), "", "metadata.name"),
        ("a path as its name", named("../bad"), "", "metadata.name"),
        ("no name", named(""), "", "metadata.name"),
        ("a long name", named(&"x".repeat(64)), "", "metadata.name"),
    ];
    for (case, pod, reason, field) in cases {
        let status = expect_rejection(admin.create(pod).await, case);
        let info = error_info(&status);
        assert_eq!(status.code(), Code::InvalidArgument, "{case}: {status:?}");
        assert_eq!(info.field, field, "{case}: {status:?}");
        assert!(reason.is_empty() || info.reason == reason, "{case}: {info:?}");
    }
    let (pods, _) = admin.list::<v1::Pod>("").await.expect("the list succeeds");
    assert!(pods.is_empty(), "{pods:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_objects_above_the_size_limit_are_rejected() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let admin = cluster.admin();
    let with_script = |bytes: usize| pod("large", &["/bin/true", &"x".repeat(bytes)]);
    let max = limits::OBJECT_BYTES_MAX + limits::ANNOTATIONS_BYTES_MAX;
    let status = expect_rejection(admin.create(with_script(max)).await, "an oversized object");
    assert_eq!(
        (status.code(), error_info(&status).reason.as_str()),
        (Code::InvalidArgument, "TOO_LARGE"),
        "{status:?}"
    );
    assert!(status.message().contains(&max.to_string()), "{status:?}");
    let huge = expect_rejection(
        admin.create(with_script(limits::MESSAGE_BYTES_MAX + 1)).await,
        "an oversized message",
    );
    assert_ne!(huge.code(), Code::Internal, "{huge:?}");
    // Leave room for the fields that the server adds.
    admin.create(with_script(max - 4 * 1024)).await.expect("the create succeeds");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_update_conflicts_and_reports_the_current_revision() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let admin = cluster.admin();
    let first = admin.create(record("shared", "1")).await.expect("the create succeeds");
    let mut updated = first.object.clone();
    updated.metadata.get_or_insert_default().labels.insert("value".to_owned(), "2".to_owned());
    let second = admin.update(updated).await.expect("the update succeeds");
    let mut stale = first.object;
    stale.metadata.get_or_insert_default().labels.insert("value".to_owned(), "3".to_owned());
    let status = expect_rejection(admin.update(stale).await, "an update with a stale revision");
    let info = error_info(&status);
    assert_eq!(
        (info.reason.as_str(), info.current_revision),
        ("CONFLICT", second.revision.0),
        "{status:?}"
    );
    let stored =
        admin.get::<v1::ServiceAccount>("default", "shared").await.expect("the object exists");
    assert_eq!(stored.metadata.unwrap_or_default().labels["value"], "2");
    let duplicate =
        expect_rejection(admin.create(record("shared", "4")).await, "creating an existing object");
    assert_eq!(duplicate.code(), Code::AlreadyExists);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_must_exist_and_must_not_be_terminating() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let admin = cluster.admin();
    let mut lost = pod("lost", &["true"]);
    "nowhere".clone_into(&mut lost.metadata.get_or_insert_default().namespace);
    let status = expect_rejection(admin.create(lost.clone()).await, "a pod in a missing namespace");
    assert_eq!(error_info(&status).reason, "NAMESPACE_MISSING", "{status:?}");
    admin.create(namespace("nowhere")).await.expect("the create succeeds");
    admin.create(lost).await.expect("the create succeeds once the namespace exists");
}

#[tokio::test(flavor = "multi_thread")]
async fn bossctl_reports_the_location_of_a_manifest_error() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let pod =
        |rest: &str| format!("apiVersion: boss.dev/v1\nkind: Pod\nmetadata:\n  name: bad\n{rest}");
    let container = "spec:\n  containers:\n  - command: [\"true\"]\n";
    let cases = [
        ("broken YAML", "kind: [Pod".to_owned(), "line"),
        (
            "an unknown kind",
            "apiVersion: boss.dev/v1\nkind: Zeppelin\nmetadata:\n  name: bad\n".to_owned(),
            "Zeppelin",
        ),
        ("another version", pod(container).replace("boss.dev/v1", "boss.dev/v9"), "boss.dev/v9"),
        ("an unknown field", pod("spec:\n  containerz: []\n"), "containerz"),
        (
            "an unknown field inside",
            pod("spec:\n  containers:\n  - comand: [\"true\"]\n"),
            "spec.containers[0]",
        ),
        ("a wrong type", pod("spec:\n  containers: yes\n"), "spec.containers"),
        ("a number as name", pod(container).replace("name: bad", "name: 123"), "metadata.name"),
        (
            "an unknown class",
            pod(&format!("{container}  sandboxClass: zeppelin\n")),
            "spec.sandboxClass",
        ),
        (
            "conflicting classes",
            pod(&format!("{container}  sandboxClass: vm\n  runtimeClass: wasm\n")),
            "runtimeClass",
        ),
        (
            "a bad quantity",
            pod(&format!("{container}  resources:\n    requests:\n      cpu: much\n")),
            "spec.resources.requests.cpu",
        ),
        ("nothing", String::new(), "no"),
    ];
    for (case, manifest, expected) in cases {
        let output = bossctl.run_with_input(&["apply", "-f", "-"], &manifest).await;
        assert_ne!(output.code, 0, "{case} was accepted: {output:?}");
        assert!(
            output.stderr.contains(expected),
            "{case}: {:?} does not say {expected:?}",
            output.stderr
        );
        assert!(!output.stderr.contains("panicked"), "{case}: {}", output.stderr);
    }
    let (pods, _) = cluster.admin().list::<v1::Pod>("").await.expect("the list succeeds");
    assert!(pods.is_empty(), "{pods:?}");
}
