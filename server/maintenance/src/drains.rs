//! Runs the drain that a node's spec requests, and publishes its progress in the node's status.
//!
//! A drain calls the API as the user who has requested it, so that permissions, policies and the audit
//! log apply to each of its writes. A new leader starts the procedure again.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::clock::Clock;
use boss_client::{Client, drain::failure};
use boss_proto::{
    drains::{self, FailureReason, Phase},
    kind::Kind,
    lifetime::unix_ms,
    limits::TOKEN_LIFETIME_MAX,
    v1::{NodeDrain, NodeDrainFailure, NodeDrainMessage, NodeDrainStatus},
};
use boss_raft_state::{Record, View};
use boss_server_controller::{
    Controller, ControllerContext, Error, Leader, NextRun, Write, node_changes::NodeChanges,
    was_written,
};
use boss_server_membership::token_issuer::{Audience, Issuer, drain_subject};
use boss_server_objects::nodes::find_node;
use futures_util::{
    StreamExt,
    future::{AbortHandle, Abortable, BoxFuture},
    stream::FuturesUnordered,
};

/// The interval between updates of the status.
const INTERVAL: Duration = Duration::from_millis(100);
/// The size of the messages in the status. The agent's part of it must still fit in the object.
const MESSAGES_BYTES_MAX: usize = 8 << 10;
/// The most text that one update adds, so that a client that polls sees all messages.
const TEXT_BYTES_MAX: usize = 1 << 10;
const FAILURE_BYTES_MAX: usize = 2 << 10;
/// How long a drain waits for a key that signs its token. It never waits for most of its own time.
const SIGNING_KEY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the token outlasts the timeout, for the drain's last requests.
const TOKEN_MARGIN: Duration = Duration::from_secs(60);

/// The controller for drains.
pub(crate) struct Drains {
    leader: Leader,
    clock: Arc<dyn Clock>,
    changes: NodeChanges,
    client: Client,
    issuer: Issuer,
    /// The drains of this term, by node.
    runs: HashMap<String, Run>,
    /// They are polled while the controller waits, and so end with its term.
    procedures: FuturesUnordered<Abortable<BoxFuture<'static, ()>>>,
}

/// One drain. Dropping it cancels the procedure.
struct Run {
    id: String,
    progress: Arc<Mutex<Progress>>,
    abort: AbortHandle,
}

struct Progress {
    /// The number of messages that earlier leaders have published.
    inherited: usize,
    messages: Vec<NodeDrainMessage>,
    result: Option<Result<(), NodeDrainFailure>>,
}

impl Drop for Run {
    fn drop(&mut self) {
        self.abort.abort();
    }
}

impl Progress {
    /// Returns the status that follows the stored one.
    fn advance(&self, mut status: NodeDrainStatus) -> NodeDrainStatus {
        let published = (status.message_count as usize).saturating_sub(self.inherited);
        let pending = self.messages.get(published..).unwrap_or_default();
        let mut added = 0;
        let fits = |message: &&NodeDrainMessage| {
            added += message.text.len();
            added <= TEXT_BYTES_MAX
        };
        let count = pending.iter().take_while(fits).count();
        for message in &pending[..count] {
            status.messages.push(message.clone());
            status.message_count += 1;
        }
        let mut bytes: usize = status.messages.iter().map(|message| message.text.len()).sum();
        while bytes > MESSAGES_BYTES_MAX {
            bytes -= status.messages.remove(0).text.len();
        }
        let result = self.result.clone().filter(|_| count == pending.len());
        let phase = match &result {
            None => Phase::Running,
            Some(Ok(())) => Phase::Succeeded,
            Some(Err(_)) => Phase::Failed,
        };
        NodeDrainStatus {
            phase: phase.to_string(),
            failure: result.and_then(Result::err),
            ..status
        }
    }
}

impl Drains {
    /// Creates the controller for one term. `client` calls this server's own API.
    pub(crate) fn new(context: ControllerContext, client: Client, issuer: Issuer) -> Self {
        let ControllerContext { leader, clock, .. } = context;
        let (changes, procedures) = (NodeChanges::new(&leader), FuturesUnordered::new());
        Self { leader, clock, changes, client, issuer, runs: HashMap::new(), procedures }
    }

    /// Returns the node's next write, and starts or cancels its drain.
    fn step(&mut self, view: &View, record: &Record) -> Option<Write> {
        let (name, node) = (&record.key.name, record.node()?);
        let (spec, stored) =
            (node.spec.as_ref()?, node.status.as_ref().and_then(|it| it.drain.as_ref()));
        let status = match &spec.drain {
            None if stored.is_none() => return None,
            None if spec.unschedulable && stored.is_some_and(has_ended) => return None,
            None => None,
            Some(request) => {
                let own = stored.filter(|stored| stored.id == request.id).cloned();
                let own = own.unwrap_or_else(|| NodeDrainStatus {
                    id: request.id.clone(),
                    ..Default::default()
                });
                if has_ended(&own) {
                    let mut node = node.clone();
                    node.spec.as_mut()?.drain = None;
                    return Some(Write::update(record, node));
                }
                if !self.runs.contains_key(name) {
                    let run = self.start(view, name, request, own.message_count as usize)?;
                    self.runs.insert(name.clone(), run);
                }
                Some(lock(&self.runs.get(name)?.progress).advance(own))
            }
        };
        (status.as_ref() != stored).then(|| {
            let mut node = node.clone();
            node.status.get_or_insert_default().drain = status;
            Write::status(record, node)
        })
    }

