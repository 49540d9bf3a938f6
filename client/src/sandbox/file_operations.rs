//! Operations on single files and directories of a sandbox. They need nothing in its image, and work while it is stopped. A relative
//! path starts at the container's working directory.

use std::collections::BTreeMap;

use boss_base::archive;
use boss_proto::{
    commands::NOT_RUNNING,
    limits::EXEC_MESSAGE_BYTES_MAX,
    v1::{
        self, FileStart, file_request::Body as RequestBody, file_response::Body as ResponseBody,
        file_start::Operation, files_client::FilesClient,
    },
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};

use super::{Error, Sandbox, Spool};
use crate::{
    Detail, Error as ApiError, bidi_stream::BidiStream, client::malformed_response, servers::Usage,
};

/// The maximum number of entries in a listing. The guest is untrusted, so more is an error.
const ENTRIES_MAX: usize = 100_000;

/// The files of a sandbox's container.
#[derive(Clone)]
pub struct Files {
    sandbox: Sandbox,
    /// The options that all operations share.
    options: Box<FileStart>,
}

/// Streams the contents of a file out of a sandbox.
pub struct FileReader {
    call: FileCall,
    info: v1::FileInfo,
}

/// A file that is being written. It replaces the old file at [`FileWriter::finish`]; dropping it
/// earlier leaves the old file intact.
pub struct FileWriter(FileCall);

/// A watch of changes in a directory. Dropping it ends the watch.
pub struct FileWatch(FileCall);

/// The input of an SFTP server. Failures are reported by its output.
pub struct SftpInput(tokio::sync::mpsc::Sender<v1::FileRequest>);

/// The RPC of one file operation.
struct FileCall {
    stream: Box<BidiStream<v1::FileRequest, v1::FileResponse>>,
    has_ended: bool,
}

impl Sandbox {
    /// Returns access to the container's files, with the permissions of the container's user.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(sandbox: &boss_client::Sandbox) -> Result<(), boss_client::sandbox::Error> {
    /// let files = sandbox.files();
    /// files.write("/work/notes/todo.txt", "ship it").await?;
    /// assert_eq!(files.read("/work/notes/todo.txt", 1024).await?, b"ship it");
    /// for entry in files.list("/work", 2).await? {
    ///     println!("{}: {} bytes", entry.path, entry.size);
    /// }
    /// files.remove("/work/notes", true).await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn files(&self) -> Files {
        Files { sandbox: self.clone(), options: Box::default() }
    }

    /// A shorthand for [`Files::read`].
    pub async fn read_file(&self, path: &str, limit: usize) -> Result<Vec<u8>, Error> {
        self.files().read(path, limit).await
    }

    /// A shorthand for [`Files::write`].
    pub async fn write_file(&self, path: &str, contents: &[u8]) -> Result<(), Error> {
        self.files().write(path, Bytes::copy_from_slice(contents)).await.map(drop)
    }
}

