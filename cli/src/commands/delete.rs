//! `bossctl delete`: deletes objects and waits until they no longer exist.

use boss_client::{CollectionOptions, DeleteOptions, Error, Query, Selected};
use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{self, streamed_result::Outcome, streamed_write::Operation},
};
use bossctl_args as args;
use bossctl_runtime::{
    Exit, Failure, Session, bulk,
    deletion::{self, Deletion, Finished, Waiter},
    manifests,
    target::{self, Target},
    terminal,
};
use futures_util::StreamExt;

use super::apply;

pub(super) async fn run(args: &args::Delete, session: &Session) -> Result<Exit, Failure> {
    let args = &args::Delete {
        no_wait: args.no_wait || args.wait == Some(false),
        grace_period: args.grace_period.or(args.force.then_some(0)),
        ..args.clone()
    };
    let waiter = Waiter {
        session,
        is_dry_run: args.dry_run.is_enabled(),
        no_wait: args.no_wait,
        timeout: args.wait_timeout,
        first_failure: None,
    };
    let mut deleter = Deleter { args, session, waiter };
    if args.uses_selector() {
        deleter.delete_selected().await?;
    } else {
        deleter.delete_keys(keys(args, session)?).await;
    }
    Ok(deleter.waiter.first_failure.unwrap_or(Exit::Ok))
}

/// Returns the keys to delete. Manifests are taken in reverse order, because later objects often
/// depend on earlier ones.
fn keys(args: &args::Delete, session: &Session) -> Result<Vec<Result<Key, Failure>>, Failure> {
    if !args.files.is_empty() {
        let resolve = |object: Result<_, _>| {
            object.and_then(|mut object| manifests::resolve_key(&mut object, session))
        };
        return Ok(manifests::objects(&args.files).into_iter().rev().map(resolve).collect());
    }
    match target::parse(&args.references)? {
        Target::Named(named) => {
            named.iter().try_for_each(|(kind, _)| target::reject_namespace(*kind, session))?;
            Ok(named.iter().map(|(kind, name)| Ok(target::key(session, *kind, name))).collect())
        }
        Target::All(kinds) => Err(Failure::bad_input(
            format!("cannot delete {}", kinds.first().map_or("anything", |kind| kind.plural())),
            "no name was given: KIND NAME..., or KIND/NAME...",
        )),
    }
}

struct Deleter<'a> {
    args: &'a args::Delete,
    session: &'a Session,
    waiter: Waiter<'a>,
}

