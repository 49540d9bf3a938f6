//! Admission: authorizes a write, applies defaults, validates it, and builds the operation that is
//! proposed to Raft. Pure: the same view, caller and write always produce the same operation.
//!
//! `phases` splits a write into mutation, validation and finalization. `change` lists the steps of
//! each phase, and `handlers` those that are specific to a kind.
//!
//! It knows neither the write path nor the controllers, which both call it.

#![warn(missing_docs)]

mod accounts;
mod autoscalers;
mod built_images;
mod built_in;
mod change;
mod checks;
mod collection;
pub mod custom;
mod deletion;
mod ephemeral_containers;
mod escalation;
pub mod events;
mod exec_user;
mod fast_sandbox;
mod handlers;
mod ignored;
pub mod image_keys;
pub mod impersonation;
mod ingresses;
mod inodes;
mod kubernetes;
mod leases;
mod lifetime;
mod limits;
mod merge;
mod metadata;
mod names;
mod network_change;
pub mod network_encryption;
mod network_policies;
mod node_name;
mod node_restriction;
mod owners;
mod phases;
mod pid_one;
mod pod_phase;
mod pod_security;
mod pod_times;
mod policies;
pub mod pools;
pub mod priority;
mod queue;
mod resize;
mod revocations;
pub mod role_confirmation;
mod run_state;
pub mod runtime;
mod sandbox_access;
mod secrets;
mod selector_overlap;
mod services;
mod shared_network;
mod snapshots;
mod storage;
mod storage_snapshots;
pub mod subresources;
mod successors;
pub mod token_secrets;
mod txn;
mod unimplemented;
pub mod upgrade;
mod validate;
pub mod webhooks;
mod write;

use std::{cell::RefCell, sync::Arc};

use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    limits::POLICY_WARNINGS_MAX,
    raft::v1::{
        self as log, Admitted, Caller, Operation, PolicyResult, operation::Action as Proposed,
    },
    v1::{self, Object, Preconditions, RequestId},
};
use boss_raft_state::{
    ApplyVersion, Record, View, credentials::revokes_own_credential, rbac::Attributes,
};
use boss_server_access::{
    auth::{Identity, SERVERS_GROUP},
    error::Refusal,
    sealing::Sealer,
};
use boss_server_objects::ingress;
use prost::Message;

use self::{
    checks::Report,
    handlers::{Request, handler},
    merge::Manager,
    phases::PendingOperation,
    policies::PolicyRequest,
};
pub use self::{
    collection::{Collection, collect},
    deletion::review_deletion,
    escalation::check_exec,
    exec_user::ExecUser,
    policies::Policies,
    revocations::{REVOCATION_MARGIN, covers_revocation, keep_later_expiry},
    sandbox_access::check_port_access,
    write::Write,
};

/// The namespace of objects whose manifest does not specify one.
pub const DEFAULT_NAMESPACE: &str = "default";
/// The built-in namespaces that Kubernetes clients expect.
pub const KUBERNETES_NAMESPACES: [&str; 2] = ["kube-public", "kube-system"];

/// Inputs that the leader supplies, so that admission itself needs neither a clock nor randomness.
#[derive(Clone, Copy)]
pub struct LeaderInputs<'a> {
    /// Generates uids for new objects.
    pub uid: &'a dyn Fn() -> Uid,
    /// The wall-clock time, for the timestamps of field managers.
    pub now_ms: u64,
    /// The number of earlier attempts whose generated name was already taken.
    pub attempt: u32,
    /// The cluster's compiled admission policies.
    pub policies: &'a Policies,
    /// Unseals stored Secrets that are being changed, and seals the proposed ones.
    pub sealer: &'a Sealer,
    /// The settings that determine which Ingresses are served; `None` without an Ingress listener.
    pub ingress: Option<&'a ingress::Settings>,
    /// The responses of webhooks. If `None`, a write that needs one is refused as pending.
    pub webhooks: Option<&'a webhooks::Calls>,
    /// Whether the server has derived the new pod from an admitted one.
    pub is_fork: bool,
}

/// Runs all phases of admission, and returns the operation to propose.
pub fn admit(
    view: &View,
    identity: &Identity,
    write: Write,
    inputs: LeaderInputs<'_>,
) -> Result<Operation, Refusal> {
    phases::mutate(view, identity, write, inputs)?
        .validate(identity, inputs)?
        .finalize(identity, inputs)
}

