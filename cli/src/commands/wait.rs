//! `bossctl wait`: blocks until objects reach a condition.

mod exit_codes;

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Query, Watch,
    watch::{EventKind, Item},
};
use boss_proto::{key::Key, manifest, v1};
use bossctl_args::{self as args, Goal};
use bossctl_runtime::{
    Exit, Failure, Session,
    output::{plain_value, values_at},
    target::{self, ObjectSelection},
    terminal,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;

pub(super) async fn run(args: &args::Wait, session: &Session) -> Result<Exit, Failure> {
    let Some(goal) = &args.goal else { return exit_codes::run(&args.references, session).await };
    // The overall request timeout doubles as the timeout of the wait.
    let timeout = session.config.deadlines.overall;
    let deadline = SystemClock.monotonic() + timeout;
    for (key, uid) in objects(args, goal, session).await? {
        let remaining = deadline.saturating_sub(SystemClock.monotonic());
        let name = format!("{}/{}", key.kind.plural(), key.name);
        let reached =
            tokio::time::timeout(remaining, wait_for_goal(&key, uid.as_deref(), goal, session));
        let reached =
            terminal::with_spinner(&format!("waiting for {name}"), Box::pin(reached)).await;
        let Ok(reached) = reached else { return Err(timed_out(&key, timeout, session)) };
        reached?;
        terminal::print(&match goal {
            Goal::Delete => format!("{name} deleted\n"),
            Goal::Create => format!("{name} created\n"),
            Goal::Condition { .. } | Goal::Path { .. } => format!("{name} condition met\n"),
        });
    }
    Ok(Exit::Ok)
}

fn timed_out(key: &Key, timeout: Duration, session: &Session) -> Failure {
    let reason =
        format!("the condition was not met within {}", humantime::format_duration(timeout));
    Failure::new(Exit::Unavailable, format!("timed out waiting for {key}"), reason).with_hint(
        format!("bossctl describe {}; --timeout waits longer", target::to_args(key, session)),
    )
}

/// Returns the objects to wait for. When waiting for deletion, also returns the uid of each
/// existing object, because a controller may recreate an object under the same name while the
/// command is still waiting for a different object.
async fn objects(
    args: &args::Wait,
    goal: &Goal,
    session: &Session,
) -> Result<Vec<(Key, Option<String>)>, Failure> {
    let selection = ObjectSelection {
        references: &args.references,
        files: &args.files,
        labels: args.labels.as_deref(),
        fields: args.fields.as_deref(),
        all: args.all,
        all_namespaces: args.all_namespaces,
    };
    let keys = match goal {
        Goal::Delete => {
            let identified = stream::iter(selection.keys_with_uids(session).await?)
                .map(|(key, uid)| Box::pin(resolve_uid(key, uid, session)));
            return identified.buffered(LOOKUPS_MAX).try_collect().await;
        }
        Goal::Create => poll_for_keys(selection, session).await?,
        Goal::Condition { .. } | Goal::Path { .. } => selection.non_empty_keys(session).await?,
    };
    Ok(keys.into_iter().map(|key| (key, None)).collect())
}

/// The maximum number of concurrent lookups of named objects.
const LOOKUPS_MAX: usize = 32;

/// Looks up an object's uid. Uses a watch, like the wait itself, so that no additional permission
/// is needed.
async fn resolve_uid(
    key: Key,
    uid: Option<String>,
    session: &Session,
) -> Result<(Key, Option<String>), Failure> {
    if uid.is_some() {
        return Ok((key, uid));
    }
    let timeout = session.config.deadlines.overall;
    let mut watch = watch(&key, session);
    let object = tokio::time::timeout(timeout, next_state(&mut watch, &key)).await;
    let object = object.map_err(|_elapsed| timed_out(&key, timeout, session))??;
    let uid = object.and_then(|object| Some(object.metadata()?.uid.clone()));
    Ok((key, uid))
}

/// How often to retry a selector that matches nothing yet.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Polls until the selection matches an object or the timeout expires.
async fn poll_for_keys(
    selection: ObjectSelection<'_>,
    session: &Session,
) -> Result<Vec<Key>, Failure> {
    let deadline = SystemClock.monotonic() + session.config.deadlines.overall;
    loop {
        match selection.non_empty_keys(session).await {
            Err(failure)
                if failure.exit == Exit::NotFound && SystemClock.monotonic() < deadline =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

fn watch(key: &Key, session: &Session) -> Watch {
    session.client.watch(Query::all(key.kind).in_namespace(&*key.namespace).named(&*key.name))
}

/// Returns the object's initial state, then its state after each change. `None` means that it does
/// not exist.
async fn next_state(watch: &mut Watch, key: &Key) -> Result<Option<v1::Object>, Failure> {
    loop {
        let item = watch.next().await;
        match item
            .map_err(|error| Failure::from_client(format!("cannot wait for {key}"), &error))?
        {
            Item::Restarted { mut objects, .. } => return Ok(objects.pop()),
            Item::Event { kind: EventKind::Deleted, .. } => return Ok(None),
            Item::Event { object, .. } => return Ok(Some(object)),
            Item::Bookmark(_) => {}
            Item::Interrupted(error) => {
                terminal::note(&format!("interrupted: {error}; trying again"))
            }
        }
    }
}

/// Waits until the object reaches the goal. Fails if it no longer can.
async fn wait_for_goal(
    key: &Key,
    uid: Option<&str>,
    goal: &Goal,
    session: &Session,
) -> Result<(), Failure> {
    let action = || format!("cannot wait for {key}");
    let is_replacement =
        |object: &v1::Object| object.metadata().map(|metadata| metadata.uid.as_str()) != uid;
    let mut watch = watch(key, session);
    loop {
        match (&next_state(&mut watch, key).await?, goal) {
            (None, Goal::Delete) => return Ok(()),
            (Some(object), Goal::Delete) if is_replacement(object) => return Ok(()),
            (None, Goal::Create) => {}
            (None, _) => return Err(Failure::new(Exit::NotFound, action(), "it does not exist")),
            (Some(object), goal) if is_reached(goal, object) => return Ok(()),
            (Some(object), goal) if is_unreachable(goal, object) => {
                return Err(Failure::new(
                    Exit::Failed,
                    action(),
                    "it has failed, so the condition can never be met",
                )
                .with_hint(format!("bossctl describe {}", target::to_args(key, session))));
            }
            (Some(_), _) => {}
        }
    }
}

fn is_reached(goal: &Goal, object: &v1::Object) -> bool {
    match goal {
        Goal::Create => true,
        Goal::Delete => false,
        Goal::Condition { name, value } => {
            let object = manifest::to_value(object);
            let conditions = object["status"]["conditions"].as_array();
            let field_equals = |condition: &Value, field: &str, expected: &str| {
                condition[field]
                    .as_str()
                    .is_some_and(|actual| actual.eq_ignore_ascii_case(expected))
            };
            let has_condition = conditions.is_some_and(|conditions| {
                conditions.iter().any(|condition| {
                    field_equals(condition, "type", name)
                        && field_equals(condition, "status", value)
                })
            });
            (has_condition && !is_status_stale(&object))
                || matches_legacy_readiness(name, value, &object)
        }
        Goal::Path { path, value } => {
            let values = values_at(path, object);
            match value {
                Some(value) => values.iter().any(|actual| plain_value(actual) == *value),
                None => values.iter().any(|actual| !plain_value(actual).is_empty()),
            }
        }
    }
}

/// Whether the controller has not yet observed the workload's latest generation, so that its
/// conditions are stale.
fn is_status_stale(object: &Value) -> bool {
    let observed = object["status"]["observedGeneration"].as_u64();
    object["spec"]["template"].is_object()
        && observed
            .is_some_and(|generation| Some(generation) < object["metadata"]["generation"].as_u64())
}

/// Whether the goal can never be reached: a failed job never completes, and vice versa.
fn is_unreachable(goal: &Goal, object: &v1::Object) -> bool {
    let is_goal = |expected: &str| matches!(goal, Goal::Condition { name, value } if name.eq_ignore_ascii_case(expected) && value.eq_ignore_ascii_case("True"));
    let Some(v1::object::Body::Job(job)) = &object.body else { return false };
    let conditions = job.status.iter().flat_map(|status| &status.conditions);
    let has_condition = |expected: &str| {
        conditions
            .clone()
            .any(|condition| condition.r#type == expected && condition.status == "True")
    };
    (is_goal("Complete") && has_condition("Failed"))
        || (is_goal("Failed") && has_condition("Complete"))
}

/// Derives readiness from the phase, for pods on older nodes that report no Ready condition.
fn matches_legacy_readiness(name: &str, value: &str, object: &Value) -> bool {
    let is_ready = object["status"]["phase"] == "Running";
    let conditions = object["status"]["conditions"].as_array();
    let has_ready_condition =
        conditions.is_some_and(|all| all.iter().any(|condition| condition["type"] == "Ready"));
    object["kind"] == "Pod"
        && !has_ready_condition
        && ["Ready", "ContainersReady"].iter().any(|condition| condition.eq_ignore_ascii_case(name))
        && value.eq_ignore_ascii_case(if is_ready { "True" } else { "False" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_failed_job_to_complete_is_abandoned() {
        let job = |condition: &str| {
            let text = format!(
                "apiVersion: boss.dev/v1\nkind: Job\nmetadata: {{name: j}}\nstatus: {{conditions: [{{type: {condition}, status: \"True\"}}]}}\n"
            );
            manifest::from_yaml(&text).unwrap().remove(0)
        };
        let complete: Goal = "condition=complete".parse().unwrap();
        assert!(is_unreachable(&complete, &job("Failed")));
        assert!(
            !is_unreachable(&complete, &job("Complete"))
                && !is_unreachable(&complete, &job("Suspended"))
        );
        assert!(is_unreachable(&"condition=Failed".parse().unwrap(), &job("Complete")));
    }

    #[test]
    fn goals_are_matched_against_the_object() {
        let node = "apiVersion: boss.dev/v1\nkind: Node\nmetadata: {name: n}\nspec: {unschedulable: true}\n\
                    status: {conditions: [{type: Ready, status: \"True\"}, {type: Full, status: \"False\"}]}\n";
        let node = manifest::from_yaml(node).unwrap().remove(0);
        for (goal, expected) in [
            ("condition=Ready", true),
            ("condition=ready=true", true),
            ("condition=Full", false),
            ("condition=Full=False", true),
            ("condition=Other", false),
            ("jsonpath={.spec.unschedulable}=true", true),
            ("jsonpath={.spec.unschedulable}=false", false),
            ("jsonpath={.spec.taints}", false),
            ("create", true),
            ("delete", false),
        ] {
            assert_eq!(is_reached(&goal.parse().unwrap(), &node), expected, "{goal}");
        }
    }

    #[test]
    fn conditions_of_an_older_generation_are_ignored() {
        let is_available = |observed: u32| {
            let text = format!(
                "apiVersion: boss.dev/v1\nkind: Deployment\nmetadata: {{name: d, generation: 2}}\nspec: {{template: {{}}}}\n\
                 status: {{observedGeneration: {observed}, conditions: [{{type: Available, status: 'True'}}]}}"
            );
            let goal = "condition=Available".parse().unwrap();
            is_reached(&goal, &manifest::from_yaml(&text).unwrap()[0])
        };
        assert!(!is_available(1) && is_available(2));
    }
}
