//! Checks that a real server exports exactly the defined metrics. The metrics recorder is global to
//! the process, so this relies on nextest running each test in its own process.

use std::collections::BTreeSet;

use boss_base::metric_definitions::{raft, server};
use boss_proto::{
    limits::{COMMAND_BYTES_MAX, OBJECT_BYTES_MAX},
    v1::{
        ConfigMap, CreateRequest, ObjectMeta, TxnOperation, TxnRequest, txn_operation::Operation,
    },
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::support::*;

fn defined_metrics() -> BTreeSet<&'static str> {
    raft::ALL.iter().chain(server::ALL).map(|metric| metric.name).collect()
}

/// Scrapes the first server's metrics.
async fn scrape(cluster: &Cluster) -> String {
    let mut stream = TcpStream::connect(cluster.configs[0].listen.http).await.unwrap();
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// Builds a transaction whose objects are each within their limit, but together exceed one log
/// entry.
fn oversized_txn() -> TxnRequest {
    let create = |number: usize| {
        let metadata =
            Some(ObjectMeta { name: format!("large-{number}"), ..ObjectMeta::default() });
        let data = [("value".to_owned(), "x".repeat(OBJECT_BYTES_MAX - 4_096))].into();
        let object = Some(ConfigMap { metadata, data, ..ConfigMap::default() }.into());
        let request = CreateRequest { object, ..CreateRequest::default() };
        TxnOperation { operation: Some(Operation::Create(request)) }
    };
    let success = (0..=COMMAND_BYTES_MAX / OBJECT_BYTES_MAX + 2).map(create).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_exports_every_metric_that_needs_no_special_event() {
    let cluster = Cluster::start(3).await;
    for index in 0..3 {
        let mut registry = cluster.admin(index);
        create(
            &mut registry,
            object(&format!("kind: ServiceAccount\nmetadata: {{name: a{index}}}")),
        )
        .await
        .unwrap();
        get(&mut registry, key("ServiceAccount", "default", &format!("a{index}"))).await.unwrap();
    }
    // The transaction is rejected before it reaches the log, but is still counted.
    check_reason(cluster.admin(0).txn(oversized_txn()).await, "TOO_LARGE");
    let exported = scrape(&cluster).await;
    let mut failed =
        exported.lines().filter(|line| line.starts_with("boss_raft_proposals_failed_total{"));
    assert!(failed.any(|line| line.contains("too_large")), "{exported}");
    let names: BTreeSet<&str> = exported
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| line.split(['{', ' ']).next().unwrap())
        .map(|name| name.strip_suffix("_bucket").unwrap_or(name))
        .collect();
    // These metrics need a failure, heavy load, or more time than a test has.
    let special = [
        "boss_raft_hash_checks_total",
        "boss_raft_snapshot_seconds",
        "boss_raft_store_rewrites_total",
        "boss_server_pod_queue_dropped_total",
        "boss_server_pod_queue_waiting",
        "boss_server_watch_lag_revisions",
    ];
    let missing: Vec<&str> = defined_metrics()
        .into_iter()
        .filter(|name| !names.contains(name) && !special.contains(name))
        .collect();
    assert!(missing.is_empty(), "{missing:?} are not among {names:?}");
    let undefined: Vec<&&str> = names
        .iter()
        .filter(|name| name.starts_with("boss_"))
        .filter(|name| {
            let plain = name.trim_end_matches("_sum").trim_end_matches("_count");
            !defined_metrics().contains(**name) && !defined_metrics().contains(plain)
        })
        .collect();
    assert!(undefined.is_empty(), "{undefined:?} are exported but not defined");
}
