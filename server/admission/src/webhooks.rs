//! Admission webhooks. Admission stays pure: when it lacks a webhook's response, it records the
//! call in [`Calls`] and fails with [`Refusal::WebhookPending`]. The write path then makes the
//! call and runs admission again. A caller that does not do so cannot bypass a webhook.
//!
//! ValidatingAdmissionPolicies get the same requests, just before the validating webhooks.

pub(crate) mod bindings;
mod calls;
mod matching;
mod once;
mod policies;
pub(crate) mod program;
mod response;
mod review;
mod token_volume;
mod versions;

use boss_policy::Operation as Verb;
use boss_proto::{
    key::Key,
    v1::{Object, ObjectMeta},
};
use boss_raft_state::View;
use boss_server_access::{auth::Identity, error::Refusal};
use serde_json::{Value, json};

pub(super) use self::once::{first_container, keep_default_container};
pub use self::{
    calls::{Call, Calls, Conditions, Response},
    matching::{Operation, any_rule_matches, are_configured, has_reviewers},
};
pub(crate) use self::{
    calls::{VARIABLES, try_all},
    matching::pod_mutators,
};
use self::{review::Review, versions::Version};
use super::AdmissionContext;

/// The prefix of a webhook's name among the policy results of a write.
const SOURCE_PREFIX: &str = "webhook:";

/// Whether a policy result comes from a webhook or a ValidatingAdmissionPolicy, whose warnings are passed on as they are.
pub(super) fn is_source(name: &str) -> bool {
    name.starts_with(SOURCE_PREFIX) || name.starts_with(policies::SOURCE_PREFIX)
}

impl AdmissionContext<'_> {
    /// Returns the response to a call that is not an admission review, such as a conversion.
    pub(super) fn call_webhook(&self, call: Call) -> Result<Response, Refusal> {
        self.inputs.webhooks.ok_or_else(|| calls::pending(&call.name))?.response("", call)
    }

    /// Applies the mutating webhooks to a create, an update or a status update. Returns whether the
    /// object has changed.
    pub(super) fn apply_mutating_webhooks(
        &self,
        verb: Verb,
        key: &Key,
        object: &mut Object,
        old: Option<&Object>,
    ) -> Result<bool, Refusal> {
        let is_derived = self.inputs.is_fork || self.creates_successor();
        let source = if verb == Verb::Create && is_derived { Some(&*object) } else { old };
        let mut mutators = source.map(once::recorded).unwrap_or_default();
        once::record(object, &mutators);
        let Some(mut review) = self.review_change(verb, key, old) else { return Ok(false) };
        if verb == Verb::Create {
            review.repeated.clone_from(&mutators);
        }
        if review.matches.is_empty() {
            return Ok(false);
        }
        self.check_size(object, self.view.get(key).map(|stored| &**stored))?;
        let submitted = as_stored(self.view, verb, object, old);
        review.object = Some(submitted.clone());
        let changed_by = review.mutate()?;
        let mutated = review.object.take().filter(|mutated| *mutated != submitted);
        self.record_webhooks(review);
        let Some(mut mutated) = mutated else { return Ok(false) };
        if verb == Verb::Status {
            object.copy_status_from(&mutated);
        } else {
            copy_registry_fields(self.view, object, &mut mutated);
            *object = mutated;
            if verb == Verb::Create {
                mutators.extend(changed_by);
            }
            once::record(object, &mutators);
        }
        Ok(true)
    }

    /// Submits the final object to the validating webhooks.
    pub(super) fn check_validating_webhooks(
        &self,
        verb: Verb,
        key: &Key,
        object: &Object,
        old: Option<&Object>,
    ) -> Result<(), Refusal> {
        let Some(mut review) = self.review_change(verb, key, old) else { return Ok(()) };
        review.object = Some(as_stored(self.view, verb, object, old));
        review.validate()?;
        self.record_webhooks(review);
        Ok(())
    }

    /// Submits a deletion to all webhooks. An eviction is the creation of `pods/eviction`.
    pub(super) fn check_delete_webhooks(
        &self,
        key: &Key,
        evict: bool,
        grace_period_seconds: Option<u32>,
    ) -> Result<(), Refusal> {
        let review = if evict {
            self.new_review(key, Operation::Create, "eviction")
        } else {
            self.new_review(key, Operation::Delete, "")
        };
        let Some(mut review) = review else { return Ok(()) };
        let Some(stored) = self.stored(key)? else { return Ok(()) };
        if evict {
            let metadata = json!({"name": key.name, "namespace": key.namespace});
            review.body =
                Some(json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata}));
        } else {
            review.old = Some(&*stored.object);
            review.grace_period_seconds = grace_period_seconds;
        }
        review.mutate()?;
        review.validate()?;
        self.record_webhooks(review);
        Ok(())
    }

    fn review_change<'r>(
        &'r self,
        verb: Verb,
        key: &'r Key,
        old: Option<&'r Object>,
    ) -> Option<Review<'r>> {
        if verb == Verb::Create {
            return self.new_review(key, Operation::Create, "");
        }
        let subresource =
            if verb == Verb::Status { "status" } else { self.notes.borrow().subresource };
        let review = self.new_review(key, Operation::Update, subresource)?;
        // Apply rejects the update of a missing object, or has it admitted again.
        Some(Review { old: Some(old?), ..review })
    }

    fn new_review<'r>(
        &'r self,
        key: &'r Key,
        operation: Operation,
        subresource: &'static str,
    ) -> Option<Review<'r>> {
        let review = Review::new(self.view, self.identity, key, operation, subresource)?;
        if self.notes.borrow().skips_webhooks {
            return None;
        }
        // Selectors and webhooks see the stored object.
        self.notes.borrow_mut().evaluated_policies = true;
        Some(Review { calls: self.inputs.webhooks, dry_run: self.dry_run, ..review })
    }

    fn record_webhooks(&self, review: Review<'_>) {
        self.notes.borrow_mut().findings.extend(review.findings);
    }
}

