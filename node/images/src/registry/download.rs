//! Streams a blob from a registry to a reader, and resumes after a broken connection.

use std::{
    io::{self, Read},
    time::Duration,
};

use bytes::{Buf, Bytes};
use http::StatusCode;
use http_body_util::BodyExt;
use tokio::sync::mpsc;

use super::{Repository, blob};
use crate::{Error, documents::Descriptor, progress::Layer};

/// A connection that is idle for this long is considered dead.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of buffered chunks, which lets the download continue while the disk works. Each has
/// tens to hundreds of KiB.
pub(crate) const CHUNKS_MAX: usize = 16;

/// The reading end, for a thread that may block.
pub(crate) struct ChunkReader {
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
    bytes_left: u64,
}

impl ChunkReader {
    pub(crate) fn new(chunks: mpsc::Receiver<Bytes>, bytes: u64) -> Self {
        Self { chunks, current: Bytes::new(), bytes_left: bytes }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.current = chunk,
                None if self.bytes_left == 0 => return Ok(0),
                None => return Err(io::ErrorKind::ConnectionAborted.into()),
            }
        }
        let count = self.current.len().min(buffer.len());
        self.current.copy_to_slice(&mut buffer[..count]);
        self.bytes_left = self.bytes_left.saturating_sub(count as u64);
        Ok(count)
    }
}

/// The outcome of reading one response.
enum StreamOutcome {
    Complete,
    /// The reader has stopped, and reports its own error.
    ReaderClosed,
    Broken(String),
}

impl Repository {
    /// Sends the whole blob to `reader`, unless the reader stops.
    pub(crate) async fn download(
        &self,
        descriptor: &Descriptor,
        counts: &Layer,
        reader: mpsc::Sender<Bytes>,
    ) -> Result<(), Error> {
        let mut retries = self.retries();
        let mut offset = 0;
        loop {
            let start_offset = offset;
            let problem = match self.stream(descriptor, &mut offset, counts, &reader).await? {
                StreamOutcome::Complete | StreamOutcome::ReaderClosed => return Ok(()),
                StreamOutcome::Broken(problem) => problem,
            };
            if offset > start_offset {
                retries.reset();
            }
            tracing::debug!(blob = %descriptor.digest, offset, problem, "resuming an interrupted download");
            if !retries.wait(None).await {
                let size = descriptor.size;
                return Err(self.registry_error(format!(
                    "a layer download was interrupted after {offset} of {size} bytes: {problem}"
                )));
            }
        }
    }

    async fn stream(
        &self,
        descriptor: &Descriptor,
        offset: &mut u64,
        counts: &Layer,
        reader: &mpsc::Sender<Bytes>,
    ) -> Result<StreamOutcome, Error> {
        let response = self.send(&blob(&descriptor.digest, *offset)).await?;
        // A server that ignores the range starts from the beginning.
        let is_whole = response.status() != StatusCode::PARTIAL_CONTENT;
        let mut to_skip = if is_whole { *offset } else { 0 };
        let mut body = response.into_body();
        loop {
            let frame = match tokio::time::timeout(IDLE_TIMEOUT, body.frame()).await {
                Err(_) => {
                    return Ok(StreamOutcome::Broken(format!(
                        "no data for {} s",
                        IDLE_TIMEOUT.as_secs()
                    )));
                }
                Ok(None) if *offset == descriptor.size => return Ok(StreamOutcome::Complete),
                Ok(None) => {
                    return Ok(StreamOutcome::Broken("the response was too short".to_owned()));
                }
                Ok(Some(Err(error))) => return Ok(StreamOutcome::Broken(error.to_string())),
                Ok(Some(Ok(frame))) => frame,
            };
            let Ok(mut chunk) = frame.into_data() else { continue };
            let skipped = to_skip.min(chunk.len() as u64);
            chunk.advance(usize::try_from(skipped).unwrap_or(usize::MAX));
            to_skip -= skipped;
            let count = chunk.len() as u64;
            if count == 0 {
                continue;
            }
            *offset += count;
            if *offset > descriptor.size {
                let subject = format!("the layer {}", descriptor.digest);
                let problem = format!(
                    "it is longer than the {} bytes that its manifest declares",
                    descriptor.size
                );
                return Err(Error::malformed(subject, problem));
            }
            counts.add_fetched_bytes(count);
            if reader.send(chunk).await.is_err() {
                return Ok(StreamOutcome::ReaderClosed);
            }
        }
    }
}
