//! Tests of which self-signed registry certificates are trusted.

use std::{fs, sync::Arc};

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

use super::{
    layers,
    pulling::{Node, TlsListener, listen},
    registry_server::{Behaviour, RegistryServer},
};
use crate::{Error, Registries, Registry};

/// Creates a certificate as `openssl req -x509` does: marked as a CA.
fn self_signed(host: &str, last_year: i32) -> (rcgen::Certificate, KeyPair) {
    let mut params = CertificateParams::new([host.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(last_year, 1, 1);
    let key = boss_base::pki::generate_key().unwrap();
    (params.self_signed(&key).unwrap(), key)
}

async fn pull(
    presented: &(rcgen::Certificate, KeyPair),
    ca: &rcgen::Certificate,
) -> Result<(), Error> {
    let key = rustls_pki_types::PrivateKeyDer::Pkcs8(presented.1.serialize_der().into());
    let provider = boss_base::tls::provider();
    let config = rustls::ServerConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = config.with_single_cert(vec![presented.0.der().clone()], key).unwrap();
    let (tcp, address) = listen().await;
    let listener = TlsListener { tcp, acceptor: Arc::new(config).into() };
    RegistryServer::serve(listener, address.clone(), Behaviour::default()).push("1", &layers());
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), ca.pem()).unwrap();
    let registry = Registry { ca: Some(file.path().to_owned()), ..Registry::default() };
    let by_name = [(address.clone(), registry)].into();
    let node = Node::new(Registries { by_name, credentials: None });
    node.pull(&format!("{address}/app:1")).await.map(drop)
}

#[tokio::test]
async fn a_registry_may_present_the_configured_ca_certificate_as_its_own() {
    let certificate = self_signed("127.0.0.1", 4000);
    pull(&certificate, &certificate.0).await.unwrap();
}

#[tokio::test]
async fn a_self_signed_certificate_must_be_the_configured_one_for_this_host_and_unexpired() {
    let [good, other] = [(); 2].map(|()| self_signed("127.0.0.1", 4000));
    let misnamed = self_signed("registry.test", 4000);
    let expired = self_signed("127.0.0.1", 2001);
    let (other, misnamed, expired) = tokio::join!(
        pull(&other, &good.0),
        pull(&misnamed, &misnamed.0),
        pull(&expired, &expired.0)
    );
    for (pulled, expected) in
        [(other, "not trusted"), (misnamed, "not valid for name"), (expired, "expired")]
    {
        let error = pulled.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
