//! Tests a container's lifecycle on a cluster, from manifest to deletion, including an agent kill.

mod security;

use std::{fs, io};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    inspect, manifests, wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;

/// Starts a cluster whose nodes have the `localhost/shell` image.
pub(crate) async fn cluster(spec: Spec) -> Cluster {
    let mut cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    cluster.isolate_machines(spec.placement).await;
    cluster.bring_up().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_supports_exec_adoption_stop_and_start_and_leaves_nothing_behind() {
    let mut cluster = cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["apply", "-f", &manifests::example("container-pod.yaml")]).await;
    let pod = cluster.wait_for_phase("shell", "Running").await;
    let process = inspect::process_of(&pod).expect("the pod has a process");
    cluster
        .wait("the greeting is in the log", async || {
            let text = bossctl.succeed(&["logs", "shell"]).await;
            wait::holds(text == "hello from shell, process 3\n", text)
        })
        .await;
    let exec = async |command: &str| {
        let output = bossctl.run(&["exec", "shell", "--", "sh", "-c", command]).await;
        (output.code, output.stdout.trim().to_owned())
    };
    assert_eq!(exec("hostname; echo kept > /file; exit 7").await, (7, "shell".to_owned()));

    cluster.kill_node(0);
    assert!(process.is_alive(), "the container died with the agent");
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    let pod = cluster.wait_for_phase("shell", "Running").await;
    assert_eq!(
        inspect::process_of(&pod).map(|process| process.pid),
        Some(process.pid),
        "the new agent adopted the container"
    );

    let set_run_state = async |cluster: &Cluster, run_state: &str| {
        let admin = cluster.admin();
        let mut pod = admin.get::<v1::Pod>("default", "shell").await.expect("the object exists");
        pod.spec.get_or_insert_default().run_state = run_state.to_owned();
        admin.update(pod).await.expect("the update succeeds");
    };
    set_run_state(&cluster, "Stopped").await;
    cluster
        .wait_for_pod("shell", "is stopped", |pod| {
            let reason = pod.status.clone().unwrap_or_default().reason;
            wait::holds(reason == "Stopped", reason)
        })
        .await;
    assert!(!process.is_alive());
    set_run_state(&cluster, "Running").await;
    cluster.wait_for_phase("shell", "Running").await;
    assert_eq!(exec("cat /file").await, (0, "kept".to_owned()));

    bossctl.succeed(&["delete", "pod", "shell"]).await;
    cluster.wait_until_deleted::<v1::Pod>("default", "shell").await;
    let sandboxes = fs::read_dir(cluster.node_state_dir(0).join("sandboxes"))
        .expect("the directory is readable");
    let leftovers: Vec<_> =
        sandboxes.collect::<io::Result<_>>().expect("the directory is readable");
    assert!(leftovers.is_empty(), "{leftovers:?}");
    let mounts = fs::read_to_string("/proc/self/mountinfo").expect("the file is readable");
    assert!(!mounts.contains(&*cluster.dir().to_string_lossy()), "{mounts}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_container_keeps_its_layers_when_the_image_index_is_lost() {
    let mut cluster = cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    bossctl.succeed(&["apply", "-f", &manifests::example("container-pod.yaml")]).await;
    cluster.wait_for_phase("shell", "Running").await;
    cluster.kill_node(0);
    let images = cluster.node_state_dir(0).join("images");
    fs::write(images.join("index.json"), "{").expect("the index is writable");
    cluster.start_node(0);
    cluster
        .wait("the new agent prunes its images", async || {
            let output = bossctl.run(&["image", "prune", "--all"]).await;
            wait::holds(output.code == 0, output.stderr)
        })
        .await;
    let listing = bossctl.succeed(&["exec", "shell", "--", "ls", "/bin/cat"]).await;
    assert_eq!(listing, "/bin/cat\n");

    bossctl.succeed(&["delete", "pod", "shell"]).await;
    cluster.wait_until_deleted::<v1::Pod>("default", "shell").await;
    bossctl.succeed(&["image", "prune", "--all"]).await;
    let layers = fs::read_dir(images.join("layers")).expect("the directory is readable");
    assert_eq!(layers.count(), 0);
}
