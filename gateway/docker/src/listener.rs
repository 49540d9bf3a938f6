//! Serves the API on a Unix socket, only to the user who runs this process.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    response::{IntoResponse, Response},
};
use futures_util::FutureExt;
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::net::{UnixListener, UnixStream};
use tower::ServiceExt;

use crate::{
    containers,
    engine::{Config, Shared},
    error::Error,
    events, images, networks, system, volumes,
};

/// The delay after a failed accept, which is most likely due to a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Serves the Docker Engine API until the tasks of the configuration stop.
pub fn serve(listener: UnixListener, config: Config) {
    let engine = Arc::new(Shared::new(config));
    let router: Router = system::routes()
        .merge(containers::routes())
        .merge(events::routes())
        .merge(images::routes())
        .merge(networks::routes())
        .merge(volumes::routes())
        .fallback(unknown_route)
        .with_state(engine.clone());
    engine.clone().spawn("docker listener", async move {
        events::start(&engine);
        engine.spawn("docker auto-remove", containers::resume_auto_removal(engine.clone()));
        loop {
            let stream = accept(&listener).await;
            let router = router.clone();
            let service = service_fn(move |request| respond(router.clone(), request).boxed());
            let connection = http1::Builder::new()
                .title_case_headers(true)
                .serve_connection(TokioIo::new(stream), service);
            engine.spawn("docker connection", connection.with_upgrades().map(drop));
        }
    });
}

async fn accept(listener: &UnixListener) -> UnixStream {
    let owner = rustix::process::geteuid().as_raw();
    loop {
        match listener.accept().await {
            Ok((stream, _)) if stream.peer_cred().is_ok_and(|peer| peer.uid() == owner) => {
                return stream;
            }
            Ok(_) => {}
            Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
        }
    }
}

async fn respond(router: Router, mut request: Request<Incoming>) -> Result<Response, Infallible> {
    if let Some(uri) = without_version(request.uri()) {
        *request.uri_mut() = uri;
    }
    let mut response = router.oneshot(request.map(Body::new)).await?;
    let headers = response.headers_mut();
    headers.insert("api-version", HeaderValue::from_static(system::API_VERSION));
    headers.insert("ostype", HeaderValue::from_static("linux"));
    Ok(response)
}

/// Removes the prefix `/v1.NN`. All versions get the same responses.
fn without_version(uri: &Uri) -> Option<Uri> {
    let rest = uri.path_and_query()?.as_str().strip_prefix("/v1.")?;
    rest.trim_start_matches(|c: char| c.is_ascii_digit()).parse().ok()
}

async fn unknown_route(method: Method, uri: Uri) -> Response {
    // An untyped `docker inspect` tries each kind of object, and continues only after these codes.
    let status = match uri.path().split('/').nth(1) {
        Some("containers") => StatusCode::NOT_IMPLEMENTED,
        Some("swarm" | "nodes" | "services" | "tasks" | "secrets" | "configs") => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        _ => StatusCode::NOT_FOUND,
    };
    let route = format!("{method} {}", uri.path());
    Error { status, ..Error::unsupported(route, "see \"Migrate from Docker\" in the manual") }
        .into_response()
}
