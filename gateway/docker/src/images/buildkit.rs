//! The part of BuildKit's gRPC API that buildx needs to build a Dockerfile. See decision 0156.

mod files;
mod messages;
mod progress;
mod session;
mod solve;

use std::{
    collections::HashMap,
    convert::Infallible,
    sync::{Arc, Mutex, PoisonError},
};

use axum::{
    Extension, Router,
    extract::{Request, State},
    response::{IntoResponse, Response},
    routing::post,
};
use futures_util::{FutureExt, StreamExt, future::ready, stream};
use http::{
    StatusCode,
    header::{CONNECTION, UPGRADE},
};
use hyper::{body::Incoming, server::conn::http2};
use hyper_util::rt::TokioExecutor;
use prost::Message;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, server::Grpc};
use tonic_prost::ProstCodec;

use self::{
    messages::{
        Capability, FrontendRequest, FrontendResponse, ListWorkersResponse, PongResponse,
        ReturnRequest, SolveRequest, SolveResponse, StatusResponse,
    },
    progress::Progress,
    session::Sessions,
};
use crate::{
    engine::Engine,
    error::{Error, Result},
};

const BUILD_ID_HEADER: &str = "buildkit-controlapi-buildid";
const CAPABILITIES: [&str; 4] = ["solve.base", "return", "returnmap", "proto.refarray"];
const QUEUED_UPDATES_MAX: usize = 16;

type GrpcRequest = http::Request<Incoming>;
type GrpcResponse = http::Response<tonic::body::Body>;

pub(super) fn routes() -> Router<Engine> {
    Router::new()
        .route("/grpc", post(accept))
        .route("/session", post(session::accept))
        .layer(Extension(Sessions::default()))
}

/// One connection of a client, which may run several builds.
struct Connection {
    engine: Engine,
    sessions: Sessions,
    builds: Mutex<HashMap<String, BuildChannels>>,
}

/// Connects the concurrent calls of one build, which arrive in any order.
struct BuildChannels {
    /// The result that the client has sent with `Return`.
    returned: watch::Sender<Option<Result<()>>>,
    progress_sender: Option<mpsc::Sender<StatusResponse>>,
    progress_receiver: Option<mpsc::Receiver<StatusResponse>>,
}

async fn accept(
    State(engine): State<Engine>,
    Extension(sessions): Extension<Sessions>,
    request: Request,
) -> Response {
    let upgrade = hyper::upgrade::on(request);
    let connection =
        Arc::new(Connection { engine: engine.clone(), sessions, builds: Mutex::default() });
    let service = hyper::service::service_fn(move |request: GrpcRequest| {
        Arc::clone(&connection).respond(request).map(Ok::<_, Infallible>).boxed()
    });
    engine.spawn("docker buildkit", async move {
        let Ok(stream) = upgrade.await else { return };
        // Clients also connect only to detect BuildKit.
        let _ = http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await;
    });
    switch_to_http2()
}

fn switch_to_http2() -> Response {
    (StatusCode::SWITCHING_PROTOCOLS, [(CONNECTION, "Upgrade"), (UPGRADE, "h2c")]).into_response()
}

impl Connection {
    async fn respond(self: Arc<Self>, request: GrpcRequest) -> GrpcResponse {
        let path = request.uri().path().to_owned();
        match path.trim_start_matches("/moby.buildkit.v1.") {
            "Control/ListWorkers" => {
                let response = ListWorkersResponse { workers: vec!["boss".to_owned()] };
                unary(request, |(): ()| ready(Ok(response.clone()))).await
            }
            "Control/Solve" => unary(request, |solve| self.solve(solve).boxed()).await,
            "Control/Status" => self.follow(request).await,
            "frontend.LLBBridge/Ping" => {
                let enable = |id: &str| Capability { id: id.to_owned(), enabled: true };
                let response = PongResponse { capabilities: CAPABILITIES.map(enable).into() };
                unary(request, |(): ()| ready(Ok(response.clone()))).await
            }
            "frontend.LLBBridge/Solve" => unary(request, |call| ready(check_frontend(&call))).await,
            "frontend.LLBBridge/Return" => {
                let id = header(request.headers(), BUILD_ID_HEADER);
                let record = |returned: ReturnRequest| {
                    let result =
                        returned.error.map_or(Ok(()), |error| Err(Error::invalid(error.message)));
                    self.with_build(&id, |build| build.returned.send_replace(Some(result)));
                    ready(Ok(()))
                };
                unary(request, record).await
            }
            method => {
                let error = Error::unsupported(method, "use buildx only to build images");
                status(Code::Unimplemented, error).into_http()
            }
        }
    }

