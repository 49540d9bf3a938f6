//! Tests that a sandbox outlives a restore, and that the servers report start failures.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    requirements,
    snapshots::{shell, sleeper},
    wait,
};
use boss_client::{
    Sandbox,
    sandbox::{Command, CommandOptions, Error, SnapshotOptions},
};
use boss_proto::{snapshots::RESTORING, v1};
use bossctl_bootstrap::dev::shell_image;
use serde_json::json;

use super::{apply, start};
use crate::containers;

#[tokio::test(flavor = "multi_thread")]
async fn a_handle_follows_a_restore_but_not_a_reset() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec::default()).await;
    let bossctl = Bossctl::of(&cluster);
    let first = start(&cluster.client(1), sleeper("box", shell_image::NAME, "node-1")).await;
    shell(&first, "echo saved > /file").await.unwrap();
    first.snapshot("saved", SnapshotOptions::default()).await.unwrap();
    // The second restore does not change the image.
    for _ in 0..2 {
        shell(&first, "echo changed > /file").await.unwrap();
        assert_eq!(first.restore("saved").await.unwrap().uid(), first.uid());
        first.wait_ready(WAIT_TIMEOUT).await.unwrap();
        assert_eq!(shell(&first, "cat /file").await.unwrap(), "saved\n");
    }
    first.snapshot("again", SnapshotOptions::default()).await.unwrap();
    let fork = first.fork(1).await.unwrap().remove(0);
    assert_ne!(fork.uid(), first.uid());
    let pod = first.pod().await.unwrap();
    let uid = pod.metadata.unwrap().uid;
    let is_current = |pod: &v1::Pod| (pod.metadata.as_ref()?.uid == uid).then_some(());
    first.watch_until(first.origin().unwrap(), is_current).await.unwrap();

    // An earlier write cannot make a reset keep the id.
    let patch = json!({ "metadata": { "annotations": { RESTORING: uid } } });
    bossctl.succeed(&["patch", "pod", "box", "-p", &patch.to_string()]).await;
    let second = first.reset().await.unwrap();
    let stale = first.restore("saved").await.err();
    assert!(matches!(stale, Some(Error::NotFound(_))), "{stale:?}");
    first.remove(Some(0)).await.unwrap();
    second.wait_ready(WAIT_TIMEOUT).await.unwrap();

    second.restore("again").await.unwrap();
    second.remove(Some(0)).await.unwrap();
    assert!(cluster.admin().get::<v1::Pod>("default", "box").await.is_err());

    a_start_failure_is_reported_until_it_is_resolved(&cluster).await;
    a_pending_restore_is_exclusive_and_needs_its_snapshot(&cluster, &fork).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_sandbox_keeps_its_capacity_and_its_command_records() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec::default()).await;
    let client = cluster.client(1);
    let node = cluster.admin().get::<v1::Node>("", "node-1").await.unwrap();
    let cpu = node.status.unwrap().allocatable.unwrap().cpu;
    let whole_node = |name| {
        let mut pod = sleeper(name, shell_image::NAME, "node-1");
        let requests = Some(v1::ResourceList { cpu: cpu.clone(), ..Default::default() });
        pod.spec.as_mut().unwrap().containers[0].resources =
            Some(v1::Resources { requests, limits: None });
        pod
    };
    let sandbox = start(&client, whole_node("box")).await;
    sandbox.snapshot("saved", SnapshotOptions::default()).await.unwrap();
    let run_once = async || {
        let command = Command::new(["cat", "/proc/sys/kernel/random/uuid"]);
        let options = CommandOptions { id: "once".to_owned(), ..CommandOptions::default() };
        sandbox.run_command(command, options, 100).await.unwrap()
    };
    let before = run_once().await;
    assert!(before.success());
    let pending = Sandbox::create(&client, whole_node("pending")).await.unwrap();
    assert!(matches!(pending.wait_started().await, Err(Error::NotStarted(_))));

    sandbox.restore("saved").await.unwrap();
    sandbox.wait_ready(WAIT_TIMEOUT).await.unwrap();
    assert_eq!(run_once().await, before);
    sandbox.remove(Some(0)).await.unwrap();
    cluster.wait_for_phase("pending", "Running").await;
}

