//! Serves `/metrics` over HTTP. A scrape renders the latest samples, and measures nothing.

use std::{convert::Infallible, io, iter, sync::Arc, time::Duration};

use boss_base::{
    constant_time,
    metric_definitions::node,
    tasks::Tasks,
    telemetry::{self, Definition},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE},
};
use http_body_util::{BodyExt, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::{Metrics, UsageRecorder, cadvisor, sampler, spawn, starts};

/// Further connections wait in the listen backlog.
const CONNECTIONS_MAX: usize = 16;
/// The time in which a client must send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which it must also read the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
const BUFFER_BYTES: usize = 64 * 1024;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

type Body = UnsyncBoxBody<Bytes, Infallible>;

struct Exporter {
    node: cadvisor::Node,
    usage: UsageRecorder,
    agent: telemetry::Metrics,
    token_hash: Option<Vec<u8>>,
}

/// Binds the address, installs the metrics recorder and starts serving.
pub(super) async fn start(
    config: &Metrics,
    node: cadvisor::Node,
    usage: UsageRecorder,
    tasks: &Tasks,
) -> io::Result<()> {
    let listener = TcpListener::bind(config.listen).await?;
    let address = listener.local_addr()?;
    let agent = telemetry::init_metrics().map_err(io::Error::other)?;
    node::ALL.iter().for_each(Definition::describe);
    starts::register();
    spawn(tasks, "metrics upkeep", run_upkeep(agent.clone()));
    let exporter = Exporter { node, usage, agent, token_hash: config.token_hash.clone() };
    spawn(tasks, "metrics listener", accept(listener, Arc::new(exporter), tasks.clone()));
    tracing::info!(%address, "serving metrics");
    Ok(())
}

async fn run_upkeep(agent: telemetry::Metrics) {
    let mut ticks = sampler::ticks();
    loop {
        ticks.tick().await;
        agent.run_upkeep();
    }
}

async fn accept(listener: TcpListener, exporter: Arc<Exporter>, tasks: Tasks) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let Ok((connection, _)) = listener.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let exporter = Arc::clone(&exporter);
        spawn(&tasks, "metrics scrape", async move {
            serve(connection, exporter).await;
            drop(slot);
        });
    }
}

async fn serve(connection: TcpStream, exporter: Arc<Exporter>) {
    let service = service_fn(move |request: Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(exporter.respond(&request)))
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT);
    builder.keep_alive(false).max_buf_size(BUFFER_BYTES);
    // The client reports a failed scrape.
    let _ =
        timeout(CONNECTION_TIMEOUT, builder.serve_connection(TokioIo::new(connection), service))
            .await;
}

impl Exporter {
    fn respond(&self, request: &Request<Incoming>) -> Response<Body> {
        let error =
            |status: StatusCode, message: &str| text(status, iter::once(format!("{message}\n")));
        if !self.is_authorized(request) {
            let mut response =
                error(StatusCode::UNAUTHORIZED, "send the bearer token of metrics.token_file");
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            return response;
        }
        if request.method() != Method::GET || request.uri().path() != "/metrics" {
            return error(StatusCode::NOT_FOUND, "this port serves only GET /metrics");
        }
        let (machine, pods) = self.usage.snapshot();
        let sandboxes: usize = pods.iter().map(|pod| pod.containers.len()).sum();
        metrics::gauge!(node::SANDBOXES).set(sandboxes as f64);
        let usage = cadvisor::render(&self.node, machine, &pods);
        text(StatusCode::OK, iter::once(self.agent.render()).chain(usage))
    }

    fn is_authorized(&self, request: &Request<Incoming>) -> bool {
        let Some(expected) = &self.token_hash else { return true };
        let header = request.headers().get(AUTHORIZATION);
        let token = header.and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        token.is_some_and(|token| constant_time::equal(&constant_time::sha256(token), expected))
    }
}

fn text(
    status: StatusCode,
    chunks: impl Iterator<Item = String> + Send + 'static,
) -> Response<Body> {
    let frames =
        stream::iter(chunks).map(|chunk| Ok::<_, Infallible>(Frame::data(Bytes::from(chunk))));
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    *response.status_mut() = status;
    let format = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, format);
    response
}
