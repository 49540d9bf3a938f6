//! `bossctl df`: shows the storage of a namespace or a node by kind, and how to free it.

use boss_proto::v1::{DiskUsageItem, DiskUsageReport, GetDiskUsageRequest, NodeDisk};
use bossctl_args::{Df, ReportFormat};
use bossctl_runtime::{Exit, Failure, Global, Session, output, terminal};
use serde_json::{Value, json};

const ITEM_HEADERS: [&str; 6] = ["NAMESPACE", "KIND", "CLASS", "SIZE", "RECLAIMABLE", "TO FREE IT"];
const NODE_HEADERS: [&str; 4] = ["NODE", "SIZE", "FREE", "RESERVED"];

pub(super) async fn run(args: &Df, global: &Global, session: &Session) -> Result<Exit, Failure> {
    let shows_all = args.all_namespaces || (args.node.is_some() && global.namespace.is_none());
    let request = GetDiskUsageRequest {
        namespace: if shows_all { String::new() } else { session.namespace.to_string() },
        node_name: args.node.clone().unwrap_or_default(),
    };
    let report = terminal::with_spinner("measuring", session.client.disk_usage(request))
        .await
        .map_err(|error| Failure::from_client("cannot get disk usage", &error))?;
    if let Some(node) = args.node.as_ref().filter(|_| report.unavailable_node_count > 0) {
        let problem = format!("node {node} did not respond, or its agent is too old");
        return Err(Failure::new(Exit::Failed, "cannot get disk usage", problem));
    }
    if report.unavailable_node_count > 0 {
        let nodes = match &report.unavailable_nodes[..] {
            [] => report.unavailable_node_count.to_string(),
            names => output::clean(&names.join(", ")),
        };
        terminal::note(&format!("Nodes that did not respond, and are not included: {nodes}"));
    }
    match args.output {
        ReportFormat::Json => terminal::print(&format!("{:#}\n", document(&report))),
        ReportFormat::Table if report.items.is_empty() => terminal::note("Nothing is stored."),
        ReportFormat::Table => {
            let rows: Vec<_> = report.items.iter().map(item_row).collect();
            terminal::print(&output::plain(&ITEM_HEADERS, &rows));
            if shows_all && !report.nodes.is_empty() {
                let rows: Vec<_> = report.nodes.iter().map(node_row).collect();
                terminal::print(&format!("\n{}", output::plain(&NODE_HEADERS, &rows)));
            }
        }
    }
    Ok(Exit::Ok)
}

/// Protobuf's JSON would omit zeros and quote integers.
fn document(report: &DiskUsageReport) -> Value {
    let item = |item: &DiskUsageItem| {
        json!({
            "namespace": item.namespace, "kind": item.kind, "class": item.class, "bytes": item.bytes,
            "reclaimableBytes": item.reclaimable_bytes, "advice": item.advice,
        })
    };
    let node = |node: &NodeDisk| {
        json!({
            "name": node.node_name, "totalBytes": node.total_bytes, "freeBytes": node.free_bytes,
            "reservedBytes": node.reserved_bytes,
        })
    };
    json!({
        "items": report.items.iter().map(item).collect::<Value>(),
        "nodes": report.nodes.iter().map(node).collect::<Value>(),
        "unavailableNodeCount": report.unavailable_node_count,
        "unavailableNodes": report.unavailable_nodes,
    })
}

fn item_row(item: &DiskUsageItem) -> Vec<String> {
    let namespace = if item.namespace.is_empty() { "-" } else { &item.namespace };
    let (bytes, reclaimable) = (size(item.bytes), size(item.reclaimable_bytes));
    [namespace, &item.kind, &item.class, &bytes, &reclaimable, &item.advice]
        .map(output::clean)
        .into()
}

fn node_row(node: &NodeDisk) -> Vec<String> {
    let sizes = [node.total_bytes, node.free_bytes, node.reserved_bytes].map(size);
    [output::clean(&node.node_name)].into_iter().chain(sizes).collect()
}

fn size(bytes: u64) -> String {
    super::image::size(&bytes.to_string())
}
