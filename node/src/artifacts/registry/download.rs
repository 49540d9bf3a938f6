//! Brings a blob from a registry to whoever reads it, chunk by chunk, and goes on where a connection broke.

use std::{
    io::{self, Read},
    sync::Arc,
    time::Duration,
};

use bytes::{Buf, Bytes};
use http::StatusCode;
use http_body_util::BodyExt;
use tokio::sync::mpsc;

use super::{Repository, blob, retry::Retries};
use crate::artifacts::{Error, documents::Descriptor, progress::Layer};

/// A connection that is silent for so long is taken for dead.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The network goes on while the disk works; each is some ten to hundred KiB.
pub(in crate::artifacts) const CHUNKS_MAX: usize = 16;

/// The reading end, for a thread that may block.
pub(in crate::artifacts) struct Received {
    chunks: mpsc::Receiver<Bytes>,
    now: Bytes,
    bytes_left: u64,
}

impl Received {
    pub(in crate::artifacts) fn new(chunks: mpsc::Receiver<Bytes>, bytes: u64) -> Self {
        Self { chunks, now: Bytes::new(), bytes_left: bytes }
    }
}

impl Read for Received {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.now.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.now = chunk,
                None if self.bytes_left == 0 => return Ok(0),
                None => return Err(io::ErrorKind::ConnectionAborted.into()),
            }
        }
        let count = self.now.len().min(buffer.len());
        self.now.copy_to_slice(&mut buffer[..count]);
        self.bytes_left = self.bytes_left.saturating_sub(count as u64);
        Ok(count)
    }
}

/// How one answer ended.
enum End {
    Complete,
    /// The reader has its own reason, and says it.
    NobodyReads,
    Broken(String),
}

impl Repository {
    /// Sends the whole blob to `reader`, unless that one stops reading.
    pub(in crate::artifacts) async fn download(
        &self,
        wanted: &Descriptor,
        counts: &Layer,
        reader: mpsc::Sender<Bytes>,
    ) -> Result<(), Error> {
        let mut retries = Retries::new(Arc::clone(&self.clock));
        let mut offset = 0;
        loop {
            let before = offset;
            let problem = match self.stream(wanted, &mut offset, counts, &reader).await? {
                End::Complete | End::NobodyReads => return Ok(()),
                End::Broken(problem) => problem,
            };
            if offset > before {
                retries.reset();
            }
            tracing::debug!(blob = %wanted.digest, offset, problem, "a download was interrupted and is resumed");
            retries.wait(None).await.map_err(|()| {
                let size = wanted.size;
                self.unusable(format!(
                    "a layer breaks off after {offset} of {size} bytes: {problem}"
                ))
            })?;
        }
    }

    async fn stream(
        &self,
        wanted: &Descriptor,
        offset: &mut u64,
        counts: &Layer,
        reader: &mpsc::Sender<Bytes>,
    ) -> Result<End, Error> {
        let answer = self.ask(&blob(&wanted.digest, *offset)).await?;
        // Who knows no ranges begins anew.
        let is_whole = answer.status() != StatusCode::PARTIAL_CONTENT;
        let mut known = if is_whole { *offset } else { 0 };
        let mut body = answer.into_body();
        loop {
            let frame = match tokio::time::timeout(SILENCE_MAX, body.frame()).await {
                Err(_) => {
                    return Ok(End::Broken(format!("silence for {} s", SILENCE_MAX.as_secs())));
                }
                Ok(None) if *offset == wanted.size => return Ok(End::Complete),
                Ok(None) => return Ok(End::Broken("the answer was too short".to_owned())),
                Ok(Some(Err(error))) => return Ok(End::Broken(error.to_string())),
                Ok(Some(Ok(frame))) => frame,
            };
            let Ok(mut chunk) = frame.into_data() else { continue };
            let skipped = known.min(chunk.len() as u64);
            chunk.advance(usize::try_from(skipped).unwrap_or(usize::MAX));
            known -= skipped;
            let count = chunk.len() as u64;
            if count == 0 {
                continue;
            }
            *offset += count;
            if *offset > wanted.size {
                let what = format!("the layer {}", wanted.digest);
                let problem =
                    format!("it is longer than the {} bytes of its manifest", wanted.size);
                return Err(Error::malformed(what, problem));
            }
            counts.fetched(count);
            if reader.send(chunk).await.is_err() {
                return Ok(End::NobodyReads);
            }
        }
    }
}