impl Files {
    /// Acts with the permissions of this `USER` or `USER:GROUP`, if the caller may run commands as that user.
    #[must_use]
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.options.user = user.into();
        self
    }

    /// Makes this `USER` or `USER:GROUP` the owner of created files.
    #[must_use]
    pub fn owner(mut self, owner: impl Into<String>) -> Self {
        self.options.owner = owner.into();
        self
    }

    /// Makes [`Self::write_archive`] keep the owners in the archive, unless [`Self::owner`] names one.
    /// Both need [`Self::user`] there.
    #[must_use]
    pub fn keep_owners(mut self) -> Self {
        self.options.keep_owners = true;
        self
    }

    /// Makes writes keep the inode of an existing file, so that its hard links and open descriptors
    /// see the new contents. Such writes are not atomic. It also makes [`Self::make_dir`] set the
    /// owner and mode of an existing directory.
    #[must_use]
    pub fn in_place(mut self) -> Self {
        self.options.in_place = true;
        self
    }

    /// Reports the extended attributes named `user.PREFIX*`, and makes writes replace them with
    /// `written`. Names are given and reported without the prefix.
    #[must_use]
    pub fn attributes(
        mut self,
        prefix: impl Into<String>,
        written: BTreeMap<String, String>,
    ) -> Self {
        self.options.attribute_prefix = prefix.into();
        self.options.attributes = written;
        self
    }

    /// Reads a regular file.
    ///
    /// # Errors
    /// [`Error::FileNotFound`], [`Error::IsADirectory`]; [`Error::TooLarge`] when it has more than `limit` bytes.
    pub async fn read(&self, path: &str, limit: usize) -> Result<Vec<u8>, Error> {
        let mut reader = self.open(path, 0, Some((limit as u64).saturating_add(1))).await?;
        let mut contents = Vec::new();
        while let Some(bytes) = reader.next().await? {
            contents.extend_from_slice(&bytes);
            if contents.len() > limit {
                return Err(Error::TooLarge { limit });
            }
        }
        Ok(contents)
    }

    /// Opens a regular file for reading from an offset, up to `length` bytes.
    pub async fn open(
        &self,
        path: &str,
        offset: u64,
        length: Option<u64>,
    ) -> Result<FileReader, Error> {
        let mut call =
            self.call(FileStart { offset, length, ..self.start(Operation::Read, path) }).await?;
        Ok(FileReader { info: call.info().await?, call })
    }

    /// Creates or replaces a file atomically, and creates its parents. A replaced file keeps its mode and owner; a new one has 0644.
    ///
    /// # Errors
    /// [`Error::IsADirectory`], [`Error::FilePermissionDenied`], [`Error::NoSpace`].
    pub async fn write(
        &self,
        path: &str,
        contents: impl Into<Bytes>,
    ) -> Result<v1::FileInfo, Error> {
        let mut writer = self.create(path, None).await?;
        writer.write(contents).await?;
        writer.finish().await
    }

    /// Starts writing a file as [`Files::write`] does, with these permission bits.
    pub async fn create(&self, path: &str, mode: Option<u32>) -> Result<FileWriter, Error> {
        self.call(FileStart { mode, ..self.start(Operation::Write, path) }).await.map(FileWriter)
    }

    /// Describes a file or directory, or the target of a symbolic link.
    pub async fn stat(&self, path: &str) -> Result<v1::FileInfo, Error> {
        self.call(self.start(Operation::Stat, path)).await?.info().await
    }

    /// Lists a directory down to `depth` levels, sorted by name, with at most 100,000 entries.
    /// Symbolic links are not followed.
    pub async fn list(&self, path: &str, depth: u32) -> Result<Vec<v1::FileInfo>, Error> {
        let mut call = self.call(FileStart { depth, ..self.start(Operation::List, path) }).await?;
        let mut entries = Vec::new();
        while let Some(ResponseBody::Info(info)) = call.next().await? {
            if entries.len() == ENTRIES_MAX {
                return Err(malformed_response("too many directory entries").into());
            }
            entries.push(info);
        }
        Ok(entries)
    }

    /// Creates a directory and its parents, with 0755 unless `mode` is given.
    ///
    /// # Errors
    /// [`Error::FileExists`].
    pub async fn make_dir(&self, path: &str, mode: Option<u32>) -> Result<v1::FileInfo, Error> {
        let start = FileStart { mode, ..self.start(Operation::MakeDirectory, path) };
        self.call(start).await?.info().await
    }

    /// Moves a file or directory. The destination's parents are created, and a file there is replaced.
    pub async fn rename(&self, from: &str, to: &str) -> Result<v1::FileInfo, Error> {
        let start = FileStart { destination: to.to_owned(), ..self.start(Operation::Move, from) };
        self.call(start).await?.info().await
    }

    /// Removes a file, a link or a directory.
    ///
    /// # Errors
    /// [`Error::FileNotFound`]; [`Error::DirectoryNotEmpty`] without `recursive`.
    pub async fn remove(&self, path: &str, recursive: bool) -> Result<(), Error> {
        let start = FileStart { recursive, ..self.start(Operation::Remove, path) };
        self.call(start).await?.next().await.map(drop)
    }

    /// Reads a file or tree as a tar archive. The reader has no [`FileReader::info`].
    pub async fn read_archive(&self, path: &str) -> Result<FileReader, Error> {
        let call = self.call(self.start(Operation::Pack, path)).await?;
        Ok(FileReader { call, info: v1::FileInfo::default() })
    }

    /// Extracts a tar archive into a directory, which is created if needed. A [`Spool`] keeps the
    /// archive meanwhile, to send it again after a pause.
    pub async fn write_archive(
        &self,
        path: &str,
        archive: impl Stream<Item = Bytes> + Unpin,
    ) -> Result<(), Error> {
        let start = FileStart { into_directory: true, ..self.start(Operation::Unpack, path) };
        let mut archive = Spool::new(archive.map(Ok), true);
        loop {
            let attempt = async {
                let mut writer = FileWriter(self.call(start.clone()).await?);
                while let Some(bytes) = archive.next().await.map_err(archive::Error::Archive)? {
                    writer.write(bytes).await?;
                }
                writer.0.send(RequestBody::End(v1::CallEnd {})).await?;
                writer.0.next().await.map(drop)
            };
            match attempt.await {
                Err(error) if error.is_interrupted_upload() && archive.rewind() => {}
                result => return result,
            }
        }
    }

    /// Watches a directory of a running container. Every change after this has returned is reported.
    pub async fn watch(&self, path: &str, recursive: bool) -> Result<FileWatch, Error> {
        let mut call =
            self.call(FileStart { recursive, ..self.start(Operation::Watch, path) }).await?;
        call.info().await?;
        Ok(FileWatch(call))
    }

    /// Starts an SFTP server in a running container, and returns its input and output. Relative
    /// paths start at `directory`.
    pub async fn sftp(&self, directory: &str) -> Result<(SftpInput, FileReader), Error> {
        self.exchange(self.start(Operation::Sftp, directory)).await
    }

    /// Listens on a Unix socket in a new directory. [`Operation::Listen`] describes the messages.
    pub async fn listen(&self, path: &str) -> Result<(SftpInput, FileReader), Error> {
        self.exchange(self.start(Operation::Listen, path)).await
    }

    async fn exchange(&self, start: FileStart) -> Result<(SftpInput, FileReader), Error> {
        let mut call = self.call(start).await?;
        let input = SftpInput(call.stream.requests.clone());
        Ok((input, FileReader { info: call.info().await?, call }))
    }

    fn start(&self, operation: Operation, path: &str) -> FileStart {
        FileStart {
            target: Some(self.sandbox.target()),
            operation: operation.into(),
            path: path.to_owned(),
            ..(*self.options).clone()
        }
    }

    async fn call(&self, start: FileStart) -> Result<FileCall, Error> {
        let is_write = matches!(
            start.operation(),
            Operation::Write | Operation::Unpack | Operation::Sftp | Operation::Listen
        );
        let usage = if is_write { Usage::Sending } else { Usage::Receiving };
        let first = v1::FileRequest { body: Some(RequestBody::Start(start)) };
        let send = |connection, request| async move {
            FilesClient::new(connection).operate(request).await
        };
        let Sandbox { client, key, .. } = &self.sandbox;
        match client.open_bidi_on(usage, Some(key), first, send).await.map(Box::new) {
            Ok(stream) => Ok(FileCall { stream, has_ended: false }),
            Err(error) => Err(self.sandbox.explain(error.into()).await),
        }
    }
}

