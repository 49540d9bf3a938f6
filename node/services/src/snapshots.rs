//! Fetches snapshots and imported images from other nodes, through a server, and removes the snapshots that the servers no longer
//! need here.

pub(super) mod calls;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{Client, Session};
use boss_node_images::{
    Credentials, Digest, Error, ImageGuard, Images, Incoming, Originals, Peers, REVIEW_UIDS_MAX,
    Reference, check_architecture,
};
use boss_proto::{
    ids::ServerId,
    image::copy_name,
    snapshots,
    v1::{self, blobs_client::BlobsClient},
};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use tokio::sync::Mutex;
use tokio_util::io::StreamReader;
use tonic::{Code, transport::Channel};

use crate::PodNetworks;

/// The file of a snapshot with memory that lists the DNS answers that its source has received.
pub const RESOLVED_FILE: &str = "resolved.json";
/// How often the node checks for snapshots that are no longer in use.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum interval between two reviews of the same unused snapshots. A review asks the servers
/// which of them are deleted.
const REVIEW_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// How often the node checks during a capture whether the snapshot has been deleted.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A transfer that stalls for this long is abandoned, and the next node is tried.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The retries of an interrupted transfer, which outlast the restart of an agent or a server.
const RETRIES_MAX: u32 = 40;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long the retries take in all.
pub const RETRY_PERIOD: Duration = RETRY_DELAY.saturating_mul(RETRIES_MAX);

/// Fetches snapshots and imported images into the node's store. Cheap to clone.
#[derive(Clone)]
pub struct Fetcher {
    client: Client,
    images: Images,
    /// Provides the addresses that the source of a snapshot has resolved.
    networks: Option<Arc<dyn PodNetworks>>,
}

impl Fetcher {
    /// Creates a fetcher. `client` must have the node's certificate.
    #[must_use]
    pub fn new(client: Client, images: Images) -> Self {
        Self { client, images, networks: None }
    }

    /// Makes snapshots with memory include the addresses that their source has resolved.
    #[must_use]
    pub(super) fn with_networks(self, networks: Option<Arc<dyn PodNetworks>>) -> Self {
        Self { networks, ..self }
    }

