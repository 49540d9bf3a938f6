//! Reads the index and the content of one image. If no source has them any more, the node indexes the
//! original again. Chunks keep their ids, so running sandboxes only wait.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use boss_chunks::{BlobId, Index, Key, Locations, Manifest, PREFETCH_LABEL, ReadPlan};
use boss_proto::{
    image_indexes::RANGES_MAX,
    quantity::Bytes,
    v1::{self, image_index_request::Action},
};
use futures_util::future::try_join_all;
use rand::seq::SliceRandom;
use tokio::sync::OnceCell;

use super::{IndexedLayer, Subject, failure, lock, request};
use crate::{Credentials, Digest, Error, Images};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A node whose agent only restarts is back before its images are indexed again.
const REINDEX_DELAY: Duration = Duration::from_secs(10);
/// A read fails after this time without a source, unless a node is indexing the image or no server
/// responds.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit even then.
const REINDEX_TIMEOUT: Duration = Duration::from_secs(900);
/// The sources are looked up again after this time, since a restarted peer has a new token.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Few builds take longer.
const BUILD_LOGIN_LIFETIME: Duration = Duration::from_secs(6 * 3_600);
/// The locations of an image's chunks are freed after this time without a read.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

type LocationsCell = OnceCell<Arc<Locations>>;

/// An index and its sources, as a server has reported them.
pub(super) struct ResolvedIndex {
    pub(super) image: v1::IndexedImage,
    pub(super) spec: v1::ImageIndexSpec,
    pub(super) resolved: v1::ResolvedImageIndex,
    pub(super) key: Key,
}

impl ResolvedIndex {
    pub(super) fn has_source(&self) -> bool {
        self.spec.in_bucket || !self.resolved.peers.is_empty()
    }
}

/// The images that were read recently.
#[derive(Default)]
pub(super) struct Remotes {
    by_subject: HashMap<Subject, Arc<Remote>>,
    /// Shared by the images that have the same layer.
    locations: HashMap<BlobId, Weak<LocationsCell>>,
}

impl Remotes {
    pub(super) fn subjects(&self) -> impl Iterator<Item = &Subject> {
        self.by_subject.keys()
    }

    pub(super) fn free_idle(&mut self, now: Duration) {
        self.by_subject.retain(|_, remote| {
            let mut state = lock(&remote.state);
            state.build_login.take_if(|(until, _)| *until < now);
            let is_idle = state.used_at + IDLE_TIMEOUT < now;
            state.locations.retain(|_, _| !is_idle);
            !is_idle || Arc::strong_count(remote) > 1
        });
        self.locations.retain(|_, cell| cell.strong_count() > 0);
    }
}

/// An image whose content is in the cluster.
pub(crate) struct Remote {
    store: Images,
    subject: Subject,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    index: Option<Arc<ResolvedIndex>>,
    locations: HashMap<BlobId, Arc<LocationsCell>>,
    used_at: Duration,
    refreshed_at: Duration,
    reindexed_at: Duration,
    /// Whether the last lookup has reached no server.
    is_offline: bool,
    is_failing: bool,
    /// The credentials of the last build on the image, and until when they are used.
    build_login: Option<(Duration, Vec<Credentials>)>,
    /// When and why indexing the image again has last failed.
    reindex_failure: Option<(Duration, String)>,
}

/// How long one read has waited for a source of one image.
struct Wait {
    started: Duration,
    deadline: Duration,
    /// When to log that it waits for the servers.
    overdue_at: Option<Duration>,
}

impl Wait {
    fn new(started: Duration) -> Self {
        let deadline = started + FETCH_TIMEOUT;
        Self { started, deadline, overdue_at: Some(deadline) }
    }
}

impl Images {
    /// Lets a build's base image be indexed again with the credentials that have given access to it.
    pub fn keep_build_login(&self, image: &Digest, credentials: &[Credentials]) {
        let subject = self.index().get(image).and_then(|record| record.lazy.clone());
        if let Some(subject @ Subject::Pulled { is_private: true, .. }) = subject {
            self.remote(&subject).set_build_login(credentials);
        }
    }

    /// Returns the reader of an image. It asks the servers on first use.
    pub(crate) fn remote(&self, subject: &Subject) -> Arc<Remote> {
        let new = || {
            Arc::new(Remote {
                store: self.clone(),
                subject: subject.clone(),
                state: Mutex::default(),
            })
        };
        let Ok(cluster) = self.cluster() else { return new() };
        lock(&cluster.remotes).by_subject.entry(subject.clone()).or_insert_with(new).clone()
    }
}

