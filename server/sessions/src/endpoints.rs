//! Connects to the endpoints of the HTTP proxy and of webhooks, through the tunnels.

use std::{collections::BTreeSet, sync::Arc};

use boss_client::tunnel::{self, Refusal};
use boss_proto::{ids::NodeName, key::Key, kind::Kind};
use boss_proxy::{Endpoint, Failure, Socket};
use boss_raft_state::View;
use boss_server_registry::nodes::Nodes;
use futures_util::future::BoxFuture;

use crate::{
    Sessions,
    tunnels::{Dial, DialError},
};

impl Nodes for Sessions {
    fn silent_nodes(&self, view: &View) -> Arc<BTreeSet<String>> {
        Self::silent_nodes(self, view)
    }

    fn connect(self: Arc<Self>, pod: &Endpoint) -> BoxFuture<'_, Result<Box<dyn Socket>, Failure>> {
        Box::pin(async move {
            await_network_policies(&self, pod).await?;
            let dial = dial_request(pod);
            match self.dial(&dial).await {
                Ok(connection) => Ok(Box::new(connection) as Box<dyn Socket>),
                Err(error) => {
                    tracing::debug!(node = %dial.node, target = %dial.target, %error, "failed to connect to a backend");
                    Err(to_failure(&error))
                }
            }
        })
    }
}

/// Waits until the pod's network policies are enforced, as for an exec request, because an HTTP
/// request can make the pod run code.
pub async fn await_network_policies(
    sessions: &Arc<Sessions>,
    endpoint: &Endpoint,
) -> Result<(), Failure> {
    let pod = Key::new(Kind::Pod, &*endpoint.namespace, &*endpoint.pod_name);
    sessions
        .await_network_policies(&pod, &endpoint.caller)
        .await
        .map_err(|error| to_failure(&error))
}

/// Converts an endpoint to a request for a connection through its node's tunnel.
pub fn dial_request(endpoint: &Endpoint) -> Dial {
    let Endpoint { caller, namespace, node, pod_uid, address, port, .. } = endpoint.clone();
    let target = tunnel::Target { pod_uid, address, port };
    Dial { caller, namespace, node: NodeName::new(node), target }
}

/// Converts the error of a connection to the proxy's response.
pub fn to_failure(error: &DialError) -> Failure {
    match error {
        DialError::Limit(_) | DialError::Refused(Refusal::TooMany | Refusal::Busy(_)) => {
            Failure::Overloaded
        }
        DialError::Refused(Refusal::PortClosed) => Failure::PortClosed,
        DialError::Refused(Refusal::TimedOut) => Failure::TimedOut,
        DialError::Unsupported(_)
        | DialError::Unreachable(_)
        | DialError::Refused(Refusal::NotRunning | Refusal::Failed(_)) => Failure::Unreachable,
    }
}
