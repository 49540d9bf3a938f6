//! The arguments of `bossctl cluster snapshot`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use super::ReportFormat;

/// The subcommands that back up and restore the registry
#[derive(Debug, Subcommand)]
pub enum Snapshot {
    /// Save all acknowledged writes to a snapshot file, and verify it
    Save {
        /// The file to write, which must not exist; with --keep, its directory
        file: PathBuf,
        /// Name the file by its timestamp, and keep only the newest N files so named in the directory
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
        /// Read a stopped server's data directory instead of querying the cluster, after a permanent loss of quorum
        #[arg(long, value_name = "DIR", conflicts_with = "keep")]
        data_dir: Option<PathBuf>,
    },
    /// Make the leader write a backup to the cluster's bucket now
    Backup,
    /// List the backups in the cluster's bucket; needs no running server
    List(ServerConfig),
    /// Download a backup from the cluster's bucket, decrypt it and verify it; needs no running server
    Fetch {
        /// The snapshot file to write, which must not exist
        file: PathBuf,
        /// Name of the backup [default: the newest]
        #[arg(long, value_name = "NAME")]
        backup: Option<String>,
        /// The location of the bucket and the keys
        #[command(flatten)]
        config: ServerConfig,
    },
    /// Verify the integrity of a snapshot file and show its contents; works offline
    Verify {
        /// The snapshot file
        file: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: ReportFormat,
    },
    /// Restore a snapshot into the data directory of one new server; this starts a new incarnation of the cluster
    Restore(RestoreSnapshot),
}

/// The configuration file from which a command takes the bucket and the keys.
#[derive(Debug, Clone, Args)]
pub struct ServerConfig {
    /// A server's configuration file, which names the bucket and the sealing keys
    #[arg(long, value_name = "FILE", default_value = "/etc/boss/server.toml")]
    pub server_config: PathBuf,
}

/// The arguments of `bossctl cluster snapshot restore`.
#[derive(Debug, Clone, Args)]
pub struct RestoreSnapshot {
    /// The snapshot file
    pub file: PathBuf,
    /// Data directory to create; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// ID of the server; must never have been used in the cluster
    #[arg(long, value_name = "N")]
    pub id: u64,
    /// Name of the server
    #[arg(long)]
    pub name: String,
    /// Advertised address for other servers
    #[arg(long, value_name = "HOST:PORT")]
    pub peer: String,
    /// Advertised address for clients
    #[arg(long, value_name = "HOST:PORT")]
    pub api: String,
    /// Postpone the expiry of pods and pod snapshots until at least this long from now; 0s changes none
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_expiry_grace)]
    pub expiry_grace: Duration,
}

fn parse_expiry_grace(text: &str) -> Result<Duration, String> {
    let grace = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if grace.as_secs() > u64::from(boss_proto::lifetime::EXPIRY_SECONDS_MAX) {
        return Err("the duration must be at most ten years".to_owned());
    }
    Ok(grace)
}
