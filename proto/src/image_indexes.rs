//! ImageIndex conventions shared by servers and agents. Pure: no I/O.

use std::{collections::HashSet, time::Duration};

use sha2::{Digest, Sha256};

use crate::{
    image::Reference,
    intent::{PodPhase, words},
    pod_restart, snapshots,
    v1::{ImageIndexSpec, IndexedImage, Pod, PodSnapshot},
};

/// How long the lease for indexing an image lasts unless it is renewed.
pub const LEASE_DURATION: Duration = Duration::from_secs(15);
/// The scope of the images that any pod may use.
pub const PUBLIC_SCOPE: &str = "public";
/// The limit for the ranges in one read.
pub const RANGES_MAX: usize = 2_048;
/// The limit for an encrypted prefetch list.
pub const PREFETCH_LIST_BYTES_MAX: usize = 513 * 1024;
/// The reason in an agent's response if another node may be able to index the image.
pub const UNSUITABLE_NODE: &str = "UnsuitableNode";
/// The reason in an agent's response if it is indexing the image for another request.
pub const BEING_INDEXED: &str = "BeingIndexed";
/// The default of `images.peer_port`.
pub const PEER_PORT: u16 = 7403;

words! {
    /// Where the original of an indexed image is.
    Origin, "origin of an image" {
        /// In a registry.
        Registry = "Registry",
        /// On the nodes to which it was imported.
        Import = "Import",
        /// On the nodes of a PodSnapshot, such as a built image.
        PodSnapshot = "PodSnapshot",
        /// In a StorageSnapshot, which is its own index.
        StorageSnapshot = "StorageSnapshot",
    }
}

impl Origin {
    /// Returns the origin of an image; `None` if it is unknown.
    #[must_use]
    pub fn of(image: &IndexedImage) -> Option<Self> {
        image.origin.parse().ok()
    }
}

/// The name of an image's ImageIndex. It depends on the repository too, so that a manifest which was
/// copied to another repository gives no access to the content.
#[must_use]
pub fn name(image: &IndexedImage) -> String {
    let IndexedImage { origin, name, id, namespace, private } = image;
    let hash = Sha256::digest(format!("{origin}\n{name}\n{id}\n{namespace}\n{private}"));
    base16ct::lower::encode_string(&hash[..24])
}

/// Whether an index would be lost with its node, if only the nodes for which `stays` holds remain.
/// Imported and built images do not count, because they can be indexed again without a registry.
pub fn lacks_copy(spec: &ImageIndexSpec, stays: impl Fn(&str) -> bool) -> bool {
    let is_pulled = spec.image.as_ref().and_then(Origin::of) == Some(Origin::Registry);
    is_pulled
        && !spec.in_bucket
        && !spec.nodes.is_empty()
        && !spec.nodes.iter().any(|node| stays(node))
}

/// The images that pods have started on. Such a pod may read its image at any time, also after its
/// registry login has expired.
#[derive(Debug, Default)]
pub struct ImagesInUse<'a> {
    digests: HashSet<&'a str>,
    /// The references of image volumes, whose digests are in no status.
    volumes: HashSet<&'a str>,
    /// The layers below snapshots.
    layers: HashSet<&'a str>,
}

impl<'a> FromIterator<&'a Pod> for ImagesInUse<'a> {
    fn from_iter<I: IntoIterator<Item = &'a Pod>>(pods: I) -> Self {
        let mut used = Self::default();
        for pod in pods {
            // Any other pod that has exited can be started again.
            if PodPhase::of(pod).is_terminal() && pod_restart::workload(pod).is_some() {
                continue;
            }
            // A pod that has left its node names its images in the progress of its hibernation.
            let progress = pod.status.iter().flat_map(|status| &status.hibernation);
            let saved = progress.flat_map(|progress| &progress.images).map(String::as_str);
            let digests = image_ids(pod).chain(saved).filter_map(|image| image.rsplit('@').next());
            used.digests.extend(digests);
            let volumes = pod.spec.iter().flat_map(|spec| &spec.volumes);
            let images = volumes.filter_map(|volume| volume.image.as_ref());
            used.volumes.extend(images.map(|image| image.reference.as_str()));
        }
        used
    }
}

impl<'a> ImagesInUse<'a> {
    /// Adds the base images of the snapshots that a pod names. Its node may have loaded those lazily,
    /// unless it stores a replica, which is unpacked.
    pub fn add_bases(&mut self, pod: &Pod, find: impl Fn(&str) -> Option<&'a PodSnapshot>) {
        let Some(spec) = pod.spec.as_ref().filter(|spec| !spec.node_name.is_empty()) else {
            return;
        };
        let statuses = snapshots::used_by(spec).filter_map(|name| find(name)?.status.as_ref());
        let elsewhere = statuses.filter(|status| !status.nodes.contains(&spec.node_name));
        for content in elsewhere.flat_map(|status| &status.content) {
            self.digests.extend(content.private_base.split_once('@').map(|(_, digest)| digest));
            self.layers.extend(content.layers.iter().map(|layer| layer.digest.as_str()));
        }
    }

    /// Whether a pod may read the image of this index.
    #[must_use]
    pub fn contains(&self, spec: &ImageIndexSpec) -> bool {
        let is_base = spec.layers.last().is_some_and(|top| self.layers.contains(&*top.digest));
        spec.image.as_ref().is_some_and(|image| {
            is_base
                || self.digests.contains(image.id.as_str())
                || self.volumes.iter().any(|volume| is_same_repository(volume, &image.name))
        })
    }
}

/// Returns the images that the containers of a pod have got, by their digests.
pub fn image_ids(pod: &Pod) -> impl Iterator<Item = &str> {
    let statuses = pod.status.iter();
    statuses
        .flat_map(|status| status.container_statuses.iter().chain(&status.init_container_statuses))
        .map(|container| container.image_id.as_str())
        .filter(|id| !id.is_empty())
}

/// Whether two image references are valid, and differ at most in their tags and digests.
#[must_use]
pub fn is_same_repository(one: &str, other: &str) -> bool {
    let (Ok(one), Ok(other)) = (one.parse::<Reference>(), other.parse::<Reference>()) else {
        return false;
    };
    (one.registry(), one.repository()) == (other.registry(), other.repository())
}
