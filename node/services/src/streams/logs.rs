//! Serves one request for a pod's log: reads the segments on disk, and optionally follows new
//! output.

mod gaps;

use std::{io, path::PathBuf, time::Duration};

use boss_proto::{limits::LOG_BATCH_BYTES_MAX, streams::Logs, v1};
use boss_sandbox::{
    SandboxId,
    control::{Connection, Request},
    logs::{first_new_sequence, reader::LogReader, record::Record},
};
use tokio::sync::watch;

use crate::{
    events::timestamp, sandbox::Sandbox, sandbox_index::PodEntry, streams::channels::Output,
};
use gaps::GapTracker;

/// The approximate encoded size of a record without its content.
const RECORD_OVERHEAD_BYTES: usize = 64;
/// The polling interval for the monitor of an execution that is about to start.
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One log stream.
pub(crate) struct LogStream {
    /// The request.
    pub(crate) request: v1::LogsRequest,
    /// The pod's entry in the sandbox index.
    pub(crate) entry: watch::Receiver<PodEntry>,
    /// Receives the batches.
    pub(crate) output: Output<Logs>,
}

/// The reason why a log stream stops.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The log cannot be read.
    #[error("failed to read the log: {0}")]
    Read(#[from] io::Error),
    /// The caller has gone.
    #[error("the stream is closed")]
    Closed,
}

