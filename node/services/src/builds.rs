//! The agent's part of image builds: serves the servers' build requests, and prepares the sandboxes
//! of build steps. The servers have already checked permissions.

mod cache_mounts;
mod downloader;
mod masking;
mod mounts;
mod output;
mod steps;
mod vm_export;

use std::{io, time::Duration};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::tunnel::{Frames, Incoming, Socket, write_message};
use boss_dockerfile::{Operation, Source};
use boss_node_host::disk::{Item, Scope, Store};
use boss_node_images::Images;
use boss_node_runtime as runtime;
use boss_proto::{
    builds::{Cause, INPUT_UNAVAILABLE},
    snapshots::MESSAGE_BYTES_MAX,
    v1::{self, build_call::Body},
};
use futures_util::future::BoxFuture;
use tokio::{
    io::{AsyncWriteExt, ReadHalf},
    sync::mpsc,
};

pub(crate) use self::masking::Masker;
use super::{
    sandbox_index::{PodEntry, SandboxIndex},
    snapshots::Fetcher,
};

const GC_INTERVAL: Duration = Duration::from_secs(300);
/// How soon a lowered quota, or the deletion of a namespace, frees its cache mounts.
const QUOTA_INTERVAL: Duration = Duration::from_secs(15);
/// The number of uploaded chunks that may wait for the disk.
const QUEUED_CHUNKS_MAX: usize = 16;

type Requests = Frames<ReadHalf<Socket>>;

