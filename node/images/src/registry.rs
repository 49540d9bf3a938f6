//! A client for one repository of one registry, using the OCI distribution protocol. It answers
//! authentication challenges, honors requests to back off, and follows redirects to blob storage
//! without forwarding credentials.

mod attachments;
mod cache;
mod challenge;
mod download;
mod http;
mod login;
mod refusal;
mod transport_error;
mod upload;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ::http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri,
    header::{
        ACCEPT, AUTHORIZATION, CONTENT_LENGTH, LOCATION, RANGE, USER_AGENT, WWW_AUTHENTICATE,
    },
};
use boss_base::{
    clock::Clock,
    retry::{self, Retries},
    tasks::Tasks,
};
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper_util::client::proxy::matcher::Matcher;

pub(super) use self::http::Http;
use self::{cache::Cache, transport_error::TransportError};
use super::{
    Digest, Error, Login, Reference, digest,
    documents::{DOCUMENT_BYTES_MAX, MANIFEST_TYPES},
    registries::Registries,
};

pub(super) use self::{
    download::{CHUNKS_MAX, ChunkReader},
    upload::Upload,
};

const REDIRECTS_MAX: usize = 5;
const AGENT: &str = concat!("boss-node/", env!("CARGO_PKG_VERSION"));
/// How long the check whether an image is public may delay a pod. On timeout the image counts as
/// private.
const PUBLIC_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The HTTP clients for registries, each with the right trusted CAs.
pub(super) struct Clients {
    common: Http,
    by_ca: BTreeMap<PathBuf, Http>,
    cache: Cache,
    clock: Arc<dyn Clock>,
}

impl Clients {
    pub(super) fn new(
        registries: &Registries,
        proxies: &Arc<Matcher>,
        clock: &Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> Result<Self, Error> {
        let mut by_ca = BTreeMap::new();
        for ca in registries.by_name.values().filter_map(|registry| registry.ca.as_ref()) {
            by_ca.insert(ca.clone(), Http::new(Some(ca), proxies.clone(), tasks)?);
        }
        let common = Http::new(None, proxies.clone(), tasks)?;
        Ok(Self { common, by_ca, cache: Cache::default(), clock: Arc::clone(clock) })
    }

    /// Opens the image's repository at `registry`, which is its own or a mirror. Connects lazily.
    pub(super) fn open(
        &self,
        registries: &Registries,
        registry: &str,
        image: &Reference,
        login: Option<Login>,
    ) -> Repository {
        let ca = registries.by_name.get(registry).and_then(|registry| registry.ca.as_ref());
        let http = ca.and_then(|ca| self.by_ca.get(ca)).unwrap_or(&self.common).clone();
        Repository {
            http,
            cache: self.cache.clone(),
            clock: Arc::clone(&self.clock),
            url: format!("{}/v2/{}", registries.url(registry), image.repository()),
            is_plain_http: registries.is_plain_http(registry),
            registry: registry.to_owned(),
            image: image.clone(),
            login,
            authorizations: Mutex::default(),
            sent_login: AtomicBool::new(false),
            patience: Duration::ZERO,
        }
    }
}

/// A repository, opened for one image.
pub(super) struct Repository {
    http: Http,
    cache: Cache,
    clock: Arc<dyn Clock>,
    url: String,
    is_plain_http: bool,
    registry: String,
    image: Reference,
    login: Option<Login>,
    /// The `Authorization` header for each origin that sent a challenge. Headers are never shared
    /// between origins.
    authorizations: Mutex<BTreeMap<String, HeaderValue>>,
    sent_login: AtomicBool,
    /// How long a registry that throttles is waited for. A failed pull is reported to its pod, which
    /// has its own backoff, but nothing repeats a push.
    pub(super) patience: Duration,
}

/// A request to the repository.
struct RegistryRequest {
    method: Method,
    path: String,
    accept: Option<String>,
    /// The number of bytes already received.
    offset: u64,
}

/// The last response of a chain of redirects.
struct Reply {
    /// The origin that sent the response.
    origin: String,
    response: Response<Incoming>,
}

impl Repository {
    /// The login that was used; `None` if the registry served the image anonymously.
    pub(super) fn login_used(&self) -> Option<&Login> {
        self.login.as_ref().filter(|_| self.sent_login.load(Ordering::Relaxed))
    }

    /// Resolves the name to a digest, which also proves that this caller may pull it. Uses HEAD where the registry supports
    /// it: Docker Hub counts each GET of a manifest against its pull limit.
    pub(super) async fn digest(&self) -> Result<Digest, Error> {
        self.resolve(self.image.version(), self.image.digest()).await
    }

