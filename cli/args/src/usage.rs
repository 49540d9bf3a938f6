//! The arguments of `bossctl usage` and `bossctl df`.

use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, ValueEnum};

/// The arguments of `bossctl usage`.
#[derive(Debug, Args)]
pub struct Usage {
    /// Start of the period: 24h, 30d, 2026-03-01 or 2026-03-01T08:00:00Z [default: 24 hours before its end]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub since: Option<Time>,
    /// End of the period, exclusive, in the same formats [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub until: Option<Time>,
    /// Show all namespaces, including deleted ones
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
    pub output: UsageFormat,
}

/// The arguments of `bossctl df`.
#[derive(Debug, Args)]
pub struct Df {
    /// Show only this node; without -n, everything on it
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Show all namespaces, and the data of the nodes themselves
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
    pub output: super::ReportFormat,
}

/// The output format of `bossctl usage`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum UsageFormat {
    /// One line per namespace, rounded.
    #[default]
    Table,
    /// JSON, with the namespaces in `items`.
    Json,
    /// YAML, with the namespaces in `items`.
    Yaml,
    /// Comma-separated values with a header.
    Csv,
}

/// A relative or absolute time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Time {
    /// This long before now.
    Ago(Duration),
    /// This long after the Unix epoch.
    At(Duration),
}

fn parse_time(text: &str) -> Result<Time, &'static str> {
    if let Ok(duration) = humantime::parse_duration(text) {
        return Ok(Time::Ago(duration));
    }
    let time = humantime::parse_rfc3339(text)
        .or_else(|_| humantime::parse_rfc3339(&format!("{text}T00:00:00Z")));
    let since_epoch = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    since_epoch
        .map(Time::At)
        .ok_or("use a duration (24h), a date (2026-03-01) or a UTC time (2026-03-01T08:00:00Z)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_duration_a_date_or_a_utc_time() {
        let day = Duration::from_secs(86_400);
        assert_eq!(parse_time("24h"), Ok(Time::Ago(day)));
        assert_eq!(parse_time("1970-01-02"), Ok(Time::At(day)));
        assert_eq!(parse_time("1970-01-01T12:00:00Z"), Ok(Time::At(day / 2)));
        for text in ["", "24", "2026-02-30", "2026-03-01T08:00:00+02:00", "yesterday"] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
