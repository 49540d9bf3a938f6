//! Tests the Python SDK from its built wheel, and `bossctl mcp` with the official MCP client.

mod traces;

use std::{fs, path::PathBuf};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    kubernetes_clients::Clients,
    manifests, wait,
};
use bossctl_bootstrap::dev::shell_image;

use crate::containers;

const IMAGE: &str = "localhost/shell:latest";

fn source_path(path: &str) -> String {
    manifests::examples().join("../..").join(path).display().to_string()
}

fn python(cluster: &Cluster, mut variables: Vec<(&'static str, PathBuf)>) -> Bossctl {
    variables.push(("PYTHONDONTWRITEBYTECODE", "1".into()));
    Bossctl::of(cluster).with_program(Clients::path("python"), variables)
}

/// Builds the wheel and returns a Python that imports from it, so that a file missing from the
/// wheel fails the test.
async fn with_sdk(cluster: &Cluster, mut variables: Vec<(&'static str, PathBuf)>) -> Bossctl {
    variables.push(("PYTHONPATH", build_wheel(cluster).await));
    python(cluster, variables)
}

pub(crate) async fn build_wheel(cluster: &Cluster) -> PathBuf {
    const BUILD: &str = "import os, sys, hatchling.build as b; os.chdir(sys.argv[1]); print(b.build_wheel(sys.argv[2]))";
    let project = source_path("python");
    let directory = cluster.dir().display().to_string();
    let wheel = python(cluster, Vec::new()).succeed(&["-c", BUILD, &project, &directory]).await;
    cluster.dir().join(wheel.trim())
}

async fn cluster_with_proxy() -> (Cluster, String) {
    let mut cluster = Cluster::prepare(Spec::default());
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    let proxy = cluster.enable_proxy("")[0].to_string();
    (cluster.bring_up().await, proxy)
}

async fn wait_for_no_pods(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    let has_no_pods = async || {
        let remaining = bossctl.succeed(&["get", "pods", "-o", "name"]).await;
        wait::holds(remaining.is_empty(), remaining)
    };
    cluster.wait("no pod is left", has_no_pods).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_passes_its_tests() {
    if !Clients::are_installed() {
        return;
    }
    let (cluster, proxy) = cluster_with_proxy().await;
    let token = cluster.token("admin", &["system:admins"]);
    let variables = vec![("PROXY_ADDRESS", proxy.into()), ("ADMIN_TOKEN", token.into())];
    with_sdk(&cluster, variables).await.succeed(&[source_path("python/tests/test_sdk.py")]).await;
    wait_for_no_pods(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_copies_directories() {
    if !Clients::are_installed() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let python = with_sdk(&cluster, Vec::new()).await;
    python.succeed(&[source_path("python/tests/test_directories.py")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_waits_in_the_queue() {
    if !Clients::are_installed() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let quota = "{apiVersion: boss.dev/v1, kind: ResourceQuota, metadata: {name: q}, spec: {hard: {limits.cpu: 2}}}";
    assert_eq!(Bossctl::of(&cluster).run_with_input(&["apply", "-f", "-"], quota).await.code, 0);
    let python = with_sdk(&cluster, Vec::new()).await;
    python.succeed(&[source_path("python/tests/test_queue.py")]).await;
    wait_for_no_pods(&cluster).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_sdk_hibernates_and_moves_sandboxes() {
        if !Clients::are_installed() {
            return;
        }
        let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
        let Some(cluster) = crate::hibernation::cluster(spec, |_| ()).await else { return };
        let python = with_sdk(&cluster, Vec::new()).await;
        python.succeed(&[source_path("python/tests/test_moves.py")]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_builds_images() {
    if !Clients::are_installed() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let python = with_sdk(&cluster, Vec::new()).await;
    python.succeed(&[source_path("python/tests/test_build.py")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_examples_run() {
    if !Clients::are_installed() {
        return;
    }
    let cluster = containers::cluster(Spec::default()).await;
    let python = with_sdk(&cluster, Vec::new()).await;
    let examples = [
        ("hello", "42\nexit code 3\n"),
        ("stream", "step 1\nstep 2\nstep 3\nfinished\n"),
        ("fork", "prepared, attempt 0\nprepared, attempt 1\nprepared, attempt 2\nprepared\n"),
        ("pool", "hello ann\n"),
        ("evaluate", "180 passed, 20 failed\n"),
    ];
    assert_eq!(fs::read_dir(source_path("python/examples")).unwrap().count(), examples.len());
    for (name, expected) in examples {
        let example = source_path(&format!("python/examples/{name}.py"));
        assert_eq!(python.succeed(&[example.as_str(), IMAGE]).await, expected, "{name}");
    }
    wait_for_no_pods(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sdk_operations_apply_exactly_once_while_servers_and_the_agent_are_killed() {
    if !Clients::are_installed() {
        return;
    }
    let mut cluster = containers::cluster(Spec { servers: 3, ..Spec::default() }).await;
    let python = with_sdk(&cluster, Vec::new()).await;
    let running = python.start(&[source_path("python/tests/failover.py")], None);
    let wait_for_progress = async |cluster: &Cluster| {
        let rounds = || running.stdout().lines().count();
        let target = rounds() + 2;
        let has_progressed = async || wait::holds(rounds() >= target, running.stderr());
        cluster.wait("the script completes two more rounds", has_progressed).await;
    };
    wait_for_progress(&cluster).await;
    // Kill each server in turn, to hit both the leader and the one that the script uses.
    for id in cluster.server_ids() {
        cluster.kill_server(id);
        wait_for_progress(&cluster).await;
        cluster.start_server(id);
        cluster.wait_for_server(id).await;
    }
    cluster.kill_node(0);
    cluster.start_node(0);
    wait_for_progress(&cluster).await;
    fs::write(python.home().join("stop"), "").unwrap();
    let output = running.wait().await;
    assert_eq!(output.code, 0, "{}", output.stderr);
    wait_for_no_pods(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_published_mcp_client_uses_every_tool() {
    if !Clients::are_installed() {
        return;
    }
    let (cluster, _) = cluster_with_proxy().await;
    let bossctl = binaries::find("bossctl").unwrap().display().to_string();
    let script = source_path("chaos-tests/tests/system/python/mcp_tools.py");
    let retained = python(&cluster, Vec::new()).succeed(&[script.as_str(), &bossctl, IMAGE]).await;
    let bossctl = Bossctl::of(&cluster);
    let only_retained_remains = async || {
        let remaining = bossctl.succeed(&["get", "pods", "-o", "name"]).await;
        wait::holds(remaining == format!("pods/{retained}"), remaining)
    };
    cluster.wait("the session's sandboxes are deleted with it", only_retained_remains).await;
}
