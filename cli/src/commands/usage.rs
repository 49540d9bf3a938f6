//! `bossctl usage`: shows the resources that namespaces have consumed in a period.

use std::time::Duration;

use boss_proto::{
    lifetime, manifest,
    v1::{GetUsageRequest, NamespaceUsage},
};
use bossctl_args::{Time, Usage, UsageFormat};
use bossctl_runtime::{Exit, Failure, Session, output, terminal};
use serde_json::{Value, json};

const HEADERS: [&str; 9] = [
    "NAMESPACE",
    "STARTS",
    "CPU-SECONDS",
    "MEMORY-GIB-HOURS",
    "STORAGE-GIB-HOURS",
    "STORED",
    "CHECKPOINTS",
    "CACHE-MOUNTS",
    "TOTAL-STORED",
];
/// The keys in JSON and YAML, and the columns in CSV.
const FIELDS: [&str; 12] = [
    "namespace",
    "deleted",
    "starts",
    "cpuSeconds",
    "memoryGibHours",
    "storageGibHours",
    "storedBytes",
    "checkpointGibHours",
    "checkpointBytes",
    "cacheMountGibHours",
    "cacheMountBytes",
    "totalStoredBytes",
];

pub(super) async fn run(args: &Usage, session: &Session) -> Result<Exit, Failure> {
    let now = Duration::from_millis(session.now());
    let timestamp = |time: Time| {
        let since_epoch = match time {
            Time::Ago(duration) => now.saturating_sub(duration),
            Time::At(since_epoch) => since_epoch,
        };
        lifetime::timestamp(since_epoch.as_secs() * 1_000)
    };
    let namespace = if args.all_namespaces { "" } else { &*session.namespace };
    let request = GetUsageRequest {
        namespace: namespace.to_owned(),
        since: args.since.map(timestamp),
        until: args.until.map(timestamp),
    };
    let report = terminal::with_spinner("querying", session.client.usage_report(request))
        .await
        .map_err(|error| Failure::from_client("cannot get usage", &error))?;
    let since = output::rfc3339(report.since.unwrap_or_default().seconds);
    let until = output::rfc3339(report.until.unwrap_or_default().seconds);
    let document = || {
        let object = |item| FIELDS.into_iter().zip(values(item)).collect::<Value>();
        let items: Vec<_> = report.items.iter().map(object).collect();
        json!({ "since": since, "until": until, "items": items })
    };
    match args.output {
        UsageFormat::Json => terminal::print(&format!("{:#}\n", document())),
        UsageFormat::Yaml => terminal::print(&manifest::value_to_yaml(&document())),
        UsageFormat::Csv => terminal::print(&csv(&since, &until, &report.items)),
        UsageFormat::Table if report.items.is_empty() => {
            terminal::note(&format!(
                "No usage recorded from {since} to {until}. New usage appears after about a minute."
            ));
        }
        UsageFormat::Table => {
            terminal::note(&format!("Usage from {since} to {until}"));
            let rows: Vec<_> = report.items.iter().map(row).collect();
            terminal::print(&output::plain(&HEADERS, &rows));
        }
    }
    Ok(Exit::Ok)
}

/// The values of [`FIELDS`]. Protobuf's JSON would omit zeros and quote integers.
fn values(item: &NamespaceUsage) -> [Value; 12] {
    [
        json!(item.namespace),
        json!(item.deleted),
        json!(item.starts),
        json!(item.cpu_seconds),
        json!(item.memory_gib_hours),
        json!(item.storage_gib_hours),
        json!(item.stored_bytes),
        json!(item.checkpoint_gib_hours),
        json!(item.checkpoint_bytes),
        json!(item.cache_mount_gib_hours),
        json!(item.cache_mount_bytes),
        json!(total_stored_bytes(item)),
    ]
}

fn total_stored_bytes(item: &NamespaceUsage) -> u64 {
    item.stored_bytes.saturating_add(item.checkpoint_bytes).saturating_add(item.cache_mount_bytes)
}

fn csv(since: &str, until: &str, items: &[NamespaceUsage]) -> String {
    let mut lines = vec![format!("since,until,{}\n", FIELDS.join(","))];
    for item in items {
        let cells = values(item).map(|value| value.to_string());
        lines.push(format!("{since},{until},{}\n", cells.join(",")));
    }
    lines.concat()
}

fn row(item: &NamespaceUsage) -> Vec<String> {
    let name = match item.namespace.as_str() {
        "" => "(others)".to_owned(),
        name if item.deleted => format!("{name} (deleted)"),
        name => name.to_owned(),
    };
    let mebibytes = |bytes: u64| format!("{}Mi", bytes.div_ceil(1024 * 1024));
    vec![
        output::clean(&name),
        item.starts.to_string(),
        format!("{:.2}", item.cpu_seconds),
        format!("{:.4}", item.memory_gib_hours),
        format!("{:.4}", item.storage_gib_hours),
        mebibytes(item.stored_bytes),
        mebibytes(item.checkpoint_bytes),
        mebibytes(item.cache_mount_bytes),
        mebibytes(total_stored_bytes(item)),
    ]
}
