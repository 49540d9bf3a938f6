//! The Kubernetes REST API. It translates requests and responses; the server authenticates,
//! authorizes and audits.

mod authentication;
mod body;
mod custom;
mod delete;
mod discovery;
mod export_cache;
mod list;
mod metrics;
mod options;
mod protobuf;
pub mod proxy;
mod representation;
mod request;
mod response;
mod reviews;
mod route;
mod secret_values;
mod selectors;
pub(crate) mod status;
pub(crate) mod streams;
mod token;
mod watch;
mod write;

use std::{num::NonZero, sync::Arc, thread};

use axum::body::Body;
use boss_base::{
    clock::Clock,
    shares::{Share, Shares},
    tasks::Tasks,
};
use boss_client::Client;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, request::Parts};
use tokio::sync::Semaphore;

pub use self::custom::Catalog;
pub(crate) use self::response::add_warnings;
use self::{
    export_cache::ExportCache,
    request::{ApiRequest, Params},
    route::{Public, Route, Subresource, Target},
    status::Status,
};

/// The services that the API needs from the binary that mounts it.
pub trait Host: Send + Sync + 'static {
    /// Returns the caller's uid, if the request's credential is known to be valid. Otherwise the
    /// API asks the cluster, which also audits a rejection. A uid only permits discovery and
    /// reading the request's body.
    fn identify(&self, request: &Parts) -> Option<String>;

    /// Returns the result of this `/readyz` request.
    fn is_ready(&self, request: &Parts) -> BoxFuture<'static, bool>;

    /// Returns the definitions of custom resources. Without them, only built-in kinds are served.
    fn catalog(&self) -> Option<&dyn Catalog> {
        None
    }

    /// Returns the forwarder of the requests that pods answer, if the host has tunnels to them.
    fn forwarder(&self) -> Option<&dyn proxy::Forwarder> {
        None
    }
}

/// The configuration of the API.
pub struct Config {
    /// A client without an identity. Each request adds its caller's credential.
    pub client: Client,
    /// The binary that mounts the API.
    pub host: Box<dyn Host>,
    /// The clock for ages in tables, and for timeouts.
    pub clock: Arc<dyn Clock>,
    /// Owns upgraded connections and the encoding of lists.
    pub tasks: Tasks,
}

/// The API's request handler. Clones share its limits.
#[derive(Clone)]
pub struct Api(Arc<ApiState>);

struct ApiState {
    config: Config,
    /// Bytes of request bodies, by caller.
    bodies: Shares,
    /// Bytes of lists that are encoded and not yet sent, by caller.
    unsent: Shares,
    /// Limits the number of threads that encode list pages.
    encoders: Semaphore,
    exports: ExportCache,
}

