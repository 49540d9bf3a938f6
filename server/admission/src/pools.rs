//! Admits claims from a SandboxPool. A claim is admitted as the pod that it would create, so that
//! the caller cannot get a pod that it could not have created. Apply then substitutes a ready pod.

mod inputs;
mod warm;

use std::{cell::RefCell, collections::BTreeSet};

use boss_proto::{
    key::Key,
    kind::Kind,
    limits::{BATCH_BYTES_MAX, COMMAND_OPERATIONS_MAX, NAME_LEN_MAX},
    object::Resource,
    pools::{BATCH_MAX, CLAIM_ANNOTATION, COLD, POOL_LABEL, TEMPLATE_LABEL},
    raft::v1::{Claim, Operation, operation::Action},
    references,
    v1::{
        ClaimRequest, LabelRequirement, NodeSelectorTerm, Object, ObjectMeta, OwnerReference, Pod,
        PodSpec, PreferredTerm, RequestId, SandboxPool, object::Body,
    },
    wire::Wire,
};
use boss_raft_state::{Digest, Record, View, feasible::HOSTNAME_LABEL, pools, rbac::Attributes};
use boss_server_access::{auth::Identity, error::Refusal};
use boss_server_objects::{network_policy::claims, nodes};
use prost::Message;

pub use self::{inputs::is_policy_params, warm::CONTROLLER};
use super::{
    AdmissionContext, DEFAULT_NAMESPACE, LeaderInputs, check_credential, checks, names, runtime,
};

/// The maximum length of a caller-chosen request id.
const ID_BYTES_MAX: usize = 256;
/// A dash and the generated part of a pod's name.
const SUFFIX_LEN: usize = 6;
/// The maximum number of unresponsive nodes listed in a new pod's affinity.
const AVOIDED_NODES_MAX: usize = 32;

/// The outstanding claims of one request.
pub struct Claims<'a> {
    /// The claim request.
    pub request: &'a ClaimRequest,
    /// The indexes of the outstanding claims within the request.
    pub indexes: &'a [u32],
    /// The nodes whose heartbeats are overdue at the leader.
    pub silent_nodes: &'a BTreeSet<String>,
}

/// Returns the key of the pool that a request names.
#[must_use]
pub fn pool_key(request: &ClaimRequest) -> Key {
    let namespace = Some(&*request.namespace).filter(|namespace| !namespace.is_empty());
    Key::new(Kind::SandboxPool, namespace.unwrap_or(DEFAULT_NAMESPACE), &*request.pool)
}

/// Returns the value of [`TEMPLATE_LABEL`] for the pool's current pods. The hash covers the
/// template, the namespace's minimum isolation and the pool's `inputs`, so changing any of them
/// replaces the unclaimed pods.
pub fn template_hash(view: &View, pool: &Record) -> String {
    let template = pool.object.template().map(Wire::to_vec).unwrap_or_default();
    let min_isolation = runtime::min_isolation(view, &pool.key.namespace);
    let versions = inputs::versions(view, pool);
    let mut parts = vec![pool.metadata().uid.as_bytes(), min_isolation.as_bytes(), &template];
    parts.extend(versions.iter().map(String::as_bytes));
    let digest = Digest::of(&parts);
    format!("{:032x}", u128::from_be_bytes(digest.to_bytes()))
}

/// Builds a pod from the pool's template, without an owner.
fn pod_from_template(pool: &Record) -> Pod {
    let template = pool.object.template().cloned().unwrap_or_default();
    let ObjectMeta { mut labels, mut annotations, finalizers, .. } =
        template.metadata.unwrap_or_default();
    labels.insert(POOL_LABEL.to_owned(), pool.key.name.clone());
    annotations.remove(CLAIM_ANNOTATION);
    let prefix = pool.key.name.get(..NAME_LEN_MAX - SUFFIX_LEN).unwrap_or(&pool.key.name);
    let metadata = ObjectMeta {
        namespace: pool.key.namespace.clone(),
        generate_name: format!("{}-", prefix.trim_end_matches('-')),
        labels,
        annotations,
        finalizers,
        ..ObjectMeta::default()
    };
    Pod { metadata: Some(metadata), spec: template.spec, ..Pod::default() }
}

/// An unclaimed pod of the pool, with this template hash.
pub fn warm_pod(pool: &Record, hash: &str) -> Pod {
    let mut pod = pod_from_template(pool);
    let metadata = pod.metadata.get_or_insert_default();
    metadata.labels.insert(TEMPLATE_LABEL.to_owned(), hash.to_owned());
    metadata.owner_references = vec![OwnerReference {
        kind: Kind::SandboxPool.to_string(),
        name: pool.key.name.clone(),
        uid: pool.metadata().uid.clone(),
        controller: true,
        block_owner_deletion: true,
    }];
    // The template's expiry and idle policy begin with the claim.
    pools::copy_claimable(&PodSpec::default(), pod.spec.get_or_insert_default());
    pod
}

