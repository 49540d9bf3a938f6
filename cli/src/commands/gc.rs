//! `bossctl gc`: removes the pods of a namespace that stopped or exited long enough ago.

use std::{pin::pin, time::Duration};

use boss_client::{DeleteOptions, Error};
use boss_proto::{
    ids::Revision,
    intent::{PodPhase, RunState},
    lifetime::{self, InfrastructureFailure, RecoveryPolicy},
    pod_restart, v1,
};
use bossctl_args::Gc;
use bossctl_runtime::{Exit, Failure, Session, bulk, terminal};
use futures_util::StreamExt;

pub(super) async fn run(args: &Gc, session: &Session) -> Result<Exit, Failure> {
    let pods = &session.client.api::<v1::Pod>(&*session.namespace);
    let query = pods.query().labels(args.selector.clone().unwrap_or_default());
    let listed = pods.list_by(&query).await;
    let listed = listed.map_err(|error| Failure::from_client("cannot list the pods", &error))?;
    let now_ms = session.now();
    let is_old =
        |at_ms: u64| Duration::from_millis(now_ms.saturating_sub(at_ms)) >= args.older_than;
    let old = listed.items.into_iter().filter(|pod| unused_since(pod).is_some_and(is_old));
    let old: Vec<v1::ObjectMeta> = old.filter_map(|pod| pod.metadata).collect();
    if old.is_empty() {
        let age = humantime::format_duration(args.older_than);
        terminal::note(&format!("no pod stopped or exited at least {age} ago"));
    }
    let delete = |metadata: v1::ObjectMeta| async move {
        // The precondition protects a pod that was started after the list was read.
        let options = DeleteOptions {
            resource_version: Some(Revision(metadata.resource_version)),
            dry_run: args.dry_run.is_enabled(),
            ..DeleteOptions::default()
        };
        let result = pods.delete(&metadata.name, &options).await;
        (metadata.name, result)
    };
    let mut results = pin!(bulk::request_each(old, delete));
    let mut first_failure = None;
    while let Some((name, result)) = results.next().await {
        match result {
            Ok(_) => terminal::print(&format!("{name}{}\n", args.dry_run.suffix())),
            Err(Error::NotFound(_)) => {}
            Err(Error::Conflict { .. }) => terminal::note(&format!("kept {name}: it has changed")),
            Err(error) => {
                let failure = Failure::from_client(format!("cannot remove pod {name}"), &error);
                if bulk::is_fatal(&error) {
                    return Err(failure);
                }
                terminal::note(&failure.to_string());
                first_failure = first_failure.or(Some(failure.exit));
            }
        }
    }
    Ok(first_failure.unwrap_or(Exit::Ok))
}

/// Returns when the pod stopped or exited, in Unix milliseconds. Returns `None` if it is in use, or
/// if a controller is responsible for it.
fn unused_since(pod: &v1::Pod) -> Option<u64> {
    let metadata = pod.metadata.as_ref()?;
    let spec = pod.spec.as_ref()?;
    let status = pod.status.as_ref()?;
    let phase = PodPhase::of(pod);
    let has_ended = match RunState::of(spec).ok()? {
        RunState::Suspended | RunState::Hibernated => false,
        RunState::Stopped if phase == PodPhase::Pending => status.reason == "Stopped",
        _ => phase.is_terminal(),
    };
    let may_be_recreated = spec.recovery.as_ref().is_some_and(|recovery| {
        let has_failed = phase == PodPhase::Failed && InfrastructureFailure::of(pod).is_some();
        recovery.reset || (has_failed && recovery.policy == RecoveryPolicy::Recreate.as_str())
    });
    let is_managed = may_be_recreated || pod_restart::workload(pod).is_some();
    if !has_ended || is_managed || metadata.deletion_timestamp.is_some() {
        return None;
    }
    let containers = status.container_statuses.iter();
    let states = containers.flat_map(|container| [&container.state, &container.last_state]);
    let exits = states.filter_map(|state| state.as_ref()?.terminated.as_ref()?.finished_at);
    let changes = status.conditions.iter().filter_map(|condition| condition.last_transition_time);
    exits.chain(changes).chain(metadata.creation_timestamp).map(|at| lifetime::unix_ms(&at)).max()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_unmanaged_pods_that_have_ended_are_unused_since_their_exit() {
        let job = json!([{ "kind": "Job", "controller": true }]);
        let stopped = json!({ "runState": "Stopped" });
        for (phase, reason, spec, owners, is_unused) in [
            ("Succeeded", "", json!({}), json!([]), true),
            ("Failed", "Evicted", json!({}), json!([]), true),
            ("Pending", "Stopped", stopped.clone(), json!([]), true),
            ("Pending", "Stopped", json!({}), json!([]), false),
            ("Running", "", stopped.clone(), json!([]), false),
            ("Unknown", "Stopped", stopped, json!([]), false),
            ("Pending", "Suspended", json!({ "runState": "Suspended" }), json!([]), false),
            ("Succeeded", "", json!({}), job, false),
            ("Succeeded", "", json!({ "recovery": { "reset": true } }), json!([]), false),
            (
                "Failed",
                "Evicted",
                json!({ "recovery": { "policy": "Recreate" } }),
                json!([]),
                false,
            ),
        ] {
            let exit = json!({ "terminated": { "finishedAt": "1970-01-01T00:00:09Z" } });
            let pod = json!({
                "metadata": { "creationTimestamp": "1970-01-01T00:00:01Z", "ownerReferences": owners },
                "spec": spec,
                "status": {
                    "phase": phase, "reason": reason, "infrastructureFailure": reason,
                    "containerStatuses": [{ "state": exit }],
                },
            });
            let parsed: v1::Pod = serde_json::from_str(&pod.to_string()).unwrap();
            assert_eq!(unused_since(&parsed), is_unused.then_some(9_000), "{pod}");
        }
    }
}
