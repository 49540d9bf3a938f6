//! A mock registry on loopback, with configurable faults. It records every request.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::{Request, State},
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt, stream};
use http::{Method, StatusCode, header};
use tokio::net::TcpListener;

use super::builder::{Layer, blobs};
use crate::{Digest, Registries, Registry, digest};

/// The credentials boss:secret.
const LOGIN: &str = "Basic Ym9zczpzZWNyZXQ=";
const TOKEN: &str = "Bearer good-token";

/// The authentication that the registry requires.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Login {
    #[default]
    NotRequired,
    Basic,
    Token,
    /// Requires a token, which anonymous clients get too, as Docker Hub does for public images.
    AnonymousToken,
}

/// The configurable behaviour and faults of the registry.
#[derive(Debug, Default)]
pub(super) struct Behaviour {
    pub(super) login: Login,
    /// Breaks the connection of each blob response after this many bytes.
    pub(super) break_after: Option<usize>,
    /// Redirects blob requests to this other server.
    pub(super) storage: Option<String>,
    /// Responds once with 429.
    pub(super) is_busy: AtomicBool,
    /// Redirects every authorized request to this host.
    pub(super) redirect_host: Option<String>,
    /// Responds to HEAD with 405.
    pub(super) rejects_head: bool,
    /// Responds with 403 and this reason.
    pub(super) forbidden_reason: Option<&'static str>,
}

/// A running mock registry.
pub(super) struct RegistryServer {
    /// The registry's name, as in image references.
    pub(super) name: String,
    shared: Arc<RegistryState>,
}

#[derive(Default)]
struct RegistryState {
    behaviour: Behaviour,
    name: String,
    manifests: Mutex<BTreeMap<String, Bytes>>,
    blobs: Mutex<BTreeMap<String, Bytes>>,
    requests: Mutex<Vec<RecordedRequest>>,
}

/// One recorded request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RecordedRequest {
    pub(super) line: String,
    pub(super) has_login: bool,
    pub(super) range: Option<String>,
}

impl RegistryServer {
    pub(super) async fn start(behaviour: Behaviour) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let name = listener.local_addr().unwrap().to_string();
        Self::serve(listener, name, behaviour)
    }

    /// Serves the connections that `listener` accepts.
    #[expect(clippy::disallowed_methods, reason = "the task ends with the test's runtime")]
    pub(super) fn serve<L>(listener: L, name: String, behaviour: Behaviour) -> Self
    where
        L: axum::serve::Listener,
        L::Addr: std::fmt::Debug,
    {
        let shared =
            Arc::new(RegistryState { behaviour, name: name.clone(), ..RegistryState::default() });
        let router = Router::new().fallback(handle).with_state(shared.clone());
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { name, shared }
    }

    /// A node configuration that allows plain HTTP to this registry.
    pub(super) fn registries(&self) -> Registries {
        let plain = Registry { plain_http: true, ..Registry::default() };
        Registries { by_name: [(self.name.clone(), plain)].into(), credentials: None }
    }

    /// Adds an image, and returns its digest.
    pub(super) fn push(&self, tag: &str, layers: &[Layer]) -> Digest {
        let mut blobs = blobs(layers);
        let (digest, manifest) = blobs.pop().unwrap();
        self.push_manifest(tag, manifest.into());
        let by_digest = blobs.into_iter().map(|(digest, blob)| (digest.to_string(), blob.into()));
        self.shared.blobs.lock().unwrap().extend(by_digest);
        digest
    }

    pub(super) fn push_blob(&self, digest: &Digest, blob: Bytes) {
        self.shared.blobs.lock().unwrap().insert(digest.to_string(), blob);
    }

    pub(super) fn push_manifest(&self, tag: &str, manifest: Bytes) {
        let mut manifests = self.shared.manifests.lock().unwrap();
        manifests.insert(digest::compute(&manifest).to_string(), manifest.clone());
        manifests.insert(tag.to_owned(), manifest);
    }

    /// Replaces the contents of all layer blobs.
    pub(super) fn replace_layers(&self, contents: &Bytes) {
        for blob in self.shared.blobs.lock().unwrap().values_mut().filter(|blob| blob[0] == 0x1f) {
            *blob = contents.clone();
        }
    }

    /// Takes the requests recorded since the last call.
    pub(super) fn take_requests(&self) -> Vec<RecordedRequest> {
        std::mem::take(&mut *self.shared.requests.lock().unwrap())
    }

    /// Takes the recorded requests and counts the GETs of manifests, which Docker Hub counts as
    /// pulls.
    pub(super) fn counted_pulls(&self) -> usize {
        let is_manifest_get = |request: &&RecordedRequest| {
            request.line.starts_with("GET") && request.line.contains("/manifests/")
        };
        self.take_requests().iter().filter(is_manifest_get).count()
    }

    /// Takes the recorded requests, and returns the number of blob requests and of distinct blobs.
    pub(super) fn blob_requests(&self) -> (usize, usize) {
        let requests = self.take_requests();
        let blobs: Vec<_> =
            requests.iter().filter(|request| request.line.contains("/blobs/")).collect();
        let distinct: BTreeSet<_> = blobs.iter().map(|request| &request.line).collect();
        (blobs.len(), distinct.len())
    }
}

