//! A TLS listener that keeps accepting connections until its tasks stop, regardless of what peers
//! send.

use std::{
    any::Any,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::mpsc,
    task::JoinSet,
};
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;

use super::{
    ClientAuth, Identity, PeerCertificate,
    connection_limits::{Slot, Slots},
    connections::{OpenConnections, Registration},
    write_coalescing::buffer_first_write,
};
use crate::{
    backoff::Backoff,
    clock::SystemClock,
    net::{Connection, Network, Port},
    tasks::{OnExit, Tasks},
};

/// The capacity of the queue of completed handshakes. The server normally drains it immediately.
const READY_MAX: usize = 64;

/// The limits of one listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum of open connections, including those in their handshake. Further ones are closed
    /// immediately, so that clients try another server.
    pub connections_max: usize,
    /// The maximum of open connections from one address.
    pub connections_per_source_max: usize,
    /// The time allowed from accepting a connection to completing its handshake.
    pub handshake_timeout: Duration,
}

/// Performs server-side TLS handshakes, each with the identity's current certificate.
#[derive(Clone)]
pub struct Acceptor {
    identity: Identity,
    client_auth: ClientAuth,
    open: Option<OpenConnections>,
}

/// Creates an acceptor that presents `identity` and requests client certificates according to
/// `client_auth`.
#[must_use]
pub fn server_acceptor(identity: Identity, client_auth: ClientAuth) -> Acceptor {
    Acceptor { identity, client_auth, open: None }
}

impl Acceptor {
    /// Registers connections in `open`, so that they can be closed later. A connection with a
    /// rejected certificate is still accepted, so that the server can tell the client why its
    /// requests fail.
    #[must_use]
    pub fn tracked_by(self, open: OpenConnections) -> Self {
        Self { open: Some(open), ..self }
    }

    /// Performs one handshake, without a timeout.
    pub async fn accept(&self, connection: Connection) -> io::Result<TlsStream> {
        let remote = connection.peer_address()?;
        let acceptor = self.identity.loaded().server(self.client_auth).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidInput, "this identity has no certificate")
        })?;
        let tls = acceptor.accept(connection).await?;
        let certificate = peer_certificate(&tls)?;
        let registration = self
            .open
            .as_ref()
            .zip(certificate.clone())
            .map(|(open, certificate)| open.register(certificate));
        Ok(TlsStream { tls, info: PeerInfo::new(remote, certificate), registration, _slot: None })
    }
}

fn peer_certificate(
    tls: &tokio_rustls::server::TlsStream<Connection>,
) -> io::Result<Option<Arc<PeerCertificate>>> {
    let Some(chain) = tls.get_ref().1.peer_certificates() else { return Ok(None) };
    let Some(der) = chain.first() else { return Ok(None) };
    let certificate = PeerCertificate::from_der(der)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(Some(Arc::new(certificate)))
}

/// Information about the peer. tonic puts it into each request's extensions.
#[derive(Debug, Clone)]
pub struct PeerInfo {
    /// The peer's address.
    pub remote: SocketAddr,
    /// The peer's verified certificate, if it presented one.
    pub certificate: Option<Arc<PeerCertificate>>,
    /// A value derived from the peer, cached for all requests of the connection.
    cached: Arc<OnceLock<Arc<dyn Any + Send + Sync>>>,
}

impl PeerInfo {
    /// Creates the information for a new connection.
    #[must_use]
    pub fn new(remote: SocketAddr, certificate: Option<Arc<PeerCertificate>>) -> Self {
        Self { remote, certificate, cached: Arc::default() }
    }

    /// Returns the cached result of `init`, which must not change during the connection's lifetime.
    /// Errors are not cached.
    pub fn get_or_try_init<T, E>(&self, init: impl FnOnce() -> Result<T, E>) -> Result<Arc<T>, E>
    where
        T: Send + Sync + 'static,
    {
        if let Some(cached) = self.cached.get().and_then(|found| Arc::clone(found).downcast().ok())
        {
            return Ok(cached);
        }
        let value = Arc::new(init()?);
        // A concurrent request may already have stored the same value.
        let _ = self.cached.set(value.clone());
        Ok(value)
    }
}

/// An accepted TLS connection. Writes may be buffered until the next flush.
pub struct TlsStream {
    tls: tokio_rustls::server::TlsStream<Connection>,
    info: PeerInfo,
    /// The entry in the table of open connections, if they are tracked.
    registration: Option<Registration>,
    /// The connection's slot in the connection limit.
    _slot: Option<Slot>,
}

impl TlsStream {
    /// Information about the peer.
    #[must_use]
    pub fn peer(&self) -> &PeerInfo {
        &self.info
    }

    /// Whether the handshake chose HTTP/2.
    #[must_use]
    pub fn is_http2(&self) -> bool {
        self.tls.get_ref().1.alpn_protocol() == Some(super::ALPN)
    }
}

