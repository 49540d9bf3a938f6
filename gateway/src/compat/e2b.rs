//! E2B's API: the REST endpoints for sandboxes and templates, and the requests that its SDKs send
//! into a sandbox. The gateway handles those too, so images need no E2B agent.

mod build;
mod changes;
mod connect;
mod create;
mod download;
mod envd;
mod events;
mod files;
mod filesystem;
mod image_key;
mod interpreter;
mod legacy;
mod logs;
mod metrics;
mod network;
mod problem;
mod process;
mod queue;
mod retry;
mod sandboxes;
mod secrets;
mod start_limit;
mod templates;
mod tokens;
mod transfer;
mod upload;
mod volumes;
mod warm;
mod watchers;
mod webhooks;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::body::Body;
use futures_util::FutureExt;
use http::{HeaderValue, Method, Request, Response, StatusCode, request::Parts};
use percent_encoding::percent_decode_str;
use tokio::sync::{Semaphore, SemaphorePermit};

pub use self::tokens::AccessTokens;
pub(super) use self::volumes::content::serve as serve_volume;
use self::{envd::SandboxRequest, problem::Problem};
use super::{Api, body, credential::Caller};

/// The value of [`boss_compat::pods::API_LABEL`].
const API: &str = "e2b";
/// The header with the sandbox port that the SDK addresses.
const PORT_HEADER: &str = "e2b-sandbox-port";
/// The ports of E2B's agent and code interpreter, which the gateway emulates.
const EMULATED_PORTS: [&str; 2] = ["49983", "49999"];
/// The number of requests above [`body::BYTES_MAX`] that are held in memory concurrently.
const LARGE_REQUESTS_MAX: usize = 8;
/// The time that a process has to read such a request.
const LARGE_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// In-memory state between requests. Losing it does not affect any sandbox.
pub(super) struct E2bState {
    tokens: Arc<AccessTokens>,
    watchers: watchers::Watchers,
    warm: warm::WarmSandboxes,
    large_requests: Semaphore,
    starts: start_limit::StartLimit,
}

impl E2bState {
    pub(super) fn new(tokens: Arc<AccessTokens>) -> Self {
        Self {
            tokens,
            watchers: watchers::Watchers::default(),
            warm: warm::WarmSandboxes::default(),
            large_requests: Semaphore::new(LARGE_REQUESTS_MAX),
            starts: start_limit::StartLimit::default(),
        }
    }
}

type Reply = Result<Response<Body>, Problem>;

/// An authenticated REST request.
struct RestRequest {
    api: Api,
    caller: Caller,
    parts: Parts,
}

pub(super) async fn serve(api: Api, request: Request<Body>) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let caller = match api.authenticate(&parts).await {
        Ok(caller) => caller,
        Err(error) => return Problem::from(error).into_response(),
    };
    let (client, warnings) = caller.client.copy_warnings();
    let call = RestRequest { api, caller: Caller { client, ..caller }, parts };
    let mut response = dispatch(&call, body).await.unwrap_or_else(Problem::into_response);
    crate::kubernetes::add_warnings(&mut response, warnings.take().into_iter());
    response
}

