//! Decides whether a warm pod may serve a claim: only if it is equivalent to the pod that the claim
//! would create. Otherwise the claim gets a cold start. Pure.

use std::cell::RefCell;

use boss_proto::{
    annotations::{DISK_BANDWIDTH, DISK_IOPS, SYSTEM},
    object::Resource,
    pools::{POOL_LABEL, TEMPLATE_LABEL},
    raft::v1::operation::Action,
    references,
    v1::{ObjectMeta, Pod, PodSpec},
};
use boss_raft_state::{Record, pools};
use boss_server_access::auth::Identity;

use super::{inputs, warm_pod};
use crate::{AdmissionContext, AdmissionNotes, take_object, webhooks};

/// The name of the controller that creates warm pods. Policies can match it.
pub const CONTROLLER: &str = "sandbox-pools";

/// Annotations that a node reads only when it starts a container.
const START_ANNOTATIONS: [&str; 2] = [DISK_BANDWIDTH, DISK_IOPS];

impl AdmissionContext<'_> {
    /// Whether the pool's pods with this template hash can stand in for the admitted pod `claimed`.
    pub(super) fn can_use_warm_pod(&self, pool: &Record, hash: &str, claimed: &Pod) -> bool {
        let Some(metadata) = &claimed.metadata else { return false };
        let has_webhooks = !webhooks::pod_mutators(self.view, &pool.key.namespace).is_empty();
        if !has_webhooks && inputs::mutating_policies(self.view).next().is_none() {
            let template = pool.object.template().and_then(|template| template.metadata.as_ref());
            return has_same_start_metadata(template, claimed);
        }
        // The template hash does not track a Secret or ConfigMap that only a mutation references.
        let mut referenced =
            claimed.spec.iter().flat_map(|spec| references::of(&pool.key.namespace, spec));
        let tracked = inputs::keys(self.view, pool);
        if !referenced.all(|key| tracked.contains(&key)) {
            return false;
        }
        let spec = immutable_spec(claimed);
        let is_equivalent = |warm: &Pod| {
            let mut warm_spec = immutable_spec(warm);
            if has_webhooks && spec.node_name.is_empty() {
                // The scheduler has bound the stored pod.
                warm_spec.node_name.clear();
            }
            warm_spec == spec
                && warm.metadata.as_ref().is_some_and(|warm| is_metadata_compatible(warm, metadata))
                && has_same_start_metadata(warm.metadata.as_ref(), claimed)
        };
        if has_webhooks {
            // A webhook may answer differently each time, so compare the pods that apply can choose.
            let mut warm = pools::pods_of_template(self.view, pool, hash).peekable();
            return warm.peek().is_some() && warm.all(|warm| warm.pod().is_some_and(is_equivalent));
        }
        self.admit_warm_pod(pool, hash, &metadata.name).is_some_and(|warm| is_equivalent(&warm))
    }

    /// The pod that the pool's controller would create now, under the claim's name.
    fn admit_warm_pod(&self, pool: &Record, hash: &str, name: &str) -> Option<Pod> {
        let mut pod = warm_pod(pool, hash);
        name.clone_into(&mut pod.metadata.as_mut()?.name);
        let (object, key) = take_object(Some(pod.into_object())).ok()?;
        let identity = Identity::for_controller(CONTROLLER);
        let context = AdmissionContext {
            view: self.view,
            identity: &identity,
            caller: &identity.caller(),
            request_id: None,
            inputs: self.inputs,
            dry_run: false,
            notes: &RefCell::new(AdmissionNotes {
                skips_webhooks: true,
                ..AdmissionNotes::default()
            }),
        };
        match context.admit_create(object, key).ok()?.action? {
            Action::Create(create) => Pod::try_from_object(create.object?).ok(),
            _ => None,
        }
    }
}

/// The spec without the fields that a claim sets in a running pod.
fn immutable_spec(pod: &Pod) -> PodSpec {
    let mut spec = pod.spec.clone().unwrap_or_default();
    pools::copy_claimable(&PodSpec::default(), &mut spec);
    spec
}

/// A claim adds and overwrites labels and annotations, but removes none. The scheduler adds its own
/// annotations to either pod.
fn is_metadata_compatible(warm: &ObjectMeta, claimed: &ObjectMeta) -> bool {
    warm.labels.keys().all(|key| key == TEMPLATE_LABEL || claimed.labels.contains_key(key))
        && warm
            .annotations
            .keys()
            .all(|key| SYSTEM.contains(&key.as_str()) || claimed.annotations.contains_key(key))
        && warm.finalizers == claimed.finalizers
}

/// Compares the labels and annotations that take effect only when a container starts. Those in
/// environment variables can also select a mount, through `subPathExpr`.
fn has_same_start_metadata(warm: Option<&ObjectMeta>, claimed: &Pod) -> bool {
    let empty = ObjectMeta::default();
    let warm = warm.unwrap_or(&empty);
    let metadata = claimed.metadata.as_ref().unwrap_or(&empty);
    let is_same_annotation = |key: &str| warm.annotations.get(key) == metadata.annotations.get(key);
    // The pool's label is not in the template, but all of its pods have it.
    let is_same_label =
        |key: &str| key == POOL_LABEL || warm.labels.get(key) == metadata.labels.get(key);
    let mut references = claimed
        .spec
        .iter()
        .flat_map(|spec| spec.containers.iter().chain(&spec.init_containers))
        .flat_map(|container| &container.env)
        .filter_map(|variable| variable.value_from.as_ref()?.field_ref.as_ref())
        .filter_map(|field| field.field_path.strip_suffix("']")?.split_once("['"));
    START_ANNOTATIONS.into_iter().all(is_same_annotation)
        && references.all(|(map, key)| match map {
            "metadata.labels" => is_same_label(key),
            _ => is_same_annotation(key),
        })
}
