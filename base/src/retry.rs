//! The retry policy for requests to outside services: buckets, registries and trace collectors.
//! After a longer outage the request fails. Its caller then shows the reason, and resumes later.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, StatusCode, header::RETRY_AFTER};

use crate::{backoff::Backoff, clock::Clock};

/// The number of attempts for any transient failure.
const ATTEMPTS_MIN: u32 = 4;
const INITIAL_DELAY: Duration = Duration::from_millis(200);
const DELAY_MAX: Duration = Duration::from_secs(5);
/// A request fails at once if the service asks for a longer delay.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// The patience for requests whose failure would end a whole transfer.
pub const TRANSFER_PATIENCE: Duration = Duration::from_secs(30);

/// Whether a request that got this status may succeed if it is repeated.
#[must_use]
pub fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=504)
}

/// Counts the attempts of one request.
pub struct Retries {
    clock: Arc<dyn Clock>,
    backoff: Backoff,
    patience: Duration,
    waited: Duration,
}

impl Retries {
    /// Allows four attempts.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let backoff = Backoff::new(INITIAL_DELAY, DELAY_MAX);
        Self { clock, backoff, patience: Duration::ZERO, waited: Duration::ZERO }
    }

    /// Allows further attempts for this long while the service responds, as one that throttles does.
    #[must_use]
    pub fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Resets the backoff after progress was made.
    pub fn reset(&mut self) {
        self.backoff.reset();
        self.waited = Duration::ZERO;
    }

    /// Waits before the next attempt, honoring `Retry-After`. `response` is `None` if the service
    /// was not reached. Returns whether to make that attempt.
    pub async fn wait(&mut self, response: Option<&HeaderMap>) -> bool {
        let backoff_delay = self.backoff.next_delay(self.clock.as_ref());
        let requested =
            response.and_then(|headers| retry_after(headers, self.clock.unix_seconds()));
        let delay = requested.unwrap_or(backoff_delay);
        self.waited = self.waited.saturating_add(delay.max(backoff_delay));
        let is_patient = response.is_some() && self.waited <= self.patience;
        let is_allowed =
            (self.backoff.attempts() < ATTEMPTS_MIN || is_patient) && delay <= RETRY_AFTER_MAX;
        if is_allowed {
            tokio::time::sleep(delay).await;
        }
        is_allowed
    }
}

/// Parses `Retry-After`, in seconds or as a date.
fn retry_after(headers: &HeaderMap, now_s: u64) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let retry_at = httpdate::parse_http_date(text).ok()?;
    let retry_at = retry_at.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(retry_at.saturating_sub(Duration::from_secs(now_s)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::testing::ManualClock;

    #[tokio::test(start_paused = true)]
    async fn only_a_service_that_responds_is_waited_for_beyond_four_attempts() {
        for (response, expected) in [(None, 4..=4), (Some(HeaderMap::new()), 10..=16)] {
            let mut retries =
                Retries::new(Arc::new(ManualClock::default())).with_patience(TRANSFER_PATIENCE);
            let mut attempts = 1;
            while retries.wait(response.as_ref()).await {
                attempts += 1;
            }
            assert!(expected.contains(&attempts), "{attempts}");
        }
    }

    #[test]
    fn retry_after_is_parsed_as_seconds_or_as_a_date() {
        let delay_of = |text: &str| {
            let headers = [(RETRY_AFTER, text.parse().unwrap())].into_iter().collect();
            retry_after(&headers, 784_111_770).map(|delay| delay.as_secs())
        };
        assert_eq!(delay_of("120"), Some(120));
        assert_eq!(delay_of("Sun, 06 Nov 1994 08:49:37 GMT"), Some(7));
        assert_eq!(delay_of("Sun, 06 Nov 1994 08:00:00 GMT"), Some(0));
        assert_eq!(delay_of("soon"), None);
    }
}
