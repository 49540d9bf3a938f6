//! The calls that the controller has open with agents, and what their answers say. All of it may be lost with the term: every
//! call is idempotent.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use boss_proto::v1::{self, snapshot_call::Body};
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, Abortable, BoxFuture, abortable},
    stream::FuturesUnordered,
};

use super::copies::Heard;
use crate::sessions::{Sessions, snapshots::CallError};

/// Calls to one node at a time, for each purpose.
const CALLS_PER_NODE_MAX: usize = 4;
const CALLS_MAX: usize = 256;
const RETRY_FIRST_MS: u64 = 250;
const RETRY_MAX_MS: u64 = 60_000;

/// What a node is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    Capture,
    Store,
    /// Whether it still has its snapshots.
    Check,
    /// To ask which of its snapshots it may remove.
    Review,
}

/// One call; no two equal ones are open.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Call {
    pub(super) purpose: Purpose,
    pub(super) node: String,
    /// Of the snapshot; for a check, of all that the node should have; none for a review.
    pub(super) uids: Vec<String>,
}

type Answered = (Call, Result<v1::SnapshotAnswer, CallError>);

/// What the answers have said of one snapshot.
#[derive(Default)]
pub(super) struct Known {
    /// Its node and its content, or why there is none.
    pub(super) captured: Option<Result<(String, v1::ImageContent), String>>,
    pub(super) heard: Heard,
    /// The nodes that its status has named last, which are told when it is deleted.
    pub(super) nodes: Vec<String>,
    /// For each node that has failed: the latest delay, and when it is asked again.
    retries: BTreeMap<String, (u64, u64)>,
}

impl Known {
    /// Forgets the failures whose delay is over.
    pub(super) fn expire(&mut self, now_ms: u64) {
        let retries = &self.retries;
        self.heard.failing.retain(|node, _| retries.get(node).is_some_and(|(_, at)| *at > now_ms));
    }

    fn fail(&mut self, node: &str, why: String, now_ms: u64) {
        let before = self.retries.get(node).map_or(0, |(delay_ms, _)| *delay_ms);
        let delay_ms = (2 * before).clamp(RETRY_FIRST_MS, RETRY_MAX_MS);
        self.retries.insert(node.to_owned(), (delay_ms, now_ms + delay_ms));
        self.heard.failing.insert(node.to_owned(), why);
    }
}

/// The open calls.
pub(super) struct Calls {
    sessions: Arc<Sessions>,
    open: HashMap<Call, AbortHandle>,
    running: FuturesUnordered<Abortable<BoxFuture<'static, Answered>>>,
}

impl Calls {
    pub(super) fn new(sessions: Arc<Sessions>) -> Self {
        Self { sessions, open: HashMap::new(), running: FuturesUnordered::new() }
    }

    pub(super) fn is_open(&self, call: &Call) -> bool {
        self.open.contains_key(call)
    }

    /// Begins the call, unless it is open or has to wait for others. It runs while [`Self::next`] is awaited.
    pub(super) fn begin(&mut self, call: Call, body: impl FnOnce() -> Body) {
        let alike =
            self.open.keys().filter(|it| it.node == call.node && it.purpose == call.purpose);
        if self.is_open(&call)
            || self.open.len() >= CALLS_MAX
            || alike.count() >= CALLS_PER_NODE_MAX
        {
            return;
        }
        let (sessions, own, body) = (Arc::clone(&self.sessions), call.clone(), body());
        let run = async move {
            let answer = sessions.call_about_snapshots("system:snapshots", &own.node, body).await;
            (own, answer.map(|(answer, _)| answer))
        };
        let (running, abort) = abortable(run.boxed());
        self.open.insert(call, abort);
        self.running.push(running);
    }

    /// Gives up the calls that are no longer wanted.
    pub(super) fn retain(&mut self, is_wanted: impl Fn(&Call) -> bool) {
        self.open.retain(|call, abort| {
            let stays = is_wanted(call);
            if !stays {
                abort.abort();
            }
            stays
        });
    }

    /// Resolves with the next answer. Cancel-safe.
    pub(super) async fn next(&mut self) -> Answered {
        loop {
            match self.running.next().await {
                Some(Ok(answered)) => {
                    self.open.remove(&answered.0);
                    return answered;
                }
                Some(Err(_aborted)) => {}
                None => std::future::pending().await,
            }
        }
    }
}

/// Notes an answer in what is known of the snapshots, by their uids.
pub(super) fn note(all: &mut HashMap<String, Known>, (call, answer): Answered, now_ms: u64) {
    let Call { purpose, node, uids } = call;
    for uid in uids {
        let is_listed = answer.as_ref().is_ok_and(|answer| answer.uids.contains(&uid));
        let known = all.entry(uid).or_default();
        match (purpose, &answer) {
            (Purpose::Capture, Ok(answer)) => {
                known.captured =
                    Some(Ok((node.clone(), answer.content.clone().unwrap_or_default())));
            }
            (Purpose::Capture, Err(CallError::Failed(why))) => {
                known.captured = Some(Err(why.clone()))
            }
            (Purpose::Store, Ok(_)) if is_listed => {
                known.retries.remove(&node);
                known.heard.missing.remove(&node);
                known.heard.stored.insert(node.clone());
            }
            (Purpose::Store, Ok(_)) => known.fail(&node, "it has another one".to_owned(), now_ms),
            (Purpose::Capture | Purpose::Store, Err(why)) => {
                known.fail(&node, why.to_string(), now_ms);
            }
            (Purpose::Check, Ok(_)) if !is_listed => {
                known.heard.stored.remove(&node);
                known.heard.missing.insert(node.clone());
            }
            (Purpose::Check | Purpose::Review, _) => {}
        }
    }
}
