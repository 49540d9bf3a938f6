//! The normalized routing key of a request.

use http::{Method, header::HOST, request::Parts, uri::Authority};
use percent_encoding::percent_decode_str;

use super::Failure;

/// The host, path and TLS server name that a request is routed by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The host in lower case, without a port or a trailing dot.
    pub host: String,
    /// The percent-decoded path, without the query.
    pub path: String,
    /// The TLS server name of its connection, which is empty if the client sent none; `None` without TLS.
    pub server_name: Option<String>,
}

impl Target {
    /// Extracts the target of a request. Also returns the host as the client wrote it.
    pub(super) fn from_request(
        request: &Parts,
        server_name: Option<String>,
    ) -> Result<(Self, Authority), Failure> {
        if request.method == Method::CONNECT {
            return Err(Failure::Connect);
        }
        let authority = authority(request).ok_or(Failure::BadHost)?;
        let path = decode_path(request.uri.path());
        if !path.starts_with('/') {
            return Err(Failure::BadPath);
        }
        Ok((Self { host: normalize_host(authority.host()), path, server_name }, authority))
    }

    /// Whether the path has a `.` or `..` segment, with either `/` or `\` as the separator.
    pub(super) fn has_dot_segment(&self) -> bool {
        self.path.split(['/', '\\']).any(is_dot_segment)
    }
}

/// Returns whether a segment is `.` or `..`. Servlet containers strip a segment's parameters first,
/// so `..;x` counts too.
fn is_dot_segment(segment: &str) -> bool {
    matches!(segment.split(';').next(), Some("." | ".."))
}

/// Returns the request's authority. The one in the URI takes precedence over the `Host` header.
fn authority(request: &Parts) -> Option<Authority> {
    let mut hosts = request.headers.get_all(HOST).iter();
    let authority = match (request.uri.authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) | (None, None, None) => return None,
        (Some(authority), _, None) => authority.clone(),
        (None, Some(host), None) => Authority::try_from(host.as_bytes()).ok()?,
    };
    (!authority.as_str().contains('@')).then_some(authority)
}

pub(super) fn normalize_host(host: &str) -> String {
    host.trim_end_matches('.').to_ascii_lowercase()
}

pub(super) fn decode_path(path: &str) -> String {
    percent_decode_str(path).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn target(uri: &str, hosts: &[&str]) -> Result<(String, String), Failure> {
        let request =
            hosts.iter().fold(Request::get(uri), |builder, host| builder.header(HOST, *host));
        let (target, _) = Target::from_request(&request.body(()).unwrap().into_parts().0, None)?;
        Ok((target.host, target.path))
    }

    #[test]
    fn host_and_path_are_normalized() {
        let expected = Ok(("shop.example".to_owned(), "/admin".to_owned()));
        assert_eq!(target("/%61dmin?to=../x", &["Shop.Example.:8080"]), expected);
        assert_eq!(target("http://shop.example/admin", &["other.example"]), expected);
    }

    #[test]
    fn a_request_that_a_pod_could_interpret_differently_is_rejected() {
        for hosts in [&[][..], &["a", "b"], &["a@b"], &["a/b"], &[""]] {
            assert_eq!(target("/", hosts), Err(Failure::BadHost), "{hosts:?}");
        }
        assert_eq!(target("*", &["a"]), Err(Failure::BadPath));
    }

    #[test]
    fn dot_segments_are_found_in_every_spelling() {
        let has_dots = |uri| {
            let (host, path) = target(uri, &["a"]).unwrap();
            Target { host, path, server_name: None }.has_dot_segment()
        };
        for path in ["/a/../b", "/a/%2e%2E/b", "/a%2f..%2fb", "/a/..%5cb", "/./a", "/a/..;x/b"] {
            assert!(has_dots(path), "{path}");
        }
        assert!(!has_dots("/.well-known/a..b;x=.."));
    }
}
