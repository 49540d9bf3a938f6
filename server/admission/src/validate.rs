//! The field checks that the handlers call. Every error names the invalid field.

pub(super) mod autoscaler;
pub(super) mod basic_kinds;
pub(super) mod build;
pub(super) mod disruption_budget;
pub(super) mod extended_resources;
pub(super) mod image_pulls;
pub(super) mod ingress;
pub(super) mod limits;
pub(super) mod network_policy;
pub(super) mod node;
pub(super) mod pod;
pub(super) mod policy;
pub(super) mod pool;
pub(super) mod quota;
pub(super) mod rbac;
pub(super) mod revocation;
pub(super) mod runtime_class;
pub(super) mod secret;
pub(super) mod service;
pub(super) mod stateful_set;
pub(super) mod storage;
pub(super) mod validating_policy;
pub(super) mod webhook;
pub(super) mod workload;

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
