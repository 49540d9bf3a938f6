//! The standard gRPC health service. A server is healthy if it can serve a linearizable read.

use std::{pin::Pin, time::Duration};

use boss_server_access::error::Error;
use boss_server_membership::pki::self_revocation::RevocationStatus;
use boss_server_registry::reads::{Consistency, Reads};
use futures_util::{Stream, StreamExt, stream};
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
    health_server::Health,
};

/// The timeout of a check, short enough to respond before the client's own timeout.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a health watch repeats the check.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Serves the health of this server.
#[derive(Clone)]
pub(crate) struct HealthService {
    reads: Reads,
    revocation_status: RevocationStatus,
}

impl HealthService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(reads: Reads, revocation_status: RevocationStatus) -> Self {
        Self { reads, revocation_status }
    }

    async fn status(&self) -> HealthCheckResponse {
        let read = tokio::time::timeout(CHECK_TIMEOUT, self.reads.at(Consistency::Linearizable));
        let is_serving = self.revocation_status.check().is_ok() && matches!(read.await, Ok(Ok(_)));
        let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        HealthCheckResponse { status: status.into() }
    }
}

/// Accepts the empty name, which means the server, and its services, which share its health.
fn check_name(name: &str) -> Result<(), Error> {
    if name.is_empty() || name.starts_with("boss.v1.") {
        return Ok(());
    }
    Err(Error::NotFound(format!("service {name:?} not found")))
}

#[boss_service::grpc_service]
impl Health for HealthService {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        check_name(&request.get_ref().service)?;
        Ok(Response::new(self.status().await))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        if check_name(&request.get_ref().service).is_err() {
            // The protocol requires the stream to stay open, because the service may appear later.
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
            let responses = stream::once(std::future::ready(Ok(unknown))).chain(stream::pending());
            return Ok(Response::new(Box::pin(responses)));
        }
        let changes = stream::unfold((self.clone(), None), |(service, last)| async move {
            if last.is_some() {
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
            let mut status = service.status().await;
            while last == Some(status.status) {
                tokio::time::sleep(WATCH_INTERVAL).await;
                status = service.status().await;
            }
            let code = status.status;
            Some((Ok(status), (service, Some(code))))
        });
        Ok(Response::new(Box::pin(changes)))
    }
}
