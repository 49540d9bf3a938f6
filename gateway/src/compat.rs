//! Compatibility APIs of other sandbox systems. Their sandboxes are pods, and each request is
//! translated into SDK calls with its caller's credential.

mod body;
mod boxrun;
mod credential;
mod drain;
mod e2b;
pub mod fastpath;
mod multipart;
pub(crate) mod pods;

use std::sync::Arc;

use axum::body::Body;
use boss_base::{clock::Clock, tasks::Tasks};
use boss_client::Client;
use boss_proto::{
    intent::SandboxClass,
    quantity::{Bytes, MilliCpu},
};
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response, StatusCode, request::Parts};
use serde_json::json;

pub use self::{
    boxrun::IMAGE_ALIASES as BOXRUN_IMAGE_ALIASES,
    credential::Access,
    e2b::{AccessTokens, events as e2b_events},
};
use crate::origin;

/// The operator's settings for the compatibility APIs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The class of all sandboxes. Containers get a user namespace.
    pub class: SandboxClass,
    /// The image of E2B's templates `base` and `code-interpreter-v1`.
    pub e2b_image: String,
    /// The metadata key with which an E2B request names its image.
    pub e2b_image_key: Option<String>,
    /// The CPU that a sandbox reserves, unless its limit is lower.
    pub cpu_request: MilliCpu,
    /// The memory that a sandbox reserves, unless its limit is lower.
    pub memory_request: Bytes,
}

impl Settings {
    /// The default of [`Settings::e2b_image`]. E2B's SDK needs bash, and `run_code` python3.
    pub const E2B_IMAGE: &str = "python:3.12";

    /// Parses a CPU request. A request of 0 would reserve the whole limit.
    pub fn parse_cpu_request(text: &str) -> Result<MilliCpu, String> {
        let request = text.parse().ok().filter(|MilliCpu(millis)| *millis > 0);
        request.ok_or_else(|| format!("must be a quantity of at least 1m, not {text:?}"))
    }

    /// Parses a memory request.
    pub fn parse_memory_request(text: &str) -> Result<Bytes, String> {
        let request = text.parse().ok().filter(|Bytes(bytes)| *bytes >= 1 << 20);
        request.ok_or_else(|| format!("must be a quantity of at least 1Mi, not {text:?}"))
    }

    /// Parses the name of a class that runs container images.
    pub fn parse_class(text: &str) -> Result<SandboxClass, String> {
        match SandboxClass::from_user(text) {
            Ok(class @ (SandboxClass::Container | SandboxClass::Microvm | SandboxClass::Vm)) => {
                Ok(class)
            }
            _ => Err(format!("must be container, microvm or vm, not {text:?}")),
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        // These sandboxes are mostly idle, so they reserve little.
        Self {
            class: SandboxClass::Container,
            e2b_image: Self::E2B_IMAGE.to_owned(),
            e2b_image_key: None,
            cpu_request: MilliCpu(10),
            memory_request: Bytes(32 << 20),
        }
    }
}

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
    #[must_use]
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
    #[must_use]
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
