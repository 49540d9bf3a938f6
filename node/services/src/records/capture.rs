//! Builds a pod's record from the directories of its sandboxes. Unreadable parts are left out,
//! because nothing may keep a pod from being removed. Blocks.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use boss_proto::{
    history::{self, COMMAND_OUTPUT_BYTES_MAX, COMMANDS_MAX, LOG_LINES_MAX},
    v1,
};
use boss_sandbox::{
    SandboxId,
    commands::{self, Store, execs, output, record::Record},
    files::{self, Exit, ExitKind, Plan},
    logs::{self, reader::LogReader},
    meter::{self, Reading},
    process::Query,
};
use bytes::Bytes;

use crate::streams::{commands::convert, logs::to_proto};

/// Only this many of the latest commands, and of the latest failed ones, keep their output.
const OUTPUTS_MAX: usize = 20;
const CONTAINERS_MAX: usize = 16;
/// Limits the reads of a log that is still growing. They cover the largest log that a monitor keeps.
const LOG_READS_MAX: usize = 256;

/// Returns `None` if the pod has no sandbox in `pod_dir`.
pub(super) fn capture(pod_dir: &Path) -> Option<v1::PodRecord> {
    let names = fs::read_dir(pod_dir).ok()?.flatten().map(|entry| entry.file_name());
    let mut attempts: Vec<u32> = names.filter_map(|name| name.to_str()?.parse().ok()).collect();
    attempts.retain(|attempt| *attempt != SandboxId::FILE_SERVER);
    attempts.sort_unstable();
    let mut record = v1::PodRecord::default();
    for dir in attempts.iter().map(|attempt| pod_dir.join(attempt.to_string())) {
        let Ok(Some(Plan { spec, .. })) = files::read::<Plan>(&dir, files::PLAN) else { continue };
        let usage: Reading = files::read(&dir, meter::FILE).ok().flatten().unwrap_or_default();
        let exit: Option<Exit> = files::read(&dir, files::EXIT).ok().flatten();
        record.commands.extend(read_commands(&dir, &spec.container));
        history::truncate_commands(&mut record.commands);
        let container = v1::RecordedContainer {
            name: spec.container,
            args: Vec::new(),
            peak_memory_bytes: usage.peak_memory_bytes,
            peak_cpu_millicores: usage.peak_cpu_millicores,
            cpu_micros: usage.cpu_micros,
            oom_kills: exit.map_or(0, |exit| exit.memory_kills),
            log: read_log(&dir, &spec.id).unwrap_or_default(),
        };
        history::add_container(&mut record.containers, container);
        record.namespace = spec.namespace;
        record.pod_uid = spec.id.uid;
    }
    record.containers.drain(..record.containers.len().saturating_sub(CONTAINERS_MAX));
    let outputs = record.commands.iter_mut().rev().map(|command| &mut command.output);
    outputs.filter(|output| !output.is_empty()).skip(2 * OUTPUTS_MAX).for_each(Bytes::clear);
    (!record.containers.is_empty()).then_some(record)
}

fn read_log(dir: &Path, id: &SandboxId) -> io::Result<Vec<v1::LogRecord>> {
    let mut log = Vec::new();
    if logs::bytes(dir) == 0 {
        return Ok(log);
    }
    let (mut reader, _) = LogReader::from_tail(dir, LOG_LINES_MAX)?;
    for _ in 0..LOG_READS_MAX {
        let lines = reader.read()?;
        if lines.is_empty() {
            break;
        }
        let convert = |line| v1::LogRecord { sandbox_id: String::new(), ..to_proto(line, id) };
        log.extend(lines.into_iter().map(convert));
        history::truncate_log(&mut log);
    }
    Ok(log)
}

fn read_commands(dir: &Path, container: &str) -> Vec<v1::RecordedCommand> {
    let Some(store) = Store::open(dir) else { return Vec::new() };
    let entry = |record: Record, output: Vec<u8>| {
        let args = history::truncate_args(&record.spec.args);
        let spec = v1::CommandSpec { args, ..v1::CommandSpec::default() };
        let command = Some(convert::command(Record { spec, ..record }));
        v1::RecordedCommand { container: container.to_owned(), command, output: output.into() }
    };
    let mut records = store.records(&Query::All).unwrap_or_default();
    records.sort_unstable_by_key(|record| record.started_at_us);
    let mut failures = 0;
    let stored = records.into_iter().rev().take(COMMANDS_MAX).enumerate().map(|(index, record)| {
        let has_failed = record.end.as_ref().is_some_and(|end| end.kind != ExitKind::Code(0));
        failures += usize::from(has_failed);
        let has_output = (index < OUTPUTS_MAX || (has_failed && failures <= OUTPUTS_MAX))
            && record.output_bytes > 0;
        let dir = store.command_dir(&record.id).filter(|_| has_output);
        let output = dir.map(|dir| read_output(dir, record.output_bytes));
        entry(record, output.unwrap_or_default())
    });
    let execs = execs::read(&dir.join(commands::DIRECTORY)).into_iter();
    execs.map(|record| entry(record, Vec::new())).chain(stored).collect()
}

fn read_output(dir: PathBuf, end: u64) -> Vec<u8> {
    let mut reader = output::Reader::new(dir, end.saturating_sub(COMMAND_OUTPUT_BYTES_MAX));
    let mut bytes = Vec::new();
    while reader.offset() < end
        && let Ok(chunks) = reader.read()
        && !chunks.is_empty()
    {
        bytes.extend(chunks.into_iter().flat_map(|chunk| chunk.data));
    }
    bytes.split_off(bytes.len().saturating_sub(COMMAND_OUTPUT_BYTES_MAX as usize))
}
