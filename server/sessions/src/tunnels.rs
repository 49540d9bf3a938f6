//! Tunnels: all calls from this server to one node share a connection, which is opened on first use
//! and closed when idle. Performs no authorization.

mod budget;

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use boss_base::tasks::OnExit;
use boss_client::tunnel::{Broken, Dialer, Refusal, Socket as PodConnection, Stream, Target};
use boss_proto::{ids::NodeName, limits::EXEC_MESSAGE_BYTES_MAX};
use boss_proxy::Socket;
use boss_server_access::error::Error;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::BoxFuture, stream::BoxStream};
use tokio::{io::DuplexStream, sync::watch};
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::{Code, Status};

use self::budget::{Budget, LimitReached};
use super::{Sessions, streams::Streams};

/// A tunnel is closed when it has no connections and none has been opened for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which a tunnel that is not kept open checks whether its calls have ended.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a connection, including opening the tunnel. Agents give a pod 5 s on each of two
/// addresses.
const DIAL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long to wait for a node to dial this server directly, before connections use the relay
/// through the server that holds its session.
const DIRECT_WAIT_MAX: Duration = Duration::from_millis(200);

/// The channel on which a tunnel's task publishes its dialer or its error.
type DialerSender = watch::Sender<Option<Result<Dialer, Status>>>;
/// A future that drives a tunnel's traffic until it ends.
type Traffic = BoxFuture<'static, Result<(), Broken>>;

/// A request for a connection to a pod.
#[derive(PartialEq, Eq)]
pub struct Dial {
    /// The caller whose budget the connection counts against.
    pub caller: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's node.
    pub node: NodeName,
    /// The pod and its port.
    pub target: Target,
}

/// A request for a stream of any kind through a node's tunnel.
pub(crate) struct OpenPath {
    /// The caller whose budget the stream counts against.
    pub(crate) caller: String,
    /// The namespace whose budget the stream also counts against.
    pub(crate) namespace: String,
    /// The pod, or other subject, whose budget the stream also counts against.
    pub(crate) pod_uid: String,
    pub(crate) node: NodeName,
    /// The path, whose first segment selects the agent's handler.
    pub(crate) path: String,
    /// The first data, sent with the request to save a round trip. It is sent again if the tunnel
    /// breaks before the agent responds.
    pub(crate) head: Bytes,
}

/// What a call needs from the tunnel.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallKind {
    /// Further calls are likely, so the tunnel stays open.
    Pod,
    /// Such calls go to all nodes, and must not leave thousands of tunnels open.
    Node,
    /// Like `Node`, and too small to be worth the TLS handshake of a direct tunnel.
    Poll,
}

