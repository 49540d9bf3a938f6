//! `bossctl apply`: makes objects as manifests say. The servers merge field by field and remember who owns what.

use std::collections::BTreeSet;

use boss_client::{Error, WriteOptions};
use boss_gateway::manifests::{Effect, is_in_new_namespace, revision_before, to_apply};
use boss_proto::{
    key::Key,
    kind::Kind,
    manifest::{self, Manifest},
    v1::{self, streamed_result::Outcome, streamed_write::Operation},
};
use futures_util::StreamExt;
use serde_json::Value;

use super::{bulk, manifests};
use crate::{
    args,
    failure::{Exit, Failure},
    session::Session,
    terminal,
};

pub(super) async fn run(args: &args::Apply, session: &Session) -> Result<Exit, Failure> {
    // What failed was told already, beside the object that it belongs to.
    Ok(apply_files(args, session).await.1.unwrap_or(Exit::Ok))
}

/// Applies every object, tells what became of each, and goes on after a failure. Gives the keys of the objects that
/// are now as wanted, and the exit code of the first failure.
pub(super) async fn apply_files(args: &args::Apply, session: &Session) -> (Vec<Key>, Option<Exit>) {
    let files = if args.recursive { manifests::below(&args.files) } else { args.files.clone() };
    let wanted = manifests::read(&files).into_iter().map(|read| Wanted::of(read?, session));
    let mut applying = Applying::new(args, session);
    let key = |wanted: &Result<Wanted, Failure>| wanted.as_ref().ok().map(|it| it.key.clone());
    for run in bulk::runs(wanted.collect(), key) {
        let run = run.into_iter().collect::<Result<Vec<_>, _>>();
        let done = match run {
            Ok(run) => terminal::waiting("applying", Box::pin(applying.apply(run))).await,
            Err(failure) => {
                applying.tell(Err(failure));
                Ok(())
            }
        };
        if let Err(nobody_answers) = done {
            applying.tell(Err(nobody_answers));
            break;
        }
    }
    (applying.keys, applying.first)
}

/// A manifest to apply, and where it belongs.
struct Wanted {
    key: Key,
    manifest: Value,
}

impl Wanted {
    fn of(mut manifest: Manifest, session: &Session) -> Result<Self, Failure> {
        let key = place(&mut manifest.object, session)?;
        Ok(Self { key, manifest: to_apply(&manifest) })
    }
}

struct Applying<'a> {
    args: &'a args::Apply,
    session: &'a Session,
    /// Of a dry run: they would be there, so that objects can be in them.
    namespaces: BTreeSet<String>,
    keys: Vec<Key>,
    first: Option<Exit>,
}

impl<'a> Applying<'a> {
    fn new(args: &'a args::Apply, session: &'a Session) -> Self {
        Self { args, session, namespaces: BTreeSet::new(), keys: Vec::new(), first: None }
    }

    /// Applies objects that do not depend on each other. Fails only when no server says anything.
    async fn apply(&mut self, run: Vec<Wanted>) -> Result<(), Failure> {
        let client = &self.session.client;
        let before = bulk::ask(run.iter().collect(), |wanted| revision_before(client, &wanted.key));
        let before: Vec<Result<Option<u64>, Error>> = before.collect().await;
        let hopeless = run.iter().zip(&before).find_map(|(wanted, before)| match before {
            Err(error) if bulk::is_hopeless(error) => Some(cannot_apply(&wanted.key, error)),
            _ => None,
        });
        if let Some(failure) = hopeless {
            return Err(failure);
        }
        if run.len() > 1 && !self.args.dry_run.is_dry() {
            self.apply_over_stream(run, before).await;
            return Ok(());
        }
        let after = bulk::ask(run.iter().collect(), |wanted| self.apply_alone(wanted));
        let after: Vec<_> = after.collect().await;
        for ((wanted, before), after) in run.into_iter().zip(before).zip(after) {
            self.settle(wanted.key, before, after);
        }
        Ok(())
    }

    async fn apply_alone(&self, wanted: &Wanted) -> Result<Option<v1::Object>, Error> {
        let Self { args, session, .. } = self;
        let options = WriteOptions {
            dry_run: args.dry_run.is_dry(),
            field_manager: args.field_manager.clone(),
        };
        let applied = session.client.apply(&wanted.manifest, args.force_conflicts, &options).await;
        match applied {
            Err(error) if is_in_new_namespace(&error, &wanted.key, &self.namespaces) => Ok(None),
            applied => applied.map(Some),
        }
    }

