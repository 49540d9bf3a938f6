//! Tests builds whose steps, leader or node fail.

use boss_chaos_tests::cluster::{Cluster, Spec};
use boss_proto::v1;

use super::{BLOCKED, RANDOM, build, file_of, finish, phases, release, start, step_pods, wait_for};
use crate::containers;

/// Waits until the step after `FROM` and `RANDOM` has a pod.
async fn blocked_step(cluster: &Cluster, name: &str) -> v1::BuildStepStatus {
    let has_pod =
        |status: &v1::BuildStatus| status.steps.get(2).is_some_and(|step| !step.pod_uid.is_empty());
    wait_for(cluster, name, has_pod).await.steps.remove(2)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_build_names_its_line_and_leaves_the_tag_unchanged() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    build(&cluster, "-t app", &["RUN echo good > /file"]).await;
    for (options, step, message, debug_file) in [
        ("", "RUN echo bad > /file; exit 7", "code 7", Some("bad\n")),
        ("--step-timeout 3s", "RUN echo slow > /file; sleep 600", "step timeout", Some("slow\n")),
        ("", r#"RUN ["/missing"]"#, "/missing", None),
        ("--disk 1Mi", "RUN busybox head -c 2000000 /dev/urandom > /file", "raise the limit", None),
        ("", "COPY file /", "no context", None),
    ] {
        let name = start(&cluster, &format!("-t app {options}"), &[step]).await;
        let status = finish(&cluster, &name, "Failed").await;
        assert!(status.line == 2 && status.message.contains(message), "{status:?}");
        if let Some(expected) = debug_file {
            assert_eq!(file_of(&cluster, &status.debug_image).await, expected);
        }
    }
    assert_eq!(file_of(&cluster, "app").await, "good\n");
    step_pods(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_continues_a_running_step() {
    let mut cluster = containers::cluster(Spec::default()).await;
    let name = start(&cluster, "-t app", &[RANDOM, BLOCKED]).await;
    let before = blocked_step(&cluster, &name).await;
    let leader = cluster.leader().await;
    cluster.kill_server(leader);
    cluster.start_server(leader);
    cluster.wait_for_server(leader).await;
    cluster.wait_for_node(0).await;
    release(&cluster, 1).await;
    let status = finish(&cluster, &name, "Succeeded").await;
    assert_eq!(status.steps[2].pod_uid, before.pod_uid);
    assert_eq!(file_of(&cluster, "app").await.lines().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_step_runs_again_if_its_node_has_lost_the_layer() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    build(&cluster, "", &[RANDOM]).await;
    let layers = std::fs::read_dir(cluster.node_state_dir(0).join("images/layers")).unwrap();
    for layer in layers.flatten().filter(|layer| layer.path().join("fs/file").exists()) {
        std::fs::remove_dir_all(layer.path()).unwrap();
    }
    let status = build(&cluster, "", &[RANDOM, "RUN cat /file"]).await;
    assert_eq!(phases(&status), ["Cached", "Succeeded", "Succeeded"]);
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_build_moves_off_a_lost_node_and_fails_when_none_is_left() {
        let mut cluster =
            containers::cluster(Spec { servers: 1, nodes: 2, ..Spec::default() }).await;
        let name = start(&cluster, "", &[RANDOM, BLOCKED]).await;
        let lost = usize::from(blocked_step(&cluster, &name).await.node_name == "node-2");
        cluster.kill_node(lost);
        wait_for(&cluster, &name, |status| {
            status.steps[2].node_name == cluster.node_name(1 - lost)
        })
        .await;
        cluster.kill_node(1 - lost);
        let status = finish(&cluster, &name, "Failed").await;
        assert!(status.line == 3 && status.message.contains("get nodes"), "{status:?}");
    }
}
