//! The service that reports the usage of namespaces.

use std::sync::Arc;

use boss_base::clock::Clock;
use boss_proto::{
    labels,
    v1::{GetUsageRequest, UsageReport, accounting_server::Accounting},
};
use tonic::{Request, Response, Status};

use super::permissions::authorize;
use crate::{
    accounting::report::report,
    admission::Refusal,
    auth::Identity,
    error::Error,
    reads::{Consistency, Reads},
    scan::hand_off_if,
};

/// Serves usage reports.
#[derive(Clone)]
pub struct AccountingService {
    reads: Reads,
    clock: Arc<dyn Clock>,
}

impl AccountingService {
    /// Creates the service.
    #[must_use]
    pub fn new(reads: Reads, clock: Arc<dyn Clock>) -> Self {
        Self { reads, clock }
    }

    async fn read(
        &self,
        identity: &Identity,
        request: &GetUsageRequest,
    ) -> Result<UsageReport, Error> {
        let namespace = request.namespace.as_str();
        let view = self.reads.at(Consistency::Linearizable).await?;
        authorize(&view, identity, "list", "pods", namespace, "")?;
        if !namespace.is_empty() && labels::check_name(namespace).is_err() {
            let hint = "see `bossctl get namespaces`";
            return Err(Refusal::invalid("namespace", "is not a valid name", hint).into());
        }
        let mut usage = hand_off_if(true, || report(&view, request, self.clock.unix_seconds()))?;
        // A deleted namespace with the same name may have belonged to another tenant.
        if authorize(&view, identity, "list", "pods", "", "").is_err() {
            usage.items.retain(|item| !item.deleted);
        }
        Ok(usage)
    }
}

#[tonic::async_trait]
impl Accounting for AccountingService {
    async fn get_usage(
        &self,
        request: Request<GetUsageRequest>,
    ) -> Result<Response<UsageReport>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.read(&identity, &request.into_inner()).await?))
    }
}
