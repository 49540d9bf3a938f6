//! Decides how a node gets an image: from its index, or whole. With `images.index_min_mib`, the
//! first node that gets it whole indexes it in the background, and the others wait for that instead
//! of asking the registry.

use std::{sync::Arc, time::Duration};

use boss_proto::{snapshots, v1};

use super::{Subject, lease::Lease, lock, original::Original};
use crate::{
    Digest, Error, ImageGuard, Images, Reference, check_architecture,
    index::{Access, Record, Snapshot},
    resolved_names,
    snapshots::snapshot_digest,
};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// After this time, a node stops waiting for another one, and pulls the image itself.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// Lets the pod that has caused the indexing start first.
const INDEXING_DELAY: Duration = Duration::from_secs(1);

/// How the node gets an image.
pub(crate) enum FirstUse {
    Loaded(Box<ImageGuard>),
    /// It must fetch the layers, and index them if it has the lease.
    Whole(Option<Box<Lease>>),
}

impl Images {
    /// Records the image without its content, if it has an index. The caller has checked the access.
    pub(crate) async fn load_from_index(
        &self,
        subject: &Subject,
        record: &Record,
        should_index: bool,
    ) -> FirstUse {
        if self.cluster().is_err() || !self.can_load_lazily() {
            return FirstUse::Whole(None);
        }
        let _guard = self.transfer_lock(&record.digest).lock_owned().await;
        let result = self.load_or_acquire(subject, record, should_index).await;
        result.unwrap_or_else(|error| {
            tracing::info!(?subject, %error, "cannot look up the image's index; fetching its layers");
            FirstUse::Whole(None)
        })
    }

    async fn load_or_acquire(
        &self,
        subject: &Subject,
        record: &Record,
        should_index: bool,
    ) -> Result<FirstUse, Error> {
        let remote = self.remote(subject);
        let deadline = self.monotonic() + WAIT_MAX;
        while self.monotonic() < deadline {
            let index = remote.refresh().await?;
            let digests = index.spec.layers.iter().map(|layer| layer.digest.as_str());
            if index.has_source() && digests.eq(record.layers.iter().map(Digest::as_str)) {
                let size_bytes = remote.layers().await?.iter().map(|layer| layer.size_bytes).sum();
                let record = Record { size_bytes, ..record.clone() };
                match self.put_lazy(record, Arc::clone(&remote)).await {
                    Ok(guard) => return Ok(FirstUse::Loaded(Box::new(guard))),
                    Err(error) => tracing::warn!(?subject, %error, "cannot load the image lazily"),
                }
            }
            if index.resolved.is_indexer || !should_index {
                break;
            }
            if index.spec.indexer.is_empty()
                && let Some(lease) =
                    self.acquire_lease(&index.image, index.spec.layers.clone()).await?
            {
                return Ok(FirstUse::Whole(Some(Box::new(lease))));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(FirstUse::Whole(None))
    }

    /// Whether the image was loaded lazily, and the servers know no source of its content any more.
    pub(crate) async fn has_lost_source(&self, record: &Record) -> bool {
        let Some(subject) = &record.lazy else { return false };
        self.remote(subject).refresh().await.is_ok_and(|index| !index.has_source())
    }

    /// Loads a snapshot or an imported image of other nodes from its index, if it has one.
    pub async fn load_resolved(
        &self,
        request: &v1::ResolveImageRequest,
        resolved: &v1::ResolvedImage,
    ) -> Option<ImageGuard> {
        let (subject, content) = subject_of(request, resolved)?;
        check_architecture(content).ok()?;
        let mut record = match &subject {
            Subject::Imported { name, digest } => Record {
                names: resolved_names(&name.parse().ok()?, digest).into(),
                ..self.new_record(digest.clone(), content, &[]).ok()?
            },
            _ => {
                let uid = resolved.snapshot_uid.clone();
                let record = self.new_record(snapshot_digest(&uid), content, &[]).ok()?;
                let snapshot = Snapshot { uid, content: content.clone(), is_orphan: false };
                Record { snapshot: Some(snapshot), ..record }
            }
        };
        if self.index().get(&record.digest).is_some() {
            return None;
        }
        record.layers = content.layers.iter().flat_map(|layer| layer.digest.parse()).collect();
        match self.load_from_index(&subject, &record, false).await {
            FirstUse::Loaded(guard) => Some(*guard),
            FirstUse::Whole(_) => None,
        }
    }

    /// Has a snapshot or an imported image indexed, now that a pod uses it.
    pub fn index_resolved(
        &self,
        request: &v1::ResolveImageRequest,
        resolved: &v1::ResolvedImage,
        digest: &Digest,
    ) {
        if let Some((subject, _)) = subject_of(request, resolved) {
            self.index_once(digest, |_| subject);
        }
    }

    /// Has an image indexed that was imported or pulled before a pod used it.
    pub(crate) fn index_present(&self, name: &Reference, digest: &Digest) {
        self.index_once(digest, |record| match record.is_imported() {
            true => Subject::Imported { name: name.to_string(), digest: digest.clone() },
            false => Subject::Pulled {
                name: name.at(digest.clone()).to_string(),
                is_private: record.access != Access::Public,
            },
        });
    }

    /// Indexes the layers that a pull has fetched.
    pub(crate) fn index_pulled(&self, lease: Lease, layers: Vec<Digest>) {
        let original = Original::local(self, layers);
        self.index_later(move |store| async move { store.index_if_room(&lease, original).await });
    }

    fn index_once(&self, digest: &Digest, subject: impl FnOnce(&Record) -> Subject) {
        let is_worthwhile = |record: &&Record| {
            record.lazy.is_none()
                && self.options().index_bytes_min.is_some_and(|min| record.size_bytes >= min)
        };
        let subject = self.index().get(digest).filter(is_worthwhile).map(subject);
        let (Ok(cluster), Some(subject)) = (self.cluster(), subject) else { return };
        if !self.can_load_lazily() || !lock(&cluster.considered).insert(subject.clone()) {
            return;
        }
        self.index_later(move |store| async move {
            let index = store.remote(&subject).refresh().await?;
            if !index.has_source()
                && let Some(lease) =
                    store.acquire_lease(&index.image, index.spec.layers.clone()).await?
            {
                store.index_if_room(&lease, store.local_original(&index.image).await?).await?;
            }
            Ok(())
        });
    }

    fn index_later<F: Future<Output = Result<(), Error>> + Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> F,
    ) {
        let work = Box::pin(work(self.clone()));
        self.spawn("image-indexing", async move {
            tokio::time::sleep(INDEXING_DELAY).await;
            if let Err(error) = work.await {
                tracing::info!(%error, "cannot index an image; other nodes will fetch its layers");
            }
        });
    }
}

fn subject_of<'a>(
    request: &v1::ResolveImageRequest,
    resolved: &'a v1::ResolvedImage,
) -> Option<(Subject, &'a v1::ImageContent)> {
    let content = resolved.content.as_ref().filter(|content| content.files.is_empty())?;
    let subject = match snapshots::name_of(&request.image) {
        Some(_) if !resolved.is_indexable => return None,
        Some(name) => Subject::Built {
            namespace: request.namespace.clone(),
            name: name.to_owned(),
            uid: resolved.snapshot_uid.clone(),
        },
        None => {
            Subject::Imported { name: request.image.clone(), digest: content.digest.parse().ok()? }
        }
    };
    Some((subject, content))
}
