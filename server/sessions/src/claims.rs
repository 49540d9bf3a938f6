//! Delays access to a claimed pod until its node enforces the network policies for the labels
//! of the claim. Checks no permissions.

use std::sync::Arc;

use boss_client::tunnel::{Refusal, UNKNOWN_PATH};
use boss_proto::key::Key;
use boss_server_objects::network_policy::claims::needs_confirmation;
use bytes::Bytes;

use super::{
    Sessions,
    tunnels::{DialError, OpenPath},
};

impl Sessions {
    /// Waits until the pod may be used. Only a pod from a pool that a policy selects has to wait.
    ///
    /// The request to the node counts against the connections of `caller`.
    pub async fn await_network_policies(
        self: &Arc<Self>,
        pod: &Key,
        caller: &str,
    ) -> Result<(), DialError> {
        let Some(request) = self.confirmation_request(pod, caller) else { return Ok(()) };
        match self.open_path(&request).await {
            // Agents of earlier releases cannot confirm, and their pods stay usable.
            Ok(_) | Err(DialError::Unsupported(_)) => Ok(()),
            Err(DialError::Refused(Refusal::Failed(problem))) if problem == UNKNOWN_PATH => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn confirmation_request(&self, pod: &Key, caller: &str) -> Option<OpenPath> {
        let view = self.deps.handle.view();
        let record = view.get(pod).filter(|record| needs_confirmation(&view, record))?;
        let pod_uid = record.metadata().uid.clone();
        Some(OpenPath {
            caller: caller.to_owned(),
            namespace: pod.namespace.clone(),
            node: record.bound_to()?,
            path: format!("/claims/{pod_uid}"),
            pod_uid,
            head: Bytes::new(),
        })
    }
}
