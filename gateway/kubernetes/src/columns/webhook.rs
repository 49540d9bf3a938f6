//! Table columns for webhook configurations, ValidatingAdmissionPolicies and APIServices.

use boss_proto::v1::{
    ApiService, ObjectMeta, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding, Webhook,
};

use super::namespace::name_and_age;

pub(super) const HEADERS: (&[&str], &[&str]) = (&["NAME", "WEBHOOKS", "AGE"], &[]);
pub(super) const API_SERVICE: (&[&str], &[&str]) = (&["NAME", "SERVICE", "AVAILABLE", "AGE"], &[]);
pub(super) const POLICY: (&[&str], &[&str]) = (&["NAME", "VALIDATIONS", "PARAMKIND", "AGE"], &[]);
pub(super) const BINDING: (&[&str], &[&str]) = (&["NAME", "POLICYNAME", "PARAMREF", "AGE"], &[]);
const UNSET: &str = "<unset>";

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

pub(super) fn policy(policy: &ValidatingAdmissionPolicy, now: u64) -> Vec<String> {
    let [name, age] = name_and_age(policy.metadata.as_ref(), now);
    let spec = policy.spec.clone().unwrap_or_default();
    let params = spec.param_kind.map(|kind| format!("{}/{}", kind.api_version, kind.kind));
    vec![name, spec.validations.len().to_string(), params.unwrap_or_else(|| UNSET.to_owned()), age]
}

pub(super) fn binding(binding: &ValidatingAdmissionPolicyBinding, now: u64) -> Vec<String> {
    let [name, age] = name_and_age(binding.metadata.as_ref(), now);
    let spec = binding.spec.clone().unwrap_or_default();
    let params = match spec.param_ref {
        None => UNSET.to_owned(),
        Some(params) if params.name.is_empty() => {
            let selector = boss_proto::selector::of_workload(params.selector.as_ref());
            selector.map_or_else(|| "*".to_owned(), |selector| selector.to_string())
        }
        Some(params) if params.namespace.is_empty() => format!("*/{}", params.name),
        Some(params) => format!("{}/{}", params.namespace, params.name),
    };
    vec![name, spec.policy_name, params, age]
}