    async fn resolve(&self, version: &str, pinned: Option<&Digest>) -> Result<Digest, Error> {
        let head = self.exchange(&manifest(Method::HEAD, version)).await?;
        match head.response.status() {
            StatusCode::OK => {
                let header = head.response.headers().get("docker-content-digest");
                let digest = header.and_then(|digest| digest.to_str().ok()?.parse::<Digest>().ok());
                if let Some(digest) =
                    digest.filter(|digest| pinned.is_none_or(|pinned| pinned == digest))
                {
                    return Ok(digest);
                }
            }
            StatusCode::UNAUTHORIZED | StatusCode::NOT_FOUND => {
                return Err(self.response_error(head).await);
            }
            // Fall back to GET: the registry does not support HEAD, or the error details are in the
            // response body.
            _ => {}
        }
        let bytes = self
            .read_document(self.send(&manifest(Method::GET, version)).await?, "manifest")
            .await?;
        let digest = pinned.cloned().unwrap_or_else(|| digest::compute(&bytes));
        digest::check(&format!("the manifest of {}", self.image), &digest, &bytes)?;
        self.cache.get_or_fetch(&self.url, &digest, std::future::ready(Ok(bytes))).await?;
        Ok(digest)
    }

    /// Whether the name also resolves to `digest` without credentials. A challenge does not prove
    /// otherwise: Docker Hub requires a token for public images too.
    pub(super) async fn is_public(&self, digest: &Digest) -> bool {
        let anonymous = Self {
            http: self.http.clone(),
            cache: self.cache.clone(),
            clock: Arc::clone(&self.clock),
            url: self.url.clone(),
            is_plain_http: self.is_plain_http,
            registry: self.registry.clone(),
            image: self.image.clone(),
            login: None,
            authorizations: Mutex::default(),
            sent_login: AtomicBool::new(false),
            patience: Duration::ZERO,
        };
        let resolved = tokio::time::timeout(PUBLIC_CHECK_TIMEOUT, anonymous.digest()).await;
        matches!(resolved, Ok(Ok(actual)) if actual == *digest)
    }

    /// Fetches a manifest or an index. It may come from the cache, so `digest` must come from
    /// [`Self::digest`].
    pub(super) async fn manifest(&self, digest: &Digest) -> Result<Bytes, Error> {
        self.document(&manifest(Method::GET, digest.as_str()), digest, "manifest").await
    }

    /// Fetches an image configuration. It may come from the cache, so `digest` must come from a
    /// manifest that this repository returned.
    pub(super) async fn configuration(&self, digest: &Digest) -> Result<Bytes, Error> {
        self.document(&blob(digest, 0), digest, "configuration").await
    }

    async fn document(
        &self,
        query: &RegistryRequest,
        digest: &Digest,
        document_kind: &str,
    ) -> Result<Bytes, Error> {
        let fetch = async {
            let bytes = self.read_document(self.send(query).await?, document_kind).await?;
            digest::check(&format!("the {document_kind} of {}", self.image), digest, &bytes)?;
            Ok(bytes)
        };
        self.cache.get_or_fetch(&self.url, digest, Box::pin(fetch)).await
    }

    async fn read_document(
        &self,
        response: Response<Incoming>,
        document_kind: &str,
    ) -> Result<Bytes, Error> {
        let body = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await;
        let body = body.map_err(|error| {
            self.registry_error(format!("cannot read its {document_kind}: {error}"))
        })?;
        Ok(body.to_bytes())
    }

    /// Sends a request, and turns an unsuccessful response into an error.
    async fn send(&self, query: &RegistryRequest) -> Result<Response<Incoming>, Error> {
        let reply = self.exchange(query).await?;
        match reply.response.status() {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(reply.response),
            _ => Err(self.response_error(reply).await),
        }
    }

    /// Authenticates and retries until the response is final.
    async fn exchange(&self, query: &RegistryRequest) -> Result<Reply, Error> {
        let mut retries = self.retries();
        let mut challengers = BTreeSet::new();
        loop {
            let reply = match self.follow_redirects(query).await {
                Ok(reply) => reply,
                Err(_) if retries.wait(None).await => continue,
                Err(problem) => return Err(self.registry_error(problem.to_string())),
            };
            let status = reply.response.status();
            let headers = reply.response.headers().clone();
            if status == StatusCode::UNAUTHORIZED
                && challengers.len() <= REDIRECTS_MAX
                && challengers.insert(reply.origin.clone())
            {
                self.log_in(&reply.origin, &headers).await?;
            } else if !retry::is_transient(status) {
                return Ok(reply);
            } else if !retries.wait(Some(&headers)).await {
                return Err(self.response_error(reply).await);
            }
        }
    }

    /// Follows redirects.
    async fn follow_redirects(&self, query: &RegistryRequest) -> Result<Reply, TransportError> {
        let mut url = format!("{}/{}", self.url, query.path);
        for _ in 0..=REDIRECTS_MAX {
            let uri: Uri = url.parse().map_err(|_| TransportError::BadUrl(url.clone()))?;
            let origin = origin(&uri);
            let authorization = self.authorizations().get(&origin).cloned();
            let response = self.http.send(request(query, &uri, authorization.as_ref())?).await?;
            let next =
                response.headers().get(LOCATION).filter(|_| response.status().is_redirection());
            let Some(next) = next else { return Ok(Reply { origin, response }) };
            let next = next.to_str().map_err(|_| TransportError::BinaryLocation)?;
            url = resolve(&uri, next)?;
            if url.starts_with("http://") && !self.is_plain_http {
                return Err(TransportError::PlainHttp(url));
            }
        }
        Err(TransportError::Redirects(REDIRECTS_MAX))
    }

