//! The proxy's own error responses. They are visible without authentication, so they name no object
//! of the cluster.

use axum::body::Body;
use boss_client::proxy::ERROR_HEADER;
use http::{
    HeaderValue, Response, StatusCode,
    header::{CONTENT_TYPE, WWW_AUTHENTICATE},
};

/// The reason why a request got no response from a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The Host header is missing or invalid (400).
    #[error("the request needs exactly one valid Host header")]
    BadHost,
    /// The path is not normalized (400).
    #[error("the path must begin with a slash, and have no . or .. segment")]
    BadPath,
    /// The request names no valid port of a pod (400).
    #[error(
        "specify a port as PORT-POD.NAMESPACE, as a subdomain of the sandbox domain or in the Boss-Target header"
    )]
    BadAddress,
    /// The credential is missing or invalid (401, whether or not the pod exists).
    #[error(
        "authentication required: use an unexpired link (bossctl url) or a valid token in the Boss-Token header"
    )]
    Unauthenticated,
    /// The token does not allow this port (403, whether or not the pod exists).
    #[error("this token does not allow access to this port")]
    Forbidden,
    /// The pod or Service does not exist (404).
    #[error("pod or Service not found")]
    NotFound,
    /// No Ingress rule matches (404).
    #[error("no rule matches this host and path")]
    NoRoute,
    /// The method is CONNECT (405).
    #[error("CONNECT is not supported")]
    Connect,
    /// The host differs from the connection's TLS server name (421).
    #[error("the host does not match the TLS server name")]
    Misdirected,
    /// The backend is unreachable (502).
    #[error("the backend cannot be reached")]
    Unreachable,
    /// Nothing listens on the backend's port (502).
    #[error("the backend refused the connection")]
    PortClosed,
    /// The backend's response is invalid (502).
    #[error("the backend sent no valid response")]
    BadResponse,
    /// The pod is not ready (503).
    #[error("the pod is not ready; try again later")]
    NotReady,
    /// The pod is not running (503).
    #[error("the pod is stopped, suspended or terminated, or cannot be woken: see its events")]
    NotRunning,
    /// The server cannot authorize the request now (503).
    #[error("this server cannot check permissions now; try again later")]
    Unavailable,
    /// The Service has no ready endpoint (503).
    #[error("the backend has no ready endpoint")]
    NoEndpoint,
    /// A limit on concurrent requests was reached (503).
    #[error("too many concurrent requests; try again later")]
    Overloaded,
    /// The backend timed out (504).
    #[error("the backend did not respond in time")]
    TimedOut,
}

impl Failure {
    /// Returns the status code and the machine-readable reason.
    fn status(self) -> (StatusCode, &'static str) {
        match self {
            Self::BadHost | Self::BadPath | Self::BadAddress => {
                (StatusCode::BAD_REQUEST, "bad-request")
            }
            Self::Unauthenticated => (StatusCode::UNAUTHORIZED, "unauthenticated"),
            Self::Forbidden => (StatusCode::FORBIDDEN, "forbidden"),
            Self::NoRoute | Self::NotFound => (StatusCode::NOT_FOUND, "not-found"),
            Self::Connect => (StatusCode::METHOD_NOT_ALLOWED, "bad-request"),
            Self::Misdirected => (StatusCode::MISDIRECTED_REQUEST, "bad-request"),
            Self::Unreachable => (StatusCode::BAD_GATEWAY, "unreachable"),
            Self::PortClosed => (StatusCode::BAD_GATEWAY, "port-closed"),
            Self::BadResponse => (StatusCode::BAD_GATEWAY, "bad-response"),
            Self::NoEndpoint | Self::NotReady => (StatusCode::SERVICE_UNAVAILABLE, "not-ready"),
            Self::NotRunning => (StatusCode::SERVICE_UNAVAILABLE, "not-running"),
            Self::Overloaded | Self::Unavailable => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
            Self::TimedOut => (StatusCode::GATEWAY_TIMEOUT, "timed-out"),
        }
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let (status, reason) = self.status();
        let mut response = Response::new(Body::from(format!("{status}: {self}\n")));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        headers.insert(ERROR_HEADER, HeaderValue::from_static(reason));
        if self == Self::Unauthenticated {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}
