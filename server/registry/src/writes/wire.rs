//! Encodes and decodes writes and their replies, as they are received, forwarded and returned.

use boss_proto::{
    encoded::{DeleteResponse, WriteRequest, WriteResponse},
    ids::Revision,
    key::Key,
    raft::v1::{Operation, operation::Action as Proposed},
    v1::{
        self, ApplyRequest, CreateRequest, DeleteCollectionRequest, DeleteCollectionResponse,
        DeleteRequest, GetResponse, PatchRequest, StreamedWrite, TxnRequest, TxnResponse,
        TxnResult, UpdateRequest, streamed_write, txn_result::Result as TxnOutcome,
    },
    wire::Wire,
};
use boss_raft_state::{Record, TxnOpResult};
use boss_server_access::{
    error::{Refusal, write::Error},
    sealing::{Sealer, redacted, redacted_bytes},
};
use boss_server_admission::Write;
use bytes::Bytes;
use prost::{DecodeError, Message};

use super::{forks, generates_name};

const CREATE: &str = "/boss.v1.Registry/Create";
const UPDATE: &str = "/boss.v1.Registry/Update";
const UPDATE_STATUS: &str = "/boss.v1.Registry/UpdateStatus";
const PATCH: &str = "/boss.v1.Registry/Patch";
const APPLY: &str = "/boss.v1.Registry/Apply";
const DELETE: &str = "/boss.v1.Registry/Delete";
const TXN: &str = "/boss.v1.Registry/Txn";
const CLAIM: &str = "/boss.v1.Pools/Claim";
const FORK: &str = "/boss.v1.Sandboxes/Fork";
const DELETE_COLLECTION: &str = "/boss.v1.Registry/DeleteCollection";

/// A write as it is received by any server.
#[derive(Clone)]
pub enum IncomingWrite {
    /// A write that the receiving server has decoded.
    Decoded(Write),
    /// A write whose object is still encoded. Only the leader decodes it.
    Encoded(&'static str, WriteRequest),
    /// The creation of all pods of a fork. Needs apply version 10.
    Forks(Box<v1::CreateForks>),
}

impl IncomingWrite {
    /// A write that creates an object.
    #[must_use]
    pub fn create(request: WriteRequest) -> Self {
        Self::Encoded(CREATE, request)
    }

    /// A write that replaces everything but the status.
    #[must_use]
    pub fn update(request: WriteRequest) -> Self {
        Self::Encoded(UPDATE, request)
    }

    /// A write that replaces the status.
    #[must_use]
    pub fn update_status(request: WriteRequest) -> Self {
        Self::Encoded(UPDATE_STATUS, request)
    }

    /// Whether a retry has no second effect.
    pub(super) fn is_repeatable(&self) -> bool {
        match self {
            Self::Decoded(write) => write.is_repeatable(),
            Self::Encoded(_, request) => request.request_id.is_some() || request.dry_run,
            Self::Forks(request) => request.request_id.is_some(),
        }
    }

    /// Whether the write is a dry run.
    pub(super) fn is_dry_run(&self) -> bool {
        match self {
            Self::Decoded(write) => write.is_dry_run(),
            Self::Encoded(_, request) => request.dry_run,
            Self::Forks(_) => false,
        }
    }

