//! Tests Prometheus and OpenTofu, which `.ci/install kubernetes-programs` provides.

use std::{fs, time::Duration};

use boss_chaos_tests::{binaries, bossctl_run::Bossctl, wait};

use super::{script, workloads::with_node};

#[test]
fn prometheus_in_a_pod_follows_its_targets_by_endpoint_slices_and_endpoints() {
    with_node(async |cluster, clients| {
        let programs = binaries::find_tool("tools/kubernetes-programs/prometheus/prometheus")
            .with_file_name("");
        let manifest =
            include_str!("prometheus.yaml").replace("PROGRAMS", &programs.to_string_lossy());
        let file = cluster.dir().join("prometheus.yaml");
        fs::write(&file, manifest).unwrap();
        clients.kubectl(&format!("apply -f {}", file.display())).await;
        let query = "-n monitoring exec prometheus-0 -- busybox wget -qO- http://127.0.0.1:9090/api/v1/targets";
        let query: Vec<_> = query.split(' ').collect();
        for replicas in [2, 1] {
            clients
                .kubectl(&format!(
                    "-n monitoring scale statefulset prometheus --replicas {replicas}"
                ))
                .await;
            let found =
                wait::until("both jobs scrape every pod", Duration::from_secs(90), async || {
                    let targets = clients.kubectl.run(&query).await.stdout;
                    let counts = [r#""health":"#, r#""health":"up""#]
                        .map(|text| targets.matches(text).count());
                    wait::holds(counts == [2 * replicas; 2], targets)
                });
            found.await.unwrap();
        }
    });
}

#[test]
fn the_second_plan_of_opentofu_is_empty() {
    with_node(async |cluster, clients| {
        let program = binaries::find_tool("tools/kubernetes-programs/bin/tofu");
        let plugins = format!("-plugin-dir={}", program.with_file_name("../plugins").display());
        let tofu = Bossctl::of(cluster)
            .with_program(program, vec![("TF_VAR_kubeconfig", clients.kubeconfig())]);
        fs::copy(script("main.tf"), cluster.dir().join("main.tf")).unwrap();
        let directory = format!("-chdir={}", cluster.dir().display());
        for [command, flag] in
            [["init", &*plugins], ["apply", "-auto-approve"], ["plan", "-detailed-exitcode"]]
        {
            tofu.succeed(&[&*directory, command, flag]).await;
        }
    });
}
