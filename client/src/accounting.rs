//! Queries the resources that namespaces have consumed.

use boss_proto::v1::{GetUsageRequest, UsageReport, accounting_client::AccountingClient};

use crate::{Client, Error};

impl Client {
    /// Returns the usage of one namespace, or of all, in a period.
    pub async fn usage_report(&self, request: GetUsageRequest) -> Result<UsageReport, Error> {
        self.unary(request, |channel, request| async move {
            AccountingClient::new(channel).get_usage(request).await
        })
        .await
    }
}
