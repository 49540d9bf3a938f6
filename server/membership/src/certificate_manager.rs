//! Renews this server's certificate and updates its CA bundle without a restart. New files are
//! written to disk before they are used. Issuance policy is decided elsewhere.

use std::{io, sync::Arc, time::Duration};

use boss_base::{
    clock::Clock,
    files,
    pki::CertificateRequest,
    tasks::{OnExit, Tasks},
    tls::{self, Files, PeerCertificate, renewal},
};
use boss_proto::{api_service, peer::v1::RenewServerRequest, v1::ControlPlaneSpec};
use boss_raft_state::ApplyVersion;
use boss_server_access::error;

use super::{Members, SigningRequest};
use crate::pki::{self_revocation::RevocationStatus, trust};

/// The maximum interval between checks, which bounds how long a server uses an outdated CA bundle.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum interval between checks, used for very short-lived certificates.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The interval between attempts to add the `kubernetes.default` names. It is long because a
/// cluster may have no server that can sign.
const NAMES_RETRY_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The background task that manages this server's certificate and CA bundle.
pub struct CertificateManager {
    /// This server's certificate and trusted CAs.
    pub identity: tls::Identity,
    /// Requests renewals from the leader.
    pub members: Members,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Whether the current certificate is revoked.
    pub revocation_status: RevocationStatus,
    /// Runs the blocking file operations.
    pub tasks: Tasks,
}

