//! Receives the events of life cycle webhooks. It rejects some requests, so that they are retried.

use std::{
    convert::Infallible,
    io,
    sync::{Arc, Mutex, PoisonError},
};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::v1::LifecycleEvent;
use http_body_util::BodyExt;
use hyper::{
    Request, Response, StatusCode, body::Incoming, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpListener;

/// The section of `server.toml` that lets webhooks reach the receiver.
pub(in crate::explore) const SERVER_CONFIG: &str =
    "\n[lifecycle]\nwebhook_egress = ['127.0.0.1']\n";
/// One in this many requests is rejected.
const REJECTION_INTERVAL: usize = 7;

/// A running receiver. Clones share its events.
#[derive(Clone)]
pub(in crate::explore) struct LifecycleReceiver {
    pub(in crate::explore) url: String,
    received: Arc<Mutex<Received>>,
}

#[derive(Default)]
struct Received {
    requests: usize,
    events: Vec<LifecycleEvent>,
}

impl LifecycleReceiver {
    pub(in crate::explore) async fn start(tasks: &Tasks) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}/", listener.local_addr()?);
        let receiver = Self { url, received: Arc::default() };
        let (shared, connections) = (receiver.clone(), tasks.clone());
        tasks.spawn("lifecycle-receiver", OnExit::Log, async move {
            while let Ok((stream, _)) = listener.accept().await {
                let shared = shared.clone();
                let service = service_fn(move |request| shared.clone().receive(request));
                let served = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                connections
                    .spawn("lifecycle-connection", OnExit::Log, async { drop(served.await) });
            }
        });
        Ok(receiver)
    }

    /// Returns the accepted events of a sandbox, in the order of their first delivery.
    pub(in crate::explore) fn events_of(&self, sandbox_uid: &str) -> Vec<LifecycleEvent> {
        let received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        received.events.iter().filter(|event| event.sandbox_uid == sandbox_uid).cloned().collect()
    }

    async fn receive(self, request: Request<Incoming>) -> Result<Response<String>, Infallible> {
        let body = request.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        let mut body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let mut received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        received.requests += 1;
        let mut response = Response::default();
        match serde_json::from_value(body["data"].take()) {
            Ok(event) if received.events.contains(&event) => {}
            Ok(event) if !received.requests.is_multiple_of(REJECTION_INTERVAL) => {
                received.events.push(event);
            }
            _ => *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE,
        }
        Ok(response)
    }
}