impl FileCall {
    /// Returns the next response, or `None` after the last. Cancel-safe.
    async fn next(&mut self) -> Result<Option<ResponseBody>, Error> {
        while !self.has_ended {
            let response = self.stream.responses.message().await;
            let response = response.map_err(|status| ApiError::from_status(&status))?;
            let truncated = || {
                ApiError::Timeout(Detail::new("the stream closed before the response was complete"))
            };
            match response.ok_or_else(truncated)?.body {
                Some(ResponseBody::End(_)) => self.has_ended = true,
                Some(body) => return Ok(Some(body)),
                None => {}
            }
        }
        Ok(None)
    }

    async fn info(&mut self) -> Result<v1::FileInfo, Error> {
        match self.next().await? {
            Some(ResponseBody::Info(info)) => Ok(info),
            _ => Err(malformed_response("no file metadata").into()),
        }
    }

    /// Sends a request. If the sandbox has stopped accepting data, returns the error from its
    /// response.
    async fn send(&mut self, body: RequestBody) -> Result<(), Error> {
        let requests = self.stream.requests.clone();
        tokio::select! {
            biased;
            Ok(()) = requests.send(v1::FileRequest { body: Some(body) }) => Ok(()),
            early = self.next() => early.and(Err(malformed_response("a response before the end of the file").into())),
        }
    }
}

