//! Stores the result of a build as a PodSnapshot, which the snapshot controller replicates, and
//! tags it.

use std::{collections::HashSet, sync::Arc};

use boss_proto::{
    builds,
    intent::SandboxClass,
    key::Key,
    kind::Kind,
    object::Resource,
    snapshots::{Phase, REPLICAS_DEFAULT},
    v1::{self, PodSnapshot, build_call::Body, step_call::Action},
};
use boss_raft_state::{Digest, Record, View, quota::QuotaResource};
use boss_server_access::error::Refusal;
use boss_server_controller::{Admission, Write};
use boss_server_objects::builds::is_built;

use super::{
    builder::Builder,
    cache::Snapshot,
    created_ms,
    engine::is_node_ready,
    failure::Failure,
    plan::{Plan, to_json},
};
use crate::snapshots::layers::record_capture;

/// An image is deleted once it is this old and has neither a tag nor a pod.
const TTL_SECONDS: u32 = 600;
/// The annotation with the uid of the last build that has reused an old image.
const REUSED_BY: &str = "boss.dev/reused-by";

impl Builder {
    /// Returns the snapshot with these files and the target's configuration, creating it if needed.
    pub(super) async fn save_image(
        &self,
        plan: &Plan,
        files: &Snapshot,
    ) -> Result<Arc<Record>, Failure> {
        let mut config = plan.stages.last().map(|stage| stage.config.clone()).unwrap_or_default();
        config.labels.extend(self.spec.image_labels.clone());
        let config = to_json(&config);
        let key = self.image_key(Digest::of(
            &[&plan.architecture, &files.digest, &config].map(String::as_bytes),
        ));
        let _lock = self.engine.lock_for(&key).lock_owned().await;
        let record = match self.engine.get(&key) {
            Some(record) => record,
            None => self.engine.store(vec![Write::create(self.new_image(key.name))]).await?,
        };
        let mut snapshot = PodSnapshot::from_object(&record.object).cloned().unwrap_or_default();
        if Phase::of(&snapshot).is_usable() {
            return Ok(record);
        }
        let node = if files.node.is_empty() { &plan.node } else { &files.node };
        let call = v1::StepCall {
            snapshot_uid: record.metadata().uid.clone(),
            parent: files.image.clone(),
            input_uids: [(files.image.clone(), files.uid.clone())].into(),
            action: Some(Action::Config(config)),
            ..v1::StepCall::default()
        };
        let answer = self.engine.call(node, &key.namespace, Body::Step(call)).await?;
        let quota_left =
            || self.engine.view().quota_left(&key.namespace, QuotaResource::SnapshotStorage);
        // Apply does not check quotas on status writes, so images take turns where there is one.
        let _quota_lock = match quota_left() {
            Some(_) => {
                Some(self.engine.lock_for(&self.key_of(Kind::PodSnapshot, "")).lock_owned().await)
            }
            None => None,
        };
        let content = answer.content.unwrap_or_default();
        let recorded =
            record_capture(&self.engine.view(), &mut snapshot, node, &content, &mut quota_left());
        if let Err(error) = recorded {
            self.engine.write(vec![Write::delete(&record)]).await?;
            return Err(Failure::new("ImageRefused", error.message));
        }
        snapshot.status.get_or_insert_default().class = SandboxClass::Container.to_string();
        self.engine.store(vec![Write::status(&record, snapshot)]).await
    }

    /// Names an image after its content, skipping the names of snapshots that cannot be used.
    fn image_key(&self, mut digest: Digest) -> Key {
        let view = self.engine.view();
        loop {
            let key = self.key_of(Kind::PodSnapshot, &format!("image-{digest}"));
            if view.get(&key).is_none_or(|record| is_reusable(&view, record)) {
                return key;
            }
            digest = Digest::of(&[key.name.as_bytes()]);
        }
    }

    fn new_image(&self, name: String) -> PodSnapshot {
        let spec = v1::PodSnapshotSpec {
            replicas: Some(REPLICAS_DEFAULT),
            ttl_seconds: Some(TTL_SECONDS),
            ..Default::default()
        };
        PodSnapshot {
            metadata: Some(self.new_metadata(name)),
            spec: Some(spec),
            ..Default::default()
        }
    }

    /// Returns the writes that give the image its names.
    pub(super) async fn tag_writes(&self, image: &Key) -> Result<Vec<Write>, Failure> {
        let record =
            self.engine.get(image).ok_or_else(|| Failure::interrupted("the image was deleted"))?;
        let mut writes = Vec::from_iter(self.prevent_expiry(&record));
        let mut seen = HashSet::new();
        for name in &self.spec.tags {
            let tag = builds::new_tag(&image.namespace, name, &image.name);
            let Some(tag) = tag.filter(|_| seen.insert(builds::tag_name(name))) else { continue };
            let admitted =
                self.engine.admit(|admission, view| self.admit_tag(admission, view, tag.clone()));
            writes.push(admitted.await.map_err(|refusal| {
                Failure::new("ImageRefused", format!("cannot tag the image as {name}: {refusal}"))
            })?);
        }
        Ok(writes)
    }

    fn admit_tag(
        &self,
        admission: &Admission,
        view: &View,
        mut tag: v1::ImageTag,
    ) -> Result<Write, Refusal> {
        let metadata = tag.metadata.get_or_insert_default();
        let stored = view.get(&self.key_of(Kind::ImageTag, &metadata.name));
        if let Some(stored) = stored {
            metadata.clone_from(stored.metadata());
        }
        metadata.labels.clone_from(&self.spec.tag_labels);
        metadata.annotations.clone_from(&self.spec.tag_annotations);
        match stored {
            Some(stored) => admission.replace(view, stored, tag.into()),
            None => admission.create(view, tag.into()),
        }
    }

    /// Changes an image that is old enough to expire, so that a concurrent deletion conflicts.
    fn prevent_expiry(&self, image: &Record) -> Option<Write> {
        let age_s = self.engine.now_ms().saturating_sub(created_ms(image)) / 1_000;
        let mut snapshot = PodSnapshot::from_object(&image.object)?.clone();
        snapshot.metadata.as_mut()?.annotations.insert(REUSED_BY.to_owned(), self.uid.clone());
        (age_s > u64::from(TTL_SECONDS / 2)).then(|| Write::update(image, snapshot))
    }
}

fn is_reusable(view: &View, record: &Record) -> bool {
    let Some(snapshot) = PodSnapshot::from_object(&record.object) else { return false };
    let mut nodes = snapshot.status.iter().flat_map(|status| &status.nodes);
    let is_available = match Phase::of(snapshot) {
        Phase::Pending => true,
        Phase::Captured | Phase::Ready => nodes.any(|node| is_node_ready(view, node)),
        Phase::Failed | Phase::Lost => false,
    };
    is_available && is_built(snapshot) && !record.is_terminating()
}
