//! Detects that this server's own certificate has been revoked. It checks the local registry and
//! also the rejections from other servers, which no longer replicate to it. While its certificate
//! is revoked, the server serves no clients and does not lead. It resumes with a new certificate.

use std::{sync::Arc, time::Duration};

use boss_base::{
    metric_definitions::server::CERTIFICATE_REVOKED,
    tls::{self, OpenConnections},
};
use boss_raft::{Handle, RevocationReport};
use boss_raft_state::credentials::lineage;
use boss_server_access::{
    auth::{AccessChanges, Authenticator},
    error::Error,
};
use tokio::sync::watch;

/// The interval between checks of whether the other servers accept this server's certificate again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Whether this server's certificate is revoked, and why. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct RevocationStatus(watch::Sender<Option<Arc<str>>>);

impl RevocationStatus {
    /// Returns the error for clients if this server's certificate is revoked.
    pub fn check(&self) -> Result<(), Error> {
        match &*self.0.borrow() {
            None => Ok(()),
            Some(reason) => Err(Error::Unavailable(format!("{reason}: ask another server"))),
        }
    }

    /// Returns the reason if this server's certificate is revoked.
    pub fn reason(&self) -> Option<Arc<str>> {
        self.0.borrow().clone()
    }

    /// Waits until the certificate is revoked, and returns the error for open streams.
    pub async fn until_revoked(&self) -> Error {
        let mut receiver = self.0.subscribe();
        loop {
            if let Err(refusal) = self.check() {
                return refusal;
            }
            if receiver.changed().await.is_err() {
                // The channel cannot close, because `self` holds the sender.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Stores the reason and returns whether it has changed.
    fn set(&self, reason: Option<Arc<str>>) -> bool {
        self.0.send_if_modified(|current| {
            let changed = *current != reason;
            *current = reason;
            changed
        })
    }
}

/// The task that keeps a [`RevocationStatus`] up to date.
pub struct RevocationWatcher {
    /// Receives the result of each check.
    pub revocation_status: RevocationStatus,
    /// This server's certificate.
    pub identity: tls::Identity,
    /// Checks certificates against the revocations.
    pub authenticator: Authenticator,
    /// Signals when a revocation may have changed.
    pub access_changes: AccessChanges,
    /// Provides the registry.
    pub raft: Handle,
    /// The peer connections that other servers opened. `outbound` holds those that this server
    /// opened.
    pub inbound: OpenConnections,
    /// The peer connections that this server opened.
    pub outbound: OpenConnections,
}

impl RevocationWatcher {
    /// Makes peer connections check their certificates against the registry's revocations.
    pub fn enable_revocation_checks(&self) {
        for connections in [&self.inbound, &self.outbound] {
            let authenticator = self.authenticator.clone();
            connections.set_validator(move |certificate| {
                authenticator.check_server(certificate).map_err(|error| error.to_string())
            });
        }
    }

    /// Re-evaluates the status whenever a revocation is added, another server reports one, or this
    /// server's certificate changes.
    pub async fn run(self) {
        let mut revocations = self.access_changes.revocations();
        let mut reports = self.raft.revoked();
        let mut identities = self.identity.changes();
        loop {
            let reported = reports.borrow_and_update().clone();
            self.evaluate(reported.as_ref()).await;
            tokio::select! {
                _ = revocations.changed() => {}
                _ = reports.changed() => {}
                _ = identities.changed() => {}
                () = self.recheck(reported.is_some()) => {}
            }
        }
    }

    /// Clears a peer's report if the leader accepts the certificate again, because a revocation can
    /// be deleted.
    async fn recheck(&self, is_reported: bool) {
        if !is_reported {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(RECHECK_INTERVAL).await;
        if self.raft.linearizable_read().await.is_ok() {
            self.raft.clear_revoked();
        }
    }

    async fn evaluate(&self, reported: Option<&RevocationReport>) {
        let closed = self.inbound.close_refused() + self.outbound.close_refused();
        if closed > 0 {
            tracing::warn!(
                closed,
                "closed connections with servers whose certificates were revoked"
            );
        }
        let reason = self.revocation_reason(reported);
        if !self.revocation_status.set(reason.clone()) {
            return;
        }
        metrics::gauge!(CERTIFICATE_REVOKED).set(if reason.is_some() { 1.0 } else { 0.0 });
        match reason {
            Some(reason) => {
                tracing::error!(
                    "{reason}; the server serves no clients until it has a new certificate"
                );
                self.raft.step_down().await;
            }
            None => {
                tracing::info!("this server has a new certificate; serving again");
                // The other servers reject requests on connections that were opened with the old
                // certificate.
                self.outbound.close_all();
            }
        }
    }

    fn revocation_reason(&self, reported: Option<&RevocationReport>) -> Option<Arc<str>> {
        let own = self.identity.certificate()?;
        let local = self.authenticator.check_server(&own).err().map(|error| error.to_string());
        // A peer's report applies only to certificates of the same lineage.
        let reported = reported.filter(|report| lineage(&report.serial) == lineage(&own.serial));
        let reported = reported.map(|report| format!("reported by server {}", report.reported_by));
        let source = local.or(reported)?;
        Some(
            format!("the certificate of this server ({}) was revoked ({source})", own.serial)
                .into(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn open_streams_are_notified_of_a_revocation() {
        let status = RevocationStatus::default();
        let waiting = status.clone();
        let mut revoked = Box::pin(waiting.until_revoked());
        assert!(status.check().is_ok() && futures_util::poll!(&mut revoked).is_pending());
        assert!(status.set(Some("the certificate was revoked".into())));
        assert!(!status.set(Some("the certificate was revoked".into())), "the reason is unchanged");
        let expected =
            Error::Unavailable("the certificate was revoked: ask another server".to_owned());
        assert_eq!((status.check(), revoked.await), (Err(expected.clone()), expected));
        assert!(status.set(None) && status.check().is_ok());
    }
}
