//! Retries requests into a sandbox while a server or an agent restarts. E2B's SDKs do not.

use std::time::Duration;

use boss_client::sandbox::Error;
use tokio::time::Instant;

/// Below the SDKs' default timeout of 60 s, so that they report the cause.
const OUTAGE_MAX: Duration = Duration::from_secs(50);
/// The shortest and the longest delay before a retry.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The retries of one request. Their time counts from the first failure.
#[derive(Default)]
pub(super) struct Retries(Option<Instant>);

impl Retries {
    /// Waits before the next attempt. Returns the error if it is permanent or the time is up.
    pub(super) async fn wait_or_fail(&mut self, error: Error) -> Result<(), Error> {
        let elapsed = self.0.get_or_insert_with(Instant::now).elapsed();
        if !matches!(error, Error::ConnectionLost(_)) || elapsed >= OUTAGE_MAX {
            return Err(error);
        }
        tracing::debug!(%error, "retrying a request into a sandbox");
        tokio::time::sleep((elapsed / 4).clamp(BACKOFF.0, BACKOFF.1)).await;
        Ok(())
    }

    /// Whether an earlier attempt may have taken effect.
    pub(super) fn has_retried(&self) -> bool {
        self.0.is_some()
    }

    /// Runs a request until the sandbox answers it.
    pub(super) async fn run<T, F>(&mut self, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match request().await {
                Err(error @ Error::ConnectionLost(_)) => self.wait_or_fail(error).await?,
                result => return result,
            }
        }
    }
}

/// Runs an idempotent request until the sandbox answers it.
pub(super) async fn retry<T, F>(request: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    Retries::default().run(request).await
}
