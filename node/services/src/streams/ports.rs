//! Connects to a port of a pod, from inside the pod's network. The server has authorized it.

use std::{net::SocketAddr, time::Duration};

use boss_client::tunnel::{Incoming, Refusal, Target};
use boss_node_runtime::guest::{Connection, DialError};

use super::{StreamContext, executions_latest_first, router::unknown_path};
use crate::{activity::BusyGuard, sandbox_index::SandboxIndex};

/// The timeout for a process on the same machine to accept a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves `/pods/UID/PORT`.
pub(super) async fn serve(request: Incoming, context: &StreamContext) {
    let connected = match request.target() {
        Some(target) => connect_to_pod(context, target).await,
        None => Err(unknown_path()),
    };
    match connected {
        Ok((socket, _busy)) => {
            // An error means that the server has already closed the stream.
            if let Ok(stream) = request.accept() {
                let _ = stream.bridge(socket).await;
            }
        }
        Err(refusal) => request.refuse(&refusal),
    }
}

/// Connects to the target. If the target has no address and nothing listens on loopback, tries the
/// pod's IP addresses, because the application may have bound to the pod's host name.
async fn connect_to_pod(
    context: &StreamContext,
    target: Target,
) -> Result<(Connection, BusyGuard), Refusal> {
    let connected = connect(&context.index, target.clone()).await;
    if target.address.is_none() && matches!(connected, Err(Refusal::PortClosed)) {
        let pod = target.pod_uid.as_str().into();
        let addresses = context.network.as_ref().map(|network| match network.addresses(&pod) {
            Some(addresses) => vec![addresses.v4.into(), addresses.v6.into()],
            None => Vec::from_iter(network.node_address()),
        });
        for address in addresses.unwrap_or_default() {
            let target = Target { address: Some(address), ..target.clone() };
            if let Ok(connected) = connect(&context.index, target).await {
                return Ok(connected);
            }
        }
    }
    connected
}

/// Connects through any running container of the pod; they share one network. An idle pod is woken
/// first.
async fn connect(index: &SandboxIndex, target: Target) -> Result<(Connection, BusyGuard), Refusal> {
    let Target { pod_uid, address, port } = target;
    let woken = index.wake(&pod_uid.as_str().into()).await;
    let busy = woken.map_err(|error| Refusal::Failed(error.to_string()))?;
    // A pod with public ports must not publish the target of a reverse forward.
    if address.is_none_or(|address| address.is_loopback())
        && index.reverse_ports.is_listening(&pod_uid.as_str().into(), port).await
    {
        return Err(Refusal::PortClosed);
    }
    for sandbox in executions_latest_first(index, pod_uid).unwrap_or_default() {
        let guest = sandbox.guest();
        let dialled = match address {
            Some(address) => {
                let dial = guest.dial(SocketAddr::new(address, port));
                tokio::time::timeout(DIAL_TIMEOUT, dial).await.unwrap_or(Err(DialError::TimedOut))
            }
            None => guest.dial_port(port).await,
        };
        match dialled {
            Ok(socket) => return Ok((socket, busy)),
            Err(DialError::NotRunning) => {}
            Err(DialError::PortClosed) => return Err(Refusal::PortClosed),
            Err(DialError::TimedOut) => return Err(Refusal::TimedOut),
            Err(DialError::Failed(error)) => return Err(Refusal::Failed(error.to_string())),
        }
    }
    Err(Refusal::NotRunning)
}
