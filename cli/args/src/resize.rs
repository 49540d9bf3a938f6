//! The arguments of `bossctl resize`.

use clap::{ArgGroup, Args};

/// The pod to resize, and its new size.
#[derive(Debug, Clone, Args)]
#[command(group(ArgGroup::new("size").required(true).multiple(true)))]
pub struct Resize {
    /// The pod
    pub pod: String,
    /// The container [default: the pod's default container]
    #[arg(short, long, value_name = "NAME")]
    pub container: Option<String>,
    /// CPU limit, in cores
    #[arg(long, value_name = "NUMBER", group = "size")]
    pub cpus: Option<String>,
    /// Memory limit: 512m, 2g
    #[arg(short, long, value_name = "BYTES", group = "size")]
    pub memory: Option<String>,
    /// CPU to reserve on the node, in cores
    #[arg(long, value_name = "NUMBER", group = "size")]
    pub cpu_request: Option<String>,
    /// Memory to reserve on the node
    #[arg(long, value_name = "BYTES", group = "size")]
    pub memory_request: Option<String>,
}
