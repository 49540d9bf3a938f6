//! Latency percentiles, with an error of at most 0.8 %.

use std::time::Duration;

/// Two decimal digits give 128 buckets for each power of two.
const SIGNIFICANT_DIGITS: u8 = 2;
/// The histogram cannot grow to hold larger values.
const MICROS_MAX: u64 = u64::MAX / 4;

/// A histogram of durations, with microsecond resolution.
#[derive(Debug, Clone)]
pub struct Histogram {
    micros: hdrhistogram::Histogram<u64>,
    max: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        let micros = hdrhistogram::Histogram::new(SIGNIFICANT_DIGITS);
        Self { micros: micros.expect("up to five digits are valid"), max: Duration::ZERO }
    }
}

impl Histogram {
    /// Records one duration.
    pub fn record(&mut self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).min(MICROS_MAX);
        self.micros.record(micros).expect("the histogram grows as needed");
        self.max = self.max.max(duration);
    }

    /// Adds everything that another histogram has recorded.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.micros.add(&other.micros).expect("the histogram grows as needed");
        self.max = self.max.max(other.max);
    }

    /// Returns the number of recorded durations.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.micros.len()
    }

    /// Returns the longest recorded duration.
    #[must_use]
    pub fn max(&self) -> Duration {
        self.max
    }

    /// Returns the quantile for `fraction` (0 to 1), or zero if nothing was recorded.
    #[must_use]
    pub(crate) fn quantile(&self, fraction: f64) -> Duration {
        Duration::from_micros(self.micros.value_at_quantile(fraction)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_those_of_the_sorted_durations() {
        let mut histogram = Histogram::default();
        (1..=1_000).rev().for_each(|millis| histogram.record(Duration::from_millis(millis)));
        for (fraction, expected) in
            [(0.0, 1.0), (0.5, 500.0), (0.9, 900.0), (0.99, 990.0), (0.999, 999.0), (1.0, 1_000.0)]
        {
            let found = histogram.quantile(fraction).as_secs_f64() * 1_000.0;
            assert!((found - expected).abs() <= expected * 0.008, "{fraction}: {found}");
        }
        assert_eq!((histogram.total(), histogram.max()), (1_000, Duration::from_secs(1)));
    }

    #[test]
    fn merging_equals_recording_all_durations_in_one() {
        let mut first = Histogram::default();
        let mut other = Histogram::default();
        let mut both = Histogram::default();
        for micros in [3, 70_000, 5, 1_000_000_000] {
            both.record(Duration::from_micros(micros));
            if micros < 10 { &mut first } else { &mut other }.record(Duration::from_micros(micros));
        }
        first.merge(&other);
        let summarize = |histogram: &Histogram| {
            (histogram.total(), [0.25, 0.5, 0.75, 1.0].map(|q| histogram.quantile(q)))
        };
        assert_eq!(summarize(&first), summarize(&both));
    }

    #[test]
    fn an_empty_histogram_has_only_zeros() {
        assert_eq!(Histogram::default().quantile(0.99), Duration::ZERO);
    }

    #[test]
    fn the_maximum_duration_can_be_recorded() {
        let mut histogram = Histogram::default();
        histogram.record(Duration::MAX);
        assert_eq!(histogram.total(), 1);
        assert!(histogram.quantile(1.0) > Duration::from_secs(1 << 40));
    }
}
