//! Uploads the files of a tar archive to a node as they arrive. Nothing is written locally.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Read},
};

use axum::body::Body;
use boss_client::build::ContextUpload;
use boss_proto::v1;
use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use tar::EntryType;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::node_selector;
use crate::{
    engine::Engine,
    error::{Error, Result},
};

/// Smaller files are uploaded in batches, and only if the node lacks them.
pub(super) const CHUNK_BYTES: u64 = 1 << 20;
const BATCH_BYTES: usize = 8 << 20;
const BATCH_FILES: usize = 2_000;
/// The memory for small files that the caller may read. Its documents get as much again.
const KEPT_BYTES_MAX: usize = 32 << 20;
const ENTRIES_MAX: usize = 1_000_000;
pub(super) const QUEUED_MAX: usize = 8;
const LINKS_MAX: usize = 8;
const BLOCK_BYTES: usize = 512;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

pub(super) enum Content {
    None,
    HardLink(String),
    Small(Bytes),
    Large(mpsc::Receiver<Bytes>),
}

pub(super) type Sender = mpsc::Sender<(v1::ContextEntry, Content)>;

/// An archive whose files are on a node.
pub(super) struct Archive {
    pub(super) upload: ContextUpload,
    /// The entries by path.
    pub(super) entries: BTreeMap<String, v1::ContextEntry>,
    kept: BTreeMap<String, Bytes>,
    kept_bytes: usize,
    batch: BTreeMap<String, Bytes>,
    batch_bytes: usize,
}

/// Starts an upload to a node of this platform. Equal keys choose the same node.
pub(super) fn start(engine: &Engine, key: &str, platform: Option<&str>) -> Result<ContextUpload> {
    let mut upload = ContextUpload::new(&engine.client, &engine.namespace, key);
    upload.select_nodes(node_selector(platform)?);
    Ok(upload)
}

impl Archive {
    /// Uploads an archive. `is_document` selects files for [`Self::read`] by path and content.
    pub(super) async fn receive(
        upload: ContextUpload,
        body: Body,
        is_document: &(dyn Fn(&str, &[u8]) -> bool + Sync),
    ) -> Result<Self> {
        let chunks = body.into_data_stream().map_err(io::Error::other);
        let source = SyncIoBridge::new(StreamReader::new(chunks));
        let (sender, entries) = mpsc::channel(QUEUED_MAX);
        let reader = boss_base::tasks::spawn_blocking(move || read_body(source, sender));
        let archive = Self::collect(upload, entries, is_document).await?;
        reader.await.map_err(Error::internal)?.map_err(|error| {
            let problem = error.to_string().escape_debug().to_string();
            Error::invalid(format!(
                "invalid archive ({problem:.100}): send a tar file, plain or gzipped"
            ))
        })?;
        Ok(archive)
    }

    /// Uploads entries until their sender is dropped.
    pub(super) async fn collect(
        upload: ContextUpload,
        mut entries: mpsc::Receiver<(v1::ContextEntry, Content)>,
        is_document: &(dyn Fn(&str, &[u8]) -> bool + Sync),
    ) -> Result<Self> {
        let mut archive = Self {
            upload,
            entries: BTreeMap::new(),
            kept: BTreeMap::new(),
            kept_bytes: 0,
            batch: BTreeMap::new(),
            batch_bytes: 0,
        };
        while let Some((entry, content)) = entries.recv().await {
            if let Content::Small(bytes) = &content {
                archive.keep(&entry.path, bytes, is_document(&entry.path, bytes));
            }
            archive.add(entry, content).boxed().await?;
        }
        archive.flush().await?;
        Ok(archive)
    }

    /// Finds a regular file, following symbolic links within the archive.
    pub(super) fn file(&self, path: &str) -> Option<&v1::ContextEntry> {
        let chain = std::iter::successors(self.entries.get(&clean(path)?), |link| {
            let parent = if link.link_target.starts_with('/') {
                String::new()
            } else {
                format!("{}/..", link.path)
            };
            self.entries.get(&clean(&format!("{parent}/{}", link.link_target))?)
        });
        chain.take(LINKS_MAX).find(|entry| !entry.digest.is_empty())
    }

    /// Returns the content of a small file.
    pub(super) fn read(&self, path: &str) -> Option<&Bytes> {
        self.kept.get(&self.file(path)?.path)
    }