async fn dispatch(call: &RestRequest, body: Body) -> Reply {
    let decode = |segment| percent_decode_str(segment).decode_utf8_lossy();
    let segments: Vec<_> = call.parts.uri.path().split('/').skip(1).map(decode).collect();
    let segments: Vec<&str> = segments.iter().map(|segment| &**segment).collect();
    let path = segments.strip_prefix(&["v2"]).unwrap_or(&segments);
    match (call.parts.method.as_str(), path) {
        ("POST", ["sandboxes"]) => create::create(call, body).boxed().await,
        ("GET", ["sandboxes"]) => sandboxes::list(call).await,
        ("GET", ["sandboxes", id]) => sandboxes::get(call, id).boxed().await,
        ("DELETE", ["sandboxes", id]) => Box::pin(sandboxes::kill(call, id)).await,
        ("POST", ["sandboxes", id, "connect" | "resume"]) => {
            sandboxes::connect(call, id, body).boxed().await
        }
        ("POST", ["sandboxes", id, "timeout"]) => {
            Box::pin(sandboxes::timeout(call, id, body)).await
        }
        ("POST", ["sandboxes", id, "pause"]) => Box::pin(sandboxes::pause(call, id, body)).await,
        ("POST", ["sandboxes", id, "fork"]) => sandboxes::fork(call, id, body).boxed().await,
        ("GET", ["sandboxes", id, "metrics"]) => metrics::get(call, id).await,
        ("GET", ["sandboxes", id, "logs"]) => logs::get(call, id).await,
        ("POST", ["sandboxes", id, "snapshots"]) => {
            Box::pin(templates::snapshot(call, id, body)).await
        }
        ("PUT", ["sandboxes", id, "network"]) => network::update(call, id, body).boxed().await,
        ("GET", ["events", "sandboxes"]) => events::list(call, "").boxed().await,
        ("GET", ["events", "sandboxes", id]) => events::list(call, id).boxed().await,
        ("POST", ["events", "webhooks"]) => webhooks::create(call, body).boxed().await,
        ("GET", ["events", "webhooks"]) => webhooks::list(call).boxed().await,
        ("GET", ["events", "webhooks", id]) => webhooks::get(call, id).boxed().await,
        ("PATCH", ["events", "webhooks", id]) => webhooks::update(call, id, body).boxed().await,
        ("DELETE", ["events", "webhooks", id]) => webhooks::delete(call, id).boxed().await,
        ("POST", ["secrets"]) => secrets::create(call, body).boxed().await,
        ("GET", ["secrets"]) => secrets::list(call).boxed().await,
        ("GET", ["secrets", id]) => secrets::get(call, id).boxed().await,
        ("POST", ["secrets", id]) => secrets::update(call, id, body).boxed().await,
        ("DELETE", ["secrets", id]) => secrets::delete(call, id).boxed().await,
        ("POST", ["volumes"]) => volumes::create(call, body).boxed().await,
        ("GET", ["volumes"]) => volumes::list(call).boxed().await,
        ("GET", ["volumes", id]) => volumes::get(call, id).boxed().await,
        ("DELETE", ["volumes", id]) => volumes::delete(call, id).boxed().await,
        ("GET", ["snapshots"]) => templates::list_snapshots(call).await,
        ("GET", ["templates", "aliases", name]) => templates::alias(call, name).await,
        ("GET", ["templates"]) => templates::tags::list_all(call).await,
        ("GET", ["templates", name, "tags"]) => templates::tags::list(call, name).await,
        ("POST", ["templates", "tags"]) => templates::tags::assign(call, body).await,
        ("DELETE", ["templates", "tags"]) => templates::tags::remove(call, body).await,
        ("DELETE", ["templates", name]) => templates::delete(call, name).await,
        ("POST", ["v3", "templates"]) => Box::pin(build::request(call, body)).await,
        ("GET", ["templates", id, "files", hash]) => build::upload_link(call, id, hash).await,
        ("POST", ["templates", id, "builds", build]) => {
            Box::pin(build::start(call, id, build, body)).await
        }
        ("GET", ["templates", id, "builds", build, "status"]) => {
            Box::pin(build::status(call, id, build)).await
        }
        _ => Err(unsupported(&call.parts)),
    }
}

/// Whether a request on the sandbox listener addresses a port that the gateway emulates.
pub(super) fn targets_emulated_port(request: &Parts) -> bool {
    // Signed links and uploads have neither a port nor a header.
    port_in_host(request).or(header(request, PORT_HEADER)).map_or_else(
        || !request.headers.contains_key(boss_client::proxy::TARGET_HEADER),
        |port| EMULATED_PORTS.contains(&port),
    )
}

/// Whether a request to the sandbox proxy comes from an E2B SDK and is for an emulated port. Without
/// an E2B access token, these ports lead to the pod like any other.
pub(super) fn is_sdk_request(request: &Parts) -> bool {
    port_in_host(request).is_some_and(|port| EMULATED_PORTS.contains(&port))
        && envd::token_header(request).and_then(tokens::split).is_some()
}

