//! Keeps this node's certificate and its trusted CAs up to date without a restart. The key is
//! generated on the node and never leaves it; the servers sign it for this node's name. Sandboxes
//! are not affected.

use std::{io, sync::Arc, time::Duration};

use boss_base::{
    clock::Clock,
    files,
    pki::{self, CertificateRequest},
    tasks::{OnExit, Tasks},
    tls::{Files, PeerCertificate, renewal},
};
use boss_client::{Client, Error as ClientError};
use boss_proto::{ids::NodeName, v1::TrustResponse};

/// The polling interval, which bounds how long the node uses an outdated CA bundle.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
/// The minimum polling interval, for very short-lived certificates.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// The task that renews the node's certificate.
pub(crate) struct Renewal {
    /// The API client, which uses the credentials in `files`.
    pub(crate) client: Client,
    /// The certificate, key and CA files.
    pub(crate) files: Files,
    /// The name of this node.
    pub(crate) node: NodeName,
    /// The clock.
    pub(crate) clock: Arc<dyn Clock>,
    /// Runs the blocking file operations.
    pub(crate) tasks: Tasks,
}

/// A failed renewal. It is retried at the next poll.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}")]
    Client(#[from] ClientError),
    #[error("cannot generate a key: {0}")]
    Key(#[from] pki::Error),
    #[error("cannot write the certificate files: {0}")]
    Disk(#[from] io::Error),
    #[error("the agent is stopping")]
    Stopping,
}

impl Renewal {
    /// Spawns the renewal task, which polls until the agent's tasks are cancelled.
    pub(crate) fn start(self) {
        let tasks = self.tasks.clone();
        let token = self.tasks.token();
        tasks.spawn("certificate renewal", OnExit::Log, async move {
            token.run_until_cancelled(self.run()).await;
        });
    }

    async fn run(self) {
        loop {
            if let Err(error) = self.poll().await {
                tracing::warn!(%error, "this node's certificate, or its list of trusted CAs, is not up to date");
            }
            tokio::time::sleep(self.poll_delay()).await;
        }
    }

    /// The delay until the next poll, with jitter so that nodes that started together do not keep
    /// polling together.
    fn poll_delay(&self) -> Duration {
        let lifetime = self
            .client
            .certificate()
            .map_or(0, |certificate| certificate.not_after.saturating_sub(certificate.not_before));
        let lifetime_fraction = Duration::from_secs(u64::try_from(lifetime).unwrap_or(0)) / 20;
        let interval =
            lifetime_fraction.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL * self.client.poll_factor());
        let jitter = u32::try_from(self.clock.random_u64() % 256).unwrap_or(0);
        interval - interval / 4 * jitter / 256
    }

    async fn poll(&self) -> Result<(), Error> {
        // A wrong clock may have dated the current certificate in the future, and no server would
        // accept it.
        let files = self.files.clone();
        let now_s = self.clock.unix_seconds();
        if self.run_blocking(move || renewal::switch_to_valid_pair(&files, now_s)).await? {
            self.client.reload_credentials()?;
            tracing::warn!(
                "the certificate is not valid at this time; switched back to the previous one"
            );
        }
        let trust = self.client.trust().await?;
        if !trust.authorities_pem.is_empty() {
            self.update_ca_bundle(&trust.authorities_pem).await?;
        }
        let Some(certificate) = self.client.certificate() else { return Ok(()) };
        if is_due(&certificate, &trust, self.clock.unix_seconds()) {
            self.renew().await?;
        }
        Ok(())
    }

    /// Stores the CA bundle if it has changed.
    async fn update_ca_bundle(&self, authorities_pem: &str) -> Result<(), Error> {
        // An invalid bundle must not replace a valid one.
        pki::read_bundle(authorities_pem)?;
        let path = self.files.ca.clone();
        let bundle = authorities_pem.to_owned();
        let written = self.run_blocking(move || {
            if std::fs::read(&path)? == bundle.as_bytes() {
                return Ok(false);
            }
            files::write_atomic(&path, bundle.as_bytes(), files::PUBLIC).map(|()| true)
        });
        if written.await? {
            self.client.reload_credentials()?;
            tracing::info!("the list of trusted CAs was updated");
        }
        Ok(())
    }

    async fn renew(&self) -> Result<(), Error> {
        let request = CertificateRequest::generate(self.node.as_str(), &[])?;
        let pem = self.client.renew_certificate(request.der).await?;
        let files = self.files.clone();
        let key = request.key_pem;
        self.run_blocking(move || renewal::install_with_fallback(&files, &pem, &key)).await?;
        self.client.reload_credentials()?;
        let until = self.client.certificate().map_or(0, |certificate| certificate.not_after);
        tracing::info!(until, "renewed this node's certificate");
        Ok(())
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        match self.tasks.run_blocking("certificate files", work).await {
            Ok(result) => Ok(result?),
            Err(_) => Err(Error::Stopping),
        }
    }
}

/// Whether to renew: at half of the lifetime, or immediately if the cluster does not know the
/// certificate or the issuing CA has changed.
fn is_due(certificate: &PeerCertificate, trust: &TrustResponse, now_s: u64) -> bool {
    let issuer_changed =
        !trust.issuing_authority.is_empty() && trust.issuing_authority != certificate.issuer_key_id;
    issuer_changed || !trust.known || renewal::renew_at(certificate) <= now_s
}

#[cfg(test)]
mod tests {
    use boss_base::tls::testing;

    use super::*;

    #[test]
    fn a_node_renews_at_half_of_the_lifetime_or_when_the_cluster_requires_it() {
        let certificate = testing::certificate("a", 1_000 - 300, 2_000);
        let trust = |issuing: &str, known| TrustResponse {
            authorities_pem: String::new(),
            issuing_authority: issuing.to_owned(),
            known,
        };
        assert!(
            !is_due(&certificate, &trust("", true), 1_499)
                && is_due(&certificate, &trust("", true), 1_500)
        );
        assert!(
            !is_due(&certificate, &trust("a", true), 1_001)
                && is_due(&certificate, &trust("b", true), 1_001)
        );
        assert!(is_due(&certificate, &trust("", false), 1_001));
    }
}
