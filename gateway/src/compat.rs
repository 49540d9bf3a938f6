//! Compatibility APIs of other sandbox systems. Their sandboxes are pods, and each request is
//! translated into SDK calls with its caller's credential.

mod body;
mod boxrun;
mod credential;
mod drain;
mod e2b;
pub mod fastpath;
mod multipart;
mod pods;

use std::sync::Arc;

use axum::body::Body;
use boss_base::{clock::Clock, tasks::Tasks};
use boss_client::Client;
pub use boss_compat::Settings;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response, StatusCode, request::Parts};
use serde_json::json;

pub use self::{
    boxrun::IMAGE_ALIASES as BOXRUN_IMAGE_ALIASES, credential::Access, e2b::AccessTokens,
};
use crate::origin;

/// The configuration of the compatibility APIs.
pub struct Config {
    /// The cluster client. See [`Access`] for the credential that it carries.
    pub client: Client,
    /// The identity under which requests act.
    pub access: Access,
    /// The sandbox settings.
    pub settings: Settings,
    /// The reverse forwards of E2B sandboxes.
    pub reverse: boss_client::reverse::LabelledForwards,
    /// The clock for expiry times and random names.
    pub clock: Arc<dyn Clock>,
    /// The owner of background tasks that outlive a request.
    pub tasks: Tasks,
}

/// The handler of all compatibility APIs. Clones share their state.
#[derive(Clone)]
pub struct Api(Arc<ApiState>);

struct ApiState {
    config: Config,
    e2b: e2b::E2bState,
}

/// The API that a request belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    BoxRun,
    FastPath,
    FastPathV2,
    E2b,
    /// E2B's requests into a sandbox, which carry a sandbox token.
    E2bSandbox,
    /// E2B's file calls on a volume, which carry a sandbox token too.
    E2bVolume,
}

impl Route {
    fn from_path(path: &str) -> Option<Self> {
        let first = path.split('/').nth(1).unwrap_or_default();
        match first {
            "v1" => Some(Self::BoxRun),
            fastpath::SERVICE => Some(Self::FastPath),
            fastpath::v2::SERVICE => Some(Self::FastPathV2),
            "events" | "sandboxes" | "secrets" | "snapshots" | "templates" | "volumes" | "v2"
            | "v3" => Some(Self::E2b),
            "volumecontent" => Some(Self::E2bVolume),
            "health"
            | "files"
            | "execute"
            | "contexts"
            | "uploads"
            | "process.Process"
            | "filesystem.Filesystem" => Some(Self::E2bSandbox),
            _ => None,
        }
    }
}

impl Api {
    /// Creates the handler.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self::with_tokens(config, Arc::default())
    }

    /// Creates the handler on a server, which shares its access tokens with the other servers.
    #[must_use]
    pub fn with_tokens(config: Config, tokens: Arc<AccessTokens>) -> Self {
        Self(Arc::new(ApiState { config, e2b: e2b::E2bState::new(tokens) }))
    }

    /// Whether the path belongs to one of these APIs.
    #[must_use]
    pub fn has_path(path: &str) -> bool {
        Route::from_path(path).is_some()
    }

    /// Handles one request. Its extensions are forwarded with every RPC that it causes. The future
    /// is boxed so that its code is generated only once, in this crate.
    pub fn serve(self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        drain::with_drain(request, move |request| self.route(request)).boxed()
    }

    fn route(self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        let (parts, body) = request.into_parts();
        let route = Route::from_path(parts.uri.path());
        // Sandbox routes need no origin check: unlike a certificate, a sandbox token is never sent
        // automatically by a browser.
        if route != Some(Route::E2bSandbox) && origin::is_cross_origin(&parts) {
            return reject(StatusCode::FORBIDDEN, "requests from another origin are not allowed");
        }
        let request = Request::from_parts(parts, body);
        match route {
            Some(Route::BoxRun) => boxrun::serve(self, request).boxed(),
            Some(Route::FastPath) => fastpath::serve(self, request).boxed(),
            Some(Route::FastPathV2) => fastpath::v2::serve(self, request).boxed(),
            Some(Route::E2b) => e2b::serve(self, request).boxed(),
            Some(Route::E2bSandbox) => e2b::serve_sandbox(self, request).boxed(),
            Some(Route::E2bVolume) => e2b::serve_volume(self, request).boxed(),
            None => reject(StatusCode::NOT_FOUND, "unknown API path"),
        }
    }

    /// Handles a request into a sandbox, authenticated only by its sandbox token.
    pub fn serve_sandbox(self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        drain::with_drain(request, move |request| e2b::serve_sandbox(self, request).boxed()).boxed()
    }

    /// Whether a request to the listener for sandbox traffic is for [`Api::serve_sandbox`], and not for a port of a sandbox.
    pub(crate) fn is_for_sandbox_api(request: &Parts) -> bool {
        e2b::targets_emulated_port(request)
    }

    /// Whether a request to a server's sandbox proxy is for [`Api::serve_sandbox`].
    #[must_use]
    pub fn is_sdk_request(request: &Parts) -> bool {
        e2b::is_sdk_request(request)
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.0.config.clock
    }

    pub(crate) fn tasks(&self) -> &Tasks {
        &self.0.config.tasks
    }

    fn settings(&self) -> &Settings {
        &self.0.config.settings
    }
}

/// Returns an error response that the clients of all these APIs can display.
pub(crate) fn reject(status: StatusCode, message: &str) -> BoxFuture<'static, Response<Body>> {
    let error = json!({ "code": status.as_u16(), "message": message });
    std::future::ready(body::reply(status, &error)).boxed()
}
