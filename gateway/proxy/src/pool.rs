//! The pool of connections to pods. Each connection carries one request at a time, even with
//! HTTP/2: connections are cheap, and a slow client then cannot block another.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::body::Body;
use boss_base::tasks::{OnExit, Tasks};
use http::{Request, Response};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
};
use hyper_util::rt::TokioIo;
use tokio::time::Instant;

use super::{
    Endpoint, Protocol, Socket,
    listener::{Executor, HEADERS_MAX},
};

/// The maximum number of idle connections to the pods of one namespace. They count against its
/// connection limit.
const IDLE_PER_NAMESPACE_MAX: usize = 256;
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a connection gets to become ready for the next request.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of response bytes that the client has not read yet. This also limits the size
/// of response headers.
const BUFFER_BYTES: u32 = 128 * 1024;

/// The handle of one connection, which closes when this is dropped and its response has ended.
pub(super) enum Sender {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

impl Sender {
    pub(super) async fn handshake(
        socket: Box<dyn Socket>,
        protocol: Protocol,
        tasks: &Tasks,
    ) -> hyper::Result<Self> {
        let socket = TokioIo::new(socket);
        // Connection errors are reported through the request.
        Ok(match protocol {
            Protocol::Http1 => {
                let mut builder = http1::Builder::new();
                builder.max_buf_size(BUFFER_BYTES as usize);
                builder.max_headers(HEADERS_MAX).preserve_header_case(true);
                builder.allow_spaces_after_header_name_in_responses(true);
                builder.ignore_invalid_headers_in_responses(true);
                let (sender, connection) = builder.handshake(socket).await?;
                let connection = connection.with_upgrades();
                tasks.spawn("proxy backend", OnExit::Log, async { drop(connection.await) });
                Self::Http1(sender)
            }
            Protocol::Http2 => {
                let mut builder = http2::Builder::new(Executor(tasks.clone()));
                builder.initial_stream_window_size(BUFFER_BYTES).max_header_list_size(BUFFER_BYTES);
                let (sender, connection) = builder.handshake(socket).await?;
                tasks.spawn("proxy backend", OnExit::Log, async { drop(connection.await) });
                Self::Http2(sender)
            }
        })
    }

    /// Sends a request. The error contains the request if none of it was sent.
    pub(super) async fn send(
        &mut self,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Body>>> {
        match self {
            Self::Http1(sender) => sender.try_send_request(request).await,
            Self::Http2(sender) => sender.try_send_request(request).await,
        }
    }

    fn is_ready(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_ready(),
            Self::Http2(sender) => sender.is_ready(),
        }
    }

    async fn ready(&mut self) -> hyper::Result<()> {
        match self {
            Self::Http1(sender) => sender.ready().await,
            Self::Http2(sender) => sender.ready().await,
        }
    }
}

/// Identifies the connections that are interchangeable.
pub(super) trait PoolKey: PartialEq + Send + 'static {
    /// The group that shares a limit of idle connections.
    fn namespace(&self) -> &str;
}

impl PoolKey for Endpoint {
    fn namespace(&self) -> &str {
        &self.namespace
    }
}

struct Idle<K> {
    endpoint: K,
    sender: Sender,
    since: Instant,
}

/// The idle connections.
pub(super) struct Pool<K = Endpoint> {
    /// Idle connections by namespace, oldest first.
    by_namespace: Mutex<HashMap<String, VecDeque<Idle<K>>>>,
    tasks: Tasks,
}

/// A connection whose response is being read. It goes back to the pool when this is dropped, if it can be used again.
pub(super) struct Lease<K: PoolKey = Endpoint> {
    pool: Arc<Pool<K>>,
    connection: Option<(K, Sender)>,
}

impl<K: PoolKey> Pool<K> {
    pub(super) fn start(tasks: &Tasks, idle_timeout: Duration) -> Arc<Self> {
        let pool = Arc::new(Self { by_namespace: Mutex::default(), tasks: tasks.clone() });
        let shared_pool = Arc::clone(&pool);
        let stopping = tasks.token();
        tasks.spawn("proxy pool", OnExit::StopProcess, async move {
            while stopping.run_until_cancelled(tokio::time::sleep(SWEEP_INTERVAL)).await.is_some() {
                shared_pool.lock().retain(|_, idle| {
                    idle.retain(|entry| {
                        entry.sender.is_ready() && entry.since.elapsed() < idle_timeout
                    });
                    !idle.is_empty()
                });
            }
            shared_pool.lock().clear();
        });
        pool
    }

    /// Takes the most recently used idle connection to the endpoint.
    pub(super) fn take(&self, endpoint: &K) -> Option<Sender> {
        let mut by_namespace = self.lock();
        let idle = by_namespace.get_mut(endpoint.namespace())?;
        let index = idle
            .iter()
            .rposition(|entry| entry.endpoint == *endpoint && entry.sender.is_ready())?;
        idle.remove(index).map(|entry| entry.sender)
    }

    pub(super) fn lease(self: &Arc<Self>, endpoint: K, sender: Sender) -> Lease<K> {
        Lease { pool: Arc::clone(self), connection: Some((endpoint, sender)) }
    }

    fn put(&self, endpoint: K, sender: Sender) {
        let mut by_namespace = self.lock();
        let idle = by_namespace.entry(endpoint.namespace().to_owned()).or_default();
        if idle.len() >= IDLE_PER_NAMESPACE_MAX {
            idle.pop_front();
        }
        idle.push_back(Idle { endpoint, sender, since: Instant::now() });
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, VecDeque<Idle<K>>>> {
        self.by_namespace.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: PoolKey> Drop for Lease<K> {
    fn drop(&mut self) {
        let Some((endpoint, mut sender)) = self.connection.take() else { return };
        if self.pool.tasks.token().is_cancelled() {
            return;
        }
        if sender.is_ready() {
            return self.pool.put(endpoint, sender);
        }
        // The connection's task may not have seen the end of the response yet.
        let pool = Arc::clone(&self.pool);
        self.pool.tasks.spawn("proxy release", OnExit::Log, async move {
            if let Ok(Ok(())) = tokio::time::timeout(RELEASE_TIMEOUT, sender.ready()).await {
                pool.put(endpoint, sender);
            }
        });
    }
}
