//! Calls to a pod's node that have one request and a short response.

use std::{sync::Arc, time::Duration};

use boss_client::tunnel::quota::StreamHolder;
use boss_proto::{ids::NodeName, streams::Purpose, v1::Pod};
use boss_server_access::error::Error;
use futures_util::{StreamExt, TryStreamExt, stream};
use tonic::Status;

use super::Sessions;

const TIMEOUT: Duration = Duration::from_secs(20);
/// Bounds the memory that a faulty node can take.
const MESSAGES_MAX: usize = 128;

impl Sessions {
    /// Returns the messages with which the pod's node responds; none if the pod is not bound.
    pub async fn call_node_of<P: Purpose>(
        self: &Arc<Self>,
        pod: &Pod,
        caller_uid: &str,
        request: &P::Request,
    ) -> Result<Vec<P::FromNode>, Status> {
        let spec = pod.spec.as_ref().filter(|spec| !spec.node_name.is_empty());
        let (Some(spec), Some(metadata)) = (spec, &pod.metadata) else { return Ok(Vec::new()) };
        let node = NodeName::new(&*spec.node_name);
        let holder = StreamHolder {
            caller_uid: caller_uid.to_owned(),
            namespace: metadata.namespace.clone(),
            pod_uid: metadata.uid.clone(),
        };
        let call = async {
            let Some(admitted) = self.request_stream(&node, &holder, P::NAME).await? else {
                let problem =
                    format!("the agent of node {node} is too old for this call: upgrade it");
                return Err(Status::from(Error::Precondition(problem)));
            };
            let mut responses = admitted.start::<P>(self.tasks(), request, stream::empty().boxed());
            let mut messages = Vec::new();
            while messages.len() < MESSAGES_MAX
                && let Some(message) = responses.try_next().await?
            {
                messages.push(message);
            }
            Ok::<_, Status>(messages)
        };
        let result = tokio::time::timeout(TIMEOUT, Box::pin(call)).await;
        result.map_err(|_| Error::Unavailable(format!("node {node} did not respond in time")))?
    }
}
