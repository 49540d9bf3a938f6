//! The columns that `bossctl get` shows for each kind. Their order is fixed: new columns are
//! appended.

mod build;
mod certificate;
mod config_map;
mod control_plane;
pub mod credentials;
mod endpoints;
pub mod event;
mod lease;
mod lifecycle_webhook;
mod namespace;
pub mod node;
mod node_group;
pub mod pod;
mod policy;
mod pool;
mod quota;
mod rbac;
pub mod service;
mod snapshot;
mod storage_snapshot;
mod text;
mod webhook;
pub mod workload;

use boss_proto::{
    kind::Kind,
    v1::{self, object::Body},
};

pub use self::text::{age, clean, rfc3339};

/// The column headers of a kind, without NAMESPACE.
#[must_use]
pub fn headers(kind: Kind, wide: bool) -> Vec<&'static str> {
    let (standard, wide_only) = match kind {
        Kind::Pod => return pod::headers(wide),
        Kind::Node => node::HEADERS,
        Kind::Custom(_) => return vec!["NAME", "AGE"],
        Kind::Namespace => namespace::HEADERS,
        Kind::ServiceAccount => namespace::ACCOUNT_HEADERS,
        Kind::CertificateSigningRequest => certificate::HEADERS,
        Kind::Secret => credentials::SECRET_HEADERS,
        Kind::SigningKey => credentials::SIGNING_KEY_HEADERS,
        Kind::SealingKey => credentials::SEALING_KEY_HEADERS,
        Kind::Revocation => credentials::REVOCATION_HEADERS,
        Kind::ControlPlane => control_plane::HEADERS,
        Kind::Event => event::HEADERS,
        Kind::ConfigMap => config_map::HEADERS,
        Kind::Lease => lease::HEADERS,
        Kind::ResourceQuota => quota::HEADERS,
        Kind::LimitRange => quota::LIMIT_HEADERS,
        Kind::AdmissionPolicy => policy::HEADERS,
        Kind::ValidatingAdmissionPolicy => webhook::POLICY,
        Kind::ValidatingAdmissionPolicyBinding => webhook::BINDING,
        Kind::MutatingWebhookConfiguration | Kind::ValidatingWebhookConfiguration => {
            webhook::HEADERS
        }
        Kind::ApiService => webhook::API_SERVICE,
        Kind::AuditHead => policy::HEAD_HEADERS,
        Kind::Role | Kind::ClusterRole => rbac::ROLE_HEADERS,
        Kind::RoleBinding | Kind::ClusterRoleBinding => rbac::BINDING_HEADERS,
        Kind::ReplicaSet => workload::REPLICA_SET,
        Kind::Deployment => workload::DEPLOYMENT,
        Kind::Job => workload::JOB,
        Kind::DaemonSet => workload::DAEMON_SET,
        Kind::CronJob => workload::CRON_JOB,
        Kind::StatefulSet => workload::STATEFUL_SET,
        Kind::ControllerRevision => workload::REVISION,
        Kind::PersistentVolumeClaim => service::CLAIM,
        Kind::Service => service::SERVICE,
        Kind::LifecycleWebhook => lifecycle_webhook::HEADERS,
        Kind::NodeGroup => node_group::HEADERS,
        Kind::RuntimeClass => pool::RUNTIME_CLASS,
        Kind::StorageSnapshot => storage_snapshot::HEADERS,
        Kind::PodSnapshot => snapshot::HEADERS,
        Kind::Build => build::BUILD,
        Kind::BuildCacheEntry => build::CACHE_ENTRY,
        Kind::ImageIndex => build::IMAGE_INDEX,
        Kind::ImageTag => build::IMAGE_TAG,
        Kind::UsageRecord => return vec!["NAME", "AGE"],
        Kind::SandboxPool => pool::POOL,
        Kind::PriorityClass => service::PRIORITY_CLASS,
        Kind::PodDisruptionBudget => service::DISRUPTION_BUDGET,
        Kind::StorageClass => service::STORAGE_CLASS,
        Kind::NetworkPolicy => service::NETWORK_POLICY,
        Kind::Endpoints => endpoints::HEADERS,
        Kind::EndpointSlice => endpoints::SLICE_HEADERS,
        Kind::IngressClass => service::INGRESS_CLASS,
        Kind::Ingress => service::INGRESS,
        Kind::HorizontalPodAutoscaler => service::AUTOSCALER,
    };
    standard.iter().chain(if wide { wide_only } else { &[] }).copied().collect()
}