/// A connection to a pod or a Service, such as an exec.
pub struct Connect<'a> {
    /// The caller.
    pub identity: &'a Identity,
    /// The pod.
    pub key: &'a Key,
    /// The subresource, such as `exec`.
    pub subresource: &'static str,
    /// The `PodExecOptions` or the like.
    pub options: Value,
}

impl Connect<'_> {
    /// Submits the connection to all webhooks.
    pub fn check(&self, view: &View, calls: Option<&Calls>) -> Result<(), Refusal> {
        let review =
            Review::new(view, self.identity, self.key, Operation::Connect, self.subresource);
        let Some(review) = review else { return Ok(()) };
        let mut review = Review { calls, body: Some(self.options.clone()), ..review };
        review.mutate()?;
        review.validate()
    }
}

/// Returns the object with the parts that the write keeps from the stored one.
fn as_stored(view: &View, verb: Verb, object: &Object, old: Option<&Object>) -> Object {
    let Some(old) = old else { return object.clone() };
    if verb == Verb::Status {
        let mut result = old.clone();
        result.copy_status_from(object);
        return result;
    }
    let mut result = object.clone();
    copy_registry_fields(view, old, &mut result);
    result
}

/// Copies the status and the metadata, as far as an update cannot change them.
fn copy_registry_fields(view: &View, from: &Object, to: &mut Object) {
    if !Version::of(view, to).is_some_and(|version| version.has_plain_status()) {
        to.copy_status_from(from);
    }
    let (Some(from), Some(to)) = (from.metadata(), to.metadata_mut()) else { return };
    *to = ObjectMeta {
        uid: from.uid.clone(),
        resource_version: from.resource_version,
        generation: from.generation,
        creation_timestamp: from.creation_timestamp,
        deletion_timestamp: from.deletion_timestamp,
        managed_fields: from.managed_fields.clone(),
        ..std::mem::take(to)
    };
}