    /// Returns the size of the request.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Encoded(_, request) => request.encoded_len(),
            Self::Forks(request) => request.encoded_len(),
            Self::Decoded(Write::Create(request)) => request.encoded_len(),
            Self::Decoded(Write::Update(request) | Write::UpdateStatus(request)) => {
                request.encoded_len()
            }
            Self::Decoded(Write::Patch(request)) => request.encoded_len(),
            Self::Decoded(Write::Apply(request)) => request.encoded_len(),
            Self::Decoded(Write::Delete(request)) => request.encoded_len(),
            Self::Decoded(Write::DeleteCollection(request)) => request.encoded_len(),
            Self::Decoded(Write::Txn(request)) => request.encoded_len(),
            Self::Decoded(Write::Claim(request)) => request.encoded_len(),
        }
    }

    /// Whether the write has a generated name, which each admission chooses anew.
    pub(super) fn generates_name(&self) -> bool {
        matches!(self.to_write(), Ok(Write::Create(request)) if generates_name(&request))
    }

    /// Returns the method and the encoded request.
    pub(super) fn encode(&self) -> (&'static str, Bytes) {
        match self {
            Self::Decoded(write) => encode_write(write),
            Self::Encoded(method, request) => (*method, request.to_vec().into()),
            Self::Forks(request) => (FORK, request.to_vec().into()),
        }
    }

    /// Decodes the output of [`IncomingWrite::encode`]. An object to be stored stays encoded.
    pub(super) fn decode(method: &str, request: Bytes) -> Result<Self, Error> {
        let decoded =
            match method {
                CREATE => WriteRequest::from_bytes(&request).map(Self::create),
                UPDATE => WriteRequest::from_bytes(&request).map(Self::update),
                UPDATE_STATUS => WriteRequest::from_bytes(&request).map(Self::update_status),
                PATCH => PatchRequest::from_bytes(&request)
                    .map(|request| Self::Decoded(Write::Patch(request))),
                APPLY => ApplyRequest::from_bytes(&request)
                    .map(|request| Self::Decoded(Write::Apply(request))),
                DELETE => DeleteRequest::from_bytes(&request)
                    .map(|request| Self::Decoded(Write::Delete(request))),
                TXN => TxnRequest::from_bytes(&request)
                    .map(|request| Self::Decoded(Write::Txn(request))),
                FORK => v1::CreateForks::from_bytes(&request)
                    .map(|request| Self::Forks(Box::new(request))),
                CLAIM => v1::ClaimRequest::from_bytes(&request)
                    .map(|request| Self::Decoded(Write::Claim(Box::new(request)))),
                DELETE_COLLECTION => DeleteCollectionRequest::from_bytes(&request)
                    .map(|request| Self::Decoded(Write::DeleteCollection(request))),
                other => {
                    return Err(Error::BadMessage(format!(
                        "{other:?} is not a write that can be forwarded"
                    )));
                }
            };
        Ok(decoded.map_err(decode_refusal)?)
    }

    /// Decodes the write for admission, which consumes it. The rare write that is admitted twice is
    /// decoded twice, which avoids a copy in the common case.
    pub(super) fn to_write(&self) -> Result<Write, Refusal> {
        let (method, request) = match self {
            Self::Decoded(write) => return Ok(write.clone()),
            Self::Forks(request) => return Ok(forks::to_txn(request)),
            Self::Encoded(method, request) => (*method, request.clone()),
        };
        let WriteRequest { object, request_id, dry_run, field_manager } = request;
        let object = object.map(v1::Object::decode).transpose().map_err(decode_refusal)?;
        if method == CREATE {
            return Ok(Write::Create(CreateRequest { object, request_id, dry_run, field_manager }));
        }
        let request = UpdateRequest { object, request_id, dry_run, field_manager };
        Ok(if method == UPDATE { Write::Update(request) } else { Write::UpdateStatus(request) })
    }
}

/// Reports a decoding failure as the caller's error, because a forwarding server does not inspect
/// the object.
fn decode_refusal(error: DecodeError) -> Refusal {
    let hint = "use a client of the same version as the servers";
    Refusal::invalid("request", format!("cannot be read: {error}"), hint)
}

impl From<Write> for IncomingWrite {
    fn from(write: Write) -> Self {
        Self::Decoded(write)
    }
}

/// The response to a write.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// The response to any write that stores an object.
    Written(WriteResponse),
    /// The response to a delete.
    Deleted(DeleteResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
    /// The response to the deletion of a collection.
    CollectionDeleted(DeleteCollectionResponse),
    /// The response to a claim from a pool.
    Claimed(v1::ClaimResponse),
}

/// A reply with the warnings from admission policies.
#[derive(Debug, Clone, PartialEq)]
pub struct ReplyWithWarnings {
    /// The response to the write.
    pub reply: Reply,
    /// The warnings, one line each.
    pub warnings: Vec<String>,
}

impl From<Reply> for ReplyWithWarnings {
    fn from(reply: Reply) -> Self {
        Self { reply, warnings: Vec::new() }
    }
}

