//! Finds out whether the pods of a drained node have another one to go to, and waits for a node
//! group that adds one.

use std::time::Duration;

use boss_proto::{
    node_groups::MemberPhase,
    v1::{Node, NodeDrain, NodeGroup},
};

use super::{
    Step, is_ready,
    procedure::{Drain, POLL_INTERVAL},
    snapshots::has_name_in,
};
use crate::Client;

/// How long a group may take to start a machine, and its node to become schedulable once it is Ready.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(20);

/// The nodes besides the drained ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Targets {
    /// One is schedulable, or the user may not list them.
    Present,
    /// A node group is starting a machine.
    Joining,
    /// A node group may start one.
    Possible,
    Absent,
}

impl Client {
    pub(super) async fn targets(&self, drained: &[String], request: &NodeDrain) -> Targets {
        let is_target = |other: &Node| {
            is_ready(other)
                && !has_name_in(other, drained)
                && other.spec.iter().all(|spec| !spec.unschedulable)
        };
        let nodes = self.api::<Node>("").list().await;
        if !nodes.is_ok_and(|nodes| !nodes.items.iter().any(is_target)) {
            return Targets::Present;
        }
        let groups = self.api::<NodeGroup>("").list().await.map(|list| list.items);
        let mut targets = Targets::Absent;
        for group in groups.into_iter().flatten().filter(|_| !request.scale_in) {
            let members = group.status.unwrap_or_default().nodes;
            let has_phase = |phase| members.iter().any(|it| MemberPhase::of(it) == Some(phase));
            if has_phase(MemberPhase::Joining) {
                return Targets::Joining;
            }
            let is_below_max = members.len() < group.spec.map_or(0, |spec| spec.max as usize);
            if is_below_max || has_phase(MemberPhase::Requested) {
                targets = Targets::Possible;
            }
        }
        targets
    }
}

impl Drain<'_> {
    /// If pods can move and no node could even store them, waits while a node group adds one. The
    /// leader requests it for the pods of a drain.
    pub(super) async fn wait_for_target(&self, steps: &[Step]) {
        if !steps.iter().any(|step| matches!(step, Step::Move | Step::Wait)) {
            return;
        }
        let now = || self.client.clock().monotonic();
        let mut deadline = None;
        loop {
            match self.client.targets(&[self.node.to_owned()], self.request).await {
                Targets::Present => return,
                Targets::Absent if deadline.is_none() => return,
                Targets::Joining if deadline.is_some() => deadline = Some(now() + GROWTH_TIMEOUT),
                _ => {}
            }
            let until = *deadline.get_or_insert_with(|| {
                self.note("waiting for a node group to add a node".to_owned());
                now() + GROWTH_TIMEOUT
            });
            if now() >= until || !self.pause(POLL_INTERVAL).await {
                return;
            }
        }
    }
}
