//! Uploads the files of a build context to one node.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read,
    path::PathBuf,
};

use boss_proto::v1::{self, build_contexts_client::BuildContextsClient};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{
    directory::{Directory, digest},
    file_error,
};
use crate::{Client, Error, client::malformed_response};

const CHUNK_BYTES: usize = 64 << 10;
const CHUNKS_QUEUED: usize = 16;
/// The maximum number of files in one call.
const BATCH_FILES: usize = 10_000;
/// How often the upload of a directory resumes after it has lost its server or node.
const RETRIES: usize = 3;

type Chunk = v1::UploadContextRequest;

/// Assembles a build context from files that are not in a local directory.
pub struct ContextUpload {
    client: Client,
    /// It has the node's name from the first response on.
    target: v1::FindMissingFilesRequest,
}

impl ContextUpload {
    /// Uploads with equal keys go to the same node, which may have their files already.
    #[must_use]
    pub fn new(client: &Client, namespace: &str, key: &str) -> Self {
        let target = v1::FindMissingFilesRequest {
            namespace: namespace.to_owned(),
            affinity_key: key.to_owned(),
            ..Default::default()
        };
        Self { client: client.clone(), target }
    }

    /// Uploads one file, and returns its digest.
    pub async fn add<E: From<Error>>(
        &mut self,
        mut content: BoxStream<'static, Result<Bytes, E>>,
    ) -> Result<String, E> {
        if self.target.node_name.is_empty() {
            self.find_missing(Vec::new()).await?;
        }
        let (sender, receiver) = mpsc::channel(CHUNKS_QUEUED);
        let produce = async move {
            while let Some(bytes) = content.next().await {
                let mut bytes = bytes?;
                while !bytes.is_empty() {
                    let data = bytes.split_to(bytes.len().min(CHUNK_BYTES));
                    // If the call has ended, its error ends this future.
                    let _ = sender.send(Chunk { data, ..Chunk::default() }).await;
                }
            }
            let _ = sender.send(Chunk { end_of_file: true, ..Chunk::default() }).await;
            Ok::<(), E>(())
        };
        let ((), mut digests) =
            tokio::try_join!(produce, async { self.send(receiver).await.map_err(E::from) })?;
        Ok(digests.pop().ok_or_else(|| malformed_response("an upload without a digest"))?)
    }

    /// Uploads small files in one call, and returns their digests in the same order.
    pub async fn add_all(&mut self, files: Vec<Bytes>) -> Result<Vec<String>, Error> {
        let hash = |file: &Bytes| digest(&file[..]).expect("reading from memory cannot fail");
        let digests: Vec<String> = files.iter().map(hash).collect();
        let mut missing = BTreeSet::from_iter(self.find_missing(digests.clone()).await?);
        let mut chunks = Vec::new();
        for (file, _) in files.iter().zip(&digests).filter(|(_, digest)| missing.remove(*digest)) {
            let parts = file.chunks(CHUNK_BYTES).map(|part| file.slice_ref(part));
            chunks.extend(parts.map(|data| Chunk { data, ..Chunk::default() }));
            chunks.push(Chunk { end_of_file: true, ..Chunk::default() });
        }
        if !chunks.is_empty() {
            let (sender, receiver) = mpsc::channel(chunks.len());
            for chunk in chunks {
                sender.try_send(chunk).expect("the channel has room for all chunks");
            }
            drop(sender);
            self.send(receiver).await?;
        }
        Ok(digests)
    }

    /// Restricts the upload, and thereby the build, to nodes with these labels.
    pub fn select_nodes(&mut self, labels: BTreeMap<String, String>) {
        self.target.node_selector = labels;
    }

