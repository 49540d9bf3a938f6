//! Streams one archive to several nodes at once, in chunks. A directory is packed into a tar
//! archive on the fly.

use std::{
    fs::File,
    io::{self, BufWriter, Read, Write},
    path::{Path, PathBuf},
};

use boss_proto::limits::EXEC_MESSAGE_BYTES_MAX;
use bossctl_runtime::{Exit, Failure};
use bytes::Bytes;
use futures_util::{Stream, stream};
use tokio::sync::mpsc::{self, Receiver, Sender};

/// The number of chunks buffered for one node. The slowest node sets the pace.
const BUFFERED_CHUNKS_MAX: usize = 16;

type Chunk = Result<Bytes, io::Error>;

/// The stream of chunks for one node.
pub(super) type Archive = std::pin::Pin<Box<dyn Stream<Item = Chunk> + Send>>;

/// The source of an archive.
enum Source {
    Bytes(Box<dyn Read + Send>),
    Directory(PathBuf),
}

/// Opens the archive (`-` for standard input), and returns one stream for each of `readers`.
pub(super) fn open(path: &Path, readers: usize) -> Result<Vec<Archive>, Failure> {
    let source = if path == Path::new("-") {
        Source::Bytes(Box::new(io::stdin()))
    } else if path.is_dir() {
        Source::Directory(path.to_owned())
    } else {
        let file = File::open(path);
        let file = file.map_err(|error| read_failure(&format!("{}: {error}", path.display())))?;
        Source::Bytes(Box::new(file))
    };
    let (senders, receivers): (Vec<_>, Vec<_>) =
        (0..readers).map(|_| mpsc::channel(BUFFERED_CHUNKS_MAX)).unzip();
    // The thread is never joined, because a read from a terminal can block indefinitely.
    let read = std::thread::Builder::new()
        .name("archive".to_owned())
        .spawn(|| read(source, Fanout(senders)));
    read.map_err(|error| read_failure(&error.to_string()))?;
    Ok(receivers.into_iter().map(archive).collect())
}

fn read_failure(reason: &str) -> Failure {
    Failure::new(Exit::BadInput, "cannot read the archive", reason)
}

fn archive(receiver: Receiver<Chunk>) -> Archive {
    Box::pin(stream::unfold(receiver, |mut receiver| async move {
        Some((receiver.recv().await?, receiver))
    }))
}

fn read(source: Source, select_nodes: Fanout) {
    let mut writer = BufWriter::with_capacity(EXEC_MESSAGE_BYTES_MAX, select_nodes);
    let written = match source {
        Source::Bytes(mut bytes) => io::copy(&mut bytes, &mut writer).map(drop),
        Source::Directory(dir) => {
            let mut archive = tar::Builder::new(&mut writer);
            archive.append_dir_all(".", dir).and_then(|()| archive.finish())
        }
    };
    if let Err(error) = written.and_then(|()| writer.flush()) {
        // Discard the buffer, so that no data follows the error.
        writer.into_parts().0.fail(&error);
    }
}

/// A writer that copies each chunk to every node's stream.
struct Fanout(Vec<Sender<Chunk>>);

impl Fanout {
    fn fail(&self, error: &io::Error) {
        for node in &self.0 {
            // A node that dropped its stream does not need the error.
            let _ = node.blocking_send(Err(io::Error::new(error.kind(), error.to_string())));
        }
    }
}

impl Write for Fanout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = Bytes::copy_from_slice(&bytes[..bytes.len().min(EXEC_MESSAGE_BYTES_MAX)]);
        // Remove the nodes that dropped their streams.
        self.0.retain(|node| node.blocking_send(Ok(chunk.clone())).is_ok());
        if self.0.is_empty() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(chunk.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    #[tokio::test]
    async fn every_node_gets_the_whole_archive_even_if_one_drops_out() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let contents: Vec<u8> = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
        std::fs::write(file.path(), &contents).unwrap();
        let mut archives = open(file.path(), 3).unwrap();
        drop(archives.pop());
        let downloads = archives.into_iter().map(|archive| {
            archive.fold(Vec::new(), |mut all, chunk| async move {
                all.extend(chunk.unwrap());
                all
            })
        });
        for read in futures_util::future::join_all(downloads).await {
            assert!(read == contents);
        }
    }

    #[tokio::test]
    async fn a_directory_is_read_as_a_tar_archive() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("blobs")).unwrap();
        std::fs::write(dir.path().join("blobs/a"), "content").unwrap();
        let mut archive = open(dir.path(), 1).unwrap().remove(0);
        let mut bytes = Vec::new();
        while let Some(chunk) = archive.next().await {
            bytes.extend(chunk.unwrap());
        }
        let mut archive = tar::Archive::new(&*bytes);
        let names =
            archive.entries().unwrap().map(|entry| entry.unwrap().path().unwrap().into_owned());
        let names: Vec<_> = names.filter(|name| name.ends_with("blobs/a")).collect();
        assert_eq!(names.len(), 1);
        let missing = open(&dir.path().join("none"), 1).err().map(|failure| failure.exit);
        assert_eq!(missing, Some(Exit::BadInput));
    }
}