/// Returns the policy warnings for the caller of an admitted write.
#[must_use]
pub fn warnings(operation: &Operation) -> Vec<String> {
    let inner = match &operation.action {
        Some(Proposed::Txn(txn)) => txn.success.iter().chain(&txn.failure),
        _ => [].iter().chain(&[]),
    };
    let results = inner.chain([operation]).flat_map(|operation| &operation.admitted);
    let warned = results
        .flat_map(|admitted| &admitted.policies)
        .filter(|finding| finding.result == "warned");
    warned
        .map(|finding| {
            if webhooks::is_source(&finding.policy) {
                finding.message.clone()
            } else {
                format!("policy {}: {}", finding.policy, finding.message)
            }
        })
        .take(POLICY_WARNINGS_MAX)
        .collect()
}

/// Checks that the caller's credential has not been revoked as of this view.
pub fn check_credential(view: &View, identity: &Identity) -> Result<(), Refusal> {
    view.check_credential(identity.credential_info()).map_err(Refusal::Revoked)
}

/// Authorizes a request. Denies by default.
pub fn authorize(
    view: &View,
    identity: &Identity,
    attributes: &Attributes<'_>,
) -> Result<(), Refusal> {
    check_credential(view, identity)?;
    let decision = view.rules().authorize(identity.subject_names(), attributes);
    if decision.allowed {
        Ok(())
    } else {
        Err(Refusal::Forbidden { reason: decision.reason.to_string() })
    }
}

struct AdmissionContext<'a> {
    view: &'a View,
    identity: &'a Identity,
    caller: &'a Caller,
    request_id: Option<RequestId>,
    inputs: LeaderInputs<'a>,
    dry_run: bool,
    notes: &'a RefCell<AdmissionNotes>,
}

/// Results collected during admission, which are recorded in the Raft log.
#[derive(Default)]
struct AdmissionNotes {
    /// The grant that allowed the first authorization check, which is the one for the write itself.
    allowed_by: Option<Arc<str>>,
    findings: Vec<PolicyResult>,
    /// Whether a policy evaluated the object, in which case the result also depends on the stored
    /// version.
    evaluated_policies: bool,
    /// The subresource of an update, by which webhooks are matched.
    subresource: &'static str,
    /// Whether the object is admitted only for a comparison, and is never written.
    skips_webhooks: bool,
}

