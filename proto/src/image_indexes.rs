//! ImageIndex conventions shared by servers and agents. Pure: no I/O.

use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::{intent::words, v1::IndexedImage};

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
    format!("{hash:x}")[..48].to_owned()
}
