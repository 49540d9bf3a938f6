//! The arguments of `bossctl cluster`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, ValueEnum};

use super::ReportFormat;

/// The subcommands of `bossctl cluster`.
#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Make this machine a permanent single-node cluster, or join it to a cluster; safe to run again
    #[cfg(target_os = "linux")]
    Up(super::ClusterUp),
    /// Stop this machine's server and node, with its pods; the data stays
    #[cfg(target_os = "linux")]
    Down(super::ClusterDown),
    /// Show the status of every server
    Status {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: StatusFormat,
    },
    /// List the members of the control plane
    Members {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: ReportFormat,
    },
    /// Transfer the Raft leadership to another server
    TransferLeader {
        /// The new leader [default: the most up-to-date server]
        #[arg(value_name = "SERVER_ID")]
        to: Option<u64>,
    },
    /// Join this machine as a server with a join token; then start it with the new server.toml
    Join(Join),
    /// Add a server and create its directory, with the CA key; needs the directory of `cluster init`
    Add(Add),
    /// Replace a server, which may be dead, with a new one, and create its directory
    Replace(Replace),
    /// Remove a server and wait for it; refused if the others could not form a quorum
    Remove(Remove),
    /// Show the progress of a membership change
    Change {
        /// Number of the membership change
        number: u64,
        /// Wait at most this long for it to finish
        #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
        wait: Option<Duration>,
    },
    /// Cancel the membership change in progress
    CancelChange {
        /// Number of the membership change
        number: u64,
    },
    /// Manage join tokens for servers
    #[command(subcommand)]
    JoinToken(JoinToken),
    /// Compact the history of past revisions, which watches use, and the logs
    Compact {
        /// Compact up to this revision [default: the current one]
        #[arg(long)]
        revision: Option<u64>,
    },
    /// Compare the servers' state hashes now, at one log index
    CheckHashes {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: ReportFormat,
    },
    /// Back up the registry: save, verify and restore snapshots
    #[command(subcommand)]
    Snapshot(super::Snapshot),
    /// Generate certificates, keys and configuration for a new cluster, one directory per machine
    Init(Init),
    /// Sign a token offline with the cluster's key; needs the directory of `cluster init` or `dev up`
    Token(Token),
}

/// The output format of `bossctl cluster status`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum StatusFormat {
    /// Human-readable.
    #[default]
    Table,
    /// Human-readable, with all columns.
    Wide,
    /// Machine-readable.
    Json,
}

/// The arguments of `bossctl cluster join`.
#[derive(Debug, Clone, Args)]
pub struct Join {
    /// Name and advertised addresses of the server: NAME=PEER_HOST:PORT,API_HOST:PORT
    #[arg(value_name = "NAME=PEER,API")]
    pub new_server: String,
    /// File with the token from `cluster join-token create`; - reads standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: PathBuf,
    /// Directory to create for the server; must not contain another server's files
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Encryption keys for Secrets, from the cluster's operator: pki/sealing.keys in the cluster's directory
    #[arg(long, value_name = "FILE")]
    pub sealing_keys: Option<PathBuf>,
    /// Listen address for health checks and metrics
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7402")]
    pub http: String,
}

/// The arguments of `bossctl cluster add`.
#[derive(Debug, Clone, Args)]
pub struct Add {
    /// Name and advertised addresses of the server: NAME=PEER_HOST:PORT,API_HOST:PORT
    #[arg(value_name = "NAME=PEER,API")]
    pub new_server: String,
    /// The cluster's directory from `cluster init`; the server's directory is created in it
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Listen address for health checks and metrics
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7402")]
    pub http: String,
    /// Proceed even if too few servers respond for a quorum; the cluster may become unavailable
    #[arg(long)]
    pub force: bool,
}

/// The arguments of `bossctl cluster replace`.
#[derive(Debug, Clone, Args)]
pub struct Replace {
    /// ID of the server to replace, as in `cluster members`
    #[arg(value_name = "OLD_ID")]
    pub old: u64,
    /// The new server.
    #[command(flatten)]
    pub add: Add,
}

/// The arguments of `bossctl cluster remove`.
#[derive(Debug, Clone, Args)]
pub struct Remove {
    /// ID of the server, as in `cluster members`
    #[arg(value_name = "SERVER_ID")]
    pub server_id: u64,
    /// Proceed even if the remaining servers could not form a quorum; the cluster may become unavailable
    #[arg(long)]
    pub force: bool,
    /// How long to wait for the removal
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = humantime::parse_duration)]
    pub wait: Duration,
}

/// The subcommands of `bossctl cluster join-token`.
#[derive(Debug, Subcommand)]
pub enum JoinToken {
    /// Create a join token; it is shown only once
    Create {
        /// Lifetime of the token
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
        ttl: Duration,
        /// ID of the server that the joining one replaces
        #[arg(long, value_name = "SERVER_ID")]
        replaces: Option<u64>,
        /// Output file, readable only by its owner [default: standard output]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// List join tokens
    List,
    /// Revoke a join token
    Revoke {
        /// ID of the token, as in the list
        id: String,
    },
}

/// The arguments of `bossctl cluster init`.
#[derive(Debug, Clone, Args)]
pub struct Init {
    /// Directory to create the cluster in; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// A server: NAME=PEER_HOST:PORT,API_HOST:PORT; repeat it for each
    #[arg(long, required = true, value_name = "NAME=PEER,API")]
    pub server: Vec<String>,
    /// Name of a node; repeat it for each
    #[arg(long, value_name = "NAME")]
    pub node: Vec<String>,
    /// Listen address of each server for health checks and metrics [default: 127.0.0.1:7402; the API port plus 2 where servers
    /// share a machine]
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<String>,
    /// Election timing: how fast a failed leader is replaced
    #[arg(long, default_value = "standard", value_parser = ["fast", "standard", "slow-disk"])]
    pub profile: String,
    /// Name of the context in the directory's bossctl.toml
    #[arg(long, default_value = "boss")]
    pub name: String,
}

/// The arguments of `bossctl cluster token`.
#[derive(Debug, Clone, Args)]
pub struct Token {
    /// The cluster's directory
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// User that the token authenticates
    #[arg(long, required_unless_present = "admin")]
    pub user: Option<String>,
    /// A group of that user; may be repeated
    #[arg(long)]
    pub group: Vec<String>,
    /// Renew the administrator's token, which the directory's context uses, for 30 days
    #[arg(long, conflicts_with_all = ["user", "group", "lifetime", "out"])]
    pub admin: bool,
    /// Lifetime of the token
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    pub lifetime: Duration,
    /// Output file, readable only by its owner [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
}