impl Remote {
    pub(crate) fn subject(&self) -> &Subject {
        &self.subject
    }

    /// Returns the layers, lowest first.
    pub(crate) async fn layers(&self) -> Result<Vec<IndexedLayer>, Error> {
        layers_of(&*self.index().await?)
    }

    /// Fetches the list of a layer's files. Asks each source once.
    pub(crate) async fn manifest(&self, layer: &IndexedLayer) -> Result<Arc<Manifest>, Error> {
        let (manifest, locations) = self.read_manifest(&*self.index().await?, layer.id).await?;
        // Another image with this layer may have set them.
        let _ = self.locations(layer.id)?.set(locations);
        Ok(Arc::new(manifest))
    }

    /// Returns verified chunks, of at most 15 MiB together, through any of these images, which all
    /// have them. Waits while a source may come back. An image without a source delays no other.
    pub(crate) async fn fetch(
        remotes: &[Arc<Self>],
        ids: &[[u8; 32]],
    ) -> Result<Vec<Vec<u8>>, Error> {
        let mut untried = remotes.iter();
        let mut waiting: Vec<(&Self, Wait)> = Vec::new();
        let mut first_error = None;
        loop {
            // A source that is down takes seconds to fail, so a long list must not delay the recovery.
            let added = untried.by_ref().take(waiting.len() + 2);
            waiting.extend(added.map(|remote| (&**remote, Wait::new(remote.store.monotonic()))));
            if waiting.is_empty() {
                return Err(first_error.unwrap_or(Error::ShuttingDown));
            }
            let mut problems = Vec::new();
            for (remote, _) in &waiting {
                match remote.fetch_once(ids).await {
                    Ok(chunks) => return Ok(chunks),
                    Err(problem) => problems.push(problem),
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            let mut is_recovered = false;
            for ((remote, mut wait), problem) in
                std::mem::take(&mut waiting).into_iter().zip(problems)
            {
                // One image that is indexed again is enough.
                let result =
                    if is_recovered { Ok(true) } else { remote.recover(&mut wait, &problem).await };
                match result {
                    Ok(is_indexed) => {
                        is_recovered = is_indexed;
                        waiting.push((remote, wait));
                    }
                    Err(error) => _ = first_error.get_or_insert(error),
                }
            }
        }
    }

    /// Asks each source once.
    pub(crate) async fn fetch_once(&self, ids: &[[u8; 32]]) -> Result<Vec<Vec<u8>>, Error> {
        let result = self.try_fetch(ids).await;
        lock(&self.state).is_failing = result.is_err();
        result
    }

    /// Whether the last fetch has failed.
    pub(crate) fn is_failing(&self) -> bool {
        lock(&self.state).is_failing
    }

    /// Looks for a source after a failed fetch. Returns whether it has indexed the image again, or
    /// fails if the read has waited too long.
    async fn recover(&self, wait: &mut Wait, problem: &Error) -> Result<bool, Error> {
        let now = self.store.monotonic();
        // Only the servers know whether another source exists.
        if lock(&self.state).is_offline {
            (wait.started, wait.deadline) = (now, now + FETCH_TIMEOUT);
            if wait.overdue_at.take_if(|at| *at < now).is_some() {
                tracing::warn!(subject = ?self.subject, %problem, "a read of a lazily loaded image waits for the servers");
            }
        }
        let reindex_failure = lock(&self.state).reindex_failure.clone();
        let (_, reindex_problem) =
            reindex_failure.filter(|(at, _)| *at >= wait.started).unwrap_or_default();
        if now > wait.deadline.min(wait.started + REINDEX_TIMEOUT) {
            let image = self.subject.to_proto().name;
            return Err(Error::NoSource { image, problem: format!("{problem}{reindex_problem}") });
        }
        let failed = lock(&self.state).index.clone();
        if self.is_due(|state| &mut state.refreshed_at, RETRY_INTERVAL) {
            // Without the servers, the known peers may still respond.
            let _ = self.refresh().await;
        }
        let Some(failed) = failed else { return Ok(false) };
        if !failed.spec.indexer.is_empty() {
            // Otherwise the failing attempts of concurrent reads would keep each other waiting.
            if reindex_problem.is_empty() {
                wait.deadline = self.store.monotonic() + FETCH_TIMEOUT;
            }
        } else if (failed.spec.nodes.is_empty() && !failed.spec.in_bucket
            || self.store.monotonic() > wait.started + REINDEX_DELAY)
            && self.is_due(|state| &mut state.reindexed_at, REINDEX_DELAY)
        {
            let Err(error) = self.reindex(&failed).await else { return Ok(true) };
            tracing::warn!(image = failed.image.name, %problem, %error, "cannot index an image again");
            lock(&self.state).reindex_failure =
                Some((self.store.monotonic(), format!(", and {error}")));
        }
        Ok(false)
    }

    /// Lets the reads of a build use its login, which is in no pod's pull secrets.
    fn set_build_login(&self, credentials: &[Credentials]) {
        let until = self.store.monotonic() + BUILD_LOGIN_LIFETIME;
        lock(&self.state).build_login = Some((until, credentials.to_vec()));
    }

    /// Returns what the first start of the image has stored.
    pub(crate) async fn prefetch_list(&self) -> Option<Vec<u8>> {
        let index = self.index().await.ok()?;
        let blob = self.read_blob(&index, index.spec.prefetch_list.parse().ok()?).await.ok()?;
        index.key.open(PREFETCH_LABEL, blob)
    }

    /// Replaces the list for later starts.
    pub(crate) async fn store_prefetch_list(&self, list: Vec<u8>) {
        let store = async {
            let index = self.index().await?;
            let prefetch_list = index.key.seal(PREFETCH_LABEL, &list).map_err(failure)?.into();
            let request = request(Action::StorePrefetchList, &index.image);
            self.store.call_index(v1::ImageIndexRequest { prefetch_list, ..request }).await
        };
        if let Err(error) = store.await {
            tracing::info!(subject = ?self.subject, %error, "cannot store the prefetch list");
        }
    }

    pub(super) async fn refresh(&self) -> Result<Arc<ResolvedIndex>, Error> {
        let image = self.subject.to_proto();
        let known =
            lock(&self.state).index.clone().map(|index| index.resolved.access_token.clone());
        let stored = || self.store.stored_lookup(&image).map(|stored| stored.access_token);
        let access_token =
            known.filter(|token| !token.is_empty()).or_else(stored).unwrap_or_default();
        let lookup = v1::ImageIndexRequest { access_token, ..request(Action::Lookup, &image) };
        let response = self.store.call_index(lookup).await;
        lock(&self.state).is_offline = matches!(response, Err(Error::NoServer));
        let response = response?;
        self.store.store_lookup(&image, &response);
        Ok(self.set_index(image, response))
    }

    fn set_index(
        &self,
        image: v1::IndexedImage,
        mut resolved: v1::ResolvedImageIndex,
    ) -> Arc<ResolvedIndex> {
        resolved.peers.shuffle(&mut rand::rng());
        let secret = resolved.key.take().unwrap_or_default().secret;
        let is_volume = matches!(self.subject, Subject::Volume { .. });
        let key = if is_volume { Key::new(&secret) } else { Key::for_images(&secret) };
        let spec = resolved.spec.take().unwrap_or_default();
        let index = Arc::new(ResolvedIndex { image, spec, resolved, key });
        let mut state = lock(&self.state);
        state.refreshed_at = self.store.monotonic();
        state.index.insert(index).clone()
    }

    pub(super) async fn index(&self) -> Result<Arc<ResolvedIndex>, Error> {
        let Some(index) = lock(&self.state).index.clone() else {
            return self.refresh().await.or_else(|error| {
                let image = self.subject.to_proto();
                let stored = self.store.stored_lookup(&image).ok_or(error)?;
                Ok(self.set_index(image, stored))
            });
        };
        if self.is_due(|state| &mut state.refreshed_at, REFRESH_INTERVAL) {
            let remote = self.store.remote(&self.subject);
            self.store.spawn("image-index-lookup", async move {
                let _ = remote.refresh().await;
            });
        }
        Ok(index)
    }

    pub(super) async fn read_blob(
        &self,
        index: &ResolvedIndex,
        id: BlobId,
    ) -> Result<Vec<u8>, Error> {
        let range = v1::BlobRange { blob: id.to_string(), offset: 0, length: 0 };
        let verify = move |data: &[u8]| (BlobId::of(data) == id).then(|| data.to_vec());
        self.store.read_ranges(index, vec![range], verify).await
    }

    async fn try_fetch(&self, ids: &[[u8; 32]]) -> Result<Vec<Vec<u8>>, Error> {
        let index = &*self.index().await?;
        let load = |IndexedLayer { id, .. }| async move {
            let read = || async { Ok::<_, Error>(self.read_manifest(index, id).await?.1) };
            self.locations(id)?.get_or_try_init(read).await.cloned()
        };
        let locations = try_join_all(layers_of(index)?.into_iter().map(load)).await?;
        let mut chunks = Vec::with_capacity(ids.len());
        // Each chunk may also need the salt of its pack.
        for ids in ids.chunks(RANGES_MAX / 2) {
            let plan =
                ReadPlan::new(&locations, ids).ok_or_else(|| failure("its index was deleted"))?;
            let ranges = plan.ranges().iter().map(|(blob, range)| v1::BlobRange {
                blob: blob.to_string(),
                offset: range.start,
                length: range.end - range.start,
            });
            let (ranges, key) = (ranges.collect(), index.key.clone());
            chunks.extend(
                self.store.read_ranges(index, ranges, move |data| plan.open(&key, data)).await?,
            );
        }
        Ok(chunks)
    }

    async fn read_manifest(
        &self,
        index: &ResolvedIndex,
        id: BlobId,
    ) -> Result<(Manifest, Arc<Locations>), Error> {
        let parts = Index::decode(&self.read_blob(index, id).await?).map_err(failure)?.manifest;
        let parts = try_join_all(parts.into_iter().map(|id| self.read_blob(index, id))).await?;
        let key = index.key.clone();
        let opened = self.store.run_pooled(move |_| {
            let manifest = Manifest::open(&key, parts).map_err(failure)?;
            let locations = Arc::new(Locations::of(&manifest));
            Ok((manifest, locations))
        });
        opened.await?
    }

    fn locations(&self, id: BlobId) -> Result<Arc<LocationsCell>, Error> {
        let mut remotes = lock(&self.store.cluster()?.remotes);
        let cell = remotes.locations.get(&id).and_then(Weak::upgrade).unwrap_or_default();
        remotes.locations.insert(id, Arc::downgrade(&cell));
        let mut state = lock(&self.state);
        state.used_at = self.store.monotonic();
        state.locations.insert(id, Arc::clone(&cell));
        Ok(cell)
    }

    /// Replaces an index whose sources have failed, unless another node does.
    async fn reindex(&self, failed: &ResolvedIndex) -> Result<(), Error> {
        let original = match self.store.local_original(&failed.image).await {
            Ok(original) => Ok(original),
            Err(_) => {
                let (_, login) = lock(&self.state).build_login.clone().unwrap_or_default();
                let namespace = &failed.resolved.pod_namespace;
                self.store.remote_original(&failed.image, namespace, login).await
            }
        };
        let mut fallbacks = self.store.snapshot_originals(&self.subject).await;
        let original = original.or_else(|error| fallbacks.pop().ok_or(error))?;
        if let Some(lease) =
            self.store.acquire_lease(&failed.image, failed.spec.layers.clone()).await?
        {
            // The corrupt blob may be one of this node's, which a new catalog verifies again.
            self.store.run_pooled(|cluster| lock(&cluster.catalogs).clear()).await?;
            let mut result = self.store.index_image(&lease, original).await;
            while result.is_err()
                && let Some(original) = fallbacks.pop()
            {
                result = self.store.index_image(&lease, original).await.or(result);
            }
            result?;
        }
        self.refresh().await.map(drop)
    }

    /// Lets one of several concurrent reads do something, at most once in the interval.
    fn is_due(&self, last: fn(&mut State) -> &mut Duration, interval: Duration) -> bool {
        let (mut state, now) = (lock(&self.state), self.store.monotonic());
        let last = last(&mut state);
        let is_due = last.is_zero() || *last + interval <= now;
        if is_due {
            *last = now;
        }
        is_due
    }
}

fn layers_of(index: &ResolvedIndex) -> Result<Vec<IndexedLayer>, Error> {
    let parse = |layer: &v1::IndexedLayer| {
        Ok(IndexedLayer {
            name: layer.digest.parse().map_err(failure)?,
            id: layer.index.parse().map_err(failure)?,
            size_bytes: layer.size.parse::<Bytes>().unwrap_or_default().0,
        })
    };
    index.spec.layers.iter().map(parse).collect()
}
