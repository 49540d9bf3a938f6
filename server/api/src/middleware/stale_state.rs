//! Catches up with the cluster before rejecting a credential that may be valid in a newer state,
//! because this server has not yet applied its signing key or the object that it is bound to.

use std::sync::Arc;

use boss_raft::ReadError;
use boss_raft_state::credentials::InvalidCredential;
use boss_server_access::{auth, error::Error};
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

/// The maximum number of requests waiting for a catch-up. Unauthenticated callers can trigger one,
/// so further requests are rejected immediately.
const WAITING_MAX: usize = 64;

/// Resolves when this server has applied everything that was committed when it was called.
pub type CatchUp = Arc<dyn Fn() -> BoxFuture<'static, Result<(), ReadError>> + Send + Sync>;

/// Retries authentication after catching up. Clones share the limit.
#[derive(Clone)]
pub(super) struct StaleState {
    catch_up: Option<CatchUp>,
    permits: Arc<Semaphore>,
}

impl StaleState {
    /// Creates an instance that never catches up.
    pub(super) fn disabled() -> Self {
        Self { catch_up: None, permits: Arc::new(Semaphore::new(WAITING_MAX)) }
    }

    /// Creates an instance that catches up with `catch_up`.
    pub(super) fn from(catch_up: CatchUp) -> Self {
        Self { catch_up: Some(catch_up), ..Self::disabled() }
    }

    /// Returns whether a newer state might accept the rejected credential.
    pub(super) fn may_be_stale(&self, error: &Error) -> bool {
        use boss_base::jwt::TokenError::UnknownKey;
        let Error::Unauthenticated(error) = error else { return false };
        let may_be_stale = matches!(
            error,
            auth::Error::Token(UnknownKey)
                | auth::Error::Revoked(InvalidCredential::Unbound { .. })
        );
        may_be_stale && self.catch_up.is_some()
    }

    /// Waits for a catch-up. Returns the original rejection if too many requests are waiting, and
    /// the read error if the catch-up fails, because the rejection may then be wrong.
    pub(super) async fn wait(&self, refusal: Error) -> Result<(), Error> {
        let (Some(catch_up), Ok(_permit)) = (&self.catch_up, self.permits.try_acquire()) else {
            return Err(refusal);
        };
        Ok(catch_up().await?)
    }
}

#[cfg(test)]
mod tests;
