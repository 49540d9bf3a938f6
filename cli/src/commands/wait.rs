//! `bossctl wait`: returns when objects are as somebody needs them. Changes nothing.

mod exit_codes;

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Query, Watch,
    watch::{EventKind, Item},
};
use boss_proto::{key::Key, manifest, v1};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;

use super::target::{self, Choice};
use crate::{
    args::{self, Goal},
    failure::{Exit, Failure},
    output::{found_at, plain_value},
    session::Session,
    terminal,
};

pub(super) async fn run(args: &args::Wait, session: &Session) -> Result<Exit, Failure> {
    let Some(goal) = &args.goal else { return exit_codes::run(&args.what, session).await };
    // For this command a call is over when the goal is reached.
    let patience = session.config.deadlines.overall;
    let until = SystemClock.monotonic() + patience;
    for (key, uid) in objects(args, goal, session).await? {
        let left = until.saturating_sub(SystemClock.monotonic());
        let name = format!("{}/{}", key.kind.plural(), key.name);
        let reached = tokio::time::timeout(left, reach(&key, uid.as_deref(), goal, session));
        let reached = terminal::waiting(&format!("waiting for {name}"), Box::pin(reached)).await;
        let Ok(reached) = reached else { return Err(too_late(&key, patience, session)) };
        reached?;
        terminal::print(&match goal {
            Goal::Delete => format!("{name} deleted\n"),
            Goal::Create => format!("{name} created\n"),
            Goal::Condition { .. } | Goal::Path { .. } => format!("{name} condition met\n"),
        });
    }
    Ok(Exit::Ok)
}

fn too_late(key: &Key, patience: Duration, session: &Session) -> Failure {
    let why = format!("it is not so after {}", humantime::format_duration(patience));
    Failure::new(Exit::Unavailable, format!("cannot wait for {key} any longer"), why).or_next(
        format!("bossctl describe {}; --timeout waits longer", target::words(key, session)),
    )
}

/// The objects to wait for. Those that are to be deleted come with their uid, if they exist: a controller may create another one
/// of the same name while an earlier object is waited for.
async fn objects(
    args: &args::Wait,
    goal: &Goal,
    session: &Session,
) -> Result<Vec<(Key, Option<String>)>, Failure> {
    let choice = Choice {
        what: &args.what,
        files: &args.files,
        labels: args.labels.as_deref(),
        fields: args.fields.as_deref(),
        all: args.all,
        all_namespaces: args.all_namespaces,
    };
    let keys = match goal {
        Goal::Delete => {
            let identified = stream::iter(choice.keys_with_uids(session).await?)
                .map(|(key, uid)| Box::pin(identify(key, uid, session)));
            return identified.buffered(LOOKUPS_MAX).try_collect().await;
        }
        Goal::Create => first_keys(choice, session).await?,
        Goal::Condition { .. } | Goal::Path { .. } => choice.some_keys(session).await?,
    };
    Ok(keys.into_iter().map(|key| (key, None)).collect())
}

/// Named objects that are looked up at once.
const LOOKUPS_MAX: usize = 32;

/// By a watch, like the wait itself, so that it needs no further permission.
async fn identify(
    key: Key,
    uid: Option<String>,
    session: &Session,
) -> Result<(Key, Option<String>), Failure> {
    if uid.is_some() {
        return Ok((key, uid));
    }
    let patience = session.config.deadlines.overall;
    let mut watch = watch(&key, session);
    let object = tokio::time::timeout(patience, next_state(&mut watch, &key)).await;
    let object = object.map_err(|_elapsed| too_late(&key, patience, session))??;
    let uid = object.and_then(|object| Some(object.metadata()?.uid.clone()));
    Ok((key, uid))
}