impl Api {
    /// Creates the handler.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let cpus = thread::available_parallelism().map_or(1, NonZero::get);
        Self(Arc::new(ApiState {
            exports: ExportCache::start(&config.tasks),
            config,
            bodies: Shares::new(body::LIMITS),
            unsent: Shares::new(list::LIMITS),
            encoders: Semaphore::new(cpus),
        }))
    }

    /// Handles one request. Its extensions are forwarded with every RPC that it causes, so they
    /// should hold the client's address and certificate.
    pub async fn serve(self, request: Request<Body>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        self.try_serve(parts, body).await.unwrap_or_else(Status::into_response)
    }

    async fn try_serve(self, parts: Parts, body: Body) -> Result<Response<Body>, Status> {
        authentication::check_headers(&parts)?;
        if let Some(public) = Public::parse(parts.uri.path()) {
            return self.serve_public(public, &parts).await;
        }
        let (client, caller) = authentication::authenticate(&self.0.config, &parts).await?;
        self.serve_or_forward(client, caller, parts, body).await
    }

    pub(crate) fn config(&self) -> &Config {
        &self.0.config
    }

    /// Returns a client that acts as the request's caller, and the caller's uid.
    pub(crate) async fn authenticate(&self, request: &Parts) -> Result<(Client, String), Status> {
        authentication::check_headers(request)?;
        authentication::authenticate(&self.0.config, request).await
    }

    /// Reads a whole body, which counts against the caller's share of memory.
    pub(crate) async fn read_body(
        &self,
        body: Body,
        caller: &str,
    ) -> Result<(Bytes, Option<Share>), Status> {
        body::read(body, &self.0.bodies, caller).await
    }

    /// Handles a request whose caller is already authenticated.
    pub(crate) async fn serve_as(
        self,
        client: Client,
        caller: String,
        parts: Parts,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        let (body, _share) = self.read_body(body, &caller).await?;
        let (client, collected) = client.collect_warnings();
        let params = Params::parse(parts.uri.query().unwrap_or_default());
        let mut call = ApiRequest {
            api: self.0,
            client,
            caller,
            parts,
            params,
            body,
            warnings: Vec::new(),
            custom: None,
        };
        let route = custom::route(&mut call).await?;
        let result = dispatch(&mut call, route).await;
        let mut response = result
            .unwrap_or_else(|status| status.with_custom_kind(call.custom.as_ref()).into_response());
        response::add_warnings(&mut response, call.warnings.into_iter().chain(collected.take()));
        Ok(response)
    }

    async fn serve_public(
        &self,
        public: Public,
        request: &Parts,
    ) -> Result<Response<Body>, Status> {
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return Err(Status::method_not_allowed());
        }
        Ok(match public {
            Public::Version => response::json(StatusCode::OK, &discovery::version()),
            Public::Ready if !self.0.config.host.is_ready(request).await => {
                response::text(StatusCode::INTERNAL_SERVER_ERROR, "not ready")
            }
            Public::Live | Public::Ready => response::text(StatusCode::OK, "ok"),
        })
    }
}

async fn dispatch(call: &mut ApiRequest, route: Route) -> Result<Response<Body>, Status> {
    match (route, call.parts.method.clone()) {
        (Route::Objects(target), method) => dispatch_objects(call, &target, &method).await,
        (Route::PodStream(pod, stream), _) => streams::serve(call, pod, stream).await,
        (Route::Document(document), Method::GET) => Ok(response::encoded(StatusCode::OK, document)),
        (Route::OpenApiV2, Method::GET) => discovery::openapi_v2(call).await,
        (Route::Metrics(key), Method::GET) => metrics::get(call, &key).await,
        (Route::Review(review), Method::POST) => reviews::create(call, review).await,
        (Route::Document(_) | Route::OpenApiV2 | Route::Metrics(_) | Route::Review(_), _) => {
            Err(Status::method_not_allowed())
        }
    }
}

async fn dispatch_objects(
    call: &mut ApiRequest,
    target: &Target,
    method: &Method,
) -> Result<Response<Body>, Status> {
    use Subresource::{EphemeralContainers, Eviction, Resize, Scale, Status as OfStatus, Token};
    if target.key.name.is_empty() {
        return match *method {
            Method::GET if call.params.flag("watch") => watch::watch(call, target).await,
            Method::GET => list::list(call, target).await,
            Method::POST if !target.spans_namespaces() => write::create(call, target).await,
            Method::DELETE if target.allows_delete_collection() => {
                delete::collection(call, target).await
            }
            _ => Err(Status::method_not_allowed()),
        };
    }
    match (target.subresource, method.clone()) {
        (None | Some(OfStatus | Scale | EphemeralContainers | Resize), Method::GET) => {
            list::get(call, target).await
        }
        (None | Some(OfStatus | Scale | EphemeralContainers | Resize), Method::PUT) => {
            write::replace(call, target).await
        }
        (None | Some(OfStatus | Scale | EphemeralContainers | Resize), Method::PATCH) => {
            write::patch(call, target).await
        }
        (None, Method::DELETE) => delete::object(call, target).await,
        (Some(Eviction), Method::POST) => delete::evict(call, &target.key).await,
        (Some(Token), Method::POST) => token::create(call, &target.key).await,
        (None | Some(OfStatus | Scale | EphemeralContainers | Resize | Eviction | Token), _) => {
            Err(Status::method_not_allowed())
        }
    }
}