    /// Spawns the task that removes deleted snapshots. Must be called after the adopted sandboxes
    /// hold their images.
    pub fn start_reviews(&self, tasks: &Tasks) {
        let fetcher = self.clone();
        let token = tasks.token();
        let reviews = async move {
            let mut schedule = ReviewSchedule::default();
            let mut incarnation = None;
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                let current = Some(fetcher.client.incarnation());
                let is_new_incarnation = std::mem::replace(&mut incarnation, current) != current;
                if is_new_incarnation {
                    schedule = ReviewSchedule::default();
                }
                if schedule.is_due(fetcher.images.snapshot_uids_to_review()) || is_new_incarnation {
                    fetcher.review().await;
                }
            }
        };
        tasks.spawn("snapshot-review", OnExit::Log, async move {
            token.run_until_cancelled(reviews).await;
        });
    }

    /// Resolves an image name in a namespace. Fails if it is neither a snapshot nor imported on any
    /// node.
    pub fn resolve<'a>(
        &'a self,
        namespace: &'a str,
        image: &'a str,
    ) -> BoxFuture<'a, Result<RemoteImage, Error>> {
        Box::pin(async move {
            let request = v1::ResolveImageRequest {
                namespace: namespace.to_owned(),
                image: image.to_owned(),
            };
            let mut retries = 0;
            let resolved = loop {
                match self.client.resolve_image(request.clone()).await {
                    // A node has the image, but its agent has not described it.
                    Err(boss_client::Error::Precondition(_)) if retries < RETRIES_MAX => {
                        retries += 1
                    }
                    result => break result.map_err(|error| Error::Snapshot(error.to_string()))?,
                }
                tokio::time::sleep(RETRY_DELAY).await;
            };
            Ok(RemoteImage {
                request,
                resolved,
                session: self.client.session(),
                channel: Mutex::new(None),
                is_interrupted: Arc::default(),
            })
        })
    }

    /// Fetches a snapshot, after checking that the pod's credentials give access to its base image.
    pub fn fetch_snapshot<'a>(
        &'a self,
        source: &'a RemoteImage,
        credentials: &'a [Credentials],
    ) -> BoxFuture<'a, Result<ImageGuard, Error>> {
        Box::pin(async move {
            if let Some(content) = &source.resolved.content {
                check_architecture(content)?;
                if let Err(error) = self.images.check_base(content, credentials).await {
                    // The servers confirm a fork or a rollback, whose source has run on that image.
                    let v1::ResolveImageRequest { namespace, image } = &source.request;
                    self.resolve(namespace, &copy_name(image)).await.map_err(|_| error)?;
                }
            }
            let fetch = || self.images.fetch_snapshot(&source.resolved, source).boxed();
            self.load_or(source, self.with_retries(source, &fetch)).await
        })
    }

    /// Fetches the image that a sandbox from another node has run on, without a registry.
    pub fn fetch_pinned<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<ImageGuard, Error>> {
        Box::pin(async move {
            if snapshots::name_of(name).is_none() {
                let name = name.parse::<Reference>()?.at(digest.clone());
                let source = self.resolve(namespace, &copy_name(&name)).await?;
                let fetch = || self.images.fetch_copy(&name, &source.resolved, &source).boxed();
                return self.with_retries(&source, &fetch).await;
            }
            let source = self.resolve(namespace, name).await?;
            if source.resolved.content.iter().all(|content| content.digest != digest.as_str()) {
                return Err(Error::NotFound(name.to_owned()));
            }
            let fetch = || self.images.fetch_snapshot(&source.resolved, &source).boxed();
            self.with_retries(&source, &fetch).await
        })
    }

    /// Fetches an image that was imported on another node.
    pub fn fetch_imported<'a>(
        &'a self,
        name: &'a Reference,
        source: &'a RemoteImage,
    ) -> BoxFuture<'a, Result<ImageGuard, Error>> {
        Box::pin(async move {
            let fetch = || self.images.fetch_imported(name, &source.resolved, source).boxed();
            self.load_or(source, self.with_retries(source, &fetch)).await
        })
    }

    /// Repeats a fetch that was interrupted, because clients take `ErrImagePull` as a failed start.
    /// The blobs that have arrived are not fetched again.
    fn with_retries<'a, 'f: 'a>(
        &'a self,
        source: &'a RemoteImage,
        fetch: &'a (dyn Fn() -> BoxFuture<'f, Result<ImageGuard, Error>> + Sync),
    ) -> BoxFuture<'a, Result<ImageGuard, Error>> {
        Box::pin(async move {
            for _ in 0..RETRIES_MAX {
                let result = fetch().await;
                if result.is_ok() || !source.is_interrupted.swap(false, Ordering::Relaxed) {
                    return result;
                }
                tokio::time::sleep(RETRY_DELAY).await;
                // The server that has relayed the blobs may be the one that is down.
                let current = self.resolve(&source.request.namespace, &source.request.image).await;
                let Ok(current) = current else { return result };
                let channel = current.connect().await.ok();
                *source.channel.lock().await = channel;
            }
            fetch().await
        })
    }

    /// Loads the image from its index, or else fetches its layers and has it indexed.
    async fn load_or(
        &self,
        RemoteImage { request, resolved, .. }: &RemoteImage,
        fetch: BoxFuture<'_, Result<ImageGuard, Error>>,
    ) -> Result<ImageGuard, Error> {
        if let Some(guard) = self.images.load_resolved(request, resolved).await {
            return Ok(guard);
        }
        fetch.await.inspect(|guard| self.images.index_resolved(request, resolved, &guard.digest))
    }

    /// Fetches a snapshot, and returns once this node's copy would survive a power cut.
    async fn store(&self, request: &v1::ResolveImageRequest) -> Result<String, Error> {
        let source = self.resolve(&request.namespace, &request.image).await?;
        let held = self.images.fetch_snapshot(&source.resolved, &source).await?;
        self.images.unpack_replica(&held).await?;
        self.images.sync().await?;
        Ok(source.resolved.snapshot_uid)
    }

    /// Returns what the node may keep of a namespace's cache mounts, if a quota limits them.
    pub(super) async fn cache_mount_quota(&self, namespace: &str) -> Option<u64> {
        let quota = self.client.node_quota(namespace).await;
        let quota =
            quota.inspect_err(|error| tracing::debug!(%error, "cannot read a namespace's quota"));
        quota.ok()?.cache_mount_bytes
    }

    async fn review(&self) {
        if let Err(error) = self.try_review().await {
            tracing::warn!(%error, "cannot remove deleted snapshots");
        }
    }

    async fn try_review(&self) -> Result<(), Error> {
        let incarnation = self.client.incarnation();
        self.images.enter_incarnation(incarnation).await?;
        for uids in self.images.snapshot_uids_to_review().chunks(REVIEW_UIDS_MAX) {
            // If the servers are unreachable, nothing is removed.
            let Ok(review) = self.client.review_snapshots(uids.to_vec()).await else {
                return Ok(());
            };
            // This may be the first response from a restored cluster.
            if self.client.incarnation() != incarnation {
                return Ok(());
            }
            let supported =
                uids.iter().filter(|uid| !review.deleted.contains(uid)).cloned().collect();
            self.images.confirm_snapshots(supported).await?;
            self.images.remove_snapshots(review).await?;
        }
        for orphan in self.images.orphans() {
            tracing::warn!(
                name = ?orphan.names,
                files = ?orphan.layers.last(),
                "the restored cluster does not know this snapshot; it stays until `bossctl image rm` removes it"
            );
        }
        Ok(())
    }

    /// Resolves when the servers report that the snapshot was deleted or has failed.
    async fn wait_until_deleted(&self, uid: &str) {
        loop {
            tokio::time::sleep(CANCEL_POLL_INTERVAL).await;
            let review = self.client.review_snapshots(vec![uid.to_owned()]).await;
            if review.is_ok_and(|review| !review.deleted.is_empty()) {
                return;
            }
        }
    }
}

