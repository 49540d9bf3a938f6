//! Evaluates admission policies and pod security profiles for a write. Their semantics are in
//! `boss_proto::policy`; this module finds the policies and applies their results. Pure, except for
//! the cache of compiled policies.

use std::sync::{Arc, PoisonError, RwLock};

use boss_policy::{Caller, Finding, Outcome, Params, Policy, Review, profile};
use boss_proto::{
    defaults,
    intent::RunState,
    key::Key,
    kind::Kind,
    raft::v1::PolicyResult,
    references,
    v1::{ConfigMap, Namespace, Object, Pod, PodSpec, object::Body},
};
use boss_raft_state::{Record, View};
use boss_server_access::{
    auth::{NODES_GROUP, Role, SERVERS_GROUP},
    error::Refusal,
};

use super::{AdmissionContext, checks::Report, limits::Limits, metadata, pod_security, secrets};

/// A cache of compiled policies. Clones share the cache.
#[derive(Debug, Clone, Default)]
pub struct Policies(Arc<RwLock<Compiled>>);

#[derive(Debug, Clone, Default)]
struct Compiled {
    /// The cluster-wide admission epoch, which advances whenever a policy changes.
    epoch: u64,
    /// The policies, sorted by name.
    policies: Arc<[Entry]>,
}

#[derive(Debug, Clone)]
struct Entry {
    uid: String,
    resource_version: u64,
    policy: Arc<Policy>,
}

impl Policies {
    /// Whether any policy matches deletions.
    #[must_use]
    pub fn match_deletions(&self, view: &View) -> bool {
        let operation = boss_policy::Operation::Delete;
        self.current(view).iter().any(|entry| entry.policy.matches_operation(operation))
    }

    /// Returns the policies in the view, compiling only those that have changed.
    fn current(&self, view: &View) -> Arc<[Entry]> {
        let epoch = view.admission_epoch("");
        let cached = self.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        if cached.epoch == epoch {
            return cached.policies;
        }
        let policies: Arc<[Entry]> = view
            .list(Kind::AdmissionPolicy, None)
            .filter_map(|record| match &record.object.body {
                Some(Body::AdmissionPolicy(policy)) => Some((record, policy)),
                _ => None,
            })
            .map(|(record, policy)| {
                let uid = &record.metadata().uid;
                let resource_version = record.revision.0;
                let is_unchanged = |entry: &&Entry| {
                    entry.uid == *uid && entry.resource_version == resource_version
                };
                cached.policies.iter().find(is_unchanged).cloned().unwrap_or_else(|| Entry {
                    uid: uid.clone(),
                    resource_version,
                    policy: Arc::new(Policy::from_stored(policy)),
                })
            })
            .collect();
        if policies.iter().any(|entry| entry.policy.needs_recompile()) {
            return policies;
        }
        // An older view must not overwrite the cache.
        let mut compiled = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if compiled.epoch < epoch {
            *compiled = Compiled { epoch, policies: policies.clone() };
        }
        policies
    }
}

/// A write that is submitted to policies.
#[derive(Clone, Copy)]
pub(super) struct PolicyRequest<'a> {
    pub(super) operation: boss_policy::Operation,
    pub(super) key: &'a Key,
    pub(super) object: Option<&'a Object>,
    pub(super) old: Option<&'a Object>,
}