impl FileReader {
    /// Returns the file's metadata at the time it was opened.
    #[must_use]
    pub fn info(&self) -> &v1::FileInfo {
        &self.info
    }

    /// Returns the next bytes, or `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        match self.call.next().await? {
            Some(ResponseBody::Data(bytes)) => Ok(Some(bytes)),
            Some(ResponseBody::Totals(_)) => Ok(None),
            Some(_) => Err(malformed_response("something other than the file's contents").into()),
            None => Ok(None),
        }
    }
}

impl FileWriter {
    /// Appends bytes. An error in the sandbox may only be reported by a later call.
    pub async fn write(&mut self, bytes: impl Into<Bytes>) -> Result<(), Error> {
        let mut bytes = bytes.into();
        while !bytes.is_empty() {
            self.0
                .send(RequestBody::Data(bytes.split_to(bytes.len().min(EXEC_MESSAGE_BYTES_MAX))))
                .await?;
        }
        Ok(())
    }

    /// Completes the file and moves it into place.
    pub async fn finish(mut self) -> Result<v1::FileInfo, Error> {
        self.0.send(RequestBody::End(v1::CallEnd {})).await?;
        self.0.info().await
    }
}

impl SftpInput {
    /// Sends bytes of the protocol, waiting until the server can accept them.
    pub async fn write(&self, mut bytes: Bytes) {
        while !bytes.is_empty() {
            let data = bytes.split_to(bytes.len().min(EXEC_MESSAGE_BYTES_MAX));
            let _ = self.0.send(v1::FileRequest { body: Some(RequestBody::Data(data)) }).await;
        }
    }

    /// Makes the server exit once it has responded to the earlier requests.
    pub async fn close(&self) {
        let _ = self.0.send(v1::FileRequest { body: Some(RequestBody::End(v1::CallEnd {})) }).await;
    }
}

impl FileWatch {
    /// Returns the next change. Cancel-safe. A watch does not reconnect, because it would miss
    /// changes. After a move, or a hibernation that Boss has chosen, it continues with `Overflow`.
    ///
    /// # Errors
    /// [`Error::FileNotFound`] when the directory is removed; [`Error::NotRunning`] when the container stops.
    pub async fn next(&mut self) -> Result<v1::FileEvent, Error> {
        loop {
            match self.0.next().await? {
                Some(ResponseBody::Event(event)) => return Ok(event),
                Some(_) => {}
                None => {
                    let detail = Detail::new("the container is not running");
                    return Err(ApiError::Precondition(Detail {
                        reason: NOT_RUNNING.to_owned(),
                        ..detail
                    })
                    .into());
                }
            }
        }
    }
}
