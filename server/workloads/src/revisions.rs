//! Manages a workload's template history, stored as ControllerRevisions that are named by content
//! hash. Pure.

use std::{collections::BTreeSet, sync::Arc};

use boss_proto::{
    kind::Kind,
    object::Resource,
    v1::{ControllerRevision, ObjectMeta, PodTemplateSpec},
};
use boss_raft_state::Record;

use super::{
    ownership,
    plan::{Action, Plan, PlanInput},
    pods::{HASH_LEN, controlled_by, name_prefix, template_hash},
};

/// The label that identifies the template that a pod was created from.
pub(super) const TEMPLATE_HASH: &str = "controller-revision-hash";
/// The annotation that describes a change. It is copied to the revision that the change created.
const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";

/// The revisions of one workload, ordered from least to most recently used.
pub(super) struct Revisions<'v>(Vec<StoredRevision<'v>>);

struct StoredRevision<'v> {
    record: &'v Arc<Record>,
    revision: &'v ControllerRevision,
    /// The hash of the stored template, independent of the object's name.
    hash: String,
}

impl<'v> Revisions<'v> {
    /// Loads the revisions, and plans the write that makes the template with `hash` the newest one.
    pub(super) fn sync(
        input: PlanInput<'v>,
        template: &PodTemplateSpec,
        hash: &str,
        plan: &mut Plan,
    ) -> Self {
        let records = ownership::claim(input.view, input.record, Kind::ControllerRevision, plan);
        let mut stored: Vec<_> =
            records.into_iter().filter_map(StoredRevision::from_record).collect();
        stored.sort_by_key(|entry| (entry.revision.revision, &entry.record.key));
        let newest = stored.last().map_or(0, |entry| entry.revision.revision);
        match stored.iter().find(|entry| entry.hash == hash) {
            None if input.may_create() => {
                plan.create(new_revision(input.record, template, hash, newest + 1));
            }
            Some(existing) if existing.revision.revision < newest => {
                let renumbered =
                    ControllerRevision { revision: newest + 1, ..existing.revision.clone() };
                plan.add(Action::Update(existing.record.clone(), renumbered.into_object()));
            }
            _ => {}
        }
        Self(stored)
    }

    /// Returns the template with this hash, if its revision still exists.
    pub(super) fn template(&self, hash: &str) -> Option<&'v PodTemplateSpec> {
        self.0.iter().find(|entry| entry.hash == hash)?.revision.template.as_ref()
    }

    /// Deletes the oldest unused revisions, keeping `limit` of them.
    pub(super) fn prune(&self, limit: Option<u32>, used: &BTreeSet<&str>, plan: &mut Plan) {
        let unused: Vec<_> = self.0.iter().filter(|entry| !used.contains(&*entry.hash)).collect();
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let surplus = unused.len().saturating_sub(limit);
        let to_delete = unused[..surplus].iter().filter(|entry| !entry.record.is_terminating());
        to_delete.for_each(|entry| plan.add(Action::Delete(entry.record.clone())));
    }
}

impl<'v> StoredRevision<'v> {
    fn from_record(record: &'v Arc<Record>) -> Option<Self> {
        let revision = ControllerRevision::from_object(&record.object)?;
        let hash = template_hash(revision.template.as_ref()?);
        Some(Self { record, revision, hash })
    }
}

/// Returns the hash of the template that a pod was created from.
pub(super) fn hash_label(pod: &Record) -> &str {
    pod.pod_summary().and_then(|pod| pod.labels.get(TEMPLATE_HASH)).unwrap_or_default()
}

fn new_revision(
    owner: &Record,
    template: &PodTemplateSpec,
    hash: &str,
    revision: u32,
) -> ControllerRevision {
    let labels = template.metadata.as_ref().map(|metadata| metadata.labels.clone());
    let cause = owner.metadata().annotations.get(CHANGE_CAUSE).cloned();
    let metadata = ObjectMeta {
        name: format!("{}{hash}", name_prefix(&owner.key.name, HASH_LEN)),
        namespace: owner.key.namespace.clone(),
        labels: labels.unwrap_or_default(),
        annotations: cause.map(|cause| (CHANGE_CAUSE.to_owned(), cause)).into_iter().collect(),
        owner_references: vec![controlled_by(owner)],
        ..ObjectMeta::default()
    };
    ControllerRevision {
        metadata: Some(metadata),
        template: Some(template.clone()),
        revision,
        ..ControllerRevision::default()
    }
}
