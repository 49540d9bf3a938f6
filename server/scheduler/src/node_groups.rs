//! Decides how many nodes each node group needs, and which can go, by scheduling on a copy of the
//! cluster. Pure.

mod group;
mod members;
mod scale_in;
mod scale_out;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    node_groups::normalize,
    v1::{NodeGroupStatus, PodSpec},
};
use boss_raft_state::{
    Record, View,
    feasible::{NodeUsage, feasible, is_eligible},
};
use boss_server_objects::SYSTEM_NAMESPACE;

use self::group::Group;
pub use self::members::finish_start;
use super::Cluster;

/// The planner's state during one leader term.
#[derive(Debug)]
pub struct Planner {
    /// No timeout counts from before this time: nodes cannot register without a leader.
    started_ms: u64,
    /// Since when each node's capacity has not been needed.
    surplus_since_ms: BTreeMap<NodeName, u64>,
}

/// The result of one pass.
#[derive(Debug, Default)]
pub struct ScalingPlan {
    /// Each group with its new status.
    pub statuses: Vec<(Arc<Record>, NodeGroupStatus)>,
    /// The nodes that new pods should avoid, so that they become empty.
    pub avoided: BTreeSet<NodeName>,
}

impl Planner {
    /// Creates the planner of a leadership term that begins at `now_ms`.
    pub fn new(now_ms: u64) -> Self {
        Self { started_ms: now_ms, surplus_since_ms: BTreeMap::new() }
    }

    /// Plans with `cluster`, a model of `view`. `random` provides the names of new nodes.
    pub fn plan(
        &mut self,
        view: &View,
        mut cluster: Cluster,
        now_ms: u64,
        random: &dyn Fn() -> u64,
    ) -> ScalingPlan {
        let mut groups: Vec<Group> = groups(view).collect();
        groups.sort_by_key(|group| {
            Reverse((has_autoscaler(view, &group.record), group.spec.priority))
        });
        for group in &mut groups {
            members::observe(group, view, self.started_ms, now_ms);
        }
        let needed = scale_out::plan(view, &mut cluster, &mut groups, now_ms, random);
        let since_ms = &mut self.surplus_since_ms;
        let avoided = scale_in::plan(view, &mut cluster, &mut groups, needed, since_ms, now_ms);
        let statuses = groups.into_iter().map(|Group { record, mut status, .. }| {
            if !has_autoscaler(view, &record) {
                status.message = "no autoscaler is running: see bossctl node autoscale".to_owned();
            }
            normalize(&mut status);
            (record, status)
        });
        ScalingPlan { statuses: statuses.collect(), avoided }
    }
}

/// Whether a new node of some group might take the pod, so that it is worth waiting.
pub(crate) fn could_fit(view: &View, pod: &PodSpec) -> bool {
    groups(view).filter(|group| group.spec.max > 0).any(|group| {
        let node = group.expected_node(view, "");
        if group.status.template.is_some() {
            feasible(pod, &node, &NodeUsage::default()).is_ok()
        } else {
            is_eligible(pod, &node)
        }
    })
}

/// Whether `bossctl node autoscale` holds the group's lease.
fn has_autoscaler(view: &View, group: &Record) -> bool {
    let name = format!("node-group-{}", group.key.name);
    view.get(&Key::new(Kind::Lease, SYSTEM_NAMESPACE, name)).is_some()
}

fn groups(view: &View) -> impl Iterator<Item = Group> {
    view.list(Kind::NodeGroup, None).filter_map(Group::new)
}

#[cfg(test)]
mod tests;
