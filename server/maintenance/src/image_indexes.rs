//! Deletes the ImageIndexes that nothing can use, copies the others to the bucket, and collects the
//! bucket's unused image content. One task does it all, so a collection never overlaps an upload.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_bucket::{Error as BucketError, Repository};
use boss_chunks::{BlobId, Index};
use boss_proto::{
    image_indexes::Origin,
    key::Key,
    kind::Kind,
    v1::{self, ImageIndexSpec, image_content_call::Body},
};
use boss_raft_state::{Record, View};
use boss_server_controller::{
    Changes, Controller, ControllerContext, Error, Leader, NextRun, Write,
};
use boss_server_objects::image_indexes::{access, is_leased, object_name, spec};
use boss_server_sessions::Sessions;
use bytes::Bytes;

/// The minimum interval between passes, each of which reads every ImageIndex.
const PASS_INTERVAL: Duration = Duration::from_secs(2);
/// The interval at which expired leases and deleted nodes are noticed, and uploads are retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Maintains the ImageIndexes during one term.
pub(crate) struct ImageIndexes {
    leader: Leader,
    sessions: Arc<Sessions>,
    clock: Arc<dyn Clock>,
    changes: Changes,
    /// The objects in the bucket, once they have been listed.
    objects: Option<BTreeSet<String>>,
    /// The layer indexes whose content may be in the bucket; `None` before the first collection.
    uploaded: Option<BTreeSet<String>>,
    collect_at: Duration,
    /// When each failed upload is repeated, by the name of its ImageIndex.
    retry_at: HashMap<String, Duration>,
}

impl ImageIndexes {
    pub(crate) fn new(context: ControllerContext) -> Self {
        let ControllerContext { leader, sessions, clock, .. } = context;
        Self {
            changes: leader.changes(&[Kind::ImageIndex]),
            leader,
            sessions,
            clock,
            objects: None,
            uploaded: None,
            collect_at: Duration::ZERO,
            retry_at: HashMap::new(),
        }
    }

    async fn upload(
        &mut self,
        bucket: &Repository,
        spec: &ImageIndexSpec,
    ) -> Result<(), BucketError> {
        let objects = match &mut self.objects {
            Some(objects) => objects,
            none => none.insert(bucket.list().await?),
        };
        self.uploaded.iter_mut().for_each(|uploaded| uploaded.extend(layer_objects(spec)));
        let mut blobs = Vec::from_iter(spec.prefetch_list.parse::<BlobId>());
        for id in spec.layers.iter().flat_map(|layer| layer.index.parse()).collect::<Vec<BlobId>>()
        {
            let index = Index::decode(&read(&self.sessions, spec, id).await?).unwrap_or_default();
            blobs.extend(index.blobs().chain([id]));
        }
        for id in blobs {
            let name = object_name(spec, id);
            if !objects.contains(&name) {
                bucket.put(&name, read(&self.sessions, spec, id).await?).await?;
                objects.insert(name);
            }
        }
        Ok(())
    }

    /// Deletes unused objects, if an index was deleted or replaced since the last time.
    async fn collect(&mut self, bucket: &Repository) -> Result<(), BucketError> {
        let started = self.clock.monotonic();
        if started < self.collect_at {
            return Ok(());
        }
        let records = self.records();
        let specs: Vec<_> = records.iter().filter_map(|record| spec(record)).collect();
        let needed: BTreeSet<String> = specs.iter().flat_map(|spec| layer_objects(spec)).collect();
        if self.uploaded.as_ref().is_some_and(|uploaded| uploaded.is_subset(&needed)) {
            return Ok(());
        }
        self.collect_at = started + RETRY_INTERVAL;
        self.objects = None;
        let mut garbage = bucket.list().await?;
        for spec in specs {
            garbage.remove(&object_name(spec, &spec.prefetch_list));
            for name in layer_objects(spec) {
                if garbage.remove(&name) {
                    for id in Index::decode(&bucket.get(&name).await?).unwrap_or_default().blobs() {
                        garbage.remove(&object_name(spec, id));
                    }
                }
            }
        }
        if !garbage.is_empty() {
            // A deposed leader does not know what its successor has uploaded.
            self.leader.barrier().await.map_err(|error| BucketError::Other(error.to_string()))?;
            bucket.delete(Vec::new(), garbage.into_iter().collect()).await?;
        }
        self.uploaded = Some(needed);
        // A collection reads every index, so it gets a small share of the time.
        self.collect_at = started + self.clock.monotonic().saturating_sub(started) * 20;
        Ok(())
    }

