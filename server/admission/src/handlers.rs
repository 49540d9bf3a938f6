//! The admission handler of each kind, shared by create and update.

mod access;
mod builds;
mod cluster;
mod custom;
mod endpoints;
mod ingress_class;
mod lifecycle_webhook;
mod network;
mod node_group;
mod pod;
mod storage;
mod validating_policy;
mod webhooks;
mod workloads;

use boss_proto::{
    key::Key,
    object::Resource,
    v1::{Object, object::Body},
};
use boss_raft_state::Record;
use boss_server_access::error::Refusal;

use super::{AdmissionContext, Report, merge::Manager};

/// The admission steps that are specific to a kind, in the order in which they run.
pub(super) trait Handler {
    /// Mutation: sets the defaults that depend on other objects. Runs before the static defaults
    /// and the mutating policies.
    fn mutate(&mut self, _request: &Request<'_>, _report: &mut Report) {}

    /// Validation: sets the fields that the servers own, after all mutations. A refusal takes
    /// precedence over invalid fields.
    fn prepare(&mut self, _request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        Ok(())
    }

    /// Validation: reports invalid fields, and changes to immutable ones.
    fn validate(&self, _request: &Request<'_>, _report: &mut Report) {}

    /// Validation: checks the permissions that the content of a valid object requires.
    fn authorize(&self, _request: &Request<'_>) -> Result<(), Refusal> {
        Ok(())
    }

    /// Finalization: adds warnings. Policies do not see changes that are made here.
    fn finalize(&mut self, _request: &Request<'_>) {}

    /// Validates a status update and keeps the fields that the caller may not write. No other step
    /// runs for a status update.
    fn admit_status(
        &mut self,
        _request: &Request<'_>,
        _report: &mut Report,
    ) -> Result<(), Refusal> {
        Ok(())
    }
}

/// The write that a handler admits.
pub(super) struct Request<'a> {
    pub(super) context: &'a AdmissionContext<'a>,
    pub(super) key: &'a Key,
    pub(super) is_create: bool,
    /// The stored object. `None` for a create, and for an update of a missing object, which apply
    /// rejects.
    pub(super) stored: Option<&'a Record>,
    pub(super) manager: &'a Manager,
}

impl<'a> Request<'a> {
    pub(super) fn old_object(&self) -> Option<&'a Object> {
        self.stored.map(|stored| &*stored.object)
    }

    /// Returns the stored object as the handler's own type.
    fn old<T: Resource>(&self) -> Option<&'a T> {
        self.old_object().and_then(T::from_object)
    }
}

/// Returns the object as the handler of its kind.
pub(super) fn handler(object: &mut Object) -> Result<&mut dyn Handler, Refusal> {
    let body = object.body.as_mut().ok_or_else(|| Refusal::invalid("object", "is empty", ""))?;
    let handler: &mut dyn Handler = match body {
        Body::AdmissionPolicy(object) => &mut **object,
        Body::ApiService(object) => &mut **object,
        Body::AuditHead(object) => &mut **object,
        Body::Build(object) => &mut **object,
        Body::BuildCacheEntry(object) => &mut **object,
        Body::CertificateSigningRequest(object) => &mut **object,
        Body::ClusterRole(object) => &mut **object,
        Body::ClusterRoleBinding(object) => &mut **object,
        Body::ConfigMap(object) => &mut **object,
        Body::ControlPlane(object) => &mut **object,
        Body::ControllerRevision(object) => &mut **object,
        Body::CronJob(object) => &mut **object,
        Body::Custom(object) => &mut **object,
        Body::DaemonSet(object) => &mut **object,
        Body::Deployment(object) => &mut **object,
        Body::EndpointSlice(object) => &mut **object,
        Body::Endpoints(object) => &mut **object,
        Body::Event(object) => &mut **object,
        Body::HorizontalPodAutoscaler(object) => &mut **object,
        Body::ImageIndex(object) => &mut **object,
        Body::ImageTag(object) => &mut **object,
        Body::Ingress(object) => &mut **object,
        Body::IngressClass(object) => &mut **object,
        Body::Job(object) => &mut **object,
        Body::Lease(object) => &mut **object,
        Body::LifecycleWebhook(object) => &mut **object,
        Body::LimitRange(object) => &mut **object,
        Body::MutatingWebhookConfiguration(object) => &mut **object,
        Body::Namespace(object) => &mut **object,
        Body::NetworkPolicy(object) => &mut **object,
        Body::Node(object) => &mut **object,
        Body::NodeGroup(object) => &mut **object,
        Body::PersistentVolumeClaim(object) => &mut **object,
        Body::Pod(object) => &mut **object,
        Body::PodDisruptionBudget(object) => &mut **object,
        Body::PodSnapshot(object) => &mut **object,
        Body::PriorityClass(object) => &mut **object,
        Body::ReplicaSet(object) => &mut **object,
        Body::ResourceQuota(object) => &mut **object,
        Body::Revocation(object) => &mut **object,
        Body::Role(object) => &mut **object,
        Body::RoleBinding(object) => &mut **object,
        Body::RuntimeClass(object) => &mut **object,
        Body::SandboxPool(object) => &mut **object,
        Body::SealingKey(object) => &mut **object,
        Body::Secret(object) => &mut **object,
        Body::Service(object) => &mut **object,
        Body::ServiceAccount(object) => &mut **object,
        Body::SigningKey(object) => &mut **object,
        Body::StatefulSet(object) => &mut **object,
        Body::StorageClass(object) => &mut **object,
        Body::StorageSnapshot(object) => &mut **object,
        Body::UsageRecord(object) => &mut **object,
        Body::ValidatingAdmissionPolicy(object) => &mut **object,
        Body::ValidatingAdmissionPolicyBinding(object) => &mut **object,
        Body::ValidatingWebhookConfiguration(object) => &mut **object,
    };
    Ok(handler)
}