impl Reply {
    pub(super) fn written(record: &Record, revision: Revision, include_object: bool) -> Self {
        Self::Written(WriteResponse {
            object: returned_object(record, include_object),
            revision: revision.0,
        })
    }

    pub(super) fn deleted(
        record: &Record,
        revision: Revision,
        gone: bool,
        include_object: bool,
    ) -> Self {
        Self::Deleted(DeleteResponse {
            object: returned_object(record, include_object),
            revision: revision.0,
            gone,
        })
    }

    pub(super) fn txn(
        sealer: &Sealer,
        succeeded: bool,
        revision: Revision,
        parts: Vec<TxnOpResult>,
    ) -> Result<Self, Error> {
        let revision = revision.0;
        let results = parts
            .into_iter()
            .map(|part| Ok(TxnResult { result: Some(txn_result(sealer, part, revision)?) }));
        Ok(Self::Txn(TxnResponse {
            succeeded,
            revision,
            results: results.collect::<Result<_, Error>>()?,
        }))
    }

    pub(super) fn encode(&self) -> Bytes {
        Bytes::from(match self {
            Self::Written(response) => response.to_vec(),
            Self::Deleted(response) => response.to_vec(),
            Self::Txn(response) => response.to_vec(),
            Self::CollectionDeleted(response) => response.to_vec(),
            Self::Claimed(response) => response.to_vec(),
        })
    }

    /// Decodes the response to a write of this method.
    pub(super) fn decode(method: &str, encoded: Bytes) -> Result<Self, Error> {
        let decoded = match method {
            DELETE => DeleteResponse::from_bytes(&encoded).map(Self::Deleted),
            TXN | FORK => TxnResponse::from_bytes(&encoded).map(Self::Txn),
            DELETE_COLLECTION => {
                DeleteCollectionResponse::from_bytes(&encoded).map(Self::CollectionDeleted)
            }
            CLAIM => v1::ClaimResponse::from_bytes(&encoded).map(Self::Claimed),
            // All other methods store an object.
            _ => WriteResponse::from_bytes(&encoded).map(Self::Written),
        };
        decoded.map_err(|error| {
            Error::BadMessage(format!("the leader's response cannot be decoded: {error}"))
        })
    }
}

/// Returns the stored encoding of the object, which a forwarding server passes on without decoding.
/// A Secret is redacted, because a writer may not be allowed to read it.
fn returned_object(record: &Record, include_object: bool) -> Bytes {
    if include_object { redacted_bytes(record) } else { Bytes::new() }
}

fn txn_result(sealer: &Sealer, part: TxnOpResult, revision: u64) -> Result<TxnOutcome, Error> {
    Ok(match part {
        TxnOpResult::Written(record) => {
            TxnOutcome::Written(v1::WriteResponse { object: Some(redacted(&record)), revision })
        }
        TxnOpResult::Deleted { record, gone } => TxnOutcome::Deleted(v1::DeleteResponse {
            object: Some(redacted(&record)),
            revision,
            gone,
        }),
        // The caller may read the object: admission and apply have both checked that.
        TxnOpResult::Read(record) => {
            let object = record
                .map(|record| sealer.object_for_reader(&record))
                .transpose()
                .map_err(Refusal::from)?;
            TxnOutcome::Got(GetResponse { object, revision })
        }
    })
}

/// Whether the write is a deletion.
pub(super) fn is_deletion(streamed: &StreamedWrite) -> bool {
    matches!(streamed.operation, Some(streamed_write::Operation::Delete(_)))
}

/// Converts one write of a stream.
pub(super) fn from_streamed(write: StreamedWrite) -> Result<Write, Error> {
    use boss_proto::v1::streamed_write::Operation as Inner;
    Ok(match write.operation {
        Some(Inner::Create(request)) => Write::Create(request),
        Some(Inner::Update(request)) => Write::Update(request),
        Some(Inner::UpdateStatus(request)) => Write::UpdateStatus(request),
        Some(Inner::Patch(request)) => Write::Patch(request),
        Some(Inner::Apply(request)) => Write::Apply(request),
        Some(Inner::Delete(request)) => Write::Delete(request),
        Some(Inner::Txn(request)) => Write::Txn(request),
        None => {
            return Err(Refusal::invalid("operation", "is missing", "specify the operation").into());
        }
    })
}