    /// Uploads the list of files, which completes the context.
    pub async fn finish(
        &mut self,
        mut entries: Vec<v1::ContextEntry>,
    ) -> Result<v1::BuildContext, Error> {
        entries.sort_unstable_by(|left, right| left.path.cmp(&right.path));
        let manifest = Bytes::from(v1::ContextManifest { entries }.encode_to_vec());
        let digest = digest(&manifest[..]).expect("reading from memory cannot fail");
        if !self.find_missing(vec![digest.clone()]).await?.is_empty() {
            self.add::<Error>(stream::iter([Ok(manifest)]).boxed()).await?;
        }
        Ok(v1::BuildContext { node_name: self.target.node_name.clone(), digest })
    }

    pub(super) async fn send_directory(
        &mut self,
        directory: Directory,
    ) -> Result<v1::BuildContext, Error> {
        let mut retries = 0;
        while let Err(error) = self.send_missing(&directory).await {
            let is_interrupted = matches!(error, Error::Unavailable(_) | Error::Timeout(_))
                && !self.target.node_name.is_empty();
            if !is_interrupted || retries == RETRIES {
                return Err(error);
            }
            retries += 1;
            self.target.node_name.clear();
        }
        self.finish(directory.entries).await
    }

    async fn send_missing(&mut self, directory: &Directory) -> Result<(), Error> {
        let digests: Vec<String> = directory.files.keys().cloned().collect();
        for batch in digests.chunks(BATCH_FILES) {
            let mut missing = self.find_missing(batch.to_vec()).await?;
            missing.retain(|digest| directory.files.contains_key(digest));
            if missing.is_empty() {
                continue;
            }
            let files: Vec<_> =
                missing.iter().map(|digest| directory.files[digest].clone()).collect();
            let (sender, receiver) = mpsc::channel(CHUNKS_QUEUED);
            let reader = boss_base::tasks::spawn_blocking(move || read_files(&files, &sender));
            let stored = self.send(receiver).await?;
            reader.await.expect("the reader does not panic")?;
            if let Some((changed, _)) = missing.iter().zip(&stored).find(|(old, new)| old != new) {
                let problem =
                    "it changed during the upload; build again, or list it in .dockerignore";
                return Err(file_error(&directory.files[changed].0, problem));
            }
        }
        Ok(())
    }

    async fn find_missing(&mut self, digests: Vec<String>) -> Result<Vec<String>, Error> {
        let request = v1::FindMissingFilesRequest { digests, ..self.target.clone() };
        let send = |channel, request| async move {
            BuildContextsClient::new(channel).find_missing(request).await
        };
        let missing = self.client.unary(request, send).await?;
        self.target.node_name = missing.node_name;
        Ok(missing.digests)
    }

    async fn send(&self, chunks: mpsc::Receiver<Chunk>) -> Result<Vec<String>, Error> {
        let first = Chunk {
            namespace: self.target.namespace.clone(),
            node_name: self.target.node_name.clone(),
            ..Chunk::default()
        };
        let session = self.client.session();
        let request = session.request(stream::iter([first]).chain(ReceiverStream::new(chunks)));
        let mut contexts = BuildContextsClient::new(session.connection());
        let response = contexts.upload(request).await;
        Ok(response.map_err(|status| Error::from_status(&status))?.into_inner().digests)
    }
}

/// Reads each file up to its scanned size, so that a growing log keeps its digest.
fn read_files(files: &[(PathBuf, u64)], sender: &mpsc::Sender<Chunk>) -> Result<(), Error> {
    for (path, size) in files {
        let mut file = File::open(path).map_err(|error| file_error(path, error))?.take(*size);
        let mut end_of_file = false;
        while !end_of_file {
            let mut data = vec![0; file.limit().min(CHUNK_BYTES as u64) as usize];
            file.read_exact(&mut data).map_err(|error| file_error(path, error))?;
            end_of_file = file.limit() == 0;
            if sender
                .blocking_send(Chunk { data: data.into(), end_of_file, ..Chunk::default() })
                .is_err()
            {
                return Ok(());
            }
        }
    }
    Ok(())
}
