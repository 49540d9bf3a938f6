//! Provides the verified layers that an index is made from: those on this node, or temporary ones
//! from the registry or from the nodes that keep an imported image or a snapshot.

use std::{io::Read, path::PathBuf, sync::Arc, time::Duration};

use boss_proto::{
    image_indexes::Origin,
    snapshots,
    v1::{self, image_index_request::Action},
};
use futures_util::future::{BoxFuture, join};
use tokio::sync::mpsc;
use tokio_util::io::SyncIoBridge;

use super::{Subject, failure, request};
use crate::{
    Credentials, Digest, Error, Images, Peers, Reference,
    documents::Descriptor,
    index::{Access, Record},
    layers::Staged,
    progress::Layer,
    pull::resolve,
    registry::{CHUNKS_MAX, ChunkReader, Repository},
    snapshots::snapshot_digest,
    uses::UseGuard,
};

/// How often a node checks that the images of its pods still have their originals.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A snapshot or an imported image, and the transport to the nodes that have it.
pub type Copies = (v1::ResolvedImage, Box<dyn Peers + Send>);

/// The agent's access to the originals of images.
pub trait Originals: Send + Sync {
    /// Reads the pull secrets of a pod.
    fn credentials<'a>(
        &'a self,
        namespace: &'a str,
        pod: &'a str,
    ) -> BoxFuture<'a, Vec<Credentials>>;

    /// Lists the snapshots that a pod uses, as image names.
    fn snapshots<'a>(&'a self, namespace: &'a str, pod: &'a str) -> BoxFuture<'a, Vec<String>>;

    /// Finds the nodes that have a snapshot or an imported image.
    fn copies<'a>(
        &'a self,
        namespace: &'a str,
        image: &'a str,
    ) -> BoxFuture<'a, Result<Copies, Error>>;
}

/// The layers of an image.
pub(super) struct Original {
    /// Their digests, lowest first.
    pub(super) layers: Vec<Digest>,
    location: Location,
}

enum Location {
    /// In the store, under these names.
    Local {
        names: Vec<Digest>,
        _used: UseGuard,
    },
    Registry(Arc<Repository>, Vec<Descriptor>),
    Nodes(Vec<String>, Box<dyn Peers + Send>),
}

impl Original {
    pub(super) fn local(store: &Images, layers: Vec<Digest>) -> Self {
        let _used = store.uses().acquire(layers.iter().cloned());
        Self { location: Location::Local { names: layers.clone(), _used }, layers }
    }

    /// Estimates the disk space that indexing needs.
    pub(super) fn needed_bytes(&self, store: &Images) -> u64 {
        match &self.location {
            Location::Local { names, .. } => {
                names.iter().filter_map(|name| store.layers().size_bytes(name)).sum()
            }
            Location::Registry(_, packed) => {
                packed.iter().map(|layer| layer.size).fold(0, u64::saturating_add).saturating_mul(4)
            }
            Location::Nodes(..) => 0,
        }
    }

    /// Returns the directory of a layer. A temporary one is removed when the second value is dropped.
    pub(super) async fn open(
        &self,
        store: &Images,
        position: usize,
    ) -> Result<(PathBuf, Option<Staged>), Error> {
        let digest = &self.layers[position];
        let staged = match &self.location {
            Location::Local { names, .. } => {
                return Ok((store.layers().layer_dir(&names[position]), None));
            }
            Location::Registry(repository, packed) => {
                let (packed, counts) = (&packed[position], Layer::default());
                let (chunks, received) = mpsc::channel(CHUNKS_MAX);
                let staging = stage(store, digest, ChunkReader::new(received, packed.size));
                let (downloaded, staged) =
                    join(repository.download(packed, &counts, chunks), staging).await;
                downloaded.and(staged)?
            }
            Location::Nodes(nodes, peers) => {
                let mut result = Err(failure("no other node has the image"));
                for node in nodes {
                    if result.is_err()
                        && let Ok(source) = peers.open(node, digest.as_str()).await
                    {
                        result = stage(store, digest, SyncIoBridge::new(source)).await;
                    }
                }
                result?
            }
        };
        Ok((staged.dir().to_owned(), Some(staged)))
    }
}

