//! The arguments of `bossctl auth` and `bossctl whoami`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{ReportFormat, RevokeSubject};

/// Show your authenticated identity.
#[derive(Debug, Clone, Args)]
pub struct Whoami {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: ReportFormat,
}

/// The subcommands of `bossctl auth`.
#[derive(Debug, Subcommand)]
pub enum Auth {
    /// Check whether an action is allowed; exit code 0 means yes, 1 means no
    CanI {
        /// get, list, watch, create, update, delete, ...
        #[arg(required_unless_present = "list")]
        verb: Option<String>,
        /// A resource, optionally with a subresource: pods, pods/log
        #[arg(required_unless_present = "list")]
        resource: Option<String>,
        /// Name of one object
        name: Option<String>,
        /// Across all namespaces
        #[arg(short = 'A', long)]
        all_namespaces: bool,
        /// List all your permissions, with the bindings that grant them
        #[arg(long, conflicts_with_all = ["verb", "resource", "name"])]
        list: bool,
    },
    /// Download an identity provider's public keys (JWKS) for the servers' auth.oidc.keys; unusable keys leave the file
    /// unchanged
    FetchKeys(FetchKeys),
    /// Revoke all tokens and certificates issued to a subject so far, on all servers at once
    RevokeSubject(RevokeSubject),
    /// Show the bindings that allow an action, or the roles that would; exit codes as for can-i
    Explain {
        /// get, list, watch, create, update, delete, ...
        verb: String,
        /// A resource, optionally with a subresource: pods, pods/log
        resource: String,
        /// Name of one object
        name: Option<String>,
        /// Across all namespaces
        #[arg(short = 'A', long)]
        all_namespaces: bool,
        /// Check this user instead of yourself; needs the permission to impersonate it
        #[arg(long)]
        user: Option<String>,
        /// Treat the user as a member of this group
        #[arg(long, requires = "user")]
        group: Vec<String>,
    },
}

/// Fetch an identity provider's public keys.
#[derive(Debug, Clone, Args)]
pub struct FetchKeys {
    /// Issuer URL, as in its tokens
    #[arg(long, value_name = "URL")]
    pub issuer: String,
    /// CA certificate file for the issuer [default: the system's trust store]
    #[arg(long, value_name = "FILE")]
    pub issuer_ca: Option<PathBuf>,
    /// Output file
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
}