impl AdmissionContext<'_> {
    /// The mutation phase of any write.
    fn mutate(&self, write: Write) -> Result<PendingOperation, Refusal> {
        match write {
            Write::Create(request) => self.create(request.object, request.field_manager),
            Write::Update(request) => self.update(request.object, request.field_manager),
            Write::UpdateStatus(request) => Ok(self.update_status(request.object)?.into()),
            Write::Patch(request) => self.patch(request),
            Write::Apply(request) => self.apply(request),
            Write::Delete(request) => Ok(self.delete(request)?.into()),
            Write::DeleteCollection(_) | Write::Claim(_) => {
                Err(Refusal::invalid("operation", "is a batch, not a single write", ""))
            }
            Write::Txn(request) => self.txn(request),
        }
    }

    fn authorize(&self, attributes: &Attributes<'_>) -> Result<(), Refusal> {
        let decision = self.view.authorize(self.caller, attributes);
        if !decision.allowed {
            return Err(Refusal::Forbidden { reason: decision.reason.to_string() });
        }
        self.notes.borrow_mut().allowed_by.get_or_insert(decision.reason);
        Ok(())
    }

    fn create(&self, object: Option<Object>, manager: String) -> Result<PendingOperation, Refusal> {
        let mut object = object;
        if let Some(object) = &mut object {
            names::generate(self, object)?;
        }
        let (object, key) = take_object(object)?;
        if revokes_own_credential(self.caller, &object) {
            // Logging out requires no permission.
            self.check_own_revocation(&key, &object)?;
        } else {
            self.authorize(&Attributes::for_object("create", &key))?;
        }
        self.mutate_object(boss_policy::Operation::Create, key, object, Manager::Writer(manager))
    }

    fn update(&self, object: Option<Object>, manager: String) -> Result<PendingOperation, Refusal> {
        let (object, key) = take_object(object)?;
        self.authorize(&Attributes::for_object("update", &key))?;
        // Admission of these kinds does not depend on the stored version.
        let any_revision = matches!(key.kind, Kind::ConfigMap | Kind::ServiceAccount)
            && self.identity.node().is_none();
        let manager = Manager::Writer(manager);
        let mut pending =
            self.mutate_object(boss_policy::Operation::Update, key, object, manager)?;
        pending.operation.any_revision = any_revision;
        Ok(pending)
    }

    fn update_status(&self, object: Option<Object>) -> Result<Operation, Refusal> {
        let (object, key) = take_object(object)?;
        self.authorize(&Attributes::for_object("update", &key).with_subresource("status"))?;
        self.admit_status_update(object, &key)
    }

    /// Admits a status update that has already been authorized.
    fn admit_status_update(&self, mut object: Object, key: &Key) -> Result<Operation, Refusal> {
        self.check_supported_fields(&mut object)?;
        let stored = self.in_version_of(&object, self.view.get(key).cloned())?;
        let stored = stored.as_deref();
        let mut report = Report::default();
        let preconditions = metadata::take_preconditions(&mut object, &mut report);
        if !key.kind.has_status() {
            report.add("status", "does not exist in objects of this kind", "");
        }
        let old = stored.map(|stored| &*stored.object);
        if report.is_empty() {
            self.apply_mutating_webhooks(boss_policy::Operation::Status, key, &mut object, old)?;
        }
        let request =
            Request { context: self, key, is_create: false, stored, manager: &Manager::CALLER };
        handler(&mut object)?.admit_status(&request, &mut report)?;
        if let Some(stored) = stored {
            node_restriction::check_update_status(self.identity, key, &stored.object)?;
        }
        report.finish()?;
        self.check_supported_values(&object)?;
        self.check_size(&object, stored)?;
        self.evaluate_policies(PolicyRequest {
            operation: boss_policy::Operation::Status,
            key,
            object: Some(&object),
            old,
        })?;
        self.check_validating_webhooks(boss_policy::Operation::Status, key, &object, old)?;
        self.finalize_custom(stored, &mut object, &Manager::CALLER, "status")?;
        let action = Proposed::UpdateStatus(log::UpdateStatus { object: Some(object) });
        Ok(self.operation(key, stored, preconditions, action))
    }

    fn delete(&self, delete: v1::DeleteRequest) -> Result<Operation, Refusal> {
        let v1::DeleteRequest {
            key,
            preconditions,
            grace_period_seconds,
            absence_proven,
            propagation,
            evict,
            ..
        } = delete;
        let key = checks::key(key)?;
        match self.authorize(&Attributes::for_object("delete", &key)) {
            Err(_)
                if evict
                    && self.view.apply_version()
                        >= boss_raft_state::ApplyVersion::WITH_LARGE_OBJECTS =>
            {
                self.authorize(&Attributes::to_evict(&key))?;
            }
            decision => decision?,
        }
        built_in::check_delete(&key)?;
        self.check_snapshot_delete(&key)?;
        let stored = self.view.get(&key);
        checks::check_grace_period(grace_period_seconds)?;
        if v1::Propagation::try_from(propagation).is_err() {
            let problem = format!("{propagation} is unknown");
            return Err(Refusal::invalid(
                "propagation",
                problem,
                "use background, foreground or orphan",
            ));
        }
        if absence_proven && self.identity.node().is_none() && !self.is_server() {
            let reason =
                "only the agent of the pod's node can confirm that its sandbox was removed"
                    .to_owned();
            return Err(Refusal::Forbidden { reason });
        }
        node_restriction::check_delete(
            self.identity,
            &key,
            stored.map(|stored| &*stored.object),
            absence_proven,
        )?;
        if evict {
            self.review_eviction(&key)?;
        } else {
            self.review_deletion(&key, grace_period_seconds)?;
        }
        self.check_custom_key(&key)?;
        self.warn_about_custom_objects(&key);
        let delete = log::Delete {
            key: Some(key.to_proto()),
            grace_period_seconds,
            absence_proven,
            propagation,
            evict,
        };
        Ok(self.operation(
            &key,
            stored.map(|stored| &**stored),
            preconditions,
            Proposed::Delete(delete),
        ))
    }

    fn is_server(&self) -> bool {
        self.identity.groups.iter().any(|group| group == SERVERS_GROUP)
    }

    /// Returns the later of this leader's clock and the registry's time. A previous leader's clock
    /// may have been ahead, and the timestamps that it wrote must stay valid.
    fn now_s(&self) -> u64 {
        self.inputs.now_ms.max(self.view.time_ms()) / 1_000
    }

    /// Checks the size limit. A terminating object may keep the size that its deletion markers gave
    /// it, so that its deletion can still be completed.
    fn check_size(&self, object: &Object, stored: Option<&Record>) -> Result<(), Refusal> {
        let terminating_bytes = stored
            .filter(|stored| stored.is_terminating())
            .map_or(0, |stored| stored.encoded().len());
        let max_at =
            |version| self.view.limits().bytes_max_of(version, object).max(terminating_bytes);
        let bytes = object.encoded_len();
        let max = max_at(self.view.apply_version());
        if bytes <= max {
            return Ok(());
        }
        match max_at(ApplyVersion::NEWEST) {
            newest_max if bytes <= newest_max => {
                Err(upgrade::size_not_yet_supported("objects", max))
            }
            max => Err(Refusal::TooLarge { bytes, max }),
        }
    }

    /// Adds a warning for the caller. `source` takes the place of a policy name.
    fn warn(&self, source: &str, message: String) {
        let result = boss_policy::Outcome::Warned.as_str().to_owned();
        let finding = PolicyResult { policy: source.to_owned(), result, message };
        self.notes.borrow_mut().findings.push(finding);
    }

    fn operation(
        &self,
        key: &Key,
        stored: Option<&Record>,
        preconditions: Option<Preconditions>,
        action: Proposed,
    ) -> Operation {
        self.complete(self.base_operation(key, stored, preconditions), action)
    }

    /// Returns an operation with the caller and the state that admission saw, but no action.
    fn base_operation(
        &self,
        key: &Key,
        stored: Option<&Record>,
        preconditions: Option<Preconditions>,
    ) -> Operation {
        Operation {
            request_id: self.request_id.clone(),
            caller: Some(self.caller.clone()),
            preconditions,
            admission_epoch: self.view.admission_epoch(&key.namespace),
            admitted_revision: stored.map_or(0, |stored| stored.revision.0),
            ..Operation::default()
        }
    }

    /// Adds the action, and takes the admission results for the Raft log.
    fn complete(&self, operation: Operation, action: Proposed) -> Operation {
        let AdmissionNotes { allowed_by, findings, .. } = self.notes.take();
        let admitted = Admitted {
            allowed_by: allowed_by.map_or_else(String::new, |reason| reason.to_string()),
            policies: findings,
        };
        Operation { action: Some(action), admitted: Some(admitted), ..operation }
    }
}

