//! The connection pools for one server. Unary RPCs share one connection. A limited number of server
//! streams may use it too, because each has its own flow-control window and cannot block the
//! others. Client streams use separate connections, because a server that stops reading one of them
//! stops reading the whole connection.

use std::{
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
};

use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use http::{Request, Response};
use tonic::{body::Body, transport::Channel};
use tower::ServiceExt;

use super::{DialSettings, Route, TlsAlert, dial};
use crate::{
    Endpoint, Error,
    error::stale_incarnation_response,
    in_process,
    incarnations::{Incarnations, ResponseIncarnation},
};

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    /// A unary RPC.
    Call,
    /// A stream on which only the server sends data.
    Receiving,
    /// A stream on which the client sends.
    Sending,
    /// A client stream with credit-based flow control, so that the server never has to stop
    /// reading.
    FlowControlled,
}

/// The limits of a connection pool.
struct PoolLimits {
    /// The number of streams on a connection before another one is dialled.
    streams: usize,
    /// The maximum number of connections.
    connections: usize,
}

/// The maximum number of streams on the connection for unary RPCs. A server allows 1,024 per
/// connection, and each RPC in flight counts as one.
const SHARED_STREAMS_MAX: usize = 512;
const RECEIVING: PoolLimits = PoolLimits { streams: 1_000, connections: 64 };
/// One connection per client stream. Most programs have at most 16 client streams open at once.
const SENDING: PoolLimits = PoolLimits { streams: 1, connections: 16 };
const FLOW_CONTROLLED: PoolLimits = PoolLimits { streams: 512, connections: 16 };

/// A connection to one server. It opens on first use, and reopens after it breaks.
#[derive(Clone)]
pub struct Connection {
    transport: Transport,
    server: Endpoint,
    pub(super) incarnations: Incarnations,
    pub(super) tls_alert: TlsAlert,
    /// Counts the connection's users through its reference count.
    users: Arc<()>,
}

#[derive(Clone)]
enum Transport {
    Network(Channel),
    InProcess(in_process::Service),
}

/// All connections to one server.
pub(super) struct Connections {
    address: Endpoint,
    dial_settings: Arc<DialSettings>,
    calls: Connection,
    receiving: Mutex<Vec<Connection>>,
    sending: Mutex<Vec<Connection>>,
    flow_controlled: Mutex<Vec<Connection>>,
}

impl Connections {
    pub(super) fn new(address: &Endpoint, settings: &Arc<DialSettings>) -> Result<Self, Error> {
        Ok(Self {
            address: address.clone(),
            dial_settings: Arc::clone(settings),
            calls: connection(address, settings)?,
            receiving: Mutex::default(),
            sending: Mutex::default(),
            flow_controlled: Mutex::default(),
        })
    }

    pub(super) fn in_process(
        address: &Endpoint,
        settings: &Arc<DialSettings>,
        service: in_process::Service,
    ) -> Self {
        Self {
            address: address.clone(),
            dial_settings: Arc::clone(settings),
            calls: Connection::new(
                Transport::InProcess(service),
                address,
                settings,
                TlsAlert::default(),
            ),
            receiving: Mutex::default(),
            sending: Mutex::default(),
            flow_controlled: Mutex::default(),
        }
    }

    pub(super) fn pick(&self, usage: Usage) -> Connection {
        match usage {
            // In process, no stream can block another.
            _ if matches!(self.calls.transport, Transport::InProcess(_)) => self.calls.clone(),
            Usage::Call => self.calls.clone(),
            Usage::Receiving if self.calls.users() < SHARED_STREAMS_MAX => self.calls.clone(),
            Usage::Receiving => self.pick_from_pool(&self.receiving, &RECEIVING),
            Usage::Sending => self.pick_from_pool(&self.sending, &SENDING),
            Usage::FlowControlled => self.pick_from_pool(&self.flow_controlled, &FLOW_CONTROLLED),
        }
    }

