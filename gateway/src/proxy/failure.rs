//! The responses that the proxy makes itself. Anybody may read them, so they name no object of the cluster.

use axum::body::Body;
use http::{HeaderValue, Response, StatusCode, header::CONTENT_TYPE};

/// Why a request has no response from a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// 400.
    #[error("the request needs exactly one valid Host header")]
    BadHost,
    /// 400.
    #[error("the path must begin with a slash, and have no . or .. segment")]
    BadPath,
    /// 404.
    #[error("no rule matches this host and path")]
    NoRoute,
    /// 405.
    #[error("CONNECT is not supported")]
    Connect,
    /// 421.
    #[error("this connection was made for another host")]
    Misdirected,
    /// 502.
    #[error("the backend cannot be reached")]
    Unreachable,
    /// 502.
    #[error("the backend refused the connection")]
    PortClosed,
    /// 502.
    #[error("the backend sent no valid response")]
    BadResponse,
    /// 503.
    #[error("the backend has no ready endpoint")]
    NoEndpoint,
    /// 503.
    #[error("there are too many requests at once; try again later")]
    Overloaded,
    /// 504.
    #[error("the backend did not respond in time")]
    TimedOut,
}

impl Failure {
    fn status(self) -> StatusCode {
        match self {
            Self::BadHost | Self::BadPath => StatusCode::BAD_REQUEST,
            Self::NoRoute => StatusCode::NOT_FOUND,
            Self::Connect => StatusCode::METHOD_NOT_ALLOWED,
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::Unreachable | Self::PortClosed | Self::BadResponse => StatusCode::BAD_GATEWAY,
            Self::NoEndpoint | Self::Overloaded => StatusCode::SERVICE_UNAVAILABLE,
            Self::TimedOut => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let mut response = Response::new(Body::from(format!("{}: {self}\n", self.status())));
        *response.status_mut() = self.status();
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        response
    }
}