/// Checks that the object is present and of a known kind, defaults its namespace, and returns it
/// with its key.
fn take_object(object: Option<Object>) -> Result<(Object, Key), Refusal> {
    let mut object =
        object.ok_or_else(|| Refusal::invalid("object", "is missing", "send an object"))?;
    let Some(kind) = object.kind() else {
        if object.custom().is_some() {
            return Err(Refusal::invalid(
                "resource",
                "is not the name of a CustomResourceDefinition",
                "create the definition first",
            ));
        }
        return Err(Refusal::invalid(
            "object",
            "is of a kind that this server does not support",
            "use a server of the same version",
        ));
    };
    checks::check_type_meta(&object, kind)?;
    object.fill_type_meta();
    if object.metadata().is_none() {
        return Err(Refusal::invalid("metadata", "is missing", "set at least metadata.name"));
    }
    let key = resolve_key(&mut object, kind)?;
    Ok((object, key))
}

fn resolve_key(object: &mut Object, kind: Kind) -> Result<Key, Refusal> {
    let Some(metadata) = object.metadata_mut() else {
        return Err(Refusal::invalid("metadata", "is missing", "set at least metadata.name"));
    };
    if kind.is_namespaced() && metadata.namespace.is_empty() {
        DEFAULT_NAMESPACE.clone_into(&mut metadata.namespace);
    }
    let key = Key::new(kind, &*metadata.namespace, &*metadata.name);
    checks::validate_key(key).map_err(|refusal| refusal.with_prefix("metadata"))
}

#[cfg(test)]
mod tests;
