//! Sandbox records: their limits, their streams to nodes, and what they must not contain.

use prost::Message;

use crate::{builds, containers, streams::Purpose, v1};

/// The annotation of a namespace whose value `false` keeps commands and output out of its records.
pub const RECORD_COMMANDS: &str = "boss.dev/record-commands";
/// The value of `SandboxRecord.withheld` for a caller without the permission of exec.
pub const FORBIDDEN: &str = "Forbidden";
/// The value of `SandboxRecord.withheld` if commands and output are not recorded.
pub const DISABLED: &str = "Disabled";
/// The state of a sandbox that no longer exists.
pub const DELETED: &str = "Deleted";
/// The largest page of `History.List`.
pub const PAGE_RECORDS_MAX: u32 = 500;
/// The number of commands in a record.
pub const COMMANDS_MAX: usize = 200;
/// The output that is kept of one command.
pub const COMMAND_OUTPUT_BYTES_MAX: u64 = 2 * 1024;
/// The number of log lines that are kept of one container.
pub const LOG_LINES_MAX: usize = 100;
const LOG_BYTES_MAX: usize = 16 * 1024;
const ARGS_BYTES_MAX: usize = 1024;
const POD_BYTES_MAX: usize = 128 * 1024;

/// Reads a node's part of a record. The agent sends at most one.
#[derive(Debug)]
pub struct ReadRecord;

impl Purpose for ReadRecord {
    const NAME: &'static str = "read-record";
    type Request = v1::ReadPodRecordRequest;
    type ToNode = ();
    type FromNode = v1::PodRecord;
}

/// Stores copies of another node's records.
#[derive(Debug)]
pub struct StoreRecords;

impl Purpose for StoreRecords {
    const NAME: &'static str = "store-records";
    type Request = v1::ReplicateRecordsRequest;
    type ToNode = ();
    type FromNode = ();
}

/// Reads all records on a node, one segment at a time. Those in its spool have no namespace UID.
#[derive(Debug)]
pub struct ExportRecords;

impl Purpose for ExportRecords {
    const NAME: &'static str = "export-records";
    type Request = ();
    type ToNode = ();
    type FromNode = v1::ReplicateRecordsRequest;
}

/// Stores those of the exported records that a node lacks. The agent acknowledges each batch.
#[derive(Debug)]
pub struct ImportRecords;

impl Purpose for ImportRecords {
    const NAME: &'static str = "import-records";
    type Request = ();
    type ToNode = v1::ReplicateRecordsRequest;
    type FromNode = ();
}

/// Removes the commands and the output.
pub fn redact(record: &mut v1::PodRecord) {
    record.is_redacted = true;
    record.commands.clear();
    for container in &mut record.containers {
        container.args.clear();
        container.log.clear();
    }
}

/// Adds the pod's commands, and its spec without the values that may be secrets.
pub fn set_pod(record: &mut v1::PodRecord, pod: &v1::Pod) {
    let (Some(metadata), Some(mut spec)) = (&pod.metadata, pod.spec.clone()) else { return };
    let main = containers::default_container(pod).map(|container| &container.name);
    record.containers.sort_by_key(|container| Some(&container.name) != main);
    let lists = [&mut spec.containers, &mut spec.init_containers, &mut spec.ephemeral_containers];
    for container in lists.into_iter().flatten() {
        let args: Vec<_> = container.command.drain(..).chain(container.args.drain(..)).collect();
        let recorded = record.containers.iter_mut().find(|other| other.name == container.name);
        if let Some(recorded) = recorded {
            recorded.args = truncate_args(&args);
        }
        container.env.retain(|variable| variable.value_from.is_some());
        container.lifecycle = None;
        container.startup_probe = None;
        container.readiness_probe = None;
        container.liveness_probe = None;
    }
    spec.exec_env.clear();
    // The log of a build step is stored without masking.
    if metadata.annotations.contains_key(builds::STEP_ANNOTATION) {
        redact(record);
    }
    let metadata = v1::ObjectMeta {
        namespace: metadata.namespace.clone(),
        name: metadata.name.clone(),
        creation_timestamp: metadata.creation_timestamp,
        ..v1::ObjectMeta::default()
    };
    let pod = v1::Pod { metadata: Some(metadata), spec: Some(spec), ..v1::Pod::default() };
    record.pod = (pod.encoded_len() <= POD_BYTES_MAX).then_some(pod);
}

