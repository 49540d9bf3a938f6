//! Why a probe or a hook has not succeeded, in the words of a pod's events.

use std::{io, time::Duration};

use crate::runtime::guest::DialError;

/// An action and its result.
#[derive(Debug, thiserror::Error)]
#[error("{action}: {cause}")]
pub(crate) struct Failure {
    pub(super) action: String,
    pub(super) cause: Error,
}

/// The result of an action that has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The command could not be run, which says nothing of the container: as with the kubelet, a probe counts it neither way.
    #[error("{0}")]
    NotRun(String),
    #[error("it ends with code {code}{output}")]
    Exited { code: i32, output: String },
    #[error("it is ended by signal {number}{output}")]
    Signaled { number: i32, output: String },
    #[error("no answer within {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error("the host is not known: {0}")]
    UnknownHost(io::Error),
    #[error("it has no address")]
    NoAddress,
    #[error(transparent)]
    Dial(DialError),
    #[error("port {port}: {cause}")]
    Redial { port: u16, cause: DialError },
    #[error("this is no path: {0}")]
    Path(http::Error),
    #[error("{0:?} is no header")]
    HeaderName(String),
    #[error(transparent)]
    HeaderValue(#[from] http::header::InvalidHeaderValue),
    #[error(transparent)]
    ServerName(#[from] rustls_pki_types::InvalidDnsNameError),
    #[error(transparent)]
    TlsSettings(#[from] rustls::Error),
    #[error("no TLS: {0}")]
    NoTls(io::Error),
    #[error("no answer that makes sense: {0}")]
    NoHttp(#[from] hyper::Error),
    #[error("it answers {0}")]
    HttpStatus(u16),
    #[error("stopped after {0} redirects")]
    Redirects(usize),
    #[error(transparent)]
    Endpoint(tonic::transport::Error),
    #[error("it does not speak gRPC: {0}")]
    NoGrpc(tonic::transport::Error),
    #[error("it answers {code:?}: {message}")]
    GrpcStatus { code: tonic::Code, message: String },
    #[error("it says {0}")]
    NotServing(&'static str),
}
