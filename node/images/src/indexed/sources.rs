//! Reads ranges of blobs from the first source that delivers them intact: this node, a peer, a peer
//! through a server, or the bucket. A source that has failed is tried last for a while.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use boss_base::metric_definitions::node::IMAGE_CONTENT_BYTES;
use boss_chunks::BLOB_BYTES_MAX;
use boss_client::tunnel::{Frames, write_message};
use boss_proto::{
    ids::ServerId,
    storage_snapshots::MESSAGE_BYTES_MAX,
    v1::{self, storage_blobs_client::StorageBlobsClient},
};
use bytes::Bytes;
use tokio::{net::TcpStream, time::timeout};
use tonic::transport::Channel;

use super::{Cluster, failure, lock, remote::ResolvedIndex};
use crate::{Error, Images};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a source has for one read. One that has failed recently gets [`PENALTY`] instead,
/// since it is asked only if no other is left.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const PENALTY: Duration = Duration::from_secs(20);
/// Shorter than the time after which the peer closes a connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Source {
    Local,
    Peer(String),
    Relay(String),
    Bucket,
}

/// The connections to the sources of all images.
#[derive(Default)]
pub(super) struct Sources {
    /// Until when each source is tried last.
    penalties: Mutex<HashMap<Source, Duration>>,
    /// Connections to peers, each with its address and the time of its last use.
    idle: Mutex<Vec<(String, Duration, TcpStream)>>,
    /// A dedicated connection to a server, so that blobs delay neither heartbeats nor watches.
    channel: tokio::sync::Mutex<Option<(u64, Channel)>>,
}

impl Sources {
    pub(super) fn close_idle(&self, now: Duration) {
        lock(&self.idle).retain(|(_, used, _)| *used + IDLE_TIMEOUT > now);
    }

    async fn read_peer(
        &self,
        grant: &v1::PeerGrant,
        ranges: v1::BlobRanges,
        now: Duration,
    ) -> io::Result<Bytes> {
        self.close_idle(now);
        let idle =
            lock(&self.idle).extract_if(.., |(address, ..)| *address == grant.address).next();
        let mut connection = match idle {
            Some((.., connection)) => connection,
            None => {
                let address: std::net::SocketAddr =
                    grant.address.parse().map_err(io::Error::other)?;
                let connection = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
                connection.set_nodelay(true)?;
                connection
            }
        };
        let request = v1::PeerReadRequest { grant: Some(grant.clone()), ranges: Some(ranges) };
        write_message(&mut connection, &request).await?;
        let response: v1::StorageAnswer =
            Frames::new(&mut connection, MESSAGE_BYTES_MAX).next().await?;
        lock(&self.idle).push((grant.address.clone(), now, connection));
        Ok(response.data)
    }
}

impl Cluster {
    async fn read_relayed(
        &self,
        index: &ResolvedIndex,
        node: &str,
        ranges: v1::BlobRanges,
    ) -> Result<Bytes, Error> {
        let session = self.deps.client.session();
        let v1::ResolvedImageIndex { server_id, server_address, .. } = &index.resolved;
        let mut cached = self.sources.channel.lock().await;
        let channel = match cached.take().filter(|(id, _)| id == server_id) {
            Some((_, channel)) => channel,
            None => {
                let address = server_address.parse().ok();
                session.dial(ServerId(*server_id), address.as_ref()).await.map_err(failure)?
            }
        };
        *cached = Some((*server_id, channel.clone()));
        drop(cached);
        let request = session.request(v1::ReadRangesRequest {
            image: Some(index.image.clone()),
            node_name: node.to_owned(),
            ranges: Some(ranges),
            access_token: index.resolved.access_token.clone(),
        });
        let failed = |status: tonic::Status| failure(status.message());
        let opened = StorageBlobsClient::new(channel).read_ranges(request).await;
        let mut chunks = opened.map_err(failed)?.into_inner();
        let mut data = Vec::new();
        while data.len() <= BLOB_BYTES_MAX
            && let Some(chunk) = chunks.message().await.map_err(failed)?
        {
            data.extend_from_slice(&chunk.data);
        }
        Ok(data.into())
    }
}

impl Images {
    /// Asks each source once, until `verify` accepts its response.
    pub(super) async fn read_ranges<T: Send + 'static>(
        &self,
        index: &ResolvedIndex,
        ranges: Vec<v1::BlobRange>,
        verify: impl Fn(&[u8]) -> Option<T> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let cluster = self.cluster()?;
        let (ranges, verify) = (v1::BlobRanges { ranges }, Arc::new(verify));
        let peers = &index.resolved.peers;
        let is_local = cluster.directory(&index.image).is_ok_and(|dir| dir.exists());
        let mut sources = Vec::from_iter(is_local.then_some(Source::Local));
        let direct = peers.iter().filter(|peer| !peer.address.is_empty());
        sources.extend(direct.map(|peer| Source::Peer(peer.address.clone())));
        sources.extend(peers.iter().map(|peer| Source::Relay(peer.node_name.clone())));
        sources.extend(index.spec.in_bucket.then_some(Source::Bucket));
        let penalties = &cluster.sources.penalties;
        lock(penalties).retain(|_, until| *until > self.monotonic());
        sources.sort_by_cached_key(|source| lock(penalties).contains_key(source));
        let mut problem = failure("no node that stores its content responds");
        let mut limit = READ_TIMEOUT;
        for source in sources {
            // The first of the sources that have failed may only be slow.
            let is_penalized = lock(penalties).contains_key(&source);
            limit = if is_penalized && limit == READ_TIMEOUT { PENALTY } else { READ_TIMEOUT };
            let read = Box::pin(self.read_from(index, &source, ranges.clone()));
            problem = match timeout(limit, read).await {
                Ok(Ok(data)) => {
                    let verify = Arc::clone(&verify);
                    match self.run_pooled(move |_| verify(&data)).await? {
                        Some(verified) => return Ok(verified),
                        None => failure("its stored content is corrupt"),
                    }
                }
                Ok(Err(error)) => error,
                Err(_) => failure("the read timed out"),
            };
            if !is_penalized {
                tracing::info!(image = index.image.name, ?source, %problem, "cannot read image content from a source");
            }
            if let (Source::Relay(_) | Source::Bucket, Ok(mut channel)) =
                (&source, cluster.sources.channel.try_lock())
            {
                *channel = None;
            }
            lock(penalties).insert(source, self.monotonic() + PENALTY);
        }
        Err(problem)
    }

    async fn read_from(
        &self,
        index: &ResolvedIndex,
        source: &Source,
        ranges: v1::BlobRanges,
    ) -> Result<Bytes, Error> {
        let cluster = self.cluster()?;
        let (label, data) = match source {
            Source::Local => {
                let image = index.image.clone();
                let data = self.run_pooled(move |cluster| cluster.read(&image, &ranges)).await?;
                ("local", Bytes::from(data.map_err(failure)?))
            }
            Source::Peer(address) => {
                let grant = index.resolved.peers.iter().find(|peer| peer.address == *address);
                let grant = grant.ok_or(Error::ShuttingDown)?;
                let data = cluster.sources.read_peer(grant, ranges, self.monotonic()).await;
                ("peer", data.map_err(failure)?)
            }
            Source::Relay(node) => ("relay", cluster.read_relayed(index, node, ranges).await?),
            Source::Bucket => ("bucket", cluster.read_relayed(index, "", ranges).await?),
        };
        metrics::counter!(IMAGE_CONTENT_BYTES, "source" => label).increment(data.len() as u64);
        Ok(data)
    }
}
