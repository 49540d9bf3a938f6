//! `bossctl apply`: creates or updates objects from manifests. The servers merge field by field and
//! track field ownership.

use std::collections::BTreeSet;

use boss_client::{Error, WriteOptions};
use boss_gateway::manifests::{Effect, is_in_new_namespace, revision_before, to_apply};
use boss_proto::{
    key::Key,
    kind::Kind,
    manifest::{self, Manifest},
    v1::{self, streamed_result::Outcome, streamed_write::Operation},
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, bulk, manifests, terminal};
use futures_util::StreamExt;
use serde_json::Value;

pub(super) async fn run(args: &args::Apply, session: &Session) -> Result<Exit, Failure> {
    // Each failure was already printed with its object.
    Ok(apply_files(args, session).await.1.unwrap_or(Exit::Ok))
}

/// Applies every object and prints each result, continuing after failures. Returns the keys of the
/// applied objects and the exit code of the first failure.
pub(super) async fn apply_files(args: &args::Apply, session: &Session) -> (Vec<Key>, Option<Exit>) {
    let files = if args.recursive {
        manifests::expand_recursively(&args.files)
    } else {
        args.files.clone()
    };
    let desired = manifests::read(&files)
        .into_iter()
        .map(|read| DesiredObject::from_manifest(read?, session));
    let mut applier = Applier::new(args, session);
    let key = |desired: &Result<DesiredObject, Failure>| {
        desired.as_ref().ok().map(|object| object.key.clone())
    };
    for batch in bulk::batches(desired.collect(), key) {
        let objects = batch.into_iter().collect::<Result<Vec<_>, _>>();
        let result = match objects {
            Ok(objects) => {
                terminal::with_spinner("applying", Box::pin(applier.apply(objects))).await
            }
            Err(failure) => {
                applier.report(Err(failure));
                Ok(())
            }
        };
        if let Err(failure) = result {
            applier.report(Err(failure));
            break;
        }
    }
    (applier.keys, applier.first_failure)
}

/// A manifest to apply, and the key of its object.
struct DesiredObject {
    key: Key,
    manifest: Value,
}

impl DesiredObject {
    fn from_manifest(mut manifest: Manifest, session: &Session) -> Result<Self, Failure> {
        let key = manifests::resolve_key(&mut manifest.object, session)?;
        Ok(Self { key, manifest: to_apply(&manifest) })
    }
}

struct Applier<'a> {
    args: &'a args::Apply,
    session: &'a Session,
    /// The namespaces that this run created. In a dry run they do not exist, but objects in them
    /// still count as valid.
    namespaces: BTreeSet<String>,
    keys: Vec<Key>,
    first_failure: Option<Exit>,
}

impl<'a> Applier<'a> {
    fn new(args: &'a args::Apply, session: &'a Session) -> Self {
        Self { args, session, namespaces: BTreeSet::new(), keys: Vec::new(), first_failure: None }
    }

    /// Applies objects that do not depend on each other. Fails only if no server responds.
    async fn apply(&mut self, batch: Vec<DesiredObject>) -> Result<(), Failure> {
        let client = &self.session.client;
        let old_revisions = bulk::request_each(batch.iter().collect(), |desired| {
            revision_before(client, &desired.key)
        });
        let old_revisions: Vec<Result<Option<u64>, Error>> = old_revisions.collect().await;
        let fatal = batch.iter().zip(&old_revisions).find_map(|(desired, before)| match before {
            Err(error) if bulk::is_fatal(error) => Some(apply_failure(&desired.key, error)),
            _ => None,
        });
        if let Some(failure) = fatal {
            return Err(failure);
        }
        if batch.len() > 1 && !self.args.dry_run.is_enabled() {
            self.apply_over_stream(batch, old_revisions).await;
            return Ok(());
        }
        let after = bulk::request_each(batch.iter().collect(), |desired| self.apply_one(desired));
        let after: Vec<_> = after.collect().await;
        for ((desired, before), after) in batch.into_iter().zip(old_revisions).zip(after) {
            self.finish(desired.key, before, after);
        }
        Ok(())
    }

    async fn apply_one(&self, desired: &DesiredObject) -> Result<Option<v1::Object>, Error> {
        let Self { args, session, .. } = self;
        let options = WriteOptions {
            dry_run: args.dry_run.is_enabled(),
            field_manager: args.field_manager.clone(),
        };
        let applied = session.client.apply(&desired.manifest, args.force_conflicts, &options).await;
        match applied {
            Err(error) if is_in_new_namespace(&error, &desired.key, &self.namespaces) => Ok(None),
            applied => applied.map(Some),
        }
    }

    async fn apply_over_stream(
        &mut self,
        batch: Vec<DesiredObject>,
        old_revisions: Vec<Result<Option<u64>, Error>>,
    ) {
        let request = |desired: &DesiredObject| {
            Operation::Apply(v1::ApplyRequest {
                field_manager: self.args.field_manager.clone(),
                force: self.args.force_conflicts,
                ..manifest::apply_request(&desired.manifest)
            })
        };
        let writes = bulk::Writes::open(self.session);
        let pending = writes.send(batch.iter().map(request).collect()).await;
        for ((desired, before), pending) in batch.into_iter().zip(old_revisions).zip(pending) {
            let after = pending.response().await.map(|outcome| match outcome {
                Some(Outcome::Written(written)) => written.object,
                _ => None,
            });
            self.finish(desired.key, before, after);
        }
    }

    /// Reports the result for one object. `after` is `None` if the object is in a namespace that
    /// only a dry run created.
    fn finish(
        &mut self,
        key: Key,
        before: Result<Option<u64>, Error>,
        after: Result<Option<v1::Object>, Error>,
    ) {
        let result = before.and_then(|before| Ok((before, after?)));
        self.report(match result {
            Err(error) => Err(apply_failure(&key, &error)),
            Ok((before, after)) => {
                let effect = Effect::from_revisions(before, after.as_ref());
                after.iter().for_each(warn_if_terminating);
                Ok((key, effect))
            }
        });
    }

    fn report(&mut self, applied: Result<(Key, Effect), Failure>) {
        match applied {
            Ok((key, effect)) => {
                let suffix = self.args.dry_run.suffix();
                let name = format!("{}/{}", key.kind.plural(), key.name);
                terminal::print(&format!("{name} {}{suffix}\n", effect.as_str()));
                if key.kind == Kind::Namespace && effect == Effect::Created {
                    self.namespaces.insert(key.name.clone());
                }
                self.keys.push(key);
            }
            Err(failure) => {
                terminal::note(&failure.to_string());
                self.first_failure = self.first_failure.or(Some(failure.exit));
            }
        }
    }
}

fn apply_failure(key: &Key, error: &Error) -> Failure {
    Failure::from_client(format!("cannot apply {key}"), error)
}

pub(super) fn is_terminating(object: &v1::Object) -> bool {
    object.metadata().is_some_and(|metadata| metadata.deletion_timestamp.is_some())
}

/// Warns that a write to a terminating object will be deleted with it.
pub(super) fn warn_if_terminating(object: &v1::Object) {
    if let Some(key) = object.key().filter(|_| is_terminating(object)) {
        let name = format!("{}/{}", key.kind.plural(), key.name);
        terminal::note(&format!(
            "Warning: {name} is being deleted, and this change is deleted with it: apply it again after the deletion"
        ));
    }
}
