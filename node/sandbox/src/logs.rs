//! Sandbox logs, which monitors write and the agent reads.

pub mod reader;
pub mod record;
pub mod writer;

use std::{fs, io, path::Path};

use crate::files::{FINAL_OUTPUT, LogLimits};

/// The file with the first sequence number after the records that were copied from an earlier
/// execution.
const CONTINUED_AT: &str = "log-continued-at";

/// Returns the first sequence number of the log in `dir` that no earlier execution's log has.
#[must_use]
pub fn first_new_sequence(dir: &Path) -> u64 {
    fs::read_to_string(dir.join(CONTINUED_AT)).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Adds the log of the exited sandbox in `dir` to the directory `to`, unless that has a log.
pub fn link(dir: &Path, to: &Path) -> io::Result<()> {
    if segments(to).next().is_some() {
        return Ok(());
    }
    segments(dir)
        .try_for_each(|segment| fs::hard_link(segment.path(), to.join(segment.file_name())))
}

/// Returns the size of the log of the sandbox in `dir`.
#[must_use]
pub fn bytes(dir: &Path) -> u64 {
    paths(dir).filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum()
}

/// Returns the files of the log of the sandbox in `dir`, with the output that is kept for clients.
pub fn paths(dir: &Path) -> impl Iterator<Item = std::path::PathBuf> {
    let final_output = Some(dir.join(FINAL_OUTPUT)).filter(|path| path.exists());
    segments(dir).map(|segment| segment.path()).chain(final_output)
}

/// Replaces the log of an exited sandbox with the single line `reason`.
pub fn replace(dir: &Path, attempt: u32, reason: &str, time_us: u64) -> io::Result<()> {
    paths(dir).try_for_each(fs::remove_file)?;
    let mut log = writer::LogWriter::create(dir.to_owned(), attempt, LogLimits::default())?;
    let line = format!("{reason}\n");
    log.append(record::Stream::Stderr, line.as_bytes(), time_us);
    Ok(())
}

fn segments(dir: &Path) -> impl Iterator<Item = fs::DirEntry> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_str().and_then(record::segment_number).is_some())
}
