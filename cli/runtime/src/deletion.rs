//! Waits until deleted or evicted objects no longer exist, and prints a line for each.

use std::{collections::HashMap, time::Duration};

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Client, Error, Query, Watch,
    watch::{EventKind, Item},
};
use boss_proto::{key::Key, kind::Kind, object::Resource, v1};
use futures_util::future::LocalBoxFuture;

use crate::{Exit, Failure, Session, target, terminal};

/// Up to this many objects are watched individually, which needs no permission to watch other
/// objects of their kind.
const INDIVIDUAL_WATCHES_MAX: usize = 16;

/// An object whose deletion has been requested.
pub struct Deletion {
    /// The object's kind, namespace and name.
    pub key: Key,
    /// Distinguishes the object from a later one with the same name.
    pub uid: String,
    /// Whether the object was removed immediately.
    pub is_removed: bool,
}

/// The final result for an object that needs no waiting: its line of output, or a failure.
pub type Finished = Result<String, Failure>;

/// Waits for deletions and reports their results.
pub struct Waiter<'a> {
    /// The session that requested the deletions.
    pub session: &'a Session,
    /// Whether the requests were dry runs, which delete nothing.
    pub is_dry_run: bool,
    /// Whether to report pending deletions without waiting for them.
    pub no_wait: bool,
    /// How long to wait for each batch.
    pub timeout: Duration,
    /// The exit code of the first failure.
    pub first_failure: Option<Exit>,
}

impl Waiter<'_> {
    /// Waits for a batch of objects of one kind and namespace, and reports the results in order.
    pub fn wait_for(&mut self, batch: Vec<Result<Deletion, Finished>>) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.wait_for_each(batch))
    }

    async fn wait_for_each(&mut self, results: Vec<Result<Deletion, Finished>>) {
        let deadline = SystemClock.monotonic() + self.wait_timeout();
        let mut shared_watch: Option<DeletionWatch> = None;
        let is_many = results.len() > INDIVIDUAL_WATCHES_MAX;
        for result in results {
            let Deletion { key, uid, is_removed: removed } = match result {
                Ok(deletion) => deletion,
                Err(finished) => {
                    self.report(finished);
                    continue;
                }
            };
            let status = match (self.is_dry_run, removed, self.no_wait) {
                (true, true, _) => "deleted (dry run)",
                (true, false, _) => "is being deleted (dry run)",
                (false, true, _) => "deleted",
                (false, false, true) => "is being deleted",
                (false, false, false) => {
                    let client = &self.session.client;
                    let mut own_watch;
                    let watch = if is_many {
                        shared_watch.get_or_insert_with(|| DeletionWatch::for_kind(client, &key))
                    } else {
                        own_watch = DeletionWatch::for_object(client, &key);
                        &mut own_watch
                    };
                    let waited = self.wait_until_deleted(&key, &uid, watch, deadline).await;
                    self.report(waited.map(|()| line(&key, "deleted")));
                    continue;
                }
            };
            self.report(Ok(line(&key, status)));
        }
    }

    /// Returns the time to wait. An explicit `--timeout` also limits it.
    fn wait_timeout(&self) -> Duration {
        let timeout = self.session.timeout_given.unwrap_or(self.timeout);
        timeout.min(self.timeout)
    }

    async fn wait_until_deleted(
        &self,
        key: &Key,
        uid: &str,
        watch: &mut DeletionWatch,
        deadline: Duration,
    ) -> Result<(), Failure> {
        let remaining = deadline.saturating_sub(SystemClock.monotonic());
        let deleted = tokio::time::timeout(remaining, watch.wait_for_uid(&key.name, uid));
        let activity = format!("waiting until {}/{} is deleted", key.kind.plural(), key.name);
        match terminal::with_spinner(&activity, deleted).await {
            Ok(deleted) => deleted.map_err(|error| failure(key, &error)),
            Err(_elapsed) => {
                let timeout = humantime::format_duration(self.wait_timeout());
                let mut reason = format!("the object still exists after {timeout}");
                let mut hint = format!(
                    "bossctl describe {} shows what it waits for",
                    target::to_args(key, self.session)
                );
                if let Some(node) = self.unreachable_node_of(key).await {
                    reason =
                        format!("{reason}: node {node} is unreachable, and the pod may still run");
                    hint = format!(
                        "start its agent; if the machine is permanently down: bossctl delete node {node}"
                    );
                }
                let action = format!("cannot delete {key}");
                Err(Failure::new(Exit::Unavailable, action, reason).with_hint(hint))
            }
        }
    }

    /// Returns the pod's node if that node is unreachable, which blocks the pod's deletion.
    async fn unreachable_node_of(&self, key: &Key) -> Option<String> {
        let pod = v1::Pod::try_from_object(self.session.client.get(key).await.ok()?).ok()?;
        let name = pod.spec.map(|spec| spec.node_name).filter(|name| !name.is_empty())?;
        let node = self.session.client.get(&Key::cluster(Kind::Node, &*name)).await.ok()?;
        let conditions = v1::Node::try_from_object(node).ok()?.status?.conditions;
        conditions
            .iter()
            .any(|condition| condition.r#type == "Ready" && condition.status == "Unknown")
            .then_some(name)
    }

    /// Prints the line for an object, or the failure.
    pub fn report(&mut self, result: Result<String, Failure>) {
        match result {
            Ok(line) => terminal::print(&line),
            Err(failure) => {
                terminal::note(&failure.to_string());
                self.first_failure = self.first_failure.or(Some(failure.exit));
            }
        }
    }
}

