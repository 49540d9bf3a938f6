//! Copies directory trees to and from a sandbox as tar archives. The sandbox's files exist until
//! the pod is deleted, and are accessed with the permissions of its user. Local files are packed
//! and unpacked on a blocking thread.

use std::{
    future::pending,
    io,
    path::{Path, PathBuf},
    pin::pin,
};

use boss_base::{
    archive::{self, MessageReader, MessageWriter, Place, Totals},
    tasks::Tasks,
};
use boss_proto::{
    limits::EXEC_MESSAGE_BYTES_MAX,
    v1::{self, copy_response::Body as ResponseBody},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Error, Sandbox, Spool};
use crate::{Copy, CopyInput, client::malformed_response};

/// The capacity of the channel between the blocking thread and the RPC.
const MESSAGES_MAX: usize = 4;

/// A tar archive that is being read from a sandbox.
pub struct Download {
    copy: Box<Copy>,
    totals: Option<Totals>,
}

/// A tar archive that is being written to a sandbox. Dropping it halfway discards the new files.
pub struct Upload {
    copy: Box<Copy>,
    /// Where to send the archive again after a pause.
    target: Box<(Sandbox, String, Place)>,
}

impl Sandbox {
    /// Copies a local file or tree into `path` if that is a directory, and otherwise to `path`
    /// itself. A `source` that ends in `/.` copies the directory's contents.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(sandbox: &boss_client::Sandbox) -> Result<(), boss_client::sandbox::Error> {
    /// sandbox.upload("project", "/work").await?;
    /// sandbox.download("/work/project/report.xml", "report.xml").await?;
    /// # Ok(()) }
    /// ```
    pub async fn upload(&self, source: impl AsRef<Path>, path: &str) -> Result<Totals, Error> {
        self.write_archive(path, Place::Named).await?.pack(source.as_ref().to_owned()).await
    }

    /// Copies a file or tree to this machine, with the same path rules as `upload`. Whatever the
    /// sandbox sends, nothing is written outside `target`.
    pub async fn download(&self, path: &str, target: impl AsRef<Path>) -> Result<Totals, Error> {
        self.read_archive(path).await?.unpack(target.as_ref().to_owned(), pending()).await
    }

    /// Starts reading a file or tree as an archive.
    pub async fn read_archive(&self, path: &str) -> Result<Download, Error> {
        Ok(Download { copy: self.copy(path, None).await?, totals: None })
    }

    /// Starts unpacking an archive at `path`.
    pub async fn write_archive(&self, path: &str, place: Place) -> Result<Upload, Error> {
        let target = Box::new((self.clone(), path.to_owned(), place));
        Ok(Upload { copy: self.copy(path, Some(place)).await?, target })
    }

    async fn copy(&self, path: &str, place: Option<Place>) -> Result<Box<Copy>, Error> {
        let start = v1::CopyStart {
            namespace: self.key.namespace.clone(),
            name: self.key.name.clone(),
            container: self.container.clone(),
            path: path.to_owned(),
            into_pod: place.is_some(),
            contents: place == Some(Place::Inside),
        };
        Ok(Box::new(self.client.copy(start).await.map_err(Error::from_copy)?))
    }
}

impl Download {
    /// Returns the next chunk of the archive, or `None` when it is complete.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if self.totals.is_none() {
            match self.copy.next().await.map_err(Error::from_copy)? {
                ResponseBody::Archive(bytes) => return Ok(Some(bytes)),
                ResponseBody::End(end) => self.totals = Some(totals(&end)),
            }
        }
        Ok(None)
    }

    /// Returns the archive's totals, once it is complete.
    #[must_use]
    pub fn totals(&self) -> Totals {
        self.totals.clone().unwrap_or_default()
    }

    /// Unpacks the archive into `target` if that is a directory, and otherwise to `target` itself.
    /// When `cancel` resolves, returns [`Error::Cancelled`] as soon as the temporary files are
    /// removed.
    pub async fn unpack(
        mut self,
        target: PathBuf,
        cancel: impl Future<Output = ()>,
    ) -> Result<Totals, Error> {
        // `None` marks the end. A channel that closes without it means that the archive is
        // truncated.
        let (sender, mut messages) = mpsc::channel::<Option<Bytes>>(MESSAGES_MAX);
        let next = move || {
            let truncated =
                || io::Error::new(io::ErrorKind::UnexpectedEof, "the archive is truncated");
            messages.blocking_recv().ok_or_else(truncated)
        };
        let unpack = move || archive::unpack(MessageReader::new(next), &target, Place::Named);
        let receiving = async move {
            let mut cancel = pin!(cancel);
            loop {
                let message = tokio::select! {
                    message = self.next() => message?,
                    () = &mut cancel => return Err(Error::Cancelled),
                };
                let is_last = message.is_none();
                // If the unpacking thread has stopped, its error is reported.
                if sender.send(message).await.is_err() || is_last {
                    return Ok(self.totals());
                }
            }
        };
        let (received, unpacked) = tokio::join!(receiving, run_blocking("unpack", unpack));
        received.and_then(|totals| unpacked.map(|_| totals))
    }
}

