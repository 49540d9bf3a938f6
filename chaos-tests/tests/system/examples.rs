//! Applies every example of the documentation as a user would, and checks its result.

use std::{collections::BTreeSet, fs, path::PathBuf};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    inspect,
    manifests::{self, shell_pod},
    proc,
    process::Exit,
    requirements, wait,
};
use boss_proto::v1;

use crate::containers;

/// The examples whose results `check_all` verifies.
const TESTED_EXAMPLES: [&str; 21] = [
    "backup.yaml",
    "config-map.yaml",
    "container-pod.yaml",
    "cron-job.yaml",
    "deployment.yaml",
    "job.yaml",
    "limits.yaml",
    "namespace.yaml",
    "node-group.yaml",
    "process-pod.yaml",
    "rbac.yaml",
    "restarting.yaml",
    "runtime-class.yaml",
    "sandbox-pool.yaml",
    "service-account.yaml",
    "stateful-set.yaml",
    "service.yaml",
    "team.yaml",
    "tenant.yaml",
    "volumes.yaml",
    "admission-policy.yaml",
];
/// The examples that the tests of their providers run.
const PROVIDER_EXAMPLES: &[&str] = &[
    "docker-in-microvm.yaml",
    "docker-pod.yaml",
    "gvisor-pod.yaml",
    "microvm-pod.yaml",
    "remote-pod.yaml",
    "vm-pod.yaml",
    "wasm-pod.yaml",
];
/// The example for `bossctl txn`, which is not a manifest.
const TRANSACTION: &str = "txn.yaml";
/// The example that the tests of custom resources apply.
const CUSTOM_RESOURCE: &str = "custom-resource.yaml";

#[test]
fn every_example_is_tested_and_starts_with_a_comment() {
    let files: Vec<PathBuf> = fs::read_dir(manifests::examples())
        .expect("the directory is readable")
        .flatten()
        .map(|entry| entry.path())
        .collect();
    let names: BTreeSet<_> = files.iter().filter_map(|path| path.file_name()?.to_str()).collect();
    assert_eq!(
        names,
        TESTED_EXAMPLES
            .into_iter()
            .chain(PROVIDER_EXAMPLES.iter().copied())
            .chain([TRANSACTION, CUSTOM_RESOURCE])
            .collect()
    );
    for file in &files {
        let text = fs::read_to_string(file).expect("the file is readable");
        assert!(text.starts_with("# "), "{} begins without a comment", file.display());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_examples_behave_as_documented() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    check_all(&cluster).await;
}

/// Pods run as an unprivileged user, as on nodes that `bossctl cluster init` creates.
#[tokio::test(flavor = "multi_thread")]
async fn the_examples_work_as_an_unprivileged_user_that_cannot_read_the_node_key() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster =
        containers::cluster(Spec { servers: 1, pod_user: Some("nobody"), ..Spec::default() }).await;
    check_all(&cluster).await;

    let key =
        cluster.layout().node_directory(&cluster.layout().plan().nodes[0]).join("tls/node.key");
    assert!(key.exists());
    let thief = shell_pod(
        "thief",
        &format!("id -un; cat {} || echo no key; exec sleep 600", key.display()),
    );
    cluster.admin().create(thief).await.expect("the create succeeds");
    cluster
        .wait("the pod has tried to read the key", async || {
            let lines = cluster
                .admin()
                .log_lines("default", "thief")
                .await
                .map_err(|status| status.to_string())?;
            let is_logged = |expected: &&str| lines.iter().any(|line| line == expected);
            wait::holds(["nobody", "no key"].iter().all(is_logged), format!("{lines:?}"))
        })
        .await;
    // Exec runs as the same unprivileged user.
    let bossctl = Bossctl::of(&cluster);
    assert_eq!(
        bossctl.succeed(&["exec", "thief", "--", "/bin/sh", "-c", "id -un > /dev/stdout"]).await,
        "nobody\n"
    );
    bossctl.succeed(&["delete", "pod", "thief"]).await;
    cluster.wait_until_deleted::<v1::Pod>("default", "thief").await;
    assert_eq!(cluster.stop_node(0).await, Exit::Code(0));
}