impl Originals for Fetcher {
    fn credentials<'a>(
        &'a self,
        namespace: &'a str,
        pod: &'a str,
    ) -> BoxFuture<'a, Vec<Credentials>> {
        Box::pin(async move {
            match self.client.api::<v1::Pod>(namespace).get(pod).await {
                Ok(pod) => crate::pull_secrets::read(&self.client, &pod).await.credentials,
                Err(_) => Vec::new(),
            }
        })
    }

    fn snapshots<'a>(&'a self, namespace: &'a str, pod: &'a str) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let spec =
                self.client.api::<v1::Pod>(namespace).get(pod).await.unwrap_or_default().spec;
            spec.iter().flat_map(snapshots::used_by).map(snapshots::image).collect()
        })
    }

    fn copies<'a>(
        &'a self,
        namespace: &'a str,
        image: &'a str,
    ) -> BoxFuture<'a, Result<(v1::ResolvedImage, Box<dyn Peers + Send>), Error>> {
        Box::pin(async move {
            let source = self.resolve(namespace, image).await?;
            Ok((source.resolved.clone(), Box::new(source) as Box<dyn Peers + Send>))
        })
    }
}

/// Schedules the periodic reviews. They are needed because the leader announces a deletion only
/// once, and only to the nodes in the snapshot's status.
#[derive(Default)]
struct ReviewSchedule {
    /// The uids of the unused snapshots, sorted.
    unused: Vec<String>,
    interval: Duration,
    remaining: Duration,
}

impl ReviewSchedule {
    /// Called every [`POLL_INTERVAL`]. A review is due when a snapshot has become unused, and then
    /// at doubling intervals.
    fn is_due(&mut self, mut unused: Vec<String>) -> bool {
        unused.sort_unstable();
        if unused.iter().any(|uid| self.unused.binary_search(uid).is_err()) {
            self.interval = Duration::ZERO;
            self.remaining = Duration::ZERO;
        }
        self.unused = unused;
        self.remaining = self.remaining.saturating_sub(POLL_INTERVAL);
        if self.unused.is_empty() || !self.remaining.is_zero() {
            return false;
        }
        self.interval = (2 * self.interval).clamp(POLL_INTERVAL, REVIEW_INTERVAL_MAX);
        self.remaining = self.interval;
        true
    }
}

