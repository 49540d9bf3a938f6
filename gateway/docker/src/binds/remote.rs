//! The files of a bind mount in the container.

use std::{
    collections::BTreeSet,
    io::{self, BufWriter},
    sync::Arc,
};

use boss_client::{
    Sandbox,
    sandbox::{Error, Files},
};
use boss_proto::v1::{self, file_info::Type};
use bytes::Bytes;
use futures_util::StreamExt;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, duplex};
use tokio_util::io::{ReaderStream, SyncIoBridge};

use super::{
    Bind, Failure, VOLUME_PATH,
    local::{Local, TEMPORARY_PREFIX, is_relative},
    plan::{Base, Entry, Tree, Version},
};

const CHUNK_BYTES: usize = 64 << 10;
const BASE_BYTES_MAX: usize = 128 << 20;

/// One mount.
pub(super) struct Remote {
    files: Files,
    /// The directory in the volume, or the mounted file.
    root: String,
    is_file: bool,
    base_path: String,
}

/// Returns access as root, or as the container's user where policy forbids that.
pub(super) async fn files_of(sandbox: &Sandbox) -> Result<Files, Error> {
    let files = sandbox.files().user("0");
    match files.stat(VOLUME_PATH).await {
        Err(Error::PermissionDenied(_)) => Ok(sandbox.files()),
        result => result.map(|_| files),
    }
}

impl Remote {
    pub(super) fn new(files: Files, index: usize, bind: &Bind) -> Self {
        let dir = format!("{VOLUME_PATH}/{index}");
        let base_path = format!("{dir}.json");
        let root = if bind.is_file { bind.target.clone() } else { dir };
        Self { files, root, is_file: bind.is_file, base_path }
    }

    pub(super) fn files(&self) -> &Files {
        &self.files
    }

    /// Returns the absolute path in the container.
    pub(super) fn path(&self, path: &str) -> String {
        if self.is_file || path.is_empty() {
            self.root.clone()
        } else {
            format!("{}/{path}", self.root)
        }
    }

    /// Lists a tree. A missing root is an error.
    pub(super) async fn scan(&self, top: &str) -> Result<Tree, Error> {
        let mut tree = Tree::new();
        if !top.is_empty() {
            tree.extend(self.entry(top).await?.map(|entry| (top.to_owned(), entry)));
            if self.is_file || tree.get(top) != Some(&Entry::Directory) {
                return Ok(tree);
            }
        }
        let prefix = format!("{}/", self.root);
        for info in self.files().list(&self.path(top), u32::MAX).await? {
            let path = info.path.strip_prefix(&prefix).filter(|path| is_supported(path));
            tree.extend(path.map(str::to_owned).zip(entry(&info)));
        }
        Ok(tree)
    }

    /// Fails if the path cannot be reached, which a listing takes for a missing one.
    pub(super) async fn entry(&self, path: &str) -> Result<Option<Entry>, Error> {
        self.stat(&self.path(path)).await
    }

    /// Copies entries into the container, and returns what both sides then have.
    pub(super) async fn upload(&self, local: &Arc<Local>, entries: Tree) -> Result<Base, Failure> {
        // As in a bind mount of Docker, the files keep the IDs of their owner.
        let owner = self.files.clone().user(local.owner()?);
        match self.unpack(&owner, local, entries.clone()).await {
            // Policy or a user namespace excludes that user, or a directory belongs to another.
            Err(Failure::Remote(error)) if !error.is_transient() => {
                self.unpack(&self.files, local, entries).await
            }
            result => result,
        }
    }

    async fn unpack(
        &self,
        files: &Files,
        local: &Arc<Local>,
        entries: Tree,
    ) -> Result<Base, Failure> {
        let (writer, reader) = duplex(CHUNK_BYTES);
        let output = BufWriter::with_capacity(CHUNK_BYTES, SyncIoBridge::new(writer));
        let local = Arc::clone(local);
        let packing = boss_base::tasks::spawn_blocking(move || local.pack(entries, output));
        let chunks =
            ReaderStream::with_capacity(reader, CHUNK_BYTES).map(Result::unwrap_or_default);
        files.write_archive(&self.root, chunks).await?;
        let with_copy = |(path, entry): (String, Entry)| {
            let copy = match &entry {
                // An archive has whole seconds.
                Entry::File(file) => Entry::File(Version {
                    modified: (file.modified.0.max(0), 0),
                    inode: None,
                    ..*file
                }),
                other => other.clone(),
            };
            (path, (entry, copy))
        };
        Ok(packing.await.map_err(io::Error::other)??.into_iter().map(with_copy).collect())
    }

