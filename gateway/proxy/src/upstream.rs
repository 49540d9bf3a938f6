//! The HTTP client with which a server reaches webhooks, extension API servers and proxied pods.
//! The caller opens each connection. Redirects are never followed.

mod tls;

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use boss_base::tasks::{OnExit, Tasks};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{
    Request, Response, StatusCode, Uri, Version,
    header::{ACCEPT, CONTENT_TYPE, EXPECT, HOST, UPGRADE},
};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

pub use self::tls::{Trust, connect_tls};
use super::{
    Failure, Protocol, Socket, headers,
    pool::{Pool, PoolKey, Sender},
    revocation,
};

/// The size limit of a response to [`HttpClient::post_json`].
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The limits within which an unwanted body is read, so that its connection can be reused.
const DRAINED_BYTES_MAX: usize = 16 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTP/1.1 client that keeps idle connections.
pub struct HttpClient {
    pool: Arc<Pool<String>>,
    tasks: Tasks,
}

impl PoolKey for String {
    fn namespace(&self) -> &str {
        self
    }
}

impl HttpClient {
    /// Creates a client whose connections belong to `tasks`.
    #[must_use]
    pub fn start(tasks: &Tasks) -> Self {
        Self { pool: Pool::start(tasks, IDLE_TIMEOUT), tasks: tasks.clone() }
    }

    /// Posts JSON and returns the body of a successful response. Uses an idle connection with the
    /// same `key`, or else `connect`. The request is sent again if the idle connection fails.
    pub async fn post_json(
        &self,
        key: String,
        url: &Uri,
        body: Bytes,
        connect: BoxFuture<'_, Result<Box<dyn Socket>, String>>,
    ) -> Result<Bytes, String> {
        let (head, body, sender) = self.post(&key, url, &[], body, connect).await?;
        if !head.status.is_success() {
            return Err(format!("the response has status {}", head.status));
        }
        let body = axum::body::to_bytes(body, RESPONSE_BYTES_MAX).await;
        let body = body.map_err(|error| format!("the response cannot be read: {error}"))?;
        drop(self.pool.lease(key, sender));
        Ok(body)
    }

    /// Like [`Self::post_json`], with more headers, for a caller that needs only the head of the
    /// response, whatever its status.
    pub async fn notify(
        &self,
        key: String,
        url: &Uri,
        headers: &[(&'static str, String)],
        body: Bytes,
        connect: BoxFuture<'_, Result<Box<dyn Socket>, String>>,
    ) -> Result<http::response::Parts, String> {
        let (head, body, sender) = self.post(&key, url, headers, body, connect).await?;
        let drained = axum::body::to_bytes(body, DRAINED_BYTES_MAX);
        if let Ok(Ok(_)) = tokio::time::timeout(DRAIN_TIMEOUT, drained).await {
            drop(self.pool.lease(key, sender));
        }
        Ok(head)
    }

    async fn post(
        &self,
        key: &str,
        url: &Uri,
        headers: &[(&'static str, String)],
        body: Bytes,
        connect: BoxFuture<'_, Result<Box<dyn Socket>, String>>,
    ) -> Result<(http::response::Parts, Body, Sender), String> {
        let mut reused = None;
        if let Some(mut sender) = self.pool.take(&key.to_owned()) {
            let request = json_request(url, headers, body.clone())?;
            reused = sender.send(request).await.ok().map(|response| (response, sender));
        }
        let (response, sender) = match reused {
            Some(exchange) => exchange,
            None => {
                let socket = connect.await?;
                let handshake = Box::pin(Sender::handshake(socket, Protocol::Http1, &self.tasks));
                let mut sender = handshake.await.map_err(|error| error.to_string())?;
                let request = json_request(url, headers, body)?;
                let response = sender.send(request).await;
                (response.map_err(|error| error.into_error().to_string())?, sender)
            }
        };
        let (head, body) = response.into_parts();
        Ok((head, Body::new(body), sender))
    }
}

fn json_request(
    url: &Uri,
    headers: &[(&'static str, String)],
    body: Bytes,
) -> Result<Request<Body>, String> {
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    let request = Request::post(format!("{}{query}", url.path()));
    headers
        .iter()
        .fold(request, |request, (name, value)| request.header(*name, value))
        .header(HOST, url.authority().map_or("", |authority| authority.as_str()))
        .header(CONTENT_TYPE, "application/json")
        .header(ACCEPT, "application/json")
        .body(Body::from(body))
        .map_err(|error| error.to_string())
}

/// Forwards a client's request over a new connection and streams the response, or the upgraded
/// connection, until `revoked` resolves. No `Connection` header can remove the `trusted` headers.
pub async fn forward(
    socket: Box<dyn Socket>,
    mut request: Request<Body>,
    trusted: http::HeaderMap,
    revoked: BoxFuture<'static, ()>,
    tasks: &Tasks,
) -> Result<Response<Body>, Failure> {
    let revoked = revoked.shared();
    let upgrade =
        request.extensions_mut().remove::<OnUpgrade>().zip(headers::upgrade(request.headers()));
    *request.version_mut() = Version::HTTP_11;
    headers::remove_hop_by_hop(request.headers_mut());
    request.headers_mut().remove(EXPECT);
    request.headers_mut().extend(trusted);
    if let Some((_, protocols)) = &upgrade {
        headers::set_upgrade(request.headers_mut(), protocols.clone());
    }
    let request = request.map(|body| revocation::guard(body, Some(&revoked)));
    let handshake = Box::pin(Sender::handshake(socket, Protocol::Http1, tasks));
    let mut sender = handshake.await.map_err(|_| Failure::BadResponse)?;
    let mut response = tokio::select! {
        response = sender.send(request) => response.map_err(|_| Failure::BadResponse)?,
        () = revoked.clone() => return Err(Failure::Forbidden),
    };
    *response.version_mut() = Version::default();
    let chosen = response.headers().get(UPGRADE).cloned();
    headers::remove_hop_by_hop(response.headers_mut());
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response.map(|body| revocation::guard(Body::new(body), Some(&revoked))));
    }
    let (client, offered) = upgrade.ok_or(Failure::BadResponse)?;
    let pod = hyper::upgrade::on(&mut response);
    let stopping = tasks.token();
    tasks.spawn("proxy upgrade", OnExit::Log, async move {
        tokio::select! {
            () = relay(client, pod) => {}
            () = revoked => {}
            () = stopping.cancelled() => {}
        }
    });
    headers::set_upgrade(response.headers_mut(), chosen.unwrap_or(offered));
    Ok(response.map(|_| Body::empty()))
}

async fn relay(client: OnUpgrade, pod: OnUpgrade) {
    let Ok((client, pod)) = tokio::try_join!(client, pod) else { return };
    let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(pod)).await;
}
