//! The arguments of `bossctl context`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// The subcommands of `bossctl context`.
#[derive(Debug, Subcommand)]
pub enum Context {
    /// List contexts; a star marks the current one
    List,
    /// Show the name of the current context
    Current,
    /// Switch the current context
    Use {
        /// Name of the context
        name: String,
    },
    /// Add a context, or update the given fields of one
    Set(SetContext),
    /// Print the current context for other tools
    Export {
        /// As a kubeconfig for kubectl, Helm and k9s
        #[arg(long, required = true)]
        kubeconfig: bool,
        /// Include the certificates, key or token instead of their paths
        #[arg(long)]
        embed: bool,
    },
    /// Delete a context; the files that it refers to are kept
    Delete {
        /// Name of the context
        name: String,
    },
}

/// The arguments of `bossctl context set`.
#[derive(Debug, Clone, Args)]
pub struct SetContext {
    /// Name of the context
    pub name: String,
    /// CA certificate file of the cluster
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// File with a bearer token
    #[arg(long, value_name = "FILE", conflicts_with_all = ["certificate", "key"])]
    pub token_file: Option<PathBuf>,
    /// Issuer URL of the identity provider (OIDC) for `bossctl login`
    #[arg(long, value_name = "URL", requires = "client_id")]
    pub issuer: Option<String>,
    /// OIDC client ID of this cluster
    #[arg(long, value_name = "ID", requires = "issuer")]
    pub client_id: Option<String>,
    /// CA certificate file for the issuer [default: the system's trust store]
    #[arg(long, value_name = "FILE", requires = "issuer")]
    pub issuer_ca: Option<PathBuf>,
    /// OIDC scopes to request [default: openid profile email]
    #[arg(long, value_name = "WORDS", requires = "issuer")]
    pub scope: Option<String>,
    /// Client certificate file
    #[arg(long, value_name = "FILE", requires = "key")]
    pub certificate: Option<PathBuf>,
    /// Private key file of the client certificate
    #[arg(long, value_name = "FILE", requires = "certificate")]
    pub key: Option<PathBuf>,
}