impl AdmissionContext<'_> {
    /// Applies the mutating policies, and then the defaults again.
    pub(super) fn apply_mutating_policies(
        &self,
        operation: boss_policy::Operation,
        key: &Key,
        object: &mut Object,
        stored: Option<&Record>,
        report: &mut Report,
    ) -> Result<(), Refusal> {
        let policies = self.inputs.policies.current(self.view);
        if policies.is_empty() {
            return Ok(());
        }
        // Reject an oversized object before spending time on every policy.
        self.check_size(object, stored)?;
        let old = stored.map(|stored| &*stored.object);
        // Policies see that a Secret has values, but not the values, because their findings are
        // shown to others.
        let values = secrets::take_values(object);
        let old = old.map(secrets::without_values);
        let old = old.as_deref();
        let params = |params: &Params| self.params(params);
        let request = PolicyRequest { operation, key, object: Some(object), old };
        let review = boss_policy::mutate(
            policies.iter().map(|entry| &*entry.policy),
            &self.policy_write(request),
            &params,
        );
        self.record_review(&review)?;
        if let Some(mutated) = review.mutated {
            *object = mutated;
            defaults::fill(object);
            Limits::for_key(self.view, key).fill_changed(old, object);
            metadata::recheck(object, report);
        }
        secrets::put_values(object, values);
        Ok(())
    }

    /// Evaluates the validating policies and the security profiles on the final object.
    pub(super) fn evaluate_policies(&self, request: PolicyRequest<'_>) -> Result<(), Refusal> {
        let policies = self.inputs.policies.current(self.view);
        if !policies.is_empty() {
            let params = |params: &Params| self.params(params);
            let reported = Self::with_status(&policies, &request);
            let request = PolicyRequest { object: reported.as_ref().or(request.object), ..request };
            let object = request.object.map(secrets::without_values);
            let old = request.old.map(secrets::without_values);
            let request =
                PolicyRequest { object: object.as_deref(), old: old.as_deref(), ..request };
            let review = boss_policy::validate(
                policies.iter().map(|entry| &*entry.policy),
                &self.policy_write(request),
                &params,
            );
            self.record_review(&review)?;
        }
        match (request.operation, request.object.and_then(|object| object.body.as_ref())) {
            (
                boss_policy::Operation::Create | boss_policy::Operation::Update,
                Some(Body::Pod(pod)),
            ) if !is_spec_unchanged(request.old, pod) => {
                self.record_review(&self.review_profiles(&request.key.namespace, pod))?;
                self.record_review(&self.review_node_access(&request.key.namespace, pod))
            }
            (_, Some(Body::Pod(_))) => Ok(()),
            (boss_policy::Operation::Create | boss_policy::Operation::Update, Some(_)) => {
                self.record_review(&self.review_template(&request))
            }
            _ => Ok(()),
        }
    }

    /// Adds the denials of the security profiles to a report that already has problems, so that the
    /// author can fix everything at once.
    pub(super) fn add_denials(&self, key: &Key, object: &Object, report: &mut Report) {
        let Some(spec) = references::spec_of(object).filter(|_| !report.is_empty()) else { return };
        let pod = pod_with_defaults(object, spec);
        let reviews = [
            self.review_profiles(&key.namespace, &pod),
            self.review_node_access(&key.namespace, &pod),
        ];
        for finding in reviews.into_iter().flat_map(|review| review.findings) {
            if finding.result == Outcome::Denied {
                let problem = format!("would also reject the pod: {}", finding.message);
                report.add("metadata.namespace", problem, "");
            }
        }
    }

    /// Evaluates the security profiles on a workload's pod template. Denials become warnings,
    /// because the pods would otherwise be rejected later and unnoticed. Node access depends on the
    /// author's permissions, so it is enforced now.
    fn review_template(&self, request: &PolicyRequest<'_>) -> Review {
        let Some(object) = request.object else { return Review::default() };
        let Some(spec) = references::spec_of(object) else { return Review::default() };
        // The template's labels and annotations reach its containers through the downward API.
        let is_changed = request.old.is_none_or(|old| old.template() != object.template());
        // Also review a scale-up, because an old ReplicaSet can start pods from a template that the
        // Deployment's author has since replaced.
        let is_scaled_up = request.key.kind == Kind::ReplicaSet
            && request.old.is_some_and(|old| old.replicas() < object.replicas());
        if !is_changed && !is_scaled_up {
            return Review::default();
        }
        let pod = pod_with_defaults(object, spec);
        let mut review = self.review_profiles(&request.key.namespace, &pod);
        for finding in
            review.findings.iter_mut().filter(|finding| finding.result == Outcome::Denied)
        {
            finding.result = Outcome::Warned;
            finding.message = format!("its pods will be refused: {}", finding.message);
        }
        review.findings.extend(self.review_node_access(&request.key.namespace, &pod).findings);
        review
    }

    fn review_node_access(&self, namespace: &str, pod: &Pod) -> Review {
        let finding = pod
            .spec
            .as_ref()
            .and_then(|spec| pod_security::node_access(self.view, self.caller, namespace, spec));
        Review { findings: finding.into_iter().collect(), ..Review::default() }
    }

    /// Evaluates the security profiles selected by the namespace's labels.
    fn review_profiles(&self, namespace: &str, pod: &Pod) -> Review {
        let findings = self.namespace(namespace).map(|namespace| {
            profile::findings(namespace, profile::Version::from_namespace(namespace), pod)
        });
        Review { findings: findings.unwrap_or_default(), ..Review::default() }
    }

    /// Returns the stored object with the new status. A status update writes nothing else, so
    /// policies must not see the other submitted fields. Returns `None` if no policy matches status
    /// updates.
    fn with_status(policies: &[Entry], request: &PolicyRequest<'_>) -> Option<Object> {
        let has_status_policy = || {
            policies
                .iter()
                .any(|entry| entry.policy.matches_operation(boss_policy::Operation::Status))
        };
        let (Some(submitted), Some(stored)) = (request.object, request.old) else { return None };
        if request.operation != boss_policy::Operation::Status || !has_status_policy() {
            return None;
        }
        let mut object = stored.clone();
        object.copy_status_from(submitted).then_some(object)
    }

    fn policy_write<'b>(&'b self, request: PolicyRequest<'b>) -> boss_policy::Write<'b> {
        let PolicyRequest { operation, key, object, old } = request;
        let groups = &self.identity.groups;
        // Controllers act on behalf of users and are not exempt, so a template cannot bypass a
        // policy.
        let is_system = self.identity.role != Role::Controller
            && groups.iter().any(|group| group == SERVERS_GROUP || group == NODES_GROUP);
        boss_policy::Write {
            operation,
            kind: key.kind,
            namespace: &key.namespace,
            name: &key.name,
            object,
            old,
            namespace_object: self.namespace(&key.namespace),
            caller: Caller { username: &self.identity.username, groups, is_system },
            dry_run: self.dry_run,
        }
    }

    fn namespace(&self, name: &str) -> Option<&Namespace> {
        match &self.view.get(&Key::cluster(Kind::Namespace, name))?.object.body {
            Some(Body::Namespace(namespace)) => Some(namespace),
            _ => None,
        }
    }

    fn params(&self, params: &Params) -> Option<&ConfigMap> {
        match &self
            .view
            .get(&Key::new(Kind::ConfigMap, &*params.namespace, &*params.name))?
            .object
            .body
        {
            Some(Body::ConfigMap(map)) => Some(map),
            _ => None,
        }
    }

    /// Records the findings for the Raft log, or fails if any is a denial.
    fn record_review(&self, review: &Review) -> Result<(), Refusal> {
        let denials: Vec<Finding> = review.denials().cloned().collect();
        if !denials.is_empty() {
            return Err(Refusal::Policies(denials));
        }
        let mut notes = self.notes.borrow_mut();
        notes.evaluated_policies |= review.matched > 0 || review.depends_on_labels;
        notes.findings.extend(review.findings.iter().map(|finding| PolicyResult {
            policy: finding.policy.clone(),
            result: finding.result.as_str().to_owned(),
            message: finding.message.clone(),
        }));
        Ok(())
    }
}

