//! The tunnel protocol between servers and agents: HTTP/2 with the server as the client, in which
//! each stream carries bytes in both directions. A request's path gives the stream's purpose, such
//! as a TCP connection to a pod.

mod messages;
pub mod quota;
mod socket;
mod stream;

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
};

use boss_proto::limits::{POD_CONNECTION_WINDOW_BYTES, POD_CONNECTIONS_PER_NODE_MAX};
use boss_trace::TraceContext;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite};

pub use self::{
    messages::{FRAME_BYTES_MAX, Frames, frame_bytes, frame_message, write_message},
    socket::Socket,
    stream::Stream,
};

/// The path of a stream in a relayed tunnel that asks the agent to dial the server directly. Its
/// data is one framed `OpenStream` message.
pub const DIRECT_PATH: &str = "/direct";

/// The text of [`Refusal::Failed`] for a path that the agent's release does not serve.
pub const UNKNOWN_PATH: &str = "the agent does not know this request; upgrade it";

/// The sum of all stream windows, so that no stream waits for the reader of another. The margin
/// is for the streams of [`quota`], including evicted ones that are still closing.
const CONNECTION_WINDOW_BYTES: u32 =
    (POD_CONNECTIONS_PER_NODE_MAX as u32 + 2_000) * POD_CONNECTION_WINDOW_BYTES;
const _: () = assert!(CONNECTION_WINDOW_BYTES <= i32::MAX as u32);
/// The most data that one stream may queue for the transport.
const SEND_BUFFER_BYTES: usize = 64 * 1024;
/// The header that carries the text of a [`Refusal`].
const PROBLEM_HEADER: &str = "boss-problem";

/// A port of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The pod's uid.
    pub pod_uid: String,
    /// The address to connect to from inside the pod's network. With `None`, the agent tries
    /// loopback and then the pod's IP address.
    pub address: Option<IpAddr>,
    /// The TCP port.
    pub port: u16,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pod_uid, address, port } = self;
        match address {
            Some(address) => write!(f, "/pods/{pod_uid}/{}", SocketAddr::new(*address, *port)),
            None => write!(f, "/pods/{pod_uid}/{port}"),
        }
    }
}

impl Target {
    fn from_path(path: &str) -> Option<Self> {
        let (pod_uid, last) = path.strip_prefix("/pods/")?.split_once('/')?;
        let (address, port) = match last.parse::<SocketAddr>() {
            Ok(address) => (Some(address.ip()), address.port()),
            Err(_) => (None, last.parse().ok()?),
        };
        Some(Self { pod_uid: pod_uid.to_owned(), address, port })
    }
}

/// The reason why an agent rejected a call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// No container of the pod is running on the node.
    #[error("no container of the pod is running")]
    NotRunning,
    /// Nothing listens on the port.
    #[error("connection refused")]
    PortClosed,
    /// The pod did not accept the connection in time.
    #[error("connection timed out")]
    TimedOut,
    /// The agent has reached its connection limit.
    #[error("the node has too many connections to pods")]
    TooMany,
    /// A limit of [`quota`] is reached. The caller may wait for a free slot.
    #[error("{0}")]
    Busy(String),
    /// Any other error.
    #[error("{0}")]
    Failed(String),
}