async fn a_pending_restore_is_exclusive_and_needs_its_snapshot(cluster: &Cluster, fork: &Sandbox) {
    let bossctl = &Bossctl::of(cluster);
    // The restore stays pending, because this policy rejects the new pod, but not its dry run.
    let policy = "kind: AdmissionPolicy\nmetadata: {name: closed}\nspec: {match: {kinds: [Pod]}, \
                  validations: [{expression: 'oldObject != null || request.dryRun', message: closed}]}";
    apply(bossctl, &[policy]).await;
    let patch = json!({
        "metadata": { "annotations": { RESTORING: fork.uid().unwrap().as_str() } },
        "spec": { "recovery": { "reset": true } },
    });
    bossctl.succeed(&["patch", "pod", &fork.key().name, "-p", &patch.to_string()]).await;
    let error = fork.reset().await.err().unwrap();
    assert!(error.to_string().contains("being restored"), "{error}");
    let error = fork.restore("saved").await.err().unwrap();
    assert!(error.to_string().contains("is pending"), "{error}");

    let name = fork.key().name.as_str();
    let image = &fork.origin().unwrap().spec.as_ref().unwrap().containers[0].image;
    bossctl.succeed(&["delete", "snapshot", image.rsplit('/').next().unwrap()]).await;
    bossctl.succeed(&["delete", "admissionpolicy/closed"]).await;
    // A change of the pod makes the controller retry at once.
    bossctl.succeed(&["patch", "pod", name, "-p", r#"{"metadata": {"labels": {"a": "b"}}}"#]).await;
    let is_reported = async || {
        let description = bossctl.succeed(&["describe", "pod", name]).await;
        wait::holds(description.contains("missing or unusable"), description)
    };
    cluster.wait("the restore waits for its snapshot", is_reported).await;
    assert_eq!(fork.pod().await.unwrap().metadata.unwrap().uid, fork.uid().unwrap().as_str());
}

async fn a_start_failure_is_reported_until_it_is_resolved(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    bossctl.succeed(&["cordon", "node-1"]).await;
    let pod = sleeper("blocked", shell_image::NAME, "node-1");
    let sandbox = Sandbox::create(&cluster.client(1), pod).await.unwrap();
    assert!(matches!(sandbox.wait_started().await, Err(Error::NotStarted(_))));
    let blocked = sandbox.pod().await.unwrap();
    assert_eq!(blocked.status.as_ref().unwrap().start_failure, "Unschedulable");
    bossctl.succeed(&["uncordon", "node-1"]).await;
    let if_bound =
        |pod: &v1::Pod| pod.status.clone().filter(|status| status.scheduled_at.is_some());
    assert_eq!(sandbox.watch_until(&blocked, if_bound).await.unwrap().start_failure, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_or_reset_whose_pod_is_denied_is_refused_and_changes_nothing() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec::default()).await;
    let bossctl = Bossctl::of(&cluster);
    let sandbox = start(&cluster.client(1), sleeper("box", shell_image::NAME, "node-1")).await;
    sandbox.snapshot("saved", SnapshotOptions::default()).await.unwrap();
    let policy = "kind: AdmissionPolicy\nmetadata: {name: closed}\nspec:\n  \
                  match: {kinds: [Pod], operations: [create]}\n  \
                  validations: [{expression: 'false', message: no new pods}]";
    apply(&bossctl, &[policy]).await;
    let before = sandbox.pod().await.unwrap().spec;
    for line in ["snapshot restore box saved", "reset box"] {
        crate::hibernation::assert_fails(&bossctl, line, "no new pods").await;
        assert_eq!(sandbox.pod().await.unwrap().spec, before, "{line}");
    }
}
