//! `bossctl delete`: deletes objects and waits until they are really gone.

use std::{collections::HashMap, time::Duration};

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Client, CollectionOptions, DeleteOptions, Error, Query, Selected, Watch,
    watch::{EventKind, Item},
};
use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{self, streamed_result::Outcome, streamed_write::Operation},
};
use futures_util::StreamExt;

use super::{
    apply, bulk, manifests,
    target::{self, Target},
};
use crate::{
    args,
    failure::{Exit, Failure},
    session::Session,
    terminal,
};

/// So many objects are waited for one by one, which needs no right to see others of their kind.
const WATCHED_ALONE_MAX: usize = 16;

pub(super) async fn run(args: &args::Delete, session: &Session) -> Result<Exit, Failure> {
    let args = &args::Delete {
        no_wait: args.no_wait || args.wait == Some(false),
        grace_period: args.grace_period.or(args.force.then_some(0)),
        ..args.clone()
    };
    let mut deleting = Deleting { args, session, first: None };
    if args.selects() {
        deleting.selected().await?;
        return Ok(deleting.first.unwrap_or(Exit::Ok));
    }
    deleting.all(keys(args, session)?).await;
    Ok(deleting.first.unwrap_or(Exit::Ok))
}

/// Waits until objects whose deletion was asked for are gone, and prints a line for each. Returns the exit code of the first
/// failure.
pub(super) async fn wait_for(
    asked: Vec<Asked>,
    args: &args::Delete,
    session: &Session,
) -> Option<Exit> {
    let mut deleting = Deleting { args, session, first: None };
    for run in bulk::runs(asked, |asked| Some(asked.key.clone())) {
        deleting.wait_for(run.into_iter().map(Ok).collect()).await;
    }
    deleting.first
}

/// From manifests backwards: what stands first there is often what the others need.
fn keys(args: &args::Delete, session: &Session) -> Result<Vec<Result<Key, Failure>>, Failure> {
    if !args.files.is_empty() {
        let placed =
            |object: Result<_, _>| object.and_then(|mut object| apply::place(&mut object, session));
        return Ok(manifests::objects(&args.files).into_iter().rev().map(placed).collect());
    }
    match target::parse(&args.what)? {
        Target::Named(named) => {
            named.iter().try_for_each(|(kind, _)| target::refuse_namespace(*kind, session))?;
            Ok(named.iter().map(|(kind, name)| Ok(target::key(session, *kind, name))).collect())
        }
        Target::All(kinds) => Err(Failure::bad_input(
            format!("cannot delete {}", kinds.first().map_or("anything", |kind| kind.plural())),
            "no name was given: KIND NAME..., or KIND/NAME...",
        )),
    }
}

/// An object whose deletion was asked for.
pub(super) struct Asked {
    pub(super) key: Key,
    pub(super) uid: String,
    /// Nothing has to happen first.
    pub(super) gone: bool,
}

struct Deleting<'a> {
    args: &'a args::Delete,
    session: &'a Session,
    /// Of the first failure.
    first: Option<Exit>,
}

