//! The admission handler of node groups, and the settings that a group gives its new nodes.

use boss_proto::{
    kind::Kind,
    labels,
    limits::{NODE_GROUP_JOIN_SECONDS_MAX, NODE_GROUP_NAME_BYTES_MAX, NODE_GROUP_SIZE_MAX},
    node_groups::{LABEL, MemberPhase},
    object::Resource,
    v1::{Node, NodeGroup},
};
use boss_raft_state::feasible::HOSTNAME_LABEL;
use boss_server_objects::nodes::STARTING_LABEL;

use super::{Handler, Request};
use crate::{Report, validate::node};

impl Handler for NodeGroup {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        let Some(spec) = &self.spec else { return };
        if request.key.name.len() > NODE_GROUP_NAME_BYTES_MAX {
            let problem = format!("is longer than {NODE_GROUP_NAME_BYTES_MAX} characters");
            report.add(
                "metadata.name",
                problem,
                "shorten it: it is the prefix of the nodes' names",
            );
        }
        for (field, value, range) in [
            ("spec.max", spec.max, 0..=NODE_GROUP_SIZE_MAX),
            ("spec.scaleInUtilization", spec.scale_in_utilization(), 0..=100),
            (
                "spec.joinTimeoutSeconds",
                spec.join_timeout_seconds(),
                1..=NODE_GROUP_JOIN_SECONDS_MAX,
            ),
        ] {
            if !range.contains(&value) {
                let hint = format!("use a value from {} to {}", range.start(), range.end());
                report.add(field, format!("{value} is out of range"), hint);
            }
        }
        if spec.min > spec.max {
            report.add("spec.min", "is more than spec.max", "raise spec.max");
        }
        node::check_amounts("spec.spare", spec.spare.as_ref(), report);
        if spec.spare.iter().any(|spare| !spare.extended.is_empty()) {
            report.add("spec.spare.extended", "is not supported", "use spec.min");
        }
        node::check_taints(&spec.taints, report);
        for (key, value) in &spec.labels {
            report.check("spec.labels", labels::check_key(key));
            report.check("spec.labels", labels::check_value(value));
            if [LABEL, HOSTNAME_LABEL].contains(&key.as_str()) {
                report.add("spec.labels", format!("{key} is set automatically"), "remove it");
            }
        }
    }
}

/// Gives a new Node the labels and taints of the group that lists it. An agent may not set them,
/// and with a later write, other pods could be bound first.
pub(super) fn apply_to_new_node(node: &mut Node, request: &Request<'_>) {
    let found = request.context.view.list(Kind::NodeGroup, None).find_map(|record| {
        let group = NodeGroup::from_object(&record.object)?;
        let mut members = group.status.as_ref()?.nodes.iter();
        let member = members.find(|member| member.name == request.key.name)?;
        Some((&record.key.name, group.spec.as_ref()?, member))
    });
    let Some((name, group, member)) = found else { return };
    let labels = &mut node.metadata.get_or_insert_default().labels;
    labels.extend(group.labels.clone());
    labels.insert(LABEL.to_owned(), name.clone());
    let phase = MemberPhase::of(member);
    let has_daemons = request.context.view.list(Kind::DaemonSet, None).next().is_some();
    let is_starting = has_daemons && phase == Some(MemberPhase::Joining);
    labels.extend(is_starting.then(|| (STARTING_LABEL.to_owned(), "true".to_owned())));
    let spec = node.spec.get_or_insert_default();
    spec.taints.clone_from(&group.taints);
    spec.unschedulable |= is_starting || phase == Some(MemberPhase::Removing);
}