impl Deleter<'_> {
    async fn delete_keys(&mut self, keys: Vec<Result<Key, Failure>>) {
        for batch in bulk::batches(keys, |key| key.as_ref().ok().cloned()) {
            match batch.into_iter().collect::<Result<Vec<_>, _>>() {
                Ok(batch) => self.delete_batch(batch).await,
                Err(failure) => self.waiter.report(Err(failure)),
            }
        }
    }

    /// Deletes every object that matches the selectors. The servers do so page by page.
    async fn delete_selected(&mut self) -> Result<(), Failure> {
        let Target::All(kinds) = target::parse(&self.args.references)? else {
            let reason = "names cannot be combined with a selector";
            return Err(Failure::bad_input("cannot delete", reason));
        };
        kinds.iter().try_for_each(|kind| target::reject_namespace(*kind, self.session))?;
        let options = CollectionOptions {
            propagation: self.args.cascade.into(),
            grace_period_seconds: self.args.grace_period,
            dry_run: self.args.dry_run.is_enabled(),
        };
        // Delete controllers before their pods, or they would create replacements.
        let mut kinds = kinds;
        kinds.sort_by_key(|kind| {
            [Kind::Job, Kind::ReplicaSet, Kind::Pod].iter().position(|candidate| candidate == kind)
        });
        for kind in kinds {
            let failed = |error: Error| {
                Failure::from_client(format!("cannot delete {}", kind.plural()), &error)
            };
            let terminating = self.list_terminating(kind).await;
            let selected = self.selection(kind).map_err(failed)?;
            let deleted = self.session.client.delete_selected(&selected, &options);
            let deleted = terminal::with_spinner("deleting", deleted).await.map_err(failed)?;
            let deletions = deleted.into_iter().filter_map(|item| {
                let key = Key::try_from(item.key.as_ref()?).ok()?;
                Some(Deletion { key, uid: item.uid, is_removed: item.gone })
            });
            let deletions: Vec<_> = deletions.chain(terminating).map(Ok).collect();
            if deletions.is_empty() {
                terminal::note(&format!("no matching {} found", kind.plural()));
            }
            self.waiter.wait_for(deletions).await;
        }
        Ok(())
    }

    /// Lists the selected objects that are already terminating. The servers skip them, but the wait
    /// must include them. Without permission to list, only the newly requested deletions are
    /// awaited.
    async fn list_terminating(&self, kind: Kind) -> Vec<Deletion> {
        let namespace = if kind.is_namespaced() { &*self.session.namespace } else { "" };
        let query = Query::all(kind)
            .in_namespace(namespace)
            .labels(self.args.labels.clone().unwrap_or_default())
            .fields(self.args.fields.clone().unwrap_or_default());
        let listed = terminal::with_spinner("querying", self.session.client.list(&query)).await;
        let objects = listed.map(|listed| listed.objects).unwrap_or_default();
        let deletions =
            objects.iter().filter(|object| apply::is_terminating(object)).filter_map(|object| {
                Some(Deletion {
                    key: object.key()?,
                    uid: uid_of(object).to_owned(),
                    is_removed: false,
                })
            });
        deletions.collect()
    }

    fn selection(&self, kind: Kind) -> Result<Selected, Error> {
        let mut selected = if kind.is_namespaced() {
            Selected::in_namespace(kind, &self.session.namespace)?
        } else {
            Selected::everywhere(kind)
        };
        if let Some(labels) = &self.args.labels {
            selected = selected.labels(labels)?;
        }
        if let Some(fields) = &self.args.fields {
            selected = selected.fields(fields)?;
        }
        Ok(selected)
    }

    /// Deletes a batch of objects of one kind and namespace.
    async fn delete_batch(&mut self, keys: Vec<Key>) {
        let responses = if keys.len() > 1 && !self.args.dry_run.is_enabled() {
            self.delete_over_stream(&keys).await
        } else {
            let options = DeleteOptions {
                grace_period_seconds: self.args.grace_period,
                propagation: self.args.cascade.into(),
                dry_run: self.args.dry_run.is_enabled(),
                ..DeleteOptions::default()
            };
            let deleted =
                bulk::request_each(keys.iter().collect(), |key| self.delete_one(key, &options));
            terminal::with_spinner("deleting", Box::pin(deleted.collect::<Vec<_>>())).await
        };
        let mut results = Vec::with_capacity(keys.len());
        for (key, response) in keys.into_iter().zip(responses) {
            results.push(match response {
                Ok((uid, removed)) => Ok(Deletion { key, uid, is_removed: removed }),
                Err(Error::NotFound(_)) if self.args.ignore_not_found => {
                    Err(Finished::Ok(deletion::line(&key, "not found")))
                }
                Err(error) => Err(Finished::Err(deletion::failure(&key, &error))),
            });
        }
        self.waiter.wait_for(results).await;
    }

    async fn delete_one(
        &self,
        key: &Key,
        options: &DeleteOptions,
    ) -> Result<(String, bool), Error> {
        let deleted = self.session.client.delete(key, options).await?;
        Ok((uid_of(&deleted.object).to_owned(), deleted.gone))
    }

    async fn delete_over_stream(&self, batch: &[Key]) -> Vec<Result<(String, bool), Error>> {
        let request = |key: &Key| {
            Operation::Delete(v1::DeleteRequest {
                key: Some(key.to_proto()),
                grace_period_seconds: self.args.grace_period,
                propagation: v1::Propagation::from(self.args.cascade).into(),
                ..v1::DeleteRequest::default()
            })
        };
        let writes = bulk::Writes::open(self.session);
        let responses = async {
            let mut results = Vec::with_capacity(batch.len());
            for pending in writes.send(batch.iter().map(request).collect()).await {
                results.push(pending.response().await.map(|outcome| match outcome {
                    Some(Outcome::Deleted(deleted)) => {
                        let uid = deleted.object.as_ref().map_or("", uid_of).to_owned();
                        (uid, deleted.gone)
                    }
                    _ => (String::new(), false),
                }));
            }
            results
        };
        terminal::with_spinner("deleting", Box::pin(responses)).await
    }
}

fn uid_of(object: &v1::Object) -> &str {
    object.metadata().map_or("", |metadata| &metadata.uid)
}
