//! Header handling: the headers that the proxy forwards, removes and adds.

use std::net::IpAddr;

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{
        CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE,
        TRANSFER_ENCODING, UPGRADE,
    },
    uri::Authority,
};

use super::Scheme;

/// Returns whether `token` is one of the comma-separated values of a header.
fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    tokens(headers, name).any(|found| found.eq_ignore_ascii_case(token))
}

fn tokens<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

/// Returns the protocols that a request asks to upgrade to, if the proxy passes that on.
pub(super) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols = headers.get(UPGRADE).filter(|_| has_token(headers, &CONNECTION, "upgrade"))?;
    may_upgrade_to(protocols.as_bytes()).then(|| protocols.clone())
}

/// Whether the upgrade is allowed. After an upgrade to another form of HTTP, requests would reach
/// the pod without being routed.
pub(super) fn may_upgrade_to(protocols: &[u8]) -> bool {
    let protocols = String::from_utf8_lossy(protocols).to_ascii_lowercase();
    let mut names = protocols.split([',', '/', ' ', '\t']);
    !names.any(|name| name.starts_with("h2") || matches!(name, "http" | "tls"))
}

pub(super) fn set_upgrade(headers: &mut HeaderMap, protocols: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocols);
}

/// Removes the headers that apply to a single connection (RFC 9110, section 7.6.1).
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    let listed: Vec<HeaderName> =
        tokens(headers, &CONNECTION).filter_map(|name| name.parse().ok()).collect();
    let always = [
        CONNECTION,
        PROXY_AUTHENTICATE,
        PROXY_AUTHORIZATION,
        TE,
        TRANSFER_ENCODING,
        UPGRADE,
        HeaderName::from_static("keep-alive"),
        HeaderName::from_static("proxy-connection"),
    ];
    for name in listed.into_iter().chain(always) {
        headers.remove(name);
    }
}

/// Rewrites a client's request headers for the pod. Forwarding headers from the client are
/// replaced, never trusted.
pub(super) fn prepare_request(
    headers: &mut HeaderMap,
    client: IpAddr,
    scheme: Scheme,
    authority: &Authority,
) {
    let accepts_trailers = has_token(headers, &TE, "trailers");
    remove_hop_by_hop(headers);
    if accepts_trailers {
        // gRPC requires it.
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    // The proxy has already responded to `Expect`.
    headers.remove(EXPECT);
    join_cookies(headers);
    let forwarding_headers: Vec<_> =
        headers.keys().filter(|name| is_forwarding(name)).cloned().collect();
    for name in forwarding_headers {
        headers.remove(name);
    }
    let (scheme, port) = match scheme {
        Scheme::Http => ("http", 80),
        Scheme::Https => ("https", 443),
    };
    let client = client.to_canonical().to_string();
    let port = authority.port_u16().unwrap_or(port).to_string();
    for (name, value) in [
        ("host", authority.as_str()),
        ("x-forwarded-for", &client),
        ("x-forwarded-host", authority.as_str()),
        ("x-forwarded-port", &port),
        ("x-forwarded-proto", scheme),
        ("x-real-ip", &client),
    ] {
        if let Ok(value) = HeaderValue::from_str(value) {
            headers.insert(name, value);
        }
    }
}

/// Returns whether this is a forwarding header. Underscores count as hyphens, because many
/// frameworks treat them alike.
fn is_forwarding(name: &HeaderName) -> bool {
    let name = name.as_str();
    name == "forwarded"
        || name.starts_with('x') && {
            let name = name.replace('_', "-");
            name.starts_with("x-forwarded-") || name == "x-real-ip"
        }
}

/// Joins all `Cookie` headers into one: HTTP/2 allows one header per cookie, but HTTP/1.1 does not.
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_gets_end_to_end_headers_and_the_real_client_address() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "keep-alive, X-Hop, host, x-forwarded-for"),
            ("x-hop", "1"),
            ("keep-alive", "timeout=5"),
            ("upgrade", "h2c"),
            ("transfer-encoding", "chunked"),
            ("content-length", "3"),
            ("proxy-authorization", "Basic eA=="),
            ("forwarded", "for=10.0.0.1"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x_forwarded_proto", "https"),
            ("x-forwarded-prefix", "/admin"),
            ("authorization", "Bearer of-the-app"),
            ("cookie", "a=1"),
            ("cookie", "b=2"),
        ] {
            headers.append(name, HeaderValue::from_static(value));
        }
        assert_eq!(upgrade(&headers), None);
        let client = "::ffff:192.0.2.7".parse().unwrap();
        prepare_request(&mut headers, client, Scheme::Https, &Authority::from_static("a.example"));
        let line =
            |(name, value): (_, &HeaderValue)| format!("{name}: {}", value.to_str().unwrap());
        let mut lines: Vec<_> = headers.iter().map(line).collect();
        lines.sort();
        let expected = [
            "authorization: Bearer of-the-app",
            "cookie: a=1; b=2",
            "host: a.example",
            "x-forwarded-for: 192.0.2.7",
            "x-forwarded-host: a.example",
            "x-forwarded-port: 443",
            "x-forwarded-proto: https",
            "x-real-ip: 192.0.2.7",
        ];
        assert_eq!(lines, expected);
    }
}
