//! The `boss.v1.Audit` service, which streams this server's audit log. The caller is authorized
//! again for each batch, so a reader who loses the permission receives nothing more. A follow
//! stream ends if the server loses contact with the cluster and could miss such a change.

use std::time::Duration;

use boss_proto::{
    ids::ServerId,
    v1::{ReadAuditRequest, ReadAuditResponse, audit_server},
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::{
    audit::{Audit, Query, READERS_MAX, Records},
    auth::Identity,
    error::{Error, read},
};
use boss_server_admission::authorize;
use boss_server_registry::reads::{Consistency, Reads};
use futures_util::{
    FutureExt, StreamExt,
    future::{self, BoxFuture},
    stream::{self, BoxStream},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::permissions::AUDIT_PATH;

/// The maximum number of lines in a response, which keeps it far below the message size limit.
const LINES_PER_RESPONSE: usize = 256;
/// How long to wait for the leader to confirm that this server is up to date. Clients wait three
/// seconds for the first response.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves the audit log of one server.
#[derive(Clone)]
pub(crate) struct AuditService {
    id: ServerId,
    reads: Reads,
    audit: Audit,
    /// Cancelled at shutdown, so that follow streams move to another server.
    stopping: CancellationToken,
}

impl AuditService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(
        id: ServerId,
        reads: Reads,
        audit: Audit,
        stopping: CancellationToken,
    ) -> Self {
        Self { id, reads, audit, stopping }
    }

    fn check(&self, identity: &Identity) -> Result<(), Error> {
        Ok(authorize(&self.reads.view(), identity, &Attributes::path("get", AUDIT_PATH))?)
    }

    fn open(&self, request: ReadAuditRequest) -> Result<Records, Error> {
        if !self.audit.is_enabled() {
            let problem = format!(
                "server {} has no audit log: its configuration sets audit.level = \"none\"",
                self.id
            );
            return Err(Error::Precondition(problem));
        }
        let ReadAuditRequest { after, last, follow, filter } = request;
        let last = usize::try_from(last).unwrap_or(usize::MAX);
        let query = Query { after, last, follow, filter: filter.unwrap_or_default() };
        let too_many_readers = || {
            Error::Exhausted(format!(
                "{READERS_MAX} callers are already reading this server's audit log"
            ))
        };
        self.audit.records(query).ok_or_else(too_many_readers)
    }

    /// Resolves when a follow stream must end because this server could miss a change of
    /// permissions. A plain read continues, because the audit log helps to diagnose a missing
    /// leader.
    fn contact_lost(&self, follow: bool) -> BoxFuture<'static, Error> {
        if !follow {
            return future::pending().boxed();
        }
        let reads = self.reads.clone();
        async move { Error::from(reads.lost_contact().await) }.boxed()
    }

    /// Returns the next batch of records as response messages.
    async fn next(
        &self,
        identity: &Identity,
        records: &mut Records,
        cut_off: &mut BoxFuture<'static, Error>,
    ) -> Result<Option<Vec<ReadAuditResponse>>, Error> {
        let lines = tokio::select! {
            () = self.stopping.cancelled() => return Err(read::Error::ShuttingDown.into()),
            error = cut_off => return Err(error),
            lines = records.next() => lines,
        };
        let read_error = |error: std::io::Error| {
            let problem = format!("failed to read the audit log of server {}: {error}", self.id);
            // A retry will not fix a corrupt file.
            match error.kind() {
                std::io::ErrorKind::InvalidData => Error::Precondition(problem),
                _ => Error::Unavailable(problem),
            }
        };
        let Some(lines) = lines.map_err(read_error)? else { return Ok(None) };
        self.check(identity)?;
        let chain = self.audit.state().unwrap_or_default().chain;
        let message = |lines: &[String]| ReadAuditResponse {
            server_id: self.id.0,
            chain: chain.clone(),
            lines: lines.to_vec(),
        };
        Ok(Some(lines.chunks(LINES_PER_RESPONSE).map(message).collect()))
    }
}

#[boss_service::grpc_service]
impl audit_server::Audit for AuditService {
    type ReadStream = BoxStream<'static, Result<ReadAuditResponse, Status>>;

    async fn read(
        &self,
        request: Request<ReadAuditRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let identity = Identity::from_request(&request).map_err(Error::from)?;
        // Catch up if possible, so that a lagging server does not honor a removed permission.
        // Continue without a leader, because the audit log helps to diagnose that.
        let _ =
            tokio::time::timeout(CONFIRM_TIMEOUT, self.reads.at(Consistency::Linearizable)).await;
        self.check(&identity)?;
        let read_request = request.into_inner();
        let cut_off = self.contact_lost(read_request.follow);
        let records = self.open(read_request)?;
        // The first message identifies the server and its chain, even if there are no records.
        let chain = self.audit.state().unwrap_or_default().chain;
        let header = ReadAuditResponse { server_id: self.id.0, chain, lines: Vec::new() };
        let state = (self.clone(), identity, records, cut_off);
        let batches =
            stream::try_unfold(state, |(service, identity, mut records, mut cut_off)| async move {
                let batch = service
                    .next(&identity, &mut records, &mut cut_off)
                    .await
                    .map_err(Status::from)?;
                Ok::<_, Status>(batch.map(|batch| (batch, (service, identity, records, cut_off))))
            });
        let messages = batches.flat_map(|batch| match batch {
            Ok(messages) => stream::iter(messages.into_iter().map(Ok).collect::<Vec<_>>()),
            Err(status) => stream::iter(vec![Err(status)]),
        });
        Ok(Response::new(stream::iter([Ok(header)]).chain(messages).boxed()))
    }
}
