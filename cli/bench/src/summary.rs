//! The results of a benchmark: throughput, latencies and errors. Pure.

use std::{collections::BTreeMap, time::Duration};

use serde_json::{Value, json};

use super::Histogram;

/// The most kinds of errors that are counted separately. The rest count as "other".
const ERROR_KINDS_MAX: usize = 16;

/// The latencies and errors of one or more workers.
#[derive(Debug, Clone, Default)]
pub struct WorkerStats {
    /// The latencies of successful operations.
    pub latencies: Histogram,
    /// The count of each kind of error.
    pub errors: BTreeMap<String, u64>,
}

impl WorkerStats {
    /// Counts a failed operation; `kind` should be one of few texts.
    pub fn record_error(&mut self, kind: &str) {
        let has_room = self.errors.len() < ERROR_KINDS_MAX || self.errors.contains_key(kind);
        *self.errors.entry(if has_room { kind } else { "other" }.to_owned()).or_default() += 1;
    }

    /// Adds the results of another worker.
    pub(crate) fn merge(&mut self, other: Self) {
        self.latencies.merge(&other.latencies);
        for (kind, count) in other.errors {
            *self.errors.entry(kind).or_default() += count;
        }
    }
}

/// The results of a whole run.
#[derive(Debug, Clone)]
pub struct Summary {
    /// Latencies and errors.
    pub stats: WorkerStats,
    /// The duration of the run.
    pub elapsed: Duration,
}

impl Summary {
    /// Returns the successful operations per second.
    #[must_use]
    pub fn throughput(&self) -> f64 {
        self.stats.latencies.total() as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// Returns the number of failed operations.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.stats.errors.values().sum()
    }

    /// Returns the latency quantile for `fraction` (0 to 1), in milliseconds.
    #[must_use]
    pub fn latency_ms(&self, fraction: f64) -> f64 {
        self.stats.latencies.quantile(fraction).as_secs_f64() * 1_000.0
    }

    /// Formats the summary as JSON.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!({
            "operations": self.stats.latencies.total(),
            "seconds": self.elapsed.as_secs_f64(),
            "perSecond": self.throughput(),
            "millis": {
                "p50": self.latency_ms(0.5), "p90": self.latency_ms(0.9), "p99": self.latency_ms(0.99), "p99.9": self.latency_ms(0.999),
                "max": self.stats.latencies.max().as_secs_f64() * 1_000.0,
            },
            "errors": self.stats.errors,
        })
    }

    /// Formats the summary as human-readable text.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = format!(
            "{} operations in {:.1} s: {:.0}/s\nms: p50 {:.2}, p90 {:.2}, p99 {:.2}, p99.9 {:.2}, max {:.2}\nerrors: {}\n",
            self.stats.latencies.total(),
            self.elapsed.as_secs_f64(),
            self.throughput(),
            self.latency_ms(0.5),
            self.latency_ms(0.9),
            self.latency_ms(0.99),
            self.latency_ms(0.999),
            self.stats.latencies.max().as_secs_f64() * 1_000.0,
            self.failed(),
        );
        for (kind, count) in &self.stats.errors {
            text.push_str(&format!("  {count} x {kind}\n"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_shows_rate_percentiles_and_errors_in_both_formats() {
        let mut stats = WorkerStats::default();
        (0..100).for_each(|_| stats.latencies.record(Duration::from_millis(2)));
        stats.record_error("Unavailable");
        let mut other = WorkerStats::default();
        other.record_error("Unavailable");
        stats.merge(other);
        let summary = Summary { stats, elapsed: Duration::from_secs(2) };
        let json = summary.to_json();
        assert_eq!((&json["perSecond"], &json["errors"]["Unavailable"]), (&json!(50.0), &json!(2)));
        assert_eq!(json["millis"]["p99"], json!(2.0));
        let text = summary.to_text();
        assert!(text.starts_with("100 operations in 2.0 s: 50/s\nms: p50 2.00,"), "{text}");
        assert!(text.ends_with("errors: 2\n  2 x Unavailable\n"), "{text}");
    }

    #[test]
    fn kinds_of_errors_are_bounded() {
        let mut stats = WorkerStats::default();
        (0..100).for_each(|number| stats.record_error(&number.to_string()));
        assert_eq!(stats.errors.len(), ERROR_KINDS_MAX + 1);
        assert_eq!(stats.errors.values().sum::<u64>(), 100);
    }
}
