//! Tests moving containers between nodes, and hibernating them into a bucket.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

mod drains;
mod long;
mod pauses;
mod stopped;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    moves::{counter, read, running_copies},
    net, requirements,
    snapshots::shell,
    wait,
};
use boss_client::{
    Query, Sandbox,
    sandbox::{Command, CommandOptions},
    watch::Item,
};
use boss_proto::{hibernation, kind::Kind, lifetime, object::Resource, quantity::Bytes, v1};

use crate::{
    hibernation::{assert_continues, assert_fails, cluster, event, large_counter, start},
    snapshots::apply,
};

pub(crate) async fn node_of(sandbox: &Sandbox) -> String {
    sandbox.pod().await.unwrap().spec.unwrap().node_name
}

/// Creates a claim with the pod's name, and mounts it at `/data`.
pub(crate) async fn with_claim(cluster: &Cluster, mut pod: v1::Pod) -> v1::Pod {
    let claim_name = pod.metadata.clone().unwrap().name;
    let claim = format!(
        "kind: PersistentVolumeClaim\nmetadata: {{name: {claim_name}}}\n\
         spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 20Mi}}}}}}"
    );
    apply(&Bossctl::of(cluster), &[&claim]).await;
    let spec = pod.spec.get_or_insert_default();
    let source = v1::PersistentVolumeClaimVolume { claim_name, read_only: false };
    spec.volumes.push(v1::Volume {
        name: "data".to_owned(),
        persistent_volume_claim: Some(source),
        ..Default::default()
    });
    let mount = v1::VolumeMount {
        name: "data".to_owned(),
        mount_path: "/data".to_owned(),
        ..Default::default()
    };
    spec.containers[0].volume_mounts.push(mount);
    pod
}

async fn wait_until_no_snapshot_is_left(cluster: &Cluster) {
    let is_empty = async || {
        let (snapshots, _) = cluster.admin().list::<v1::StorageSnapshot>("default").await.unwrap();
        wait::holds(snapshots.is_empty(), format!("{snapshots:?}"))
    };
    cluster.wait("no StorageSnapshot is left", is_empty).await;
}