/// Returns the operations for as many of the claims as fit into one log entry, and at least one.
pub fn admit(
    view: &View,
    identity: &Identity,
    claims: &Claims<'_>,
    inputs: LeaderInputs<'_>,
) -> Result<Vec<Operation>, Refusal> {
    check_credential(view, identity)?;
    let Claims { request, indexes, silent_nodes } = *claims;
    let caller = identity.caller();
    let notes = RefCell::default();
    let context_for = |index: u32| AdmissionContext {
        view,
        identity,
        caller: &caller,
        request_id: request_id(view, request, index),
        inputs,
        dry_run: false,
        notes: &notes,
    };
    let key = pool_key(request);
    let first = context_for(indexes.first().copied().unwrap_or_default());
    Attributes::to_claim(&key).iter().try_for_each(|attributes| first.authorize(attributes))?;
    let key = checks::validate_key(key)?;
    check_request(request)?;
    let mut admitted: Option<(Operation, Claim)> = None;
    let mut operations = Vec::new();
    let mut bytes = 0;
    for index in indexes.iter().take(COMMAND_OPERATIONS_MAX) {
        let context = context_for(*index);
        let operation = if context.previously_written_key().is_some() {
            // Apply serves a retry from the deduplication table, even if the pool has changed or
            // been deleted.
            let claim = Claim { pool: Some(key.to_proto()), ..Claim::default() };
            context.operation(&key, None, None, Action::Claim(claim))
        } else {
            let (operation, mut claim) = match admitted.clone() {
                Some(cached) => cached,
                None => match context.claim_from(&key, request, silent_nodes) {
                    Ok(new) => admitted.insert(new).clone(),
                    Err(refusal) if operations.is_empty() => return Err(refusal),
                    Err(_) => break,
                },
            };
            claim.pod.iter_mut().try_for_each(|pod| context.rename_pod(pod))?;
            let action = Some(Action::Claim(claim));
            Operation { request_id: context.request_id.clone(), action, ..operation }
        };
        bytes += operation.encoded_len();
        if bytes > BATCH_BYTES_MAX && !operations.is_empty() {
            break;
        }
        operations.push(operation);
    }
    Ok(operations)
}

fn check_request(request: &ClaimRequest) -> Result<(), Refusal> {
    if request.count > BATCH_MAX {
        let problem = format!("is {}, the limit is {BATCH_MAX}", request.count);
        return Err(Refusal::invalid("count", problem, "make several calls"));
    }
    match request.request_id.as_ref().map(|id| id.nonce.len()) {
        Some(len) if !(1..=ID_BYTES_MAX).contains(&len) => {
            let hint = format!("send 1 to {ID_BYTES_MAX} bytes");
            Err(Refusal::invalid("requestId.nonce", format!("has {len} bytes"), hint))
        }
        _ => Ok(()),
    }
}

/// Derives the request id of one claim. An id without a revision was chosen by the caller and may
/// be reused by another process, so it is looked up in the whole deduplication table.
fn request_id(view: &View, request: &ClaimRequest, index: u32) -> Option<RequestId> {
    let id = request.request_id.as_ref()?;
    let pool = pool_key(request).to_string();
    let nonce = Digest::of(&[b"claim", pool.as_bytes(), &id.nonce, &index.to_le_bytes()]);
    let seen_revision = match id.seen_revision {
        0 => view.requests().floor().0,
        revision => revision,
    };
    Some(RequestId { seen_revision, nonce: nonce.to_bytes().to_vec().into() })
}

