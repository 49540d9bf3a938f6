//! The files of a bind mount in the container.

use std::{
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
use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex};
use tokio_util::io::{ReaderStream, SyncIoBridge};

use super::{
    Bind, Failure, VOLUME_PATH,
    hash::Hasher,
    local::{Local, TEMPORARY_PREFIX, copied_mode, is_relative},
    plan::{Base, Entry, Modes, Tree, Version, change_time},
};

const CHUNK_BYTES: usize = 64 << 10;
const BASE_BYTES_MAX: usize = 128 << 20;

/// One mount.
pub(super) struct Remote {
    files: Files,
    /// The mounted directory or file.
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
        let base_path = format!("{VOLUME_PATH}/{index}.json");
        let root = if bind.is_file && !bind.is_file_in_volume {
            bind.target.clone()
        } else {
            format!("{VOLUME_PATH}/{}", bind.sub_path(index))
        };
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

    /// Lists a tree, and the modes of its directories. A missing root is an error.
    pub(super) async fn scan(&self, top: &str) -> Result<(Tree, Modes), Error> {
        let (mut tree, mut modes) = (Tree::new(), Modes::new());
        let mut add = |path: &str, info: &v1::FileInfo| {
            let entry = entry(info);
            let is_directory = entry == Some(Entry::Directory);
            modes.extend(is_directory.then(|| (path.to_owned(), copied_mode(info.mode))));
            tree.extend(entry.filter(|_| !path.is_empty()).map(|entry| (path.to_owned(), entry)));
            is_directory
        };
        let is_directory = self.info(&self.path(top)).await?.is_some_and(|info| add(top, &info));
        if top.is_empty() || (is_directory && !self.is_file) {
            let prefix = format!("{}/", self.root);
            for info in self.files().list(&self.path(top), u32::MAX).await? {
                if let Some(path) = info.path.strip_prefix(&prefix).filter(|it| is_supported(it)) {
                    add(path, &info);
                }
            }
        }
        Ok((tree, modes))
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
        Ok(packing.await.map_err(io::Error::other)??)
    }

    /// Gives a directory that the node has created the owner and mode of the local one. Where that
    /// is not permitted, it stays writable by every user.
    pub(super) async fn copy_access(
        &self,
        owner: String,
        path: &str,
        mode: u32,
    ) -> Result<(), Error> {
        // Docker Desktop lets every user of the container write.
        let mode = if cfg!(target_os = "macos") { 0o777 } else { mode };
        let files = self.files.clone().owner(owner).in_place();
        match files.make_dir(&self.path(path), Some(mode)).await {
            Err(error) if error.is_transient() => Err(error),
            _ => Ok(()),
        }
    }

    /// Copies the contents of a file to `output`, and returns their hash.
    pub(super) async fn read(
        &self,
        path: &str,
        output: &mut (dyn AsyncWrite + Send + Unpin),
    ) -> Result<u64, Failure> {
        let mut reader = self.files.open(&self.path(path), 0, None).await?;
        let mut hasher = Hasher::new();
        while let Some(chunk) = reader.next().await? {
            hasher.update(&chunk);
            output.write_all(&chunk).await?;
        }
        output.flush().await?;
        Ok(hasher.finish())
    }

    /// Copies a file into the one at its path, which a program may have open.
    pub(super) async fn overwrite(&self, local: &Local, path: &str) -> Result<Base, Failure> {
        if self.is_file {
            // Only root can give a file away, to a user of its namespace, or change another's mode.
            for files in [self.files.clone().owner(local.owner()?), self.files.clone()] {
                match self.write(files, local, path, true).await {
                    Err(Failure::Remote(error)) if !error.is_transient() => {}
                    result => return result,
                }
            }
        }
        self.write(self.files.clone(), local, path, !self.is_file).await
    }

    async fn write(
        &self,
        files: Files,
        local: &Local,
        path: &str,
        sets_mode: bool,
    ) -> Result<Base, Failure> {
        let (file, version) = local.open(path)?;
        let mut file = tokio::fs::File::from_std(file);
        let mode = sets_mode.then_some(version.mode);
        let mut writer = files.in_place().create(&self.path(path), mode).await?;
        let (mut buffer, mut hasher) = (vec![0; CHUNK_BYTES], Hasher::new());
        while let length @ 1.. = file.read(&mut buffer).await? {
            hasher.update(&buffer[..length]);
            writer.write(Bytes::copy_from_slice(&buffer[..length])).await?;
        }
        let copy = entry(&writer.finish().await?).map(|copy| copy.with_hash(hasher.finish()));
        Ok(copy.map(|copy| (path.to_owned(), (Entry::File(version), copy))).into_iter().collect())
    }

    /// Reads the base that the volume holds. It is there so that it is lost with the files, and a
    /// volume without it never makes them look deleted.
    pub(super) async fn load_base(&self) -> Result<Base, Error> {
        let mut base: Base = self.read_json(&self.base_path).await?;
        base.retain(|path, _| is_relative(path));
        Ok(base)
    }

    /// Returns what [`Self::base_entry`] will.
    pub(super) async fn save_base(&self, base: &Base) -> Result<Option<Entry>, Error> {
        let text = serde_json::to_vec(base).expect("its keys are strings");
        Ok(entry(&self.files().write(&self.base_path, text).await?).map(Entry::without_inode))
    }

    /// Reads the file beside the base that has this extension.
    pub(super) async fn load_json<T: DeserializeOwned + Default>(
        &self,
        extension: &str,
    ) -> Result<T, Error> {
        self.read_json(&format!("{}.{extension}", self.base_path)).await
    }

    pub(super) async fn save_json(
        &self,
        extension: &str,
        value: &(impl Serialize + Sync),
    ) -> Result<(), Error> {
        let text = serde_json::to_vec(value).expect("its keys are strings");
        self.files().write(&format!("{}.{extension}", self.base_path), text).await.map(drop)
    }

    async fn read_json<T: DeserializeOwned + Default>(&self, path: &str) -> Result<T, Error> {
        match self.files().read(path, BASE_BYTES_MAX).await {
            Ok(text) => Ok(serde_json::from_slice(&text).unwrap_or_default()),
            Err(Error::FileNotFound(_) | Error::TooLarge { .. }) => Ok(T::default()),
            Err(error) => Err(error),
        }
    }

    /// Identifies the saved base, also after a move of the container.
    pub(super) async fn base_entry(&self) -> Result<Option<Entry>, Error> {
        Ok(self.stat(&self.base_path).await?.map(Entry::without_inode))
    }

    async fn stat(&self, absolute: &str) -> Result<Option<Entry>, Error> {
        Ok(self.info(absolute).await?.as_ref().and_then(entry))
    }

    async fn info(&self, absolute: &str) -> Result<Option<v1::FileInfo>, Error> {
        match self.files().stat(absolute).await {
            Err(Error::FileNotFound(_) | Error::NotADirectory(_)) => Ok(None),
            info => info.map(Some),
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
            inode: (info.inode != 0)
                .then(|| (info.inode, change_time(info.changed_seconds, info.changed_nanos))),
            hash: None,
        })),
        Type::Symlink | Type::Other | Type::Unspecified => None,
    }
}
