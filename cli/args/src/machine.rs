//! The arguments of the commands that install, stop and check this machine.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};

use super::{ReportFormat, not_blank};

/// The location of this machine's configuration and data.
#[derive(Debug, Clone, Default, Args)]
pub struct MachineDirectory {
    /// Directory for configuration and data instead of /etc/boss and /var/lib/boss; systemd is then not used
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// Options of `cluster up`.
#[derive(Debug, Clone, Args)]
pub struct ClusterUp {
    /// Join an existing cluster as a node or a server, as the join token in this file allows; - reads standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Name of the server and the node [default: the host name]
    #[arg(long, value_name = "NAME", value_parser = not_blank)]
    pub name: Option<String>,
    /// IP address or DNS name at which other machines reach the server; with 127.0.0.1 it listens on loopback only [default: the
    /// address of the default route]
    #[arg(long, value_name = "HOST", value_parser = not_blank)]
    pub advertise_address: Option<String>,
    /// API port of the server; Raft, health checks and the sandbox proxy use this port plus 1, 2 and 5 [default: 7400]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_530))]
    pub port: Option<u16>,
    /// For a joining server: the encryption keys for Secrets, /etc/boss/tls/sealing.keys of another server
    #[arg(long, value_name = "FILE", requires = "token_file")]
    pub sealing_keys: Option<PathBuf>,
    /// For a joining server: the CA key, /etc/boss/tls/ca.key of another server, so that it can renew certificates too
    #[arg(long, value_name = "FILE", requires = "token_file")]
    pub ca_key: Option<PathBuf>,
    /// Restart what is already running, after an upgrade or a change of configuration; pods keep running
    #[arg(long)]
    pub restart: bool,
    /// How long to wait until the server and the node are ready
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = humantime::parse_duration)]
    pub ready_timeout: Duration,
    /// The location of the machine's files.
    #[command(flatten)]
    pub directory: MachineDirectory,
}

/// Options of `cluster down`.
#[derive(Debug, Clone, Args)]
pub struct ClusterDown {
    /// Stop only this service [default: both]
    #[arg(value_enum)]
    pub service: Option<Service>,
    /// The location of the machine's files.
    #[command(flatten)]
    pub directory: MachineDirectory,
}

/// A Boss service on a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Service {
    /// boss-server
    Server,
    /// boss-node, and its pods
    Node,
}

impl Service {
    /// All services, in start order.
    pub const ALL: [Self; 2] = [Self::Server, Self::Node];

    /// Returns the name used in the service's file names.
    #[must_use]
    pub fn short_name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Node => "node",
        }
    }

    /// Returns the name of the service's binary, systemd unit and package.
    #[must_use]
    pub fn binary_name(self) -> &'static str {
        match self {
            Self::Server => "boss-server",
            Self::Node => "boss-node",
        }
    }
}

/// Options of `doctor`.
#[derive(Debug, Clone, Args)]
pub struct Doctor {
    /// Scope of the check [default: the machine, unless it is only a workstation, and the context's
    /// cluster]
    #[arg(value_enum)]
    pub scope: Option<DoctorScope>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: ReportFormat,
    /// The location of the machine's files.
    #[command(flatten)]
    pub directory: MachineDirectory,
}

/// The scope of `bossctl doctor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DoctorScope {
    /// Kernel, cgroups, nft, firewall, MTU, clock, disk, certificates and services of this machine
    Machine,
    /// Servers, clocks, disks, certificates, nodes and sandbox classes of the cluster
    Cluster,
}
