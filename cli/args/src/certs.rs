//! The arguments of `bossctl certs`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use super::{ReportFormat, not_blank};

/// The subcommands of `bossctl certs`.
#[derive(Debug, Subcommand)]
pub enum Certs {
    /// List the certificates of servers, nodes and yourself with their expiry, and the CAs
    Status {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: ReportFormat,
    },
    /// Renew your client certificate
    Renew(RenewCertificate),
    /// Issue a server certificate with a new key, on the workstation that has the CA key
    Issue(IssueCertificate),
    /// Revoke certificates on all servers at once
    Revoke(RevokeCertificates),
    /// Rotate the cluster's CA in three steps, without downtime
    #[command(subcommand)]
    RotateCa(RotateCa),
}

/// The arguments of `bossctl certs renew`.
#[derive(Debug, Clone, Args)]
pub struct RenewCertificate {
    /// Lifetime of the certificate [default: the cluster's maximum]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub lifetime: Option<Duration>,
}

/// The arguments of `bossctl certs issue`.
#[derive(Debug, Clone, Args)]
pub struct IssueCertificate {
    /// ID of the server, as in `cluster status`
    #[arg(value_name = "SERVER_ID")]
    pub server_id: u64,
    /// The cluster's directory from `cluster init`
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Directory for server.crt and server.key; existing ones of the same server are replaced
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// Name of a server that is not a member yet, such as one restored from a snapshot; with --peer and --api
    #[arg(long, requires = "peer")]
    pub name: Option<String>,
    /// Advertised address for other servers
    #[arg(long, value_name = "HOST:PORT", requires = "api")]
    pub peer: Option<String>,
    /// Advertised address for clients
    #[arg(long, value_name = "HOST:PORT", requires = "name")]
    pub api: Option<String>,
}

/// The arguments of `bossctl certs revoke`.
#[derive(Debug, Clone, Args)]
pub struct RevokeCertificates {
    /// Revoke the certificate with this serial number and its renewals; a prefix is enough for those in `certs status`
    #[arg(long, value_name = "HEX", required_unless_present = "node", conflicts_with = "node", value_parser = not_blank)]
    pub serial: Option<String>,
    /// Revoke all certificates of a node; another machine may then join under its name
    #[arg(long, value_name = "NAME", value_parser = not_blank)]
    pub node: Option<String>,
    /// Reason to record with the revocation
    #[arg(long, default_value = "")]
    pub reason: String,
}

/// The steps of a CA rotation. Each can be repeated safely.
#[derive(Debug, Clone, Subcommand)]
pub enum RotateCa {
    /// Create the new CA, and trust it beside the current one
    Begin(CaDirectory),
    /// Start signing with the new CA; all certificates are renewed at once
    Switch(CaDirectory),
    /// Stop trusting the old CA; refused while its certificates are in use
    Finish(CaDirectory),
}

/// The directory that holds the CA key.
#[derive(Debug, Clone, Args)]
pub struct CaDirectory {
    /// The cluster's directory from `cluster init`
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
}
