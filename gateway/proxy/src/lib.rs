//! The HTTP proxy from outside the cluster to pods. It has no identity and reads no objects: a
//! [`Cluster`] routes each request and connects to the pod.

#![warn(missing_docs)]

mod activity;
mod certificate;
mod escape;
mod failure;
mod forward;
mod headers;
pub mod ingress;
mod listener;
mod pool;
mod revocation;
pub mod sandbox;
mod target;
pub mod upstream;

use std::{net::IpAddr, ops::ControlFlow, sync::Arc, time::Duration};

use axum::body::Body;
use boss_base::{net::Port, tasks::Tasks, tls::Slots};
use futures_util::future::BoxFuture;
use http::{Request, Response, request::Parts};
use hyper::body::Incoming;
use tokio::io::{AsyncRead, AsyncWrite};

use self::pool::Pool;
pub use self::{
    certificate::{BadCertificate, Certificate},
    failure::Failure,
    listener::Executor,
    target::Target,
};

/// The maximum number of connections of one proxy, and of concurrent requests.
pub const CONNECTIONS_MAX: usize = 8_192;

/// The services that the proxy needs from the server that runs it.
pub trait Cluster: Send + Sync + 'static {
    /// Handles a request that is not for a pod, and returns any other request unchanged.
    fn intercept(
        &self,
        request: Request<Incoming>,
        _client: IpAddr,
    ) -> ControlFlow<BoxFuture<'static, Response<Body>>, Request<Incoming>> {
        ControlFlow::Continue(request)
    }

    /// Routes a request. The pod receives `head` as modified by this method.
    fn route<'a>(
        &'a self,
        target: &'a Target,
        head: &'a mut Parts,
        client: IpAddr,
    ) -> BoxFuture<'a, Result<Route, Failure>>;

    /// Returns the certificate for a TLS server name, which is empty if the client sent none.
    fn certificate(&self, server_name: &str) -> Option<Certificate>;

    /// Opens a new connection to the endpoint.
    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
    ) -> BoxFuture<'a, Result<Box<dyn Socket>, Failure>>;
}

/// The routing decision for a request.
pub enum Route {
    /// Forward the request to a pod.
    Forward {
        /// The endpoints to try in order, until one accepts a connection.
        endpoints: Vec<Endpoint>,
        /// Aborts the request, its response or its WebSocket when it resolves.
        revoked: Option<BoxFuture<'static, ()>>,
    },
    /// Respond from the proxy itself.
    Respond(Box<Response<Body>>),
}

/// A connection to a pod.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// A port of a pod. Requests share connections only if their endpoints are equal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The caller whose connection budget is charged.
    pub caller: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's node.
    pub node: String,
    /// The pod's name.
    pub pod_name: String,
    /// The pod's uid.
    pub pod_uid: String,
    /// The generation of the pod's spec, so that a connection from before a stop or a suspension is
    /// not reused.
    pub generation: u32,
    /// The pod's address. `None` means its loopback.
    pub address: Option<IpAddr>,
    /// The TCP port.
    pub port: u16,
    /// The protocol that the pod serves on this port.
    pub protocol: Protocol,
}

/// The protocol that a pod serves, without TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2 with prior knowledge, as for gRPC.
    Http2,
}

/// The protocol that clients use on a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// HTTP/1.1, or HTTP/2 with prior knowledge.
    Http,
    /// HTTP/1.1 or HTTP/2 over TLS.
    Https,
}

/// The limits that an operator can set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of connections from one address, and of its concurrent requests.
    pub connections_per_address: usize,
    /// The time from the last byte of a request to the headers of its response.
    pub response_timeout: Duration,
    /// An unused connection to a pod is closed after this time.
    pub backend_idle_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_per_address: 1_024,
            response_timeout: Duration::from_secs(60),
            backend_idle_timeout: Duration::from_secs(30),
        }
    }
}

/// A proxy, which can listen on any number of ports.
pub struct Proxy {
    cluster: Arc<dyn Cluster>,
    limits: Limits,
    connections: Slots,
    requests: Slots,
    pool: Arc<Pool>,
    tasks: Tasks,
}

impl Proxy {
    /// Creates a proxy that runs until `tasks` stop.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, limits: Limits, tasks: Tasks) -> Arc<Self> {
        let slots = || Slots::new(CONNECTIONS_MAX, limits.connections_per_address);
        let pool = Pool::start(&tasks, limits.backend_idle_timeout);
        Arc::new(Self { cluster, limits, connections: slots(), requests: slots(), pool, tasks })
    }

    /// Starts accepting connections on the port.
    pub fn listen(self: &Arc<Self>, port: Port, scheme: Scheme) {
        listener::start(self, port, Some(scheme));
    }

    /// Like [`Proxy::listen`], but accepts both HTTP and HTTPS.
    pub fn listen_with_optional_tls(self: &Arc<Self>, port: Port) {
        listener::start(self, port, None);
    }
}

#[cfg(test)]
mod tests;