/// Returns the beginning of a command line. `...` marks where it was cut.
#[must_use]
pub fn truncate_args(args: &[String]) -> Vec<String> {
    let mut room = ARGS_BYTES_MAX;
    let mut kept = Vec::new();
    for arg in args {
        if arg.len() >= room {
            let end = (0..=room).rfind(|end| arg.is_char_boundary(*end)).unwrap_or(0);
            kept.push(format!("{}...", &arg[..end]));
            break;
        }
        room -= arg.len() + 1;
        kept.push(arg.clone());
    }
    kept
}

/// Adds a later execution of a container.
pub fn add_container(containers: &mut Vec<v1::RecordedContainer>, later: v1::RecordedContainer) {
    let Some(total) = containers.iter_mut().find(|total| total.name == later.name) else {
        return containers.push(later);
    };
    total.args = later.args;
    total.peak_memory_bytes = total.peak_memory_bytes.max(later.peak_memory_bytes);
    total.peak_cpu_millicores = total.peak_cpu_millicores.max(later.peak_cpu_millicores);
    total.cpu_micros = total.cpu_micros.saturating_add(later.cpu_micros);
    total.oom_kills = total.oom_kills.saturating_add(later.oom_kills);
    // The log of a restored execution begins with a copy of the earlier one.
    total.log.retain(|line| !later.log.iter().any(|copy| copy.time == line.time));
    total.log.extend(later.log);
    truncate_log(&mut total.log);
}

/// Keeps the end of a log.
pub fn truncate_log(log: &mut Vec<v1::LogRecord>) {
    let mut room = LOG_BYTES_MAX;
    let mut first = log.len();
    for line in log.iter_mut().rev().take(LOG_LINES_MAX) {
        line.content = line.content.slice(line.content.len().saturating_sub(room)..);
        room -= line.content.len();
        first -= 1;
        if room == 0 {
            break;
        }
    }
    log.drain(..first);
}

/// Sorts commands by their start, and keeps the latest ones. Of a command that was recorded twice,
/// such as before and after a move, the later entry is kept.
pub fn truncate_commands(commands: &mut Vec<v1::RecordedCommand>) {
    let key = |recorded: &v1::RecordedCommand| {
        let command = recorded.command.as_ref()?;
        Some((command.started_at.map(|time| (time.seconds, time.nanos)), command.id.clone()))
    };
    commands.sort_by_cached_key(key);
    commands.reverse();
    commands.dedup_by_key(|recorded| key(recorded));
    commands.truncate(COMMANDS_MAX);
    commands.reverse();
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_command_line_keeps_a_bounded_prefix(args in prop::collection::vec("[aé]{0,400}", 0..6)) {
            let line = truncate_args(&args).join(" ");
            prop_assert!(line.len() <= ARGS_BYTES_MAX + 3);
            match line.strip_suffix("...") {
                Some(prefix) => prop_assert!(args.join(" ").starts_with(prefix)),
                None => prop_assert_eq!(line, args.join(" ")),
            }
        }

        #[test]
        fn a_log_keeps_as_much_of_its_end_as_fits(lengths in prop::collection::vec(0..400_usize, 0..150)) {
            let line = |length| v1::LogRecord { content: vec![length as u8; length].into(), ..Default::default() };
            let text = |log: &[v1::LogRecord]| log.iter().map(|line| &line.content[..]).collect::<Vec<_>>().concat();
            let mut log: Vec<_> = lengths.into_iter().map(line).collect();
            let end = text(&log[log.len().saturating_sub(LOG_LINES_MAX)..]);
            truncate_log(&mut log);
            prop_assert_eq!(text(&log), &end[end.len().saturating_sub(LOG_BYTES_MAX)..]);
        }
    }
}
