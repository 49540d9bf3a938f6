//! The steps that admit a created or updated object, in their order. They are the same for every
//! kind; the steps of a single kind are in its [handler](super::handlers).

use std::{mem, sync::Arc};

use boss_policy::Operation as Verb;
use boss_proto::{
    defaults,
    key::Key,
    raft::v1::{Create, Operation, Update, operation::Action},
    v1::Object,
};
use boss_raft_state::Record;
use boss_server_access::error::Refusal;

use super::{
    AdmissionContext, AdmissionNotes, Report, escalation,
    handlers::{Request, handler},
    kubernetes,
    limits::{Limits, check_zero_limits, resources_changed},
    merge::Manager,
    metadata, node_restriction, owners,
    phases::{PendingAction, PendingOperation},
    policies::PolicyRequest,
    webhooks,
};

/// A create or an update between two phases.
pub(super) struct Change {
    target: Target,
    object: Object,
    is_from_kubernetes: bool,
    /// The problems found during mutation, which are reported together with those of validation.
    report: Report,
    notes: AdmissionNotes,
}

/// The owned form of a [`Request`].
struct Target {
    verb: Verb,
    key: Key,
    stored: Option<Arc<Record>>,
    manager: Manager,
}

impl Target {
    fn request<'a>(&'a self, context: &'a AdmissionContext<'a>) -> Request<'a> {
        Request {
            context,
            key: &self.key,
            is_create: self.verb == Verb::Create,
            stored: self.stored.as_deref(),
            manager: &self.manager,
        }
    }
}

impl AdmissionContext<'_> {
    /// Runs all phases for a create that has already been authorized.
    pub(super) fn admit_create(&self, object: Object, key: Key) -> Result<Operation, Refusal> {
        let mut pending = self.mutate_object(Verb::Create, key, object, Manager::CALLER)?;
        pending.validate(self)?;
        pending.finalize(self)
    }

    /// The mutation phase of a create or an update that has already been authorized. The operation
    /// records the stored object's revision, so a write that races with another is admitted again.
    pub(super) fn mutate_object(
        &self,
        verb: Verb,
        key: Key,
        mut object: Object,
        manager: Manager,
    ) -> Result<PendingOperation, Refusal> {
        let is_from_kubernetes = defaults::kubernetes::take_mark(&mut object);
        self.check_supported_fields(&mut object)?;
        let stored = if verb == Verb::Create { None } else { self.stored(&key)? };
        let stored = self.in_version_of(&object, stored)?;
        let target = Target { verb, key, stored, manager };
        let request = target.request(self);
        let Request { key, stored, .. } = request;
        let old = request.old_object();
        let mut report = Report::default();

        if let Some(old) = old {
            defaults::keep_class(old, &mut object);
        }
        self.warn_about_alias(&object);
        super::node_name::to_selector(old, &mut object, is_from_kubernetes);
        handler(&mut object)?.mutate(&request, &mut report);
        let preconditions = if request.is_create {
            metadata::prepare_new(&mut object, (self.inputs.uid)(), &mut report);
            None
        } else {
            metadata::take_preconditions(&mut object, &mut report)
        };
        defaults::fill(&mut object);
        Limits::for_key(self.view, key).fill_changed(old, &mut object);
        // kubectl expects what Kubernetes does, which sets no default container.
        let main =
            webhooks::first_container(&object).filter(|_| request.is_create && !is_from_kubernetes);
        self.apply_mutating_policies(verb, key, &mut object, stored, &mut report)?;
        let is_mutable = !(request.is_create && self.continues_processes(&object));
        if is_mutable && self.apply_mutating_webhooks(verb, key, &mut object, old)? {
            self.check_supported_fields(&mut object)?;
            Limits::for_key(self.view, key).fill_changed(old, &mut object);
            metadata::recheck(&object, &mut report);
        }
        if let Some(main) = main {
            webhooks::keep_default_container(&mut object, main);
        }

        let operation = self.base_operation(key, stored, preconditions);
        let change =
            Change { target, object, is_from_kubernetes, report, notes: self.notes.take() };
        Ok(PendingOperation { operation, action: PendingAction::Change(Box::new(change)) })
    }
}

impl Change {
    /// The validation phase. It sets the server-owned fields first, so no mutation can forge them.
    pub(super) fn validate(&mut self, context: &AdmissionContext<'_>) -> Result<(), Refusal> {
        context.notes.replace(mem::take(&mut self.notes));
        let AdmissionContext { view, identity, .. } = *context;
        let request = self.target.request(context);
        let key = request.key;
        let old = request.old_object();
        let object = &mut self.object;
        let mut report = mem::take(&mut self.report);

        handler(object)?.prepare(&request, &mut report)?;
        if self.is_from_kubernetes {
            context.fill_kubernetes_defaults(&key.namespace, old, object);
        }
        context.check_snapshot_images(old, object)?;

        handler(object)?.validate(&request, &mut report);
        // A pod that predates a LimitRange is exempt until its resources change.
        if old.is_none_or(|old| resources_changed(old, object)) {
            Limits::for_key(view, key).check(object, &mut report);
            check_zero_limits(view, key, object, &mut report);
        }
        // These denials take precedence, because the report can describe other objects.
        if request.is_create {
            node_restriction::check_create(identity, view, key, object)?;
        } else if let Some(old) = old {
            node_restriction::check_update(identity, key, old, object)?;
        }
        owners::check(context, old, object, &mut report)?;
        if request.is_create {
            context.add_denials(key, object, &mut report);
        }
        report.finish()?;

        // A resize gives the caller no access to what the pod references.
        if !context.is_resize() {
            escalation::check(view, identity, old, object)?;
        }
        super::fast_sandbox::check(view, identity, old, object)?;
        context.check_critical(old, object)?;
        handler(object)?.authorize(&request)?;
        let operation = self.target.verb;
        context.evaluate_policies(PolicyRequest { operation, key, object: Some(object), old })?;
        context.check_validating_webhooks(operation, key, object, old)?;
        context.check_implied_deletion(key, old, object)?;
        context.check_successor(old, object)?;
        self.notes = context.notes.take();
        Ok(())
    }

    /// The finalization phase, which completes `operation`.
    pub(super) fn finalize(
        self,
        context: &AdmissionContext<'_>,
        mut operation: Operation,
    ) -> Result<Operation, Refusal> {
        let Self { target, mut object, notes, .. } = self;
        context.notes.replace(notes);
        let request = target.request(context);
        let old = request.old_object();

        handler(&mut object)?.finalize(&request);
        context.warn_about_ignored_fields(old, &object);
        context.warn_about_selector_overlap(&object);
        context.warn_about_inodes(old, &object);
        kubernetes::prune_preserved(old, &mut object);
        context.set_managed_fields(request.stored, &mut object, request.manager)?;
        context.check_supported_values(&object)?;
        context.check_supported_sizes(&object)?;
        context.seal(&mut object, request.stored)?;
        context.check_size(&object, request.stored)?;

        // Policies, managed fields and owners make the result depend on the stored version.
        operation.any_revision &= !context.notes.borrow().evaluated_policies
            && object.metadata().is_some_and(|metadata| {
                metadata.managed_fields.is_empty() && metadata.owner_references.is_empty()
            });
        let object = Some(object);
        let action = if request.is_create {
            Action::Create(Create { object })
        } else {
            Action::Update(Update { object })
        };
        Ok(context.complete(operation, action))
    }
}