/// Formats the line of output for an object, such as `pods/web deleted`.
#[must_use]
pub fn line(key: &Key, status: &str) -> String {
    format!("{}/{} {status}\n", key.kind.plural(), key.name)
}

/// Converts an error in deleting an object.
#[must_use]
pub fn failure(key: &Key, error: &Error) -> Failure {
    Failure::from_client(format!("cannot delete {key}"), error)
}

/// Returns whether the object with `uid` was deleted within the timeout. A new object with the same
/// name does not count as the old one.
pub async fn wait_for_deletion(
    client: &Client,
    key: &Key,
    uid: &str,
    timeout: Duration,
) -> Result<bool, Error> {
    let mut watch = DeletionWatch::for_object(client, key);
    match tokio::time::timeout(timeout, watch.wait_for_uid(&key.name, uid)).await {
        Ok(result) => result.map(|()| true),
        Err(_elapsed) => Ok(false),
    }
}

/// Watches for the deletion of one object, or of any object of a kind and namespace.
struct DeletionWatch {
    watch: Watch,
    /// The uids of the existing objects by name, or `None` until the initial list arrives.
    existing: Option<HashMap<String, String>>,
}

impl DeletionWatch {
    fn for_object(client: &Client, key: &Key) -> Self {
        let query = Query::all(key.kind).in_namespace(&*key.namespace).named(&*key.name);
        Self { watch: client.watch(query), existing: None }
    }

    fn for_kind(client: &Client, key: &Key) -> Self {
        let query = Query::all(key.kind).in_namespace(&*key.namespace);
        Self { watch: client.watch(query), existing: None }
    }

    /// Waits until the object with this name and uid is deleted.
    async fn wait_for_uid(&mut self, name: &str, uid: &str) -> Result<(), Error> {
        let name_and_uid = |object: &v1::Object| {
            let metadata = object.metadata().cloned().unwrap_or_default();
            (metadata.name, metadata.uid)
        };
        loop {
            if let Some(existing) = &self.existing
                && existing.get(name).is_none_or(|other| other != uid)
            {
                return Ok(());
            }
            match self.watch.next().await? {
                Item::Restarted { objects, .. } => {
                    self.existing = Some(objects.iter().map(name_and_uid).collect());
                }
                Item::Event { kind, object, .. } => {
                    let (name, uid) = name_and_uid(&object);
                    let existing = self.existing.get_or_insert_default();
                    match kind {
                        EventKind::Deleted => existing.remove(&name),
                        _ => existing.insert(name, uid),
                    };
                }
                _ => {}
            }
        }
    }
}
