//! Redeems node join tokens on the leader. All tokens are stored in one object, so concurrent joins
//! would conflict; pending joins are therefore written together in one transaction.

use std::sync::{Mutex, MutexGuard, PoisonError};

use boss_base::{constant_time, pki::RequestContents};
use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    limits::TXN_OPERATIONS_MAX,
    object::Resource,
    raft::v1::{Operation, Txn, operation::Action},
    v1::{CertificateSigningRequestSpec, ControlPlane, ControlPlaneSpec, JoinNodeRequest},
};
use boss_raft_state::View;
use boss_server_access::error::{Error, write};
use tokio::sync::oneshot;

use super::{
    Members,
    node_certificates::{copy_bytes, node_record, record_key, upsert},
    store::{EDITS_MAX, own_caller},
    tokens,
};
use crate::pki::{
    approver::{self, node_subject},
    record,
};

/// The maximum number of joins in one transaction.
const BATCH_MAX: usize = TXN_OPERATIONS_MAX / 4;

/// The joins that have not been written yet.
#[derive(Default)]
pub(crate) struct PendingJoins {
    waiting: Mutex<Vec<Join>>,
    /// Held by the request that is writing a batch.
    writer: tokio::sync::Mutex<()>,
}

struct Join {
    request: JoinNodeRequest,
    csr: RequestContents,
    reply: oneshot::Sender<Result<NodeName, Error>>,
}

impl PendingJoins {
    fn waiting(&self) -> MutexGuard<'_, Vec<Join>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_batch(&self) -> Vec<Join> {
        let mut waiting = self.waiting();
        waiting.retain(|join| !join.reply.is_closed());
        let count = waiting.len().min(BATCH_MAX);
        waiting.drain(..count).collect()
    }
}

impl Join {
    fn finish(self, outcome: Result<NodeName, Error>) {
        // The caller may have disconnected.
        let _ = self.reply.send(outcome);
    }
}

impl Members {
    /// Counts one use of the token and stores the certificate request, unless the same request has
    /// already done so.
    pub(super) async fn use_node_token(
        &self,
        request: JoinNodeRequest,
        csr: RequestContents,
    ) -> Result<NodeName, Error> {
        let (reply, mut response) = oneshot::channel();
        self.1.waiting().push(Join { request, csr, reply });
        loop {
            let _writer = tokio::select! {
                biased;
                outcome = &mut response => {
                    // The request that wrote the batch was cancelled. A retry is idempotent.
                    let interrupted = || Error::Unavailable("the join was interrupted; try again".to_owned());
                    return outcome.unwrap_or_else(|_| Err(interrupted()));
                }
                guard = self.1.writer.lock() => guard,
            };
            let mut batch = self.1.take_batch();
            if let Err(error) = self.write_joins(&mut batch).await {
                batch.into_iter().for_each(|join| join.finish(Err(error.clone())));
            }
        }
    }

    /// Writes a batch of joins. After an error, `batch` holds the joins that have not been
    /// finished.
    async fn write_joins(&self, batch: &mut Vec<Join>) -> Result<(), Error> {
        for _ in 0..EDITS_MAX {
            let term = self.leading_term()?;
            let view = self.0.raft.view();
            let stored = view.get(&Key::control_plane()).cloned();
            let stored = stored.ok_or_else(|| tokens::token_rejected("it is unknown"))?;
            let mut control_plane =
                ControlPlane::from_object(&stored.object).cloned().unwrap_or_default();
            let spec = control_plane.spec.get_or_insert_default();
            let mut nodes = Vec::new();
            let mut operations = Vec::new();
            let mut outcomes = Vec::new();
            for join in std::mem::take(batch) {
                let mut edited = spec.clone();
                match self.admit_join(&view, &mut edited, &join) {
                    // A second join for the same name waits for the next batch, which sees the
                    // first one's write.
                    Ok((node, Some(_))) if nodes.contains(&node) => self.1.waiting().push(join),
                    Ok((node, Some(operation))) => {
                        *spec = edited;
                        nodes.push(node.clone());
                        operations.push(operation);
                        outcomes.push(Ok(node));
                        batch.push(join);
                    }
                    // Defer the rejection: earlier joins of the batch may have used up the token,
                    // and their transaction may still conflict.
                    Err(refusal) if !operations.is_empty() => {
                        outcomes.push(Err(refusal));
                        batch.push(join);
                    }
                    outcome => join.finish(outcome.map(|(node, _)| node)),
                }
            }
            if operations.is_empty() {
                return Ok(());
            }
            operations.insert(0, upsert(Some(&*stored), control_plane));
            let txn = Txn { success: operations, ..Txn::default() };
            if self.propose(term, &own_caller("node-join"), Action::Txn(txn), None).await? {
                for (join, outcome) in batch.drain(..).zip(outcomes) {
                    if let Ok(node) = &outcome {
                        tracing::info!(%node, by = requester(&join.request), "a node is joining");
                    }
                    join.finish(outcome);
                }
                return Ok(());
            }
        }
        Err(write::Error::KeepsChanging.into())
    }

    /// Returns the node's name, and the write of its certificate request unless that is already
    /// stored. Counts the token's use in `spec`.
    fn admit_join(
        &self,
        view: &View,
        spec: &mut ControlPlaneSpec,
        Join { request, csr, .. }: &Join,
    ) -> Result<(NodeName, Option<Operation>), Error> {
        let requested_by = requester(request);
        let now_ms = self.0.clock.unix_millis();
        let secret_sha256 = constant_time::sha256(&request.secret);
        let (index, node) = tokens::find_for_node(spec, request, &secret_sha256)?;
        let is_named =
            spec.join_tokens[index].node.as_ref().is_some_and(|scope| scope.name == node.as_str());
        let stored = node_record(view, &node);
        let is_same = |spec: &CertificateSigningRequestSpec| {
            spec.requested_by == requested_by && spec.request == request.certificate_request
        };
        if stored.and_then(|stored| stored.spec.as_ref()).is_some_and(is_same) {
            return Ok((node, None));
        }
        tokens::use_for_node(spec, index, &node, now_ms)?;
        let join_denied = |reason: &dyn std::fmt::Display| {
            Error::Forbidden(format!("node {node} is not allowed to join: {reason}"))
        };
        approver::approve(csr, &node_subject(&self.0.cluster_id, &node, self.node_lifetime()))
            .map_err(|denied| join_denied(&denied))?;
        let registered = view.get(&Key::cluster(Kind::Node, node.as_str())).is_some();
        record::check_free(stored, &node, registered, now_ms / 1_000)
            .map_err(|error| join_denied(&error))?;
        if registered && !is_named {
            record::check_released(stored, &node).map_err(|error| join_denied(&error))?;
        }
        let request = copy_bytes(&request.certificate_request);
        let updated = record::with_request(stored, &node, &request, &requested_by, now_ms / 1_000);
        let operation = upsert(view.get(&record_key(&node)).map(|record| &**record), updated);
        Ok((node, Some(operation)))
    }
}

fn requester(request: &JoinNodeRequest) -> String {
    format!("join token {}", request.token_id)
}
