//! A minimal CA that generates its own key and issues certificates. Authorization is left to the
//! caller.

mod ca_bundle;
mod organizations;
mod request;
mod request_contents;

use std::{net::IpAddr, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use time::OffsetDateTime;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

pub use ca_bundle::{CaCertificate, bundle_pem, read_bundle};
pub use request::CertificateRequest;
pub use request_contents::{KeyKind, RequestContents};

use crate::clock::{Clock, SystemClock};

/// The lifetime of a CA. It is long because replacing the CA affects every machine.
const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);
/// How far certificates are backdated, for machines whose clocks are behind.
pub const CLOCK_SKEW: Duration = Duration::from_secs(5 * 60);

/// Generates the key of a certificate. rcgen's default, P-384, makes each handshake several times
/// slower.
pub fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// The reason that a certificate could not be issued.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The CA's certificate or key is unusable.
    #[error("the CA is not usable: {0}")]
    InvalidCa(String),
    /// The certificate request is malformed or not signed by its own key.
    #[error("the certificate request cannot be read: {0}")]
    Request(String),
    /// A name is not allowed in a certificate.
    #[error("{name:?} is not allowed in a certificate: {problem}")]
    Name {
        /// The rejected name.
        name: String,
        /// The reason for the rejection.
        problem: String,
    },
    /// The lifetime exceeds the range of X.509 times.
    #[error("the lifetime is out of range")]
    Lifetime,
    /// Generating or signing failed.
    #[error("failed to generate the certificate")]
    Generate(#[source] rcgen::Error),
}

/// The identity, usages and validity of a certificate to issue.
#[derive(Debug, Clone, Default)]
pub struct Subject {
    /// The common name (CN).
    pub common_name: String,
    /// The organizations (O), one per group.
    pub organizations: Vec<String>,
    /// Subject alternative names of type URI.
    pub uris: Vec<String>,
    /// Subject alternative names of type DNS.
    pub dns_names: Vec<String>,
    /// Subject alternative names of type IP.
    pub ip_addresses: Vec<IpAddr>,
    /// Whether the certificate is valid for TLS servers.
    pub server_auth: bool,
    /// Whether the certificate is valid for TLS clients.
    pub client_auth: bool,
    /// The lifetime, counted from now.
    pub lifetime: Duration,
    /// The serial prefix shared by all renewals of a certificate. Four random bytes follow it.
    pub serial_prefix: Option<[u8; SERIAL_BYTES]>,
    /// The start of validity, in seconds since the Unix epoch. Defaults to now.
    pub not_before: Option<u64>,
}

/// The length of the serial number of a certificate that is not a renewal.
pub const SERIAL_BYTES: usize = 16;

/// A certificate with its newly generated key.
#[derive(Clone)]
pub struct IssuedCert {
    /// The leaf certificate, without the CA's.
    pub cert_pem: String,
    /// The private key, in PKCS#8.
    pub key_pem: String,
}

/// A CA that issues certificates.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    cert_pem: String,
}

impl CertificateAuthority {
    /// Generates a CA with a new key and `name` as its common name.
    pub fn generate(name: &str) -> Result<Self, Error> {
        let key = generate_key().map_err(Error::Generate)?;
        let mut params = base_params(SystemClock.unix_seconds(), CA_LIFETIME)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert_pem = params.self_signed(&key).map_err(Error::Generate)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), cert_pem })
    }

    /// Loads a CA from its key and a bundle that contains its certificate.
    pub fn load(bundle_pem: &str, key_pem: &str) -> Result<Self, Error> {
        let bad = |problem: &dyn ToString| Error::InvalidCa(problem.to_string());
        let key = KeyPair::from_pem(key_pem).map_err(|error| bad(&error))?;
        let certificate =
            read_bundle(bundle_pem)?.into_iter().find(|ca| matches_key(&ca.der, &key));
        let certificate =
            certificate.ok_or_else(|| bad(&"the key does not match any certificate"))?;
        let issuer = Issuer::from_ca_cert_der(&certificate.der.clone().into(), key)
            .map_err(|error| bad(&error))?;
        Ok(Self { issuer, cert_pem: certificate_pem(&certificate.der) })
    }

    /// The CA's parsed certificate.
    pub fn certificate(&self) -> Result<CaCertificate, Error> {
        CaCertificate::read(&certificate_der(&self.cert_pem)?)
    }

    /// The CA's certificate as PEM, for others to trust.
    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The CA's private key as PKCS#8 PEM. It must be kept secret.
    #[must_use]
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate with a new key, valid from now.
    pub fn issue(&self, subject: &Subject) -> Result<IssuedCert, Error> {
        self.issue_at(subject, SystemClock.unix_seconds())
    }

    /// Issues a certificate that is valid from `now`, in seconds since the Unix epoch.
    pub fn issue_at(&self, subject: &Subject, now: u64) -> Result<IssuedCert, Error> {
        let key = generate_key().map_err(Error::Generate)?;
        let params = subject_params(subject, now)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(Error::Generate)?;
        let der = organizations::add(certificate.der(), &subject.organizations, self.issuer.key())?;
        let cert_pem = pem::encode(&pem::Pem::new("CERTIFICATE", der));
        Ok(IssuedCert { cert_pem, key_pem: key.serialize_pem() })
    }
}

