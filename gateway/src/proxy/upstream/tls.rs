//! TLS to servers whose CAs come from an API object.

use std::sync::Arc;

use boss_base::tls::{Identity, system_ca_bundle};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    server::ParsedCertificate,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject};
use tokio_rustls::TlsConnector;

use crate::proxy::Socket;

/// The certificates that a server may present.
#[derive(Debug, Clone, Copy)]
pub enum Trust<'a> {
    /// Those that this PEM bundle verifies. If it is empty, the system's bundle is used.
    Bundle(&'a [u8]),
    /// Any certificate. Only for pods, which the tunnel has already identified.
    Any,
}

/// Performs the handshake. Presents the certificate of `identity` if the server asks for one.
pub async fn connect_tls(
    socket: Box<dyn Socket>,
    host: &str,
    trust: Trust<'_>,
    identity: Option<&Identity>,
) -> Result<Box<dyn Socket>, String> {
    let trusted = match trust {
        Trust::Any => None,
        Trust::Bundle([]) => {
            let path = system_ca_bundle().ok_or("caBundle is empty, and the system has no CAs")?;
            Some(parse_bundle(&tokio::fs::read(path).await.map_err(|error| error.to_string())?)?)
        }
        Trust::Bundle(pem) => Some(parse_bundle(pem)?),
    };
    let provider = Arc::new(crypto::ring::default_provider());
    let verifier = Verifier { trusted, algorithms: provider.signature_verification_algorithms };
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    if let Some(identity) = identity {
        config.client_auth_cert_resolver = identity.client_certificate();
    }
    let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
    match TlsConnector::from(Arc::new(config)).connect(name, socket).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(format!("tls: {error}")),
    }
}

fn parse_bundle(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem).map_while(Result::ok).collect();
    if certificates.is_empty() { Err("caBundle has no PEM certificate") } else { Ok(certificates) }
}

/// Unlike the verifier of rustls, accepts a certificate that is itself in the bundle. Many
/// operators serve a self-signed CA certificate, which Kubernetes allows.
#[derive(Debug)]
struct Verifier {
    trusted: Option<Vec<CertificateDer<'static>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(leaf)?;
        if trusted.iter().any(|certificate| certificate[..] == leaf[..]) {
            check_validity(leaf, now)?;
        } else {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(trusted.iter().cloned());
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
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
