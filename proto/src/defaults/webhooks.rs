//! The defaults of webhook configurations, ValidatingAdmissionPolicies and APIServices.

use super::set_if_empty;
use crate::v1::{
    ApiService, MatchResources, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
    Webhook, WebhookService,
};

pub(super) fn fill_validating(webhook: &mut Webhook) {
    set_if_empty(&mut webhook.failure_policy, "Fail");
    set_if_empty(&mut webhook.match_policy, "Equivalent");
    webhook.namespace_selector.get_or_insert_default();
    webhook.object_selector.get_or_insert_default();
    webhook.timeout_seconds.get_or_insert(10);
    webhook.rules.iter_mut().for_each(|rule| set_if_empty(&mut rule.scope, "*"));
    webhook.client_config.iter_mut().flat_map(|config| &mut config.service).for_each(fill_port);
}

pub(super) fn fill_mutating(webhook: &mut Webhook) {
    fill_validating(webhook);
    set_if_empty(&mut webhook.reinvocation_policy, "Never");
}

pub(super) fn fill_policy(policy: &mut ValidatingAdmissionPolicy) {
    let spec = policy.spec.get_or_insert_default();
    set_if_empty(&mut spec.failure_policy, "Fail");
    spec.match_constraints.iter_mut().for_each(fill_match);
}

pub(super) fn fill_binding(binding: &mut ValidatingAdmissionPolicyBinding) {
    binding.spec.get_or_insert_default().match_resources.iter_mut().for_each(fill_match);
}

fn fill_match(resources: &mut MatchResources) {
    set_if_empty(&mut resources.match_policy, "Equivalent");
    resources.namespace_selector.get_or_insert_default();
    resources.object_selector.get_or_insert_default();
    for rule in resources.resource_rules.iter_mut().chain(&mut resources.exclude_resource_rules) {
        set_if_empty(&mut rule.scope, "*");
    }
}

pub(super) fn fill_api_service(api: &mut ApiService) {
    api.spec.iter_mut().flat_map(|spec| &mut spec.service).for_each(fill_port);
}

fn fill_port(service: &mut WebhookService) {
    service.port.get_or_insert(443);
}
