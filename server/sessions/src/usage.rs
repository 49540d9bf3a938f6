//! Fetches the resource usage of a node's pods for the servers' own controllers.

use std::{sync::Arc, time::Duration};

use boss_client::tunnel::quota::StreamHolder;
use boss_proto::{
    accounting::CollectUsage,
    disk::DiskUsage,
    ids::NodeName,
    streams::{self, Purpose},
    v1::{CollectUsageRequest, DiskUsageReport, PodUsage, UsageBatch, UsageRequest},
};
use boss_server_access::error::Error;
use futures_util::{StreamExt, stream};
use tonic::Status;

use super::Sessions;

/// CPU usage is averaged since the previous request, if that was at most this long ago.
const WINDOW_SECONDS_MAX: u32 = 60;
/// A node that takes longer to send a batch sends it again in the next round.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A node that takes longer to measure its disk counts as unavailable.
const DISK_USAGE_TIMEOUT: Duration = Duration::from_secs(25);

impl Sessions {
    /// Returns what the node stores, or `None` if it cannot be reached or its agent is too old.
    pub async fn disk_usage(
        self: &Arc<Self>,
        node: &NodeName,
        caller_uid: String,
    ) -> Option<DiskUsageReport> {
        let holder = StreamHolder { caller_uid, ..StreamHolder::default() };
        let call = Box::pin(async {
            let opened = self.stream::<DiskUsage>(node, holder, &(), stream::empty().boxed());
            let mut parts = opened.await.ok()?;
            let mut report = DiskUsageReport::default();
            while let Some(part) = parts.next().await {
                let part = part.ok()?;
                report.items.extend(part.items);
                report.nodes.extend(part.nodes);
            }
            Some(report)
        });
        tokio::time::timeout(DISK_USAGE_TIMEOUT, call).await.ok().flatten()
    }

    /// Returns the node's next batch for accounting. It is empty if the agent is too old to have one.
    pub async fn collect_usage(
        self: &Arc<Self>,
        node: &str,
        recorded_batch_id: u64,
    ) -> Result<UsageBatch, Status> {
        let node = NodeName::from(node);
        let holder = StreamHolder::default();
        let call = Box::pin(async {
            let Some(admitted) = self.request_stream(&node, &holder, CollectUsage::NAME).await?
            else {
                return Ok(UsageBatch::default());
            };
            let request = CollectUsageRequest { recorded_batch_id };
            let input = stream::empty().boxed();
            let mut batches = admitted.start::<CollectUsage>(self.tasks(), &request, input);
            batches.next().await.transpose().map(Option::unwrap_or_default)
        });
        let timed_out = |_| Error::Unavailable("the node did not respond in time".to_owned());
        tokio::time::timeout(COLLECT_TIMEOUT, call).await.map_err(timed_out)?
    }

    /// Returns the usage of the node's pods, or `None` if the node cannot be reached.
    pub async fn usage(self: &Arc<Self>, node: &NodeName) -> Option<Vec<PodUsage>> {
        let request = UsageRequest {
            node_name: node.to_string(),
            window_seconds_max: WINDOW_SECONDS_MAX,
            ..UsageRequest::default()
        };
        let input = stream::empty().boxed();
        let opened = self.stream::<streams::Usage>(node, StreamHolder::default(), &request, input);
        Some(opened.await.ok()?.next().await?.ok()?.pods)
    }
}
