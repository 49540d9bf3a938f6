//! Tests node groups whose hooks fail, and nodes that must stay.

use boss_chaos_tests::{bucket::Bucket, snapshots::import_shell, wait};
use nix::sys::signal::Signal;

use super::*;

fn has_ready_node(status: &NodeGroupStatus) -> bool {
    status.nodes.iter().any(|node| node.phase == "Ready")
}

#[tokio::test(flavor = "multi_thread")]
async fn each_machine_of_a_failing_hook_is_removed_and_replaced() {
    let cluster = Cluster::start(Spec { nodes: 0, ..Spec::default() }).await;
    apply_group(&cluster, "min: 1, max: 1, joinTimeoutSeconds: 15").await;
    let prelude =
        "case $(wc -l <calls) in 1) cat; exit 7;; 2) exit 8;; 4) sleep 600;; 6) exit 0;; esac";
    let nodes = LocalNodes::new(&cluster, "workers", prelude);
    let autoscaler = nodes.start(&["--hook-timeout", "8s"]);
    for cause in ["exit status: 7", "killed after 8s", "did not join within 15 s"] {
        wait_for(&cluster, &nodes, cause, |status| format!("{:?}", status.failure).contains(cause))
            .await;
    }
    let status = wait_for(&cluster, &nodes, "a node joins", has_ready_node).await;
    assert_eq!(status.failure, None);
    let calls = nodes.calls();
    let verbs: Vec<_> = calls.iter().filter_map(|call| call.split(' ').next()).collect();
    assert_eq!(verbs, ["add", "remove", "remove", "add", "remove", "add", "remove", "add"]);
    assert!(autoscaler.stderr().contains(": [token]"), "{}", autoscaler.stderr());
    let tokens = cluster.client(1).join_tokens().await.unwrap().tokens;
    assert_eq!(tokens.iter().filter(|token| token.revoked).count(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_autoscaler_and_a_new_leader_continue_without_a_second_machine() {
    let mut cluster = Cluster::start(Spec { nodes: 0, ..Spec::default() }).await;
    apply_group(&cluster, "min: 1, max: 3").await;
    let prelude = "case $(wc -l <calls) in 1) kill -9 $PPID;; 2) kill -9 $PPID; exit;; esac";
    let nodes = LocalNodes::new(&cluster, "workers", prelude);
    // Each takes over the lease when the hook has killed the one before.
    let _autoscalers = [nodes.start(&[]), nodes.start(&[]), nodes.start(&[])];
    let name =
        wait_for(&cluster, &nodes, "a node joins", has_ready_node).await.nodes.remove(0).name;
    apply_group(&cluster, "max: 3, scaleInDelaySeconds: 0").await;
    cluster.kill_server(1);
    cluster.start_server(1);
    cluster
        .wait("the removal begins", async || wait::holds(nodes.calls().len() > 1, "not yet"))
        .await;
    wait_for(&cluster, &nodes, "the group is empty", |status| status.nodes.is_empty()).await;
    assert_eq!(nodes.calls(), ["add", "remove", "remove"].map(|verb| format!("{verb} {name}")));
    assert!(!nodes.directory.join(name).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_stays_while_it_has_an_only_copy() {
    let Some(cluster) = cluster(Spec::default(), |_| ()).await else { return };
    let bossctl = Bossctl::of(&cluster);
    let client = cluster.client(1);
    bossctl.succeed(&["cordon", "node-1"]).await;
    apply_group(&cluster, "min: 1, max: 1").await;
    let nodes = LocalNodes::new(&cluster, "workers", "");
    let _autoscaler = nodes.start(&[]);
    let name =
        wait_for(&cluster, &nodes, "a node joins", has_ready_node).await.nodes.remove(0).name;
    let claim = "kind: PersistentVolumeClaim\nmetadata: {name: retained}\nspec: {storageClassName: keep, \
                 accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}";
    apply(&bossctl, &["kind: StorageClass\nmetadata: {name: keep}\nreclaimPolicy: Retain", claim])
        .await;
    import_shell(&cluster, &["--node", &name, "--name", "localhost/only"]).await;
    let run = ["run", "--name", "writer", "-v", "retained:/data", "localhost/only"];
    bossctl.succeed(&[&run[..], &["sh", "-c", "echo > /data/file"]].concat()).await;
    let sleeper = start(&client, counter("sleeper")).await;
    let reading = read(&sleeper).await.unwrap();
    sleeper.hibernate(None).await.unwrap();

    apply_group(&cluster, "max: 1, scaleInDelaySeconds: 0").await;
    wait_until_kept(&cluster, &nodes, "only copy of persistentvolumeclaims/retained").await;
    bossctl.succeed(&["uncordon", "node-1"]).await;
    wait_until_kept(&cluster, &nodes, "only copy of the imported image").await;
    import_shell(&cluster, &["--name", "localhost/only"]).await;
    wait_until_kept(&cluster, &nodes, "it has exited").await;
    apply_group(&cluster, "min: 1, max: 1").await;
    bossctl.succeed(&["rm", "writer"]).await;
    bossctl.succeed(&["delete", "pvc", "retained"]).await;
    apply_group(&cluster, "max: 1, scaleInDelaySeconds: 0").await;
    wait_until_kept(&cluster, &nodes, "ReleasedVolumes").await;
    assert_eq!(nodes.calls().len(), 1);

    let id = client.released_volumes("").await.unwrap().volumes.remove(0).id;
    client.purge_volume(v1::PurgeVolumeRequest { node_name: name, id }).await.unwrap();
    wait_for(&cluster, &nodes, "the group is empty", |status| status.nodes.is_empty()).await;
    assert_continues(&sleeper, &reading).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_ends_at_its_deadline_and_uses_the_bucket_if_no_node_is_left() {
    let Some(bucket) = Bucket::start().await else { return };
    let Some(cluster) = cluster(Spec::default(), |cluster| bucket.configure(cluster, "")).await
    else {
        return;
    };
    let bossctl = Bossctl::of(&cluster);
    let agent = start(&cluster.client(1), counter("agent")).await;
    let reading = read(&agent).await.unwrap();
    let output = bossctl.run(&["drain", "node-1", "--deadline", "50s"]).await;
    assert!(output.stdout.contains("pods/agent hibernated into the bucket"), "{output:?}");
    assert!(output.stdout.contains("not saved from node-1: image "), "{output:?}");
    bossctl.succeed(&["uncordon", "node-1"]).await;
    assert_continues(&agent, &reading).await;

    cluster.node(0).unwrap().signal(Signal::SIGSTOP);
    let output = bossctl.run(&["drain", "node-1", "--deadline", "2s"]).await;
    cluster.node(0).unwrap().signal(Signal::SIGCONT);
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stdout.contains("not saved from node-1: pods/agent"), "{output:?}");
    assert!(output.stdout.contains("the disk was not checked in time"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_with_a_deadline_saves_what_it_can_and_lists_the_rest() {
    let spec = Spec { nodes: 2, ..Spec::default() };
    let Some(cluster) = cluster(spec, |_| ()).await else { return };
    let bossctl = Bossctl::of(&cluster);
    let client = cluster.client(1);
    let filler = start(&client, large_counter(&cluster, "filler").await).await;
    let other = node_of(&filler).await;
    bossctl.succeed(&["cordon", &other]).await;
    let small = start(&client, counter("small")).await;
    let large = start(&client, large_counter(&cluster, "large").await).await;
    let node = node_of(&large).await;
    let mut pod = with_claim(&cluster, counter("exited")).await;
    pod.spec.get_or_insert_default().containers[0].command =
        ["sh", "-c", "echo > /data/file"].map(str::to_owned).into();
    Sandbox::create(&client, pod).await.unwrap();
    cluster.wait_for_phase("exited", "Succeeded").await;
    let readings = [read(&small).await.unwrap(), read(&large).await.unwrap()];
    bossctl.succeed(&["uncordon", &other]).await;

    let output = bossctl.run(&["drain", &node, "--deadline", "50s"]).await;
    assert_eq!(output.code, 1, "{output:?}");
    assert_eq!(output.stdout.matches("not saved").count(), 2, "{output:?}");
    for expected in [
        &format!("pods/small moved to {other}"),
        &format!("pods/large hibernated and moved to {other}"),
        "its files are in podsnapshots/exited-drain-",
        "its files are in storagesnapshots/exited-drain-",
    ] {
        assert!(output.stdout.contains(expected), "{expected}: {output:?}");
    }
    let queue = bossctl.succeed(&["queue"]).await;
    assert!(queue.contains("large") && queue.contains("Resume"), "{queue}");
    filler.delete(Some(0)).await.unwrap();
    cluster.wait_until_deleted::<v1::Pod>("default", "filler").await;
    assert_continues(&small, &readings[0]).await;
    assert_continues(&large, &readings[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn daemons_get_their_room_first_and_a_group_without_an_autoscaler_is_passed_over() {
    let cluster = Cluster::start(Spec::default()).await;
    let bossctl = Bossctl::of(&cluster);
    let node = cluster.admin().get::<v1::Node>("", "node-1").await.unwrap();
    let pod = |cpu: &str| {
        format!(
            "spec: {{sandboxClass: process, nodeSelector: {{tier: spot}}, containers: \
             [{{name: main, command: [sleep, '600'], resources: {{requests: {{cpu: '{cpu}'}}}}}}]}}"
        )
    };
    let daemons = format!(
        "kind: DaemonSet\nmetadata: {{name: logs}}\nspec: {{selector: {{matchLabels: {{app: logs}}}}, \
         template: {{metadata: {{labels: {{app: logs}}}}, {}}}}}",
        pod("100m")
    );
    let all_cpus = node.status.unwrap().allocatable.unwrap().cpu;
    let large = format!("kind: Pod\nmetadata: {{name: large}}\n{}", pod(&all_cpus));
    let unattended = "kind: NodeGroup\nmetadata: {name: other}\nspec: {max: 1, priority: 1, labels: {tier: spot}}";
    apply(&bossctl, &[&daemons, &large, unattended]).await;
    apply_group(&cluster, "max: 1, labels: {tier: spot}").await;
    let nodes = LocalNodes::new(&cluster, "workers", "");
    let _autoscaler = nodes.start(&[]);
    let name =
        wait_for(&cluster, &nodes, "a node joins", has_ready_node).await.nodes.remove(0).name;
    assert!(
        bossctl.succeed(&["get", "pods", "-l", "app=logs", "-o", "wide"]).await.contains(&name)
    );
    cluster.wait_for_phase("large", "Pending").await;
    assert!(bossctl.succeed(&["describe", "nodegroup", "other"]).await.contains("no autoscaler"));
}
