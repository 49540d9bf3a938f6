//! The arguments of `bossctl snapshot` and `bossctl fork`.

use std::time::Duration;

use clap::{Args, Subcommand};

/// The subcommands of `bossctl snapshot`.
#[derive(Debug, Clone, Subcommand)]
pub enum PodSnapshot {
    /// Save the files of a pod, and the memory of a VM; the pod keeps running
    Create(CreateSnapshot),
    /// Roll a pod back: recreate it under its name from a snapshot
    Restore {
        /// The pod
        pod: String,
        /// The snapshot
        #[arg(value_parser = super::not_blank)]
        name: String,
        /// Container name [default: the one that the snapshot was taken of]
        #[arg(short, long, default_value = "", hide_default_value = true)]
        container: String,
    },
    /// Push a snapshot to a registry as an OCI image, with your credentials of `docker login`
    Push {
        /// The snapshot
        #[arg(value_parser = super::not_blank)]
        name: String,
        /// The image to push to: REGISTRY/NAME:TAG
        reference: String,
    },
}

/// The arguments of `bossctl snapshot create`.
#[derive(Debug, Clone, Args)]
pub struct CreateSnapshot {
    /// The pod
    pub pod: String,
    /// Name of the snapshot
    #[arg(value_parser = super::not_blank)]
    pub name: String,
    /// Container name [default: the first one]
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub container: String,
    /// Number of nodes that store a copy [default: 2]
    #[arg(long, value_name = "NUMBER")]
    pub replicas: Option<u32>,
    /// Store a copy in the cluster's bucket too
    #[arg(long)]
    pub bucket: bool,
    /// Delete the snapshot after this time, once no pod uses it
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub expires: Option<Duration>,
    /// Also save the memory of a container, so that pods continue with its processes
    #[arg(long)]
    pub memory: bool,
    /// Return once pods can start from it, before it is durable
    #[arg(long)]
    pub no_wait: bool,
}

/// The arguments of `bossctl fork`.
#[derive(Debug, Clone, Args)]
pub struct Fork {
    /// The pod
    pub pod: String,
    /// Number of copies
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub count: usize,
    /// Also copy the memory of a container, so that the copies continue with its processes
    #[arg(long)]
    pub memory: bool,
    /// Do not wait until the copies have started
    #[arg(long)]
    pub no_wait: bool,
}
