//! Keeps a copy of a stream that can be read only once, so that an upload can be sent again.

use std::{env, fs::File, io, os::unix::fs::FileExt, sync::Arc};

use boss_base::tasks::spawn_blocking;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream::Fuse};

/// The part of the copy that is kept in memory.
const MEMORY_BYTES_MAX: usize = 1 << 20;

/// A stream that can be rewound. Its copy is an unnamed temporary file, followed by a tail in memory.
pub struct Spool<S> {
    source: Fuse<S>,
    file: Option<Arc<File>>,
    /// `None` if there was no room for the copy. The stream continues, but cannot be rewound.
    tail: Option<Vec<u8>>,
    length: u64,
    position: u64,
    may_use_disk: bool,
}

impl<S: Stream<Item = Result<Bytes, E>> + Unpin, E: From<io::Error>> Spool<S> {
    /// Wraps a stream. Unless it may use the disk, it keeps only a short one.
    pub fn new(source: S, may_use_disk: bool) -> Self {
        let (source, tail) = (source.fuse(), Some(Vec::new()));
        Self { source, file: None, tail, length: 0, position: 0, may_use_disk }
    }

    /// Returns the number of bytes that were read from the source.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Goes back to the start. Returns false if the copy was discarded.
    pub fn rewind(&mut self) -> bool {
        self.position = if self.tail.is_some() { 0 } else { self.position };
        self.tail.is_some()
    }

    /// Returns the next bytes, or `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, E> {
        let bytes = if self.position < self.length {
            self.read_copy().await?
        } else {
            if self.tail.as_ref().is_some_and(|tail| tail.len() > MEMORY_BYTES_MAX) {
                self.file = self.flush().await.ok();
                self.tail = self.file.as_ref().map(|_| Vec::new());
            }
            let Some(bytes) = self.source.try_next().await? else { return Ok(None) };
            self.tail.iter_mut().for_each(|tail| tail.extend_from_slice(&bytes));
            self.length += bytes.len() as u64;
            bytes
        };
        self.position += bytes.len() as u64;
        Ok(Some(bytes))
    }

    /// Returns the offset of the tail, and its bytes.
    fn tail(&self) -> (u64, Vec<u8>) {
        let tail = self.tail.clone().unwrap_or_default();
        (self.length - tail.len() as u64, tail)
    }

    async fn read_copy(&mut self) -> io::Result<Bytes> {
        let (position, (end, tail)) = (self.position, self.tail());
        let Some(file) = self.file.clone().filter(|_| position < end) else {
            return Ok(tail.into());
        };
        let mut bytes = vec![0; (end - position).min(MEMORY_BYTES_MAX as u64) as usize];
        let read = spawn_blocking(move || file.read_exact_at(&mut bytes, position).map(|()| bytes));
        Ok(read.await.map_err(io::Error::other)??.into())
    }

    /// Writes the tail to the file, and returns that file.
    async fn flush(&mut self) -> io::Result<Arc<File>> {
        let (file, (offset, tail)) = (self.file.clone(), self.tail());
        self.may_use_disk.ok_or(io::ErrorKind::StorageFull)?;
        let write = spawn_blocking(move || {
            // /tmp is often in memory.
            let directory = env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
            let file = file.map_or_else(|| tempfile::tempfile_in(directory).map(Arc::new), Ok)?;
            // A local cluster needs room for the upload itself on the same disk.
            let space = rustix::fs::fstatvfs(&*file)?;
            if space.f_bavail.saturating_mul(space.f_frsize) / 2 < offset + tail.len() as u64 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.write_all_at(&tail, offset).map(|()| file)
        });
        write.await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    async fn read(
        spool: &mut Spool<impl Stream<Item = io::Result<Bytes>> + Unpin>,
        length: usize,
    ) -> Vec<u8> {
        let mut read = Vec::new();
        while read.len() < length {
            read.extend(spool.next().await.unwrap().unwrap());
        }
        read
    }

    #[tokio::test]
    async fn a_long_stream_is_rewound_only_if_it_may_use_the_disk() {
        let bytes: Vec<u8> = (0..=250).cycle().take(5 * MEMORY_BYTES_MAX).collect();
        for may_use_disk in [true, false] {
            let chunks = bytes.chunks(50_000).map(|chunk| Ok(Bytes::copy_from_slice(chunk)));
            let mut spool = Spool::new(stream::iter(chunks), may_use_disk);
            for length in [1, 3 * MEMORY_BYTES_MAX, 1, bytes.len()] {
                assert!(bytes.starts_with(&read(&mut spool, length).await), "{length}");
                if !spool.rewind() {
                    assert!(!may_use_disk && length > 1);
                    break;
                }
            }
            assert_eq!(spool.rewind(), may_use_disk);
        }
    }
}
