//! Parses requests to the sandbox proxy: the target port and the credential. Pure: no I/O.

use axum::body::Body;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use boss_client::proxy::{Address, TARGET_HEADER, TOKEN_HEADER, TOKEN_PARAMETER};
use boss_proto::{annotations, v1::ObjectMeta};
use http::{
    HeaderMap, HeaderValue, Method, Response, StatusCode, Uri,
    header::{
        ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, COOKIE, HOST, LOCATION, ORIGIN,
        REFERER, SET_COOKIE,
    },
    request::Parts,
    uri::Authority,
};

use super::{Failure, Target, target::normalize_host};

/// The cookie name with TLS. Browsers do not let another host in the domain set a cookie with this
/// prefix, which requires TLS.
const SECURE_COOKIE: &str = "__Host-boss_token";
const PLAIN_COOKIE: &str = "boss_token";
/// The header in which E2B clients send a sandbox token for a port that is not public.
pub const E2B_TOKEN_HEADER: &str = "e2b-traffic-access-token";
/// The character that ends the sandbox token within that header's value.
pub const E2B_TOKEN_SEPARATOR: char = '~';
/// The `iss` of the cluster's tokens.
const ISSUER: &str = "boss";

/// The public address of the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Domain {
    /// The DNS name, in lower case.
    name: String,
    is_secure: bool,
    url: String,
}

/// The error for a string that is not a valid proxy URL.
#[derive(Debug, thiserror::Error)]
#[error(
    "must be http:// or https://, a DNS name and an optional port, such as https://sandboxes.example.com"
)]
pub struct BadDomain;

impl Domain {
    /// Parses a URL without a path.
    pub fn from_url(url: &str) -> Result<Self, BadDomain> {
        let url = url.trim_end_matches('/').to_ascii_lowercase();
        let (scheme, authority) = url.split_once("://").ok_or(BadDomain)?;
        let (name, port) = authority.split_once(':').unwrap_or((authority, "1"));
        let is_valid = matches!(scheme, "http" | "https")
            && port.parse::<u16>().is_ok()
            && boss_proto::labels::check_dns_name(name).is_ok()
            && name.parse::<std::net::IpAddr>().is_err();
        let name = name.to_owned();
        let is_secure = scheme == "https";
        if is_valid { Ok(Self { name, is_secure, url }) } else { Err(BadDomain) }
    }

    /// Returns the URL: scheme, domain and port.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns whether a lower-case host or wildcard host is the domain or one of its subdomains.
    #[must_use]
    pub fn contains(&self, host: &str) -> bool {
        host == self.name || self.subdomain(host).is_some()
    }

    fn subdomain<'h>(&self, host: &'h str) -> Option<&'h str> {
        host.strip_suffix(&*self.name)?.strip_suffix('.')
    }

    fn cookie_name(&self) -> &'static str {
        if self.is_secure { SECURE_COOKIE } else { PLAIN_COOKIE }
    }
}

/// The part of a request that carries its token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// `Boss-Token` or `Authorization`.
    Header,
    /// The URL of a link.
    Query,
    /// The cookie that was set in the browser when a link was opened.
    Cookie,
}

/// A parsed request to the sandbox proxy.
#[derive(Clone)]
pub struct Request {
    /// The target port.
    pub address: Address,
    /// The token, not yet verified, and its source.
    pub token: Option<(String, Source)>,
    /// Whether the pod must be contacted over HTTP/2.
    pub is_grpc: bool,
    /// Whether a browser is opening a link and must be redirected.
    pub opens_link: bool,
}

impl Request {
    /// Parses a request, and removes everything from it that is meant for the proxy, whether used
    /// or not.
    pub fn take(domain: &Domain, target: &Target, head: &mut Parts) -> Result<Self, Failure> {
        let target_header = head.headers.remove(TARGET_HEADER);
        let by_host = domain.subdomain(&target.host).and_then(|name| name.parse::<Address>().ok());
        let has_own_origin = by_host.is_some();
        let by_header = || target_header?.to_str().ok()?.parse::<Address>().ok();
        let address = by_host.or_else(by_header).ok_or(Failure::BadAddress)?;

        let token_header = [TOKEN_HEADER, E2B_TOKEN_HEADER].map(|name| head.headers.remove(name));
        let token_header = token_header.into_iter().flatten().find_map(|value| {
            Some(value.to_str().ok()?.split(E2B_TOKEN_SEPARATOR).next()?.to_owned())
        });
        let bearer = take_cluster_bearer(&mut head.headers);
        let query = take_parameter(&mut head.uri)?;
        let cookie = take_cookie(&mut head.headers, domain.cookie_name())
            .filter(|_| has_own_origin && !is_from_other_origin(head, &target.host));
        let mut referrers = head.headers.get_all(REFERER).iter();
        if referrers
            .any(|value| String::from_utf8_lossy(value.as_bytes()).contains(TOKEN_PARAMETER))
        {
            head.headers.remove(REFERER);
        }
        if domain.is_secure {
            // A load balancer may have terminated TLS.
            head.headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
        }

        let opens_link = query.is_some()
            && has_own_origin
            && head.method == Method::GET
            && header(&head.headers, ACCEPT).contains("text/html");
        let token = (query.map(|token| (token, Source::Query)))
            .or(token_header.or(bearer).map(|token| (token, Source::Header)))
            .or(cookie.map(|token| (token, Source::Cookie)));
        let content_type = header(&head.headers, CONTENT_TYPE);
        let is_grpc =
            content_type == "application/grpc" || content_type.starts_with("application/grpc+");
        Ok(Self { address, token, is_grpc, opens_link })
    }

