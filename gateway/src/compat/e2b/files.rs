//! The file operations that cannot simply be repeated after a lost connection, because a part of
//! them, or all, may have taken effect.

use boss_client::sandbox::{Error, FileReader, Files};
use boss_proto::v1::{FileInfo, file_info::Type};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};

use super::retry::{Retries, retry};

/// Creates a directory. One that an interrupted attempt has created does not count as existing.
pub(super) async fn make_dir(
    files: &Files,
    path: &str,
    mode: Option<u32>,
) -> Result<FileInfo, Error> {
    let existed = find(files, path).await?.is_some();
    let mut retries = Retries::default();
    match retries.run(|| files.make_dir(path, mode)).await {
        Err(Error::FileExists(_)) if retries.has_retried() && !existed => {
            retry(|| files.stat(path)).await
        }
        result => result,
    }
}

/// Removes a file or a tree.
pub(super) async fn remove(files: &Files, path: &str) -> Result<(), Error> {
    let mut retries = Retries::default();
    match retries.run(|| files.remove(path, true)).await {
        Err(Error::FileNotFound(_)) if retries.has_retried() => Ok(()),
        result => result,
    }
}

/// Moves a file at most once: a new file at `from` must not replace the one that was moved.
pub(super) async fn rename(files: &Files, from: &str, to: &str) -> Result<FileInfo, Error> {
    let original = retry(|| files.stat(from)).await?;
    let mut retries = Retries::default();
    loop {
        let error = match files.rename(from, to).await {
            Err(error) if matches!(error, Error::ConnectionLost(_)) || retries.has_retried() => {
                error
            }
            result => return result,
        };
        let source = find(files, from).await?;
        if !source.as_ref().is_some_and(|source| is_unchanged(&original, source)) {
            let is_moved = |moved: &FileInfo| source.is_none() || is_unchanged(&original, moved);
            return find(files, to).await?.filter(is_moved).ok_or(error);
        }
        retries.wait_or_fail(error).await?;
    }
}

async fn find(files: &Files, path: &str) -> Result<Option<FileInfo>, Error> {
    match retry(|| files.stat(path)).await {
        Err(Error::FileNotFound(_)) => Ok(None),
        info => info.map(Some),
    }
}

fn is_unchanged(before: &FileInfo, after: &FileInfo) -> bool {
    // The size of a directory depends on its file system.
    let version = |info: &FileInfo| {
        let size = (info.r#type() == Type::File).then_some(info.size);
        (size, info.modified_seconds, info.modified_nanos)
    };
    version(before) == version(after)
}

/// A read that continues at its offset after a lost connection, unless the file has changed.
pub(super) struct Download {
    files: Files,
    path: String,
    offset: u64,
    length: Option<u64>,
    received: u64,
    reader: FileReader,
}

impl Download {
    pub(super) async fn open(
        files: &Files,
        path: &str,
        offset: u64,
        length: Option<u64>,
    ) -> Result<Box<Self>, Error> {
        let reader = retry(|| files.open(path, offset, length)).await?;
        let (files, path) = (files.clone(), path.to_owned());
        Ok(Box::new(Self { files, path, offset, length, received: 0, reader }))
    }

    pub(super) fn file_size(&self) -> u64 {
        self.reader.info().size
    }

    pub(super) fn into_stream(self: Box<Self>) -> BoxStream<'static, Result<Bytes, Error>> {
        let chunks = stream::try_unfold(self, |mut download| async move {
            Ok::<_, Error>(download.next_chunk().await?.map(|bytes| (bytes, download)))
        });
        chunks.boxed()
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let mut retries = Retries::default();
        loop {
            let error = match self.reader.next().await {
                Ok(bytes) => {
                    self.received += bytes.as_ref().map_or(0, Bytes::len) as u64;
                    return Ok(bytes);
                }
                Err(error @ Error::ConnectionLost(_)) => error,
                Err(error) => return Err(error),
            };
            let (files, path) = (&self.files, self.path.as_str());
            let offset = self.offset + self.received;
            let length = self.length.map(|length| length.saturating_sub(self.received));
            let reader = retries.run(|| files.open(path, offset, length)).await?;
            // Files in /proc have no size, and change without a new modification time.
            let can_continue =
                is_unchanged(self.reader.info(), reader.info()) && offset <= reader.info().size;
            if self.received > 0 && !can_continue {
                return Err(error);
            }
            self.reader = reader;
            retries.wait_or_fail(error).await?;
        }
    }
}
