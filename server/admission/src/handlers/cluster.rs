//! The admission handlers of namespaces, nodes and the other kinds that describe the cluster.

use boss_proto::{extended_resources, kind::Kind, lifetime, v1};
use boss_server_access::error::Refusal;

use super::{Handler, Request};
use crate::{
    Report, pod_security, runtime,
    validate::{basic_kinds, image_pulls, limits, node, quota, runtime_class},
};

impl Handler for v1::Namespace {
    fn mutate(&mut self, request: &Request<'_>, report: &mut Report) {
        pod_security::fill_version(request.old(), self, report);
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        runtime::check_label(request.old(), self, report);
        image_pulls::check_namespace(request.old(), self, report);
        crate::queue::check_namespace(self, report);
        check_warm_sandboxes(self, report);
        request.context.check_image_keys(request.old(), self, report);
        request.context.check_encryption_setting(request.key, request.old(), self, report);
    }
}

fn check_warm_sandboxes(namespace: &v1::Namespace, report: &mut Report) {
    let key = boss_proto::warm::ANNOTATION;
    let setting = namespace.metadata.as_ref().and_then(|metadata| metadata.annotations.get(key));
    if setting.is_some_and(|text| text.parse::<bool>().is_err()) {
        report.add(
            format!("metadata.annotations[{key:?}]"),
            "is not a boolean",
            "use true or false",
        );
    }
}

impl Handler for v1::Node {
    fn prepare(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        prepare_drain(self, request);
        Ok(())
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        node::check(self, report);
        image_pulls::check_node(request.old(), self, report);
    }

    fn finalize(&mut self, request: &Request<'_>) {
        if request.is_create {
            super::node_group::apply_to_new_node(self, request);
        }
    }

    fn admit_status(&mut self, request: &Request<'_>, report: &mut Report) -> Result<(), Refusal> {
        let stored = request.old::<Self>().and_then(|old| old.status.as_ref());
        if let (Some(stored), Some(status)) = (stored, &mut self.status) {
            status.drain.clone_from(&stored.drain);
            if request.context.identity.node().is_some() {
                // Agents of 0.4.0 drop the field.
                extended_resources::keep_advertised(stored, status);
            } else {
                make_allocatable(stored, status);
            }
        }
        node::check_status(self.status.as_ref(), report);
        request.context.check_node_encryption(request.old(), self, report)
    }
}

/// Records who has requested a drain, which then has that user's permissions. Any change is a new request.
fn prepare_drain(node: &mut v1::Node, request: &Request<'_>) {
    let stored = request.old::<v1::Node>().and_then(|old| old.spec.as_ref()?.drain.as_ref());
    let (Some(spec), identity) = (&mut node.spec, request.context.identity) else { return };
    if identity.node().is_some() {
        // Agents of 0.5.0 drop the field.
        spec.drain = stored.cloned();
    }
    if spec.drain.as_ref() == stored {
        spec.drain.take_if(|_| !spec.unschedulable);
    } else if let Some(drain) = &mut spec.drain {
        let now_ms = request.context.inputs.now_ms;
        if drain.id.is_empty() || stored.is_some_and(|stored| stored.id == drain.id) {
            drain.id = now_ms.to_string();
        }
        let is_account = |bound: &&v1::ObjectReference| bound.kind == Kind::ServiceAccount.as_str();
        drain.user = Some(v1::NodeDrainUser {
            name: identity.username.clone(),
            groups: identity.groups.clone(),
            generation: identity.generation,
            service_account: identity.bound_to.iter().find(is_account).cloned(),
        });
        drain.start_time = Some(lifetime::timestamp(now_ms));
        spec.unschedulable = true;
    }
}

/// Makes a new capacity of extended resources allocatable, as the kubelet does, unless the update sets both.
fn make_allocatable(stored: &v1::NodeStatus, status: &mut v1::NodeStatus) {
    if status.capacity != stored.capacity
        && status.allocatable == stored.allocatable
        && let (Some(capacity), Some(allocatable)) = (&status.capacity, &mut status.allocatable)
    {
        allocatable.extended.clone_from(&capacity.extended);
    }
}

impl Handler for v1::Event {
    fn prepare(&mut self, request: &Request<'_>, report: &mut Report) -> Result<(), Refusal> {
        request.context.check_event(request.old(), self, report);
        Ok(())
    }

    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        basic_kinds::check_event(self, report);
    }
}

impl Handler for v1::Lease {
    fn prepare(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        let spec = self.spec.get_or_insert_default();
        if let Some(old) = request.old::<Self>() {
            spec.persistent = old.spec.as_ref().is_some_and(|old| old.persistent);
        }
        if spec.persistent {
            return Ok(());
        }
        request.context.renew_lease(self)?;
        request.context.check_lease_shortening(request.key, request.old(), self)
    }

    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        basic_kinds::check_lease(self, report);
    }
}

impl Handler for v1::ResourceQuota {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        quota::check(self, report);
    }
}

impl Handler for v1::LimitRange {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        limits::check(self, report);
    }
}

impl Handler for v1::PriorityClass {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        request.context.check_class(request.old(), self, report);
    }
}

impl Handler for v1::RuntimeClass {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        runtime_class::check(request.old(), self, report);
    }
}

// Only servers write these kinds, and they bypass admission.
impl Handler for v1::AuditHead {}
impl Handler for v1::CertificateSigningRequest {}
impl Handler for v1::ControlPlane {}
impl Handler for v1::SealingKey {}
impl Handler for v1::SigningKey {}
impl Handler for v1::UsageRecord {}