impl Deleting<'_> {
    async fn all(&mut self, keys: Vec<Result<Key, Failure>>) {
        for run in bulk::runs(keys, |key| key.as_ref().ok().cloned()) {
            match run.into_iter().collect::<Result<Vec<_>, _>>() {
                Ok(run) => self.run(run).await,
                Err(failure) => self.tell(Err(failure)),
            }
        }
    }

    /// Everything that a selection finds: the servers delete it, page by page.
    async fn selected(&mut self) -> Result<(), Failure> {
        let Target::All(kinds) = target::parse(&self.args.what)? else {
            let why = "names and a selection do not go together";
            return Err(Failure::bad_input("cannot delete", why));
        };
        kinds.iter().try_for_each(|kind| target::refuse_namespace(*kind, self.session))?;
        let options = CollectionOptions {
            propagation: self.args.cascade.into(),
            grace_period_seconds: self.args.grace_period,
            dry_run: self.args.dry_run.is_dry(),
        };
        // What makes pods goes before them, or it would make others.
        let mut kinds = kinds;
        kinds.sort_by_key(|kind| {
            [Kind::Job, Kind::ReplicaSet, Kind::Pod].iter().position(|it| it == kind)
        });
        for kind in kinds {
            let failed = |error: Error| {
                Failure::from_client(format!("cannot delete {}", kind.plural()), &error)
            };
            let going = self.going(kind).await;
            let selected = self.selection(kind).map_err(failed)?;
            let found = self.session.client.delete_selected(&selected, &options);
            let found = terminal::waiting("deleting", found).await.map_err(failed)?;
            let asked = found.into_iter().filter_map(|item| {
                let key = Key::try_from(item.key.as_ref()?).ok()?;
                Some(Asked { key, uid: item.uid, gone: item.gone })
            });
            let asked: Vec<_> = asked.chain(going).map(Ok).collect();
            if asked.is_empty() {
                terminal::note(&format!("no {} are selected", kind.plural()));
            }
            self.wait_for(asked).await;
        }
        Ok(())
    }

    /// What of the selection is being deleted already: servers leave it alone, and whoever waits waits for that, too. Who may
    /// not list objects waits for those alone whose deletion was asked for now.
    async fn going(&self, kind: Kind) -> Vec<Asked> {
        let namespace = if kind.is_namespaced() { &*self.session.namespace } else { "" };
        let query = Query::all(kind)
            .in_namespace(namespace)
            .labels(self.args.labels.clone().unwrap_or_default())
            .fields(self.args.fields.clone().unwrap_or_default());
        let listed = terminal::waiting("asking", self.session.client.list(&query)).await;
        let objects = listed.map(|listed| listed.objects).unwrap_or_default();
        let asked = objects.iter().filter(|object| apply::is_going(object)).filter_map(|object| {
            Some(Asked { key: object.key()?, uid: uid_of(object).to_owned(), gone: false })
        });
        asked.collect()
    }

    fn selection(&self, kind: Kind) -> Result<Selected, Error> {
        let mut selected = match kind.is_namespaced() {
            true => Selected::in_namespace(kind, &self.session.namespace)?,
            false => Selected::everywhere(kind),
        };
        if let Some(labels) = &self.args.labels {
            selected = selected.labels(labels)?;
        }
        if let Some(fields) = &self.args.fields {
            selected = selected.fields(fields)?;
        }
        Ok(selected)
    }

    /// Objects of one kind and namespace.
    async fn run(&mut self, run: Vec<Key>) {
        let asked = if run.len() > 1 && !self.args.dry_run.is_dry() {
            self.over_stream(&run).await
        } else {
            let options = DeleteOptions {
                grace_period_seconds: self.args.grace_period,
                propagation: self.args.cascade.into(),
                dry_run: self.args.dry_run.is_dry(),
                ..DeleteOptions::default()
            };
            let deleted = bulk::ask(run.iter().collect(), |key| self.alone(key, &options));
            terminal::waiting("deleting", Box::pin(deleted.collect::<Vec<_>>())).await
        };
        let mut answers = Vec::with_capacity(run.len());
        for (key, answer) in run.into_iter().zip(asked) {
            answers.push(match answer {
                Ok((uid, gone)) => Ok(Asked { key, uid, gone }),
                Err(Error::NotFound(_)) if self.args.ignore_not_found => {
                    Err(Answer::Line(line(&key, "not found")))
                }
                Err(error) => Err(Answer::Failure(cannot_delete(&key, &error))),
            });
        }
        self.wait_for(answers).await;
    }

    async fn alone(&self, key: &Key, options: &DeleteOptions) -> Result<(String, bool), Error> {
        let deleted = self.session.client.delete(key, options).await?;
        Ok((uid_of(&deleted.object).to_owned(), deleted.gone))
    }

    async fn over_stream(&self, run: &[Key]) -> Vec<Result<(String, bool), Error>> {
        let request = |key: &Key| {
            Operation::Delete(v1::DeleteRequest {
                key: Some(key.to_proto()),
                grace_period_seconds: self.args.grace_period,
                propagation: v1::Propagation::from(self.args.cascade).into(),
                ..v1::DeleteRequest::default()
            })
        };
        let writes = bulk::Writes::open(self.session);
        let answers = async {
            let mut answers = Vec::with_capacity(run.len());
            for pending in writes.send(run.iter().map(request).collect()).await {
                answers.push(pending.answer().await.map(|outcome| match outcome {
                    Some(Outcome::Deleted(deleted)) => {
                        let uid = deleted.object.as_ref().map_or("", uid_of).to_owned();
                        (uid, deleted.gone)
                    }
                    _ => (String::new(), false),
                }));
            }
            answers
        };
        terminal::waiting("deleting", Box::pin(answers)).await
    }

    /// Waits if something must still happen, and if that is wanted, and tells what became of each.
    async fn wait_for(&mut self, answers: Vec<Result<Asked, Answer>>) {
        let until = SystemClock.monotonic() + self.patience();
        let mut all: Option<Departures> = None;
        let is_many = answers.len() > WATCHED_ALONE_MAX;
        for answer in answers {
            let Asked { key, uid, gone } = match answer {
                Ok(asked) => asked,
                Err(Answer::Line(line)) => {
                    self.tell(Ok(line));
                    continue;
                }
                Err(Answer::Failure(failure)) => {
                    self.tell(Err(failure));
                    continue;
                }
            };
            let word = match (self.args.dry_run.is_dry(), gone, self.args.no_wait) {
                (true, true, _) => "deleted (dry run)",
                (true, false, _) => "is being deleted (dry run)",
                (false, true, _) => "deleted",
                (false, false, true) => "is being deleted",
                (false, false, false) => {
                    let client = &self.session.client;
                    let mut alone;
                    let departures = if is_many {
                        all.get_or_insert_with(|| Departures::beside(client, &key))
                    } else {
                        alone = Departures::of(client, &key);
                        &mut alone
                    };
                    let waited = self.until_gone(&key, &uid, departures, until).await;
                    self.tell(waited.map(|()| line(&key, "deleted")));
                    continue;
                }
            };
            self.tell(Ok(line(&key, word)));
        }
    }

    /// Who says `--timeout` means the wait, too.
    fn patience(&self) -> Duration {
        let said = self.session.timeout_given.unwrap_or(self.args.wait_timeout);
        said.min(self.args.wait_timeout)
    }

    async fn until_gone(
        &self,
        key: &Key,
        uid: &str,
        departures: &mut Departures,
        until: Duration,
    ) -> Result<(), Failure> {
        let left = until.saturating_sub(SystemClock.monotonic());
        let gone = tokio::time::timeout(left, departures.of_uid(&key.name, uid));
        let what = format!("waiting until {}/{} is gone", key.kind.plural(), key.name);
        match terminal::waiting(&what, gone).await {
            Ok(gone) => gone.map_err(|error| cannot_delete(key, &error)),
            Err(_elapsed) => {
                let patience = humantime::format_duration(self.patience());
                let mut why = format!("still there after {patience}");
                let mut next = format!(
                    "bossctl describe {} shows what it waits for",
                    target::words(key, self.session)
                );
                if let Some(node) = self.silent_node_of(key).await {
                    why = format!("{why}: node {node} does not answer, and the pod may still run");
                    next = format!(
                        "start its agent; if the machine is off for good: bossctl delete node {node}"
                    );
                }
                let what = format!("cannot delete {key}");
                Err(Failure::new(Exit::Unavailable, what, why).or_next(next))
            }
        }
    }

    /// The node of a pod, if it is that which keeps the pod from going.
    async fn silent_node_of(&self, key: &Key) -> Option<String> {
        let pod = v1::Pod::try_from_object(self.session.client.get(key).await.ok()?).ok()?;
        let name = pod.spec.map(|spec| spec.node_name).filter(|name| !name.is_empty())?;
        let node = self.session.client.get(&Key::cluster(Kind::Node, &*name)).await.ok()?;
        let conditions = v1::Node::try_from_object(node).ok()?.status?.conditions;
        conditions.iter().any(|it| it.r#type == "Ready" && it.status == "Unknown").then_some(name)
    }

    fn tell(&mut self, told: Result<String, Failure>) {
        match told {
            Ok(line) => terminal::print(&line),
            Err(failure) => {
                terminal::note(&failure.to_string());
                self.first = self.first.or(Some(failure.exit));
            }
        }
    }
}

