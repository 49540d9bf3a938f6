//! Fetches the resource usage of a node's pods for the servers' own controllers.

use std::sync::Arc;

use boss_proto::{
    ids::NodeName,
    streams,
    v1::{PodUsage, UsageRequest},
};
use futures_util::{StreamExt, stream};

use super::{Sessions, streams::StreamHolder};

/// CPU usage is averaged since the previous request, if that was at most this long ago.
const WINDOW_SECONDS_MAX: u32 = 60;

impl Sessions {
    /// Returns the usage of the node's pods, or `None` if the node cannot be reached.
    pub(crate) async fn usage(self: &Arc<Self>, node: &NodeName) -> Option<Vec<PodUsage>> {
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
