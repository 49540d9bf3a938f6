//! The streaming subresources of a pod: log, exec, attach and portforward. They go through
//! [`Sandbox`] with the caller's client, so the server authorizes them regardless of the HTTP
//! method.

mod channels;
#[cfg(test)]
mod fuzz;
mod log;
mod ports;
mod spdy;
mod spdy_session;
pub(crate) mod websocket;

use axum::body::Body;
use boss_base::tasks::Tasks;
use boss_client::{
    Client, Sandbox,
    sandbox::{self, Command},
};
use boss_proto::key::Key;
use http::{Method, Response, request::Parts};

use self::websocket::Handshake;
use super::{
    request::{ApiRequest, Params},
    route::PodStream,
    status::Status,
};

/// The prefix of the server's message when the pod exists but the container does not.
const NO_CONTAINER: &str = "the pod has no container";

/// An authenticated request for a streaming subresource.
struct StreamRequest<'a> {
    /// A client with the caller's credential.
    client: &'a Client,
    pod: Key,
    stream: PodStream,
    parts: &'a Parts,
    params: &'a Params,
    /// Owns the upgraded connection. Its token is cancelled at shutdown.
    tasks: &'a Tasks,
}

/// Handles a request for a streaming subresource.
pub(super) async fn serve(
    call: &ApiRequest,
    pod: Key,
    stream: PodStream,
) -> Result<Response<Body>, Status> {
    let ApiRequest { client, parts, params, api, .. } = call;
    let call = StreamRequest { client, pod, stream, parts, params, tasks: &api.config.tasks };
    let container = call.params.get("container").unwrap_or_default();
    let sandbox =
        Sandbox::named(call.client, &call.pod.namespace, &call.pod.name).container(container);
    let is_get = parts.method == Method::GET;
    match call.stream {
        PodStream::Log if is_get => log::serve(&call, sandbox).await,
        PodStream::Log => Err(Status::method_not_allowed()),
        _ if !is_get && parts.method != Method::POST => Err(Status::method_not_allowed()),
        PodStream::Exec | PodStream::Attach => {
            let upgrade = channels::Upgrade::parse(&call);
            channels::serve(&call, &sandbox, prefer_access_error(upgrade, &call, &sandbox).await?)
                .await
        }
        PodStream::PortForward => {
            check_access(&call, &sandbox).await?;
            ports::serve(&call, sandbox, Handshake::from_request(parts, ports::PROTOCOLS)?).await
        }
    }
}

/// Reports a missing permission or pod in preference to an invalid request. kubectl falls back to
/// SPDY after any rejection of a WebSocket, and shows only the second response.
async fn prefer_access_error<T>(
    parsed: Result<T, Status>,
    call: &StreamRequest<'_>,
    sandbox: &Sandbox,
) -> Result<T, Status> {
    if parsed.is_err() {
        check_access(call, sandbox).await?;
    }
    parsed
}

/// Checks access by sending an invalid request, which starts nothing: the server checks the
/// permissions, the pod and the container before it validates the request.
async fn check_access(call: &StreamRequest<'_>, sandbox: &Sandbox) -> Result<(), Status> {
    let result = match call.stream {
        PodStream::Exec => sandbox.spawn(Command::default()).await.map(drop),
        PodStream::Attach => sandbox.signal(u32::MAX).await,
        PodStream::PortForward => sandbox.dial(0).await.map(drop),
        PodStream::Log => Ok(()),
    };
    match result {
        Ok(()) | Err(sandbox::Error::Api(boss_client::Error::Invalid { .. })) => Ok(()),
        Err(error) => Err(to_status(&error, &call.pod)),
    }
}

/// Converts a sandbox error. As in kube-apiserver, a missing or stopped container is a bad request.
fn to_status(error: &sandbox::Error, pod: &Key) -> Status {
    let message = error.to_string();
    match (error, error.api()) {
        (sandbox::Error::NotRunning(_), _) => Status::bad_request(message),
        (sandbox::Error::NotFound(_), _) if message.starts_with(NO_CONTAINER) => {
            Status::bad_request(message)
        }
        (_, Some(error)) => Status::for_object(error, pod),
        (_, None) => Status::internal(message),
    }
}