/// What there is to say of an object for which nobody has to wait.
enum Answer {
    Line(String),
    Failure(Failure),
}

fn line(key: &Key, word: &str) -> String {
    format!("{}/{} {word}\n", key.kind.plural(), key.name)
}

fn cannot_delete(key: &Key, error: &Error) -> Failure {
    Failure::from_client(format!("cannot delete {key}"), error)
}

fn uid_of(object: &v1::Object) -> &str {
    object.metadata().map_or("", |metadata| &metadata.uid)
}

/// Whether the object of that uid went away in time. A new object of the same name does not count as the old one.
pub(super) async fn gone(
    client: &Client,
    key: &Key,
    uid: &str,
    patience: Duration,
) -> Result<bool, Error> {
    let mut departures = Departures::of(client, key);
    match tokio::time::timeout(patience, departures.of_uid(&key.name, uid)).await {
        Ok(result) => result.map(|()| true),
        Err(_elapsed) => Ok(false),
    }
}

/// Sees objects go, one or all of a kind and namespace.
struct Departures {
    watch: Watch,
    /// The uids of those that are there, by their names; `None` until the watch has said so.
    there: Option<HashMap<String, String>>,
}

impl Departures {
    fn of(client: &Client, key: &Key) -> Self {
        let query = Query::all(key.kind).in_namespace(&*key.namespace).named(&*key.name);
        Self { watch: client.watch(query), there: None }
    }

    fn beside(client: &Client, key: &Key) -> Self {
        let query = Query::all(key.kind).in_namespace(&*key.namespace);
        Self { watch: client.watch(query), there: None }
    }

    /// Returns when the object is gone.
    async fn of_uid(&mut self, name: &str, uid: &str) -> Result<(), Error> {
        let named = |object: &v1::Object| {
            let metadata = object.metadata().cloned().unwrap_or_default();
            (metadata.name, metadata.uid)
        };
        loop {
            if let Some(there) = &self.there
                && there.get(name).is_none_or(|other| other != uid)
            {
                return Ok(());
            }
            match self.watch.next().await? {
                Item::Restarted { objects, .. } => {
                    self.there = Some(objects.iter().map(named).collect());
                }
                Item::Event { kind, object, .. } => {
                    let (name, uid) = named(&object);
                    let there = self.there.get_or_insert_default();
                    match kind {
                        EventKind::Deleted => there.remove(&name),
                        _ => there.insert(name, uid),
                    };
                }
                _ => {}
            }
        }
    }
}