impl LogStream {
    /// Sends the log.
    pub(crate) async fn run(mut self) -> Result<(), Error> {
        let entry = self.entry.borrow_and_update().clone();
        let mut last_sent: Option<SandboxId> = None;
        for (sandbox, mut reader, gaps) in self.open(&entry)? {
            let gaps = gaps.after_earlier_log(last_sent.is_some());
            self.send_attempt(&sandbox, &mut reader, gaps).await?;
            last_sent = Some(sandbox.id);
        }
        while self.request.follow && !self.request.all_executions {
            let entry = self.entry.borrow_and_update().clone();
            let is_new = |id: &SandboxId| last_sent.as_ref().is_none_or(|sent| id > sent);
            let container = &self.request.container;
            match entry.executions(container).find(|sandbox| is_new(&sandbox.id)) {
                Some(sandbox) => {
                    let gaps =
                        GapTracker::from_start(&sandbox.id).after_earlier_log(last_sent.is_some());
                    let mut reader = LogReader::from_start(&log_dir(sandbox));
                    self.send_attempt(sandbox, &mut reader, gaps).await?;
                    last_sent = Some(sandbox.id.clone());
                }
                None if entry.has_finished(container) => return Ok(()),
                // The sender is dropped when the pod is removed.
                None => {
                    if self.entry.changed().await.is_err() {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Opens the executions to send, oldest first, each at its starting position.
    fn open(&self, entry: &PodEntry) -> io::Result<Vec<(Sandbox, LogReader, GapTracker)>> {
        let count = if self.request.all_executions {
            usize::MAX
        } else {
            1 + usize::from(self.request.previous)
        };
        let mut missing = self.request.tail_lines.map(|lines| lines as usize);
        let mut readers = Vec::new();
        let mut executions = entry.executions(&self.request.container).rev().take(count).peekable();
        let imported =
            entry.imported_files(&self.request.container).filter(|_| executions.peek().is_none());
        for sandbox in executions.chain(imported) {
            let dir = log_dir(sandbox);
            let (reader, gaps) = match &mut missing {
                // The sequence numbers are those of an execution on another node.
                None if imported.is_some() => {
                    (LogReader::from_start(&dir), GapTracker::from_tail())
                }
                None => (LogReader::from_start(&dir), GapTracker::from_start(&sandbox.id)),
                Some(0) if !readers.is_empty() => break,
                Some(missing) => {
                    let (reader, lines) = LogReader::from_tail(&dir, *missing)?;
                    *missing -= lines;
                    (reader, GapTracker::from_tail())
                }
            };
            readers.push((sandbox.clone(), reader, gaps));
        }
        readers.reverse();
        Ok(readers)
    }

    /// Sends the existing log of one execution and, when following, its new output until it exits.
    async fn send_attempt(
        &self,
        sandbox: &Sandbox,
        reader: &mut LogReader,
        mut gaps: GapTracker,
    ) -> Result<(), Error> {
        // Subscribe before reading: then nothing written in between is missed.
        let mut monitor = if self.request.follow { self.subscribe(sandbox).await? } else { None };
        if let Some(connection) = &mut monitor {
            // A resumed execution copies the earlier log before it reports that it runs.
            connection.greeting().await?;
        }
        gaps.skip_copied(first_new_sequence(reader.dir()));
        loop {
            self.send_available(&sandbox.id, reader, &mut gaps).await?;
            let Some(connection) = &mut monitor else { return Ok(()) };
            tokio::select! {
                report = connection.next() => match report? {
                    Some(_) => {}
                    // The monitor has written everything and exited: read once more.
                    None => monitor = None,
                },
                () = self.output.closed() => return Err(Error::Closed),
            }
        }
    }

    /// Connects to the monitor, which reports when the log grows. Returns `None` if the execution
    /// has finished and its log is complete.
    async fn subscribe(&self, sandbox: &Sandbox) -> Result<Option<Connection>, Error> {
        loop {
            // Check first: an execution that exits after this point is noticed on the next
            // iteration.
            let has_finished = self.has_finished(sandbox);
            if let Some(mut connection) = sandbox.connect().await? {
                // The execution may have just exited; the end of the stream then shows that.
                let _ = connection.send(&Request::Follow).await;
                return Ok(Some(connection));
            }
            if has_finished {
                return Ok(None);
            }
            tokio::select! {
                () = tokio::time::sleep(START_POLL_INTERVAL) => {}
                () = self.output.closed() => return Err(Error::Closed),
            }
        }
    }

    /// Whether the execution has finished. It is indexed before it starts, and may wait a long time
    /// for the objects that its container references.
    fn has_finished(&self, sandbox: &Sandbox) -> bool {
        let entry = self.entry.borrow();
        let latest = entry.executions(&sandbox.container).next_back();
        entry.has_finished(&sandbox.container)
            || latest.is_none_or(|latest| latest.id != sandbox.id)
            || sandbox.runtime.inspect(&sandbox.id).is_ok_and(|record| record.exit.is_some())
    }

    async fn send_available(
        &self,
        id: &SandboxId,
        reader: &mut LogReader,
        gaps: &mut GapTracker,
    ) -> Result<(), Error> {
        loop {
            let records = reader.read()?;
            if records.is_empty() {
                return Ok(());
            }
            let mut records = gaps.annotate(records);
            if let Some(secrets) = &self.entry.borrow().build_secrets {
                records.iter_mut().for_each(|record| secrets.apply(&mut record.content));
            }
            for batch in batches(records) {
                let records = batch.into_iter().map(|record| to_proto(record, id)).collect();
                let batch = v1::LogBatch { stream_id: 0, records };
                self.output.send(&batch).await.map_err(|_| Error::Closed)?;
            }
        }
    }
}

/// The log directory; an empty path, which yields no records, if the sandbox has none.
fn log_dir(sandbox: &Sandbox) -> PathBuf {
    sandbox.dir().unwrap_or_default()
}

fn batches(records: Vec<Record>) -> Vec<Vec<Record>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for record in records {
        let length = record.content.len() + RECORD_OVERHEAD_BYTES;
        if bytes + length > LOG_BATCH_BYTES_MAX && !batch.is_empty() {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += length;
        batch.push(record);
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}

pub(crate) fn to_proto(record: Record, id: &SandboxId) -> v1::LogRecord {
    v1::LogRecord {
        time: timestamp(record.header.time_us),
        stream: record.header.stream.as_str().to_owned(),
        content: record.content.into(),
        sandbox_id: id.to_string(),
        partial: record.header.partial,
        sequence: record.header.sequence,
        unterminated: record.header.unterminated,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use boss_node_runtime::fake::FakeRuntime;
    use prost::Message;
    use tokio::sync::mpsc;

    use super::*;
    use boss_sandbox::{
        files::LogLimits,
        logs::{
            record::{Header, Stream},
            writer::LogWriter,
        },
    };

    struct Pod {
        dir: tempfile::TempDir,
        runtime: Arc<FakeRuntime>,
        entry: watch::Sender<PodEntry>,
    }

    impl Pod {
        fn with_attempts(attempts: &[(u32, usize)]) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let runtime = Arc::new(FakeRuntime::with_logs(dir.path().to_owned()));
            let mut entry = PodEntry { is_finished: true, ..PodEntry::default() };
            for (attempt, lines) in attempts {
                let log_path = dir.path().join(format!("u/{attempt}"));
                std::fs::create_dir_all(&log_path).unwrap();
                let mut writer =
                    LogWriter::create(log_path.clone(), *attempt, LogLimits::default()).unwrap();
                for line in 0..*lines {
                    writer.append(Stream::Stdout, format!("{attempt}.{line}\n").as_bytes(), 1);
                }
                entry.attempts.push(sandbox(&runtime, *attempt));
            }
            Self { dir, runtime, entry: watch::Sender::new(entry) }
        }

        async fn log(&self, request: v1::LogsRequest) -> Vec<String> {
            let (output, mut sent) = mpsc::channel(64);
            let entry = self.entry.subscribe();
            LogStream { request, entry, output: Output::new(output) }.run().await.unwrap();
            let mut lines = Vec::new();
            while let Some(message) = sent.recv().await {
                let batch = v1::LogBatch::decode(message).unwrap();
                let contents = batch.records.into_iter().map(|record| record.content.to_vec());
                lines.extend(contents.map(|content| String::from_utf8(content).unwrap()));
            }
            lines
        }
    }

    fn sandbox(runtime: &Arc<FakeRuntime>, attempt: u32) -> Sandbox {
        let id = SandboxId { uid: "u".into(), attempt };
        Sandbox { runtime: runtime.clone(), id, container: String::new() }
    }

    fn request() -> v1::LogsRequest {
        v1::LogsRequest::default()
    }

    #[test]
    fn batches_are_filled_up_to_the_size_limit() {
        let record = |bytes: usize| Record {
            header: Header {
                stream: Stream::Stdout,
                partial: false,
                unterminated: false,
                length: 0,
                sequence: 0,
                time_us: 0,
            },
            content: vec![b'x'; bytes - RECORD_OVERHEAD_BYTES],
        };
        let half = LOG_BATCH_BYTES_MAX / 2;
        assert_eq!(batches(vec![record(half), record(half)]).len(), 1);
        assert_eq!(batches(vec![record(half), record(half + 1)]).len(), 2);
    }

    #[tokio::test]
    async fn the_current_execution_is_sent_and_the_previous_one_on_request() {
        let pod = Pod::with_attempts(&[(1, 2), (2, 1)]);
        assert_eq!(pod.log(request()).await, ["2.0"]);
        assert_eq!(
            pod.log(v1::LogsRequest { previous: true, ..request() }).await,
            ["1.0", "1.1", "2.0"]
        );
    }

    #[tokio::test]
    async fn a_tail_includes_lines_of_the_previous_execution() {
        let pod = Pod::with_attempts(&[(1, 5), (2, 2)]);
        let tail =
            |lines, previous| v1::LogsRequest { tail_lines: Some(lines), previous, ..request() };
        assert_eq!(pod.log(tail(1, true)).await, ["2.1"]);
        assert_eq!(pod.log(tail(3, true)).await, ["1.4", "2.0", "2.1"]);
        assert_eq!(pod.log(tail(3, false)).await, ["2.0", "2.1"]);
        assert!(pod.log(tail(0, false)).await.is_empty());
    }

    #[tokio::test]
    async fn following_a_finished_pod_ends() {
        let pod = Pod::with_attempts(&[(1, 3)]);
        assert_eq!(pod.log(v1::LogsRequest { follow: true, ..request() }).await.len(), 3);
        assert!(pod.dir.path().exists());
    }

    #[tokio::test]
    async fn an_execution_that_has_not_started_yet_is_waited_for() {
        let pod = Pod::with_attempts(&[(1, 1)]);
        let mut entry = pod.entry.borrow().clone();
        let next = pod.dir.path().join("u/2");
        entry.attempts.push(sandbox(&pod.runtime, 2));
        entry.is_finished = false;
        pod.entry.send_replace(entry);
        let mut following = std::pin::pin!(pod.log(v1::LogsRequest { follow: true, ..request() }));
        assert!(futures_util::poll!(&mut following).is_pending());
        std::fs::create_dir(&next).unwrap();
        let mut writer = LogWriter::create(next, 2, LogLimits::default()).unwrap();
        writer.append(Stream::Stdout, b"2.0\n", 1);
        pod.entry.send_modify(|entry| entry.is_finished = true);
        assert_eq!(following.await, ["2.0"]);
    }
}
