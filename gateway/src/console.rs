//! The web console: its files, its login, and the HTTP API behind it. It has no identity and stores nothing.
//!
//! Below `/ui/api/` are `rest/` (the Kubernetes API), `socket` (all streams), `file` (download and upload), `log` (download),
//! and one POST for each method in `console/calls.rs` and `console/login.rs`.

mod apply;
mod assets;
mod audit;
mod calls;
mod drain;
mod edit;
mod files;
mod images;
mod login;
mod params;
mod problem;
mod records;
mod run;
mod secrets;
mod session;
mod socket;
mod tokens;
mod usage;
mod watch;

use std::sync::Arc;

use axum::body::Body;
use boss_base::{clock::Clock, tasks::Tasks};
use boss_client::Client;
use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header, request::Parts};
use serde_json::Value;

pub use self::login::IdentityProvider;
use self::{params::Params, problem::Problem};
use crate::{kubernetes, origin};

const API: &str = "/ui/api/";
const REST: &str = "/ui/api/rest";
/// The Content-Security-Policy of pages: nothing inline, and nothing from another origin.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
/// The Content-Security-Policy of API responses, which may contain data from a sandbox.
const DATA_POLICY: &str = "default-src 'none'; frame-ancestors 'none'; sandbox allow-downloads";

/// The console's request handler. Clones share their state.
#[derive(Clone)]
pub struct Console(Arc<ConsoleState>);

struct ConsoleState {
    rest: kubernetes::Api,
    access: Access,
}

/// The identity under which requests act.
enum Access {
    /// The user who has logged in.
    Login(Option<IdentityProvider>),
    /// The user of `bossctl`. The listener admits no other user.
    Owner { namespace: String },
}

impl Console {
    /// Creates the console of a server, where users log in.
    #[must_use]
    pub fn with_login(rest: kubernetes::Api, provider: Option<IdentityProvider>) -> Self {
        Self(Arc::new(ConsoleState { rest, access: Access::Login(provider) }))
    }

    /// Creates a console that acts with the client's credential. Serve it only through
    /// [`crate::local`].
    #[must_use]
    pub fn for_owner(
        client: Client,
        namespace: String,
        clock: Arc<dyn Clock>,
        tasks: Tasks,
    ) -> Self {
        let config = kubernetes::Config { client, host: Box::new(NoServer), clock, tasks };
        Self(Arc::new(ConsoleState {
            rest: kubernetes::Api::new(config),
            access: Access::Owner { namespace },
        }))
    }

    /// Whether the path belongs to the console.
    #[must_use]
    pub fn has_path(path: &str) -> bool {
        path == "/ui" || path.starts_with("/ui/")
    }

    /// Handles one request. Its extensions are forwarded with every RPC that it causes.
    pub fn serve(self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        let (parts, body) = request.into_parts();
        if !parts.uri.path().starts_with(API) {
            return std::future::ready(with_security_headers(assets::serve(&parts), PAGE_POLICY))
                .boxed();
        }
        Box::pin(async move {
            let response = self.serve_api(parts, body).await;
            let mut response = response.unwrap_or_else(Problem::into_response);
            let headers = response.headers_mut();
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
            with_security_headers(response, DATA_POLICY)
        })
    }

    async fn serve_api(&self, mut parts: Parts, body: Body) -> Result<Response<Body>, Problem> {
        if is_cross_origin(&parts) {
            let message = "requests from another origin are not allowed";
            return Err(Problem::new(StatusCode::FORBIDDEN, message));
        }
        let name = parts.uri.path()[API.len()..].to_owned();
        if parts.method == Method::POST && login::METHODS.contains(&name.as_str()) {
            return login::serve(self, &name, parts, body).await;
        }
        // A browser cannot add headers to WebSocket and download requests.
        let is_link = parts.method == Method::GET
            && (matches!(name.as_str(), "socket" | "file" | "log")
                || parts.headers.contains_key(header::SEC_WEBSOCKET_KEY));
        let caller = self.authenticate(&mut parts, is_link).await;
        if name == "socket" {
            return socket::accept(self, &parts, caller.map(|(client, _)| client));
        }
        let (client, uid) = caller?;
        match (name.as_str(), parts.method.clone()) {
            ("file", Method::GET) => files::download(&client, &parts).await,
            ("file", Method::PUT) => files::upload(&client, &parts, body).await,
            ("log", Method::GET) => files::download_log(&client, &parts).await,
            (rest, _) if rest.starts_with("rest/") => {
                parts.uri = rest_uri(&parts.uri)?;
                Ok(self.0.rest.clone().serve_as(client, uid, parts, body).await?)
            }
            (method, Method::POST) => {
                let (text, _share) = self.0.rest.read_body(body, &uid).await?;
                let (client, warnings) = client.collect_warnings();
                let mut result = calls::call(self, &client, method, Params::parse(&text)?).await?;
                for warning in warnings.take() {
                    let all = result["warnings"].take();
                    let mut all = if let Value::Array(all) = all { all } else { Vec::new() };
                    all.push(warning.into());
                    result["warnings"] = all.into();
                }
                Ok(reply(StatusCode::OK, &result))
            }
            _ => Err(Problem::new(StatusCode::METHOD_NOT_ALLOWED, "API methods require POST")),
        }
    }

    /// Returns the caller's client and uid. On a server only the session counts, never a client
    /// certificate that the browser holds.
    async fn authenticate(
        &self,
        request: &mut Parts,
        is_link: bool,
    ) -> Result<(Client, String), Problem> {
        if let Access::Owner { .. } = self.0.access {
            return Ok((self.config().client.clone(), String::new()));
        }
        session::Session::from_request(request, is_link)?.authorize(request)?;
        Ok(self.0.rest.authenticate(request).await?)
    }

    fn config(&self) -> &kubernetes::Config {
        self.0.rest.config()
    }
}

/// Whether the request comes from another origin. Browsers send no `Origin` for images, frames and
/// links, so `Sec-Fetch-Site` is checked too. The sandbox port of `bossctl serve` counts as
/// `same-site`, and is rejected.
fn is_cross_origin(request: &Parts) -> bool {
    let mut sites = request.headers.get_all("sec-fetch-site").iter();
    origin::is_cross_origin(request)
        || sites.any(|site| !matches!(site.as_bytes(), b"same-origin" | b"none"))
}

fn rest_uri(uri: &Uri) -> Result<Uri, Problem> {
    let rest = uri.path_and_query().and_then(|target| target.as_str().strip_prefix(REST));
    rest.and_then(|rest| rest.parse().ok()).ok_or_else(|| Problem::invalid("the path is invalid"))
}

fn with_security_headers(mut response: Response<Body>, policy: &'static str) -> Response<Body> {
    for (name, value) in [
        ("content-security-policy", policy),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "same-origin"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn reply(status: StatusCode, value: &Value) -> Response<Body> {
    let mut response = Response::new(Body::from(value.to_string()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// The host of the REST API in `bossctl`, which has no authentication and no health checks.
struct NoServer;

impl kubernetes::Host for NoServer {
    fn identify(&self, _request: &Parts) -> Option<String> {
        None
    }

    fn is_ready(&self, _request: &Parts) -> BoxFuture<'static, bool> {
        std::future::ready(false).boxed()
    }
}
