//! Creates and signs certificate requests, so that private keys never leave their machine. The CA
//! decides the certificate's contents. A request for additional names is rejected rather than
//! silently ignored.

use rcgen::{CertificateParams, CertificateSigningRequestParams, SanType};
use rustls_pki_types::CertificateSigningRequestDer;
use time::OffsetDateTime;

use super::{CertificateAuthority, Error, Subject, organizations, subject_params};
use crate::clock::{Clock, SystemClock};

/// A new key and the request for its certificate.
pub struct CertificateRequest {
    /// The request in DER, signed by the key.
    pub der: Vec<u8>,
    /// The private key, in PKCS#8.
    pub key_pem: String,
}

impl CertificateRequest {
    /// Generates a key and a request for the given URI names, which are usually empty.
    pub fn generate(common_name: &str, uris: &[String]) -> Result<Self, Error> {
        let key = super::generate_key().map_err(Error::Generate)?;
        let subject = Subject {
            common_name: common_name.to_owned(),
            uris: uris.to_vec(),
            ..Subject::default()
        };
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, common_name);
        params.subject_alt_names = super::alternative_names(&subject)?;
        let request = params.serialize_request(&key).map_err(Error::Generate)?;
        Ok(Self { der: request.der().to_vec(), key_pem: key.serialize_pem() })
    }
}

impl CertificateAuthority {
    /// Issues a certificate for the key of a request, which must prove possession of that key. The
    /// certificate is valid from now and never outlives the CA.
    pub fn sign(&self, request: &[u8], subject: &Subject) -> Result<String, Error> {
        let request = CertificateSigningRequestDer::from(request);
        let request =
            CertificateSigningRequestParams::from_der(&request).map_err(Error::Generate)?;
        let allowed = super::alternative_names(subject)?;
        if let Some(foreign) =
            request.params.subject_alt_names.iter().find(|name| !allowed.contains(name))
        {
            let problem = "the requester is not authorized for this name".to_owned();
            return Err(Error::Name { name: text(foreign), problem });
        }
        let mut params = subject_params(subject, SystemClock.unix_seconds())?;
        let end = OffsetDateTime::from_unix_timestamp(self.certificate()?.not_after)
            .map_err(|_| Error::Lifetime)?;
        params.not_after = params.not_after.min(end);
        let certificate =
            params.signed_by(&request.public_key, &self.issuer).map_err(Error::Generate)?;
        let der = organizations::add(certificate.der(), &subject.organizations, self.issuer.key())?;
        Ok(pem::encode(&pem::Pem::new("CERTIFICATE", der)))
    }
}

fn text(name: &SanType) -> String {
    match name {
        SanType::DnsName(name) => name.to_string(),
        SanType::URI(uri) => uri.to_string(),
        other => format!("{other:?}"),
    }
}