    /// Copies a file into the one at its path, which a program may have open.
    pub(super) async fn overwrite(&self, local: &Local, path: &str) -> Result<Base, Failure> {
        if self.is_file {
            match self.write(self.files.clone().owner(local.owner()?), local, path).await {
                // Only root can give a file away, and only to a user of its namespace.
                Err(Failure::Remote(error)) if !error.is_transient() => {}
                result => return result,
            }
        }
        self.write(self.files.clone(), local, path).await
    }

    async fn write(&self, files: Files, local: &Local, path: &str) -> Result<Base, Failure> {
        let (file, version) = local.open(path)?;
        let mut file = tokio::fs::File::from_std(file);
        let mut writer = files.in_place().create(&self.path(path), Some(version.mode)).await?;
        let mut buffer = vec![0; CHUNK_BYTES];
        while let length @ 1.. = file.read(&mut buffer).await? {
            writer.write(Bytes::copy_from_slice(&buffer[..length])).await?;
        }
        let copy = entry(&writer.finish().await?);
        Ok(copy.map(|copy| (path.to_owned(), (Entry::File(version), copy))).into_iter().collect())
    }

    /// Reads the base that the volume holds. It is there so that it is lost with the files, and a
    /// volume without it never makes them look deleted.
    pub(super) async fn load_base(&self) -> Result<Base, Error> {
        let mut base: Base = self.read_json(&self.base_path).await?;
        base.retain(|path, _| is_relative(path));
        Ok(base)
    }

    /// Returns the entry of the written file.
    pub(super) async fn save_base(&self, base: &Base) -> Result<Option<Entry>, Error> {
        let text = serde_json::to_vec(base).expect("its keys are strings");
        Ok(entry(&self.files().write(&self.base_path, text).await?))
    }

    /// Reads the paths that were written or removed in the container after the base was saved.
    pub(super) async fn load_journal(&self) -> Result<BTreeSet<String>, Error> {
        self.read_json(&self.journal_path()).await
    }

    pub(super) async fn save_journal(&self, paths: &BTreeSet<String>) -> Result<(), Error> {
        let text = serde_json::to_vec(paths).expect("they are strings");
        self.files().write(&self.journal_path(), text).await.map(drop)
    }

    fn journal_path(&self) -> String {
        format!("{}.journal", self.base_path)
    }

    async fn read_json<T: DeserializeOwned + Default>(&self, path: &str) -> Result<T, Error> {
        match self.files().read(path, BASE_BYTES_MAX).await {
            Ok(text) => Ok(serde_json::from_slice(&text).unwrap_or_default()),
            Err(Error::FileNotFound(_) | Error::TooLarge { .. }) => Ok(T::default()),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn base_entry(&self) -> Result<Option<Entry>, Error> {
        self.stat(&self.base_path).await
    }

    async fn stat(&self, absolute: &str) -> Result<Option<Entry>, Error> {
        match self.files().stat(absolute).await {
            Err(Error::FileNotFound(_) | Error::NotADirectory(_)) => Ok(None),
            info => Ok(entry(&info?)),
        }
    }
}

/// Whether a path that the container has named can be synchronized.
pub(super) fn is_supported(path: &str) -> bool {
    is_relative(path)
        && !path.contains([char::REPLACEMENT_CHARACTER, '\0'])
        && !path.contains(TEMPORARY_PREFIX)
}

fn entry(info: &v1::FileInfo) -> Option<Entry> {
    match info.r#type() {
        _ if !info.symlink_target.is_empty() => Some(Entry::Symlink(info.symlink_target.clone())),
        Type::Directory => Some(Entry::Directory),
        Type::File => Some(Entry::File(Version {
            size: info.size,
            modified: (info.modified_seconds, info.modified_nanos),
            mode: info.mode & 0o777,
            inode: None,
        })),
        Type::Symlink | Type::Other | Type::Unspecified => None,
    }
}