impl Refusal {
    fn to_response(&self) -> Response<()> {
        let mut response = Response::new(());
        *response.status_mut() = match self {
            Self::NotRunning => StatusCode::GONE,
            Self::PortClosed => StatusCode::BAD_GATEWAY,
            Self::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Self::TooMany => StatusCode::TOO_MANY_REQUESTS,
            Self::Busy(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        if let Ok(problem) = HeaderValue::try_from(self.to_string().into_bytes()) {
            response.headers_mut().insert(PROBLEM_HEADER, problem);
        }
        response
    }

    fn from_response<B>(response: &Response<B>) -> Option<Self> {
        let problem = || match response.headers().get(PROBLEM_HEADER) {
            Some(problem) => String::from_utf8_lossy(problem.as_bytes()).into_owned(),
            None => format!("the agent returned status {}", response.status()),
        };
        Some(match response.status() {
            StatusCode::OK => return None,
            StatusCode::GONE => Self::NotRunning,
            StatusCode::BAD_GATEWAY => Self::PortClosed,
            StatusCode::GATEWAY_TIMEOUT => Self::TimedOut,
            StatusCode::TOO_MANY_REQUESTS => Self::TooMany,
            StatusCode::SERVICE_UNAVAILABLE => Self::Busy(problem()),
            _ => Self::Failed(problem()),
        })
    }
}

/// The error for a tunnel or stream that closed prematurely.
#[derive(Debug, thiserror::Error)]
#[error("the tunnel between server and node broke: {0}")]
pub struct Broken(#[from] h2::Error);

/// The server's end of a tunnel. Clones share it.
#[derive(Clone)]
pub struct Dialer(h2::client::SendRequest<Bytes>);

impl Dialer {
    /// Starts a tunnel on `transport`. The future carries its traffic, and resolves when it has ended.
    pub async fn handshake<T: AsyncRead + AsyncWrite + Unpin>(
        transport: T,
    ) -> Result<(Self, impl Future<Output = Result<(), Broken>>), Broken> {
        let handshake = h2::client::Builder::new()
            .initial_window_size(POD_CONNECTION_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .enable_push(false)
            // A caller that resets all its streams at once must not close the shared tunnel.
            .max_concurrent_reset_streams(POD_CONNECTIONS_PER_NODE_MAX)
            .max_local_error_reset_streams(None)
            .handshake(transport);
        let (requests, connection) = handshake.await?;
        Ok((Self(requests), async { Ok(connection.await?) }))
    }

    /// Opens a stream for a path. `head` is the beginning of its data, sent without waiting for the agent.
    pub async fn open(self, path: &str, head: Bytes) -> Result<Result<Stream, Refusal>, Broken> {
        let mut request = Request::post(format!("http://node{path}"));
        if let Some(context) = TraceContext::current() {
            request = request.header(boss_trace::HEADER, context.to_string());
        }
        let request = match request.body(()) {
            Ok(request) => request,
            Err(error) => return Ok(Err(Refusal::Failed(error.to_string()))),
        };
        let (response, mut send) = self.0.ready().await?.send_request(request, false)?;
        if !head.is_empty() {
            // If this fails, the response has the reason.
            let _ = send.send_data(head, false);
        }
        let response = response.await?;
        Ok(match Refusal::from_response(&response) {
            Some(refusal) => Err(refusal),
            None => Ok(Stream::new(send, response.into_body())),
        })
    }
}

/// The agent's end of a tunnel.
pub struct Listener<T>(h2::server::Connection<T, Bytes>);

/// A stream that a server has requested.
pub struct Incoming {
    request: Request<h2::RecvStream>,
    respond: h2::server::SendResponse<Bytes>,
}

impl<T: AsyncRead + AsyncWrite + Unpin> Listener<T> {
    /// Starts a tunnel on `transport`.
    pub async fn handshake(transport: T) -> Result<Self, Broken> {
        let handshake = h2::server::Builder::new()
            .initial_window_size(POD_CONNECTION_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .max_concurrent_reset_streams(POD_CONNECTIONS_PER_NODE_MAX)
            .max_pending_accept_reset_streams(POD_CONNECTIONS_PER_NODE_MAX)
            .max_local_error_reset_streams(None)
            .handshake(transport);
        Ok(Self(handshake.await?))
    }

    /// Returns the next request, or `None` when the tunnel has closed. Traffic flows only while
    /// this is awaited.
    pub async fn accept(&mut self) -> Option<Incoming> {
        let (request, respond) = self.0.accept().await?.ok()?;
        Some(Incoming { request, respond })
    }
}

impl Incoming {
    /// Returns the path, which gives the stream's purpose.
    #[must_use]
    pub fn path(&self) -> &str {
        self.request.uri().path()
    }

    /// Returns the trace context of the server's request.
    #[must_use]
    pub fn trace_context(&self) -> Option<TraceContext> {
        TraceContext::from_headers(self.request.headers())
    }

    /// Returns the target port, or `None` if the stream is not a connection to a pod.
    #[must_use]
    pub fn target(&self) -> Option<Target> {
        Target::from_path(self.path())
    }

    /// Accepts the stream, and tells the server that the connection is established.
    pub fn accept(mut self) -> Result<Stream, Broken> {
        let send = self.respond.send_response(Response::new(()), false)?;
        Ok(Stream::new(send, self.request.into_body()))
    }

    /// Answers a request that carries no data with success.
    pub fn confirm(mut self) {
        // The server may have given up.
        let _ = self.respond.send_response(Response::new(()), true);
    }

    /// Rejects the stream with a reason.
    pub fn refuse(mut self, refusal: &Refusal) {
        // The server may have cancelled the request.
        let _ = self.respond.send_response(refusal.to_response(), true);
    }
}

#[cfg(test)]
mod tests;