/// An image that other nodes can provide.
pub struct RemoteImage {
    request: v1::ResolveImageRequest,
    resolved: v1::ResolvedImage,
    session: Session,
    /// A dedicated connection, so that blobs delay neither heartbeats nor watches.
    channel: Mutex<Option<Channel>>,
    /// Whether a read has failed because a node or the server was unreachable.
    is_interrupted: Arc<AtomicBool>,
}

impl RemoteImage {
    /// If keys are required, checks that the snapshot's source was verified with those only.
    pub fn check_keys(&self, required: &[String]) -> Result<(), Error> {
        let keys = &self.resolved.image_keys;
        if required.is_empty()
            || (!keys.is_empty() && keys.iter().all(|key| required.contains(key)))
        {
            return Ok(());
        }
        let image = self.request.image.clone();
        Err(Error::Unsigned { image, problem: "is not of a pod that was verified with its keys" })
    }

    /// Whether this is the same image as the local `image`.
    pub fn is_same_as(&self, image: &ImageGuard) -> bool {
        self.resolved
            .content
            .as_ref()
            .is_some_and(|content| content.digest == image.digest.as_str())
    }

    async fn connect(&self) -> io::Result<Channel> {
        let mut cached = self.channel.lock().await;
        if let Some(channel) = cached.clone() {
            return Ok(channel);
        }
        let address = self.resolved.server_address.parse().ok();
        let dialed = self.session.dial(ServerId(self.resolved.server_id), address.as_ref()).await;
        let channel = dialed.map_err(|error| {
            self.is_interrupted.store(true, Ordering::Relaxed);
            io::Error::other(error)
        })?;
        Ok(cached.insert(channel).clone())
    }

    async fn read(&self, node: &str, digest: &str) -> io::Result<Incoming> {
        let channel = self.connect().await?;
        let request = self.session.request(v1::ReadBlobRequest {
            namespace: self.request.namespace.clone(),
            image: self.request.image.clone(),
            node_name: node.to_owned(),
            digest: digest.to_owned(),
        });
        let opened = BlobsClient::new(channel).read(request).await;
        let chunks = opened.map_err(|status| read_error(&status, &self.is_interrupted))?;
        let state = (chunks.into_inner(), Arc::clone(&self.is_interrupted));
        let bytes = stream::try_unfold(state, |(mut chunks, is_interrupted)| async move {
            let next = tokio::time::timeout(STALL_TIMEOUT, chunks.message()).await?;
            let chunk = next.map_err(|status| read_error(&status, &is_interrupted))?;
            io::Result::Ok(chunk.map(|chunk| (chunk.data, (chunks, is_interrupted))))
        });
        Ok(Box::new(StreamReader::new(bytes.fuse().boxed())))
    }
}

/// Converts the failure of a read, and records whether it is that of a connection.
fn read_error(status: &tonic::Status, is_interrupted: &AtomicBool) -> io::Error {
    if [Code::Unavailable, Code::Unknown, Code::Cancelled, Code::Internal].contains(&status.code())
    {
        is_interrupted.store(true, Ordering::Relaxed);
    }
    io::Error::other(status.message().to_owned())
}

impl Peers for RemoteImage {
    fn open<'a>(&'a self, node: &'a str, digest: &'a str) -> BoxFuture<'a, io::Result<Incoming>> {
        Box::pin(async move {
            let opened =
                tokio::time::timeout(STALL_TIMEOUT, Box::pin(self.read(node, digest))).await;
            opened.unwrap_or_else(|_| Err(io::Error::other("the transfer did not start in time")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reviews_back_off_to_six_per_hour_and_reset_on_a_change() {
        let mut schedule = ReviewSchedule::default();
        let mut reviews = |uids: &[&str], polls: usize| {
            let unused = || uids.iter().map(|uid| (*uid).to_owned()).collect();
            (0..polls).filter(|_| schedule.is_due(unused())).count()
        };
        let hour = 1_800;
        assert_eq!(reviews(&[], hour), 0);
        assert_eq!(reviews(&["b"], 1), 1);
        assert!(reviews(&["b"], hour) < 20);
        assert_eq!(reviews(&["b"], hour), 6);
        assert_eq!(reviews(&["b", "a"], 1), 1);
    }
}
