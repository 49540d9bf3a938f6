//! Renews user certificates: a user with a valid certificate gets another for a new key, with the
//! same name and groups.
//!
//! A server with the CA key signs it and trusts only the presented certificate. Nothing is stored:
//! the new certificate descends from the presented one and is revoked together with it.

use std::time::Duration;

use boss_base::tls::PeerCertificate;
use boss_proto::{
    limits::CERTIFICATE_LIFETIME_MIN,
    peer::v1::{CertificateChain, SignUserRequest, credential::Proof},
    v1::RenewUserCertificateRequest,
};
use boss_server_access::{
    auth::{self, Identity},
    error::Error,
};

use super::{
    Members,
    node_certificates::{read_certificate, read_request},
    signers::SigningRequest,
};
use crate::pki::approver;

impl Members {
    /// Renews the caller's certificate on any server that can sign. Returns it in PEM, and parsed
    /// for the audit log.
    pub async fn renew_user(
        &self,
        identity: &Identity,
        request: &RenewUserCertificateRequest,
    ) -> Result<(String, PeerCertificate), Error> {
        // Validate here, so that malformed requests are not sent to other servers.
        read_request(&request.certificate_request)?;
        let sign_request = SignUserRequest {
            credential: Some(identity.credential.clone()),
            request: Some(request.clone()),
        };
        let pem = self.obtain_certificate(&SigningRequest::User(sign_request)).await?;
        let certificate = read_certificate(&pem)?;
        Ok((pem, certificate))
    }

    /// Signs a renewal if the presented certificate is still valid according to a linearizable
    /// read.
    pub async fn sign_user(&self, sign_request: &SignUserRequest) -> Result<String, Error> {
        let signer = self.signer()?;
        let Some(Proof::Certificate(chain)) =
            sign_request.credential.as_ref().and_then(|credential| credential.proof.as_ref())
        else {
            return Err(Error::Forbidden(
                "only a caller who presents a certificate can renew it".to_owned(),
            ));
        };
        let identity = self
            .0
            .authenticator
            .authenticate_forwarded(&sign_request.credential.clone().unwrap_or_default())?;
        let view = self.0.raft.linearizable_read().await?;
        view.check_credential(identity.credential_info()).map_err(auth::Error::Revoked)?;

        let request = sign_request.request.clone().unwrap_or_default();
        let lifetime = resolve_lifetime(request.lifetime_seconds, signer.lifetimes().user)?;
        let certificate_denied = |denied| {
            Error::Forbidden(format!(
                "certificate request of {} denied: {denied}",
                identity.username
            ))
        };
        let subject =
            approver::renewed_user_subject(&self.0.cluster_id, &leaf_certificate(chain)?, lifetime)
                .map_err(certificate_denied)?;
        approver::approve(&read_request(&request.certificate_request)?, &subject)
            .map_err(certificate_denied)?;
        signer.sign(&request.certificate_request, &subject).map_err(Error::Unavailable)
    }
}

fn leaf_certificate(chain: &CertificateChain) -> Result<PeerCertificate, Error> {
    let der: &[u8] = chain.certificates.first().ok_or(auth::Error::Missing)?;
    let certificate = PeerCertificate::from_der(&der.into());
    certificate.map_err(|error| Error::invalid("credential", error.to_string(), ""))
}

/// Returns the requested lifetime if it is allowed, or the maximum if none was requested.
fn resolve_lifetime(seconds: u32, max: Duration) -> Result<Duration, Error> {
    let requested = Duration::from_secs(seconds.into());
    if max.is_zero() {
        let problem = "renewal of user certificates is disabled: pki.user_lifetime_seconds is 0";
        return Err(Error::Forbidden(problem.to_owned()));
    }
    match requested {
        Duration::ZERO => Ok(max),
        _ if (CERTIFICATE_LIFETIME_MIN..=max).contains(&requested) => Ok(requested),
        _ => {
            let min = CERTIFICATE_LIFETIME_MIN.as_secs();
            let max = max.as_secs();
            let problem = format!("is {seconds}, but must be {min} to {max} seconds");
            Err(Error::invalid(
                "lifetimeSeconds",
                problem,
                "renew the certificate before it expires",
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lifetime_is_limited_to_the_maximum() {
        let max = Duration::from_secs(3_600);
        assert_eq!(resolve_lifetime(0, max), Ok(max));
        assert_eq!(resolve_lifetime(3_600, max), Ok(max));
        assert_eq!(resolve_lifetime(10, max), Ok(CERTIFICATE_LIFETIME_MIN));
        for bad in [9, 3_601, u32::MAX] {
            assert!(matches!(resolve_lifetime(bad, max), Err(Error::Invalid { .. })), "{bad}");
        }
        assert!(matches!(resolve_lifetime(0, Duration::ZERO), Err(Error::Forbidden(_))));
    }
}