/// Returns the key of the object that an admitted operation concerns.
pub fn key_of(operation: &Operation) -> Option<Key> {
    match operation.action.as_ref()? {
        Proposed::Create(create) => create.object.as_ref()?.key(),
        Proposed::Update(update) => update.object.as_ref()?.key(),
        Proposed::UpdateStatus(update) => update.object.as_ref()?.key(),
        Proposed::Delete(delete) => Key::try_from(delete.key.as_ref()?).ok(),
        Proposed::Bind(bind) => Key::try_from(bind.pod.as_ref()?).ok(),
        Proposed::Read(read) => Key::try_from(read.key.as_ref()?).ok(),
        Proposed::Claim(claim) => Key::try_from(claim.pool.as_ref()?).ok(),
        Proposed::Compact(_) => Some(Key::control_plane()),
        // A transaction may concern several objects.
        Proposed::Txn(_) => None,
    }
}

/// Returns the method and the encoded request.
fn encode_write(write: &Write) -> (&'static str, Bytes) {
    let (method, encoded) = match write {
        Write::Create(request) => (CREATE, request.to_vec()),
        Write::Update(request) => (UPDATE, request.to_vec()),
        Write::UpdateStatus(request) => (UPDATE_STATUS, request.to_vec()),
        Write::Patch(request) => (PATCH, request.to_vec()),
        Write::Apply(request) => (APPLY, request.to_vec()),
        Write::Delete(request) => (DELETE, request.to_vec()),
        Write::Txn(request) => (TXN, request.to_vec()),
        Write::Claim(request) => (CLAIM, request.to_vec()),
        Write::DeleteCollection(request) => (DELETE_COLLECTION, request.to_vec()),
    };
    (method, Bytes::from(encoded))
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_collection_delete_is_not_repeatable() {
        let delete = |limit, dry_run| {
            let request =
                DeleteCollectionRequest { limit, dry_run, ..DeleteCollectionRequest::default() };
            IncomingWrite::from(Write::DeleteCollection(request)).is_repeatable()
        };
        assert!(delete(0, false) && delete(3, true));
        assert!(!delete(3, false), "a retry would delete three more objects");
    }

    #[test]
    fn an_undecodable_object_is_the_callers_error_on_any_server() {
        let sent = IncomingWrite::create(WriteRequest {
            object: Some(Bytes::from_static(&[0xff])),
            ..WriteRequest::default()
        });
        let (method, request) = sent.encode();
        let forwarded = IncomingWrite::decode(method, request)
            .expect("the forwarding server does not decode the object");
        for read in [sent.to_write(), forwarded.to_write()] {
            assert!(matches!(read, Err(Refusal::Invalid(_))), "{read:?}");
        }
    }

    #[test]
    fn the_leader_decodes_what_the_caller_sent() {
        let object = Some(v1::ConfigMap::default().into());
        let request_id =
            Some(v1::RequestId { seen_revision: 7, nonce: Bytes::from_static(b"nonce") });
        let update =
            UpdateRequest { object, request_id, dry_run: true, field_manager: "ann".to_owned() };
        let UpdateRequest { object, request_id, dry_run, field_manager } = update.clone();
        let create = CreateRequest { object, request_id, dry_run, field_manager };
        let patch =
            PatchRequest { merge_patch: Bytes::from_static(b"{}"), ..PatchRequest::default() };
        let writes = [
            Write::Create(create),
            Write::Update(update.clone()),
            Write::UpdateStatus(update),
            Write::Patch(patch),
            Write::Apply(ApplyRequest { force: true, ..ApplyRequest::default() }),
            Write::Delete(DeleteRequest { absence_proven: true, ..DeleteRequest::default() }),
            Write::DeleteCollection(DeleteCollectionRequest {
                limit: 3,
                ..DeleteCollectionRequest::default()
            }),
            Write::Txn(TxnRequest { dry_run: true, ..TxnRequest::default() }),
        ];
        for write in writes {
            let (method, request) = encode_write(&write);
            assert_eq!(
                IncomingWrite::decode(method, request).and_then(|sent| Ok(sent.to_write()?)),
                Ok(write)
            );
        }
    }
}
