//! Runs the examples of the migration guides, and a client of `fastpath.v2`, against one cluster.

use std::{fs, path::PathBuf};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    kubernetes_clients::Clients,
    manifests, net, requirements,
    serve::Serve,
};
use bossctl_bootstrap::dev::shell_image;

#[test]
fn the_examples_of_the_migration_guides_work() {
    if !requirements::are_met(&[]) || !Clients::are_installed() {
        return;
    }
    net::in_new_namespaces(async || run().await).expect("root can create a network namespace");
}

async fn run() {
    let placement = Placement::Isolated(Isolation::default());
    let mut cluster = Cluster::prepare(Spec { servers: 1, nodes: 1, placement, ..Spec::default() });
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    let proxy = cluster.enable_proxy("")[0];
    cluster.isolate_machines(placement).await;
    let cluster = cluster.bring_up().await;
    let serve = Serve::start(&cluster, &[]).await;
    let ca = cluster.dir().join("clients-ca.pem");
    fs::write(&ca, cluster.ca_pem()).expect("the run's directory is writable");
    let variables: Vec<(&str, PathBuf)> = vec![
        ("BOSSCTL", binaries::find("bossctl").expect("bossctl is built")),
        ("K9S", Clients::path("k9s")),
        ("SERVE_URL", serve.url().into()),
        ("SERVER", cluster.addresses(1).api.clone().into()),
        ("PROXY_ADDRESS", proxy.to_string().into()),
        ("SSL_CERT_FILE", ca),
        ("TENANT_TOKEN", cluster.token("alice", &[]).into()),
        ("no_proxy", "*".into()),
        ("no_grpc_proxy", "*".into()),
    ];
    let python = Bossctl::of(&cluster).with_program(Clients::path("python"), variables);
    let tests = manifests::examples().join("../../chaos-tests/tests/system/migration");
    python.succeed(&["-B", "-m", "unittest", "discover", "-s", &tests.display().to_string()]).await;
}
