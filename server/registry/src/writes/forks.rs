//! The leader's part of a fork: admits each pod as the caller's new pod, and commits all of them in
//! one transaction.

use boss_proto::{
    limits::COMMAND_OPERATIONS_MAX,
    raft::v1::{Operation, Txn, operation::Action},
    v1::{
        CreateForks, CreateRequest, Object, ObjectMeta, Pod, TxnOperation, TxnRequest,
        txn_operation,
    },
};
use boss_raft::ProposeError;
use boss_raft_state::{ApplyVersion, Outcome, View};
use boss_server_access::{auth::Identity, error::write::Error};
use boss_server_admission::{self as admission, LeaderInputs, Write};
use futures_util::future::try_join_all;
use prost::Message;

use super::{ADMISSIONS_MAX, Attempt, IncomingWrite, ReplyWithWarnings, Writes};

/// The number of pods that wait for their webhooks together.
const CONCURRENT_ADMISSIONS: usize = 16;

impl IncomingWrite {
    /// A write that creates the pods of a fork. Below apply version 10 it is an ordinary
    /// transaction, which older servers understand.
    pub fn forks(request: CreateForks, version: ApplyVersion) -> Self {
        if version < ApplyVersion::WITH_SANDBOX_API {
            return to_txn(&request).into();
        }
        Self::Forks(Box::new(request))
    }
}

impl Writes {
    /// Creates all pods or none, and binds as many as fit in the same log entry.
    pub(super) async fn create_forks(
        &self,
        identity: &Identity,
        write: &IncomingWrite,
        request: &CreateForks,
    ) -> Result<Attempt, Error> {
        let bytes = request.template.as_ref().map_or(0, Message::encoded_len) * request.names.len();
        let _permit = self.acquire_if_large(identity, write, bytes).await?;
        for _ in 0..ADMISSIONS_MAX {
            let Some(mut creates) = self.admit_forks(identity, request).await? else {
                return Ok(Attempt::NoLeader);
            };
            let view = self.0.raft.view();
            let warnings = creates.first().map(admission::warnings).unwrap_or_default();
            let placements: Vec<_> = creates
                .iter()
                .take(COMMAND_OPERATIONS_MAX - 1)
                .map_while(|create| self.0.placer.place_one_of_many(&view, create))
                .collect();
            deduplicate(&mut creates);
            let compare = request.compare.clone();
            let txn = Txn { compare, success: creates, failure: Vec::new(), is_fork: true };
            let mut operations = vec![Operation {
                request_id: request.request_id.clone(),
                caller: Some(identity.caller()),
                action: Some(Action::Txn(txn)),
                ..Operation::default()
            }];
            for placement in &placements {
                operations.push(placement.binding());
            }
            let mut outcomes = match self.execute(&view, write, operations).await {
                Ok(outcomes) => outcomes.into_iter(),
                Err(ProposeError::NotLeader { .. }) => return Ok(Attempt::NoLeader),
                Err(error) => return Err(Error::from_propose(error, write.is_repeatable())),
            };
            let outcome =
                outcomes.next().ok_or(Error::Unknown { retryable: write.is_repeatable() })?;
            for (placement, bound) in placements.into_iter().zip(outcomes) {
                placement.record_outcome(Some(&bound));
            }
            if outcome != Outcome::Readmit {
                let reply = self.reply(outcome, None, true)?;
                return Ok(Attempt::done(ReplyWithWarnings { reply, warnings }));
            }
        }
        Err(Error::KeepsChanging)
    }

    /// Returns the creation of each pod, or `None` if this server is no longer the leader.
    async fn admit_forks(
        &self,
        identity: &Identity,
        request: &CreateForks,
    ) -> Result<Option<Vec<Operation>>, Error> {
        // With one timestamp, the pods differ only in name and uid unless a policy mutates them.
        let now_ms = self.0.clock.unix_millis();
        let mut creates = Vec::with_capacity(request.names.len());
        for names in request.names.chunks(CONCURRENT_ADMISSIONS) {
            let mut admissions = Vec::new();
            for name in names {
                let admit = move |view: &View, inputs: LeaderInputs<'_>| {
                    let inputs = LeaderInputs { now_ms, is_fork: true, ..inputs };
                    admission::admit(
                        view,
                        identity,
                        Write::Create(to_create(request, name)),
                        inputs,
                    )
                };
                admissions.push(self.admit_with_recheck(self.0.raft.view(), None, 0, admit));
            }
            for admitted in try_join_all(admissions).await? {
                let Some((_, create)) = admitted else { return Ok(None) };
                creates.push(Operation { caller: None, ..create });
            }
            // A thousand admissions must not block the other tasks of this thread.
            tokio::task::yield_now().await;
        }
        Ok(Some(creates))
    }
}

/// Returns the equivalent ordinary transaction, which has lower limits.
pub(super) fn to_txn(request: &CreateForks) -> Write {
    let success = request.names.iter().map(|name| TxnOperation {
        operation: Some(txn_operation::Operation::Create(to_create(request, name))),
    });
    Write::Txn(TxnRequest {
        request_id: request.request_id.clone(),
        compare: request.compare.clone(),
        success: success.collect(),
        ..TxnRequest::default()
    })
}

fn to_create(request: &CreateForks, name: &str) -> CreateRequest {
    let mut pod = request.template.clone().unwrap_or_default();
    name.clone_into(&mut pod.metadata.get_or_insert_default().name);
    let field_manager = request.field_manager.clone();
    CreateRequest { object: Some(pod.into()), field_manager, ..CreateRequest::default() }
}

/// Reduces each pod that is a copy of the first one to its key and uid. Apply restores the rest.
fn deduplicate(creates: &mut [Operation]) {
    let mut pods = creates.iter_mut().filter_map(|operation| match &mut operation.action {
        Some(Action::Create(create)) => create.object.as_mut(),
        _ => None,
    });
    let Some(mut copy) = pods.next().cloned() else { return };
    for pod in pods {
        let (Some(own), Some(metadata)) = (pod.metadata(), copy.metadata_mut()) else { continue };
        let ObjectMeta { namespace, name, uid, .. } = own.clone();
        metadata.name.clone_from(&name);
        metadata.uid.clone_from(&uid);
        if *pod == copy {
            let metadata = Some(ObjectMeta { namespace, name, uid, ..ObjectMeta::default() });
            *pod = Object::from(Pod { metadata, ..Pod::default() });
        }
    }
}
