//! Applies a probe's success and failure thresholds: only consecutive results change the verdict.
//! Pure: no I/O and no clock.

use super::checks::Probe;

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    /// The probe failed, most recently for this reason.
    Failed(String),
}

/// Counts the consecutive results of one probe.
#[derive(Debug)]
pub(super) struct ThresholdCounter {
    success_threshold: u32,
    failure_threshold: u32,
    /// The latest single result.
    latest: Option<Verdict>,
    consecutive: u32,
    /// The last verdict that was reported.
    has_passed: Option<bool>,
}

impl ThresholdCounter {
    /// Creates a counter for a probe that has not run yet.
    pub(super) fn new(probe: &Probe) -> Self {
        let Probe { success_threshold, failure_threshold, .. } = *probe;
        Self {
            success_threshold,
            failure_threshold,
            latest: None,
            consecutive: 0,
            has_passed: None,
        }
    }

    /// Records a result, and returns the verdict if it has changed.
    pub(super) fn record(&mut self, result: Verdict) -> Option<Verdict> {
        let passes = result == Verdict::Passed;
        let is_same =
            self.latest.as_ref().is_some_and(|latest| (*latest == Verdict::Passed) == passes);
        self.consecutive = if is_same { self.consecutive.saturating_add(1) } else { 1 };
        self.latest = Some(result.clone());
        let threshold = if passes { self.success_threshold } else { self.failure_threshold };
        if self.consecutive < threshold || self.has_passed == Some(passes) {
            return None;
        }
        self.has_passed = Some(passes);
        Some(result)
    }

    /// The latest verdict, if there has been one.
    pub(super) fn has_passed(&self) -> Option<bool> {
        self.has_passed
    }

    /// The reason of the latest failure, if it is the first of a streak.
    pub(super) fn first_failure(&self) -> Option<&str> {
        let Some(Verdict::Failed(cause)) = &self.latest else { return None };
        (self.consecutive == 1).then_some(cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `+` and `-` are results. `expected` has the same sign where the verdict changes, and a dot
    /// elsewhere.
    #[track_caller]
    fn check(success_threshold: u32, failure_threshold: u32, results: &str, expected: &str) {
        let mut counter = ThresholdCounter {
            success_threshold,
            failure_threshold,
            latest: None,
            consecutive: 0,
            has_passed: None,
        };
        let verdicts = results.chars().map(|sign| {
            let result =
                if sign == '+' { Verdict::Passed } else { Verdict::Failed("no".to_owned()) };
            match counter.record(result) {
                Some(Verdict::Passed) => '+',
                Some(Verdict::Failed(_)) => '-',
                None => '.',
            }
        });
        assert_eq!(verdicts.collect::<String>(), expected, "{results}");
    }

    #[test]
    fn the_verdict_changes_only_at_the_threshold() {
        check(1, 3, "+++", "+..");
        check(1, 3, "+--+---", "+.....-");
        check(2, 1, "++-+-++", ".+-...+");
        check(1, 3, "-----", "..-..");
    }

    #[test]
    fn each_first_failure_is_reported_once() {
        let mut counter = ThresholdCounter {
            success_threshold: 1,
            failure_threshold: 2,
            latest: None,
            consecutive: 0,
            has_passed: None,
        };
        let mut first = |result: Result<(), &str>| {
            counter.record(
                result.map_or_else(|cause| Verdict::Failed(cause.to_owned()), |()| Verdict::Passed),
            );
            counter.first_failure().map(str::to_owned)
        };
        let causes = [Err("a"), Err("b"), Ok(()), Err("c")].map(&mut first);
        assert_eq!(causes, [Some("a".to_owned()), None, None, Some("c".to_owned())]);
    }
}