    fn records(&self) -> Vec<Arc<Record>> {
        self.leader.view().list(Kind::ImageIndex, None).cloned().collect()
    }
}

impl Controller for ImageIndexes {
    const NAME: &'static str = "image-indexes";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let (view, now_ms) = (self.leader.view(), self.clock.unix_millis());
        let (unused, records): (Vec<_>, Vec<_>) = self.records().into_iter().partition(|record| {
            spec(record).is_none_or(|spec| !is_leased(spec, now_ms) && !is_usable(&view, spec))
        });
        drop(view);
        self.leader
            .write(unused.iter().map(|record| Write::delete_unchanged(record)).collect())
            .await?;
        let Ok(bucket) = self.sessions.storage().bucket().map(boss_bucket::Bucket::images) else {
            return Ok(NextRun::Within(RETRY_INTERVAL));
        };
        if let Err(error) = self.collect(&bucket).await {
            tracing::warn!(%error, "cannot delete unused image content from the bucket");
        }
        let now = self.clock.monotonic();
        self.retry_at.retain(|_, at| *at > now);
        for record in records {
            let Some(spec) = spec(&record) else { continue };
            if spec.in_bucket
                || spec.nodes.is_empty()
                || self.retry_at.contains_key(&record.key.name)
            {
                continue;
            }
            if let Err(error) = self.upload(&bucket, spec).await {
                tracing::warn!(index = record.key.name, %error, "cannot copy an image to the bucket");
                self.retry_at.insert(record.key.name.clone(), now + RETRY_INTERVAL);
                continue;
            }
            let object = v1::ImageIndex {
                metadata: Some(record.metadata().clone()),
                spec: Some(ImageIndexSpec { in_bucket: true, ..spec.clone() }),
                ..Default::default()
            };
            self.leader.write(vec![Write::update(&record, object)]).await?;
        }
        Ok(NextRun::Within(RETRY_INTERVAL))
    }

    async fn changed(&mut self) {
        self.changes.next().await;
        tokio::time::sleep(PASS_INTERVAL).await;
    }
}

/// Whether the index has a source, and a pod could still use its image.
fn is_usable(view: &View, spec: &ImageIndexSpec) -> bool {
    let has_node =
        spec.nodes.iter().any(|node| view.get(&Key::cluster(Kind::Node, &**node)).is_some());
    let has_source = has_node || (spec.in_bucket && spec.prepared);
    let Some(image) = spec.image.as_ref().filter(|_| has_source) else { return false };
    if Origin::of(image) != Some(Origin::PodSnapshot) {
        return true;
    }
    let snapshot = view.get(&Key::new(Kind::PodSnapshot, &*image.namespace, &*image.name));
    snapshot.is_some_and(|snapshot| snapshot.has_uid(&image.id))
        || (view.list(Kind::Pod, Some(&image.namespace)))
            .filter(|record| record.is_pod_matching(|pod| pod.uses_snapshot))
            .filter_map(|record| record.pod()?.spec.as_ref())
            .any(|pod| access::is_used_by(view, &image.namespace, pod, image))
}

fn layer_objects(spec: &ImageIndexSpec) -> Vec<String> {
    spec.layers.iter().map(|layer| object_name(spec, &layer.index)).collect()
}

/// Reads a blob from the first node that has it intact.
async fn read(
    sessions: &Arc<Sessions>,
    spec: &ImageIndexSpec,
    id: BlobId,
) -> Result<Bytes, BucketError> {
    let image = spec.image.clone().unwrap_or_default();
    for node in &spec.nodes {
        let ranges = vec![v1::BlobRange { blob: id.to_string(), offset: 0, length: 0 }];
        let body = Some(Body::Read(v1::BlobRanges { ranges }));
        if let Ok(response) = sessions.image_content_call(node, &image, body).await
            && BlobId::of(&response.data) == id
        {
            return Ok(response.data);
        }
    }
    Err(BucketError::Other(format!("no node has sent an intact copy of blob {id}")))
}
