//! Stores the files of build contexts by namespace and digest. A namespace is identified by its uid,
//! so that a new one with the same name finds nothing.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use boss_dockerfile::{Copy, CopySource};
use boss_proto::v1;
use prost::Message;
use ring::digest::{Context, SHA256};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{
    Area,
    owner::Owner,
    path_error, select,
    storage::{self, touch},
    tree::{Entry, Kind, Tree},
};
use crate::{Digest, Error, Images, digest, unpack::clean};

const MANIFEST_BYTES_MAX: u64 = 128 << 20;
/// The protobuf key of `ContextManifest.entries`.
const ENTRIES_KEY: u8 = 0x0a;
const MEASURE_INTERVAL_BYTES: u64 = 512 << 20;
const FILES_PER_UPLOAD_MAX: usize = 10_000;

impl Images {
    /// Returns the digests that the namespace has no file for, and marks the others as used.
    pub async fn missing_context_files(
        &self,
        namespace: &str,
        mut digests: Vec<String>,
    ) -> Result<Vec<String>, Error> {
        let dir = self.build_dir(Area::Contexts, namespace);
        self.run_build_task(move |_| {
            digests.retain(|digest| file_path(&dir, digest).and_then(|path| touch(&path)).is_err());
            Ok(digests)
        })
        .await
    }

    /// Stores the files of an upload, and returns their digests.
    pub async fn store_context_files(
        &self,
        namespace: &str,
        mut chunks: mpsc::Receiver<v1::UploadContextRequest>,
    ) -> Result<Vec<String>, Error> {
        let dir = self.build_dir(Area::Contexts, namespace);
        self.run_build_task(move |store| {
            fs::create_dir_all(&dir)?;
            let measure = || storage::trim(&dir, Area::Contexts, None, store.now_s(), &|_| false);
            let partial = store.staging_path();
            let stored = receive(&mut chunks, &partial, &dir, store.ledger(), measure);
            let _ = fs::remove_file(partial);
            stored
        })
        .await
    }

    /// Returns a digest of the context files that each instruction reads, without their times.
    pub async fn checksum_context(
        &self,
        namespace: &str,
        manifest: String,
        copies: Vec<Copy>,
    ) -> Result<Vec<String>, Error> {
        let dir = self.build_dir(Area::Contexts, namespace);
        let _permit = self.unpacking().await?;
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        self.run_build_task(move |_| {
            let tree = open(&dir, &manifest)?;
            Ok(copies.iter().map(|copy| checksum(&tree, copy, &cancelled).to_string()).collect())
        })
        .await
    }
}

fn receive(
    chunks: &mut mpsc::Receiver<v1::UploadContextRequest>,
    partial: &Path,
    dir: &Path,
    ledger: &boss_node_host::disk::Ledger,
    measure: impl Fn() -> u64,
) -> io::Result<Vec<String>> {
    let mut digests = Vec::new();
    let (mut used_bytes, mut unmeasured_bytes) = (measure(), 0);
    while digests.len() <= FILES_PER_UPLOAD_MAX {
        // Other uploads may be running.
        if unmeasured_bytes > MEASURE_INTERVAL_BYTES {
            (used_bytes, unmeasured_bytes) = (measure(), 0);
        }
        let mut file = File::create(partial)?;
        let mut hash = Context::new(&SHA256);
        loop {
            let Some(chunk) = chunks.blocking_recv() else { return Ok(digests) };
            unmeasured_bytes += chunk.data.len() as u64;
            storage::check_context_size(used_bytes + unmeasured_bytes)?;
            ledger.ensure_blocking(dir, chunk.data.len())?;
            hash.update(&chunk.data);
            file.write_all(&chunk.data)?;
            if chunk.end_of_file {
                break;
            }
        }
        let digest = digest::from_hash("sha256", hash.finish().as_ref());
        fs::rename(partial, dir.join(digest.hex()))?;
        digests.push(digest.to_string());
    }
    Err(io::Error::other(format!("more than {FILES_PER_UPLOAD_MAX} files: use several uploads")))
}

