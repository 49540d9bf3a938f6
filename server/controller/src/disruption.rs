//! Deletes pods on the cluster's behalf, after setting their `DisruptionTarget` condition. It lets
//! a Job's `podFailurePolicy` distinguish such failures from those of the application.

use std::sync::Arc;

use boss_proto::v1::Pod;
use boss_raft_state::{Outcome, Record, Rejection, View};
use boss_server_objects::pods::is_active;
use boss_server_registry::leader::{Error, Leader, Write};

use crate::conditions::{self, DesiredCondition};

/// The number of conflicts after which a pod is deleted without the condition, so that a pod that
/// keeps changing cannot escape deletion.
const ATTEMPTS_MAX: usize = 5;

/// Sets the `DisruptionTarget` condition.
pub fn set_disruption_target(pod: &mut Pod, reason: &str, message: &str, now_ms: u64) {
    let generation = pod.metadata.as_ref().map_or(0, |metadata| metadata.generation);
    let desired = DesiredCondition { r#type: "DisruptionTarget", status: "True", reason, message };
    conditions::set(
        &mut pod.status.get_or_insert_default().conditions,
        desired,
        generation,
        now_ms,
    );
}

/// Sets the condition on each pod with its message, and then deletes the pod. Returns one outcome
/// for each deletion.
pub async fn delete(
    leader: &Leader,
    pods: &[(Arc<Record>, String)],
    reason: &str,
    now_ms: u64,
) -> Result<Vec<Outcome>, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let view = leader.view();
        let marks = pods
            .iter()
            .filter_map(|(pod, message)| condition_write(&view, pod, reason, message, now_ms));
        let marks: Vec<Write> = marks.collect();
        let outcomes = leader.write(marks).await?;
        if !outcomes
            .iter()
            .any(|outcome| matches!(outcome, Outcome::Rejected(Rejection::Conflict { .. })))
        {
            break;
        }
    }
    let deletions: Vec<Write> = pods.iter().map(|(pod, _)| Write::delete(pod)).collect();
    leader.write(deletions).await
}

/// Returns the status write; `None` if the pod has since terminated or is already being deleted.
fn condition_write(
    view: &View,
    observed: &Record,
    reason: &str,
    message: &str,
    now_ms: u64,
) -> Option<Write> {
    let record = view
        .get(&observed.key)
        .filter(|current| current.uid() == observed.uid() && is_active(current))?;
    let mut pod = record.pod()?.clone();
    set_disruption_target(&mut pod, reason, message, now_ms);
    Some(Write::status(record, pod))
}
