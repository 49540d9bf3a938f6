//! Tests tracing. `traces.py` is the collector, makes the requests and checks their spans.

use std::{fs, os::unix::fs::PermissionsExt};

use boss_chaos_tests::{
    binaries,
    cluster::{Cluster, Spec},
    kubernetes_clients::Clients,
    ports, run_dir,
};
use bossctl_bootstrap::dev::shell_image;

use super::{source_path, with_sdk};

/// Runs one class of tests against a follower.
async fn run(class: &str) {
    if !Clients::are_installed() {
        return;
    }
    let cluster = Cluster::prepare(Spec { servers: 2, nodes: 1, ..Spec::default() });
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    let reserved = ports::reserve(&run_dir::root().join("ports")).expect("a port is free");
    let port = reserved.number();
    let headers = cluster.dir().join("collector-headers");
    fs::write(&headers, "Api-Key: collector-key\n").expect("the directory is writable");
    fs::set_permissions(&headers, fs::Permissions::from_mode(0o600)).expect("the file exists");
    let section =
        format!("[tracing]\nendpoint = 'http://127.0.0.1:{port}'\nheaders_file = {headers:?}\n");
    cluster.configure_nodes(&section);
    for id in cluster.server_ids() {
        let path = cluster.layout().server_directory(cluster.addresses(id)).join("server.toml");
        let text = fs::read_to_string(&path).expect("failed to read server.toml");
        fs::write(&path, format!("{text}\n{section}")).expect("failed to write server.toml");
    }
    let cluster = cluster.bring_up().await;
    let leader = cluster.leader().await;
    let follower = cluster.server_ids().find(|id| *id != leader).expect("there are two servers");
    let variables = vec![
        ("COLLECTOR_PORT", port.to_string().into()),
        ("FOLLOWER", cluster.addresses(follower).api.clone().into()),
        ("ADMIN_TOKEN", cluster.token("admin", &["system:admins"]).into()),
        ("BOSSCTL", binaries::find("bossctl").expect("bossctl is built")),
    ];
    let script = source_path("chaos-tests/tests/system/python/traces.py");
    with_sdk(&cluster, variables).await.succeed(&[script.as_str(), class]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_leads_from_the_caller_to_the_process() {
    run("Requests").await;
}

mod long {
    #[tokio::test(flavor = "multi_thread")]
    async fn traces_cover_failures_and_survive_a_failing_collector() {
        super::run("Failures").await;
    }
}
