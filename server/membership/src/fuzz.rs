//! A fuzz target for certificates and certificate requests, which are parsed before the caller is
//! authenticated.

use boss_base::{
    pki::{CaCertificate, RequestContents},
    tls::PeerCertificate,
};
use boss_proto::limits::NODE_CERTIFICATE_LIFETIME;
use boss_server_access::auth::Principal;

use crate::pki::approver::{approve, node_subject, renewed_user_subject};

/// Fuzzes certificate requests, certificates and CAs in DER. An approved request must contain only
/// the requester's own names.
fn certificates(input: &[u8]) {
    let subject = node_subject(&"c1".into(), &"n1".into(), NODE_CERTIFICATE_LIFETIME);
    if let Ok(request) = RequestContents::read(input)
        && approve(&request, &subject).is_ok()
    {
        assert!(request.common_names.iter().all(|name| name == "n1"), "{request:?}");
        assert!(request.names.iter().all(|name| name == "URI:boss://c1/node/n1"), "{request:?}");
    }
    drop(CaCertificate::read(input));
    if let Ok(certificate) = PeerCertificate::from_der(&input.into()) {
        drop(Principal::from_certificate(&certificate, &"c1".into()));
        if let Ok(next) =
            renewed_user_subject(&"c1".into(), &certificate, NODE_CERTIFICATE_LIFETIME)
        {
            assert_eq!(next.organizations, certificate.organizations);
        }
    }
}

mod tests {
    use std::path::Path;

    #[test]
    fn parsing_certificates_and_requests_never_panics() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz-corpus/certificates");
        boss_base::fuzz::run("certificates", &corpus, super::certificates);
    }
}
