//! The errors of server startup.

use std::path::PathBuf;

use boss_base::{jwt, sealing::BadKeys, tls};
use boss_raft::StartError;
use boss_server_access::auth::{certificate::Problem as CertificateProblem, oidc};

use crate::listeners::ListenError;

/// The reason why a server cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The certificate, its key or the CA cannot be used.
    #[error("TLS: {0}")]
    Tls(#[from] tls::Error),
    /// The certificate does not belong to this server.
    #[error("the certificate {} is not valid for this server: {problem}", path.display())]
    Certificate {
        /// The path of the certificate.
        path: PathBuf,
        /// A description of the problem.
        problem: String,
    },
    /// A key that verifies tokens cannot be used.
    #[error("tokens.keys: {0}")]
    TokenKey(#[from] jwt::KeyError),
    /// The identity provider's keys cannot be used.
    #[error("auth.oidc.keys: {0}")]
    Oidc(#[from] oidc::BadKeys),
    /// The keys that seal secrets cannot be used.
    #[error("sealing.keys: {0}")]
    SealingKeys(#[from] BadKeys),
    /// The bucket's settings cannot be used.
    #[error(transparent)]
    Bucket(#[from] boss_bucket::Error),
    /// A port is in use, or binding it is not permitted.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The audit log cannot be opened.
    #[error("audit.dir: failed to open {}: {error}", path.display())]
    Audit {
        /// The audit directory.
        path: PathBuf,
        /// The underlying error.
        error: std::io::Error,
    },
    /// The life cycle log cannot be opened.
    #[error("data_dir: failed to open {}: {error}", path.display())]
    Lifecycle {
        /// The directory of the log.
        path: PathBuf,
        /// The underlying error.
        error: std::io::Error,
    },
    /// The data directory or consensus cannot be used.
    #[error(transparent)]
    Raft(StartError),
}

impl BuildError {
    pub(super) fn certificate(path: &std::path::Path, problem: impl ToString) -> Self {
        Self::Certificate { path: path.to_owned(), problem: problem.to_string() }
    }

    /// Returns whether the cause is the configuration rather than the machine.
    #[must_use]
    pub fn is_configuration(&self) -> bool {
        match self {
            Self::Tls(_)
            | Self::Certificate { .. }
            | Self::TokenKey(_)
            | Self::SealingKeys(_)
            | Self::Bucket(_)
            | Self::Oidc(_) => true,
            Self::Listen(_) | Self::Audit { .. } | Self::Lifecycle { .. } | Self::Raft(_) => false,
        }
    }
}

impl From<(PathBuf, CertificateProblem)> for BuildError {
    fn from((path, problem): (PathBuf, CertificateProblem)) -> Self {
        Self::Certificate { path, problem: problem.to_string() }
    }
}