impl Upload {
    /// Sends an archive, and returns when it is unpacked. A [`Spool`] keeps the archive meanwhile.
    pub async fn send(mut self, archive: impl Stream<Item = Bytes>) -> Result<Totals, Error> {
        let mut archive = Spool::new(Box::pin(archive).map(Ok), true);
        loop {
            let input = self.copy.input();
            let sending = async {
                while let Some(bytes) = archive.next().await.map_err(archive::Error::Archive)?
                    && send_chunk(bytes, &input).await
                {}
                Ok(0)
            };
            match self.finish_after(sending).await {
                Err(error) if error.is_interrupted_upload() && archive.rewind() => {
                    self.reopen().await?
                }
                result => return result,
            }
        }
    }

    /// Sends a local file or tree, and returns when it is unpacked.
    pub async fn pack(mut self, source: PathBuf) -> Result<Totals, Error> {
        loop {
            match self.pack_once(source.clone()).await {
                Err(error) if error.is_interrupted_upload() => self.reopen().await?,
                result => return result,
            }
        }
    }

    async fn reopen(&mut self) -> Result<(), Error> {
        let (sandbox, path, place) = &*self.target;
        self.copy = sandbox.copy(path, Some(*place)).await?;
        Ok(())
    }

    async fn pack_once(&mut self, source: PathBuf) -> Result<Totals, Error> {
        let (sender, messages) = mpsc::channel(MESSAGES_MAX);
        let send = move |message: Vec<u8>| {
            sender.blocking_send(message.into()).map_err(|_| io::ErrorKind::BrokenPipe.into())
        };
        let input = self.copy.input();
        let sending = async {
            let packing =
                run_blocking("pack", move || archive::pack(&source, MessageWriter::new(send)));
            let sent = ReceiverStream::new(messages).all(|bytes| send_chunk(bytes, &input));
            match tokio::join!(packing, sent) {
                (packed, true) => Ok(packed?.skipped),
                // The sandbox stopped accepting data, and its response has the reason.
                (_, false) => pending().await,
            }
        };
        self.finish_after(sending).await
    }

    /// Runs `sending`, which returns the number of entries skipped locally, and waits for the
    /// sandbox's result.
    async fn finish_after(
        &mut self,
        sending: impl Future<Output = Result<u64, Error>>,
    ) -> Result<Totals, Error> {
        let input = self.copy.input();
        let sent = async {
            let skipped = sending.await?;
            input.finish().await;
            Ok::<_, Error>(skipped)
        };
        let skipped = tokio::select! {
            // Prefer the sandbox's error, which explains why it stopped accepting data.
            biased;
            result = self.wait_for_result() => return result,
            skipped = sent => skipped?,
        };
        let remote = self.wait_for_result().await?;
        Ok(Totals { skipped: skipped + remote.skipped, ..remote })
    }

    async fn wait_for_result(&mut self) -> Result<Totals, Error> {
        match self.copy.next().await.map_err(Error::from_copy)? {
            ResponseBody::End(end) => Ok(totals(&end)),
            ResponseBody::Archive(_) => {
                Err(malformed_response("an archive in response to an upload").into())
            }
        }
    }
}

/// Sends a part of an archive, and returns whether all of it was accepted.
async fn send_chunk(mut bytes: Bytes, input: &CopyInput) -> bool {
    while !bytes.is_empty() {
        if !input.write(bytes.split_to(bytes.len().min(EXEC_MESSAGE_BYTES_MAX))).await {
            return false;
        }
    }
    true
}

async fn run_blocking(
    name: &'static str,
    work: impl FnOnce() -> Result<Totals, archive::Error> + Send + 'static,
) -> Result<Totals, Error> {
    let aborted = |_| archive::Error::Archive(io::Error::other("the copy was aborted"));
    Ok(Tasks::new().run_blocking(name, work).await.map_err(aborted)??)
}

fn totals(end: &v1::CopyEnd) -> Totals {
    Totals { entries: end.entries, bytes: end.bytes, skipped: end.skipped }
}