    async fn apply_over_stream(
        &mut self,
        run: Vec<Wanted>,
        before: Vec<Result<Option<u64>, Error>>,
    ) {
        let request = |wanted: &Wanted| {
            Operation::Apply(v1::ApplyRequest {
                field_manager: self.args.field_manager.clone(),
                force: self.args.force_conflicts,
                ..manifest::apply_request(&wanted.manifest)
            })
        };
        let writes = bulk::Writes::open(self.session);
        let pending = writes.send(run.iter().map(request).collect()).await;
        for ((wanted, before), pending) in run.into_iter().zip(before).zip(pending) {
            let after = pending.answer().await.map(|outcome| match outcome {
                Some(Outcome::Written(written)) => written.object,
                _ => None,
            });
            self.settle(wanted.key, before, after);
        }
    }

    /// Tells what became of an object. Without one after it, it is in a namespace that a dry run has not made.
    fn settle(
        &mut self,
        key: Key,
        before: Result<Option<u64>, Error>,
        after: Result<Option<v1::Object>, Error>,
    ) {
        let told = before.and_then(|before| Ok((before, after?)));
        self.tell(match told {
            Err(error) => Err(cannot_apply(&key, &error)),
            Ok((before, after)) => {
                let effect = Effect::of(before, after.as_ref());
                after.iter().for_each(warn_if_going);
                Ok((key, effect))
            }
        });
    }

    fn tell(&mut self, applied: Result<(Key, Effect), Failure>) {
        match applied {
            Ok((key, effect)) => {
                let dry = self.args.dry_run.suffix();
                let name = format!("{}/{}", key.kind.plural(), key.name);
                terminal::print(&format!("{name} {}{dry}\n", effect.word()));
                if key.kind == Kind::Namespace && effect == Effect::Created {
                    self.namespaces.insert(key.name.clone());
                }
                self.keys.push(key);
            }
            Err(failure) => {
                terminal::note(&failure.to_string());
                self.first = self.first.or(Some(failure.exit));
            }
        }
    }
}

fn cannot_apply(key: &Key, error: &Error) -> Failure {
    Failure::from_client(format!("cannot apply {key}"), error)
}

pub(super) fn is_going(object: &v1::Object) -> bool {
    object.metadata().is_some_and(|metadata| metadata.deletion_timestamp.is_some())
}

/// What is written to an object that is on its way out goes with it.
pub(super) fn warn_if_going(object: &v1::Object) {
    if let Some(key) = object.key().filter(|_| is_going(object)) {
        let name = format!("{}/{}", key.kind.plural(), key.name);
        terminal::note(&format!(
            "Warning: {name} is being deleted, and this change is deleted with it: write it again once it is gone"
        ));
    }
}

/// Where the object belongs; fills in its namespace.
pub(super) fn place(object: &mut v1::Object, session: &Session) -> Result<Key, Failure> {
    let what = "cannot use a manifest";
    let kind = object.kind().ok_or_else(|| Failure::bad_input(what, "it is empty"))?;
    let metadata = object.metadata_mut().ok_or_else(|| Failure::bad_input(what, "it is empty"))?;
    let named = format!("cannot use the manifest of {}/{}", kind.plural(), metadata.name);
    if metadata.name.is_empty() {
        return Err(Failure::bad_input(named, "metadata.name is missing"));
    }
    place_namespace(kind, metadata, session, &named)?;
    Ok(Key::new(kind, &*metadata.namespace, &*metadata.name))
}

/// Fills in the namespace of an object that may have no name yet.
pub(super) fn place_namespace(
    kind: boss_proto::kind::Kind,
    metadata: &mut v1::ObjectMeta,
    session: &Session,
    named: &str,
) -> Result<(), Failure> {
    match (kind.is_namespaced(), metadata.namespace.is_empty()) {
        (true, true) => metadata.namespace.clone_from(&session.namespace),
        (true, false) if session.namespace_given && metadata.namespace != session.namespace => {
            let why = format!(
                "metadata.namespace is {:?}, the command line says {:?}",
                metadata.namespace, session.namespace
            );
            return Err(Failure::bad_input(named, why)
                .or_next("leave out --namespace, or the namespace in the manifest"));
        }
        (false, false) => {
            return Err(Failure::bad_input(
                named,
                "metadata.namespace: this kind lives in no namespace",
            ));
        }
        _ => {}
    }
    Ok(())
}
