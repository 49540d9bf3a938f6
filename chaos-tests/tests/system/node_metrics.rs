//! Tests the usage that nodes record: the Prometheus endpoint, the history and `bossctl top`.

use std::process::Command;

use boss_base::files::{PRIVATE, write_atomic};
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    http, net,
    process::{Exit, Process},
    requirements, wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

const ADDRESS: &str = "127.0.0.1:7406";
const TOKEN: &str = "0123456789abcdef";
/// Serves a file of 1 MB, and uses all the CPU that it gets.
const SCRIPT: &str =
    "busybox yes | busybox head -c 1000000 >/file; busybox httpd -p 8080 -h /; while :; do :; done";

/// Uses HTTP/1.0, so that the response is not chunked.
async fn scrape(token: &str) -> String {
    let mut stream = TcpStream::connect(ADDRESS).await.expect("the agent listens");
    let request = format!("GET /metrics HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("the agent reads the request");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("the agent responds");
    response
}

/// The value of the first series that has this name and label.
fn value(text: &str, name: &str, label: &str) -> Option<f64> {
    let mut series = text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('{'));
    series.find(|line| line.contains(label))?.split(' ').nth(1)?.parse().ok()
}

#[test]
fn the_usage_of_a_pod_is_exported_and_kept_as_history() {
    if !requirements::are_met(&[]) {
        return;
    }
    net::in_new_namespaces(async || check_usage().await)
        .expect("root can create a network namespace");
}

async fn check_usage() {
    let loopback = Process::spawn(Command::new("ip").args(["link", "set", "lo", "up"]));
    assert_eq!(loopback.expect("ip is installed").wait_blocking(), Exit::Code(0));
    let cluster = Cluster::prepare(Spec { servers: 1, nodes: 1, ..Spec::default() });
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    let token_file = cluster.dir().join("metrics-token");
    write_atomic(&token_file, TOKEN.as_bytes(), PRIVATE).expect("the directory is writable");
    cluster.configure_nodes(&format!(
        "[metrics]\nlisten = '{ADDRESS}'\ntoken_file = {token_file:?}\n"
    ));
    let cluster = cluster.bring_up().await;
    let run = "run -d --name web --network nat --cpus 0.05 --pull never localhost/shell sh -c";
    Bossctl::of(&cluster).succeed(&run.split(' ').chain([SCRIPT]).collect::<Vec<_>>()).await;
    let pod = cluster.wait_for_phase("web", "Running").await;
    let address = format!("{}:8080", pod.status.unwrap_or_default().pod_ip);
    cluster.wait("the pod serves its file", async || http::get(&address, "/file").await).await;

    check_export(&cluster).await;
    check_history(&cluster, pod.metadata.unwrap_or_default().uid).await;
    check_failure_counters(&cluster).await;
}

async fn check_failure_counters(cluster: &Cluster) {
    let counters = async || {
        let text = scrape(TOKEN).await;
        let starts = r#"provider="container",operation="start""#;
        let restarts =
            text.lines().find_map(|line| line.strip_prefix("boss_node_container_restarts_total "));
        let restarts = restarts.and_then(|count| count.parse::<u32>().ok());
        (restarts, value(&text, "boss_node_provider_errors_total", starts))
    };
    assert_eq!(counters().await, (Some(0), Some(0.0)));
    let bossctl = Bossctl::of(cluster);
    bossctl.succeed(&["stop", "--time", "0", "web"]).await;
    bossctl.succeed(&["start", "web"]).await;
    bossctl.run(&["run", "--pull", "never", "localhost/shell", "/missing"]).await;
    assert_eq!(counters().await, (Some(1), Some(1.0)));
}

async fn check_export(cluster: &Cluster) {
    assert_eq!(http::get_status(ADDRESS, "/metrics").await.ok(), Some(401));
    assert!(scrape("fedcba9876543210").await.contains("401 Unauthorized"));
    let web = r#"namespace="default",pod="web""#;
    let expected = [
        ("container_cpu_usage_seconds_total", web, 0.01..=30.0),
        ("container_cpu_cfs_throttled_periods_total", web, 1.0..=1e4),
        ("container_spec_cpu_quota", web, 5e3..=5e3),
        ("container_memory_working_set_bytes", web, 1e4..=1e8),
        ("container_network_transmit_bytes_total", web, 1e6..=1e7),
        ("container_network_receive_bytes_total", web, 1.0..=5e5),
        ("container_memory_working_set_bytes", r#"id="/""#, 1e7..=1e14),
        ("boss_node_image_requests_total", r#"result="hit""#, 1.0..=1.0),
        ("boss_node_image_requests_total", r#"result="miss""#, 0.0..=0.0),
    ];
    let is_exported = async || {
        let text = scrape(TOKEN).await;
        expected.iter().try_for_each(|(name, label, range)| {
            let found = value(&text, name, label);
            wait::holds(
                found.is_some_and(|found| range.contains(&found)),
                format!("{name}: {found:?}"),
            )
        })
    };
    cluster.wait("the usage is exported", is_exported).await;
    let text = scrape(TOKEN).await;
    for phase in ["volumes", "image", "network", "create", "start"] {
        let label = format!("phase=\"{phase}\"");
        assert_eq!(
            value(&text, "boss_node_start_phase_seconds_count", &label),
            Some(1.0),
            "{phase}"
        );
    }
}

async fn check_history(cluster: &Cluster, uid: String) {
    let client = cluster.client(1);
    let history = async |namespace: &str, pod_uid: &str| {
        let request = v1::UsageRequest {
            node_name: cluster.node_name(0).to_owned(),
            namespace: namespace.to_owned(),
            pod_uid: pod_uid.to_owned(),
            history_seconds: 3_600,
            ..v1::UsageRequest::default()
        };
        client.usage(request).await.expect("the node responds")
    };
    let is_recorded = async || {
        let pod = history("default", &uid).await.pods.pop().unwrap_or_default();
        let usage = pod.history.last().and_then(|sample| sample.usage).unwrap_or_default();
        let is_at_limit = (1..=70).contains(&usage.cpu_millis) && usage.cpu_throttled_percent > 0;
        wait::holds(is_at_limit, format!("{usage:?}"))
    };
    cluster.wait("the history shows the pod at its CPU limit", is_recorded).await;
    // Access to one namespace shows neither a pod of another nor the node.
    assert_eq!(history("other", &uid).await, v1::UsageResponse::default());
    assert_eq!(history("other", "").await, v1::UsageResponse::default());

    let bossctl = Bossctl::of(cluster);
    let table = bossctl.succeed(&["top", "pods", "web", "--since", "1h"]).await;
    assert!(table.starts_with("TIME") && table.contains(" web "), "{table}");
    let table = bossctl.succeed(&["top", "nodes", "--since", "1h"]).await;
    assert!(table.contains(cluster.node_name(0)), "{table}");
    assert_eq!(bossctl.run(&["top", "nodes", "--since", "2h"]).await.code, 2);
}
