//! Tests synchronized mounts in a microVM, whose stopped files are reached through a temporary guest.

use boss_chaos_tests::{cluster::Cluster, docker, serve::Serve, vms};
use bossctl_bootstrap::dev::shell_image;

use super::*;

#[test]
fn a_microvm_has_mounted_files_and_directories() {
    if !Docker::is_installed() || !requirements::are_met(&[]) || !vms::can_run() {
        return;
    }
    let scenario = async || {
        let placement = Placement::Isolated(Isolation::default());
        let mut cluster = Cluster::prepare(Spec { servers: 1, placement, ..Spec::default() });
        cluster.configure_nodes("[providers.microvm]\naccelerator = 'emulation'");
        shell_image::preload(cluster.layout()).unwrap();
        cluster.isolate_machines(placement).await;
        let mut docker = Docker::on(cluster.bring_up().await).await;
        vms::wait_for_provider(&docker.cluster, "microvm", |provider| provider.healthy).await;
        docker.serve = Serve::start(&docker.cluster, &["--class", "microvm"]).await;
        docker.cli = docker::client(&docker.cluster, &docker.serve, Docker::path("bin/docker"));
        let dir = prepare(&docker).await;
        fs::create_dir(dir.join("w")).unwrap();
        for name in ["w/covered", "file"] {
            fs::write(dir.join(name), name).unwrap();
        }
        let mounts = [("w", "/w"), ("file", "/w/covered")]
            .map(|(name, target)| format!("{}/{name}:{target}", dir.display()));
        let script = "cat /w/covered; echo -n ' more' >>/w/covered; echo -n new >/w/output";
        assert_eq!(run(&docker, &mounts, script).await, "file");
        let contents = ["file", "w/covered", "w/output"].map(|name| read(dir.join(name)));
        assert_eq!(contents, ["file more", "w/covered", "new"]);

        docker.run(&format!("run -d --name box -v {} {IMAGE} sleep 600", mounts[0])).await;
        exec(&docker, "busybox mv /w/output /w/moved").await;
        assert_eq!(["w/output", "w/moved"].map(|name| read(dir.join(name))), ["", "new"]);
    };
    net::in_new_namespaces(async || Box::pin(scenario()).await).unwrap();
}