async fn stage(
    store: &Images,
    digest: &Digest,
    source: impl Read + Send + 'static,
) -> Result<Staged, Error> {
    let (own, digest) = (store.clone(), digest.clone());
    store.run_blocking("image-unpack", move || own.layers().stage_layer(&digest, source)).await
}

impl Images {
    /// Unpacks the lazily loaded images that pods use and that may have no other copy: imported ones,
    /// which nothing replicates, and snapshots that were deleted, after which the servers no longer
    /// know their private base.
    pub(super) async fn keep_originals(self) {
        loop {
            let lazy: Vec<(Digest, Option<String>)> = (self.index().all())
                .filter(|record| {
                    self.uses().is_in_use(&record.digest) && self.needs_original(record)
                })
                .map(|record| {
                    (record.digest.clone(), record.snapshot.as_ref().map(|it| it.uid.clone()))
                })
                .collect();
            // A pod that ends sooner is not worth the copy.
            tokio::time::sleep(CHECK_INTERVAL).await;
            for (digest, snapshot_uid) in lazy {
                if self.uses().is_in_use(&digest)
                    && self.may_lack_original(snapshot_uid).await
                    && let Some(image) = self.hold(&digest)
                    && let Err(error) = self.unpack_replica(&image).await
                {
                    tracing::warn!(%digest, %error, "cannot copy an image that a pod uses");
                }
            }
        }
    }

    fn needs_original(&self, record: &Record) -> bool {
        let is_lazy = |name: &Digest| {
            self.layers().lazy.get(name).is_some() && !self.layers().is_unpacked(name)
        };
        match (&record.lazy, &record.snapshot) {
            (Some(subject), _) => {
                matches!(subject, Subject::Imported { .. } | Subject::Built { .. })
            }
            (None, Some(snapshot)) => {
                !snapshot.content.private_base.is_empty() && record.layers.iter().any(is_lazy)
            }
            (None, None) => false,
        }
    }

    async fn may_lack_original(&self, snapshot_uid: Option<String>) -> bool {
        let Some(uid) = snapshot_uid else { return true };
        let Ok(cluster) = self.cluster() else { return false };
        let review = cluster.deps.client.review_snapshots(vec![uid]).await;
        review.is_ok_and(|review| !review.deleted.is_empty())
    }

    /// Returns an image of which this node has all layers.
    pub(super) async fn local_original(&self, image: &v1::IndexedImage) -> Result<Original, Error> {
        let not_found = || Error::NotFound(image.name.clone());
        let origin = Origin::of(image);
        let digest = match origin {
            Some(Origin::PodSnapshot) => snapshot_digest(&image.id),
            _ => image.id.parse().map_err(|_| not_found())?,
        };
        let _guard = self.hold(&digest);
        let record = self.index().get(&digest).filter(|record| record.lazy.is_none()).cloned();
        let mut record = record.ok_or_else(not_found)?;
        if origin == Some(Origin::Registry) {
            // An import can give any digest to any content.
            record.is_collectable().then_some(()).ok_or_else(not_found)?;
            record.layers.retain(|layer| self.layers().is_from_archive(layer));
            return Ok(Original::local(self, record.layers));
        }
        // An image may have been built on a base that this node has loaded lazily.
        self.unpack_lazy_layers(&record.layers).await?;
        let store = self.clone();
        let locate = move || {
            let mut blobs = Vec::new();
            store.image_content(&record, &mut blobs)?;
            let layers = blobs.iter().map(|blob| blob.archive.digest.clone()).collect();
            let names = blobs.iter().map(|blob| blob.name.clone()).collect();
            Ok(Original { layers, ..Original::local(&store, names) })
        };
        self.run_blocking("image-describe", locate).await
    }

