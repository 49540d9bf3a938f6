//! Indexes images once for the cluster, serves their content to other nodes, and fetches it from
//! them. Decision 0191 has the design.

mod first_use;
mod indexing;
mod lease;
mod listener;
mod lookups;
mod original;
mod packs;
mod remote;
mod sources;
mod volumes;

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use boss_chunks::BlobId;
use boss_client::{Client, Error as ClientError};
use boss_node_host::volumes::{Volumes, snapshots::SnapshotStore};
use boss_proto::{
    image_indexes::Origin,
    v1::{self, image_index_request::Action},
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::original::{Copies, Originals};
pub(super) use self::{first_use::FirstUse, remote::Remote};
use super::{Digest, Error, Images, lazy::lock, pinned::SERVER_TIMEOUT};

/// An image whose content can be loaded on demand. It is stored in the image's record.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(super) enum Subject {
    /// An image in a registry. The name has the digest of its manifest.
    Pulled {
        name: String,
        is_private: bool,
    },
    Imported {
        name: String,
        digest: Digest,
    },
    /// A PodSnapshot without memory, such as a built image.
    Built {
        namespace: String,
        name: String,
        uid: String,
    },
    /// The StorageSnapshot of a claim.
    Volume {
        namespace: String,
        name: String,
        uid: String,
    },
}

/// A layer of an indexed image.
#[derive(Debug, Clone)]
pub(super) struct IndexedLayer {
    /// The digest of its archive.
    pub(super) name: Digest,
    /// The name of its index.
    pub(super) id: BlobId,
    pub(super) size_bytes: u64,
}

/// What the store needs to share images with the cluster.
pub struct ClusterDeps {
    /// A client with the node's identity.
    pub client: Client,
    /// Holds the node's storage snapshots.
    pub volumes: Volumes,
    /// The address at which other nodes reach this one.
    pub address: watch::Receiver<Option<IpAddr>>,
    /// Fetches what has no index.
    pub originals: Box<dyn Originals>,
}

/// The state of a store that is part of a cluster.
pub(super) struct Cluster {
    deps: ClusterDeps,
    /// The blobs of the images that this node has indexed, in one directory for each ImageIndex.
    packs: SnapshotStore,
    catalogs: Mutex<indexing::Catalogs>,
    listener: listener::Listener,
    sources: sources::Sources,
    remotes: Mutex<remote::Remotes>,
    /// The local images for which indexing has been considered since the agent started.
    considered: Mutex<HashSet<Subject>>,
}

impl Subject {
    /// The directory in a manifest that has the files of the layer.
    pub(super) fn root(&self) -> &'static str {
        if matches!(self, Self::Volume { .. }) { "data" } else { "layer/fs" }
    }

    fn to_proto(&self) -> v1::IndexedImage {
        let (origin, name, id, namespace) = match self {
            Self::Pulled { name, .. } => {
                (Origin::Registry, name, name.rsplit('@').next().unwrap_or_default(), "")
            }
            Self::Imported { name, digest } => (Origin::Import, name, digest.as_str(), ""),
            Self::Built { namespace, name, uid } => {
                (Origin::PodSnapshot, name, &**uid, &**namespace)
            }
            Self::Volume { namespace, name, uid } => {
                (Origin::StorageSnapshot, name, &**uid, &**namespace)
            }
        };
        v1::IndexedImage {
            origin: origin.to_string(),
            name: name.clone(),
            id: id.to_owned(),
            namespace: namespace.to_owned(),
            private: matches!(self, Self::Pulled { is_private: true, .. }),
        }
    }
}

impl Images {
    /// Lets the store index images for other nodes, and load theirs.
    pub fn join_cluster(&self, deps: ClusterDeps) {
        let dir = self.settings().dir.join("packs");
        self.0.cluster.get_or_init(|| {
            Arc::new(Cluster {
                deps,
                packs: SnapshotStore::new(dir.clone(), dir, self.ledger().clone()),
                catalogs: Mutex::new(HashMap::new()),
                listener: listener::Listener::default(),
                sources: sources::Sources::default(),
                remotes: Mutex::default(),
                considered: Mutex::default(),
            })
        });
        self.start_pack_reviews();
        self.spawn("image-originals", self.clone().keep_originals());
    }

    fn cluster(&self) -> Result<&Arc<Cluster>, Error> {
        self.0.cluster.get().ok_or(Error::NoServer)
    }

    async fn call_index(
        &self,
        request: v1::ImageIndexRequest,
    ) -> Result<v1::ResolvedImageIndex, Error> {
        // A pod's start waits for a lookup. Everything else should outlast an election.
        let timeout = SERVER_TIMEOUT * if request.action() == Action::Lookup { 1 } else { 6 };
        let call = Box::pin(self.cluster()?.deps.client.image_index(request));
        match tokio::time::timeout(timeout, call).await {
            Err(_) | Ok(Err(ClientError::Unavailable(_) | ClientError::Timeout(_))) => {
                Err(Error::NoServer)
            }
            Ok(Err(ClientError::Overloaded(_))) => Err(Error::NoServer),
            Ok(response) => response.map_err(failure),
        }
    }

    /// Runs short blocking work on the shared pool.
    async fn run_pooled<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Cluster) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let cluster = self.cluster()?.clone();
        let result = self.settings().tasks.run_blocking("image-content", move || work(&cluster));
        result.await.map_err(|_| Error::ShuttingDown)
    }

    fn monotonic(&self) -> Duration {
        self.settings().clock.monotonic()
    }
}

fn request(action: Action, image: &v1::IndexedImage) -> v1::ImageIndexRequest {
    v1::ImageIndexRequest {
        action: action.into(),
        image: Some(image.clone()),
        ..Default::default()
    }
}

fn failure(problem: impl ToString) -> Error {
    Error::Snapshot(problem.to_string())
}