fn port_in_host(request: &Parts) -> Option<&str> {
    let (port, _) = crate::origin::authority(request)?.split_once('-')?;
    port.parse::<u16>().is_ok().then_some(port)
}

/// Serves a request into a sandbox. Any origin may send one, because a browser never adds a token
/// or a signature by itself.
pub(super) async fn serve_sandbox(api: Api, request: Request<Body>) -> Response<Body> {
    let mut response = if request.method() == Method::OPTIONS {
        body::empty(StatusCode::NO_CONTENT)
    } else {
        dispatch_sandbox(api, request).await
    };
    for (name, value) in [
        ("access-control-allow-origin", "*"),
        ("access-control-allow-methods", "*"),
        // The wildcard does not cover Authorization, which carries the user's name.
        ("access-control-allow-headers", "*, authorization"),
        ("access-control-expose-headers", "*"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn dispatch_sandbox(api: Api, request: Request<Body>) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let path = parts.uri.path().to_owned();
    let (first, rest) =
        path.trim_start_matches('/').split_once('/').unwrap_or((path.trim_start_matches('/'), ""));
    let error_format = connect::ErrorFormat::from_request(&parts);
    let reply = async {
        let context = SandboxRequest::authenticate(api, parts).await?;
        if matches!((first, rest), ("process.Process", "Start") | ("execute", _)) {
            context.api.0.config.reverse.ready(&context.sandbox.key().name).await;
        }
        match (context.parts.method.as_str(), first) {
            ("POST", "process.Process") => process::call(&context, rest, body).await,
            ("POST", "filesystem.Filesystem") => filesystem::call(&context, rest, body).await,
            ("GET", "health") => transfer::health(&context).await,
            ("GET" | "HEAD", "files") => download::get(&context).await,
            ("POST", "files") => transfer::upload(&context, body).await,
            ("PUT", "uploads") => build::upload(&context, rest, body).await,
            (_, "execute" | "contexts") => interpreter::call(&context, body).await,
            _ => Err(unsupported(&context.parts)),
        }
    };
    reply.await.unwrap_or_else(|problem| error_format.error(problem))
}

/// Sends input to a process. One that does not read must not keep the permit of a large request.
async fn while_holding(
    permit: Option<SemaphorePermit<'_>>,
    sending: impl Future<Output = Result<(), Problem>>,
) -> Result<(), Problem> {
    let Some(_permit) = permit else { return sending.await };
    tokio::time::timeout(LARGE_REQUEST_TIMEOUT, sending).await.map_err(|_| {
        let message = "the process has read only a part of the input: send smaller pieces";
        Problem::new(StatusCode::GATEWAY_TIMEOUT, message)
    })?
}

fn unsupported(request: &Parts) -> Problem {
    let message = format!("Boss does not support {} {}", request.method, request.uri.path());
    Problem::new(StatusCode::NOT_IMPLEMENTED, message)
}

fn header<'r>(request: &'r Parts, name: &str) -> Option<&'r str> {
    request.headers.get(name)?.to_str().ok()
}

/// Parses the query. The values of a repeated parameter are joined with commas.
fn query(request: &Parts) -> BTreeMap<String, String> {
    let mut all = BTreeMap::<String, String>::new();
    for (name, value) in form_urlencoded::parse(request.uri.query().unwrap_or_default().as_bytes())
    {
        let joined = |before: &mut String| *before = format!("{before},{value}");
        all.entry(name.into_owned()).and_modify(joined).or_insert_with(|| value.to_string());
    }
    all
}

/// Parses a numeric query parameter.
fn number(query: &BTreeMap<String, String>, name: &str) -> Result<Option<usize>, Problem> {
    let parsed = query.get(name).map(|text| text.parse()).transpose();
    parsed.map_err(|_| Problem::invalid(format!("{name}: must be a number")))
}
