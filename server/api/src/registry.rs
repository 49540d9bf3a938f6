//! The `boss.v1.Registry` service, which reads and writes objects of every kind.

mod object_names;
pub(crate) mod reading;
mod stream_audit;

use std::{pin::Pin, sync::Arc};

use boss_base::clock::Clock;
use boss_proto::{
    WARNING_HEADER,
    encoded::{
        DeleteResponse, GetResponse, ListResponse, TOO_MANY_PARTS, WriteRequest, WriteResponse,
        registry_server::Registry,
    },
    limits::{REQUEST_BYTES_MAX, REQUEST_PARTS_MAX},
    v1::{
        ApplyRequest, DeleteCollectionRequest, DeleteCollectionResponse, DeleteRequest, GetRequest,
        ListRequest, PatchRequest, TxnRequest, TxnResponse, WatchRequest, WriteStreamRequest,
        WriteStreamResponse,
    },
};
use boss_server_access::{
    audit::{Audit, Subject},
    auth::Identity,
    error::{Error, read, status::to_status, write},
};
use boss_server_admission::Write;
use boss_server_registry::{
    reads::Reads,
    writes::{IncomingWrite, Reply, ReplyWithWarnings, Writes},
};
use futures_util::{FutureExt, Stream, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Response, Status, Streaming, metadata::BinaryMetadataValue};

use self::{reading::WatchStream, stream_audit::StreamAudit};

/// Serves the registry.
#[derive(Clone)]
pub struct RegistryService {
    writes: Writes,
    reads: Reads,
    /// Records writes that are rejected inside a stream. The middleware records the other requests.
    audit: Audit,
    clock: Arc<dyn Clock>,
    /// Cancelled at shutdown, which ends open watches so that their clients reconnect elsewhere.
    stopping: CancellationToken,
}

impl RegistryService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(
        writes: Writes,
        reads: Reads,
        audit: Audit,
        clock: Arc<dyn Clock>,
        stopping: CancellationToken,
    ) -> Self {
        Self { writes, reads, audit, clock, stopping }
    }

    /// Submits a write whose object only the leader decodes. It is decoded here only if the write
    /// is rejected, for the audit log.
    async fn store(
        &self,
        request: Request<WriteRequest>,
        into_write: fn(WriteRequest) -> IncomingWrite,
    ) -> Result<Response<WriteResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        let stored = self.write(identity, into_write(request.get_ref().clone())).await;
        if stored.is_err() {
            Subject::set(&request, |rejected_write| {
                object_names::encoded(rejected_write.object.as_deref())
            });
        }
        Ok(stored?)
    }

    async fn write(
        &self,
        identity: Arc<Identity>,
        write: IncomingWrite,
    ) -> Result<Response<WriteResponse>, Error> {
        let ReplyWithWarnings { reply, warnings } = self.writes.submit(&identity, write).await?;
        let response = match reply {
            Reply::Written(response) => response,
            // The write removed the last finalizer, which deleted the object.
            Reply::Deleted(response) => {
                WriteResponse { object: response.object, revision: response.revision }
            }
            Reply::Txn(_) | Reply::CollectionDeleted(_) | Reply::Claimed(_) => {
                return Err(unexpected_reply());
            }
        };
        Ok(with_warnings(response, &warnings))
    }
}

pub(crate) type WriteStream =
    Pin<Box<dyn Stream<Item = Result<WriteStreamResponse, Status>> + Send>>;

#[boss_service::grpc_service]
impl Registry for RegistryService {
    type WatchStream = WatchStream;
    type WriteStreamStream = WriteStream;

    async fn patch(
        &self,
        request: Request<PatchRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        Subject::set(&request, |write| object_names::key(write.key.as_ref()));
        let identity = Identity::from_request(&request)?;
        Ok(self.write(identity, Write::Patch(request.into_inner()).into()).await?)
    }

    async fn apply(
        &self,
        request: Request<ApplyRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        let written = self.write(identity, Write::Apply(request.get_ref().clone()).into()).await;
        if written.is_err() {
            Subject::set(&request, |rejected_write| {
                object_names::manifest(&rejected_write.manifest)
            });
        }
        Ok(written?)
    }

    async fn delete_collection(
        &self,
        request: Request<DeleteCollectionRequest>,
    ) -> Result<Response<DeleteCollectionResponse>, Status> {
        Subject::set(&request, |write| object_names::kind(&write.kind, &write.namespace));
        let identity = Identity::from_request(&request)?;
        let write = Write::DeleteCollection(request.into_inner());
        let ReplyWithWarnings { reply, warnings } =
            self.writes.submit(&identity, write.into()).await.map_err(Error::from)?;
        match reply {
            Reply::CollectionDeleted(response) => Ok(with_warnings(response, &warnings)),
            _ => Err(unexpected_reply().into()),
        }
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        Subject::set(&request, object_names::txn);
        let identity = Identity::from_request(&request)?;
        let write = Write::Txn(request.into_inner());
        let ReplyWithWarnings { reply, warnings } =
            self.writes.submit(&identity, write.into()).await.map_err(Error::from)?;
        match reply {
            Reply::Txn(response) => Ok(with_warnings(response, &warnings)),
            _ => Err(unexpected_reply().into()),
        }
    }

