//! Queries the resources that namespaces have consumed.

use boss_proto::v1::{self, GetUsageRequest, UsageReport, accounting_client::AccountingClient};

use crate::{Client, Error};

impl Client {
    /// Returns the usage of one namespace, or of all, in a period.
    pub async fn usage_report(&self, request: GetUsageRequest) -> Result<UsageReport, Error> {
        self.unary(request, |channel, request| async move {
            AccountingClient::new(channel).get_usage(request).await
        })
        .await
    }

    /// Returns what one namespace, or all, store on the disks of one node or of all.
    pub async fn disk_usage(
        &self,
        request: v1::GetDiskUsageRequest,
    ) -> Result<v1::DiskUsageReport, Error> {
        self.unary(request, |channel, request| async move {
            AccountingClient::new(channel).get_disk_usage(request).await
        })
        .await
    }

    /// Returns the quotas that this node enforces for a namespace. For agents.
    #[doc(hidden)]
    pub async fn node_quota(&self, namespace: &str) -> Result<v1::NodeQuota, Error> {
        let namespace = namespace.to_owned();
        self.reserve_node_quota(v1::GetNodeQuotaRequest { namespace, ..Default::default() }).await
    }

    /// Like [`Self::node_quota`], and also returns the state of a pod's reservation. For agents.
    #[doc(hidden)]
    pub async fn reserve_node_quota(
        &self,
        request: v1::GetNodeQuotaRequest,
    ) -> Result<v1::NodeQuota, Error> {
        self.unary(request, |channel, request| async move {
            AccountingClient::new(channel).get_node_quota(request).await
        })
        .await
    }
}