/// A failure of one step. The next check retries it.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}")]
    Refused(#[from] error::Error),
    #[error("cannot generate a key: {0}")]
    Key(#[from] boss_base::pki::Error),
    #[error("cannot write the file: {0}")]
    Disk(#[from] io::Error),
    #[error("cannot load the new file: {0}")]
    Reload(#[from] tls::Error),
    #[error("the server is shutting down")]
    Stopping,
}

impl CertificateManager {
    /// Starts the periodic checks, which run until the tasks are cancelled.
    pub fn start(self) {
        let tasks = self.tasks.clone();
        let token = self.tasks.token();
        tasks.spawn("certificate-keeper", OnExit::Log, async move {
            token.run_until_cancelled(self.run()).await;
        });
    }

    async fn run(self) {
        let Some(files) = self.identity.files() else { return };
        let mut next_names_attempt = Duration::ZERO;
        loop {
            tokio::time::sleep(self.check_interval()).await;
            if let Err(error) = self.revert_if_misdated(&files).await {
                tracing::warn!(%error, "failed to check this server's previous certificate");
            }
            if let Err(error) = self.sync_ca_bundle(&files).await {
                tracing::warn!(%error, "failed to update the CA bundle");
            }
            if let Err(error) = self.renew_if_due(&files).await {
                tracing::warn!(%error, "failed to renew this server's certificate");
            }
            if self.clock.monotonic() >= next_names_attempt
                && let Some(certificate) = self.certificate_missing_api_names()
            {
                next_names_attempt = self.clock.monotonic() + NAMES_RETRY_INTERVAL;
                if let Err(error) = self.renew(&files, certificate).await {
                    tracing::warn!(%error, "this server's certificate is not valid for kubernetes.default: issue a new one (bossctl certs issue)");
                }
            }
        }
    }

    fn check_interval(&self) -> Duration {
        let lifetime = self
            .identity
            .certificate()
            .map_or(0, |certificate| certificate.not_after.saturating_sub(certificate.not_before));
        let fraction = Duration::from_secs(u64::try_from(lifetime).unwrap_or(0)) / 20;
        fraction.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL)
    }

    /// Reverts to the previous certificate if a wrong clock dated the current one in the future.
    async fn revert_if_misdated(&self, files: &Files) -> Result<(), Error> {
        let now_s = self.clock.unix_seconds();
        let is_valid = |certificate: Arc<PeerCertificate>| {
            let seconds = |time: i64| u64::try_from(time).unwrap_or(0);
            seconds(certificate.not_before) <= now_s && now_s < seconds(certificate.not_after)
        };
        if self.identity.certificate().is_none_or(is_valid) {
            return Ok(());
        }
        let owned_files = files.clone();
        if self.run_file_io(move || renewal::switch_to_valid_pair(&owned_files, now_s)).await? {
            self.identity.reload()?;
            tracing::warn!(
                "the certificate was dated by a wrong clock; reverted to the previous one"
            );
        }
        Ok(())
    }

    /// Writes and loads the registry's CA bundle if it has changed.
    async fn sync_ca_bundle(&self, files: &Files) -> Result<(), Error> {
        let desired = trust::to_response(&self.members.control_plane(), true).authorities_pem;
        if desired.is_empty() || desired == self.identity.ca_pem() {
            return Ok(());
        }
        let path = files.ca.clone();
        self.run_file_io(move || files::write_atomic(&path, desired.as_bytes(), files::PUBLIC))
            .await?;
        self.identity.reload()?;
        tracing::info!("the list of trusted CAs was updated");
        Ok(())
    }

    async fn renew_if_due(&self, files: &Files) -> Result<(), Error> {
        let Some(certificate) = self.identity.certificate() else { return Ok(()) };
        // A revoked certificate is not renewed automatically: the administrator decides whether
        // this server gets another.
        if self.revocation_status.reason().is_some()
            || !is_due(&certificate, &self.members.control_plane(), self.clock.unix_seconds())
        {
            return Ok(());
        }
        self.renew(files, certificate).await
    }

    /// Returns this server's certificate if it lacks the names by which pods reach the API, and all
    /// signers are new enough to add them.
    fn certificate_missing_api_names(&self) -> Option<Arc<PeerCertificate>> {
        let certificate = self.identity.certificate()?;
        let has_names = api_service::DNS_NAMES
            .iter()
            .all(|name| certificate.dns_names.iter().any(|dns_name| dns_name == name));
        let is_upgraded =
            self.members.0.raft.view().apply_version() >= ApplyVersion::WITH_LARGE_OBJECTS;
        (!has_names && is_upgraded && self.revocation_status.reason().is_none())
            .then_some(certificate)
    }

    async fn renew(&self, files: &Files, current: Arc<PeerCertificate>) -> Result<(), Error> {
        let request = CertificateRequest::generate(&current.common_name, &[])?;
        let renew_request = RenewServerRequest { certificate_request: request.der.into() };
        let pem =
            self.members.obtain_certificate(&SigningRequest::Own(renew_request, current)).await?;
        let files = files.clone();
        let key = request.key_pem;
        self.run_file_io(move || renewal::install_with_fallback(&files, &pem, &key)).await?;
        self.identity.reload()?;
        let not_after = self.identity.certificate().map_or(0, |own| own.not_after);
        tracing::info!(not_after, "renewed this server's certificate");
        Ok(())
    }

    async fn run_file_io<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        match self.tasks.run_blocking("certificate-files", work).await {
            Ok(result) => Ok(result?),
            Err(_) => Err(Error::Stopping),
        }
    }
}

/// Whether to renew: at half of the lifetime, or immediately when the issuing CA has changed.
fn is_due(certificate: &PeerCertificate, spec: &ControlPlaneSpec, now_s: u64) -> bool {
    let issuer_changed =
        !spec.issuing_authority.is_empty() && spec.issuing_authority != certificate.issuer_key_id;
    issuer_changed || renewal::renew_at(certificate) <= now_s
}

#[cfg(test)]
mod tests {
    use boss_base::tls::testing;

    use super::*;

    #[test]
    fn renewal_is_due_at_half_the_lifetime_or_when_the_issuer_changes() {
        let certificate = testing::certificate("a", 1_000 - 300, 2_000);
        let spec_with_issuer = |issuing: &str| ControlPlaneSpec {
            issuing_authority: issuing.to_owned(),
            ..Default::default()
        };
        assert!(
            !is_due(&certificate, &spec_with_issuer(""), 1_499)
                && is_due(&certificate, &spec_with_issuer(""), 1_500)
        );
        assert!(
            !is_due(&certificate, &spec_with_issuer("a"), 1_001)
                && is_due(&certificate, &spec_with_issuer("b"), 1_001)
        );
    }
}
