//! Decides when a webhook that fails may be called again, and when an event is given up. Pure.

use std::time::{Duration, UNIX_EPOCH};

/// How long a failed retry keeps its slot, for each consecutive failure and at most. Otherwise the
/// retries of hundreds of sandboxes would keep the leader and a failing receiver busy.
const FAILURE_PAUSE_STEP: Duration = Duration::from_millis(50);
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(2);
/// In a long outage, the pause grows to this fraction of the outage.
const OUTAGE_DIVISOR: u32 = 8;
/// The longest pause, also if the receiver asks for more.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// An event is given up only after this many rejections, each after the receiver accepted another.
const REJECTIONS_MIN: u32 = 3;
/// How long such an event is retried, unless its place is needed.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(3_600);

/// What the responses so far say about the receiver. Times are monotonic.
#[derive(Debug, Clone, Default)]
pub(super) struct Receiver {
    /// The number of accepted events.
    pub(super) accepted: u64,
    /// No request is sent before this time.
    pub(super) paused_until: Duration,
    /// Whether it has responded with 410 Gone.
    pub(super) is_gone: bool,
    consecutive_failures: u32,
    failing_since: Duration,
}

impl Receiver {
    pub(super) fn record_success(&mut self) {
        self.accepted += 1;
        self.consecutive_failures = 0;
    }

    pub(super) fn record_failure(&mut self, now: Duration, retry_after: Duration) {
        if self.consecutive_failures == 0 {
            self.failing_since = now;
        }
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        self.paused_until = self.paused_until.max(now + retry_after.min(PAUSE_MAX));
    }

    /// Returns how long a retry that has failed keeps its slot.
    pub(super) fn retry_pause(&self, now: Duration) -> Duration {
        let Some(earlier) = self.consecutive_failures.checked_sub(1) else { return Duration::ZERO };
        let outage = now.saturating_sub(self.failing_since) / OUTAGE_DIVISOR;
        (FAILURE_PAUSE_STEP * earlier).min(FAILURE_PAUSE_MAX).max(outage).min(PAUSE_MAX)
    }
}

/// Parses the header `Retry-After`, which has a number of seconds or a date.
pub(super) fn parse_retry_after(text: &str, now_ms: u64) -> Option<Duration> {
    let until = |date: std::time::SystemTime| {
        date.duration_since(UNIX_EPOCH + Duration::from_millis(now_ms)).ok()
    };
    let seconds = text.parse().ok().map(Duration::from_secs);
    seconds.or_else(|| until(httpdate::parse_http_date(text).ok()?))
}

/// The failures of one event. An outage of the receiver is no reason to give it up.
pub(super) struct Failures {
    first_at: Duration,
    /// The number of events that the receiver had accepted at the last one.
    accepted: u64,
    rejections: u32,
}

impl Failures {
    /// Records the first failure.
    pub(super) fn new(now: Duration, accepted: u64) -> Self {
        Self { first_at: now, accepted, rejections: 0 }
    }

    /// Records another failure, and returns whether the event is given up.
    pub(super) fn add(&mut self, now: Duration, accepted: u64, is_window_full: bool) -> bool {
        let is_rejection = std::mem::replace(&mut self.accepted, accepted) < accepted;
        self.rejections += u32::from(is_rejection);
        let is_overdue = is_rejection && now >= self.first_at + REJECTION_TIMEOUT;
        self.rejections >= REJECTIONS_MIN && (is_overdue || is_window_full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn an_event_is_given_up_only_if_the_receiver_accepts_others() {
        let given_up_after = |accepted: fn(u32) -> u64, is_window_full| {
            let mut failures = Failures::new(Duration::ZERO, 0);
            (1..10_000)
                .find(|minute| failures.add(MINUTE * *minute, accepted(*minute), is_window_full))
        };
        assert_eq!(given_up_after(u64::from, false), Some(60));
        assert_eq!(given_up_after(u64::from, true), Some(3));
        assert_eq!(given_up_after(|_| 1, true), None);
        assert_eq!(given_up_after(|minute| minute.min(10).into(), false), None);
    }

    #[test]
    fn the_pause_grows_with_an_outage_and_ends_with_it() {
        let mut receiver = Receiver::default();
        let mut pause_at = |minutes| {
            receiver.record_failure(MINUTE * minutes, Duration::ZERO);
            receiver.retry_pause(MINUTE * minutes)
        };
        assert_eq!([10, 18, 5_000].map(&mut pause_at), [Duration::ZERO, MINUTE, PAUSE_MAX]);
        receiver.record_success();
        assert_eq!(receiver.retry_pause(MINUTE * 5_001), Duration::ZERO);
    }

    #[test]
    fn retry_after_has_seconds_or_a_date_and_is_limited() {
        let parsed = ["60", "Thu, 01 Jan 1970 00:02:00 GMT", "soon", "-1"];
        let parsed = parsed.map(|text| parse_retry_after(text, 60_000));
        assert_eq!(parsed, [Some(MINUTE), Some(MINUTE), None, None]);
        let mut receiver = Receiver::default();
        receiver.record_failure(MINUTE, Duration::MAX);
        assert_eq!(receiver.paused_until, MINUTE + PAUSE_MAX);
    }
}
