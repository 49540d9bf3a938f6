//! Deletes the ImageIndexes that nothing can use, copies the others to the bucket, moves those that
//! pods need off cordoned nodes, and collects the bucket's unused image content. One task does it
//! all, so a collection never overlaps an upload.

use std::{
    cell::LazyCell,
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use boss_base::clock::Clock;
use boss_bucket::{Error as BucketError, Repository};
use boss_chunks::{BlobId, Index};
use boss_proto::{
    image_indexes::{Origin, lacks_copy},
    key::Key,
    kind::Kind,
    v1::{self, ImageIndexSpec, image_content_call::Body},
};
use boss_raft_state::{Event, Record, View, feasible::is_cordoned};
use boss_server_controller::{
    Changes, Controller, ControllerContext, Error, Leader, NextRun, Write,
};
use boss_server_objects::{
    image_indexes::{access, is_leased, object_name, spec},
    nodes::{find_node, is_ready},
    scan::scan,
    uses::indexes_read_by,
};
use boss_server_sessions::Sessions;
use bytes::Bytes;

/// The minimum interval between passes, each of which reads every ImageIndex.
const PASS_INTERVAL: Duration = Duration::from_secs(2);
/// The interval at which expired leases and deleted nodes are noticed, and uploads are retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A drain waits for a move, so a failed one is repeated sooner.
const MOVE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The number of nodes that are tried for one move.
const TARGETS_MAX: usize = 3;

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
            changes: leader.changes(&[Kind::ImageIndex, Kind::Node]),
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

    /// Moves an index to a node that stays, if there is one.
    async fn move_index(&self, record: &Record) {
        let Some(spec) = spec(record) else { return };
        // In a fixed order, since images share content only on the same node.
        let targets: Vec<String> = (self.leader.view().list(Kind::Node, None))
            .filter(|record| record.node().is_some_and(|node| is_ready(node) && !is_cordoned(node)))
            .map(|record| record.key.name.clone())
            .take(TARGETS_MAX)
            .collect();
        for node in targets {
            let Err(error) = self.sessions.move_image_index(spec, &node).await else { return };
            tracing::warn!(index = record.key.name, node, %error, "cannot move an image index");
        }
    }

    fn records(&self) -> Vec<Arc<Record>> {
        self.leader.view().list(Kind::ImageIndex, None).cloned().collect()
    }
}

impl Controller for ImageIndexes {
    const NAME: &'static str = "image-indexes";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let (view, now_ms) = (self.leader.view(), self.clock.unix_millis());
        let Plan { unused, to_move, kept: records } = scan(&view, || Plan::new(&view, now_ms));
        drop(view);
        self.leader
            .write(unused.iter().map(|record| Write::delete_unchanged(record)).collect())
            .await?;
        for record in &to_move {
            self.move_index(record).await;
        }
        let next_run =
            NextRun::Within(if to_move.is_empty() { RETRY_INTERVAL } else { MOVE_RETRY_INTERVAL });
        let Ok(bucket) = self.sessions.storage().bucket().map(boss_bucket::Bucket::images) else {
            return Ok(next_run);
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
        Ok(next_run)
    }

    async fn changed(&mut self) {
        self.changes.next_matching(is_relevant).await;
        tokio::time::sleep(PASS_INTERVAL).await;
    }
}

/// Of the changes to nodes, only a cordon starts a pass.
fn is_relevant(event: &Event) -> bool {
    let is_leaving = |record: &Record| record.node().is_some_and(is_cordoned);
    event.record.kind() == Kind::ImageIndex
        || (is_leaving(&event.record) && !event.previous.as_deref().is_some_and(is_leaving))
}

/// What one pass does with the ImageIndexes.
#[derive(Default)]
struct Plan {
    unused: Vec<Arc<Record>>,
    /// Those that pods need, and that only a cordoned node stores.
    to_move: Vec<Arc<Record>>,
    kept: Vec<Arc<Record>>,
}

impl Plan {
    fn new(view: &View, now_ms: u64) -> Self {
        // This reads every pod, and most passes do not need it.
        let used = LazyCell::new(|| {
            indexes_read_by(
                view,
                view.list(Kind::Pod, None),
                view.list(Kind::ImageIndex, None).collect(),
            )
        });
        // A node that is down cannot send its copy.
        let stays = |name: &str| {
            find_node(view, name).is_none_or(|node| !is_ready(node) || !is_cordoned(node))
        };
        let mut plan = Self::default();
        for record in view.list(Kind::ImageIndex, None) {
            let is_in_use = || used.contains(&record.key.name);
            let list = match spec(record) {
                Some(spec) if is_leased(spec, now_ms) => &mut plan.kept,
                Some(spec) if is_usable(view, spec, &is_in_use) => {
                    if lacks_copy(spec, stays) && is_in_use() {
                        plan.to_move.push(record.clone());
                    }
                    &mut plan.kept
                }
                _ => &mut plan.unused,
            };
            list.push(record.clone());
        }
        plan
    }
}

/// Whether the index has a source, and a pod could still use its image.
fn is_usable(view: &View, spec: &ImageIndexSpec, is_in_use: &dyn Fn() -> bool) -> bool {
    let has_node = spec.nodes.iter().any(|node| find_node(view, node).is_some());
    let has_source = has_node || (spec.in_bucket && (spec.prepared || is_in_use()));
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
