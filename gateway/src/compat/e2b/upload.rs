//! Streams a file into a sandbox, and keeps a copy to send it again after a lost connection. The
//! sandbox discards an incomplete upload, and the client sends its body only once.

use std::io;

use boss_client::sandbox::{Error, FileWriter, Files, Spool};
use boss_proto::v1::FileInfo;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use http::StatusCode;

use super::{Problem, retry::Retries, transfer::Chunks};
use crate::compat::{Access, Api, body::UPLOAD_BYTES_MAX};

/// Writes the chunks to a file, with these permission bits. An incomplete upload leaves the file
/// unchanged.
pub(super) async fn write(
    api: &Api,
    files: &Files,
    path: &str,
    mode: Option<u32>,
    chunks: Chunks<'_>,
) -> Result<FileInfo, Problem> {
    // Tenants must not be able to fill a server's disk.
    let may_use_disk = matches!(api.0.config.access, Access::Owner { .. });
    let mut spool = Spool::new(chunks.map_err(SendError::Request).boxed(), may_use_disk);
    let mut retries = Retries::default();
    loop {
        let length_before = spool.length();
        let writer = retries.run(|| files.create(path, mode)).await.map_err(Problem::in_sandbox)?;
        let error = match send(writer, &mut spool).await {
            Ok(info) => return Ok(info),
            Err(SendError::Sandbox(error)) if spool.rewind() => error,
            Err(SendError::Sandbox(error)) => return Err(Problem::in_sandbox(error)),
            Err(SendError::Request(problem)) => return Err(problem),
            Err(SendError::Spool(error)) => {
                let message = format!("cannot read the temporary copy of the upload: {error}");
                return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, message));
            }
        };
        // A long upload can meet several outages.
        if spool.length() > length_before {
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
    spool: &mut Spool<BoxStream<'_, Result<Bytes, SendError>>>,
) -> Result<FileInfo, SendError> {
    while let Some(bytes) = spool.next().await? {
        if spool.length() > UPLOAD_BYTES_MAX {
            let message = format!("an upload is limited to {} GiB", UPLOAD_BYTES_MAX >> 30);
            return Err(SendError::Request(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, message)));
        }
        writer.write(bytes).await?;
    }
    Ok(writer.finish().await?)
}