/// Reads the context that has this manifest.
pub(super) fn open(dir: &Path, manifest: &str) -> io::Result<Tree> {
    let file = File::open(file_path(dir, manifest)?).map_err(|_| expired())?;
    let mut encoded = Vec::new();
    if file.take(MANIFEST_BYTES_MAX).read_to_end(&mut encoded)? as u64 == MANIFEST_BYTES_MAX {
        return Err(io::Error::other("the build context has too many files: use .dockerignore"));
    }
    let malformed = || io::Error::other("the build context's digest is not that of a manifest");
    let mut tree = Tree::default();
    let mut rest = &encoded[..];
    // Entries are decoded one at a time, so that the tree's memory limit applies.
    while !rest.is_empty() {
        rest = rest.strip_prefix(&[ENTRIES_KEY]).ok_or_else(malformed)?;
        let entry =
            v1::ContextEntry::decode_length_delimited(&mut rest).map_err(|_| malformed())?;
        add_entry(&mut tree, dir, entry)?;
    }
    Ok(tree)
}

fn add_entry(tree: &mut Tree, dir: &Path, entry: v1::ContextEntry) -> io::Result<()> {
    let path = clean(entry.path.as_bytes()).ok().filter(|_| !entry.path.contains('\0'));
    let path = path.ok_or_else(|| path_error(Path::new(&entry.path), "invalid context path"))?;
    let (kind, mode) = match (&*entry.digest, &*entry.link_target) {
        ("", "") => (Kind::Directory, entry.mode),
        ("", target) => (Kind::Symlink(target.into()), 0o777),
        (digest, _) => (Kind::File { data: file_path(dir, digest)?, inode: None }, entry.mode),
    };
    tree.create_dirs(
        path.parent().unwrap_or(&path),
        0o755,
        Owner::default(),
        entry.modified_seconds,
    )?;
    tree.insert(&path, Entry::new(kind, mode & 0o7777, entry.modified_seconds))
}

/// Fails unless the node has the data of all the tree's entries.
pub(super) fn check_present(tree: &Tree) -> io::Result<()> {
    let is_missing =
        |entry: &Entry| matches!(&entry.kind, Kind::File { data, .. } if !data.exists());
    if tree.entries().values().any(is_missing) { Err(expired()) } else { Ok(()) }
}

/// `cancelled` ends the work when no caller waits for the result.
fn checksum(tree: &Tree, copy: &Copy, cancelled: &CancellationToken) -> Digest {
    let mut hash = Context::new(&SHA256);
    for source in copy.sources.iter().take_while(|_| !cancelled.is_cancelled()) {
        let CopySource::Path { pattern, .. } = source else { continue };
        let selected = select::for_each(tree, copy, pattern, |found| {
            hash_entry(&mut hash, &Path::new("/").join(&found.name), &found.entry);
            for (path, entry) in found.contents.entries() {
                hash_entry(&mut hash, path, entry);
            }
            Ok(())
        });
        // A missing source fails its step, which knows the line.
        hash.update(&[u8::from(selected.is_ok())]);
    }
    digest::from_hash("sha256", hash.finish().as_ref())
}

fn hash_entry(hash: &mut Context, path: &Path, entry: &Entry) {
    let content = match &entry.kind {
        Kind::File { data, .. } => format!("file {:?}", data.file_name().unwrap_or_default()),
        Kind::Symlink(target) => format!("symlink {target:?}"),
        Kind::Directory | Kind::Special(..) => String::new(),
    };
    hash.update(format!("{path:?} {:o} {content}\n", entry.attributes.mode).as_bytes());
}

pub(super) fn file_path(dir: &Path, digest: &str) -> io::Result<PathBuf> {
    Ok(dir.join(digest.parse::<Digest>().map_err(io::Error::other)?.hex()))
}

pub(super) fn expired() -> io::Error {
    io::Error::other(
        "the node lacks files of the build context: start the build again to upload them",
    )
}
