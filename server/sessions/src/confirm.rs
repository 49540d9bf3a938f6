//! Confirms this server's leadership with a majority.

use std::time::Duration;

use super::Sessions;

/// The timeout of one confirmation round.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

impl Sessions {
    /// Whether a majority has confirmed, in a round that began after this call, that this server is
    /// the leader of `term`.
    pub(super) async fn confirm_leadership(&self, term: u64) -> bool {
        let confirmed =
            tokio::time::timeout(CONFIRM_TIMEOUT, self.deps.handle.confirm_leadership()).await;
        // This server may lead a later term by now, for which liveness tracking has started afresh.
        matches!(confirmed, Ok(Ok(()))) && self.leading_term() == Some(term)
    }

    /// Returns the current term if this server is the leader and ready to act.
    pub(super) fn leading_term(&self) -> Option<u64> {
        let leadership = *self.deps.handle.leadership().borrow();
        (leadership.is_self && leadership.ready).then_some(leadership.term)
    }
}
