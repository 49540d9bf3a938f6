//! Reads a container's termination message: the contents of its termination log file or, if its
//! policy allows, the tail of its log.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use boss_node_services::Sandbox;
use boss_sandbox::{
    files::{self, Exit},
    logs::reader::LogReader,
};

/// These limits match Kubernetes.
const FILE_BYTES_MAX: u64 = 4_096;
const LOG_LINES_MAX: usize = 80;
const LOG_BYTES_MAX: usize = 2_048;

pub(crate) fn read(sandbox: &Sandbox, exit: &Exit, falls_back_to_logs: bool) -> String {
    let Some(dir) = sandbox.dir() else { return String::new() };
    let written = read_start(&dir.join(files::TERMINATION_MESSAGE)).unwrap_or_default();
    if !written.is_empty() || !falls_back_to_logs || exit.is_success() {
        return written;
    }
    LogReader::from_tail(&dir, LOG_LINES_MAX)
        .map(|(reader, _)| log_tail(reader))
        .unwrap_or_default()
}

fn read_start(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn log_tail(mut log: LogReader) -> String {
    let mut bytes = Vec::new();
    while let Ok(records) = log.read()
        && !records.is_empty()
    {
        for record in records {
            bytes.extend_from_slice(&record.content);
            if !record.header.partial && !record.header.unterminated {
                bytes.push(b'\n');
            }
        }
        let excess = bytes.len().saturating_sub(LOG_BYTES_MAX);
        bytes.drain(..excess);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use boss_node_runtime::fake::FakeRuntime;
    use boss_sandbox::{
        SandboxId,
        files::{ExitKind, LogLimits},
        logs::{record::Stream, writer::LogWriter},
    };

    use super::*;

    #[test]
    fn the_log_tail_is_used_only_on_failure_and_with_the_fallback_policy() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("u/1")).unwrap();
        let mut log = LogWriter::create(dir.path().join("u/1"), 1, LogLimits::default()).unwrap();
        log.append(Stream::Stderr, b"x\n".repeat(2_000).as_slice(), 1);
        log.append(Stream::Stderr, b"no such table\n", 1);
        let sandbox = Sandbox {
            runtime: Arc::new(FakeRuntime::with_logs(dir.path().to_owned())),
            id: SandboxId { uid: "u".to_owned(), attempt: 1 },
            container: "main".to_owned(),
        };
        let message = |code, falls_back_to_logs| {
            read(&sandbox, &Exit::new(ExitKind::Code(code), 1, 2), falls_back_to_logs)
        };
        assert_eq!([message(0, true), message(1, false)], ["", ""]);
        let tail = message(1, true);
        assert!(tail.ends_with("x\nno such table\n"), "{tail}");
        assert_eq!(tail.lines().count(), LOG_LINES_MAX);
        log.append(Stream::Stdout, b"DONE", 1);
        log.finish(2);
        assert!(message(1, true).ends_with("table\nDONE"), "no line break is added");
    }
}
