//! Tells requests of foreign web pages, which a browser would send with its user's client certificate or from its user's machine.

use http::{
    header::{HOST, ORIGIN},
    request::Parts,
    uri::Authority,
};

/// The host and port that the request is for.
pub(crate) fn authority(request: &Parts) -> Option<&str> {
    let header = || request.headers.get(HOST)?.to_str().ok();
    request.uri.authority().map(Authority::as_str).or_else(header)
}

/// Compares host and port. WebSocket libraries send `http` as the scheme whatever they dial.
pub(crate) fn is_foreign(request: &Parts) -> bool {
    request.headers.get_all(ORIGIN).iter().any(|origin| {
        let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        let both = authority(request).zip(origin);
        !both.is_some_and(|(host, (_, origin))| host.eq_ignore_ascii_case(origin))
    })
}