/// The reason why a build request failed.
#[derive(Debug, thiserror::Error)]
enum Error {
    /// The servers may run the step that made the snapshot again.
    #[error(transparent)]
    InputUnavailable(boss_node_images::Error),
    #[error(transparent)]
    Store(#[from] boss_node_images::Error),
    #[error(transparent)]
    Provider(#[from] runtime::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the agent does not support this step ({0}): upgrade it")]
    UnknownStep(#[from] serde_json::Error),
    #[error("{0}")]
    Other(&'static str),
}

/// The dependencies of builds. Cheap to clone.
#[derive(Clone)]
pub struct Builds {
    /// Stores the layers and files of builds.
    pub images: Images,
    /// Fetches the results of steps that ran on other nodes.
    pub fetcher: Fetcher,
    /// Finds the sandboxes of steps.
    pub index: SandboxIndex,
    /// Owns the garbage collection.
    pub tasks: Tasks,
}

impl Builds {
    /// Spawns the task that removes unused build files. Must be called after sandboxes are adopted.
    pub fn start_gc(&self) {
        self.images.ledger().add_store(self.clone());
        let builds = self.clone();
        let token = self.tasks.token();
        self.tasks.spawn("build-gc", OnExit::Log, async move {
            while !token.is_cancelled() {
                builds.collect_garbage().await;
                let enforce_quotas = async {
                    loop {
                        tokio::time::sleep(QUOTA_INTERVAL).await;
                        builds.enforce_cache_quotas().await;
                    }
                };
                token.run_until_cancelled(tokio::time::timeout(GC_INTERVAL, enforce_quotas)).await;
            }
        });
    }

    /// Serves one request. Its path ends with the namespace's uid.
    pub(crate) async fn serve(self, request: Incoming) {
        let namespace_uid = request.path().rsplit('/').next().unwrap_or_default().to_owned();
        let Ok(stream) = request.accept() else { return };
        let _call = self.images.begin_build_call();
        let (reader, mut writer) = tokio::io::split(Socket::start(&self.tasks, stream, ()));
        let mut requests = Frames::new(reader, MESSAGE_BYTES_MAX);
        let Ok(v1::BuildCall { namespace, body }) = requests.next().await else { return };
        let output_of = if let Some(Body::Output(uid)) = &body { Some(uid.clone()) } else { None };
        let result = match body {
            _ if !is_file_name(&namespace) || !is_file_name(&namespace_uid) => {
                Err(Error::Other("invalid namespace"))
            }
            Some(Body::Upload(first)) => self.upload(&namespace_uid, first, &mut requests).await,
            body => tokio::select! {
                result = Box::pin(self.handle(&namespace, &namespace_uid, body)) => result,
                () = requests.closed() => return,
            },
        };
        let output_of = output_of.filter(|_| result.is_ok());
        let response = result.unwrap_or_else(failure);
        let respond = async {
            write_message(&mut writer, &response).await?;
            if let Some(pod_uid) = output_of {
                tokio::select! {
                    sent = self.send_output(&namespace, &pod_uid, &mut writer) => sent?,
                    () = requests.closed() => {}
                }
            }
            writer.shutdown().await
        };
        match respond.await {
            // A dropped socket does not linger long enough for a slow receiver.
            Ok(()) => requests.closed().await,
            Err(error) => tracing::debug!(%error, "cannot respond to a build request"),
        }
    }

    async fn handle(
        &self,
        namespace: &str,
        namespace_uid: &str,
        body: Option<Body>,
    ) -> Result<v1::BuildAnswer, Error> {
        let mut response = v1::BuildAnswer::default();
        match body {
            Some(Body::FindMissing(call)) => {
                response.digests =
                    self.images.missing_context_files(namespace_uid, call.digests).await?;
            }
            Some(Body::Checksum(call)) => {
                response.digests = self.checksum(namespace_uid, call).await?
            }
            Some(Body::Inspect(call)) => {
                let (content, pulled) = self.inspect(namespace, &call).await?;
                response.content = Some(content);
                response.pulled = pulled;
                response.verified = !call.image_keys.is_empty();
            }
            Some(Body::Step(call)) => {
                response.content = Some(self.step(namespace, namespace_uid, &call).await?);
            }
            Some(Body::LoadLayers(call)) => {
                response.content = Some(self.images.load_layers(namespace_uid, call).await?);
            }
            Some(Body::Output(pod_uid)) if is_file_name(&pod_uid) => {}
            _ => return Err(Error::Other("the agent does not support this request: upgrade it")),
        }
        Ok(response)
    }

    async fn checksum(
        &self,
        namespace_uid: &str,
        call: v1::ChecksumCall,
    ) -> Result<Vec<String>, Error> {
        let parse = |json: &String| match serde_json::from_str(json)? {
            Operation::Copy(copy) => Ok(copy),
            _ => Err(Error::Other("only COPY and ADD have a checksum")),
        };
        let copies = call.operations.iter().map(parse).collect::<Result<Vec<_>, Error>>()?;
        if !call.context_digest.is_empty() {
            return Ok(self
                .images
                .checksum_context(namespace_uid, call.context_digest, copies)
                .await?);
        }
        let mut digests = Vec::new();
        for copy in copies {
            let Source::Image(uid) = &copy.from else {
                return Err(Error::Other("a checksum needs a context or the uid of a snapshot"));
            };
            let (image, _) = self
                .images
                .snapshot(uid)
                .ok_or(Error::Other("the node does not have the snapshot"))?;
            digests.push(self.images.checksum_image(image, copy).await?);
        }
        Ok(digests)
    }

    async fn upload(
        &self,
        namespace_uid: &str,
        first: v1::UploadContextRequest,
        requests: &mut Requests,
    ) -> Result<v1::BuildAnswer, Error> {
        let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let forward = async move {
            let mut chunk = first;
            while sender.send(chunk).await.is_ok() {
                let Ok(next) = requests.next().await else { break };
                chunk = next;
            }
        };
        let ((), digests) =
            tokio::join!(forward, self.images.store_context_files(namespace_uid, chunks));
        Ok(v1::BuildAnswer { digests: digests?, ..Default::default() })
    }

    async fn collect_garbage(&self) {
        if let Err(error) = self.images.collect_build_files().await {
            tracing::warn!(%error, "cannot remove unused build files");
        }
        for namespace in self.images.cache_mount_namespaces() {
            self.trim_caches(namespace).await;
        }
    }
}

impl Store for Builds {
    fn items(&self, _: Scope) -> BoxFuture<'_, Vec<Item>> {
        let (images, index) = (self.images.clone(), self.index.clone());
        let list = move || {
            let runs_step =
                |(_, pod): &(_, PodEntry)| pod.build_secrets.is_some() && !pod.is_finished;
            let has_running_step = index.entries().iter().any(runs_step);
            images.build_items(has_running_step, &move |dir| cache_mounts::is_in_use(dir, &index))
        };
        Box::pin(async {
            self.tasks.run_blocking("list build files", list).await.unwrap_or_default()
        })
    }
}

fn failure(error: Error) -> v1::BuildAnswer {
    use boss_node_images::Error::{Denied, NoSuchImage, OverQuota, TooLarge};
    let reason =
        if let Error::InputUnavailable(_) = error { INPUT_UNAVAILABLE } else { "NodeError" };
    let cause = match error {
        Error::Store(NoSuchImage { .. }) => Cause::ImageNotFound.to_string(),
        Error::Store(Denied { .. }) => Cause::ImageAccessDenied.to_string(),
        _ => String::new(),
    };
    let message = match error {
        Error::Store(
            TooLarge { bytes_max } | OverQuota(boss_proto::quantity::Bytes(bytes_max)),
        ) => format!(
            "the step's files exceed the limit of {bytes_max} bytes: write less, or raise the build cache's quota"
        ),
        error => error.to_string(),
    };
    v1::BuildAnswer { reason: reason.to_owned(), message, cause, ..Default::default() }
}

fn is_file_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains('/')
}
