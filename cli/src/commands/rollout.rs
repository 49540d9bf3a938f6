//! `bossctl rollout`: shows the status and history of rollouts, and undoes, pauses, resumes and
//! restarts them.

use std::time::Duration;

use boss_client::{
    Error, Query, WriteOptions,
    rollout::{
        blocking, history,
        progress::{self, Progress},
    },
    watch::Item,
};
use boss_proto::{key::Key, kind::Kind, manifest, object::Resource, v1};
use bossctl_args::{self as args, DryRun};
use bossctl_runtime::{
    Exit, Failure, Session, output, pod_selector,
    target::{self, ObjectSelection},
    terminal,
};

pub(super) async fn run(args: &args::Rollout, session: &Session) -> Result<Exit, Failure> {
    use args::Rollout;
    match args {
        Rollout::Status(args) => status(args, session).await,
        Rollout::History { workload, revision } => history(workload, *revision, session).await,
        Rollout::Undo(args) => undo(args, session).await,
        Rollout::Pause(args) => set_paused(args, true, session).await,
        Rollout::Resume(args) => set_paused(args, false, session).await,
        Rollout::Restart(args) => {
            let keys = ObjectSelection::new(&args.references, args.labels.as_deref(), args.all);
            let keys = keys.non_empty_keys(session).await?;
            Ok(target::for_each(keys, async |key| restart(key, session).await).await)
        }
    }
}

/// Returns the key of the workload that a command line names.
pub(super) fn key_of(args: &[String], session: &Session) -> Result<Key, Failure> {
    let (kind, name) = target::parse_one(args)?;
    Ok(target::key(session, kind, &name))
}

fn deployment_key(args: &args::Workload, session: &Session) -> Result<Key, Failure> {
    let key = key_of(&args.references, session)?;
    if key.kind == Kind::Deployment {
        return Ok(key);
    }
    let reason = format!("a {} cannot be paused", key.kind);
    Err(Failure::bad_input(format!("cannot pause or resume {key}"), reason))
}

async fn status(args: &args::RolloutStatus, session: &Session) -> Result<Exit, Failure> {
    let key = key_of(&args.workload.references, session)?;
    if args.no_wait || args.watch == Some(false) {
        return Ok(print_progress(&progress_of(&target::fetch(&key, session).await?, &key)?, &key));
    }
    let following = follow(&key, session);
    let timeout = wait_timeout(args, session);
    match tokio::time::timeout(timeout, following).await {
        Ok(result) => result,
        Err(_) => {
            let reason = format!(
                "the rollout is not complete after {}",
                humantime::format_duration(timeout)
            );
            let hint = format!("bossctl describe {} {} shows why", key.kind.plural(), key.name);
            Err(Failure::new(Exit::Unavailable, format!("cannot wait for {key}"), reason)
                .with_hint(hint))
        }
    }
}

/// The default of `--wait-timeout`, which must match the argument's definition.
const WAIT_DEFAULT: Duration = Duration::from_secs(600);

/// Returns the time to wait. As in kubectl, `--timeout` covers the whole wait, unless
/// `--wait-timeout` is given.
fn wait_timeout(args: &args::RolloutStatus, session: &Session) -> Duration {
    let is_explicit = args.wait_timeout != WAIT_DEFAULT;
    session.timeout_given.filter(|_| !is_explicit).unwrap_or(args.wait_timeout)
}

/// The time without progress after which the blocking pod is reported.
const DIAGNOSE_AFTER: Duration = Duration::from_secs(3);

/// Describes the pod that blocks the workload's rollout, if any.
async fn find_blocking_pod(object: &v1::Object, key: &Key, session: &Session) -> Option<String> {
    let labels = pod_selector::labels(object)?;
    let query = Query::all(Kind::Pod).in_namespace(&*key.namespace).labels(labels);
    // Without permission to list pods, report nothing.
    let listed = session.client.list(&query).await.ok()?;
    let pods: Vec<_> = listed.objects.into_iter().flat_map(v1::Pod::try_from_object).collect();
    blocking::pod(&pods)
}

/// Prints each progress change until the rollout finishes or is stuck.
async fn follow(key: &Key, session: &Session) -> Result<Exit, Failure> {
    let _server_updates = session.follow_servers();
    let query = Query::all(key.kind).in_namespace(&*key.namespace).named(&*key.name);
    let mut watch = session.client.watch(query);
    let mut last_printed = None;
    let mut latest = None;
    let mut last_blocker = None;
    loop {
        let Ok(item) = tokio::time::timeout(DIAGNOSE_AFTER, watch.next()).await else {
            let Some(object) = &latest else { continue };
            let blocker = find_blocking_pod(object, key, session).await;
            if let Some(blocker) = blocker.filter(|found| last_blocker.as_ref() != Some(found)) {
                terminal::print(&format!("  {}\n", output::clean(&blocker)));
                last_blocker = Some(blocker);
            }
            continue;
        };
        let item =
            item.map_err(|error| Failure::from_client(format!("cannot watch {key}"), &error))?;
        let object = match item {
            Item::Restarted { mut objects, .. } => objects.pop(),
            Item::Event { kind: boss_client::watch::EventKind::Deleted, .. } => None,
            Item::Event { object, .. } => Some(object),
            Item::Bookmark(_) | Item::Interrupted(_) => continue,
        };
        let Some(object) = object else {
            return Err(Failure::new(
                Exit::NotFound,
                format!("cannot wait for {key}"),
                "the workload does not exist",
            ));
        };
        let progress = progress_of(&object, key)?;
        if last_printed.as_ref() != Some(&progress) {
            let exit = print_progress(&progress, key);
            if !matches!(progress, Progress::Waiting(_)) {
                return Ok(exit);
            }
            last_printed = Some(progress);
        }
        latest = Some(object);
    }
}