/// The reason why a connection could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// A connection budget is exhausted.
    #[error(transparent)]
    Limit(#[from] LimitReached),
    /// The agent is of 0.3.0, and cannot dial a connection for the tunnel.
    #[error("{}", .0.message())]
    Unsupported(Status),
    /// The node has no session, or its tunnel failed.
    #[error("{}", .0.message())]
    Unreachable(Status),
    /// The agent refused the connection.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// The tunnels of this server.
#[derive(Default)]
pub(super) struct Tunnels {
    by_node: Mutex<HashMap<NodeName, Arc<Tunnel>>>,
    budget: Budget,
}

/// One tunnel. It is held by the table, by its task, and by each connection.
pub(super) struct Tunnel {
    /// `None` while the tunnel is being opened.
    dialer: watch::Receiver<Option<Result<Dialer, Status>>>,
    was_used: AtomicBool,
    /// Whether any call has asked for a direct tunnel.
    needs_direct: watch::Sender<bool>,
    /// The stream table that accepts the agent's direct connection when another server holds the
    /// agent's session.
    direct: Arc<Streams>,
}

impl Sessions {
    /// Connects to a port of a pod. The caller has been authorized.
    pub async fn dial(self: &Arc<Self>, dial: &Dial) -> Result<PodConnection, DialError> {
        self.dial_path(dial, dial.target.to_string()).await
    }

    /// Like [`Self::dial`], for a UDP port.
    pub(crate) async fn dial_udp(
        self: &Arc<Self>,
        dial: &Dial,
    ) -> Result<PodConnection, DialError> {
        self.dial_path(dial, format!("/udp/{}/{}", dial.target.pod_uid, dial.target.port)).await
    }

    async fn dial_path(
        self: &Arc<Self>,
        dial: &Dial,
        path: String,
    ) -> Result<PodConnection, DialError> {
        let open = OpenPath {
            caller: dial.caller.clone(),
            namespace: dial.namespace.clone(),
            pod_uid: dial.target.pod_uid.clone(),
            node: dial.node.clone(),
            path,
            head: Bytes::new(),
        };
        self.open_path(&open).await
    }

    /// Opens a stream in the node's tunnel. The caller has been authorized.
    pub(crate) async fn open_path(
        self: &Arc<Self>,
        open: &OpenPath,
    ) -> Result<PodConnection, DialError> {
        let permit = self.tunnels.budget.acquire(open)?;
        let (stream, tunnel) =
            self.open_in_tunnel(&open.node, &open.path, open.head.clone(), CallKind::Pod).await?;
        Ok(PodConnection::start(self.tasks(), stream, (permit, tunnel)))
    }

    /// Starts any call to a node.
    pub(super) fn open_in_tunnel<'a>(
        self: &'a Arc<Self>,
        node: &'a NodeName,
        path: &'a str,
        head: Bytes,
        kind: CallKind,
    ) -> BoxFuture<'a, Result<(Stream, Arc<Tunnel>), DialError>> {
        Box::pin(async move {
            // Retry once: the tunnel may just have ended, and the pod has not been sent anything yet.
            let mut may_retry = true;
            let attempts = async {
                loop {
                    let tunnel = self.tunnel_to(node);
                    tunnel.was_used.fetch_or(kind == CallKind::Pod, Ordering::Relaxed);
                    if kind != CallKind::Poll {
                        tunnel.needs_direct.send_replace(true);
                    }
                    match tunnel.dialer().await?.open(path, head.clone()).await {
                        Ok(opened) => return Ok((opened?, tunnel)),
                        Err(broken) => {
                            self.tunnels.forget(node, &tunnel);
                            if !std::mem::take(&mut may_retry) {
                                return Err(DialError::Unreachable(unavailable(&broken)));
                            }
                        }
                    }
                }
            };
            tokio::time::timeout(DIAL_TIMEOUT, attempts).await.map_err(|_| Refusal::TimedOut)?
        })
    }

    fn tunnel_to(self: &Arc<Self>, node: &NodeName) -> Arc<Tunnel> {
        let mut by_node = self.tunnels.lock();
        if let Some(tunnel) = by_node.get(node) {
            return Arc::clone(tunnel);
        }
        let (opened, dialer) = watch::channel(None);
        let tunnel = Tunnel::new(dialer);
        by_node.insert(node.clone(), Arc::clone(&tunnel));
        let sessions = Arc::clone(self);
        let node = node.clone();
        let task_tunnel = Arc::clone(&tunnel);
        self.tasks().spawn("tunnel", OnExit::Log, async move {
            let failure = tokio::select! {
                () = sessions.tasks().token().cancelled_owned() => None,
                () = sessions.tunnels.until_idle(&node, &task_tunnel) => None,
                result = sessions.run_tunnel(&node, &task_tunnel, &opened) => result.err(),
            };
            sessions.tunnels.forget(&node, &task_tunnel);
            if let Some(failure) = failure {
                opened.send_replace(Some(Err(failure)));
            }
        });
        tunnel
    }

    /// Opens a tunnel and drives its traffic. Returns an error only if it could not be opened.
    async fn run_tunnel(
        &self,
        node: &NodeName,
        tunnel: &Tunnel,
        opened: &DialerSender,
    ) -> Result<(), Status> {
        let is_relayed = self.table.get(node).is_none();
        let (writer, input) = outbound();
        let output = self.request_tunnel(node, input);
        let output = tokio::time::timeout(DIAL_TIMEOUT, output).await.map_err(|_| {
            Error::Unavailable(format!("node {node} did not open a tunnel in time; try again"))
        })??;
        let (dialer, traffic) =
            handshake(output, writer).await.map_err(|broken| unavailable(&broken))?;
        let publish = |dialer: &Dialer| drop(opened.send_replace(Some(Ok(dialer.clone()))));
        // The relayed tunnel stays open next to the direct one, so that the direct one ends with
        // the node's session.
        let direct = async {
            if is_relayed {
                if !*tunnel.needs_direct.borrow() {
                    publish(&dialer);
                    // This cannot fail, because `tunnel` holds the sender.
                    let _ = tunnel.needs_direct.subscribe().wait_for(|is_needed| *is_needed).await;
                }
                let mut opening = Box::pin(self.open_direct(dialer.clone(), tunnel));
                let direct = match tokio::time::timeout(DIRECT_WAIT_MAX, &mut opening).await {
                    Ok(direct) => direct,
                    Err(_elapsed) => {
                        publish(&dialer);
                        opening.await
                    }
                };
                if let Some((direct, traffic)) = direct {
                    tracing::info!(%node, "direct tunnel open");
                    publish(&direct);
                    return traffic.await;
                }
                tracing::info!(%node, "the node has not dialled this server, so its tunnel stays relayed");
            }
            publish(&dialer);
            std::future::pending().await
        };
        let result = tokio::select! {
            result = traffic => result,
            result = direct => result,
        };
        if let Err(error) = result {
            tracing::info!(%node, %error, "tunnel closed");
        }
        if opened.borrow().is_none() {
            return Err(Error::Unavailable(format!(
                "node {node} has closed its tunnel; try again"
            ))
            .into());
        }
        Ok(())
    }

    /// Opens a second, direct tunnel, which saves the hop through the server that holds the node's
    /// session.
    async fn open_direct(&self, relayed: Dialer, tunnel: &Tunnel) -> Option<(Dialer, Traffic)> {
        let (writer, input) = outbound();
        let (output, _carrier) =
            self.request_direct_tunnel(relayed, Arc::clone(&tunnel.direct), input).await?;
        handshake(output, writer).await.ok()
    }
}

