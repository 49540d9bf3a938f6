//! One-time setup of a process's logging and metrics.

mod definition;
mod journald;
mod renamed_targets;

use std::io::{self, IsTerminal, Write};

use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use tracing::Level;
use tracing_subscriber::{EnvFilter, filter::ParseError, util::TryInitError};

pub use definition::{Definition, Kind};
use journald::PriorityPrefix;

/// The bucket boundaries of time histograms, from an fsync on a fast disk to a request timeout.
const SECONDS_BUCKETS: [f64; 15] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    10.0,
];
/// The bucket boundaries of the phases of a container's start, which include image pulls.
const START_BUCKETS: [f64; 16] = [
    0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0,
    300.0,
];
/// The bucket boundaries of the time in the scheduler's queue.
const QUEUE_BUCKETS: [f64; 10] = [0.01, 0.1, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3_600.0, 14_400.0];
/// The bucket boundaries of all other histograms: powers of four.
const COUNT_BUCKETS: [f64; 9] = [1.0, 4.0, 16.0, 64.0, 256.0, 1_024.0, 4_096.0, 16_384.0, 65_536.0];
/// The name suffix of time histograms.
const SECONDS_SUFFIX: &str = "_seconds";

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text, coloured on a terminal.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl std::str::FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            other => Err(format!("unknown log format {other:?}: use text or json")),
        }
    }
}

/// Telemetry setup failed. The process should report the error and exit.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The filter is not of the form `info,crate=debug`.
    #[error("the log filter is not valid")]
    Filter(#[source] ParseError),
    /// Logging was already initialized.
    #[error("logs are already set up")]
    Logs(#[source] TryInitError),
    /// Metrics were already initialized.
    #[error("metrics are already set up")]
    Metrics(#[source] BuildError),
}

/// Sends logs to standard error. `filter` has the form `info,h2=warn`, and `BOSS_LOG` overrides it.
/// Under journald, each line gets a priority prefix.
pub fn init(format: Format, filter: &str) -> Result<(), Error> {
    let directives = std::env::var("BOSS_LOG").unwrap_or_else(|_| filter.to_owned());
    let filter = EnvFilter::try_new(renamed_targets::expand(&directives)).map_err(Error::Filter)?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    let is_journal = journald::is_journal();
    match format {
        Format::Text if is_journal => {
            try_init(builder.with_ansi(false).without_time().map_event_format(PriorityPrefix))
        }
        Format::Json if is_journal => {
            try_init(builder.json().flatten_event(true).map_event_format(PriorityPrefix))
        }
        Format::Text => try_init(builder.with_ansi(std::io::stderr().is_terminal())),
        Format::Json => try_init(builder.json().flatten_event(true)),
    }
}

fn try_init<S: tracing_subscriber::util::SubscriberInitExt>(subscriber: S) -> Result<(), Error> {
    subscriber.try_init().map_err(Error::Logs)
}

/// Writes a fatal error to standard error. Works before logging is initialized.
pub fn log_fatal(lines: impl IntoIterator<Item = String>) {
    let priority = journald::priority(Level::ERROR);
    let prefix = if journald::is_journal() { format!("<{priority}>") } else { String::new() };
    for line in lines {
        // If standard error is closed, the failure cannot be reported anywhere.
        let _ = writeln!(io::stderr(), "{prefix}{line}");
    }
}

/// Installs the metrics recorder. [`Metrics::render`] returns the Prometheus text format.
/// Histograms have fixed buckets, which unlike quantiles can be aggregated across servers and need
/// no memory per sample.
pub fn init_metrics() -> Result<Metrics, Error> {
    let builder = PrometheusBuilder::new().set_buckets(&COUNT_BUCKETS);
    let builder = builder
        .and_then(|builder| {
            builder.set_buckets_for_metric(
                Matcher::Suffix(SECONDS_SUFFIX.to_owned()),
                &SECONDS_BUCKETS,
            )
        })
        .and_then(|builder| {
            let name = crate::metric_definitions::node::START_PHASE_SECONDS;
            builder.set_buckets_for_metric(Matcher::Full(name.to_owned()), &START_BUCKETS)
        })
        .and_then(|builder| {
            let name = crate::metric_definitions::server::POD_QUEUE_WAIT_SECONDS;
            builder.set_buckets_for_metric(Matcher::Full(name.to_owned()), &QUEUE_BUCKETS)
        })
        .map_err(Error::Metrics)?;
    builder.install_recorder().map(Metrics).map_err(Error::Metrics)
}

/// The metrics of this process.
#[derive(Clone)]
pub struct Metrics(PrometheusHandle);

impl Metrics {
    /// All metrics as text for Prometheus.
    #[must_use]
    pub fn render(&self) -> String {
        self.0.render()
    }

    /// Aggregates buffered samples. Call it every few seconds to limit the memory of histograms.
    pub fn run_upkeep(&self) {
        self.0.run_upkeep();
    }
}
