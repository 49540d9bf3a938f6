//! Tests hibernating, waking and moving a pod with several containers.

use std::fs;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    moves::wait_for_hibernation,
};
use boss_client::Sandbox;
use boss_proto::hibernation;

use super::{assert_fails, cluster};
use crate::snapshots::apply;

/// `main` sends a counter to the sidecar `proxy` over one connection, and `proxy` appends it to a
/// volume in memory. `helper` counts in `/dev/shm`. Each has a random ID in memory and in a file.
const TEAM: &str = "kind: Pod
metadata: {name: team}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: memory, emptyDir: {medium: Memory}}, {name: disk, emptyDir: {}}]
  initContainers:
  - name: setup
    image: localhost/shell
    imagePullPolicy: Never
    command: [sh, -c, 'echo ran >> /disk/setup; test -p /disk/pipe || busybox mkfifo /disk/pipe']
    volumeMounts: [{name: disk, mountPath: /disk}]
  - name: proxy
    restartPolicy: Always
    image: localhost/shell
    imagePullPolicy: Never
    command:
    - sh
    - -c
    - |
      cat /proc/sys/kernel/random/uuid >> /id; echo proxy started
      sleep 3600 | busybox nc -l -p 7000 >> /memory/received
    volumeMounts: [{name: memory, mountPath: /memory}]
  containers:
  - name: helper
    image: localhost/shell
    imagePullPolicy: Never
    init: true
    command:
    - sh
    - -c
    - |
      cat /proc/sys/kernel/random/uuid >> /id; exec >> /dev/shm/counted
      while :; do n=$((n + 1)); echo $n; sleep 0.05; done
    volumeMounts: [{name: disk, mountPath: /disk}]
  - name: main
    image: localhost/shell
    imagePullPolicy: Never
    init: true
    command:
    - sh
    - -c
    - |
      cat /proc/sys/kernel/random/uuid >> /id
      until busybox grep -q ':1B58 ' /proc/net/tcp /proc/net/tcp6; do sleep 0.02; done
      while :; do n=$((n + 1)); echo $n; sleep 0.05; done | busybox nc 127.0.0.1 7000
    volumeMounts: [{name: memory, mountPath: /memory, readOnly: true}, {name: disk, mountPath: /disk}]
";
const CONTAINERS: [&str; 3] = ["proxy", "helper", "main"];
/// Waits until both counters have grown, and prints the lines that are missing or repeated.
const CHECK_COUNTERS: &str = "for file in /memory/received /dev/shm/counted; do
      until test -s $file; do sleep 0.02; done
      lines=$(busybox wc -l < $file)
      until test $(busybox wc -l < $file) -gt $((lines + 1)); do sleep 0.02; done
      busybox awk '$1 != NR' $file
    done; cat /disk/setup";

async fn sh(bossctl: &Bossctl, container: &str, script: &str) -> String {
    bossctl.succeed(&["exec", "team", "-c", container, "--", "sh", "-c", script]).await
}

/// Asserts that the containers work together, and returns their IDs.
async fn check_team(bossctl: &Bossctl) -> Vec<String> {
    assert_eq!(sh(bossctl, "main", CHECK_COUNTERS).await, "ran\n");
    let mut ids = Vec::new();
    let mut namespaces = Vec::new();
    for container in CONTAINERS {
        let script = "cat /id; for kind in ipc uts net; do busybox readlink /proc/1/ns/$kind; done";
        let output = sh(bossctl, container, script).await;
        let (id, shared) = output.split_once('\n').unwrap();
        ids.push(id.to_owned());
        namespaces.push(shared.to_owned());
    }
    assert!(namespaces.iter().all(|shared| *shared == namespaces[0]), "{namespaces:?}");
    let host = fs::read_link("/proc/self/ns/ipc").unwrap();
    assert!(!namespaces[0].contains(host.to_str().unwrap()));
    ids
}

async fn start_team(cluster: &Cluster) -> Sandbox {
    apply(&Bossctl::of(cluster), &[TEAM]).await;
    let team = Sandbox::named(&cluster.client(1), "default", "team");
    team.wait_ready(WAIT_TIMEOUT).await.unwrap();
    team
}

/// Returns the index of the pod's node, and its uid.
async fn locate(cluster: &Cluster, team: &Sandbox) -> (usize, String) {
    let pod = team.pod().await.unwrap();
    (usize::from(pod.spec.unwrap().node_name == cluster.node_name(1)), pod.metadata.unwrap().uid)
}

#[tokio::test(flavor = "multi_thread")]
async fn all_containers_of_a_pod_hibernate_wake_and_move_or_none() {
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(cluster) = cluster(spec, |_| ()).await else { return };
    let bossctl = Bossctl::of(&cluster);
    let team = start_team(&cluster).await;
    let ids = check_team(&bossctl).await;

    no_container_is_saved_if_one_cannot_be(&bossctl).await;
    assert_eq!(check_team(&bossctl).await, ids);
    no_container_runs_if_one_cannot_be_restored(&cluster, &team).await;
    assert_eq!(check_team(&bossctl).await, ids);

    bossctl.succeed(&["move", "team"]).await;
    assert_eq!(check_team(&bossctl).await, ids);
    assert_eq!(bossctl.succeed(&["logs", "team", "-c", "proxy"]).await, "proxy started\n");
    let status = team.pod().await.unwrap().status.unwrap();
    let mut containers = status.container_statuses.iter().chain(&status.init_container_statuses);
    assert!(containers.all(|container| container.restart_count == 0), "{status:?}");

    // Each container adds an ID to its own file at each start.
    for verb in ["stop", "move", "start"] {
        bossctl.succeed(&[verb, "team"]).await;
    }
    team.wait_ready(WAIT_TIMEOUT).await.unwrap();
    for (container, id) in CONTAINERS.into_iter().zip(ids) {
        assert!(sh(&bossctl, container, "cat /id").await.starts_with(&id), "{container}");
    }
}

