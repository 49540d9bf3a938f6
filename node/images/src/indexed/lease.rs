//! The lease that lets one node of the cluster index an image.

use std::sync::Arc;

use boss_proto::{
    image_indexes::{self, LEASE_DURATION},
    v1::{self, image_index_request::Action},
};
use bytes::Bytes;
use tokio::sync::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::request;
use crate::{Error, Images, digest};

/// A lease, which is renewed until this is dropped.
pub(crate) struct Lease {
    pub(super) image: v1::IndexedImage,
    pub(super) scope: String,
    pub(super) secret: Bytes,
    _renewal: DropGuard,
}

impl Images {
    /// The lock that is held while the blobs of an ImageIndex are written or removed.
    pub(super) fn index_lock(&self, name: &str) -> Arc<Mutex<()>> {
        self.transfer_lock(&digest::compute(format!("index {name}").as_bytes()))
    }

    /// Takes the lease, unless another task or node has it, or the index is no longer `layers`.
    pub(super) async fn acquire_lease(
        &self,
        image: &v1::IndexedImage,
        layers: Vec<v1::IndexedLayer>,
    ) -> Result<Option<Lease>, Error> {
        let Ok(guard) = self.index_lock(&image_indexes::name(image)).try_lock_owned() else {
            return Ok(None);
        };
        let acquire = v1::ImageIndexRequest { layers, ..request(Action::Acquire, image) };
        let resolved = self.call_index(acquire.clone()).await?;
        if !resolved.is_indexer {
            return Ok(None);
        }
        let ended = CancellationToken::new();
        let lease = Lease {
            image: image.clone(),
            scope: resolved.spec.unwrap_or_default().scope,
            secret: resolved.key.unwrap_or_default().secret,
            _renewal: ended.clone().drop_guard(),
        };
        let (store, release) = (self.clone(), request(Action::Release, image));
        self.spawn("image-index-lease", async move {
            // If these calls keep failing, the lease expires, and the result is refused.
            while tokio::time::timeout(LEASE_DURATION / 4, ended.cancelled()).await.is_err() {
                let _ = store.call_index(acquire.clone()).await;
            }
            let _ = store.call_index(release).await;
            drop(guard);
        });
        Ok(Some(lease))
    }
}
