//! Tests Docker's image routes with registries on two nodes, and with SWE-bench's harness.

use std::fs;

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    docker, net,
    registry::{LOGIN, Registry, RegistryAuth},
    requirements, vms,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use serde_json::{Value, json};

use super::Tenant;

const DOCKERFILE: &str = "FROM localhost/git
WORKDIR /testbed
RUN echo 41 > answer && git init && git add . && git -c user.name=a -c user.email=a@b commit -m first";
const EVAL_SCRIPT: &str = "#!/bin/bash
set -uxo pipefail
cd /testbed
: '>>>>> Start Test Output'
mount -t tmpfs none /mnt && grep -q 42 answer && echo PASSED answer || echo FAILED answer
: '>>>>> End Test Output'
";

#[tokio::test(flavor = "multi_thread")]
async fn a_private_image_needs_a_login_to_pull_and_then_runs_on_any_node() {
    let private = Registry::start(RegistryAuth::Password).await.unwrap();
    let public = Registry::start(RegistryAuth::Anonymous).await.unwrap();
    let cluster = Cluster::prepare(Spec { servers: 1, nodes: 2, ..Spec::default() });
    private.configure_nodes(&cluster).unwrap();
    public.configure_nodes(&cluster).unwrap();
    let cluster = cluster.bring_up().await;
    Tenant::log_in(&cluster).await;
    let red = Tenant::serve(&cluster, &["-n", "red"]).await;
    let blue = Tenant::serve(&cluster, &["-n", "blue"]).await;
    red.write("shell.tar", shell_image::build().unwrap());
    red.run("load -i shell.tar").await;

    let secret = format!("{}/team/app:1", private.name());
    red.run(&format!("tag {} {secret}", shell_image::NAME)).await;
    red.fail(&format!("push {secret}"), "refuses").await;
    red.run(&format!("login -u {} -p {} {}", LOGIN.0, LOGIN.1, private.name())).await;
    red.run(&format!("push {secret}")).await;
    red.run("image prune -af").await;
    red.run(&format!("pull {secret}")).await;
    blue.fail(&format!("pull {secret}"), "pull access denied").await;
    for _ in 0..4 {
        red.run(&format!("run -d --network none {secret} sleep 600")).await;
    }
    let (secrets, _) = cluster.admin().list::<v1::Secret>("red").await.unwrap();
    assert!(secrets.is_empty(), "the credentials of the pull were kept");

    let shared = format!("{}/app", public.name());
    red.run(&format!("tag {secret} {shared}")).await;
    let pushed = red.run(&format!("push {shared}")).await;
    let pinned = format!("{shared}@{}", pushed.rsplit(' ').next().unwrap());
    blue.fail(&format!("pull {shared}:missing"), "manifest unknown").await;
    blue.run(&format!("run -d --network none {pinned} sleep 600")).await;
    let used =
        Bossctl::of(&cluster).succeed(&["-n", "blue", "ps", "-a", "--format", "{{.Image}}"]).await;
    assert_eq!(used.trim(), pinned);
    assert_eq!(blue.run("images -aq").await, red.run(&format!("images -q {shared}")).await);
}

#[test]
fn a_tenant_runs_swe_bench_in_microvms_as_the_refusal_suggests() {
    if requirements::are_met(&[]) && vms::can_run() {
        net::in_new_namespaces(async || swe_bench().await).unwrap();
    }
}

async fn swe_bench() {
    let placement = Placement::Isolated(Isolation::default());
    let mut cluster = Cluster::prepare(Spec { servers: 1, placement, ..Spec::default() });
    cluster.configure_nodes("[providers.microvm]\naccelerator = 'emulation'");
    cluster.isolate_machines(placement).await;
    let cluster = cluster.bring_up().await;
    vms::wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
    Tenant::log_in(&cluster).await;
    let tenant = Tenant::serve(&cluster, &["-n", "red"]).await;
    tenant.run(&format!("load -i {}", binaries::find_tool("tools/git.tar").display())).await;
    tenant.write("task/Dockerfile", DOCKERFILE);
    tenant.run("build -t sweb.eval.task task").await;

    let (report, log) = evaluate(&cluster, &tenant).await;
    assert_eq!(report["error_ids"], json!(["right", "wrong"]), "{log}");
    assert!(log.contains("SYS_ADMIN") && log.contains("bossctl serve --class microvm"), "{log}");

    let tenant = Tenant::serve(&cluster, &["-n", "red", "--class", "microvm"]).await;
    let (report, log) = evaluate(&cluster, &tenant).await;
    assert_eq!(report["resolved_ids"], json!(["right"]), "{log}");
    assert_eq!(report["unresolved_ids"], json!(["wrong"]), "{log}");
    assert_eq!(tenant.run("ps -aq").await, "");
}

/// Runs the harness on a right and a wrong patch. Returns its report, and the log of the first.
async fn evaluate(cluster: &Cluster, tenant: &Tenant) -> (Value, String) {
    let program = binaries::find_tool("tools/harnesses/swebench/bin/python");
    let python = docker::client(cluster, &tenant.serve, program);
    // One file serves as the dataset and as the predictions.
    let tasks = [("right", 42), ("wrong", 43)].map(|(id, answer)| {
        json!({
            "instance_id": id, "image": "sweb.eval.task", "repo": "boss/task", "version": "1",
            "FAIL_TO_PASS": ["answer"], "PASS_TO_PASS": [],
            "log_parser": "parse_log_pytest", "eval_type": "pass_and_fail", "eval_script": EVAL_SCRIPT,
            "model_name_or_path": "model",
            "model_patch": format!("--- a/answer\n+++ b/answer\n@@ -1 +1 @@\n-41\n+{answer}\n"),
        })
    });
    fs::write(python.home().join("tasks.json"), json!(tasks).to_string()).unwrap();
    let line = "-m swebench.harness.run_evaluation --dataset_name tasks.json --predictions_path tasks.json --run_id test";
    python.succeed(&line.split(' ').collect::<Vec<_>>()).await;
    let read = |name: &str| fs::read_to_string(python.home().join(name)).unwrap();
    let report = serde_json::from_str(&read("model.test.json")).unwrap();
    (report, read("logs/run_evaluation/test/model/right/run_instance.log"))
}
