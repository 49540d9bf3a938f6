//! Runs programs written for BoxRun (with its published SDK) and fast-sandbox (with a gRPC client)
//! against one cluster.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

use std::{fs, path::PathBuf};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    kubernetes_clients::Clients,
    manifests, net, requirements,
    serve::Serve,
    wait,
};

const FAST_SANDBOX: &str = "apiVersion: sandbox.fast.io/v1alpha1
kind: SandboxPool
metadata: {name: default-pool}
spec: {capacity: {poolMin: 1, poolMax: 1}, runtimeType: container,
  agentTemplate: {spec: {tolerations: [{key: agents, operator: Exists}]}}}
---
apiVersion: sandbox.fast.io/v1alpha1
kind: Sandbox
metadata: {name: applied}
spec: {image: 'localhost/shell:latest', command: [sleep, '600'], poolRef: default-pool}
";

fn script(name: &str) -> String {
    let directory = manifests::examples().join("../../chaos-tests/tests/system/python");
    directory.join(format!("{name}_client.py")).display().to_string()
}

async fn bossctl(cluster: &Cluster, line: &str) -> String {
    Bossctl::of(cluster).succeed(&line.split(' ').collect::<Vec<_>>()).await
}

#[test]
fn client_programs_run_unchanged_and_survive_leader_and_agent_kills() {
    if !requirements::are_met(&[]) || !Clients::are_installed() {
        return;
    }
    let spec = Spec {
        servers: 3,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    net::in_new_namespaces(async || run(spec).await).expect("root can create a network namespace");
}

async fn run(spec: Spec) {
    let mut cluster = crate::containers::cluster(spec).await;
    let socket = cluster.dir().join("boxrun.sock");
    let ca = cluster.dir().join("clients-ca.pem");
    let mut serve = Serve::start(&cluster, &["--socket", socket.to_str().unwrap()]).await;
    fs::write(&ca, cluster.ca_pem()).unwrap();
    let variables: Vec<(&str, PathBuf)> = vec![
        ("SERVE_URL", serve.url().into()),
        ("SERVE_SOCKET", socket),
        ("SERVER", cluster.addresses(1).api.clone().into()),
        ("SSL_CERT_FILE", ca),
        ("TOKEN", cluster.token("admin", &["system:admins"]).into()),
        ("no_proxy", "*".into()),
        ("no_grpc_proxy", "*".into()),
    ];
    let python = Bossctl::of(&cluster).with_program(Clients::path("python"), variables);
    let boxrun = script("boxrun");
    let fastpath = script("fastpath");
    prepare_pools(&cluster).await;
    let ((boxes, _), (sandboxes, endpoint)) = tokio::join!(
        run_parts(&python, &boxrun, &["boxes", "execs", "files", "terminal", "stops", "elsewhere"]),
        run_parts(&python, &fastpath, &["creation", "pools", "updates", "api_port"]),
    );
    assert!(boxes.is_empty() && sandboxes.is_empty(), "{boxes}{sandboxes}");
    check_sandboxes(&cluster, endpoint.trim()).await;

    ids_follow_the_sandbox_id(&cluster, &python).await;

    let following = python.start(&[boxrun.as_str(), "follow"], None);
    let has_started = async || wait::holds(following.stdout() == "before\n", following.stderr());
    cluster.wait("the exec has started", has_started).await;
    cluster.kill_server(cluster.leader().await);
    cluster.kill_node(0);
    cluster.start_node(0);
    python.succeed(&[boxrun.as_str(), "end"]).await;
    let followed = following.wait().await;
    assert_eq!(followed.stdout, "before\nafter\n{\"exit_code\":0}\n", "{}", followed.stderr);

    serve.restart().await;
    python.succeed(&[boxrun.as_str(), "replay"]).await;
    python.succeed(&[fastpath.as_str(), "afterwards"]).await;
    let all_deleted = async || {
        let remaining = bossctl(&cluster, "get pods -l boss.dev/api -o name").await;
        wait::holds(remaining.is_empty(), remaining)
    };
    cluster.wait("the clients' pods are deleted", all_deleted).await;
}

/// Runs each part of the script. Returns the errors of the failed parts and the combined stdout.
async fn run_parts(python: &Bossctl, script: &str, parts: &[&str]) -> (String, String) {
    let mut errors = String::new();
    let mut printed = String::new();
    for part in parts {
        let output = python.run(&[script, *part]).await;
        if output.code != 0 {
            errors += &format!("{part} failed: {}\n", output.stderr);
        }
        printed += &output.stdout;
    }
    (errors, printed)
}

async fn ids_follow_the_sandbox_id(cluster: &Cluster, python: &Bossctl) {
    for (api, selector) in [("boxrun", "boss.dev/box-id"), ("fastpath", "team=a")] {
        let print_ids = [script(api), "ids".to_owned()];
        let before = python.succeed(&print_ids).await;
        let pods = bossctl(cluster, &format!("get pods -l {selector} -o name")).await;
        let pod = pods.lines().next().unwrap().trim_start_matches("pods/");
        bossctl(cluster, &format!("snapshot create {pod} {api}")).await;
        bossctl(cluster, &format!("snapshot restore {pod} {api}")).await;
        assert_eq!(python.succeed(&print_ids).await, before);
        bossctl(cluster, &format!("reset {pod}")).await;
        assert_ne!(python.succeed(&print_ids).await, before);
        bossctl(cluster, &format!("rm -f {pod}")).await;
    }
}

async fn prepare_pools(cluster: &Cluster) {
    let applied = Bossctl::of(cluster).run_with_input(&["apply", "-f", "-"], FAST_SANDBOX).await;
    assert!(applied.code == 0 && applied.stderr.contains("in place of capacity"), "{applied:?}");
    bossctl(cluster, "create pool warm --image localhost/shell:latest --size 1 -- sleep 600").await;
    bossctl(cluster, "wait pool/warm --for condition=Ready").await;
}

async fn check_sandboxes(cluster: &Cluster, endpoint: &str) {
    let fetch = format!("exec applied -- busybox wget -qO- http://{endpoint}/said");
    assert_eq!(bossctl(cluster, &fetch).await, "$(PATH)\n");
    for pod in ["applied", "web"] {
        let manifest = bossctl(cluster, &format!("get pod {pod} -o yaml")).await;
        assert!(manifest.contains("key: agents"), "the pod has its pool's tolerations: {manifest}");
    }
    let claimed =
        bossctl(cluster, "get pods -l boss.dev/api=fastpath,boss.dev/pool=warm -o name").await;
    assert_eq!(claimed, bossctl(cluster, "get pods -l team=a -o name").await);
    assert_eq!(
        claimed.lines().count(),
        1,
        "only the sandbox that matches the template is from the pool"
    );

    let editor = vec![("VISUAL", "sed -i s/before/edited/".into())];
    let editing = Bossctl::of(cluster).with_program(binaries::find("bossctl").unwrap(), editor);
    let run = ["run", "--rm", "--edit", "localhost/shell", "echo", "before"];
    assert_eq!(editing.succeed(&run).await, "edited\n");
}