#[test]
fn a_container_moves_on_request_for_a_drain_and_to_wake() {
    if !requirements::are_met(&[]) {
        return;
    }
    let spec = Spec {
        servers: 1,
        nodes: 2,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    let run_cases = async || {
        let Some(cluster) = cluster(spec, |_| ()).await else { return };
        Box::pin(a_move_keeps_processes_files_commands_and_handles(&cluster)).await;
        only_changed_memory_is_sent_during_the_pause(&cluster).await;
        a_pod_wakes_elsewhere_if_its_node_is_full(&cluster).await;
        wait_until_no_snapshot_is_left(&cluster).await;
    };
    net::in_new_namespaces(async || Box::pin(run_cases()).await)
        .expect("root can create a network namespace");
}

async fn a_move_keeps_processes_files_commands_and_handles(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    let mut pod = with_claim(cluster, counter("agent")).await;
    pod.spec.get_or_insert_default().network =
        Some(v1::Network { mode: "nat".to_owned(), ..Default::default() });
    let agent = start(&cluster.client(1), pod.clone()).await;
    let before = agent.pod().await.unwrap();
    let source = node_of(&agent).await;
    let target = cluster.node_name(usize::from(source == cluster.node_name(0)));
    let script = "exec 3> /data/open; echo one >&3; echo before; until test -e /go; do sleep 0.05; done; echo two >&3; echo after";
    let command = agent
        .start_command(Command::new(["sh", "-c", script]), CommandOptions::default())
        .await
        .unwrap();
    let first = read(&agent).await.unwrap();
    assert_fails(&bossctl, "move agent --to typo", "typo").await;
    assert_fails(&bossctl, &format!("move agent --to {source}"), "already").await;

    let call_during_the_pause = async {
        agent
            .watch_until(&before, |pod| hibernation::is_requested(pod).then_some(()))
            .await
            .unwrap();
        shell(&agent, "echo > /go").await.expect("the call waits for the move");
    };
    let arguments = ["move", "agent", "--to", target];
    let (printed, (), output) =
        tokio::join!(bossctl.succeed(&arguments), call_during_the_pause, command.output(100));
    assert_eq!(printed, format!("pods/agent moved to {target}\n"));
    assert_eq!(output.expect("the reader follows the command").stdout, b"before\nafter\n");
    assert_eq!(shell(&agent, "cat /data/open").await.unwrap(), "one\ntwo\n");
    let second = assert_continues(&agent, &first).await;
    assert_eq!(running_copies(&pod), 1);
    let after = agent.pod().await.unwrap();
    assert_eq!(lifetime::sandbox_uid(&after), lifetime::sandbox_uid(&before));
    assert_ne!(after.status.unwrap().pod_ip, before.status.unwrap().pod_ip);
    assert!(event(cluster, "agent", "Moved").await.contains(target));

    assert!(
        bossctl
            .succeed(&["drain", target])
            .await
            .contains(&format!("pods/agent moved to {source}"))
    );
    assert_continues(&agent, &second).await;
    assert_eq!(shell(&agent, "cat /data/open").await.unwrap(), "one\ntwo\n");
    // No other node is schedulable, so the pod would be lost.
    assert_fails(&bossctl, &format!("drain {source}"), "needs --force").await;
    assert_continues(&agent, &second).await;
    bossctl.succeed(&["uncordon", &source, target]).await;
}

async fn only_changed_memory_is_sent_during_the_pause(cluster: &Cluster) {
    const MEMORY_BYTES: u64 = 16 << 20;
    let client = cluster.client(1);
    let sandbox = start(&client, counter("large")).await;
    // dd holds its block in memory until the pipe is read.
    let script = format!(
        "busybox dd if=/dev/urandom of=/block bs={MEMORY_BYTES} count=1
        busybox dd if=/block bs={MEMORY_BYTES} | {{
            busybox dd bs=1 count=1; : > /held; until test -e /go; do sleep 0.05; done; cat
        }} | busybox cmp - /block"
    );
    let command = Command::new(["sh", "-c", &script]);
    let command = sandbox.start_command(command, CommandOptions::default()).await.unwrap();
    shell(&sandbox, "until test -e /held; do sleep 0.05; done").await.unwrap();
    wait_until_no_snapshot_is_left(cluster).await;
    let mut watch = client.watch(Query::all(Kind::StorageSnapshot));
    watch.next().await.unwrap();
    sandbox.move_to(None).await.unwrap();
    let last = loop {
        if let Item::Event { object, .. } = watch.next().await.unwrap()
            && let Some(status) = v1::StorageSnapshot::try_from_object(object).unwrap().status
            && status.memory
        {
            break status;
        }
    };
    let [size, sent] = [&last.size, &last.uploaded].map(|text| text.parse::<Bytes>().unwrap().0);
    assert!(size > 2 * MEMORY_BYTES && sent < MEMORY_BYTES / 2, "{last:?}");
    shell(&sandbox, ": > /go").await.unwrap();
    assert_eq!(command.wait().await.unwrap().exit_code, Some(0));
    sandbox.remove(Some(0)).await.unwrap();
}

async fn a_pod_wakes_elsewhere_if_its_node_is_full(cluster: &Cluster) {
    let client = cluster.client(1);
    let sleeper = start(&client, large_counter(cluster, "sleeper").await).await;
    let first = read(&sleeper).await.unwrap();
    let node = sleeper.hibernate(None).await.unwrap().spec.unwrap().node_name;
    let mut pod = large_counter(cluster, "successor").await;
    pod.spec
        .get_or_insert_default()
        .node_selector
        .insert("kubernetes.io/hostname".to_owned(), node.clone());
    start(&client, pod).await;
    let second = assert_continues(&sleeper, &first).await;
    assert_ne!(node_of(&sleeper).await, node);

    // A hibernated pod needs no memory on its target.
    sleeper.hibernate(None).await.unwrap();
    assert!(hibernation::is_hibernated(&sleeper.move_to(Some(&node)).await.unwrap()));
    assert!(sleeper.resume().await.unwrap());
    assert_continues(&sleeper, &second).await;
}
