//! A command's record: JSON lines that are appended as events occur. The monitor locks the file
//! while the command runs, so a record that is neither finished nor locked has lost its monitor.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Write},
    path::Path,
};

use serde::{Deserialize, Serialize};

use super::{is_locked, output};
use crate::{
    files::ExitKind,
    process::{Spec, SpecFormat},
};

pub(crate) const FILE: &str = "record";

/// The state of a process.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The ID, which is unique in the container.
    pub id: String,
    /// The specification.
    #[serde(with = "SpecFormat")]
    pub spec: Spec,
    /// The start time, as Unix time in microseconds.
    pub started_at_us: u64,
    /// The PID in the sandbox, or 0 if the command never ran. If the shim does not report a
    /// PID, this is a number that no process has.
    pub pid: u32,
    /// The size of the output so far, including discarded output.
    pub output_bytes: u64,
    /// The size of the input that the caller of an exec has sent so far.
    #[serde(default)]
    pub input_bytes: u64,
    /// Whether `input_bytes` instead counts the input of all clients, as for the main process. It
    /// then starts at a random value, so that no client takes a new count for the one that it knows.
    #[serde(default)]
    pub counts_all_input: bool,
    /// The outcome, or `None` while the command runs.
    pub end: Option<CommandOutcome>,
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandOutcome {
    /// The exit status of the process.
    #[serde(rename = "how")]
    pub kind: ExitKind,
    /// Whether the command was killed because of its timeout.
    pub timed_out: bool,
    /// Whether the sandbox was stopping.
    pub interrupted: bool,
    /// Whether a SIGKILL that a caller sent ended the command.
    #[serde(default)]
    pub killed_by_request: bool,
    /// The finish time, as Unix time in microseconds, or 0 if it is unknown.
    pub finished_at_us: u64,
}

/// One line of a record. Readers skip unknown lines.
#[derive(Serialize, Deserialize)]
enum Line {
    StartedAtUs(u64),
    Spec(#[serde(with = "SpecFormat")] Spec),
    Pid(u32),
    Finished { end: CommandOutcome, output_bytes: u64 },
}

impl Record {
    /// Reads the record of the command in `dir`. Returns `None` if it is missing or incomplete.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        let mut file = match File::open(dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        // Check the lock before reading, because the outcome is written before the lock is
        // released.
        let is_running = is_locked(&file);
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let mut spec = None;
        let mut started_at_us = 0;
        let mut pid = 0;
        let mut finished = None;
        for line in bytes.split(|byte| *byte == b'\n') {
            match serde_json::from_slice(line) {
                Ok(Line::StartedAtUs(time)) => started_at_us = time,
                Ok(Line::Spec(stored_spec)) => spec = Some(stored_spec),
                Ok(Line::Pid(stored_pid)) => pid = stored_pid,
                Ok(Line::Finished { end, output_bytes }) => finished = Some((end, output_bytes)),
                Err(_) => {}
            }
        }
        let Some(spec) = spec else { return Ok(None) };
        let (end, output_bytes) = match finished {
            Some((end, output_bytes)) => (Some(end), output_bytes),
            None => ((!is_running).then(CommandOutcome::lost), output::length(dir)?),
        };
        let id = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Some(Self { id, spec, started_at_us, pid, output_bytes, end, ..Self::default() }))
    }

    /// Returns the start time, reading only the first line.
    pub(crate) fn started_at_us(dir: &Path) -> Option<u64> {
        let mut line = String::new();
        BufReader::with_capacity(64, File::open(dir.join(FILE)).ok()?).read_line(&mut line).ok()?;
        match serde_json::from_str(&line).ok()? {
            Line::StartedAtUs(time) => Some(time),
            Line::Spec(_) | Line::Pid(_) | Line::Finished { .. } => None,
        }
    }
}

impl CommandOutcome {
    pub(crate) fn lost() -> Self {
        let message = "the exit status was lost because the sandbox or node failed".to_owned();
        let kind = ExitKind::Lost { message };
        Self {
            kind,
            timed_out: false,
            interrupted: true,
            killed_by_request: false,
            finished_at_us: 0,
        }
    }
}

/// Writes a record and holds its lock. Used by the monitor.
pub(crate) struct Writer(File);

impl Writer {
    pub(crate) fn create(dir: &Path, spec: Spec, started_at_us: u64) -> io::Result<Self> {
        let mut writer = Self(File::create_new(dir.join(FILE))?);
        writer.0.lock()?;
        writer.append(&[Line::StartedAtUs(started_at_us), Line::Spec(spec)])?;
        Ok(writer)
    }

    /// Records the PID. On a full disk it stays unknown.
    pub(crate) fn started(&mut self, pid: u32) {
        let _ = self.append(&[Line::Pid(pid)]);
    }

    /// Records the outcome. On a full disk this can fail, and readers then report it as lost.
    pub(crate) fn finish(mut self, end: CommandOutcome, output_bytes: u64) {
        let _ = self.append(&[Line::Finished { end, output_bytes }]);
    }

    fn append(&mut self, lines: &[Line]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for line in lines {
            serde_json::to_writer(&mut bytes, line)?;
            bytes.push(b'\n');
        }
        self.0.write_all(&bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_is_stored_as_in_release_0_3_0() {
        let stored = r#"{"Spec":{"args":["sh"],"env":["A=b"],"working_dir":"/","user":"7","stdin":true,"terminal":[30,90],"timeout_ms":5,"labels":{"a":"b"},"allow_idle":true}}"#;
        let line: Line = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&line).unwrap(), stored);
    }

    #[test]
    fn a_record_that_lost_its_monitor_is_interrupted() {
        let dir = tempfile::tempdir().unwrap();
        let read = || Record::read(dir.path()).unwrap();
        assert_eq!(read(), None);
        let mut writer = Writer::create(dir.path(), Spec::default(), 5).unwrap();
        writer.started(7);
        assert_eq!(
            read().map(|record| (record.started_at_us, record.pid, record.end)),
            Some((5, 7, None))
        );
        writer.0.write_all(b"{\"Finished\":{\"end").unwrap();
        drop(writer);
        assert_eq!(read().unwrap().end, Some(CommandOutcome::lost()));
        assert_eq!(Record::started_at_us(dir.path()), Some(5));
    }
}
