//! The errors of probes and hooks, worded for a pod's events.

use std::{io, time::Duration};

use boss_node_runtime::guest::DialError;

/// A failed action and its cause.
#[derive(Debug, thiserror::Error)]
#[error("{action}: {cause}")]
pub struct Failure {
    pub(super) action: String,
    pub(super) cause: Error,
}

/// The cause of a failed action.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The command could not be run, which says nothing about the container. As with the kubelet, a
    /// probe counts this as neither success nor failure.
    #[error("{0}")]
    NotRun(String),
    #[error("exited with code {code}{output}")]
    Exited { code: i32, output: String },
    #[error("killed by signal {number}{output}")]
    Signaled { number: i32, output: String },
    #[error("timed out after {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error("cannot resolve the host: {0}")]
    UnknownHost(io::Error),
    #[error("the host has no address")]
    NoAddress,
    #[error(transparent)]
    Dial(DialError),
    #[error("port {port}: {cause}")]
    Redial { port: u16, cause: DialError },
    #[error("invalid path: {0}")]
    Path(http::Error),
    #[error("{0:?} is not a valid header name")]
    HeaderName(String),
    #[error(transparent)]
    HeaderValue(#[from] http::header::InvalidHeaderValue),
    #[error(transparent)]
    ServerName(#[from] rustls_pki_types::InvalidDnsNameError),
    #[error("TLS handshake failed: {0}")]
    TlsHandshake(io::Error),
    #[error("invalid HTTP response: {0}")]
    InvalidResponse(#[from] hyper::Error),
    #[error("responded with status {0}")]
    HttpStatus(u16),
    #[error("stopped after {0} redirects")]
    Redirects(usize),
    #[error(transparent)]
    Endpoint(tonic::transport::Error),
    #[error("cannot open a gRPC connection: {0}")]
    GrpcConnect(tonic::transport::Error),
    #[error("responded with {code:?}: {message}")]
    GrpcStatus { code: tonic::Code, message: String },
    #[error("the serving status is {0}")]
    NotServing(&'static str),
}