async fn no_container_is_saved_if_one_cannot_be(bossctl: &Bossctl) {
    let hibernate = "suspend --hibernate team";
    // The child keeps the descriptor after the command has exited.
    let hold = |path| format!("exec 3<> {path}; sleep 3600 > /dev/null 2>&1 & echo $! > /holder");
    let release = "read pid < /holder; kill $pid; while test -e /proc/$pid; do sleep 0.02; done";
    for container in ["helper", "main"] {
        sh(bossctl, container, &hold("/disk/pipe")).await;
    }
    assert_fails(bossctl, hibernate, "containers helper and main share the open pipe").await;
    for container in ["helper", "main"] {
        sh(bossctl, container, release).await;
    }

    // The last container fails, when the others are already saved.
    let link = "echo > /disk/a; busybox ln /disk/a /disk/b";
    sh(bossctl, "main", &format!("{link}; {}; busybox rm /disk/a", hold("/disk/a"))).await;
    assert_fails(bossctl, hibernate, "container main: ").await;
    sh(bossctl, "main", release).await;
}

async fn no_container_runs_if_one_cannot_be_restored(cluster: &Cluster, team: &Sandbox) {
    let bossctl = Bossctl::of(cluster);
    // This appends to a file on disk whenever the helper runs.
    let tick = "(while :; do echo >> /disk/ticks; sleep 0.01; done) &> /dev/null &
        until test -s /disk/ticks; do sleep 0.01; done";
    sh(&bossctl, "helper", tick).await;
    bossctl.succeed(&["suspend", "--hibernate", "team"]).await;
    let (node, uid) = locate(cluster, team).await;
    let state = cluster.node_state_dir(node);
    let ticks = || fs::read(state.join("volumes").join(&uid).join("disk/ticks")).unwrap().len();
    let saved_ticks = ticks();
    let image = state.join("sandboxes").join(&uid).join("checkpoint/containers/main/pages-1.img");
    let aside = state.join("pages");
    fs::rename(&image, &aside).unwrap();
    assert_fails(&bossctl, "resume team", "container main: cannot restore").await;
    bossctl.succeed(&["suspend", "--hibernate", "team"]).await;
    assert!(hibernation::is_hibernated(&team.pod().await.unwrap()));
    assert_eq!(ticks(), saved_ticks);
    fs::rename(&aside, &image).unwrap();
}

mod long {
    use boss_chaos_tests::bucket::Bucket;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_shared_volume_in_memory_that_no_container_has_room_for_is_not_saved() {
        let Some(cluster) = cluster(Spec::default(), |_| ()).await else { return };
        let bossctl = Bossctl::of(&cluster);
        let container = |name| {
            format!(
                "{{name: {name}, image: localhost/shell, imagePullPolicy: Never, init: true, command: [sleep, '600'], \
                 volumeMounts: [{{name: memory, mountPath: /memory}}], resources: {{limits: {{memory: 48Mi}}}}}}"
            )
        };
        let pod = format!(
            "kind: Pod\nmetadata: {{name: team}}\nspec: {{terminationGracePeriodSeconds: 0, \
             volumes: [{{name: memory, emptyDir: {{medium: Memory}}}}], containers: [{}, {}]}}",
            container("main"),
            container("helper")
        );
        apply(&bossctl, &[&pod]).await;
        cluster.wait_for_phase("team", "Running").await;
        for name in ["main", "helper"] {
            sh(&bossctl, name, &format!("busybox head -c 30000000 /dev/zero > /memory/{name}"))
                .await;
        }
        assert_fails(&bossctl, "suspend --hibernate team", "memory limit of 48 MiB").await;
        sh(&bossctl, "main", "busybox rm /memory/main").await;
        bossctl.succeed(&["suspend", "--hibernate", "team"]).await;
        assert_eq!(sh(&bossctl, "main", "busybox wc -c < /memory/helper").await, "30000000\n");
    }

    async fn restart_agents(cluster: &mut Cluster) {
        for node in 0..2 {
            cluster.kill_node(node);
            cluster.start_node(node);
            cluster.wait_for_node(node).await;
        }
        wait_for_hibernation(cluster, 2).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn all_containers_of_a_pod_outlive_agents_and_go_through_the_bucket() {
        let Some(bucket) = Bucket::start().await else { return };
        let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
        let Some(mut cluster) = cluster(spec, |cluster| bucket.configure(cluster, "")).await else {
            return;
        };
        let bossctl = Bossctl::of(&cluster);
        start_team(&cluster).await;
        let ids = check_team(&bossctl).await;

        // The pod does not run on the second node, whose new agent exports what it has imported.
        bossctl.succeed(&["suspend", "--hibernate", "team"]).await;
        for _ in 0..2 {
            restart_agents(&mut cluster).await;
            bossctl.succeed(&["move", "team"]).await;
        }
        restart_agents(&mut cluster).await;
        assert_eq!(check_team(&bossctl).await, ids);

        restart_agents(&mut cluster).await;
        bossctl.succeed(&["suspend", "--hibernate", "--bucket", "team"]).await;
        assert_eq!(check_team(&bossctl).await, ids);
    }
}
