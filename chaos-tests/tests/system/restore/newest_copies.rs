//! Tests that pods and claims come back in their newest state after a cluster restore, a reboot or
//! the loss of a node's disk.

mod long;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    inspect,
    moves::{counter, read},
    requirements,
    snapshots::shell,
    wait,
};
use boss_client::Sandbox;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{replace_servers, restore_alongside, switch_to_restored};
use crate::{
    containers,
    hibernation::{assert_continues, cluster, start},
    snapshots::apply,
};

/// The options and the image of a container that needs neither a network nor a registry.
const BOX: &str = "--network none --pull never --stop-timeout 0 localhost/shell";

async fn run(cluster: &Cluster, line: &str) -> String {
    Bossctl::of(cluster).succeed(&line.split(' ').collect::<Vec<_>>()).await
}

/// Repeats a command until it succeeds and prints `text`, and returns its output.
async fn wait_for_output(cluster: &Cluster, line: &str, text: &str) -> String {
    let bossctl = Bossctl::of(cluster);
    let is_printed = async || {
        let output = bossctl.run(&line.split(' ').collect::<Vec<_>>()).await;
        let is_expected = output.code == 0 && output.stdout.contains(text);
        if is_expected { Ok(output.stdout) } else { Err(format!("{output:?}")) }
    };
    cluster.wait(&format!("{line} prints {text}"), is_printed).await
}

/// Waits for an event that names a command with this beginning, and runs that.
async fn follow_advice(cluster: &Cluster, beginning: &str) {
    let events = wait_for_output(cluster, "events", &format!("`bossctl {beginning}")).await;
    let mut commands = events.split('`').filter_map(|part| part.strip_prefix("bossctl "));
    let command = commands.find(|command| command.starts_with(beginning));
    run(cluster, command.expect("the event has the command")).await;
}

/// Restores a backup that is taken before `after_backup`, and returns the new server's ID.
async fn restore(cluster: &mut Cluster, after_backup: impl AsyncFnOnce(&Cluster)) -> u64 {
    let id = restore_alongside(cluster, after_backup).await;
    switch_to_restored(cluster, id).await;
    for node in 1..cluster.layout().plan().nodes.len() {
        let config = cluster.node_state_dir(node).with_file_name("node.toml");
        replace_servers(&config, &[&cluster.addresses(1).api], &[&cluster.addresses(id).api]);
        cluster.stop_node(node).await;
        cluster.start_node(node);
    }
    id
}

/// Creates the pod `box` with scheduled snapshots, and waits until one has the file `/work`.
async fn create_workspace(cluster: &Cluster, recovery: &str) {
    let class = "kind: StorageClass\nmetadata: {name: often}\nsnapshots: {schedule: '@every 1s', retain: 2}";
    let pod = format!(
        "kind: Pod
metadata: {{name: box, annotations: {{boss.dev/snapshot-class: often}}}}
spec:
  restartPolicy: Always
  recovery: {recovery}
  terminationGracePeriodSeconds: 0
  network: {{mode: none}}
  containers:
    - name: main
      image: localhost/shell
      imagePullPolicy: Never
      command: [sh, -c, 'until test -e /dev/crash; do sleep 0.1; done']"
    );
    let bossctl = Bossctl::of(cluster);
    apply(&bossctl, &[&pod]).await;
    cluster.wait_for_phase("box", "Running").await;
    bossctl.succeed(&["exec", "box", "--", "sh", "-c", "echo precious > /work"]).await;
    apply(&bossctl, &[class]).await;
    wait_for_output(cluster, "get storagesnapshots", "Ready").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_that_has_moved_since_the_backup_keeps_its_processes_and_its_claim() {
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(mut cluster) = cluster(spec, |_| ()).await else { return };
    let agent = start(&cluster.client(1), counter("agent")).await;
    let first = read(&agent).await.expect("the counter runs");
    run(&cluster, &format!("run -d --name box -v rows:/data {BOX} sleep 600")).await;
    run(&cluster, &format!("run -d --name stopped {BOX} sleep 600")).await;
    let after_backup = async |cluster: &Cluster| {
        for line in ["exec stopped -- sh -c :>/kept", "stop stopped", "move stopped"] {
            run(cluster, line).await;
        }
        run(cluster, "move agent").await;
        run(cluster, "move box").await;
        let sandbox = Sandbox::named(&cluster.client(1), "default", "box");
        shell(&sandbox, "echo new > /data/table").await.expect("the pod runs");
        // The same node then has the volume of a pod that the backup does not know.
        run(cluster, &format!("run -d --name newer -v later:/data {BOX} sleep 600")).await;
    };
    let id = restore(&mut cluster, after_backup).await;

    wait_for_output(&cluster, "exec box -- cat /data/table", "new").await;
    wait_for_output(&cluster, "exec agent -- echo adopted", "adopted").await;
    assert_continues(&Sandbox::named(&cluster.client(id), "default", "agent"), &first).await;
    wait_for_output(&cluster, "events", "pod default/newer is newer than the backup").await;
    follow_advice(&cluster, "volume restore").await;
    follow_advice(&cluster, "start stopped").await;
    wait_for_output(&cluster, "exec stopped -- busybox ls /kept", "kept").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_with_scheduled_snapshots_keeps_its_files_or_gets_them_back() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    create_workspace(&cluster, "{policy: Manual}").await;
    let pod = cluster.wait_for_phase("box", "Running").await;
    let process = inspect::process_of(&pod).expect("the pod has a process");
    cluster.kill_node(0);
    kill(Pid::from_raw(process.pid), Signal::SIGKILL).expect("the process runs");
    cluster.wait("the pod has ended", async || wait::holds(!process.is_alive(), "it runs")).await;
    cluster.start_node(0);
    wait_for_output(&cluster, "exec box -- cat /work", "precious").await;

    // The command may end with the container. No snapshot has the files of /dev.
    Bossctl::of(&cluster).run(&["exec", "box", "--", "sh", "-c", ": > /dev/crash"]).await;
    wait_for_output(&cluster, "events", "SnapshotAvailable").await;
    let has_pruned = async || {
        let listed = run(&cluster, "get storagesnapshots").await;
        wait::holds(listed.matches("Ready").count() > 2, listed)
    };
    cluster.wait("the empty container has all its snapshots", has_pruned).await;
    follow_advice(&cluster, "snapshot restore").await;
    assert_eq!(run(&cluster, "exec box -- cat /work").await, "precious\n");

    run(&cluster, &format!("run -d --name other {BOX} sleep 600")).await;
    // The schedule may prune a snapshot between the two commands.
    let is_refused = async || {
        let names = run(&cluster, "get storagesnapshots -o name").await;
        let name = names.trim().rsplit('/').next().unwrap_or_default();
        let output = Bossctl::of(&cluster).run(&["snapshot", "restore", "other", name]).await;
        assert_ne!(output.code, 0, "another pod has restored {name}");
        wait::holds(output.stderr.contains("not a snapshot of this sandbox"), output.stderr)
    };
    cluster.wait("another pod cannot restore the snapshot", is_refused).await;
}