/// The cells of an object, without its namespace. `now` is in milliseconds since the Unix epoch.
#[must_use]
pub fn cells(object: &v1::Object, wide: bool, now: u64) -> Vec<String> {
    match &object.body {
        Some(Body::Pod(pod)) => pod::cells(pod, wide, now),
        Some(Body::Node(node)) => node::cells(node, wide, now),
        Some(Body::Namespace(namespace)) => namespace::cells(namespace, now),
        Some(Body::CertificateSigningRequest(request)) => certificate::cells(request, now),
        Some(Body::ControlPlane(plane)) => control_plane::cells(plane, now),
        Some(Body::Event(event)) => event::cells(event, wide, now),
        Some(Body::ConfigMap(map)) => config_map::cells(map, now),
        Some(Body::Lease(lease)) => lease::cells(lease, now),
        Some(Body::ResourceQuota(quota)) => quota::cells(quota, now),
        Some(Body::LimitRange(range)) => quota::limit_cells(range, now),
        Some(Body::AdmissionPolicy(policy)) => policy::cells(policy, wide, now),
        Some(Body::ValidatingAdmissionPolicy(object)) => webhook::policy(object, now),
        Some(Body::ValidatingAdmissionPolicyBinding(object)) => webhook::binding(object, now),
        Some(Body::MutatingWebhookConfiguration(object)) => {
            webhook::cells(object.metadata.as_ref(), &object.webhooks, now)
        }
        Some(Body::ValidatingWebhookConfiguration(object)) => {
            webhook::cells(object.metadata.as_ref(), &object.webhooks, now)
        }
        Some(Body::ApiService(api)) => webhook::api_service(api, now),
        Some(Body::AuditHead(head)) => policy::head_cells(head, wide, now),
        Some(Body::Secret(secret)) => credentials::secret_cells(secret, now),
        Some(Body::SigningKey(key)) => credentials::signing_key_cells(key, now),
        Some(Body::SealingKey(key)) => credentials::sealing_key_cells(key, now),
        Some(Body::Revocation(revocation)) => credentials::revocation_cells(revocation, wide, now),
        Some(Body::ServiceAccount(account)) => namespace::account_cells(account, now),
        Some(Body::Role(role)) => rbac::role_cells(role.metadata.as_ref(), &role.rules, now),
        Some(Body::ClusterRole(role)) => rbac::role_cells(role.metadata.as_ref(), &role.rules, now),
        Some(Body::RoleBinding(binding)) => rbac::binding_cells(
            binding.metadata.as_ref(),
            binding.role_ref.as_ref(),
            &binding.subjects,
            wide,
            now,
        ),
        Some(Body::ClusterRoleBinding(binding)) => rbac::binding_cells(
            binding.metadata.as_ref(),
            binding.role_ref.as_ref(),
            &binding.subjects,
            wide,
            now,
        ),
        Some(Body::ReplicaSet(set)) => workload::replica_set(set, wide, now),
        Some(Body::Deployment(deployment)) => workload::deployment(deployment, wide, now),
        Some(Body::Job(job)) => workload::job(job, wide, now),
        Some(Body::DaemonSet(set)) => workload::daemon_set(set, wide, now),
        Some(Body::CronJob(job)) => workload::cron_job(job, wide, now),
        Some(Body::StatefulSet(set)) => workload::stateful_set(set, wide, now),
        Some(Body::ControllerRevision(revision)) => workload::revision(revision, wide, now),
        Some(Body::PersistentVolumeClaim(claim)) => service::claim(claim, wide, now),
        Some(Body::Service(svc)) => service::service(svc, wide, now),
        Some(Body::LifecycleWebhook(webhook)) => lifecycle_webhook::cells(webhook, now),
        Some(Body::NodeGroup(group)) => node_group::cells(group, now),
        Some(Body::RuntimeClass(class)) => pool::runtime_class(class, wide, now),
        Some(Body::StorageSnapshot(snapshot)) => storage_snapshot::cells(snapshot, wide, now),
        Some(Body::PodSnapshot(pod_snapshot)) => snapshot::cells(pod_snapshot, wide, now),
        Some(Body::Build(object)) => build::cells(object, now),
        Some(Body::BuildCacheEntry(entry)) => build::cache_entry(entry, now),
        Some(Body::ImageIndex(index)) => build::image_index(index, now),
        Some(Body::UsageRecord(record)) => {
            namespace::name_and_age(record.metadata.as_ref(), now).to_vec()
        }
        Some(Body::ImageTag(tag)) => build::image_tag(tag, now),
        Some(Body::SandboxPool(sandbox_pool)) => pool::pool(sandbox_pool, wide, now),
        Some(Body::PriorityClass(class)) => service::priority_class(class, now),
        Some(Body::PodDisruptionBudget(budget)) => service::disruption_budget(budget, now),
        Some(Body::StorageClass(class)) => service::storage_class(class, now),
        Some(Body::NetworkPolicy(policy)) => service::network_policy(policy, now),
        Some(Body::Endpoints(object)) => endpoints::cells(object, now),
        Some(Body::EndpointSlice(slice)) => endpoints::slice_cells(slice, now),
        Some(Body::IngressClass(class)) => service::ingress_class(class, now),
        Some(Body::Ingress(ingress)) => service::ingress(ingress, now),
        Some(Body::HorizontalPodAutoscaler(scaler)) => service::autoscaler(scaler, now),
        Some(Body::Custom(custom)) => {
            let metadata = custom.metadata.as_ref();
            let created = metadata.and_then(|metadata| metadata.creation_timestamp);
            let name = metadata.map(|metadata| metadata.name.clone()).unwrap_or_default();
            vec![name, age(created.map(|time| time.seconds), now)]
        }
        None => Vec::new(),
    }
}
