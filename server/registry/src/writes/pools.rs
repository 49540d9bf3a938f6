//! The leader's part of a request that claims pods from a SandboxPool. Each claim is one operation,
//! and those of one request share log entries.

use std::collections::BTreeMap;

use boss_proto::{
    pools::{BATCH_MAX, CLAIM_ANNOTATION, COLD},
    v1::{ClaimRequest, ClaimResponse, ClaimedPod},
};
use boss_raft::ProposeError;
use boss_raft_state::{Outcome, Record, Rejection, View};
use boss_server_access::{auth::Identity, error::write::Error};
use boss_server_admission::{self as admission, LeaderInputs, pools::Claims};

use super::{ADMISSIONS_MAX, Attempt, IncomingWrite, Reply, ReplyWithWarnings, Writes};

/// The pods that a request has claimed so far.
#[derive(Default)]
struct Progress {
    /// The pods by their index in the request, so that a retry returns the same order.
    pods: BTreeMap<u32, ClaimedPod>,
    revision: u64,
    warnings: Vec<String>,
}

impl Writes {
    /// Claims as many pods as possible. Fails only if no pod was claimed, or if a transient error
    /// interrupted a request that is safe to retry.
    pub(super) async fn claim(
        &self,
        identity: &Identity,
        write: &IncomingWrite,
        request: &ClaimRequest,
    ) -> Result<Attempt, Error> {
        let mut span = boss_trace::Span::start("pool.claim");
        span.set("boss.pool.name", &request.pool);
        let mut progress = Progress::default();
        let claiming = self.claim_all(identity, write, request, &mut progress);
        let result = boss_trace::scope(span.context(), claiming).await;
        let shortfall = match result {
            Ok(()) => String::new(),
            Err(error) => {
                let is_transient = matches!(error, Error::NotLeader | Error::Unknown { .. });
                if progress.pods.is_empty() && error == Error::NotLeader {
                    return Ok(Attempt::NoLeader);
                } else if progress.pods.is_empty()
                    || (error.is_webhook_pending() && write.is_repeatable())
                {
                    return Err(error);
                } else if is_transient && write.is_repeatable() {
                    return Err(Error::Unknown { retryable: true });
                }
                error.to_string()
            }
        };
        let Progress { pods, revision, warnings } = progress;
        span.set_number("boss.pool.claimed", pods.len());
        span.set_number("boss.pool.warm", pods.values().filter(|pod| pod.warm).count());
        let response = ClaimResponse { pods: pods.into_values().collect(), revision, shortfall };
        Ok(Attempt::done(ReplyWithWarnings { reply: Reply::Claimed(response), warnings }))
    }

    async fn claim_all(
        &self,
        identity: &Identity,
        write: &IncomingWrite,
        request: &ClaimRequest,
        progress: &mut Progress,
    ) -> Result<(), Error> {
        let mut indexes: Vec<u32> = (0..request.count.clamp(1, BATCH_MAX)).collect();
        let has_revision = request.request_id.as_ref().is_some_and(|id| id.seen_revision != 0);
        let mut attempt = 0;
        while !indexes.is_empty() {
            let view = self.0.raft.view();
            let silent_nodes = self.0.sessions.silent_nodes(&view);
            let claims = Claims { request, indexes: &indexes, silent_nodes: &silent_nodes };
            let admit = |view: &View, inputs: LeaderInputs<'_>| {
                admission::pools::admit(view, identity, &claims, inputs)
            };
            let (view, operations) = self
                .admit_with_recheck(view, Some((identity, write)), attempt, admit)
                .await?
                .ok_or(Error::NotLeader)?;
            if progress.warnings.is_empty() {
                progress.warnings = operations.last().map(admission::warnings).unwrap_or_default();
            }
            let outcomes =
                self.execute(&view, write, operations).await.map_err(|error| match error {
                    ProposeError::NotLeader { .. } => Error::NotLeader,
                    error => Error::from_propose(error, write.is_repeatable()),
                })?;
            let mut retry_indexes = Vec::new();
            let mut last_rejection = None;
            for (index, outcome) in indexes.drain(..outcomes.len()).zip(outcomes) {
                match outcome {
                    Outcome::Written { record, revision } => {
                        progress.pods.insert(index, to_claimed_pod(&record));
                        progress.revision = progress.revision.max(revision.0);
                    }
                    // Admission, not the client, chose the request id's revision, and it expired
                    // before the write was applied. Retry with a new revision.
                    Outcome::Rejected(Rejection::RequestExpired { .. }) if !has_revision => {
                        retry_indexes.push(index);
                    }
                    Outcome::Rejected(rejection) => last_rejection = Some(Box::new(rejection)),
                    Outcome::Readmit | Outcome::Deleted { .. } | Outcome::Txn { .. } => {
                        retry_indexes.push(index);
                    }
                }
            }
            if let Some(rejection) = last_rejection {
                let key = Some(admission::pools::pool_key(request));
                return Err(Error::Rejected { key, rejection });
            }
            attempt += usize::from(!retry_indexes.is_empty());
            if attempt == ADMISSIONS_MAX {
                return Err(Error::KeepsChanging);
            }
            indexes.extend(retry_indexes);
        }
        Ok(())
    }
}

fn to_claimed_pod(pod: &Record) -> ClaimedPod {
    let metadata = pod.metadata();
    ClaimedPod {
        name: pod.key.name.clone(),
        uid: metadata.uid.clone(),
        warm: metadata.annotations.get(CLAIM_ANNOTATION).is_none_or(|value| value != COLD),
    }
}