async fn check_all(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    for name in TESTED_EXAMPLES {
        bossctl.succeed(&["apply", "-f", &manifests::example(name)]).await;
    }
    check_config_map(cluster).await;
    check_sleeper(cluster).await;
    cluster.wait_for_phase("shell", "Running").await;
    check_volumes(cluster, &bossctl).await;
    bossctl.succeed(&["wait", "pod/team", "--for=condition=Ready"]).await;
    check_limits(cluster, &bossctl).await;
    check_namespace(cluster).await;
    check_rbac(cluster).await;
    check_restarting(cluster).await;
    check_service_account(cluster).await;
    check_workloads(cluster, &bossctl).await;
    check_service(cluster, &bossctl).await;
    check_pool_and_runtime_class(&bossctl).await;
    assert!(bossctl.succeed(&["get", "nodegroups"]).await.contains("workers"));
    check_transaction(&bossctl).await;
    for name in TESTED_EXAMPLES {
        bossctl.succeed(&["delete", "-f", &manifests::example(name)]).await;
    }
    bossctl.succeed(&["delete", "pvc", "-l", "app=counter"]).await;
    for name in ["shell", "greeter", "team", "sleeper", "limited", "reporter", "restarting"] {
        cluster.wait_until_deleted::<v1::Pod>("default", name).await;
    }
}

async fn check_pool_and_runtime_class(bossctl: &Bossctl) {
    bossctl.succeed(&["wait", "pool/shells", "--for", "condition=Ready"]).await;
    let claimed = bossctl.succeed(&["run", "-d", "--pool", "shells", "--expires", "10m"]).await;
    bossctl.succeed(&["exec", claimed.trim(), "--", "true"]).await;
    bossctl.succeed(&["delete", "pod", claimed.trim()]).await;
    let run = ["run", "--rm", "--runtime", "builtin", "localhost/shell", "echo", "hello"];
    assert_eq!(bossctl.succeed(&run).await, "hello\n");
}

async fn check_volumes(cluster: &Cluster, bossctl: &Bossctl) {
    cluster.wait_for_phase("greeter", "Running").await;
    cluster
        .wait("the greeter prints its mounted file", async || {
            let text = bossctl.succeed(&["logs", "greeter"]).await;
            wait::holds(text == "good morning\n", text)
        })
        .await;
}

async fn check_workloads(cluster: &Cluster, bossctl: &Bossctl) {
    bossctl.succeed(&["rollout", "status", "deployment/hello"]).await;
    bossctl.succeed(&["rollout", "status", "statefulset/counter"]).await;
    let starts = bossctl.succeed(&["exec", "counter-1", "--", "cat", "/data/starts"]).await;
    assert_eq!(starts, "start of counter-1\n");
    cluster
        .wait("every index of the job has completed, and the cron job exists", async || {
            let job = cluster.admin().get::<v1::Job>("default", "parts").await;
            let job = job.map_err(|status| status.to_string())?.status.unwrap_or_default();
            let cron = cluster.admin().get::<v1::CronJob>("default", "clock").await;
            let cron = cron.map_err(|status| status.to_string())?;
            let is_done = job.completed_indexes == "0-3" && job.completion_time.is_some();
            wait::holds(is_done && cron.spec.is_some(), format!("{job:?}"))
        })
        .await;
}

/// Without root, containers have no network namespace of their own, so the service has no
/// endpoints.
async fn check_service(cluster: &Cluster, bossctl: &Bossctl) {
    let has_networks = requirements::is_root();
    cluster
        .wait("the service has the expected endpoints", async || {
            let service = cluster.admin().get::<v1::Service>("default", "greeting").await;
            let service = service.map_err(|status| status.to_string())?;
            let status = service.status.clone().unwrap_or_default();
            let expected = if has_networks { 2 } else { 0 };
            wait::holds(status.endpoints.len() == expected, format!("{status:?}"))
        })
        .await;
    if has_networks {
        let text = "busybox wget -qO- http://greeting/hostname";
        let args = ["run", "--rm", "--network", "nat", "localhost/shell", "sh", "-c", text];
        let output = bossctl.succeed(&args).await;
        assert!(output.starts_with("greeting-"), "{output}");
    }
}

