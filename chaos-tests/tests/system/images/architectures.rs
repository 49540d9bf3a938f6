//! Tests scheduling in a cluster of two architectures. The servers go by the nodes' labels, so an
//! x86-64 machine can provide both nodes.

use std::fs;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    registry::{LOGIN, Registry, RegistryAuth},
    wait,
};
use bossctl_bootstrap::dev::shell_image;

use super::{pod, secret};

/// Pushes the shell image as one for this architecture.
async fn push(registry: &Registry, architecture: &str) -> String {
    let mut archive = shell_image::build().expect("this machine has a shell");
    let start = archive.windows(5).rposition(|text| text == b"amd64").expect("it has a platform");
    archive[start..start + 5].copy_from_slice(architecture.as_bytes());
    let path = registry.dir().join("shell.tar");
    fs::write(&path, archive).expect("the file is writable");
    let source = format!("docker-archive:{}", path.display());
    registry.push(&source, &format!("shell:{architecture}")).await.expect("the push succeeds")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_goes_only_to_an_architecture_that_runs_its_image() {
    let registry = Registry::start(RegistryAuth::Password).await.expect("the registry starts");
    let arm_image = push(&registry, "arm64").await;
    let amd_image = push(&registry, "amd64").await;
    let cluster = Cluster::prepare(Spec { servers: 1, nodes: 2, ..Spec::default() });
    registry.configure_nodes(&cluster).expect("the nodes have a configuration");
    let path = cluster.layout().node_directory(&cluster.layout().plan().nodes[1]).join("node.toml");
    let text = fs::read_to_string(&path).expect("the node has a configuration");
    fs::write(path, text.replace("[labels]", "[labels]\n'kubernetes.io/arch' = 'arm64'"))
        .expect("the file is writable");
    let cluster = cluster.bring_up().await;
    let bossctl = Bossctl::of(&cluster);
    let apply = async |manifest: String| {
        let output = bossctl.run_with_input(&["apply", "-f", "-"], &manifest).await;
        assert_eq!(output.code, 0, "{}", output.stderr);
    };
    let check = async |name: &str, image: &str, expected: &str| {
        apply(pod(name, image, "  imagePullSecrets: [{name: registry}]")).await;
        cluster
            .wait_for_pod(name, expected, |pod| {
                let node = pod.spec.clone().unwrap_or_default().node_name;
                let message = pod.status.clone().unwrap_or_default().message;
                let outcome = if node.is_empty() { message } else { format!("bound to {node}") };
                wait::holds(outcome.contains(expected), outcome)
            })
            .await;
    };
    apply(secret(&registry.name(), LOGIN.1)).await;
    check("arm", &arm_image, "bound to node-2").await;
    check("amd", &amd_image, "bound to node-1").await;
    cluster.wait_for_phase("amd", "Running").await;
    bossctl.succeed(&["snapshot", "create", "amd", "saved"]).await;
    bossctl.succeed(&["stop", "amd"]).await;
    let moved = bossctl.run(&["move", "amd"]).await;
    assert!(moved.code != 0 && moved.stderr.contains("is arm64"), "{moved:?}");

    bossctl.succeed(&["cordon", "node-1"]).await;
    check("pulled", &amd_image, "is arm64").await;
    check("restored", "snapshot.boss.dev/saved", "is arm64").await;
    check("missing", &format!("{amd_image}-missing"), "bound to node-2").await;
    bossctl.succeed(&["uncordon", "node-1"]).await;
    for name in ["pulled", "restored"] {
        cluster.wait_for_phase(name, "Running").await;
    }
}
