//! Reads a command from its files, once it has finished or its monitor is gone.

use std::{io, path::PathBuf, time::Duration};

use boss_proto::commands::COMMAND_NOT_FOUND;
use boss_sandbox::{
    attach::AttachFrame,
    commands::{Store, output::Reader},
};

use super::{monitor::Monitor, process::Sink};
use crate::guest::{Attached, Error, Open, Outcome, Record, Refusal};

/// The polling interval for a running command whose monitor does not respond.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct StoredCommand {
    id: String,
    dir: PathBuf,
    /// The offset that the caller asked for.
    offset: u64,
    reader: Option<Reader>,
    /// Keeps `dir` valid.
    _store: Store,
}

impl StoredCommand {
    /// Returns `None` if the requested process has no files.
    pub(super) fn open(monitor: &Monitor, request: &Open) -> Option<Self> {
        let store = Store::open(&monitor.dir)?;
        let dir = store.command_dir(&request.id).filter(|dir| dir.exists())?;
        let offset = request.offset.unwrap_or(0);
        Some(Self { id: request.id.clone(), dir, offset, reader: None, _store: store })
    }

    /// Sends the caller everything that it has not received yet.
    pub(super) async fn forward(mut self, sink: &mut Sink) -> Result<Outcome, Error> {
        self.attach(sink).await?;
        loop {
            if let Some(outcome) = sink.outcome.take() {
                return Ok(outcome);
            }
            // Read the record before the output, so that the output is then known to be complete.
            let record = self.record()?;
            while sink.offset < Some(record.output_bytes) && self.forward_output(sink).await? {}
            if record.end.is_some() {
                skip_to(record.output_bytes, sink).await;
                sink.send(AttachFrame::Finished(record)).await;
            } else {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Sends the frames that precede the output, unless the caller has them.
    pub(super) async fn attach(&self, sink: &mut Sink) -> Result<(), Error> {
        if sink.offset.is_none() {
            let record = self.record()?;
            let offset = self.offset.min(record.output_bytes);
            let info = Attached {
                offset,
                terminal: record.spec.terminal.is_some(),
                ..Attached::default()
            };
            sink.send(AttachFrame::Record(record)).await;
            sink.send(AttachFrame::Attached(info)).await;
        }
        Ok(())
    }

    /// Sends the next output. Returns false if the files have no more.
    pub(super) async fn forward_output(&mut self, sink: &mut Sink) -> Result<bool, Error> {
        let offset = sink.offset.unwrap_or(0);
        let mut reader =
            self.reader.take().unwrap_or_else(|| Reader::new(self.dir.clone(), offset));
        let (chunks, reader) = read(move || Ok((reader.read()?, reader))).await?;
        self.reader = Some(reader);
        let has_output = !chunks.is_empty();
        for chunk in chunks {
            skip_to(chunk.offset, sink).await;
            sink.send(AttachFrame::Output(chunk.stream, chunk.data)).await;
        }
        Ok(has_output)
    }

    /// Reads on the calling thread: one small file costs less than a handoff to another thread.
    fn record(&self) -> Result<Box<Record>, Error> {
        Record::read(&self.dir)?.map(Box::new).ok_or_else(|| not_found(&self.id))
    }
}

async fn skip_to(offset: u64, sink: &mut Sink) {
    if let bytes @ 1.. = offset.saturating_sub(sink.offset.unwrap_or(0)) {
        sink.send(AttachFrame::Skipped(bytes)).await;
    }
}

pub(super) fn not_found(id: &str) -> Error {
    Error::Refused(Refusal::new(COMMAND_NOT_FOUND, format!("command {id:?} not found")))
}

/// Reads files on a thread that may block.
pub(super) async fn read<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    boss_base::tasks::spawn_blocking(work).await.map_err(io::Error::other)?
}
