//! Certificates of people: whoever shows a good one gets another one for a new key, of the same name and groups. A
//! server that holds the authority's key signs it, and believes nothing but the certificate that is shown. Keeps nothing:
//! what is signed descends from what was shown, and ends with it when that is revoked.

use std::time::Duration;

use boss_base::tls::PeerCertificate;
use boss_proto::{
    limits::CERTIFICATE_LIFETIME_MIN,
    peer::v1::{CertificateChain, SignUserRequest, credential::Proof},
    v1::RenewUserCertificateRequest,
};

use super::{
    Members,
    node_certificates::{read_certificate, read_request},
    signers::ToSign,
};
use crate::{
    auth::{self, Identity},
    error::Error,
    pki::approver,
};

impl Members {
    /// Another certificate for the person who calls, from whichever server can sign; also what the audit is to know of it.
    pub(crate) async fn renew_user(
        &self,
        identity: &Identity,
        request: &RenewUserCertificateRequest,
    ) -> Result<(String, PeerCertificate), Error> {
        // Here already, so that nothing else travels between servers.
        read_request(&request.certificate_request)?;
        let asked = SignUserRequest {
            credential: Some(identity.credential.clone()),
            request: Some(request.clone()),
        };
        let pem = self.signed(&ToSign::User(asked)).await?;
        let certificate = read_certificate(&pem)?;
        Ok((pem, certificate))
    }

    /// Signs for the person whose certificate was shown, if it is good now by all that the cluster knows.
    pub(crate) async fn sign_user(&self, asked: &SignUserRequest) -> Result<String, Error> {
        let signer = self.signer()?;
        let Some(Proof::Certificate(chain)) =
            asked.credential.as_ref().and_then(|shown| shown.proof.as_ref())
        else {
            return Err(Error::Forbidden(
                "only who shows a certificate gets another one".to_owned(),
            ));
        };
        let identity = self
            .0
            .authenticator
            .authenticate_forwarded(&asked.credential.clone().unwrap_or_default())?;
        let view = self.0.raft.linearizable().await?;
        view.check_credential(identity.shown()).map_err(auth::Error::Withdrawn)?;

        let request = asked.request.clone().unwrap_or_default();
        let lifetime = lifetime(request.lifetime_seconds, signer.lifetimes().user)?;
        let no_certificate = |denied| {
            Error::Forbidden(format!("{} gets no certificate: {denied}", identity.username))
        };
        let subject = approver::next_of_user(&self.0.cluster_id, &leaf(chain)?, lifetime)
            .map_err(no_certificate)?;
        approver::approve(&read_request(&request.certificate_request)?, &subject)
            .map_err(no_certificate)?;
        signer.sign(&request.certificate_request, &subject).map_err(Error::Unavailable)
    }
}

fn leaf(chain: &CertificateChain) -> Result<PeerCertificate, Error> {
    let der: &[u8] = chain.certificates.first().ok_or(auth::Error::Missing)?;
    let certificate = PeerCertificate::from_der(&der.into());
    certificate.map_err(|error| Error::invalid("credential", error.to_string(), ""))
}

/// What was asked for if that is possible, the longest when nothing was.
fn lifetime(seconds: u32, max: Duration) -> Result<Duration, Error> {
    let wanted = Duration::from_secs(seconds.into());
    if max.is_zero() {
        let problem = "this cluster renews no user certificates: pki.user_lifetime_seconds is 0";
        return Err(Error::Forbidden(problem.to_owned()));
    }
    match wanted {
        Duration::ZERO => Ok(max),
        _ if (CERTIFICATE_LIFETIME_MIN..=max).contains(&wanted) => Ok(wanted),
        _ => {
            let min = CERTIFICATE_LIFETIME_MIN.as_secs();
            let max = max.as_secs();
            let problem = format!("is {seconds}, from {min} to {max} seconds are possible");
            Err(Error::invalid("lifetimeSeconds", problem, "renew again in time"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_gets_a_longer_life_than_the_longest() {
        let max = Duration::from_secs(3_600);
        assert_eq!(lifetime(0, max), Ok(max));
        assert_eq!(lifetime(3_600, max), Ok(max));
        assert_eq!(lifetime(10, max), Ok(CERTIFICATE_LIFETIME_MIN));
        for bad in [9, 3_601, u32::MAX] {
            assert!(matches!(lifetime(bad, max), Err(Error::Invalid { .. })), "{bad}");
        }
        assert!(matches!(lifetime(0, Duration::ZERO), Err(Error::Forbidden(_))));
    }
}