/// Returns a writer, and the stream of messages that yields what is written to it.
fn outbound() -> (DuplexStream, BoxStream<'static, Bytes>) {
    let (writer, written) = tokio::io::duplex(EXEC_MESSAGE_BYTES_MAX);
    let messages = ReaderStream::with_capacity(written, EXEC_MESSAGE_BYTES_MAX);
    (writer, messages.filter_map(|bytes| std::future::ready(bytes.ok())).boxed())
}

fn handshake(
    inbound: BoxStream<'static, Result<Bytes, Status>>,
    writer: DuplexStream,
) -> BoxFuture<'static, Result<(Dialer, Traffic), Broken>> {
    let reader = StreamReader::new(inbound.map_err(io::Error::other));
    let transport: Box<dyn Socket> = Box::new(tokio::io::join(reader, writer));
    Box::pin(async move {
        let (dialer, traffic) = Dialer::handshake(transport).await?;
        Ok((dialer, Box::pin(traffic) as Traffic))
    })
}

impl Tunnel {
    fn new(dialer: watch::Receiver<Option<Result<Dialer, Status>>>) -> Arc<Self> {
        let (was_used, needs_direct, direct) = Default::default();
        Arc::new(Self { dialer, was_used, needs_direct, direct })
    }

    async fn dialer(&self) -> Result<Dialer, DialError> {
        let mut dialer = self.dialer.clone();
        let opened = dialer.wait_for(Option::is_some).await.ok().and_then(|state| state.clone());
        let stopping = || Err(Error::Unavailable("this server is stopping".to_owned()).into());
        opened.unwrap_or_else(stopping).map_err(|refusal: Status| match refusal.code() {
            Code::FailedPrecondition => DialError::Unsupported(refusal),
            _ => DialError::Unreachable(refusal),
        })
    }
}

impl Tunnels {
    /// Returns the streams that this server has requested from the node without holding its
    /// session.
    pub(super) fn direct_streams(&self, node: &NodeName) -> Option<Arc<Streams>> {
        self.lock().get(node).map(|tunnel| Arc::clone(&tunnel.direct))
    }

    async fn until_idle(&self, node: &NodeName, tunnel: &Arc<Tunnel>) {
        loop {
            let was_used = tunnel.was_used.swap(false, Ordering::Relaxed);
            tokio::time::sleep(if was_used { IDLE_TIMEOUT } else { IDLE_CHECK_INTERVAL }).await;
            if self.forget_if_idle(node, tunnel) {
                return;
            }
        }
    }

    /// Removes the tunnel if it has no connections and was not used recently.
    /// Returns whether it is idle.
    fn forget_if_idle(&self, node: &NodeName, tunnel: &Arc<Tunnel>) -> bool {
        let mut by_node = self.lock();
        let is_listed = by_node.get(node).is_some_and(|registered| Arc::ptr_eq(registered, tunnel));
        let connections = Arc::strong_count(tunnel) - 1 - usize::from(is_listed);
        let is_idle = !tunnel.was_used.load(Ordering::Relaxed) && connections == 0;
        if is_idle && is_listed {
            by_node.remove(node);
        }
        is_idle
    }

    /// Removes the tunnel, so that the next connection to the node opens a new one.
    fn forget(&self, node: &NodeName, tunnel: &Arc<Tunnel>) {
        let mut by_node = self.lock();
        if by_node.get(node).is_some_and(|registered| Arc::ptr_eq(registered, tunnel)) {
            by_node.remove(node);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<NodeName, Arc<Tunnel>>> {
        self.by_node.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn unavailable(broken: &Broken) -> Status {
    Error::Unavailable(format!("{broken}; try again")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tunnel_is_closed_when_it_has_been_idle_and_not_while_it_has_a_connection() {
        let tunnels = Tunnels::default();
        let node = NodeName::new("n1");
        let dialer = watch::channel(None).1;
        let tunnel = Tunnel::new(dialer);
        tunnels.lock().insert(node.clone(), Arc::clone(&tunnel));
        let connection = Arc::clone(&tunnel);
        assert!(!tunnels.forget_if_idle(&node, &tunnel));
        drop(connection);
        tunnel.was_used.store(true, Ordering::Relaxed);
        assert!(!tunnels.forget_if_idle(&node, &tunnel));
        tunnel.was_used.store(false, Ordering::Relaxed);
        assert!(tunnels.forget_if_idle(&node, &tunnel));
        assert!(tunnels.lock().is_empty());
    }
}
