//! The reasons why a request to a registry got no response. The caller adds the registry's name.

use std::time::Duration;

use boss_base::http_client::{self, ErrorKind};

#[derive(Debug, thiserror::Error)]
pub(crate) enum TransportError {
    #[error("it did not respond within {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error(
        "it does not support TLS ({0}): if that is intended, set plain_http for it in the node's [images.registries]"
    )]
    NoTls(String),
    #[error(
        "its certificate is not trusted, and this node has no system CA certificates: install the package \
         ca-certificates, or set SSL_CERT_FILE, or set ca for it in the node's [images.registries]; then restart the agent"
    )]
    NoSystemCas,
    #[error(
        "its certificate is not trusted ({0}): set ca for it in the node's [images.registries]"
    )]
    Untrusted(String),
    #[error("{0}")]
    Connection(String),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error("it redirects to {0:?}, which is not a valid URL")]
    BadUrl(String),
    #[error("it redirects to a location that is not valid text")]
    BinaryLocation,
    #[error("it redirects to an invalid URL")]
    BadLocation,
    #[error("it redirects to a URL that is neither HTTP nor HTTPS")]
    OtherScheme,
    #[error("it redirects to {0}, which could be tampered with in transit")]
    PlainHttp(String),
    #[error("it redirects more than {0} times")]
    Redirects(usize),
}

impl TransportError {
    /// Adds the next step to the error of a request.
    pub(super) fn from_connection_error(error: http_client::Error, has_system_cas: bool) -> Self {
        match error.kind {
            ErrorKind::NoTls => Self::NoTls(error.message),
            ErrorKind::UnknownIssuer if !has_system_cas => Self::NoSystemCas,
            ErrorKind::UnknownIssuer => Self::Untrusted(error.message),
            ErrorKind::Expired => {
                Self::Connection("its certificate has expired: renew it".to_owned())
            }
            ErrorKind::Connection | ErrorKind::RemoteHttp | ErrorKind::Tls => {
                Self::Connection(error.message)
            }
        }
    }
}