    /// Moves the token of a link into a cookie, so that the page's later requests carry it and its
    /// scripts cannot read it.
    pub fn redirect(&self, domain: &Domain, head: &Parts) -> Result<Response<Body>, Failure> {
        let token = self.token.as_ref().map_or("", |(token, _)| token.as_str());
        // With TLS, the cookie also works in a frame on another site.
        let scope =
            if domain.is_secure { "Secure; SameSite=None; Partitioned" } else { "SameSite=Lax" };
        let cookie = format!("{}={token}; Path=/; HttpOnly; {scope}", domain.cookie_name());
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        // Include the host: a path that begins with two slashes would otherwise redirect to another
        // host.
        let location = format!("//{}{path}", header(&head.headers, HOST));
        let response = Response::builder()
            .status(StatusCode::SEE_OTHER)
            .header(LOCATION, location.into_bytes())
            .header(SET_COOKIE, cookie)
            .header(CACHE_CONTROL, "no-store");
        response.body(Body::empty()).map_err(|_| Failure::BadPath)
    }
}

/// Returns the `Host` header that a pod or Service asks for with [`annotations::PROXY_HOST`].
#[must_use]
pub fn requested_host(metadata: &ObjectMeta, port: u16) -> Option<HeaderValue> {
    host_for_pod(metadata.annotations.get(annotations::PROXY_HOST)?, port)
}

/// Expands the value of [`annotations::PROXY_HOST`]. Returns `None` if the result is not a host.
pub fn host_for_pod(pattern: &str, port: u16) -> Option<HeaderValue> {
    let host: Authority = pattern.replace("${PORT}", &port.to_string()).parse().ok()?;
    host.as_str().parse().ok()
}

fn header(headers: &HeaderMap, name: impl http::header::AsHeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Removes and returns a bearer token issued by the cluster. Any other `Authorization` header
/// belongs to the application.
fn take_cluster_bearer(headers: &mut HeaderMap) -> Option<String> {
    let token = headers.get_all(AUTHORIZATION).iter().find_map(|value| {
        let value = String::from_utf8_lossy(value.as_bytes());
        value.split_whitespace().find(|word| is_cluster_token(word)).map(str::to_owned)
    })?;
    headers.remove(AUTHORIZATION);
    Some(token)
}

/// Recognizes a cluster token by its format alone: an expired token, or one from another cluster,
/// must not reach a sandbox either.
fn is_cluster_token(text: &str) -> bool {
    #[derive(serde::Deserialize)]
    struct Claims {
        iss: String,
    }
    let payload = text.split('.').nth(1).and_then(|payload| URL_SAFE_NO_PAD.decode(payload).ok());
    let claims = payload.and_then(|payload| serde_json::from_slice::<Claims>(&payload).ok());
    claims.is_some_and(|claims| claims.iss == ISSUER)
}

/// The value of a `name=value` pair with this name.
fn value_of<'p>(pair: &'p str, name: &str) -> Option<&'p str> {
    pair.strip_prefix(name)?.strip_prefix('=')
}

/// Removes and returns the token query parameter. The other parameters are kept verbatim.
fn take_parameter(uri: &mut Uri) -> Result<Option<String>, Failure> {
    let pairs = || uri.query().unwrap_or_default().split('&');
    let Some(token) = pairs().find_map(|pair| value_of(pair, TOKEN_PARAMETER)) else {
        return Ok(None);
    };
    let token = token.to_owned();
    let rest: Vec<_> = pairs().filter(|pair| value_of(pair, TOKEN_PARAMETER).is_none()).collect();
    let separator = if rest.is_empty() { "" } else { "?" };
    let stripped = format!("{}{separator}{}", uri.path(), rest.join("&"));
    *uri = stripped.parse().map_err(|_| Failure::BadPath)?;
    Ok(Some(token))
}

/// Removes both of the proxy's cookies and returns the value of `name`. Cookies have already been
/// joined into one header.
fn take_cookie(headers: &mut HeaderMap, name: &str) -> Option<String> {
    let all = headers.get(COOKIE)?.clone();
    let mut token = None;
    let mut rest = Vec::new();
    for pair in all.as_bytes().split(|byte| *byte == b';').map(<[u8]>::trim_ascii) {
        let text = String::from_utf8_lossy(pair);
        if [SECURE_COOKIE, PLAIN_COOKIE]
            .iter()
            .all(|cookie_name| value_of(&text, cookie_name).is_none())
        {
            rest.push(pair);
        }
        token = token.or_else(|| value_of(&text, name).map(str::to_owned));
    }
    match HeaderValue::from_bytes(&rest.join(&b"; "[..])) {
        Ok(others) if !others.is_empty() => headers.insert(COOKIE, others),
        _ => headers.remove(COOKIE),
    };
    token
}

/// Returns whether the request is cross-origin. A browser treats all sandboxes as one site, so
/// `SameSite` does not stop one sandbox's page from using another's cookie.
fn is_from_other_origin(head: &Parts, host: &str) -> bool {
    if head.headers.contains_key(ORIGIN) {
        let origin = header(&head.headers, ORIGIN).parse::<Uri>().ok();
        return origin
            .as_ref()
            .and_then(Uri::host)
            .is_none_or(|origin_host| normalize_host(origin_host) != host);
    }
    matches!(header(&head.headers, "sec-fetch-site"), "same-site" | "cross-site")
        && header(&head.headers, "sec-fetch-mode") != "navigate"
}

#[cfg(test)]
mod tests;