fn progress_of(object: &v1::Object, key: &Key) -> Result<Progress, Failure> {
    progress::rollout_progress(object).ok_or_else(|| {
        Failure::bad_input(
            format!("cannot get the rollout status of {key}"),
            "this kind does not support rollouts",
        )
    })
}

fn print_progress(progress: &Progress, key: &Key) -> Exit {
    let (text, exit) = match progress {
        Progress::Waiting(reason) => (reason.clone(), Exit::Ok),
        Progress::Done => ("every pod has the current template".to_owned(), Exit::Ok),
        Progress::Stuck(reason) => (format!("is not progressing: {reason}"), Exit::Failed),
    };
    terminal::print(&format!("{}/{}: {text}\n", key.kind.plural(), key.name));
    exit
}

async fn history(
    args: &args::Workload,
    revision: Option<u64>,
    session: &Session,
) -> Result<Exit, Failure> {
    let key = key_of(&args.references, session)?;
    let listed =
        terminal::with_spinner("querying", Box::pin(session.client.rollout_history(&key))).await;
    let revisions = listed.map_err(|error| {
        Failure::from_client(format!("cannot show the history of {key}"), &error)
    })?;
    terminal::print(&match revision.filter(|revision| *revision > 0) {
        None => output::plain(&history::COLUMNS, &history::rows(&revisions)),
        Some(revision) => {
            let entry = history::template_of(&revisions, revision);
            let (_, template) = entry.ok_or_else(|| revision_not_found("show", &key))?;
            manifest::value_to_yaml(&serde_json::json!(template))
        }
    });
    Ok(Exit::Ok)
}

fn revision_not_found(verb: &str, key: &Key) -> Failure {
    let hint =
        format!("bossctl rollout history {}/{} lists the revisions", key.kind.plural(), key.name);
    Failure::new(Exit::NotFound, format!("cannot {verb} {key}"), "revision not found")
        .with_hint(hint)
}

async fn undo(args: &args::UndoRollout, session: &Session) -> Result<Exit, Failure> {
    let key = key_of(&args.workload.references, session)?;
    let options = write_options(args.dry_run);
    let undoing = Box::pin(session.client.roll_back(&key, args.to_revision, &options));
    let revision = terminal::with_spinner("writing", undoing)
        .await
        .map_err(|error| Failure::from_client(format!("cannot undo {key}"), &error))?;
    terminal::print(&format!(
        "{}/{} rolled back to revision {revision}{}\n",
        key.kind.plural(),
        key.name,
        args.dry_run.suffix()
    ));
    Ok(Exit::Ok)
}

async fn set_paused(
    args: &args::Workload,
    paused: bool,
    session: &Session,
) -> Result<Exit, Failure> {
    let key = deployment_key(args, session)?;
    let patch = serde_json::json!({ "spec": { "paused": paused } });
    let options = boss_client::PatchOptions::default();
    let patched =
        terminal::with_spinner("patching", session.client.patch(&key, &patch, &options)).await;
    patched.map_err(|error| Failure::from_client(format!("cannot patch {key}"), &error))?;
    let status = if paused { "paused" } else { "resumed" };
    terminal::print(&format!("{}/{} {status}\n", key.kind.plural(), key.name));
    Ok(Exit::Ok)
}

async fn restart(key: &Key, session: &Session) -> Result<(), Failure> {
    let options = write_options(DryRun::None);
    let restarting = session.client.restart_rollout(key, session.now(), &options);
    terminal::with_spinner("writing", restarting)
        .await
        .map_err(|error| Failure::from_client(format!("cannot restart {key}"), &error))?;
    terminal::print(&format!("{}/{} restarted\n", key.kind.plural(), key.name));
    Ok(())
}

fn write_options(dry_run: DryRun) -> WriteOptions {
    WriteOptions { dry_run: dry_run.is_enabled(), field_manager: "bossctl-rollout".to_owned() }
}

/// The limit on attempts after conflicts. Controllers write a workload constantly during a rollout.
const ATTEMPTS_MAX: usize = 10;

/// Updates a workload with read-modify-write, and retries on conflicts.
pub(super) async fn change(
    key: &Key,
    dry_run: DryRun,
    session: &Session,
    change: impl Fn(&mut v1::Object) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let options = write_options(dry_run);
    let mut attempts = 1;
    loop {
        let mut object = target::fetch(key, session).await?;
        change(&mut object)?;
        let writing = session.client.update_with(object, &options);
        match terminal::with_spinner("writing", writing).await {
            Ok(_) => return Ok(()),
            Err(Error::Conflict { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(error) => {
                return Err(Failure::from_client(format!("cannot change {key}"), &error));
            }
        }
    }
}
