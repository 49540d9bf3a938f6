//! `bossctl rollout`: how far a new template is, what came before it, and the way back.

mod progress;

use std::time::{Duration, UNIX_EPOCH};

use boss_client::{
    Error, Query, WriteOptions,
    rollout::{blocking, history, is_paused, template_mut},
    watch::Item,
};
use boss_proto::{key::Key, kind::Kind, manifest, object::Resource, v1};

use self::progress::Progress;
use super::{
    get, pods_of,
    target::{self, Choice},
};
use crate::{
    args::{self, DryRun},
    failure::{Exit, Failure},
    output,
    session::Session,
    terminal,
};

/// Changed by a restart, so that the template is another one.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

pub(super) async fn run(args: &args::Rollout, session: &Session) -> Result<Exit, Failure> {
    use args::Rollout;
    match args {
        Rollout::Status(args) => status(args, session).await,
        Rollout::History { workload, revision } => history(workload, *revision, session).await,
        Rollout::Undo(args) => undo(args, session).await,
        Rollout::Pause(args) => set_paused(args, true, session).await,
        Rollout::Resume(args) => set_paused(args, false, session).await,
        Rollout::Restart(args) => {
            let keys = Choice::of(&args.what, args.labels.as_deref(), args.all);
            let keys = keys.some_keys(session).await?;
            Ok(target::for_each(keys, async |key| restart(key, session).await).await)
        }
    }
}

/// The workload that a command line names.
pub(super) fn key_of(what: &[String], session: &Session) -> Result<Key, Failure> {
    let (kind, name) = target::parse_one(what)?;
    Ok(target::key(session, kind, &name))
}

fn deployment_key(args: &args::Workload, session: &Session) -> Result<Key, Failure> {
    let key = key_of(&args.what, session)?;
    if key.kind == Kind::Deployment {
        return Ok(key);
    }
    let why = format!("a {} cannot be paused", key.kind);
    Err(Failure::bad_input(format!("cannot do this with {key}"), why))
}

async fn status(args: &args::RolloutStatus, session: &Session) -> Result<Exit, Failure> {
    let key = key_of(&args.workload.what, session)?;
    if args.no_wait || args.watch == Some(false) {
        return Ok(tell(&progress_of(&get::fetch(&key, session).await?, &key)?, &key));
    }
    let waiting = follow(&key, session);
    let patience = patience(args, session);
    match tokio::time::timeout(patience, waiting).await {
        Ok(end) => end,
        Err(_) => {
            let why = format!("it is not done after {}", humantime::format_duration(patience));
            let next = format!("bossctl describe {} {} shows why", key.kind.plural(), key.name);
            Err(Failure::new(Exit::Unavailable, format!("cannot wait for {key}"), why)
                .or_next(next))
        }
    }
}

/// As the command line says.
const WAIT_DEFAULT: Duration = Duration::from_secs(600);

/// Who says `--timeout` means the whole wait, as for kubectl.
fn patience(args: &args::RolloutStatus, session: &Session) -> Duration {
    let is_said = args.wait_timeout != WAIT_DEFAULT;
    session.timeout_given.filter(|_| !is_said).unwrap_or(args.wait_timeout)
}

/// Without news for so long, whoever waits wants to know why.
const LOOK_AFTER: Duration = Duration::from_secs(3);

/// Which pod of the workload holds it up, if one does.
async fn blocking(object: &v1::Object, key: &Key, session: &Session) -> Option<String> {
    let labels = pods_of::labels(object)?;
    let query = Query::all(Kind::Pod).in_namespace(&*key.namespace).labels(labels);
    // Who may not see pods is told nothing of them.
    let listed = session.client.list(&query).await.ok()?;
    let pods: Vec<_> = listed.objects.into_iter().flat_map(v1::Pod::try_from_object).collect();
    blocking::pod(&pods)
}

/// Tells every step until the last one.
async fn follow(key: &Key, session: &Session) -> Result<Exit, Failure> {
    let _following = session.follow_servers();
    let query = Query::all(key.kind).in_namespace(&*key.namespace).named(&*key.name);
    let mut watch = session.client.watch(query);
    let mut told = None;
    let mut known = None;
    let mut blocked = None;
    loop {
        let Ok(item) = tokio::time::timeout(LOOK_AFTER, watch.next()).await else {
            let Some(object) = &known else { continue };
            let found = blocking(object, key, session).await;
            if let Some(found) = found.filter(|found| blocked.as_ref() != Some(found)) {
                terminal::print(&format!("  {}\n", output::clean(&found)));
                blocked = Some(found);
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
                "it does not exist",
            ));
        };
        let progress = progress_of(&object, key)?;
        if told.as_ref() != Some(&progress) {
            let exit = tell(&progress, key);
            if !matches!(progress, Progress::Waits(_)) {
                return Ok(exit);
            }
            told = Some(progress);
        }
        known = Some(object);
    }
}