impl Connected for TlsStream {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.info.clone()
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(registration) = &mut self.registration
            && let Poll::Ready(closed) = registration.poll_closed(cx)
        {
            return Poll::Ready(Err(closed));
        }
        Pin::new(&mut self.tls).poll_read(cx, buf)
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match buffer_first_write(self.tls.get_mut().1, buf) {
            Some(held) => Poll::Ready(held),
            None => Pin::new(&mut self.tls).poll_write(cx, buf),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}

/// A bound port that does not accept yet.
pub struct Listener {
    port: Port,
    address: SocketAddr,
    acceptor: Acceptor,
    limits: Limits,
    slots: Slots,
}

impl Listener {
    /// Binds a TCP port. Connections queue in the kernel until [`Listener::accept`].
    pub async fn bind(address: SocketAddr, acceptor: Acceptor, limits: Limits) -> io::Result<Self> {
        Self::bind_on(&Network::default(), address, acceptor, limits).await
    }

    /// Like [`Listener::bind`], but on the given network.
    pub async fn bind_on(
        network: &Network,
        address: SocketAddr,
        acceptor: Acceptor,
        limits: Limits,
    ) -> io::Result<Self> {
        let port = network.bind(address).await?;
        let address = port.local_address()?;
        let slots = Slots::new(limits.connections_max, limits.connections_per_source_max);
        Ok(Self { port, address, acceptor, limits, slots })
    }

    /// The bound address, including the assigned port if port 0 was requested.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// The listener's limits.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// A handle to the connection counters, which stays valid while the listener accepts.
    #[must_use]
    pub fn slots(&self) -> Slots {
        self.slots.clone()
    }

    /// Accepts connections in a task of `tasks`, until they stop or the stream is dropped. No error
    /// ends the stream.
    #[must_use]
    pub fn accept(self, tasks: &Tasks) -> Incoming {
        let (ready, accepted) = mpsc::channel(READY_MAX);
        let accept_loop = AcceptLoop {
            backoff: Backoff::new(Duration::from_millis(5), Duration::from_secs(1)),
            listener: self,
            handshakes: JoinSet::new(),
            ready,
        };
        let name = format!("accept {}", accept_loop.listener.address);
        let token = tasks.token();
        tasks.spawn(name, OnExit::Log, accept_loop.run(token));
        Incoming { accepted }
    }
}

/// A stream of connections that have completed their handshake, for `serve_with_incoming`.
pub struct Incoming {
    accepted: mpsc::Receiver<TlsStream>,
}

impl Stream for Incoming {
    type Item = io::Result<TlsStream>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Poll::Ready(ready!(self.accepted.poll_recv(cx)).map(Ok))
    }
}

struct AcceptLoop {
    listener: Listener,
    backoff: Backoff,
    handshakes: JoinSet<()>,
    ready: mpsc::Sender<TlsStream>,
}

impl AcceptLoop {
    async fn run(mut self, token: CancellationToken) {
        loop {
            tokio::select! {
                () = token.cancelled() => return,
                () = self.ready.closed() => return,
                // Reaps finished handshakes; their panics must not end the loop.
                Some(_) = self.handshakes.join_next() => {}
                accepted = self.listener.port.accept() => self.handle_accepted(accepted).await,
            }
        }
    }

    async fn handle_accepted(&mut self, accepted: io::Result<(Connection, SocketAddr)>) {
        match accepted {
            Ok((connection, remote)) => {
                self.backoff.reset();
                self.begin_handshake(connection, remote);
            }
            // Most likely out of file descriptors. That passes when connections close, so keep
            // listening.
            Err(error) => {
                let delay = self.backoff.next_delay(&SystemClock);
                tracing::warn!(%error, ?delay, address = %self.listener.address, "failed to accept a connection, retrying");
                tokio::time::sleep(delay).await;
            }
        }
    }

    fn begin_handshake(&mut self, connection: Connection, remote: SocketAddr) {
        let slot = match self.listener.slots.take(remote.ip()) {
            Ok(slot) => slot,
            Err(limit) => {
                tracing::debug!(%remote, address = %self.listener.address, ?limit, "connection limit reached, closing");
                return;
            }
        };
        let acceptor = self.listener.acceptor.clone();
        let ready = self.ready.clone();
        let timeout = self.listener.limits.handshake_timeout;
        self.handshakes.spawn(async move {
            match tokio::time::timeout(timeout, handshake(&acceptor, connection)).await {
                Ok(Ok(stream)) => {
                    // A closed channel means that the listener is stopping.
                    let _ = ready.send(TlsStream { _slot: Some(slot), ..stream }).await;
                }
                Ok(Err(error)) => tracing::debug!(%remote, %error, "TLS handshake failed"),
                Err(_elapsed) => tracing::debug!(%remote, ?timeout, "TLS handshake timed out"),
            }
        });
    }
}

async fn handshake(acceptor: &Acceptor, connection: Connection) -> io::Result<TlsStream> {
    // RPCs are small messages, and Nagle's algorithm would delay some of them by 40 ms.
    connection.set_nodelay()?;
    acceptor.accept(connection).await
}
