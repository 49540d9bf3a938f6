//! Objects as people read them: tables, wide tables, JSON, YAML, names. Pure: the time comes in, text goes out.

use boss_proto::{
    manifest,
    v1::{self, object::Body, watch_event},
};
use clap::ValueEnum;

mod certificate;
mod config_map;
mod control_plane;
mod credentials;
mod describe;
mod diff;
mod event;
mod jsonpath;
mod kubernetes;
mod layout;
mod lease;
mod namespace;
mod node;
mod placement;
mod pod;
mod policy;
mod quota;
mod rbac;
mod service;
mod table;
mod text;
mod workload;

pub use describe::{APPLIED_FIELDS, describe};
pub use diff::{Side, diff};
pub use event::last_seen;
pub use jsonpath::{Path, plain as plain_value};
pub use layout::{Layout, columns, fill, found_at, sort};
pub use node::node_is_ready;
pub use placement::placement;
pub use rbac::{rights, role};
pub use table::{Columns, LabelColumns, Scope, plain};
pub use text::{age, clean, rfc3339};

/// How objects are written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// One line per object.
    #[default]
    Table,
    /// One line per object, with more columns.
    Wide,
    /// JSON: one object, or a `kind: List` with them in `items`.
    Json,
    /// YAML: one document per object.
    Yaml,
    /// `pods/web`
    Name,
}

impl Format {
    /// Whether it is made of columns.
    #[must_use]
    pub fn is_table(self) -> bool {
        matches!(self, Format::Table | Format::Wide)
    }
}

/// Several objects of one kind. `now` in milliseconds since the Unix epoch.
#[must_use]
pub fn list(objects: &[v1::Object], format: Format, scope: Scope, now: u64) -> String {
    match format {
        Format::Table | Format::Wide => LabelColumns::default().table(objects, format, scope, now),
        Format::Json => format!("{:#}\n", manifest::to_list(objects)),
        Format::Yaml => manifest::to_yaml_documents(objects),
        Format::Name => objects.iter().map(name_line).collect(),
    }
}

/// One object.
#[must_use]
pub fn one(object: &v1::Object, format: Format, now: u64) -> String {
    match format {
        Format::Table | Format::Wide => {
            list(std::slice::from_ref(object), format, Scope::OneNamespace, now)
        }
        Format::Json => manifest::to_json(object),
        Format::Yaml => manifest::to_yaml(object),
        Format::Name => name_line(object),
    }
}

/// One change, for formats without columns.
#[must_use]
pub fn change(kind: watch_event::Type, object: &v1::Object, format: Format) -> String {
    let word = change_word(kind);
    match format {
        Format::Yaml => format!("# {word}\n{}---\n", manifest::to_yaml(object)),
        Format::Json => format!(
            "{}\n",
            serde_json::json!({ "type": word, "object": manifest::to_value(object) })
        ),
        Format::Name | Format::Table | Format::Wide => format!("{word} {}", name_line(object)),
    }
}

/// A change in one word.
#[must_use]
pub fn change_word(kind: watch_event::Type) -> &'static str {
    match kind {
        watch_event::Type::Added => "ADDED",
        watch_event::Type::Modified => "MODIFIED",
        watch_event::Type::Deleted => "DELETED",
        watch_event::Type::Unspecified => "UNKNOWN",
    }
}

fn name_line(object: &v1::Object) -> String {
    object
        .key()
        .map_or_else(String::new, |key| format!("{}/{}\n", key.kind.plural(), clean(&key.name)))
}

/// The cells of an object, without its namespace.
fn cells(object: &v1::Object, format: Format, now: u64) -> Vec<String> {
    let wide = format == Format::Wide;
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
        Some(Body::ControllerRevision(kept)) => workload::revision(kept, wide, now),
        Some(Body::PersistentVolumeClaim(claim)) => service::claim(claim, wide, now),
        Some(Body::Service(it)) => service::service(it, wide, now),
        Some(Body::PriorityClass(class)) => service::priority_class(class, now),
        Some(Body::PodDisruptionBudget(budget)) => service::disruption_budget(budget, now),
        Some(Body::StorageClass(class)) => service::storage_class(class, now),
        Some(Body::NetworkPolicy(policy)) => service::network_policy(policy, now),
        Some(Body::Ingress(ingress)) => service::ingress(ingress, now),
        Some(Body::HorizontalPodAutoscaler(scaler)) => service::autoscaler(scaler, now),
        None => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
