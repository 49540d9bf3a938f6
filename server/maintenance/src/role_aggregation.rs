//! Shows in each ClusterRole the rules that it aggregates. Authorization does not read this copy.

use std::time::Duration;

use boss_proto::{kind::Kind, limits::OBJECT_BYTES_MAX, object::Resource, v1::ClusterRole};
use boss_raft_state::{ApplyVersion, Record, View};
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write, was_written};
use prost::Message;

const VERSION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maintains `aggregatedRules`.
pub(crate) struct RoleAggregation {
    leader: Leader,
    changes: Changes,
}

impl RoleAggregation {
    /// Creates the controller for one term.
    pub(crate) fn new(leader: Leader) -> Self {
        Self { changes: leader.changes(&[Kind::ClusterRole]), leader }
    }
}

impl Controller for RoleAggregation {
    const NAME: &'static str = "role-aggregation";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        if view.apply_version() < ApplyVersion::WITH_EXTENSIONS {
            return Ok(NextRun::Within(VERSION_POLL_INTERVAL));
        }
        let (keys, writes): (Vec<_>, Vec<_>) = view
            .list(Kind::ClusterRole, None)
            .filter_map(|record| Some((record.key.clone(), update(&view, record)?)))
            .unzip();
        for (outcome, key) in self.leader.write(writes).await?.iter().zip(&keys) {
            if let Err(error) = was_written(outcome, key) {
                tracing::warn!(%error, "failed to show the aggregated rules");
            }
        }
        Ok(NextRun::OnChange)
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

fn update(view: &View, record: &Record) -> Option<Write> {
    let role = ClusterRole::from_object(&record.object).filter(|_| !record.is_terminating())?;
    let rules = role
        .aggregation_rule
        .iter()
        .flat_map(|rule| view.rules().aggregated_as_written(&record.key, rule));
    let mut bytes = 0;
    let fitting = rules.take_while(|rule| {
        bytes += rule.encoded_len() + 3;
        bytes < OBJECT_BYTES_MAX / 2
    });
    let aggregated_rules: Vec<_> = fitting.cloned().collect();
    (aggregated_rules != role.aggregated_rules)
        .then(|| Write::update(record, ClusterRole { aggregated_rules, ..role.clone() }))
}
