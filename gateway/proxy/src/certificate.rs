//! Certificates for HTTPS, chosen by the server name of each handshake.

use std::{fmt, ops::RangeInclusive, sync::Arc};

use boss_base::tls::TlsAcceptor;
use rustls::{
    ServerConfig,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use x509_parser::extensions::GeneralName;

use super::{Cluster, target::normalize_host};

/// A certificate chain with its private key. Cheap to clone.
#[derive(Clone)]
pub struct Certificate {
    key: Arc<CertifiedKey>,
    leaf: Arc<Leaf>,
}

/// The fields that clients check in the first certificate of a chain.
struct Leaf {
    /// In Unix seconds.
    validity: RangeInclusive<i64>,
    /// The subject alternative names, in lower case.
    dns_names: Vec<String>,
}

impl Leaf {
    fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let extension = certificate.subject_alternative_name().ok().flatten();
        let names = extension.iter().flat_map(|extension| &extension.value.general_names);
        let dns_names = names.filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(normalize_host(name)),
            _ => None,
        });
        let validity = certificate.validity();
        let validity = validity.not_before.timestamp()..=validity.not_after.timestamp();
        Some(Self { validity, dns_names: dns_names.collect() })
    }
}

/// The reason why PEM data is not a usable certificate. It never quotes the data.
#[derive(Debug, Clone, thiserror::Error)]
pub enum BadCertificate {
    /// The certificate chain is invalid.
    #[error("the certificate is not PEM")]
    Chain,
    /// The private key is invalid.
    #[error("the private key is not PEM, or is encrypted")]
    Key,
    /// The key belongs to another certificate.
    #[error("the private key does not match the certificate")]
    KeyMismatch,
    /// rustls rejects the certificate or the key for another reason.
    #[error("the certificate and the private key cannot be used together: {0}")]
    Unusable(#[from] rustls::Error),
}

impl Certificate {
    /// Parses a chain, leaf first, and its key.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, BadCertificate> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or(BadCertificate::Chain)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| BadCertificate::Key)?;
        let leaf = Leaf::parse(&chain[0]).ok_or(BadCertificate::Chain)?;
        match CertifiedKey::from_der(chain, key, &boss_base::tls::provider()) {
            Ok(key) => Ok(Self { key: Arc::new(key), leaf: Arc::new(leaf) }),
            Err(rustls::Error::InconsistentKeys(_)) => Err(BadCertificate::KeyMismatch),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the first and the last second in which it is valid, in Unix time.
    #[must_use]
    pub fn validity(&self) -> RangeInclusive<i64> {
        self.leaf.validity.clone()
    }

    /// Whether the certificate is valid for this host or wildcard host.
    #[must_use]
    pub fn covers(&self, host: &str) -> bool {
        let host = normalize_host(host);
        let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
        self.leaf.dns_names.iter().any(|name| *name == host || Some(name) == wildcard.as_ref())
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
        self.0.certificate(&name).map(|certificate| certificate.key)
    }
}

/// Builds an acceptor for TLS 1.2 and 1.3. A handshake for a name without a certificate fails.
pub(super) fn acceptor(cluster: Arc<dyn Cluster>) -> TlsAcceptor {
    let resolver = Arc::new(Resolver(cluster));
    TlsAcceptor::new(|provider| {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::<Resolver>::clone(&resolver));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok::<_, rustls::Error>(config)
    })
    .expect("ring supports the default versions")
}
