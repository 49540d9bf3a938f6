//! The format of PodSnapshots, which is the layers and files of an image: how they are captured on a
//! node, copied to the bucket, and read back.

use std::{collections::HashSet, sync::Arc};

use boss_bucket::{Error, Outage, Repository};
use boss_proto::{
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    quantity::Bytes,
    snapshots::{self, Phase},
    v1::{self, PodSnapshot, PodSnapshotStatus, snapshot_call::Body},
};
use boss_raft_state::{Record, View};
use boss_server_controller::Leader;
use boss_server_registry::bucket::data_keys;
use boss_server_sessions::{
    Sessions,
    bucket_images::{self as images, Upload},
    storage_snapshots::StorageError,
};
use futures_util::TryStreamExt;
use prost::Message;

use super::{
    Round,
    capture::charge,
    jobs::{Captured, JobResult, Outcome},
};

/// The caller whose connection budget the calls to nodes use.
pub(super) const CALLER: &str = "system:snapshots";
/// The size limit of a snapshot's content description. It leaves room in the object for metadata
/// and node lists.
const CONTENT_BYTES_MAX: usize = 64 * 1024;

/// Returns the source pod, unless it was deleted.
fn source<'a>(view: &'a View, snapshot: &PodSnapshot) -> Option<&'a v1::Pod> {
    let spec = snapshot.spec.as_ref()?;
    let key = Key::new(Kind::Pod, &*snapshot.metadata.as_ref()?.namespace, &*spec.pod_name);
    view.get(&key).filter(|record| record.has_uid(&spec.pod_uid) && !record.is_terminating())?.pod()
}

/// Returns the node on which the snapshot can be captured now.
pub(super) fn source_node(round: &Round<'_>, record: &Record) -> Result<String, StorageError> {
    let pod =
        PodSnapshot::from_object(&record.object).and_then(|snapshot| source(round.view, snapshot));
    let pod = pod.ok_or_else(|| {
        StorageError::new("SourceGone", "the pod was deleted before it was captured")
    })?;
    let has_files = pod.status.as_ref().is_some_and(|status| {
        let mut states =
            status.container_statuses.iter().filter_map(|container| container.state.as_ref());
        PodPhase::of(pod) != PodPhase::Pending
            || status.reason == "Stopped"
            || states.any(|state| state.terminated.is_some())
    });
    let problem = match pod.spec.as_ref().map_or("", |spec| &spec.node_name) {
        node if node.is_empty() || !has_files => {
            "the pod has not started: see `bossctl describe pod`".to_owned()
        }
        node if round.is_ready(node) => return Ok(node.to_owned()),
        node => format!("the pod's node {node} is not Ready: try again later"),
    };
    Err(StorageError::transient("SourceUnavailable", problem))
}

/// Captures the snapshot on the node of its source.
pub(super) fn capture(
    sessions: Arc<Sessions>,
    view: &View,
    record: &Record,
    node: String,
    bytes_max: Option<u64>,
) -> impl Future<Output = JobResult> + use<> {
    let snapshot = PodSnapshot::from_object(&record.object);
    let spec = snapshot.and_then(|snapshot| snapshot.spec.clone()).unwrap_or_default();
    let pod = snapshot.and_then(|snapshot| source(view, snapshot));
    let call = Body::Capture(v1::CaptureCall {
        snapshot_uid: record.metadata().uid.clone(),
        container: pod.and_then(|pod| container_with_user(pod, &spec.container)),
        pod_uid: spec.pod_uid,
        bytes_max,
        memory: spec.memory,
    });
    async move {
        let (response, _) = sessions.snapshot_rpc(CALLER, &node, call).await?;
        Ok(Outcome::Captured(Captured::Layers(response.content.unwrap_or_default())))
    }
}

fn container<'a>(pod: &'a v1::Pod, name: &str) -> Option<&'a v1::Container> {
    pod.spec.as_ref()?.containers.iter().find(|container| container.name == name)
}

/// The container with the user and the group that it inherits from its pod.
fn container_with_user(pod: &v1::Pod, name: &str) -> Option<v1::Container> {
    let mut container = container(pod, name)?.clone();
    if let Some(pod_context) = &pod.spec.as_ref()?.security_context {
        let context = container.security_context.get_or_insert_default();
        if context.run_as_user_name.is_empty() {
            context.run_as_user = context.run_as_user.or(pod_context.run_as_user);
        }
        context.run_as_group = context.run_as_group.or(pod_context.run_as_group);
    }
    Some(container)
}

/// Records the content that `node` has captured or built. Only the blobs that the namespace does not
/// have yet count toward its quota.
pub(crate) fn record_capture(
    view: &View,
    snapshot: &mut PodSnapshot,
    node: &str,
    content: &v1::ImageContent,
    quota_left: &mut Option<u64>,
) -> Result<(), StorageError> {
    if content.encoded_len() > CONTENT_BYTES_MAX {
        let message = "the snapshot's command, variables and labels are too large: move variables to a ConfigMap";
        return Err(StorageError::new("TooLarge", message));
    }
    let namespace = snapshot.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
    let new = snapshots::own_blobs(content).filter(|blob| !view.is_blob_counted(namespace, blob));
    charge(quota_left, new.map(snapshots::blob_bytes).fold(0, u64::saturating_add))?;
    let pod = source(view, snapshot);
    let name = snapshot.spec.as_ref().map_or("", |spec| &spec.container);
    snapshot.status = Some(PodSnapshotStatus {
        phase: Phase::Captured.to_string(),
        size: Bytes(snapshots::own_bytes(content)).to_string(),
        nodes: vec![node.to_owned()],
        content: Some(content.clone()),
        class: pod.and_then(|pod| Some(pod.status.as_ref()?.class.clone())).unwrap_or_default(),
        resources: pod.and_then(|pod| container(pod, name)?.resources.clone()),
        ..PodSnapshotStatus::default()
    });
    Ok(())
}

pub(super) fn content(record: &Record) -> v1::ImageContent {
    let snapshot = PodSnapshot::from_object(&record.object);
    snapshot.and_then(|snapshot| snapshot.status.as_ref()?.content.clone()).unwrap_or_default()
}

/// Copies a snapshot to the bucket.
pub(super) async fn upload(
    leader: Leader,
    sessions: Arc<Sessions>,
    outage: Outage,
    upload: Upload,
) -> JobResult {
    let storage = sessions.storage();
    let bucket = storage.bucket()?.waiting_out(&outage);
    let key = data_keys::ensure(&leader, storage, &upload.namespace).await.map_err(Error::Other)?;
    let _registration = storage.begin_upload(&upload.namespace);
    upload.run(&sessions, &bucket, leader.view(), &key).await?;
    Ok(Outcome::Stored)
}

/// Reads the blobs of a snapshot from the bucket, except those in `intact`, and adds them to it.
pub(super) async fn read_back(
    repository: &Repository,
    data_key: &[u8; 32],
    record: &Record,
    intact: &mut HashSet<String>,
) -> Result<(), Error> {
    let digests: Vec<_> =
        images::blobs_of(&content(record)).map(|blob| blob.digest.clone()).collect();
    for digest in digests {
        if !intact.contains(&digest) {
            // Decryption authenticates each part.
            let mut parts =
                images::read_blob(repository, data_key, &record.metadata().uid, &digest).await?;
            while parts.try_next().await?.is_some() {}
            intact.insert(digest);
        }
    }
    Ok(())
}
