//! The arguments of `bossctl volume`.

use clap::{Args, Subcommand};

/// The subcommands of `bossctl volume`.
#[derive(Debug, Subcommand)]
pub enum Volume {
    /// List the volumes in the nodes' trash, retained ones, and those whose claim is unknown
    #[command(alias = "list")]
    Ls(ListVolumes),
    /// Take an incremental snapshot of a claim, as a StorageSnapshot
    Snapshot(SnapshotVolume),
    /// Create a claim with the files of another
    Clone(CloneVolume),
    /// Move the files of a claim to another node, once no pod uses it
    Move(MoveVolume),
    /// Restore a released volume or a snapshot as a PersistentVolumeClaim
    Restore(RestoreVolume),
    /// Permanently remove the files of volumes
    Purge(PurgeVolumes),
}

/// The arguments of `bossctl volume ls`.
#[derive(Debug, Args)]
pub struct ListVolumes {
    /// Across all namespaces, including volumes whose namespace is unknown
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: super::ReportFormat,
}

/// The arguments of `bossctl volume restore`.
#[derive(Debug, Args)]
pub struct RestoreVolume {
    /// The volume's ID, or the name that its claim had
    #[arg(required_unless_present = "snapshot")]
    pub volume: Option<String>,
    /// Restore this StorageSnapshot instead of a released volume
    #[arg(long, value_name = "NAME", conflicts_with_all = ["volume", "node"])]
    pub snapshot: Option<String>,
    /// The claim to restore it as [default: the name that its claim had]
    #[arg(long, value_name = "NAME")]
    pub claim: Option<String>,
    /// The node, if several have a volume of this ID or name
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
}

/// The arguments of `bossctl volume purge`.
#[derive(Debug, Args)]
pub struct PurgeVolumes {
    /// The volume's ID, or the name that its claim had
    #[arg(required = true, value_name = "VOLUME")]
    pub volumes: Vec<String>,
    /// The node, if several have a volume of this ID or name
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
}

/// The arguments of `bossctl volume snapshot`.
#[derive(Debug, Args)]
pub struct SnapshotVolume {
    /// The claim
    pub claim: String,
    /// The name of the snapshot
    pub name: String,
    /// Store it in the cluster's bucket instead of on two nodes
    #[arg(long)]
    pub bucket: bool,
    /// Do not wait until the snapshot is Ready
    #[arg(long)]
    pub no_wait: bool,
}

/// The arguments of `bossctl volume clone`.
#[derive(Debug, Args)]
pub struct CloneVolume {
    /// The claim to copy
    pub claim: String,
    /// The name of the new claim
    pub name: String,
}

/// The arguments of `bossctl volume move`.
#[derive(Debug, Args)]
pub struct MoveVolume {
    /// The claim
    pub claim: String,
    /// The target node [default: one that suits the claim's pods]
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
}