async fn check_service_account(cluster: &Cluster) {
    let expected = "I speak for default/reporter with ca.crt cluster namespace servers token";
    cluster
        .wait("the reporter has found its service account directory", async || {
            let lines = cluster
                .admin()
                .log_lines("default", "reporter")
                .await
                .map_err(|status| status.to_string())?;
            wait::holds(lines.iter().any(|line| line == expected), format!("{lines:?}"))
        })
        .await;
}

async fn check_transaction(bossctl: &Bossctl) {
    let file = manifests::example(TRANSACTION);
    let output = bossctl.succeed(&["txn", "-f", &file, "--dry-run"]).await;
    assert!(output.starts_with("then done") && output.ends_with("written (dry run)\n"), "{output}");
    let output = bossctl.succeed(&["txn", "-f", &file]).await;
    assert!(
        output.starts_with("then done") && output.contains("configmaps/release written\n"),
        "{output}"
    );
    let output = bossctl.succeed(&["txn", "-f", &file]).await;
    assert!(
        output.starts_with("else done") && output.ends_with("configmaps/release is there\n"),
        "{output}"
    );
    let shown = bossctl.succeed(&["get", "configmap", "release", "-o", "yaml"]).await;
    assert!(shown.contains("version:") && !shown.contains("managedFields"), "{shown}");
}

async fn check_config_map(cluster: &Cluster) {
    let map = cluster
        .admin()
        .get::<v1::ConfigMap>("default", "greeting")
        .await
        .expect("the object exists");
    assert_eq!(map.data["text"], "Hello,\nworld.\n");
    assert_eq!(map.binary_data["seal.bin"].as_ref(), [0, 1, 2, 3, 4]);
}

async fn check_sleeper(cluster: &Cluster) {
    let pod = cluster.wait_for_phase("sleeper", "Running").await;
    let process = inspect::process_of(&pod).expect("the pod has a process");
    assert_eq!(proc::command_line(process.pid), "sleep 300");
}

async fn check_restarting(cluster: &Cluster) {
    let pod = cluster
        .wait_for_pod("restarting", "restarted", |pod| {
            let count = inspect::container_status(pod).map_or(0, |status| status.restart_count);
            wait::holds(count >= 1, format!("{count} restarts")).map(|()| pod.clone())
        })
        .await;
    assert_eq!(inspect::last_termination(&pod).map(|end| end.exit_code), Some(3));
}

async fn check_limits(cluster: &Cluster, bossctl: &Bossctl) {
    let pod = cluster.wait_for_phase("limited", "Running").await;
    let process = inspect::process_of(&pod).expect("the pod has a process");
    let limits =
        fs::read_to_string(format!("/proc/{}/limits", process.pid)).expect("the file is readable");
    let files = limits.lines().find(|line| line.starts_with("Max open files")).unwrap_or_default();
    assert_eq!(
        files.split_whitespace().skip(3).take(2).collect::<Vec<_>>(),
        ["256", "512"],
        "{files}"
    );
    cluster
        .wait("the log has the expected lines", async || {
            let text = bossctl.succeed(&["logs", "limited"]).await;
            let lines: Vec<&str> = text.lines().collect();
            wait::holds(lines == ["hello from /tmp", "open files: 256"], format!("{lines:?}"))
        })
        .await;
}

async fn check_namespace(cluster: &Cluster) {
    let admin = cluster.admin();
    cluster
        .wait("the pod of the other namespace runs", async || {
            let pod = admin
                .get::<v1::Pod>("team-a", "sleeper")
                .await
                .map_err(|status| status.to_string())?;
            let phase = pod.status.unwrap_or_default().phase;
            wait::holds(phase == "Running", phase)
        })
        .await;
}

async fn check_rbac(cluster: &Cluster) {
    let alice = cluster.user("alice");
    let can = async |verb, resource| {
        alice.can_i(verb, resource, "default").await.expect("the access review succeeds").allowed
    };
    assert!(can("list", "pods").await && can("get", "pods/log").await);
    assert!(!can("delete", "pods").await && !can("get", "roles").await);
    assert!(
        !cluster
            .user("bob")
            .can_i("list", "pods", "default")
            .await
            .expect("the access review succeeds")
            .allowed
    );
}