    /// Returns `None` while the drain waits for the first signing key of a new cluster.
    fn start(&self, view: &View, node: &str, request: &NodeDrain, inherited: usize) -> Option<Run> {
        let progress =
            Arc::new(Mutex::new(Progress { inherited, messages: Vec::new(), result: None }));
        let started_ms = request.start_time.as_ref().map_or(0, unix_ms);
        let elapsed = Duration::from_millis(self.clock.unix_millis().saturating_sub(started_ms));
        let time = drains::timeout(request).saturating_sub(elapsed);
        let client = self.client_of(view, request, time);
        if client.is_err() && elapsed < SIGNING_KEY_TIMEOUT.min(time) {
            return None;
        }
        let (node, request, shared) = (node.to_owned(), request.clone(), Arc::clone(&progress));
        let id = request.id.clone();
        let procedure = async move {
            let report = |mut message: NodeDrainMessage| {
                message.text.truncate(message.text.floor_char_boundary(TEXT_BYTES_MAX));
                lock(&shared).messages.push(message);
            };
            let action = format!("cannot drain nodes/{node}");
            let mut result = match client {
                // The request may be much older, for example in a restored backup.
                Ok(_) if time.is_zero() => Err(failure(
                    FailureReason::Timeout,
                    &action,
                    &"its time has run out",
                    "drain it again",
                )),
                Ok(client) => client.run_drain(&node, &request, time, false, &report).await,
                Err(problem) => {
                    Err(failure(FailureReason::NotStarted, &action, &problem, "use bossctl drain"))
                }
            };
            if let Err(NodeDrainFailure { message, .. }) = &mut result {
                message.truncate(message.floor_char_boundary(FAILURE_BYTES_MAX));
            }
            lock(&shared).result = Some(result);
        };
        let (abort, registration) = AbortHandle::new_pair();
        self.procedures.push(Abortable::new(Box::pin(procedure), registration));
        Some(Run { id, progress, abort })
    }

    /// Returns a client with the permissions of the user who has made the request.
    fn client_of(
        &self,
        view: &View,
        request: &NodeDrain,
        time: Duration,
    ) -> Result<Client, String> {
        let subject = drain_subject(request.user.clone().unwrap_or_default());
        let (lifetime, now) =
            ((time + TOKEN_MARGIN).min(TOKEN_LIFETIME_MAX), self.clock.unix_seconds());
        let signed = self.issuer.sign(view, subject, lifetime, now, Audience::ThisServer);
        let token = signed.map_err(|error| error.to_string())?.token;
        self.client.with_token(&token).map_err(|error| error.to_string())
    }
}

impl Controller for Drains {
    const NAME: &'static str = "drains";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        self.runs.retain(|name, run| {
            let spec = find_node(&view, name).and_then(|node| node.spec.as_ref());
            spec.and_then(|spec| spec.drain.as_ref()).is_some_and(|request| request.id == run.id)
        });
        let nodes = view.list(Kind::Node, None);
        let (keys, writes): (Vec<_>, Vec<_>) = nodes
            .filter_map(|record| Some((record.key.clone(), self.step(&view, record)?)))
            .unzip();
        let has_request = |record: &Arc<Record>| {
            record.node().and_then(|node| node.spec.as_ref()).is_some_and(|it| it.drain.is_some())
        };
        let is_idle = keys.is_empty() && !view.list(Kind::Node, None).any(has_request);
        drop(view);
        for (outcome, key) in self.leader.write(writes).await?.iter().zip(&keys) {
            was_written(outcome, key)?;
        }
        Ok(if is_idle { NextRun::OnChange } else { NextRun::Within(INTERVAL) })
    }

    async fn changed(&mut self) {
        tokio::select! {
            () = self.changes.next() => {}
            Some(_) = self.procedures.next() => {}
        }
    }
}

fn has_ended(status: &NodeDrainStatus) -> bool {
    matches!(status.phase.parse(), Ok(Phase::Succeeded | Phase::Failed))
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_published_only_after_all_messages_and_the_status_stays_small() {
        let message = |n| NodeDrainMessage { text: format!("{n:0500}"), note: false };
        let messages: Vec<_> = (0..300).map(message).collect();
        let progress = Progress { inherited: 7, messages: messages.clone(), result: Some(Ok(())) };
        let mut status = NodeDrainStatus { message_count: 7, ..Default::default() };
        let mut seen = Vec::new();
        while !has_ended(&status) {
            let before = status.message_count;
            status = progress.advance(status);
            let new = (status.message_count - before) as usize;
            seen.extend_from_slice(&status.messages[status.messages.len() - new..]);
            assert!(status.messages.len() * 500 <= MESSAGES_BYTES_MAX);
        }
        assert_eq!(seen, messages);
    }
}