    fn pick_from_pool(&self, pool: &Mutex<Vec<Connection>>, limits: &PoolLimits) -> Connection {
        let mut pool = pool.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(index) = least_used(pool.iter().map(Connection::users), limits) {
            return pool[index].clone();
        }
        match connection(&self.address, &self.dial_settings) {
            Ok(connection) => {
                pool.push(connection.clone());
                connection
            }
            // Not expected, because the same address worked for the main connection.
            Err(_) => self.calls.clone(),
        }
    }
}

/// Returns the index of the least used connection, or `None` if another one should be dialled.
fn least_used(users: impl ExactSizeIterator<Item = usize>, limits: &PoolLimits) -> Option<usize> {
    let may_dial = users.len() < limits.connections;
    let (index, fewest) = users.enumerate().min_by_key(|(_, users)| *users)?;
    (fewest < limits.streams || !may_dial).then_some(index)
}

pub(super) fn connection(address: &Endpoint, settings: &DialSettings) -> Result<Connection, Error> {
    let tls_alert = TlsAlert::default();
    let transport = match &settings.route {
        Route::Network(connector) => {
            Transport::Network(dial(address, connector.clone(), settings, &tls_alert)?)
        }
        Route::InProcess(service) => Transport::InProcess(service.clone()),
    };
    Ok(Connection::new(transport, address, settings, tls_alert))
}

impl Connection {
    fn new(
        transport: Transport,
        server: &Endpoint,
        settings: &DialSettings,
        tls_alert: TlsAlert,
    ) -> Self {
        let incarnations = settings.incarnations.clone();
        Self { transport, server: server.clone(), incarnations, tls_alert, users: Arc::default() }
    }

    /// Returns the number of users, excluding the pool's own reference.
    fn users(&self) -> usize {
        Arc::strong_count(&self.users) - 1
    }

    /// Returns the raw channel, for callers that make their own RPCs.
    pub(super) fn channel(&self) -> Channel {
        match &self.transport {
            Transport::Network(channel) => channel.clone(),
            Transport::InProcess(_) => in_process::no_channel(),
        }
    }
}

/// The service for generated clients. A response counts as a user of its connection until its body
/// ends.
impl tower::Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, tonic::transport::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        match &mut self.transport {
            Transport::Network(channel) => tower::Service::poll_ready(channel, cx),
            // `call` clones the service and waits for the clone to become ready.
            Transport::InProcess(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let channel = match &mut self.transport {
            Transport::Network(channel) => channel,
            Transport::InProcess(service) => {
                return service.clone().oneshot(request).map_err(|never| match never {}).boxed();
            }
        };
        let user = Arc::clone(&self.users);
        let server = self.server.clone();
        let incarnations = self.incarnations.clone();
        let response_future = tower::Service::call(channel, request);
        Box::pin(response_future.map_ok(move |response| {
            match incarnations.observe(&server, response.headers()) {
                Ok(incarnation) => {
                    response.map(|body| Body::new(TrackedBody { body, incarnation, _user: user }))
                }
                Err(replaced) => stale_incarnation_response(&replaced),
            }
        }))
    }
}

/// A response body that counts as a user of its connection.
struct TrackedBody {
    body: Body,
    /// The body ends as soon as this incarnation is found to be stale.
    incarnation: Option<ResponseIncarnation>,
    _user: Arc<()>,
}

impl http_body::Body for TrackedBody {
    type Data = bytes::Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Self::Data>, Self::Error>>> {
        if self.incarnation.as_ref().is_some_and(ResponseIncarnation::is_stale) {
            return Poll::Ready(None);
        }
        std::pin::Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_share_as_many_connections_as_they_need() {
        let check = |users: &[usize], limits, expected_peer| {
            assert_eq!(least_used(users.iter().copied(), limits), expected_peer, "{users:?}");
        };
        check(&[], &RECEIVING, None);
        check(&[999], &RECEIVING, Some(0));
        check(&[1_000], &RECEIVING, None);
        check(&[1_000, 3], &RECEIVING, Some(1));
        check(&[0], &SENDING, Some(0));
        check(&[1, 1], &SENDING, None);
        check(&[2; 16], &SENDING, Some(0));
        let mut full = [2; 16];
        full[7] = 1;
        check(&full, &SENDING, Some(7));
    }
}
