//! The arguments of `bossctl verify`.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};

use super::ReportFormat;

/// Check the cluster's consistency guarantees as a client.
///
/// Clients write, read and watch objects in temporary namespaces through every server and record the history, which is then
/// checked for linearizability. The namespaces are deleted on exit, except after a kill -9; a later run deletes those after an
/// hour.
///
/// The verdict is `valid` (exit code 0), `invalid` with an explanation (1), or `unknown` if too few
/// operations completed to decide (5). The caller needs the permission to create and delete
/// namespaces and service accounts.
#[derive(Debug, Clone, Args)]
pub struct Verify {
    /// API servers to test [default: those of the context]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Duration of the test
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = humantime::parse_duration)]
    pub duration: Duration,
    /// Clients of the register workload, in addition to two for a set and one for transactions
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=64))]
    pub clients: u64,
    /// Operations per second of all clients together [default: as many as possible; 5 with --canary]
    #[arg(long, value_name = "N", value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// Faults to inject through the hook, one server at a time
    #[arg(
        long,
        value_enum,
        default_value_t,
        requires_if("pause", "hook"),
        requires_if("restart", "hook")
    )]
    pub faults: Faults,
    /// A program that is called with `pause`, `resume` or `restart` and a server's HOST:PORT; it returns when that is done
    #[arg(long, value_name = "PROGRAM")]
    pub hook: Option<PathBuf>,
    /// Random seed of the clients [default: a new one each time]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Write the history to this file, one line of JSON per event
    #[arg(long, value_name = "FILE", conflicts_with = "canary")]
    pub history: Option<PathBuf>,
    /// Run continuously at a low rate, and serve metrics at this loopback address
    #[arg(long, value_name = "ADDR:PORT", conflicts_with_all = ["hook", "seed"], value_parser = parse_loopback_address)]
    pub canary: Option<SocketAddr>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: ReportFormat,
}

/// The faults to inject into the servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Faults {
    /// No faults.
    #[default]
    None,
    /// Pause each server briefly.
    Pause,
    /// Restart each server.
    Restart,
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| "must be a number".to_owned())?;
    if rate > 0.0 && rate.is_finite() { Ok(rate) } else { Err("must be above 0".to_owned()) }
}

/// Accepts only loopback addresses, because the metrics are served without authentication.
fn parse_loopback_address(text: &str) -> Result<SocketAddr, String> {
    let address: SocketAddr =
        text.parse().map_err(|_| "must have the form 127.0.0.1:9464".to_owned())?;
    if address.ip().is_loopback() {
        Ok(address)
    } else {
        Err("must be a loopback address".to_owned())
    }
}
