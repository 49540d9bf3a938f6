//! Publishes which nodes each node group should add and remove.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use boss_base::{clock::Clock, tasks::hand_off_if};
use boss_proto::{
    ids::NodeName,
    intent::TaintEffect,
    key::Key,
    kind::Kind,
    lifetime::unix_ms,
    object::Resource,
    v1::{CertificateSigningRequest, NodeGroup, Taint},
};
use boss_raft_state::{Record, View};
use boss_server_controller::{
    Changes, Controller, ControllerContext, Error, Leader, NextRun, Write, was_written,
};
use boss_server_membership::pki::record::issued;
use boss_server_scheduler::{Cluster, Planner, ScalingPlan, node_groups::finish_start};

use crate::place_on_create::PlaceOnCreate;

/// The soft taint of a surplus node. Without it, new pods would keep the node from becoming empty.
const SURPLUS_TAINT: &str = "boss.dev/scale-in-candidate";
const PASS_INTERVAL_MIN: Duration = Duration::from_secs(1);
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The interval is this many times the duration of a pass, which visits every pod.
const PASS_INTERVAL_FACTOR: u32 = 10;

/// Keeps the status of every node group current.
pub(crate) struct NodeGroups {
    leader: Leader,
    clock: Arc<dyn Clock>,
    changes: Changes,
    planner: Planner,
    scheduler: PlaceOnCreate,
    /// The time until the next pass; `None` while there is nothing to do.
    interval: Option<Duration>,
}

impl NodeGroups {
    /// Creates the controller for one term.
    pub(crate) fn new(context: ControllerContext, scheduler: PlaceOnCreate) -> Self {
        let ControllerContext { leader, clock, .. } = context;
        let changes = leader.changes(&[Kind::NodeGroup]);
        Self {
            planner: Planner::new(clock.unix_millis()),
            leader,
            clock,
            scheduler,
            changes,
            interval: None,
        }
    }
}

impl Controller for NodeGroups {
    const NAME: &'static str = "node-groups";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        self.changes = self.leader.changes_after(&[Kind::NodeGroup], view.revision());
        let started = self.clock.monotonic();
        let has_groups = view.list(Kind::NodeGroup, None).next().is_some();
        let mut plan = ScalingPlan::default();
        if has_groups {
            plan = hand_off_if(true, || {
                let mut cluster = Cluster::from_view(&view);
                self.scheduler
                    .with_state(&self.leader.view(), |state| state.copy_reports_to(&mut cluster));
                let random = || self.clock.random_u64();
                self.planner.plan(&view, cluster, self.clock.unix_millis(), &random)
            });
        }
        let mut keys = Vec::new();
        let mut writes = Vec::new();
        for (record, status) in plan.statuses {
            let Some(group) = NodeGroup::from_object(&record.object) else { continue };
            if group.status.as_ref() != Some(&status) {
                keys.push(record.key.clone());
                writes.push(Write::status(
                    &record,
                    NodeGroup { status: Some(status), ..group.clone() },
                ));
            }
        }
        for record in view.list(Kind::Node, None) {
            let opened =
                record.node().and_then(|node| finish_start(&view, node, self.clock.unix_millis()));
            let write = opened.map(|node| Write::update(record, node));
            if let Some(write) = write.or_else(|| update_taint(record, &plan.avoided)) {
                keys.push(record.key.clone());
                writes.push(write);
            }
        }
        for record in view.list(Kind::CertificateSigningRequest, None).filter(|_| has_groups) {
            if is_obsolete(&view, record, self.clock.unix_millis()) {
                keys.push(record.key.clone());
                writes.push(Write::delete_unchanged(record));
            }
        }
        let elapsed = self.clock.monotonic().saturating_sub(started);
        let interval = (elapsed * PASS_INTERVAL_FACTOR).clamp(PASS_INTERVAL_MIN, PASS_INTERVAL_MAX);
        self.interval = (has_groups || !writes.is_empty()).then_some(interval);
        for (outcome, key) in self.leader.write(writes).await?.iter().zip(&keys) {
            was_written(outcome, key)?;
        }
        Ok(NextRun::OnChange)
    }

    async fn changed(&mut self) {
        match self.interval {
            Some(interval) => tokio::time::sleep(interval).await,
            None => self.changes.next().await,
        }
    }
}

/// Whether this is the certificate record of a removed node of a group, and all its certificates
/// have expired. Names are never used again, so these records would pile up.
fn is_obsolete(view: &View, record: &Record, now_ms: u64) -> bool {
    let exists = |kind, name: &str| view.get(&Key::cluster(kind, name)).is_some();
    let issued =
        CertificateSigningRequest::from_object(&record.object).map(issued).unwrap_or_default();
    let expiry_ms = issued.iter().flat_map(|issued| &issued.not_after).map(unix_ms).max();
    expiry_ms.is_some_and(|expiry_ms| expiry_ms < now_ms)
        && !exists(Kind::Node, &record.key.name)
        && record.key.name.rsplit_once('-').is_some_and(|(group, _)| exists(Kind::NodeGroup, group))
}

fn update_taint(record: &Record, avoided: &BTreeSet<NodeName>) -> Option<Write> {
    let is_avoided = avoided.contains(&NodeName::new(&*record.key.name));
    let mut taints = record.node()?.spec.iter().flat_map(|spec| &spec.taints);
    if taints.any(|taint| taint.key == SURPLUS_TAINT) == is_avoided {
        return None;
    }
    let mut node = record.node()?.clone();
    let taints = &mut node.spec.get_or_insert_default().taints;
    taints.retain(|taint| taint.key != SURPLUS_TAINT);
    let effect = TaintEffect::PreferNoSchedule.to_string();
    taints.extend(is_avoided.then(|| Taint {
        key: SURPLUS_TAINT.to_owned(),
        effect,
        value: String::new(),
    }));
    Some(Write::update(record, node))
}
