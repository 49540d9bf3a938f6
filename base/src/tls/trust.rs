//! The TLS configuration of every client of an outside service, such as a bucket, a registry or a
//! webhook.

use std::{fs, io, path::Path, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto,
    server::ParsedCertificate,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject};

use super::{provider, system_ca_bundle};
use crate::text;

/// The certificates that a client trusts. As with curl, a server may also present one of them
/// itself: `openssl req -x509` marks a certificate as a CA, which rustls rejects for a server.
#[derive(Debug, Clone)]
pub struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    is_verified: bool,
}

impl PartialEq for Trust {
    fn eq(&self, other: &Self) -> bool {
        (&self.certificates, self.is_verified) == (&other.certificates, other.is_verified)
    }
}

impl Eq for Trust {}

impl Default for Trust {
    /// Trusts no server.
    fn default() -> Self {
        Self { certificates: Vec::new(), roots: RootCertStore::empty(), is_verified: true }
    }
}

impl Trust {
    /// Trusts the system's CAs. A machine without them can still use plain HTTP.
    #[must_use]
    pub fn system() -> Self {
        system_ca_bundle()
            .and_then(|path| Self::default().with_file(&path).ok())
            .unwrap_or_default()
    }

    /// Trusts the certificates in the file, or the system's if there is none.
    pub fn file_or_system(path: Option<&Path>) -> io::Result<Self> {
        path.map_or_else(|| Ok(Self::system()), |path| Self::default().with_file(path))
    }

    /// Trusts every server. Only for those that are identified in another way.
    #[must_use]
    pub fn any() -> Self {
        Self { is_verified: false, ..Self::default() }
    }

    /// Also trusts the certificates in a PEM file. Fails if it has none.
    pub fn with_file(self, path: &Path) -> io::Result<Self> {
        self.with_pem(&text::normalize(fs::read(path)?))
    }

    /// Also trusts the certificates in a PEM bundle. Fails if it has none.
    pub fn with_pem(mut self, pem: &[u8]) -> io::Result<Self> {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
        if self.roots.add_parsable_certificates(certificates.iter().cloned()).0 == 0 {
            let problem = "it contains no PEM certificate";
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
        self.certificates.extend(certificates);
        Ok(self)
    }

    /// Whether no certificate is trusted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    /// Returns the configuration of a client that has no certificate of its own.
    #[must_use]
    pub fn client_config(self) -> ClientConfig {
        ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
            .with_no_client_auth()
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.is_verified {
            let parsed = ParsedCertificate::try_from(leaf)?;
            if self.certificates.iter().any(|certificate| certificate[..] == leaf[..]) {
                check_validity(leaf, now)?;
            } else {
                let algorithms = provider().signature_verification_algorithms.all;
                let roots = &self.roots;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    roots,
                    intermediates,
                    now,
                    algorithms,
                )?;
            }
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // This also accepts the X.509 version 1 certificates of some images, which rustls cannot parse.
        if !self.is_verified {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = provider().signature_verification_algorithms;
        crypto::verify_tls12_signature(message, certificate, signature, &algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if !self.is_verified {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = provider().signature_verification_algorithms;
        crypto::verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

fn check_validity(der: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let (_, certificate) =
        x509_parser::parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    match certificate.validity() {
        validity if now < validity.not_before.timestamp() => Err(CertificateError::NotValidYet),
        validity if now > validity.not_after.timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}
