//! Runs every query of the dashboard in a Prometheus that scrapes a cluster.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

use std::{fs, process::Command, time::Duration};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests, net, ports,
    process::{Exit, Process},
    requirements, run_dir, wait,
};
use bossctl_bootstrap::dev::shell_image;
use serde_json::{Value, json};

/// A rate needs two of the node's samples.
const DATA_TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn every_query_of_the_dashboard_returns_data() {
    if requirements::are_met(&[]) {
        net::in_new_namespaces(async || check_queries().await)
            .expect("root can create a network namespace");
    }
}

async fn check_queries() {
    let loopback = Process::spawn(Command::new("ip").args(["link", "set", "lo", "up"])).unwrap();
    assert_eq!(loopback.wait_blocking(), Exit::Code(0));
    let ports = [(); 2].map(|()| ports::reserve(&run_dir::root().join("ports")).unwrap());
    let [node, prometheus] = ports.each_ref().map(|port| format!("127.0.0.1:{}", port.number()));
    let cluster = Cluster::prepare(Spec::default());
    shell_image::preload(cluster.layout()).unwrap();
    cluster.configure_nodes(&format!("[metrics]\nlisten = '{node}'\n"));
    let cluster = cluster.bring_up().await;
    let _prometheus = start_prometheus(&cluster, &node, &prometheus);

    let bossctl = Bossctl::of(&cluster);
    let line = "run -d --network nat --cpus 0.1 --memory 64Mi localhost/shell sh -c";
    let script = "busybox dd if=/dev/zero of=/file bs=1M count=1 conv=fsync; while :; do :; done";
    bossctl.succeed(&line.split(' ').chain([script]).collect::<Vec<_>>()).await;

    let promtool =
        Bossctl::of(&cluster).with_program(binaries::find_tool("tools/promtool"), Vec::new());
    let url = format!("http://{prometheus}");
    let mut pending = queries(cluster.node_name(0));
    assert!(pending.len() >= 20, "{pending:?}");
    let all_return_data = async || {
        // Quantiles of start times and of writes are defined only while there are some.
        bossctl.succeed(&["run", "--rm", "--network", "none", "localhost/shell", "true"]).await;
        let mut failures = Vec::new();
        for query in std::mem::take(&mut pending) {
            let args = ["query", "instant", "-o", "json", url.as_str(), query.expression.as_str()];
            let output = promtool.run(&args).await;
            if !query.has_data(&output.stdout) {
                failures.push(format!("{query:?}: {output:?}"));
                pending.push(query);
            }
        }
        wait::holds(failures.is_empty(), failures.join("\n"))
    };
    wait::or_fail(wait::until("every query returns data", DATA_TIMEOUT, all_return_data).await);
}

fn start_prometheus(cluster: &Cluster, node: &str, address: &str) -> Process {
    let config = json!({
        "global": {"scrape_interval": "1s"},
        "scrape_configs": [
            {"job_name": "boss", "static_configs": [{"targets": [cluster.addresses(1).http]}]},
            {"job_name": "boss-nodes", "static_configs": [{"targets": [node]}]},
        ],
    });
    let dir = cluster.dir().join("prometheus");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("config.yml"), config.to_string()).unwrap();
    let mut command = Command::new(binaries::find_tool("tools/prometheus"));
    command
        .current_dir(&dir)
        .args(["--config.file=config.yml", "--storage.tsdb.path=data", "--log.level=warn"])
        .args(["--web.listen-address", address]);
    Process::spawn(&mut command).unwrap()
}

#[derive(Debug)]
struct Query {
    expression: String,
    /// The labels that the legend or the variable shows.
    labels: Vec<String>,
}

impl Query {
    fn has_data(&self, response: &str) -> bool {
        let samples: Vec<Value> = serde_json::from_str(response).unwrap_or_default();
        samples.iter().any(|sample| {
            let value = sample["value"][1].as_str().and_then(|value| value.parse::<f64>().ok());
            value.is_some_and(f64::is_finite)
                && self.labels.iter().all(|label| sample["metric"][label].is_string())
        })
    }
}

/// Returns the queries of all panels and variables, with values in place of Grafana's variables.
fn queries(node: &str) -> Vec<Query> {
    let text = fs::read_to_string(manifests::examples().join("../operate/dashboard.json")).unwrap();
    let text = text
        .replace("$__rate_interval", "1m")
        .replace("$namespace", "default")
        .replace("$node", node);
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let mut queries = Vec::new();
    for panel in
        dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row")
    {
        for target in panel["targets"].as_array().unwrap() {
            let placeholders = target["legendFormat"].as_str().unwrap().split("{{").skip(1);
            let labels = placeholders.map(|rest| rest.split_once("}}").unwrap().0.to_owned());
            let expression = target["expr"].as_str().unwrap().to_owned();
            queries.push(Query { expression, labels: labels.collect() });
        }
    }
    let variables = dashboard["templating"]["list"].as_array().unwrap();
    for variable in variables.iter().filter(|variable| variable["type"] == "query") {
        let arguments = variable["query"].as_str().unwrap().strip_prefix("label_values(").unwrap();
        let (selector, label) = arguments.trim_end_matches(')').rsplit_once(", ").unwrap();
        queries.push(Query { expression: selector.to_owned(), labels: vec![label.to_owned()] });
    }
    queries
}
