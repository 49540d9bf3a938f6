//! Decides whether and when an exited sandbox is restarted. Pure: no I/O and no clock.

use std::time::Duration;

use boss_proto::intent::RestartPolicy;
use boss_sandbox::files::{Exit, ExitKind};

/// The backoff before the first of consecutive restarts.
pub(crate) const BACKOFF_FIRST: Duration = Duration::from_millis(500);
/// The maximum backoff.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A run of at least this length resets the backoff.
pub(crate) const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(10 * 60);

/// The restart decision for an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestartDecision {
    /// The sandbox is not restarted.
    Final,
    /// The sandbox is restarted.
    Restart {
        /// The backoff before the restart.
        delay: Duration,
        /// The number of consecutive quick failures, including this one.
        failures: u32,
    },
}

impl RestartDecision {
    /// Applies a limit on consecutive restarts; 0 means no limit.
    pub(crate) fn with_limit(self, limit: u32) -> Self {
        match self {
            Self::Restart { failures, .. } if limit > 0 && failures > limit => Self::Final,
            decision => decision,
        }
    }
}

/// Applies the restart policy. `failures_before` counts the consecutive quick failures before this
/// execution.
#[must_use]
pub(crate) fn decide(policy: RestartPolicy, exit: &Exit, failures_before: u32) -> RestartDecision {
    let should_restart = match policy {
        RestartPolicy::Always => true,
        RestartPolicy::OnFailure => !exit.is_success(),
        RestartPolicy::Never => false,
    };
    if !should_restart || is_permanent_failure(exit) {
        return RestartDecision::Final;
    }
    let long_run = u128::from(exit.run_time_us()) >= BACKOFF_RESET_AFTER.as_micros();
    let failures = if long_run { 1 } else { failures_before.saturating_add(1) };
    RestartDecision::Restart { delay: backoff(failures), failures }
}

/// The backoff before consecutive restart number `failures`, counted from 1.
#[must_use]
pub(crate) fn backoff(failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(16);
    BACKOFF_FIRST.saturating_mul(1 << doublings).min(BACKOFF_MAX)
}

/// Whether retrying is pointless, because the spec itself is invalid.
fn is_permanent_failure(exit: &Exit) -> bool {
    matches!(&exit.kind, ExitKind::NotStarted { reason, .. } if reason == "InvalidSpec")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(kind: ExitKind, run_time: Duration) -> Exit {
        let ran_us = u64::try_from(run_time.as_micros()).unwrap();
        Exit::new(kind, 1_000, 1_000 + ran_us)
    }

    #[test]
    fn the_policy_and_the_exit_decide_on_a_restart() {
        let success = exit(ExitKind::Code(0), Duration::from_secs(1));
        let failure = exit(ExitKind::Code(3), Duration::from_secs(1));
        let killed =
            exit(ExitKind::Signal { number: 9, out_of_memory: false }, Duration::from_secs(1));
        let lost = exit(ExitKind::Lost { message: String::new() }, Duration::from_secs(1));
        let restarts = |policy, exit| decide(policy, exit, 0) != RestartDecision::Final;
        for (policy, expected) in [
            (RestartPolicy::Always, [true, true, true, true]),
            (RestartPolicy::OnFailure, [false, true, true, true]),
            (RestartPolicy::Never, [false, false, false, false]),
        ] {
            let actual = [&success, &failure, &killed, &lost].map(|exit| restarts(policy, exit));
            assert_eq!(actual, expected, "{policy}");
        }
    }

    #[test]
    fn an_invalid_spec_is_never_retried() {
        let kind = ExitKind::NotStarted { reason: "InvalidSpec".into(), message: String::new() };
        assert_eq!(
            decide(RestartPolicy::Always, &exit(kind, Duration::ZERO), 0),
            RestartDecision::Final
        );
    }

    #[test]
    fn the_backoff_doubles_up_to_the_maximum() {
        let millis: Vec<u128> = (1..=9).map(|n| backoff(n).as_millis()).collect();
        assert_eq!(millis, [500, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000]);
        assert_eq!(backoff(u32::MAX), BACKOFF_MAX);
    }

    #[test]
    fn a_long_run_resets_the_failure_count() {
        let failure = |run_time| exit(ExitKind::Code(1), run_time);
        let failures_after =
            |run_time, before| match decide(RestartPolicy::Always, &failure(run_time), before) {
                RestartDecision::Restart { failures, .. } => failures,
                RestartDecision::Final => 0,
            };
        assert_eq!(failures_after(Duration::from_secs(599), 5), 6);
        assert_eq!(failures_after(Duration::from_secs(600), 5), 1);
    }
}
