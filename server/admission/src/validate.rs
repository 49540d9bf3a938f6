//! The field checks that the handlers call. Every error names the invalid field.

pub(crate) mod autoscaler;
pub(crate) mod basic_kinds;
pub(crate) mod build;
pub(crate) mod disruption_budget;
pub(super) mod extended_resources;
pub(crate) mod image_pulls;
pub(crate) mod ingress;
pub(crate) mod limits;
pub(crate) mod network_policy;
pub(crate) mod node;
pub(crate) mod pod;
pub(crate) mod policy;
pub(crate) mod pool;
pub(crate) mod quota;
pub(crate) mod rbac;
pub(crate) mod revocation;
pub(crate) mod runtime_class;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod stateful_set;
pub(crate) mod storage;
pub(crate) mod validating_policy;
pub(crate) mod webhook;
pub(crate) mod workload;

use std::collections::BTreeSet;

use boss_proto::v1::Condition;

use super::{checks::Report, services::has_node_ports};

/// Checks that each condition has a unique type and a valid status.
fn check_conditions(conditions: &[Condition], report: &mut Report) {
    let mut types = BTreeSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let field = |name: &str| format!("status.conditions[{index}].{name}");
        if condition.r#type.is_empty() {
            report.add(field("type"), "is empty", "");
        }
        if !types.insert(&condition.r#type) {
            report.add(field("type"), format!("{:?} is listed twice", condition.r#type), "");
        }
        if !matches!(condition.status.as_str(), "True" | "False" | "Unknown") {
            report.add(
                field("status"),
                format!("is {:?}", condition.status),
                "use True, False or Unknown",
            );
        }
    }
}
