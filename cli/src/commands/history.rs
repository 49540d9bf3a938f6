//! `bossctl history`: lists the records of existing and deleted sandboxes, or describes one.

use boss_proto::v1::{self, SandboxRecord};
use bossctl_args::{History, ReportFormat};
use bossctl_runtime::{
    Exit, Failure, Session,
    output::{self, clean},
    target, terminal,
};
use serde_json::json;

const HEADERS: [&str; 7] = ["NAME", "STATE", "REASON", "EXIT CODE", "CREATOR", "AGE", "ID"];
const EVENT_HEADERS: [&str; 6] = ["TIME", "EVENT", "NODE", "USER", "REASON", "MESSAGE"];
const CONTAINER_HEADERS: [&str; 6] =
    ["CONTAINER", "PEAK MEMORY", "PEAK CPU", "CPU TIME", "OOM KILLS", "COMMAND"];
const COMMAND_HEADERS: [&str; 5] = ["STARTED", "CONTAINER", "STATE", "EXIT CODE", "COMMAND"];
/// The number of lines that are shown of each output. JSON has all that the record has.
const LINES_SHOWN: usize = 10;

pub(super) async fn run(args: &History, session: &Session) -> Result<Exit, Failure> {
    let failed =
        |error: boss_client::Error| Failure::from_client("cannot read the history", &error);
    if let Some(sandbox) = &args.sandbox {
        let sandbox = target::pod(sandbox)?;
        let call = session.client.sandbox_record(&session.namespace, &sandbox);
        let record = terminal::with_spinner("querying", call).await.map_err(failed)?;
        terminal::print(&match args.output {
            ReportFormat::Json => format!("{:#}\n", json!(record)),
            ReportFormat::Table => describe(&record),
        });
        print_warnings(&record);
        return Ok(Exit::Ok);
    }
    let limit = args.limit as usize;
    let labels = args.labels.as_deref().unwrap_or_default();
    let call = session.client.history(&session.namespace, labels, limit + 1);
    let records = terminal::with_spinner("querying", call).await.map_err(failed)?;
    let shown = &records[..records.len().min(limit)];
    match args.output {
        ReportFormat::Json => terminal::print(&format!("{:#}\n", json!({ "items": shown }))),
        ReportFormat::Table if shown.is_empty() => terminal::note("No records found."),
        ReportFormat::Table => {
            let rows: Vec<_> = shown.iter().map(|record| row(record, session.now())).collect();
            terminal::print(&output::plain(&HEADERS, &rows));
        }
    }
    if records.len() > limit {
        terminal::note("There are older records: raise --limit, or select with -l.");
    }
    Ok(Exit::Ok)
}

pub(super) fn print_warnings(record: &SandboxRecord) {
    for warning in &record.warnings {
        terminal::note(&format!("warning: {}", clean(warning)));
    }
}

/// Returns a line of output as text, with control characters other than tabs escaped.
pub(super) fn printable(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    line.trim_end_matches('\r').split('\t').map(clean).collect::<Vec<_>>().join("\t")
}

fn row(record: &SandboxRecord, now: u64) -> Vec<String> {
    let age = output::age(record.created_at.map(|time| time.seconds), now);
    let code = exit_code(record.exit_code);
    [&record.name, &record.state, &record.reason, &code, &record.creator, &age, &record.id]
        .map(String::clone)
        .into()
}

fn describe(record: &SandboxRecord) -> String {
    let [labels, metadata] = [&record.labels, &record.metadata].map(|map| {
        map.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
    });
    let fields = [
        ("Name:", &record.name),
        ("ID:", &record.id),
        ("Labels:", &labels),
        ("Metadata:", &metadata),
        ("Image:", &record.image),
        ("Creator:", &record.creator),
        ("State:", &record.state),
        ("Reason:", &record.reason),
        ("Message:", &record.message),
        ("Exit code:", &exit_code(record.exit_code)),
    ];
    let known = fields.iter().filter(|(_, value)| !value.is_empty());
    let mut parts: Vec<_> =
        known.map(|(name, value)| format!("{name:12}{}\n", clean(value))).collect();
    parts.push(table(&EVENT_HEADERS, record.events.iter().map(event_row)));
    parts.push(table(&CONTAINER_HEADERS, record.containers.iter().map(container_row)));
    parts.push(table(&COMMAND_HEADERS, record.commands.iter().filter_map(command_row)));
    for (index, recorded) in record.commands.iter().enumerate() {
        if let Some(command) = &recorded.command
            && (command.exit_code != Some(0) || index + 1 == record.commands.len())
        {
            parts.push(excerpt(&format!("Output of {}", command_line(command)), &recorded.output));
        }
    }
    for container in &record.containers {
        let mut log = Vec::new();
        for line in &container.log {
            log.extend_from_slice(&line.content);
            log.extend((!line.partial).then_some(b'\n'));
        }
        parts.push(excerpt(&format!("Log of container {}", container.name), &log));
    }
    parts.concat()
}

fn table(headers: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() { String::new() } else { format!("\n{}", output::plain(headers, &rows)) }
}

fn excerpt(title: &str, output: &[u8]) -> String {
    if output.is_empty() {
        return String::new();
    }
    let lines: Vec<_> =
        output.trim_ascii_end().split(|byte| *byte == b'\n').map(printable).collect();
    format!(
        "\n{}:\n  {}\n",
        clean(title),
        lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n  ")
    )
}

fn event_row(event: &v1::LifecycleEvent) -> Vec<String> {
    let time = event.time.map(|time| output::rfc3339(time.seconds)).unwrap_or_default();
    [&time, &event.r#type, &event.node_name, &event.user, &event.reason, &event.message]
        .map(String::clone)
        .into()
}

fn container_row(container: &v1::RecordedContainer) -> Vec<String> {
    vec![
        container.name.clone(),
        format!("{}Mi", container.peak_memory_bytes.div_ceil(1 << 20)),
        format!("{}m", container.peak_cpu_millicores),
        format!("{:.2}s", container.cpu_micros as f64 / 1e6),
        container.oom_kills.to_string(),
        container.args.join(" "),
    ]
}

fn command_row(recorded: &v1::RecordedCommand) -> Option<Vec<String>> {
    let command = recorded.command.as_ref()?;
    Some(vec![
        command.started_at.map(|time| output::rfc3339(time.seconds)).unwrap_or_default(),
        recorded.container.clone(),
        format!("{:?}", command.state()),
        exit_code(command.exit_code),
        command_line(command),
    ])
}

fn command_line(command: &v1::Command) -> String {
    command.spec.as_ref().map(|spec| spec.args.join(" ")).unwrap_or_default()
}

fn exit_code(code: Option<i32>) -> String {
    code.map(|code| code.to_string()).unwrap_or_default()
}
