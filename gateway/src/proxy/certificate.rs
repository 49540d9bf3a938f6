//! Certificates for HTTPS, chosen by the server name of each handshake.

use std::{fmt, sync::Arc};

use rustls::{
    ServerConfig,
    crypto::ring::default_provider,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tokio_rustls::TlsAcceptor;

use super::{Cluster, target::normalize_host};

/// A certificate chain with its private key. Cheap to clone.
#[derive(Clone)]
pub struct Certificate(Arc<CertifiedKey>);

/// Why PEM data is no usable certificate. Quotes nothing of it.
#[derive(Debug, thiserror::Error)]
pub enum BadCertificate {
    /// The chain.
    #[error("the certificate is not PEM")]
    Chain,
    /// The key.
    #[error("the private key is not PEM, or is encrypted")]
    Key,
    /// Both together.
    #[error("the certificate and the private key cannot be used together: {0}")]
    Unusable(#[from] rustls::Error),
}

impl Certificate {
    /// From a chain, leaf first, and its key.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, BadCertificate> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or(BadCertificate::Chain)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| BadCertificate::Key)?;
        Ok(Self(Arc::new(CertifiedKey::from_der(chain, key, &default_provider())?)))
    }
}

struct Resolver(Arc<dyn Cluster>);

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = normalize_host(hello.server_name().unwrap_or_default());
        self.0.certificate(&name).map(|certificate| certificate.0)
    }
}

/// TLS 1.2 and 1.3. A handshake for a name without a certificate fails.
pub(super) fn acceptor(cluster: Arc<dyn Cluster>) -> TlsAcceptor {
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Resolver(cluster)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(config).into()
}