fn progress_of(object: &v1::Object, key: &Key) -> Result<Progress, Failure> {
    progress::of(object).ok_or_else(|| {
        Failure::bad_input(
            format!("cannot tell how far {key} is"),
            "it has no template that is rolled out",
        )
    })
}

fn tell(progress: &Progress, key: &Key) -> Exit {
    let (text, exit) = match progress {
        Progress::Waits(why) => (why.clone(), Exit::Ok),
        Progress::Done => ("every pod has the current template".to_owned(), Exit::Ok),
        Progress::Stuck(why) => (format!("does not come further: {why}"), Exit::Failed),
    };
    terminal::print(&format!("{}/{}: {text}\n", key.kind.plural(), key.name));
    exit
}

async fn history(
    args: &args::Workload,
    revision: Option<u64>,
    session: &Session,
) -> Result<Exit, Failure> {
    let key = key_of(&args.what, session)?;
    let listed = terminal::waiting("asking", Box::pin(session.client.rollout_history(&key))).await;
    let formers = listed.map_err(|error| {
        Failure::from_client(format!("cannot show the history of {key}"), &error)
    })?;
    terminal::print(&match revision.filter(|revision| *revision > 0) {
        None => output::plain(&history::COLUMNS, &history::rows(&formers)),
        Some(revision) => {
            let found = history::template_of(&formers, revision);
            let (_, template) = found.ok_or_else(|| no_such_template("show", &key))?;
            manifest::value_to_yaml(&serde_json::json!(template))
        }
    });
    Ok(Exit::Ok)
}

fn no_such_template(verb: &str, key: &Key) -> Failure {
    let next =
        format!("bossctl rollout history {}/{} shows what there is", key.kind.plural(), key.name);
    Failure::new(Exit::NotFound, format!("cannot {verb} {key}"), "there is no such template")
        .or_next(next)
}

async fn undo(args: &args::UndoRollout, session: &Session) -> Result<Exit, Failure> {
    let key = key_of(&args.workload.what, session)?;
    let options = write_options(args.dry_run);
    let undoing = Box::pin(session.client.roll_back(&key, args.to_revision, &options));
    let revision = terminal::waiting("writing", undoing)
        .await
        .map_err(|error| Failure::from_client(format!("cannot undo {key}"), &error))?;
    terminal::print(&format!(
        "{}/{} is rolled back to revision {revision}{}\n",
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
    let patched = terminal::waiting("patching", session.client.patch(&key, &patch, &options)).await;
    patched.map_err(|error| Failure::from_client(format!("cannot patch {key}"), &error))?;
    let word = if paused { "paused" } else { "resumed" };
    terminal::print(&format!("{}/{} {word}\n", key.kind.plural(), key.name));
    Ok(Exit::Ok)
}

async fn restart(key: &Key, session: &Session) -> Result<(), Failure> {
    // Seconds would not tell two restarts apart that follow each other at once.
    let now = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(session.now()));
    let again = |object: &mut v1::Object| {
        if is_paused(object) {
            return Err(Failure::new(
                Exit::Conflict,
                format!("cannot restart {key}"),
                "it is paused",
            )
            .or_next("bossctl rollout resume first"));
        }
        let template = template_mut(object).ok_or_else(|| {
            Failure::bad_input(format!("cannot restart {key}"), "it replaces no pods")
                .or_next("restart a deployment, a daemon set or a stateful set")
        })?;
        let annotations = &mut template.metadata.get_or_insert_default().annotations;
        annotations.insert(RESTARTED_AT.to_owned(), now.to_string());
        Ok(())
    };
    change(key, DryRun::None, session, again).await?;
    terminal::print(&format!("{}/{} restarts\n", key.kind.plural(), key.name));
    Ok(())
}

fn write_options(dry_run: DryRun) -> WriteOptions {
    WriteOptions { dry_run: dry_run.is_dry(), field_manager: "bossctl-rollout".to_owned() }
}

/// Its controllers write a workload, too, all the time while it is rolled out.
const ATTEMPTS_MAX: usize = 10;

/// Changes a workload as it is, however often somebody else writes it between our look and our write.
pub(super) async fn change(
    key: &Key,
    dry_run: DryRun,
    session: &Session,
    change: impl Fn(&mut v1::Object) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let options = write_options(dry_run);
    let mut attempts = 1;
    loop {
        let mut object = get::fetch(key, session).await?;
        change(&mut object)?;
        let writing = session.client.update_with(object, &options);
        match terminal::waiting("writing", writing).await {
            Ok(_) => return Ok(()),
            Err(Error::Conflict { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(error) => {
                return Err(Failure::from_client(format!("cannot change {key}"), &error));
            }
        }
    }
}