async fn handle(State(shared): State<Arc<RegistryState>>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let header = |name| request.headers().get(name).and_then(|text| text.to_str().ok());
    let authorization = header(header::AUTHORIZATION);
    shared.requests.lock().unwrap().push(RecordedRequest {
        line: format!("{} {path}", request.method()),
        has_login: authorization.is_some(),
        range: header(header::RANGE).map(str::to_owned),
    });
    if path == "/token" {
        let query = request.uri().query().unwrap_or_default();
        let is_public = shared.behaviour.login == Login::AnonymousToken;
        let is_authorized = (authorization == Some(LOGIN)
            || (is_public && authorization.is_none()))
            && query.contains("service=test&") | query.ends_with("service=test");
        let unauthorized = StatusCode::UNAUTHORIZED.into_response();
        return if is_authorized {
            "{\"token\":\"good-token\"}".into_response()
        } else {
            unauthorized
        };
    }
    if let Some(refusal) = shared.auth_challenge(authorization) {
        return refusal;
    }
    if let Some(host) = &shared.behaviour.redirect_host {
        let location = format!("http://{host}{path}");
        return (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]).into_response();
    }
    if shared.behaviour.rejects_head && request.method() == Method::HEAD {
        return StatusCode::METHOD_NOT_ALLOWED.into_response();
    }
    if let Some(reason) = shared.behaviour.forbidden_reason {
        let errors = serde_json::json!({"errors": [{"code": "DENIED", "message": reason}]});
        return (StatusCode::FORBIDDEN, errors.to_string()).into_response();
    }
    if shared.behaviour.is_busy.swap(false, Ordering::Relaxed) {
        return (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, "0")]).into_response();
    }
    let (kind, name) = path.rsplit_once('/').unwrap_or_default();
    if kind.ends_with("/manifests") {
        return shared.manifest(name, request.method());
    }
    let offset = header(header::RANGE)
        .and_then(|range| range.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok());
    shared.blob(name, offset)
}

impl RegistryState {
    fn auth_challenge(&self, authorization: Option<&str>) -> Option<Response> {
        let realm = format!("Bearer realm=\"http://{}/token\",service=\"test\"", self.name);
        let (expected, challenge) = match self.behaviour.login {
            Login::NotRequired => return None,
            Login::Basic => (LOGIN, "Basic realm=\"test\"".to_owned()),
            Login::Token | Login::AnonymousToken => (TOKEN, realm),
        };
        let unauthorized = (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, challenge)]);
        (authorization != Some(expected)).then(|| unauthorized.into_response())
    }

    fn manifest(&self, name: &str, method: &Method) -> Response {
        let Some(manifest) = self.manifests.lock().unwrap().get(name).cloned() else {
            let text =
                "{\"errors\":[{\"code\":\"MANIFEST_UNKNOWN\",\"message\":\"manifest unknown\"}]}";
            return (StatusCode::NOT_FOUND, text).into_response();
        };
        let digest = digest::compute(&manifest).to_string();
        let body = if method == Method::HEAD { Bytes::new() } else { manifest };
        ([("docker-content-digest", digest)], body).into_response()
    }

    fn blob(&self, name: &str, offset: Option<usize>) -> Response {
        if let Some(storage) = &self.behaviour.storage {
            let location = format!("http://{storage}/stored/{name}");
            return (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)])
                .into_response();
        }
        let Some(blob) = self.blobs.lock().unwrap().get(name).cloned() else {
            return StatusCode::NOT_FOUND.into_response();
        };
        let status = if offset.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
        let rest = blob.slice(offset.unwrap_or_default()..);
        let body = match self.behaviour.break_after {
            Some(bytes) if bytes < rest.len() => {
                let failure = async {
                    // Yield so that the server flushes the partial body first.
                    tokio::task::yield_now().await;
                    Err(io::Error::other("broken on purpose"))
                };
                let part = stream::iter([Ok(rest.slice(..bytes))]);
                Body::from_stream(part.chain(stream::once(failure)))
            }
            _ => Body::from(rest),
        };
        (status, body).into_response()
    }
}
