//! The arguments of `bossctl bench`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::ReportFormat;

/// Benchmark the cluster's API.
///
/// All objects are ConfigMaps in a temporary namespace, which is deleted at the end.
#[derive(Debug, Clone, Args)]
pub struct Bench {
    /// The load to generate
    #[command(subcommand)]
    pub load: Load,
    /// Options of every load
    #[command(flatten)]
    pub options: BenchOptions,
}

/// The load to generate.
#[derive(Debug, Clone, Subcommand)]
pub enum Load {
    /// Replace single objects
    Put,
    /// Replace single objects over write streams, one per connection
    Stream,
    /// Replace single objects in compare-and-swap transactions
    Txn,
    /// Read single objects
    Get {
        /// Read the server's local state instead of making linearizable reads
        #[arg(long)]
        local: bool,
    },
    /// Read all objects of the key space, page by page
    List,
    /// Replace one object and wait until every client, each with a watch, has seen it
    Watch,
    /// Read and replace single objects
    Mixed {
        /// Percentage of reads
        #[arg(long, value_name = "PERCENT", default_value_t = 90, value_parser = clap::value_parser!(u8).range(0..=100))]
        reads: u8,
    },
}

/// The size and duration of a benchmark.
#[derive(Debug, Clone, Args)]
pub struct BenchOptions {
    /// Concurrent clients, each with one request in flight
    #[arg(long, global = true, value_name = "N", default_value_t = 64)]
    pub clients: usize,
    /// Connections that the clients share [default: 16, or one per client if there are fewer]
    #[arg(long, global = true, value_name = "N")]
    pub connections: Option<usize>,
    /// Size of each written value, in bytes
    #[arg(long, global = true, value_name = "BYTES", default_value_t = 256)]
    pub value_size: usize,
    /// Number of objects to read and replace; created before the measurement
    #[arg(long, global = true, value_name = "N", default_value_t = 10_000)]
    pub keys: u64,
    /// How long to measure
    #[arg(long, global = true, value_name = "TIME", default_value = "10s", value_parser = humantime::parse_duration)]
    pub duration: Duration,
    /// Stop after this many operations instead
    #[arg(long, global = true, value_name = "N", conflicts_with = "duration")]
    pub total: Option<u64>,
    /// Operations per second of all clients together [default: as many as possible]
    #[arg(long, global = true, value_name = "N")]
    pub rate: Option<f64>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t)]
    pub output: ReportFormat,
}
