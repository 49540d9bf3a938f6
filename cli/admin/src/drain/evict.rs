//! Evicts pods, retries while a disruption budget forbids it, and waits until they are deleted.

use std::{collections::BTreeSet, time::Duration};

use boss_base::clock::{Clock, SystemClock};
use boss_client::{DeleteOptions, Deleted, Error};
use boss_proto::{ids::Uid, v1::Pod};
use bossctl_args as args;
use bossctl_runtime::{
    Exit, Failure, Session, bulk,
    deletion::{Deletion, Waiter},
    terminal,
};
use futures_util::StreamExt;

use super::key_of;

/// A rejected eviction still adds an entry to the Raft log, so retries are no more frequent than
/// this.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Evicts all pods, and returns the exit code of the first failure. `deadline` is on the monotonic
/// clock.
pub(super) async fn evict_all(
    pods: &[Pod],
    args: &args::Drain,
    deadline: Duration,
    session: &Session,
) -> Option<Exit> {
    let is_dry_run = args.cordon.dry_run.is_enabled();
    let mut evicted = Vec::new();
    let mut failures = Vec::new();
    let mut reported = BTreeSet::new();
    let mut pending: Vec<&Pod> = pods.iter().collect();
    while !pending.is_empty() {
        let responses = bulk::request_each(pending.clone(), |pod| evict(pod, args, session));
        let responses =
            terminal::with_spinner("evicting", Box::pin(responses.collect::<Vec<_>>())).await;
        let is_last = SystemClock.monotonic() + RETRY_INTERVAL >= deadline;
        for (pod, response) in std::mem::take(&mut pending).into_iter().zip(responses) {
            let key = key_of(pod);
            let uid = uid_of(pod).to_owned();
            match response {
                Ok(deleted) => evicted.push(Deletion { key, uid, is_removed: deleted.gone }),
                Err(error) if is_already_deleted(&error) => {
                    evicted.push(Deletion { key, uid, is_removed: true })
                }
                Err(error) if is_dry_run || error.detail().reason != "DISRUPTION_BUDGET" => {
                    failures.push(Failure::from_client(format!("cannot evict {key}"), &error));
                }
                Err(error) if is_last => {
                    let hint = "the node stays cordoned: make more pods ready, change the budget, \
                                or use --disable-eviction";
                    let action = format!("cannot evict {key} in time");
                    failures.push(Failure::new(Exit::Unavailable, action, &error).with_hint(hint));
                }
                Err(error) => {
                    if reported.insert(uid) {
                        terminal::note(&format!("waiting: {error}"));
                    }
                    pending.push(pod);
                }
            }
        }
        if !pending.is_empty() {
            terminal::with_spinner(
                "waiting for disruption budgets",
                tokio::time::sleep(RETRY_INTERVAL),
            )
            .await;
        }
    }
    failures.iter().for_each(|failure| terminal::note(&failure.to_string()));
    let remaining = deadline.saturating_sub(SystemClock.monotonic());
    // Whole seconds read better in messages.
    let timeout = Duration::from_secs(remaining.as_secs() + 1);
    let mut waiter = Waiter { session, is_dry_run, no_wait: false, timeout, first_failure: None };
    for batch in bulk::batches(evicted, |deletion| Some(deletion.key.clone())) {
        waiter.wait_for(batch.into_iter().map(Ok).collect()).await;
    }
    failures.first().map(|failure| failure.exit).or(waiter.first_failure)
}

async fn evict(pod: &Pod, args: &args::Drain, session: &Session) -> Result<Deleted, Error> {
    let options = DeleteOptions {
        // A StatefulSet's replacement has the same name, and may run on another node by now.
        uid: Some(Uid::new(uid_of(pod))),
        grace_period_seconds: args.grace_period,
        dry_run: args.cordon.dry_run.is_enabled(),
        ..DeleteOptions::default()
    };
    if args.disable_eviction {
        session.client.delete(&key_of(pod), &options).await
    } else {
        session.client.evict(&key_of(pod), &options).await
    }
}

/// The only precondition is the uid, so a conflict means that another pod has the name now.
fn is_already_deleted(error: &Error) -> bool {
    matches!(error, Error::NotFound(_) | Error::Conflict { .. })
}

fn uid_of(pod: &Pod) -> &str {
    pod.metadata.as_ref().map_or("", |metadata| &metadata.uid)
}