    async fn write_stream(
        &self,
        request: Request<Streaming<WriteStreamRequest>>,
    ) -> Result<Response<Self::WriteStreamStream>, Status> {
        let identity = Identity::from_request(&request)?;
        let stream_audit_log = StreamAudit::new(&self.audit, &self.clock, &identity);
        let request_audit = stream_audit_log.clone();
        let input = request.into_inner().map(move |message| {
            let message = message.map_err(|status| input_error(&status));
            message.inspect(|message| {
                request_audit
                    .iter()
                    .for_each(|stream_audit_log| stream_audit_log.track_writes(&message.writes))
            })
        });
        let responses = self.writes.stream(identity, input).await.map_err(Error::from)?;
        let responses = responses.inspect(move |response| {
            if let (Some(stream_audit_log), Ok(response)) = (&stream_audit_log, response) {
                stream_audit_log.record_results(&response.results);
            }
        });
        let responses =
            responses.map(|response| response.map_err(|error| to_status(&error.into())));
        let stopping = to_status(&read::Error::ShuttingDown.into());
        // A stream that has already ended gets no shutdown error.
        let shutdown =
            self.stopping.clone().cancelled_owned().map(move |()| Err(stopping)).into_stream();
        let ended = futures_util::stream::once(std::future::ready(None));
        let responses = responses.map(Some).chain(ended);
        let merged = futures_util::stream::select(responses, shutdown.map(Some));
        let mut failed = false;
        let until_end = merged
            .take_while(|item| std::future::ready(item.is_some()))
            .filter_map(std::future::ready);
        let until_error = until_end.take_while(move |item| {
            let keep_going = !failed;
            failed |= item.is_err();
            std::future::ready(keep_going)
        });
        Ok(Response::new(Box::pin(until_error)))
    }

    async fn create(
        &self,
        request: Request<WriteRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        self.store(request, IncomingWrite::create).await
    }

    async fn update(
        &self,
        request: Request<WriteRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        self.store(request, IncomingWrite::update).await
    }

    async fn update_status(
        &self,
        request: Request<WriteRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        self.store(request, IncomingWrite::update_status).await
    }

    async fn delete(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteResponse>, Status> {
        Subject::set(&request, |write| object_names::key(write.key.as_ref()));
        let identity = Identity::from_request(&request)?;
        let write = Write::Delete(request.into_inner());
        let ReplyWithWarnings { reply, warnings } =
            self.writes.submit(&identity, write.into()).await.map_err(Error::from)?;
        match reply {
            Reply::Deleted(response) => Ok(with_warnings(response, &warnings)),
            _ => Err(unexpected_reply().into()),
        }
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        let read = reading::get(&self.reads, &identity, request.get_ref()).await;
        // The audit log records a successful read only if it is configured to.
        if read.is_err() || self.audit.records_reads() {
            Subject::set(&request, |get| object_names::key(get.key.as_ref()));
        }
        Ok(Response::new(read?))
    }

    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        Subject::set(&request, |list| object_names::kind(&list.kind, &list.namespace));
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(reading::list(&self.reads, &identity, request.into_inner()).await?))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<WatchStream>, Status> {
        Subject::set(&request, |watch| object_names::kind(&watch.kind, &watch.namespace));
        let identity = Identity::from_request(&request)?;
        let stopping = self.stopping.clone();
        Ok(Response::new(
            reading::watch(&self.reads, identity, request.into_inner(), stopping).await?,
        ))
    }
}

fn input_error(status: &Status) -> write::Error {
    // tonic and our codec use this code for a message above their limits.
    if status.code() != Code::OutOfRange {
        return write::Error::BadMessage(format!(
            "the stream of writes was interrupted: {}",
            status.message()
        ));
    }
    let (unit, limit) = match status.message() {
        TOO_MANY_PARTS => ("elements in its lists", REQUEST_PARTS_MAX),
        _ => ("bytes", REQUEST_BYTES_MAX),
    };
    write::Error::TooLarge(format!(
        "a message of the stream has more than {limit} {unit}, which is the limit"
    ))
}

/// Builds a response with the policy warnings in its metadata.
pub(super) fn with_warnings<T>(message: T, warnings: &[String]) -> Response<T> {
    let mut response = Response::new(message);
    for warning in warnings {
        response
            .metadata_mut()
            .append_bin(WARNING_HEADER, BinaryMetadataValue::from_bytes(warning.as_bytes()));
    }
    response
}

pub(super) fn unexpected_reply() -> Error {
    write::Error::BadMessage("the reply does not match the request".to_owned()).into()
}

#[cfg(test)]
mod tests {
    use boss_proto::{
        encoded,
        v1::{StreamedWrite, TxnOperation, streamed_write::Operation},
    };
    use boss_server_access::error::write;
    use prost::Message;

    use super::*;

    /// Returns the error for a stream that contains this message.
    async fn stream_error(message: &[u8]) -> String {
        // The gRPC frame header: not compressed, and the length.
        let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        let codec = encoded::codec::<WriteStreamRequest>();
        let mut input = Streaming::new_request(
            codec,
            axum::body::Body::from(framed),
            None,
            Some(REQUEST_BYTES_MAX),
        );
        let problem = input_error(&input.message().await.unwrap_err());
        assert!(matches!(problem, write::Error::TooLarge(_)), "{problem:?}");
        problem.to_string()
    }

    #[tokio::test]
    async fn an_oversized_stream_message_gets_an_error_with_the_limit() {
        // The write itself counts as one more element.
        let success = vec![TxnOperation::default(); REQUEST_PARTS_MAX];
        let operation = Some(Operation::Txn(TxnRequest { success, ..TxnRequest::default() }));
        let many = WriteStreamRequest {
            writes: vec![StreamedWrite { operation, ..StreamedWrite::default() }],
        };
        let problem = stream_error(&many.encode_to_vec()).await;
        assert!(problem.contains(&format!("{REQUEST_PARTS_MAX} elements")), "{problem}");
        let problem = stream_error(&vec![0; REQUEST_BYTES_MAX + 1]).await;
        assert!(problem.contains(&format!("{REQUEST_BYTES_MAX} bytes")), "{problem}");
    }
}
