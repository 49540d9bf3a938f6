//! The arguments of `bossctl token` and `bossctl auth revoke-subject`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use super::not_blank;

/// The subcommands of `bossctl token`, for bearer tokens and join tokens.
#[derive(Debug, Subcommand)]
pub enum Tokens {
    /// Create a token; it is shown only once
    Create(CreateToken),
    /// List join tokens, with their remaining uses and lifetime
    List,
    /// Revoke a token on all servers at once
    Revoke(RevokeToken),
}

/// The arguments of `bossctl token create`.
#[derive(Debug, Clone, Args)]
pub struct CreateToken {
    /// Create a join token for nodes: bossctl node join
    #[arg(long = "node", id = "for_nodes", required_unless_present_any = ["control_plane", "service_account", "user", "sandbox"])]
    pub for_nodes: bool,
    /// Create a join token for one server: bossctl cluster join (`--server` is the global option here, too)
    // clap propagates global options by name, so this option cannot be called `--server`.
    #[arg(long, conflicts_with = "for_nodes")]
    pub control_plane: bool,
    /// Create a token for this ServiceAccount of the namespace
    #[arg(long, value_name = "NAME", conflicts_with_all = ["for_nodes", "control_plane", "user"], value_parser = not_blank)]
    pub service_account: Option<String>,
    /// Bind the token to this pod of the namespace: valid only while it exists
    #[arg(long, value_name = "NAME", requires = "service_account", value_parser = not_blank)]
    pub pod: Option<String>,
    /// Create a token for this user; needs the permission to impersonate users
    #[arg(long, value_name = "NAME", conflicts_with_all = ["for_nodes", "control_plane"], value_parser = not_blank)]
    pub user: Option<String>,
    /// A group of the user; needs the permission to impersonate it; may be repeated
    #[arg(long, value_name = "NAME", requires = "user", value_parser = not_blank)]
    pub group: Vec<String>,
    /// Create a sandbox token: it acts as you, but only on the commands, files and ports of this pod
    #[arg(long, value_name = "POD", conflicts_with_all = ["for_nodes", "control_plane", "service_account", "user"], value_parser = not_blank)]
    pub sandbox: Option<String>,
    /// The only name that a node may join under
    #[arg(long, value_name = "NAME", requires = "for_nodes", conflicts_with = "name_prefix", value_parser = not_blank)]
    pub name: Option<String>,
    /// Required prefix of the nodes' names
    #[arg(long, value_name = "PREFIX", requires = "for_nodes", value_parser = not_blank)]
    pub name_prefix: Option<String>,
    /// How many nodes may join with it
    #[arg(long, value_name = "COUNT", requires = "for_nodes", default_value_t = 1)]
    pub uses: u32,
    /// ID of the server that the joining one replaces
    #[arg(long, value_name = "SERVER_ID", requires = "control_plane")]
    pub replaces: Option<u64>,
    /// Lifetime of the token
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    pub expires: Duration,
    /// Output file, readable only by its owner [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
}

/// The arguments of `bossctl token revoke`.
#[derive(Debug, Clone, Args)]
pub struct RevokeToken {
    /// ID of a join token as in the list, or a prefix of it; or the complete jti of a bearer token
    #[arg(value_name = "ID", value_parser = not_blank)]
    pub id: String,
    /// Reason to record with the revocation
    #[arg(long, default_value = "")]
    pub reason: String,
}

/// The arguments of `bossctl auth revoke-subject`.
#[derive(Debug, Clone, Args)]
pub struct RevokeSubject {
    /// A user, system:serviceaccount:NAMESPACE:NAME or system:node:NAME
    #[arg(value_name = "USER", value_parser = not_blank)]
    pub user: String,
    /// Reason to record with the revocation
    #[arg(long, default_value = "")]
    pub reason: String,
}
