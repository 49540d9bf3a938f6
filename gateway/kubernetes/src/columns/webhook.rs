//! Table columns for webhook configurations and APIServices.

use boss_proto::v1::{ApiService, ObjectMeta, Webhook};

use super::namespace::name_and_age;

pub(super) const HEADERS: (&[&str], &[&str]) = (&["NAME", "WEBHOOKS", "AGE"], &[]);
pub(super) const API_SERVICE: (&[&str], &[&str]) = (&["NAME", "SERVICE", "AVAILABLE", "AGE"], &[]);

pub(super) fn cells(metadata: Option<&ObjectMeta>, webhooks: &[Webhook], now: u64) -> Vec<String> {
    let [name, age] = name_and_age(metadata, now);
    vec![name, webhooks.len().to_string(), age]
}

pub(super) fn api_service(api: &ApiService, now: u64) -> Vec<String> {
    let [name, age] = name_and_age(api.metadata.as_ref(), now);
    let service = match api.spec.as_ref().and_then(|spec| spec.service.as_ref()) {
        Some(service) => format!("{}/{}", service.namespace, service.name),
        None => "Local".to_owned(),
    };
    let mut conditions = api.status.iter().flat_map(|status| &status.conditions);
    let available = match conditions.find(|condition| condition.r#type == "Available") {
        Some(condition) if condition.status == "True" => condition.status.clone(),
        Some(condition) => format!("{} ({})", condition.status, condition.reason),
        None => "Unknown".to_owned(),
    };
    vec![name, service, available, age]
}