/// Between two looks at a selection that finds nothing yet.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// What a selection finds as soon as it finds something, or the time is over.
async fn first_keys(choice: Choice<'_>, session: &Session) -> Result<Vec<Key>, Failure> {
    let until = SystemClock.monotonic() + session.config.deadlines.overall;
    loop {
        match choice.some_keys(session).await {
            Err(failure) if failure.exit == Exit::NotFound && SystemClock.monotonic() < until => {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
            found => return found,
        }
    }
}

fn watch(key: &Key, session: &Session) -> Watch {
    session.client.watch(Query::all(key.kind).in_namespace(&*key.namespace).named(&*key.name))
}

/// The object as it is at first, then after each change. `None` while it does not exist.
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

/// Returns when the object is as wanted, and fails when it cannot become so any more.
async fn reach(
    key: &Key,
    uid: Option<&str>,
    goal: &Goal,
    session: &Session,
) -> Result<(), Failure> {
    let what = || format!("cannot wait for {key}");
    let is_other = |object: &v1::Object| object.metadata().map(|it| it.uid.as_str()) != uid;
    let mut watch = watch(key, session);
    loop {
        match (&next_state(&mut watch, key).await?, goal) {
            (None, Goal::Delete) => return Ok(()),
            (Some(object), Goal::Delete) if is_other(object) => return Ok(()),
            (None, Goal::Create) => {}
            (None, _) => return Err(Failure::new(Exit::NotFound, what(), "it is not there")),
            (Some(object), goal) if is_reached(goal, object) => return Ok(()),
            (Some(object), goal) if is_hopeless(goal, object) => {
                return Err(Failure::new(
                    Exit::Failed,
                    what(),
                    "it has failed, and will never be so",
                )
                .or_next(format!("bossctl describe {}", target::words(key, session))));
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
            let is = |condition: &Value, field: &str, wanted: &str| {
                condition[field].as_str().is_some_and(|found| found.eq_ignore_ascii_case(wanted))
            };
            let is_said = conditions.is_some_and(|conditions| {
                conditions.iter().any(|it| is(it, "type", name) && is(it, "status", value))
            });
            (is_said && !is_behind(&object)) || is_pod_that(name, value, &object)
        }
        Goal::Path { path, value } => {
            let found = found_at(path, object);
            match value {
                Some(value) => found.iter().any(|found| plain_value(found) == *value),
                None => found.iter().any(|found| !plain_value(found).is_empty()),
            }
        }
    }
}

/// The conditions of a workload whose last change has not been looked at yet are those of before it.
fn is_behind(object: &Value) -> bool {
    let seen = object["status"]["observedGeneration"].as_u64();
    object["spec"]["template"].is_object()
        && seen.is_some_and(|seen| Some(seen) < object["metadata"]["generation"].as_u64())
}

/// A job that has failed is never complete.
fn is_hopeless(goal: &Goal, object: &v1::Object) -> bool {
    let is_asked = |wanted: &str| matches!(goal, Goal::Condition { name, value } if name.eq_ignore_ascii_case(wanted) && value.eq_ignore_ascii_case("True"));
    let Some(v1::object::Body::Job(job)) = &object.body else { return false };
    let conditions = job.status.iter().flat_map(|status| &status.conditions);
    let has = |wanted: &str| {
        conditions.clone().any(|found| found.r#type == wanted && found.status == "True")
    };
    (is_asked("Complete") && has("Failed")) || (is_asked("Failed") && has("Complete"))
}

/// Pods of older nodes have no condition for what their phase says.
fn is_pod_that(name: &str, value: &str, object: &Value) -> bool {
    let is_ready = object["status"]["phase"] == "Running";
    let conditions = object["status"]["conditions"].as_array();
    let has_said = conditions.is_some_and(|all| all.iter().any(|it| it["type"] == "Ready"));
    object["kind"] == "Pod"
        && !has_said
        && ["Ready", "ContainersReady"].iter().any(|known| known.eq_ignore_ascii_case(name))
        && value.eq_ignore_ascii_case(if is_ready { "True" } else { "False" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_waits_for_a_job_that_has_failed() {
        let job = |condition: &str| {
            let text = format!(
                "apiVersion: boss.dev/v1\nkind: Job\nmetadata: {{name: j}}\nstatus: {{conditions: [{{type: {condition}, status: \"True\"}}]}}\n"
            );
            manifest::from_yaml(&text).unwrap().remove(0)
        };
        let complete: Goal = "condition=complete".parse().unwrap();
        assert!(is_hopeless(&complete, &job("Failed")));
        assert!(
            !is_hopeless(&complete, &job("Complete")) && !is_hopeless(&complete, &job("Suspended"))
        );
        assert!(is_hopeless(&"condition=Failed".parse().unwrap(), &job("Complete")));
    }

    #[test]
    fn a_goal_is_reached_when_the_object_says_so() {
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
    fn a_condition_of_before_the_last_change_does_not_count() {
        let is_available = |seen: u32| {
            let text = format!(
                "apiVersion: boss.dev/v1\nkind: Deployment\nmetadata: {{name: d, generation: 2}}\nspec: {{template: {{}}}}\n\
                 status: {{observedGeneration: {seen}, conditions: [{{type: Available, status: 'True'}}]}}"
            );
            let goal = "condition=Available".parse().unwrap();
            is_reached(&goal, &manifest::from_yaml(&text).unwrap()[0])
        };
        assert!(!is_available(1) && is_available(2));
    }
}