    /// Resolves a name in its registry.
    pub(super) async fn registry_original(
        &self,
        name: &Reference,
        credentials: &[Credentials],
    ) -> Result<(Subject, Original), Error> {
        let credentials = [credentials, &[self.options().registries.read_credentials()?]].concat();
        let open = |repository: Arc<Repository>| async move {
            let target = repository.digest().await?;
            let resolved = resolve(&repository, name, target.clone()).await?;
            let packed = resolved.manifest.layers;
            let layers =
                resolved.configuration.diff_ids(&format!("the image {name}"), packed.len())?;
            let subject = Subject::Pulled {
                name: name.at(resolved.digest).to_string(),
                is_private: self.granted_access(&repository, &target).await != Access::Public,
            };
            let location = Location::Registry(repository, packed);
            Ok((subject, Original { layers: layers.to_vec(), location }))
        };
        self.try_registries(name, &credentials, open).await
    }

    /// Finds the original of an image that a pod of this node has loaded lazily.
    pub(super) async fn remote_original(
        &self,
        image: &v1::IndexedImage,
        pod_namespace: &str,
        credentials: Vec<Credentials>,
    ) -> Result<Original, Error> {
        let originals = &self.cluster()?.deps.originals;
        let name = match Origin::of(image) {
            Some(Origin::Registry) => return self.users_original(image, credentials).await,
            Some(Origin::Import) => image.name.clone(),
            Some(Origin::PodSnapshot) => snapshots::image(&image.name),
            Some(Origin::StorageSnapshot) | None => return Err(failure("there is no other copy")),
        };
        let (resolved, peers) = originals.copies(pod_namespace, &name).await?;
        let content = resolved.content.unwrap_or_default();
        if image.id != content.digest && image.id != resolved.snapshot_uid {
            return Err(failure("another image has its name now"));
        }
        let layers = content.layers.iter().flat_map(|layer| layer.digest.parse()).collect();
        Ok(Original { layers, location: Location::Nodes(resolved.nodes, peers) })
    }

    /// Finds the snapshots on top of an image that pods of this node use. Their replicas have all its layers.
    pub(super) async fn snapshot_originals(&self, subject: &Subject) -> Vec<Original> {
        // The ImageIndex lists them too, but it is deleted with its last node.
        let record = self.index().all().find(|it| it.lazy.as_ref() == Some(subject)).cloned();
        let archives = record.iter().flat_map(|it| &it.layers).map(|it| self.layers().archive(it));
        let layers: Option<Vec<Digest>> = archives.map(|archive| Some(archive?.digest)).collect();
        let (image, layers, mut found) =
            (&subject.to_proto(), layers.unwrap_or_default(), Vec::new());
        let Ok(cluster) = self.cluster() else { return found };
        let originals = &cluster.deps.originals;
        let users = self.call_index(request(Action::ListUsers, image)).await.unwrap_or_default();
        for (namespace, pod) in users.users.iter().filter_map(|user| user.split_once('/')) {
            for name in originals.snapshots(namespace, pod).await {
                let Ok((resolved, peers)) = originals.copies(namespace, &name).await else {
                    continue;
                };
                let stored = resolved.content.unwrap_or_default().layers;
                let is_stored =
                    |layer: &Digest| stored.iter().any(|it| it.digest == layer.as_str());
                if !layers.is_empty() && layers.iter().all(is_stored) {
                    let layers = layers.clone();
                    found.push(Original {
                        layers,
                        location: Location::Nodes(resolved.nodes, peers),
                    });
                }
            }
        }
        found
    }

    /// Resolves an image in its registry, also with the pull secrets of the pods that run it here.
    async fn users_original(
        &self,
        image: &v1::IndexedImage,
        mut credentials: Vec<Credentials>,
    ) -> Result<Original, Error> {
        let v1::ResolvedImageIndex { users, pod_namespace, pod_name, .. } =
            self.call_index(request(Action::ListUsers, image)).await?;
        let users = users.iter().filter_map(|user| user.split_once('/'));
        // A server of release 0.5.0 names one pod instead.
        let named = (!pod_name.is_empty()).then_some((&*pod_namespace, &*pod_name));
        for (namespace, pod) in users.chain(named) {
            credentials.extend(self.cluster()?.deps.originals.credentials(namespace, pod).await);
        }
        Ok(self.registry_original(&image.name.parse()?, &credentials).await?.1)
    }
}