impl AdmissionContext<'_> {
    /// Admits one claim, and returns its operation and its action separately.
    fn claim_from(
        &self,
        key: &Key,
        request: &ClaimRequest,
        silent_nodes: &BTreeSet<String>,
    ) -> Result<(Operation, Claim), Refusal> {
        let pool =
            self.view.get(key).filter(|record| SandboxPool::from_object(&record.object).is_some());
        let pool = pool.ok_or_else(|| Refusal::NotFound { key: key.clone() })?;
        if pool.is_terminating() {
            return Err(Refusal::BeingDeleted { key: key.clone() });
        }
        let mut object = claimed_pod(pool, request)?.into_object();
        names::generate(self, &mut object)?;
        let (object, pod_key) = super::take_object(Some(object))?;
        let mut operation = self.admit_create(object, pod_key)?;
        let mut pod = match operation.action.take() {
            Some(Action::Create(create)) => create.object,
            _ => None,
        };
        let mut template_hash = template_hash(self.view, pool);
        if let Some(Body::Pod(pod)) = pod.as_mut().and_then(|object| object.body.as_mut()) {
            if !self.can_use_warm_pod(pool, &template_hash, pod) {
                // No warm pod has an empty hash, so apply creates the admitted pod instead.
                template_hash.clear();
            }
            avoid_unresponsive_nodes(self.view, pod, silent_nodes);
        }
        // List only nodes that hold the pool's pods: after an election, the leader has no heartbeat
        // from any node yet.
        let unclaimed = pools::pods_of_template(self.view, pool, &template_hash);
        let nodes = unclaimed
            .take_while(|_| !silent_nodes.is_empty())
            .filter_map(|pod| silent_nodes.get(&references::spec_of(&pod.object)?.node_name));
        let silent_nodes = nodes.collect::<BTreeSet<_>>().into_iter().cloned().collect();
        let warm = pools::pods_of_template(self.view, pool, &template_hash).next();
        let needs_new_pod = warm
            .zip(pod.as_ref())
            .is_some_and(|(warm, claimed)| claims::revokes_access(self.view, warm, claimed));
        // An empty hash matches no warm pod, which forces a cold start.
        let template_hash = if needs_new_pod { String::new() } else { template_hash };
        let claim = Claim {
            pool: Some(key.to_proto()),
            pool_uid: pool.metadata().uid.clone(),
            pool_generation: pool.metadata().generation,
            template_hash,
            pod,
            silent_nodes,
        };
        Ok((operation, claim))
    }

    /// Gives a copy of the admitted pod a name and a uid of its own.
    fn rename_pod(&self, pod: &mut Object) -> Result<(), Refusal> {
        if let Some(metadata) = pod.metadata_mut() {
            metadata.name.clear();
            metadata.uid = (self.inputs.uid)().to_string();
        }
        names::generate(self, pod)
    }
}

/// Adds node affinity that avoids unresponsive nodes, which the scheduler treats as ready until
/// they are marked as lost. It is only a preference, so that a pod that fits nowhere else can wait
/// for such a node.
fn avoid_unresponsive_nodes(view: &View, pod: &mut Pod, silent_nodes: &BTreeSet<String>) {
    let is_ready = |name: &&String| {
        let node = view.get(&Key::cluster(Kind::Node, name.as_str()));
        node.and_then(|record| record.node()).is_some_and(nodes::is_ready)
    };
    let values: Vec<String> =
        silent_nodes.iter().filter(is_ready).take(AVOIDED_NODES_MAX).cloned().collect();
    if values.is_empty() {
        return;
    }
    let key = HOSTNAME_LABEL.to_owned();
    let operator = "NotIn".to_owned();
    let match_expressions = vec![LabelRequirement { key, operator, values }];
    let preference = Some(NodeSelectorTerm { match_expressions });
    let affinity = pod.spec.get_or_insert_default().affinity.get_or_insert_default();
    affinity.preferred.push(PreferredTerm { weight: 100, preference });
}

/// Builds the claimed pod from the template and the request's overrides.
fn claimed_pod(pool: &Record, request: &ClaimRequest) -> Result<Pod, Refusal> {
    let overrides = request.overrides.clone().unwrap_or_default();
    let override_metadata = overrides.metadata.unwrap_or_default();
    let override_spec = overrides.spec.unwrap_or_default();
    let mut claimable = PodSpec::default();
    pools::copy_claimable(&override_spec, &mut claimable);
    let ObjectMeta { labels, annotations, owner_references, .. } = override_metadata.clone();
    let settable = ObjectMeta { labels, annotations, owner_references, ..ObjectMeta::default() };
    if claimable != override_spec || settable != override_metadata {
        let hint =
            "set only labels, annotations, ownerReferences, execEnv, expiry, idle and recovery";
        return Err(Refusal::invalid(
            "overrides",
            "sets fields that are immutable on a running pod",
            hint,
        ));
    }
    let mut pod = pod_from_template(pool);
    let metadata = pod.metadata.get_or_insert_default();
    metadata.labels.extend(override_metadata.labels);
    metadata.labels.insert(POOL_LABEL.to_owned(), pool.key.name.clone());
    metadata.labels.remove(TEMPLATE_LABEL);
    metadata.annotations.extend(override_metadata.annotations);
    metadata.annotations.insert(CLAIM_ANNOTATION.to_owned(), COLD.to_owned());
    metadata.owner_references = override_metadata.owner_references;
    let spec = pod.spec.get_or_insert_default();
    spec.exec_env.extend(override_spec.exec_env);
    spec.expiry = override_spec.expiry.or(spec.expiry.take());
    spec.idle = override_spec.idle.or(spec.idle.take());
    spec.recovery = override_spec.recovery.or(spec.recovery.take());
    Ok(pod)
}
