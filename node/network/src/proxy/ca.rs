//! The certificates of the proxy. All nodes have the same CA key for a namespace and derive the
//! CA's name from it, so a process that was forked or moved to another node still trusts the proxy.

use std::{collections::BTreeSet, io, sync::Arc};

use boss_base::tls::TlsAcceptor;
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints,
};
use rustls::{ServerConfig, server::NoServerSessionStorage};
use rustls_pki_types::PrivateKeyDer;

/// Returns a short hash in hexadecimal.
pub fn fingerprint(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref()[..12].iter().map(|byte| format!("{byte:02x}")).collect()
}

fn subject(common_name: String) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

/// The default validity of centuries is kept: nothing could renew a certificate in a running process.
fn ca_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name =
        subject(format!("Boss credential proxy CA {}", fingerprint(key.public_key_raw())));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// Returns the CA certificate for a sandbox as PEM, constrained to these domains.
pub fn certificate(key: &str, domains: &BTreeSet<String>) -> Result<String, rcgen::Error> {
    let key = KeyPair::from_pem(key)?;
    let mut params = ca_params(&key);
    let all_addresses = [CidrSubnet::V4([0; 4], [0; 4]), CidrSubnet::V6([0; 16], [0; 16])];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: domains.iter().cloned().map(GeneralSubtree::DnsName).collect(),
        excluded_subtrees: all_addresses.map(GeneralSubtree::IpAddress).into(),
    });
    Ok(params.self_signed(&key)?.pem())
}

fn issue(ca_key: &str, host: &str) -> Result<(rcgen::Certificate, KeyPair), rcgen::Error> {
    let ca_key = KeyPair::from_pem(ca_key)?;
    let issuer = Issuer::new(ca_params(&ca_key), ca_key);
    let mut params = CertificateParams::new(vec![host.to_owned()])?;
    params.distinguished_name = subject("Boss credential proxy".to_owned());
    // Python 3.13 and later require it.
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = boss_base::pki::generate_key()?;
    Ok((params.signed_by(&key, &issuer)?, key))
}

/// Returns the TLS acceptor for one connection, with a new certificate for `host`.
pub(super) fn acceptor(ca_key: &str, host: &str) -> io::Result<TlsAcceptor> {
    let (certificate, key) = issue(ca_key, host).map_err(io::Error::other)?;
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    TlsAcceptor::new(|provider| {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key.clone_key())
            .map_err(io::Error::other)?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    })
}

#[cfg(test)]
mod tests {
    use rustls::{
        RootCertStore,
        client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    };
    use rustls_pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject};

    use super::*;

    #[test]
    fn the_ca_is_valid_only_for_the_listed_domains() {
        let key = boss_base::pki::generate_key().unwrap().serialize_pem();
        let ca = certificate(&key, &["api.example".to_owned()].into()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(ca.as_bytes()).unwrap()).unwrap();
        let provider = boss_base::tls::provider();
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
        for (host, is_valid) in [("api.example", true), ("b.example", false), ("192.0.2.1", false)]
        {
            let (leaf, _) = issue(&key, host).unwrap();
            let name = ServerName::try_from(host).unwrap();
            let result = verifier.verify_server_cert(leaf.der(), &[], &name, &[], UnixTime::now());
            assert_eq!(result.is_ok(), is_valid, "{host}");
        }
    }
}
