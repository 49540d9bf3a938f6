//! Validation of resource quotas.

use boss_proto::{extended_resources, v1::ResourceQuota};
use boss_raft_state::quota::{QuotaResource, custom_resource};

use super::Report;

pub(crate) fn check(quota: &ResourceQuota, report: &mut Report) {
    let hard = quota.spec.iter().flat_map(|spec| &spec.hard);
    for (resource, amount) in hard {
        let field = format!("spec.hard[{resource:?}]");
        match resource.parse::<QuotaResource>() {
            Ok(quota_resource) => report.check(field, quota_resource.amount(amount).map(|_| ())),
            Err(_) if custom_resource(resource).is_some() => {
                report.check(field, QuotaResource::Pods.amount(amount).map(|_| ()))
            }
            Err(_) if extended_resources::from_quota_key(resource).is_some() => {
                report.check(field, extended_resources::parse(amount).map(drop));
            }
            Err(error) => report.add(field, error, ""),
        }
    }
}