    async fn solve(&self, request: SolveRequest) -> Result<SolveResponse> {
        let (mut returned, sender) = self.with_build(&request.build_id, |build| {
            (build.returned.subscribe(), build.progress_sender.take())
        });
        if request.definition.is_some() {
            return Err(Error::unsupported("an LLB definition", "build from a local Dockerfile"));
        }
        let sender = sender.ok_or_else(|| Error::conflict("the build has already started"))?;
        let result = returned.wait_for(Option::is_some).await.map_err(Error::internal)?.clone();
        result.transpose()?;
        // buildx runs an empty build to learn the capabilities.
        if request.options.is_empty() {
            return Ok(SolveResponse::default());
        }
        let progress = Progress::new(&self.engine, &request.build_id, sender);
        let session = self.sessions.get(&request.session).await?;
        solve::run(&self.engine, &session, &request, progress).await
    }

    async fn follow(&self, request: GrpcRequest) -> GrpcResponse {
        let service = tower::service_fn(|id: tonic::Request<String>| {
            let receiver = self.with_build(id.get_ref(), |build| build.progress_receiver.take());
            let updates = stream::iter(receiver).flat_map(ReceiverStream::new).map(Ok::<_, Status>);
            ready(Ok::<_, Status>(tonic::Response::new(updates)))
        });
        let codec = ProstCodec::<StatusResponse, String>::default();
        Grpc::new(codec).server_streaming(service, request).await
    }

    fn with_build<T>(&self, id: &str, access: impl FnOnce(&mut BuildChannels) -> T) -> T {
        let mut builds = self.builds.lock().unwrap_or_else(PoisonError::into_inner);
        access(builds.entry(id.to_owned()).or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(QUEUED_UPDATES_MAX);
            BuildChannels {
                returned: watch::Sender::new(None),
                progress_sender: Some(sender),
                progress_receiver: Some(receiver),
            }
        }))
    }
}

/// Accepts the build of a Dockerfile. It runs in `Control.Solve`, which has the same options.
fn check_frontend(request: &FrontendRequest) -> Result<FrontendResponse> {
    if request.options.contains_key("requestid") {
        return Err(Error::unsupported("--call or --check", "leave it out"));
    }
    if !request.options.contains_key("filename") {
        return Err(Error::unsupported("an LLB definition", "build from a local Dockerfile"));
    }
    Ok(FrontendResponse { result: Some(()) })
}

async fn unary<In, Out, Reply>(request: GrpcRequest, handle: impl Fn(In) -> Reply) -> GrpcResponse
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    Reply: Future<Output = Result<Out>>,
{
    let service = tower::service_fn(|request: tonic::Request<In>| {
        handle(request.into_inner()).map(|result| {
            result.map(tonic::Response::new).map_err(|error| status(Code::Unknown, error))
        })
    });
    Grpc::new(ProstCodec::<Out, In>::default()).unary(service, request).await
}

#[expect(clippy::disallowed_methods, reason = "the only place of this crate that creates a status")]
fn status(code: Code, error: Error) -> Status {
    Status::new(code, error.message)
}

fn header(headers: &http::HeaderMap, name: &str) -> String {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
}
