//! The URLs that probes and hooks request, and where their redirects lead, by the kubelet's rules. Pure.

use std::net::SocketAddr;

use boss_node_images::redirect::remove_dot_segments;
use http::uri::Authority;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::action::Get;

const ESCAPED_IN_QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>');
const ESCAPED_IN_PATH: &AsciiSet =
    &ESCAPED_IN_QUERY.add(b'?').add(b'`').add(b'{').add(b'}').add(b'|').add(b'\\').add(b'^');
const ESCAPED_IN_LITERAL: &AsciiSet = &ESCAPED_IN_PATH.add(b'%');

/// The URL of one request.
#[derive(Debug, Clone)]
pub(super) struct Url {
    pub(super) has_tls: bool,
    /// The host, without IPv6 brackets.
    pub(super) host: String,
    pub(super) port: u16,
    /// The value of the Host header.
    pub(super) authority: String,
    /// Path and query.
    pub(super) target: String,
}

/// The parts of a URL reference (RFC 3986, section 4.1), without its fragment.
struct Reference<'a> {
    scheme: Option<&'a str>,
    authority: Option<&'a str>,
    path: &'a str,
    query: Option<&'a str>,
}

impl<'a> Reference<'a> {
    fn split(text: &'a str) -> Self {
        let text = text.split_once('#').map_or(text, |(before, _)| before);
        let (text, query) =
            text.split_once('?').map_or((text, None), |(path, query)| (path, Some(query)));
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) if !scheme.contains('/') => (Some(scheme), Some(rest)),
            _ => (None, text.strip_prefix("//")),
        };
        let Some(rest) = rest else { return Self { scheme, authority: None, path: text, query } };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        Self { scheme, authority: Some(authority), path, query }
    }
}

/// The request target for the `path` of an `httpGet`, which may have a query. A path with a stray
/// `%` is not a URL, and is escaped as a whole.
pub(super) fn target(path: &str) -> String {
    let reference = Reference::split(path);
    let is_escape = |rest: &str| {
        rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    if reference.path.split('%').skip(1).all(is_escape) {
        encode(reference.path, ESCAPED_IN_PATH, reference.query)
    } else {
        encode(path, ESCAPED_IN_LITERAL, None)
    }
}

fn encode(path: &str, escaped: &'static AsciiSet, query: Option<&str>) -> String {
    let path = utf8_percent_encode(path.strip_prefix('/').unwrap_or(path), escaped);
    match query {
        Some(query) => format!("/{path}?{}", utf8_percent_encode(query, ESCAPED_IN_QUERY)),
        None => format!("/{path}"),
    }
}

impl Url {
    /// Builds the URL of the first request, which goes to `peer`.
    pub(super) fn for_request(get: &Get, peer: SocketAddr) -> Self {
        let host = match get.port.host.trim_matches(['[', ']']) {
            "" => peer.ip().to_string(),
            host => host.to_owned(),
        };
        let port = peer.port();
        let host_header = get.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("host"));
        let authority = match host_header.filter(|(_, value)| !value.is_empty()) {
            Some((_, value)) => value.clone(),
            None if host.contains(':') => format!("[{host}]:{port}"),
            None => format!("{host}:{port}"),
        };
        Self { has_tls: get.has_tls, host, port, authority, target: get.path.clone() }
    }

    /// Resolves a redirect. Returns `None` unless it leads to HTTP or HTTPS on the same host.
    pub(super) fn follow(&self, location: &str) -> Option<Self> {
        let Reference { scheme, authority, path, query } = Reference::split(location);
        let mut next = self.clone();
        if let Some(scheme) = scheme {
            next.has_tls = match &*scheme.to_ascii_lowercase() {
                "http" => false,
                "https" => true,
                _ => return None,
            };
        }
        if let Some(authority) = authority {
            let authority: Authority = authority.rsplit('@').next()?.parse().ok()?;
            if !authority.host().trim_matches(['[', ']']).eq_ignore_ascii_case(&self.host) {
                return None;
            }
            next.port = authority.port_u16().unwrap_or(if next.has_tls { 443 } else { 80 });
            next.authority = authority.to_string();
        }
        let base = Reference::split(&self.target);
        let (path, query) = match path {
            _ if authority.is_some() || path.starts_with('/') => (path.to_owned(), query),
            "" => (base.path.to_owned(), query.or(base.query)),
            _ => {
                let directory = base.path.rsplit_once('/').map_or("", |(before, _)| before);
                (format!("{directory}/{path}"), query)
            }
        };
        next.target = encode(&remove_dot_segments(&path), ESCAPED_IN_PATH, query);
        Some(next)
    }
}