    /// Responds to an authentication challenge. The credentials go only to the registry: the target
    /// of a redirect is accessed anonymously.
    async fn log_in(&self, origin: &str, headers: &HeaderMap) -> Result<(), Error> {
        let challenges =
            headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|text| text.to_str().ok());
        let Some(challenge) = challenge::parse(challenges) else {
            return Err(
                self.registry_error("it requires an unsupported authentication scheme".to_owned())
            );
        };
        let is_registry = self.is_registry(origin);
        let login = self.login.as_ref().filter(|_| is_registry);
        let authorization = match self.authorize(&challenge, login).await {
            Err(Error::Denied { .. }) if !is_registry => Err(self.denied_by_target(origin, "")),
            authorization => authorization,
        }?;
        if login.is_some() {
            self.sent_login.store(true, Ordering::Relaxed);
        }
        self.authorizations().insert(origin.to_owned(), authorization);
        Ok(())
    }

    fn retries(&self) -> Retries {
        Retries::new(Arc::clone(&self.clock)).with_patience(self.patience)
    }

    fn is_registry(&self, other: &str) -> bool {
        self.url.parse().is_ok_and(|url| origin(&url) == other)
    }

    fn authorizations(&self) -> MutexGuard<'_, BTreeMap<String, HeaderValue>> {
        self.authorizations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn denied_error(&self, problem: String) -> Error {
        Error::Denied { registry: self.registry.clone(), image: self.image.clone(), problem }
    }

    fn registry_error(&self, problem: String) -> Error {
        Error::Registry { registry: self.registry.clone(), problem }
    }
}

fn manifest(method: Method, version: &str) -> RegistryRequest {
    let accept = Some(MANIFEST_TYPES.join(", "));
    RegistryRequest { method, path: format!("manifests/{version}"), accept, offset: 0 }
}

fn blob(digest: &Digest, offset: u64) -> RegistryRequest {
    RegistryRequest { method: Method::GET, path: format!("blobs/{digest}"), accept: None, offset }
}

fn request(
    query: &RegistryRequest,
    uri: &Uri,
    authorization: Option<&HeaderValue>,
) -> Result<Request<Bytes>, TransportError> {
    let mut request = Request::builder().method(&query.method).uri(uri).header(USER_AGENT, AGENT);
    if let Some(accept) = &query.accept {
        request = request.header(ACCEPT, accept);
    }
    if let Some(authorization) = authorization {
        request = request.header(AUTHORIZATION, authorization);
    }
    if query.method == Method::POST {
        request = request.header(CONTENT_LENGTH, 0);
    }
    if query.offset > 0 {
        request = request.header(RANGE, format!("bytes={}-", query.offset));
    }
    Ok(request.body(Bytes::new())?)
}

/// Returns the normalized scheme, host and port of a URI.
fn origin(uri: &Uri) -> String {
    let scheme = uri.scheme_str().unwrap_or_default();
    let port = uri.port_u16().unwrap_or(if scheme == "http" { 80 } else { 443 });
    format!("{scheme}://{}:{port}", uri.host().unwrap_or_default().to_ascii_lowercase())
}

/// Resolves a redirect's location against `base`.
fn resolve(base: &Uri, location: &str) -> Result<String, TransportError> {
    let location = crate::redirect::resolve(&base.to_string(), location);
    let uri: Uri = location.parse().map_err(|_| TransportError::BadLocation)?;
    match uri.scheme_str() {
        Some("https" | "http") => Ok(uri.to_string()),
        _ => Err(TransportError::OtherScheme),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_keeps_the_origin_only_with_the_same_scheme_host_and_port() {
        let base: Uri = "https://host/v2/a/blobs/x".parse().unwrap();
        let redirect_to = |location: &str| resolve(&base, location);
        let is_same =
            |location| origin(&redirect_to(location).unwrap().parse().unwrap()) == origin(&base);
        assert_eq!(redirect_to("/v2/y?z=1").unwrap(), "https://host/v2/y?z=1");
        assert!(is_same("https://HOST:443/y"));
        for other_origin in
            ["http://host:443/y", "https://host:5001/y", "https://host@x/", "https://x/"]
        {
            assert!(!is_same(other_origin), "{other_origin}");
        }
        assert_eq!(redirect_to("//other/y").unwrap(), "https://other/y");
        assert_eq!(redirect_to("y").unwrap(), "https://host/v2/a/blobs/y");
        for bad in ["file:///etc/passwd", "ftp://host/y", "//"] {
            assert!(redirect_to(bad).is_err(), "{bad}");
        }
    }
}
