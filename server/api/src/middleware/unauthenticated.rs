//! Limits concurrent unauthenticated requests: joins and logins, whose secret the service checks
//! itself. They have no identity by which flow control could queue them.

use std::sync::Arc;

use boss_proto::limits::NEWCOMERS_MAX;
use boss_server_access::error::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The slots for unauthenticated requests on one server. Clones share them.
#[derive(Clone)]
pub(super) struct UnauthenticatedCalls(Arc<Semaphore>);

impl UnauthenticatedCalls {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(NEWCOMERS_MAX)))
    }

    /// Acquires a slot, which is released when it is dropped.
    pub(super) fn try_acquire(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.0.clone().try_acquire_owned().map_err(|_| {
            let problem = format!(
                "{NEWCOMERS_MAX} joins and logins are already in progress at this server: try again in a moment"
            );
            Error::Exhausted(problem)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_above_the_limit_is_rejected_until_another_finishes() {
        let limiter = UnauthenticatedCalls::new();
        let mut permits: Vec<_> =
            (0..NEWCOMERS_MAX).map(|_| limiter.try_acquire().unwrap()).collect();
        assert!(matches!(limiter.clone().try_acquire(), Err(Error::Exhausted(_))));
        permits.pop();
        assert!(limiter.try_acquire().is_ok());
    }
}