    /// Returns the content of a small file as UTF-8.
    pub(super) fn text(&self, path: &str) -> Option<String> {
        let bytes = boss_base::text::normalize(self.read(path)?.to_vec());
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Completes a build context with all entries.
    pub(super) async fn into_context(mut self) -> Result<v1::BuildContext> {
        let entries = self.entries.into_values().collect();
        Ok(self.upload.finish(entries).boxed().await?)
    }

    fn keep(&mut self, path: &str, bytes: &Bytes, is_document: bool) {
        if self.kept_bytes < KEPT_BYTES_MAX * (1 + usize::from(is_document)) {
            self.kept_bytes += bytes.len();
            self.kept.insert(path.to_owned(), bytes.clone());
        }
    }

    async fn add(&mut self, mut entry: v1::ContextEntry, content: Content) -> Result<()> {
        if self.entries.len() == ENTRIES_MAX {
            return Err(Error::invalid(format!(
                "more than {ENTRIES_MAX} files: use .dockerignore"
            )));
        }
        if self.batch.len() == BATCH_FILES || self.batch_bytes > BATCH_BYTES {
            self.flush().await?;
        }
        // A later entry replaces an earlier one.
        self.batch.remove(&entry.path);
        match content {
            Content::None => {}
            Content::Small(bytes) => {
                self.batch_bytes += bytes.len();
                self.batch.insert(entry.path.clone(), bytes);
            }
            Content::Large(chunks) => {
                let chunks = ReceiverStream::new(chunks).map(Ok).boxed();
                entry.digest = self.upload.add::<Error>(chunks).boxed().await?;
            }
            Content::HardLink(target) => {
                self.flush().await?;
                let original = self.entries.get(&target).ok_or_else(|| {
                    Error::invalid(format!("the archive lacks the link target {target:?}"))
                })?;
                entry = v1::ContextEntry { path: entry.path, ..original.clone() };
            }
        }
        self.entries.insert(entry.path.clone(), entry);
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.batch_bytes = 0;
        let (paths, files): (Vec<_>, Vec<_>) = std::mem::take(&mut self.batch).into_iter().unzip();
        let digests = self.upload.add_all(files).boxed().await?;
        for (path, digest) in paths.into_iter().zip(digests) {
            self.entries.entry(path).and_modify(|entry| entry.digest = digest);
        }
        Ok(())
    }
}

fn read_body(source: impl Read, sender: Sender) -> io::Result<()> {
    let mut source = BufReader::with_capacity(CHUNK_BYTES as usize, source);
    let result = if source.fill_buf()?.starts_with(&GZIP_MAGIC) {
        read_entries(MultiGzDecoder::new(&mut source), &sender)
    } else {
        read_entries(&mut source, &sender)
    };
    // Clients read no response until they have sent the whole body.
    io::copy(&mut source, &mut io::sink())?;
    result
}

fn read_entries(source: impl Read, sender: &Sender) -> io::Result<()> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(io::Error::other);
    let path = |name: &str| {
        clean(name).ok_or_else(|| io::Error::other(format!("{name} is outside of it")))
    };
    let is_in_file = Cell::new(false);
    let mut archive = tar::Archive::new(Padded { source, offset: 0, is_in_file: &is_in_file });
    for file in archive.entries()? {
        let mut file = file?;
        is_in_file.set(true);
        let target = text(&file.link_name_bytes().unwrap_or_default())?;
        let mut entry = v1::ContextEntry {
            path: path(&text(&file.path_bytes())?)?,
            mode: file.header().mode().unwrap_or(0o644) & 0o7777,
            modified_seconds: file.header().mtime().unwrap_or(0).cast_signed(),
            ..Default::default()
        };
        match file.header().entry_type() {
            _ if entry.path.is_empty() => {}
            EntryType::Directory => send(sender, (entry, Content::None))?,
            EntryType::Link => send(sender, (entry, Content::HardLink(path(&target)?)))?,
            EntryType::Symlink => {
                entry.link_target = target;
                send(sender, (entry, Content::None))?;
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                send_file(entry, file.size(), &mut file, sender)?;
            }
            _ => {}
        }
        is_in_file.set(false);
    }
    // The checksum of gzip follows the last entry.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

/// Adds the padding of the last entry, which the docker CLI omits. A truncated file stays an error.
struct Padded<'a, R> {
    source: R,
    offset: usize,
    is_in_file: &'a Cell<bool>,
}

impl<R: Read> Read for Padded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut length = self.source.read(buffer)?;
        if length == 0 && !self.is_in_file.get() {
            length = buffer.len().min((BLOCK_BYTES - self.offset) % BLOCK_BYTES);
            buffer[..length].fill(0);
        }
        self.offset = (self.offset + length) % BLOCK_BYTES;
        Ok(length)
    }
}

fn send_file(
    entry: v1::ContextEntry,
    size: u64,
    mut file: impl Read,
    sender: &Sender,
) -> io::Result<()> {
    let mut read = |remaining: u64| {
        let mut chunk = vec![0; remaining.min(CHUNK_BYTES) as usize];
        file.read_exact(&mut chunk).map(|()| Bytes::from(chunk))
    };
    if size <= CHUNK_BYTES {
        return send(sender, (entry, Content::Small(read(size)?)));
    }
    let (chunks, receiver) = mpsc::channel(1);
    send(sender, (entry, Content::Large(receiver)))?;
    (0..size)
        .step_by(CHUNK_BYTES as usize)
        .try_for_each(|offset| send(&chunks, read(size - offset)?))
}

fn send<T>(sender: &mpsc::Sender<T>, value: T) -> io::Result<()> {
    sender.blocking_send(value).map_err(|_| io::ErrorKind::BrokenPipe.into())
}

/// Normalizes a path in an archive. Returns `None` if it leads outside.
pub(super) fn clean(path: &str) -> Option<String> {
    let mut parts = Vec::new();
    for part in path.split('/').filter(|part| !["", "."].contains(part)) {
        if part == ".." {
            parts.pop()?;
        } else {
            parts.push(part);
        }
    }
    Some(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_may_end_in_the_padding_of_a_file_but_not_in_its_content() {
        let mut builder = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(4);
        builder.append_data(&mut header, "file", &b"text"[..]).unwrap();
        let archive = builder.into_inner().unwrap();
        for (length, is_valid) in [(100, false), (515, false), (516, true), (600, true)] {
            let (sender, _entries) = mpsc::channel(1);
            assert_eq!(read_body(&archive[..length], sender).is_ok(), is_valid, "{length}");
        }
    }
}