/// Returns whether the pod's spec is unchanged for the purposes of security profiles, which only
/// control what may start. A pod that predates its namespace's label can still be relabeled, given
/// a deadline or stopped, and have its finalizers removed.
fn is_spec_unchanged(old: Option<&Object>, pod: &Pod) -> bool {
    let (Some(old), Some(new)) = (old.and_then(references::spec_of), &pod.spec) else {
        return false;
    };
    let run_state = match RunState::of(new) {
        Ok(RunState::Stopped) => old.run_state.clone(),
        // Suspending, hibernating and resuming start nothing.
        Ok(RunState::Running | RunState::Suspended | RunState::Hibernated)
            if RunState::of(old) != Ok(RunState::Stopped) =>
        {
            old.run_state.clone()
        }
        Ok(RunState::Running | RunState::Suspended | RunState::Hibernated) | Err(_) => {
            new.run_state.clone()
        }
    };
    let queues_start = new.queue.is_some() && RunState::of(old) == Ok(RunState::Stopped);
    *old == PodSpec {
        run_state,
        active_deadline_seconds: old.active_deadline_seconds,
        expiry: old.expiry.clone(),
        idle: old.idle.clone(),
        hibernation: old.hibernation.clone(),
        move_request: old.move_request.clone(),
        queue: if queues_start { new.queue.clone() } else { old.queue.clone() },
        ..new.clone()
    }
}

/// Returns the pod that an object with this pod spec is, or that its template creates.
pub(super) fn pod_with_defaults(object: &Object, spec: &PodSpec) -> Pod {
    let metadata =
        object.template().map_or(object.metadata(), |template| template.metadata.as_ref());
    let mut spec = spec.clone();
    defaults::fill_pod(&mut spec);
    Pod { metadata: metadata.cloned(), spec: Some(spec), ..Pod::default() }
}