fn matches_key(der: &[u8], key: &KeyPair) -> bool {
    let certificate = X509Certificate::from_der(der);
    certificate.is_ok_and(|(_, certificate)| {
        certificate.public_key().raw == key.subject_public_key_info().as_slice()
    })
}

fn subject_params(subject: &Subject, now: u64) -> Result<CertificateParams, Error> {
    let mut params = base_params(now, subject.lifetime)?;
    params.distinguished_name.push(DnType::CommonName, subject.common_name.as_str());
    params.subject_alt_names = alternative_names(subject)?;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let usages = [
        (subject.server_auth, ExtendedKeyUsagePurpose::ServerAuth),
        (subject.client_auth, ExtendedKeyUsagePurpose::ClientAuth),
    ];
    if let Some(prefix) = subject.serial_prefix {
        params.serial_number =
            Some(SerialNumber::from([&prefix[..], &rand::random::<[u8; 4]>()].concat()));
    }
    if let Some(not_before) = subject.not_before {
        params.not_before = to_datetime(not_before)?;
    }
    params.extended_key_usages =
        usages.into_iter().filter_map(|(enabled, usage)| enabled.then_some(usage)).collect();
    Ok(params)
}

fn alternative_names(subject: &Subject) -> Result<Vec<SanType>, Error> {
    let bad = |name: &str, error: rcgen::Error| Error::Name {
        name: name.to_owned(),
        problem: error.to_string(),
    };
    let mut names = Vec::new();
    for uri in &subject.uris {
        names.push(SanType::URI(uri.as_str().try_into().map_err(|error| bad(uri, error))?));
    }
    for name in &subject.dns_names {
        names.push(SanType::DnsName(name.as_str().try_into().map_err(|error| bad(name, error))?));
    }
    names.extend(subject.ip_addresses.iter().copied().map(SanType::IpAddress));
    Ok(names)
}

fn base_params(now: u64, lifetime: Duration) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.not_before = to_datetime(now.saturating_sub(CLOCK_SKEW.as_secs()))?;
    params.not_after = to_datetime(now.saturating_add(lifetime.as_secs()))?;
    params.serial_number = Some(SerialNumber::from_slice(&random_serial()));
    Ok(params)
}

fn to_datetime(unix_seconds: u64) -> Result<OffsetDateTime, Error> {
    let seconds = i64::try_from(unix_seconds).map_err(|_| Error::Lifetime)?;
    OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| Error::Lifetime)
}

/// Converts a certificate from PEM to DER.
pub fn certificate_der(cert_pem: &str) -> Result<Vec<u8>, Error> {
    let der = CertificateDer::from_pem_slice(cert_pem.as_bytes());
    der.map(|der| der.to_vec()).map_err(|error| Error::InvalidCa(error.to_string()))
}

/// Converts a certificate from DER to PEM.
#[must_use]
pub fn certificate_pem(der: &[u8]) -> String {
    let format = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new("CERTIFICATE", der), format)
}

/// A random serial number. The top bits are fixed so that it is positive and has full length.
fn random_serial() -> [u8; SERIAL_BYTES] {
    let mut serial: [u8; SERIAL_BYTES] = rand::random();
    serial[0] = (serial[0] & 0x7f) | 0x40;
    serial
}

#[cfg(test)]
mod tests;
