//! Tests of what is cached for a connection, and what is checked on each request.

use boss_base::tls::PeerInfo;

use super::*;

#[test]
fn a_certificate_is_parsed_once_per_connection_and_its_expiry_is_checked_on_each_request() {
    let clock = Arc::new(ManualClock::new(NOW * 1_000, 1));
    clock.set_unix_millis(NOW * 1_000);
    let ca = CertificateAuthority::generate("c1").unwrap();
    let tls =
        TlsIdentity::from_pem(Pem { own: None, ca: ca.cert_pem().as_bytes().to_vec() }).unwrap();
    let authenticator =
        Authenticator::new("c1".into(), VerifyingKeys::default(), tls, clock.clone());
    let connection = |cluster: &str, name: &str| {
        let certificate = issue(&ca, name, "", &[&format!("boss://{cluster}/user/{name}")]);
        PeerInfo::new(([127, 0, 0, 1], 1).into(), Some(Arc::new(certificate)))
    };
    // Each request gets a clone of the connection's `PeerInfo`.
    let call = |connection: &PeerInfo| {
        authenticator.identify(&HeaderMap::new(), Some(&connection.clone()))
    };
    let ann = connection("c1", "ann");
    let bob = connection("c1", "bob");
    let foreign = connection("c2", "ann");
    assert!(Arc::ptr_eq(&call(&ann).unwrap(), &call(&ann).unwrap()));
    assert_eq!((&*call(&ann).unwrap().username, &*call(&bob).unwrap().username), ("ann", "bob"));
    for _ in 0..2 {
        assert!(matches!(
            call(&foreign),
            Err(Error::Certificate(CertificateProblem::OtherCluster { .. }))
        ));
    }
    clock.set_unix_millis((NOW + 3_600) * 1_000);
    assert_eq!(call(&ann), Err(Error::Expired(Method::Certificate)));
}
