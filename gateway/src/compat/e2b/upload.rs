//! Streams a file into a sandbox, and keeps a copy to send it again after a lost connection. The
//! sandbox discards an incomplete upload, and the client sends its body only once.

use std::{env, io};

use boss_client::sandbox::{Error, FileWriter, Files};
use boss_proto::v1::FileInfo;
use futures_util::TryStreamExt;
use http::StatusCode;
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt},
};

use super::{Problem, retry::Retries, transfer::Chunks};
use crate::compat::{Access, Api, body::UPLOAD_BYTES_MAX};

/// The part of an upload that is kept in memory.
const MEMORY_BYTES_MAX: usize = 1 << 20;

/// Writes the chunks to a file, with these permission bits. An incomplete upload leaves the file
/// unchanged.
pub(super) async fn write(
    api: &Api,
    files: &Files,
    path: &str,
    mode: Option<u32>,
    mut chunks: Chunks<'_>,
) -> Result<FileInfo, Problem> {
    // Tenants must not be able to fill a server's disk.
    let may_use_disk = matches!(api.0.config.access, Access::Owner { .. });
    let mut spool = Spool { may_use_disk, ..Spool::default() };
    let mut retries = Retries::default();
    loop {
        let length_before = spool.length;
        let writer = retries.run(|| files.create(path, mode)).await.map_err(Problem::in_sandbox)?;
        let error = match send(writer, &mut spool, &mut chunks).await {
            Ok(info) => return Ok(info),
            Err(SendError::Sandbox(error)) if !spool.is_discarded => error,
            Err(SendError::Sandbox(error)) => return Err(Problem::in_sandbox(error)),
            Err(SendError::Request(problem)) => return Err(problem),
            Err(SendError::Spool(error)) => {
                let message = format!("cannot read the temporary copy of the upload: {error}");
                return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, message));
            }
        };
        // A long upload can meet several outages.
        if spool.length > length_before {
            retries = Retries::default();
        }
        retries.wait_or_fail(error).await.map_err(Problem::in_sandbox)?;
    }
}

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Sandbox(#[from] Error),
    #[error(transparent)]
    Spool(#[from] io::Error),
    #[error("invalid request")]
    Request(Problem),
}

/// Sends what earlier attempts have read from the client, and then the rest.
async fn send(
    mut writer: FileWriter,
    spool: &mut Spool,
    chunks: &mut Chunks<'_>,
) -> Result<FileInfo, SendError> {
    if let Some(file) = &mut spool.file {
        file.rewind().await?;
        loop {
            let mut bytes = Vec::with_capacity(MEMORY_BYTES_MAX);
            if file.read_buf(&mut bytes).await? == 0 {
                break;
            }
            writer.write(bytes).await?;
        }
    }
    writer.write(spool.tail.clone()).await?;
    while !spool.is_complete
        && let Some(bytes) = chunks.try_next().await.map_err(SendError::Request)?
    {
        spool.append(&bytes).await;
        if spool.length > UPLOAD_BYTES_MAX {
            let message = format!("an upload is limited to {} GiB", UPLOAD_BYTES_MAX >> 30);
            return Err(SendError::Request(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, message)));
        }
        writer.write(bytes).await?;
    }
    spool.is_complete = true;
    Ok(writer.finish().await?)
}

/// The copy of an upload: an unnamed temporary file, followed by a tail in memory.
#[derive(Default)]
struct Spool {
    file: Option<File>,
    tail: Vec<u8>,
    length: u64,
    may_use_disk: bool,
    is_complete: bool,
    /// There was no room for the copy. The upload continues, but cannot be retried.
    is_discarded: bool,
}

impl Spool {
    async fn append(&mut self, bytes: &[u8]) {
        self.length += bytes.len() as u64;
        if self.is_discarded {
            return;
        }
        self.tail.extend_from_slice(bytes);
        if self.tail.len() > MEMORY_BYTES_MAX {
            self.is_discarded = !self.may_use_disk || self.flush().await.is_err();
            self.tail.clear();
        }
    }

    /// Appends the tail to the file. A failure closes the file, which frees its space.
    async fn flush(&mut self) -> io::Result<()> {
        let mut file = match self.file.take() {
            Some(file) => file,
            None => {
                // /tmp is often in memory.
                let directory = env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
                File::from_std(tempfile::tempfile_in(directory)?)
            }
        };
        // A local cluster needs room for the file itself on the same disk.
        let space = rustix::fs::fstatvfs(&file)?;
        if space.f_bavail.saturating_mul(space.f_frsize) < self.length.saturating_mul(2) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.write_all(&self.tail).await?;
        file.flush().await?;
        self.file = Some(file);
        Ok(())
    }
}
