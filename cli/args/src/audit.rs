//! The arguments of `bossctl audit`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// The audit log of a running cluster, or in the files of one server
#[derive(Debug, Subcommand)]
pub enum Audit {
    /// Print the latest audit records
    Tail {
        /// Read these files instead of querying the cluster: `audit` in a server's data directory
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        /// Number of records
        #[arg(long, default_value_t = 20, value_name = "N")]
        lines: usize,
        /// Follow new records
        #[arg(short, long)]
        follow: bool,
    },
    /// Print the audit records that match all filters
    Search(SearchAudit),
    /// Check the audit log for gaps, tampering and truncation; exit code 1 if there are any
    Verify {
        /// Read these files instead of every server's records: `audit` in a server's data directory
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        /// File with the chain heads (bossctl get auditheads -o json), instead of querying a cluster
        #[arg(long, value_name = "FILE", conflicts_with = "offline", requires = "dir")]
        heads: Option<PathBuf>,
        /// Do not query a cluster; truncation cannot be detected then
        #[arg(long, requires = "dir")]
        offline: bool,
        /// Accept the known loss of records in this chain, as named by an earlier check; may be repeated
        #[arg(long, value_name = "CHAIN")]
        known: Vec<String>,
    },
}

/// The filters of `bossctl audit search`.
#[derive(Debug, Clone, Args)]
pub struct SearchAudit {
    /// Read these files instead of querying the cluster: `audit` in a server's data directory
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// User that made the request
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Part of the object's name: pods/default/web
    #[arg(long, value_name = "TEXT")]
    pub object: Option<String>,
    /// create, update, delete, ...; or part of the method's name
    #[arg(long, value_name = "TEXT")]
    pub verb: Option<String>,
    /// Only denied requests
    #[arg(long)]
    pub refused: bool,
}
