//! Tests of authentication with tokens and certificates.

mod connections;
mod limits;

use std::{sync::Arc, time::Duration};

use boss_base::{
    clock::{Clock, testing::ManualClock},
    jwt::{SigningKey, VerifyingKey, VerifyingKeys},
    pki::{CertificateAuthority, Subject},
    tls::{self, Identity as TlsIdentity, PeerCertificate, Pem},
};
use boss_proto::{
    ids::ServerId,
    limits::TOKEN_ID_LEN_MAX,
    peer::v1::{CertificateChain, Credential, credential::Proof},
};
use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use serde_json::{Value, json};

use super::*;

const NOW: u64 = 1_800_000_000;

struct Fixture {
    authenticator: Authenticator,
    key: SigningKey,
    ca: CertificateAuthority,
}

impl Fixture {
    fn new() -> Self {
        let ca = CertificateAuthority::generate("c1").unwrap();
        let key = SigningKey::generate().unwrap();
        let keys: VerifyingKeys =
            [VerifyingKey::from_pem(&key.public_pem()).unwrap()].into_iter().collect();
        let tls = TlsIdentity::from_pem(Pem { own: None, ca: ca.cert_pem().as_bytes().to_vec() })
            .unwrap();
        let clock = Arc::new(ManualClock::new(NOW * 1_000, 1));
        clock.set_unix_millis(NOW * 1_000);
        Self { authenticator: Authenticator::new("c1".into(), keys, tls, clock), key, ca }
    }

    fn certificate(&self, common_name: &str, group: &str, uris: &[&str]) -> PeerCertificate {
        issue(&self.ca, common_name, group, uris)
    }

    fn authenticate(&self, header: &str) -> Result<Arc<Identity>, Error> {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, HeaderValue::from_str(header).unwrap());
        self.authenticator.authenticate(&headers, None)
    }

    fn token(&self, change: impl Fn(&mut Value)) -> String {
        let mut claims = claims();
        change(&mut claims);
        self.key.sign(&claims).unwrap()
    }
}

fn issue(
    ca: &CertificateAuthority,
    common_name: &str,
    group: &str,
    uris: &[&str],
) -> PeerCertificate {
    let subject = Subject {
        common_name: common_name.into(),
        organizations: if group.is_empty() { vec![] } else { vec![group.into()] },
        uris: uris.iter().map(ToString::to_string).collect(),
        client_auth: true,
        lifetime: Duration::from_secs(3_600),
        ..Subject::default()
    };
    let issued = ca.issue_at(&subject, NOW).unwrap();
    let der = pem_to_der(&issued.cert_pem);
    PeerCertificate::from_der(&der.into()).unwrap()
}

fn pem_to_der(pem: &str) -> Vec<u8> {
    use rustls_pki_types::{CertificateDer, pem::PemObject};
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap().to_vec()
}

fn claims() -> Value {
    json!({
        "iss": "boss", "aud": "c1", "sub": "user:admin", "jti": "t1", "exp": NOW + 60, "nbf": NOW, "iat": NOW,
        "name": "admin", "groups": ["system:admins"],
    })
}

#[test]
fn a_valid_token_yields_an_identity() {
    let fixture = Fixture::new();
    let identity = fixture.authenticate(&format!("Bearer {}", fixture.token(|_| ()))).unwrap();
    assert_eq!((identity.username.as_str(), identity.uid.as_str()), ("admin", "user:admin"));
    assert_eq!(identity.groups, ["system:admins", AUTHENTICATED_GROUP]);
    assert_eq!((identity.token_id.as_str(), identity.expires_at), ("t1", NOW + 60));
    assert_eq!(identity.role, Role::User);
}

#[test]
fn a_token_may_not_claim_reserved_names_or_groups() {
    let fixture = Fixture::new();
    for claims in [
        json!({"groups": ["system:nodes"]}),
        json!({"groups": ["system:servers"]}),
        json!({"groups": ["a", "system:x"]}),
        json!({"name": "system:node:n1", "sub": "user:system:node:n1"}),
        json!({"name": "", "sub": "user:"}),
        json!({"sub": "node:n1"}),
        json!({"sub": "user:other"}),
    ] {
        let token = fixture.token(|all| {
            claims.as_object().unwrap().iter().for_each(|(key, value)| all[key] = value.clone())
        });
        let result = fixture.authenticate(&format!("Bearer {token}"));
        assert!(matches!(result, Err(Error::TokenClaims(_))), "{claims}: {result:?}");
    }
}

#[test]
fn a_token_id_is_accepted_up_to_the_length_limit() {
    let fixture = Fixture::new();
    let with_id = |len: usize| {
        fixture.authenticate(&format!(
            "Bearer {}",
            fixture.token(|all| all["jti"] = "t".repeat(len).into())
        ))
    };
    assert_eq!(with_id(TOKEN_ID_LEN_MAX).unwrap().token_id.len(), TOKEN_ID_LEN_MAX);
    let refused = with_id(TOKEN_ID_LEN_MAX + 1);
    assert!(matches!(refused, Err(Error::TokenClaims(_))), "{refused:?}");
}

#[test]
fn a_bad_token_is_refused_not_skipped() {
    let fixture = Fixture::new();
    let changed =
        |key: &'static str, value: Value| fixture.token(|claims| claims[key] = value.clone());
    let without = |key: &'static str| {
        fixture.token(|claims| {
            claims.as_object_mut().unwrap().remove(key);
        })
    };
    let foreign = SigningKey::generate().unwrap().sign(&claims()).unwrap();
    let bad = [
        changed("exp", json!(NOW - 10)),
        changed("exp", json!("never")),
        changed("nbf", json!(NOW + 100)),
        changed("aud", json!("c2")),
        changed("iss", json!("evil")),
        changed("groups", json!("system:admins")),
        changed("jti", json!("")),
        without("exp"),
        without("jti"),
        without("groups"),
        without("name"),
        foreign,
        "a.b.c".to_owned(),
        "eyJhbGciOiJub25lIn0.e30.".to_owned(),
    ];
    for token in bad {
        let result = fixture.authenticate(&format!("Bearer {token}"));
        assert!(matches!(result, Err(Error::Token(_))), "{token}: {result:?}");
    }
}

#[test]
fn a_malformed_header_is_an_error_even_with_a_valid_certificate() {
    let fixture = Fixture::new();
    let certificate = fixture.certificate("ann", "", &["boss://c1/user/ann"]);
    for header in ["", "Bearer", "Bearer ", "Basic dXNlcjpwYXNz", "Bearer a b", "token"] {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, HeaderValue::from_str(header).unwrap());
        let result = fixture.authenticator.authenticate(&headers, Some(&certificate));
        assert!(matches!(result, Err(Error::MalformedHeader(_))), "{header:?}: {result:?}");
    }
    let mut duplicate_headers = HeaderMap::new();
    let token = HeaderValue::from_str(&format!("Bearer {}", fixture.token(|_| ()))).unwrap();
    duplicate_headers.append(AUTHORIZATION, token.clone());
    duplicate_headers.append(AUTHORIZATION, token);
    assert!(matches!(
        fixture.authenticator.authenticate(&duplicate_headers, None),
        Err(Error::MalformedHeader(_))
    ));
    let huge = format!("Bearer {}", "a".repeat(9 * 1024));
    assert!(matches!(fixture.authenticate(&huge), Err(Error::Token(_))));
}

#[test]
fn a_request_without_credentials_is_rejected() {
    let fixture = Fixture::new();
    assert_eq!(fixture.authenticator.authenticate(&HeaderMap::new(), None), Err(Error::Missing));
}

#[test]
fn a_token_takes_precedence_over_a_certificate() {
    let fixture = Fixture::new();
    let certificate = fixture.certificate("ann", "", &["boss://c1/user/ann"]);
    let mut headers = HeaderMap::new();
    headers.insert(
        AUTHORIZATION,
        HeaderValue::from_str(&format!("bearer {}", fixture.token(|_| ()))).unwrap(),
    );
    let identity = fixture.authenticator.authenticate(&headers, Some(&certificate)).unwrap();
    assert_eq!(identity.username, "admin");
}

#[test]
fn the_uri_of_a_certificate_determines_its_role() {
    let fixture = Fixture::new();
    let identify = |common_name: &str, group: &str, uris: &[&str]| {
        fixture
            .authenticator
            .authenticate(&HeaderMap::new(), Some(&fixture.certificate(common_name, group, uris)))
    };
    let node = identify("n1", "", &["boss://c1/node/n1"]).unwrap();
    assert_eq!((node.username.as_str(), node.uid.as_str()), ("system:node:n1", "node:n1"));
    assert_eq!(node.groups, [NODES_GROUP, AUTHENTICATED_GROUP]);
    let server = identify("server-2", "", &["boss://c1/server/2"]).unwrap();
    assert_eq!(server.role, Role::Server(ServerId(2)));
    let user = identify("ann", "devs", &["boss://c1/user/ann"]).unwrap();
    assert_eq!((user.username.as_str(), user.groups[0].as_str()), ("ann", "devs"));
    assert!(!user.certificate_serial.is_empty());
}

#[test]
fn a_certificate_with_an_invalid_or_reserved_identity_is_rejected() {
    let fixture = Fixture::new();
    let problem = |common_name: &str, group: &str, uris: &[&str]| {
        let certificate = fixture.certificate(common_name, group, uris);
        match fixture.authenticator.authenticate(&HeaderMap::new(), Some(&certificate)) {
            Err(Error::Certificate(problem)) => problem,
            other => panic!("{common_name} {uris:?}: {other:?}"),
        }
    };
    use CertificateProblem as P;
    assert!(matches!(problem("x", "", &[]), P::Uris { count: 0 }));
    assert!(matches!(
        problem("x", "", &["boss://c1/user/x", "boss://c1/node/x"]),
        P::Uris { count: 2 }
    ));
    assert!(matches!(problem("x", "", &["boss://c2/user/x"]), P::OtherCluster { .. }));
    for uri in [
        "boss://c1/king/x",
        "boss://c1/user",
        "boss://c1",
        "boss://c1/server/one",
        "boss://c1/node/N_1",
    ] {
        assert!(matches!(problem("x", "", &[uri]), P::NoRole { .. }), "{uri}");
    }
    assert!(matches!(problem("y", "", &["boss://c1/user/x"]), P::CommonName { .. }));
    assert!(matches!(problem("x", "system:nodes", &["boss://c1/user/x"]), P::Reserved(_)));
    assert!(matches!(problem("system:x", "", &["boss://c1/user/system:x"]), P::Reserved(_)));
}

#[test]
fn a_forwarded_credential_is_verified_again() {
    let fixture = Fixture::new();
    let forwarded =
        |proof| fixture.authenticator.authenticate_forwarded(&Credential { proof: Some(proof) });
    let chain = |certificate: &PeerCertificate| {
        Proof::Certificate(CertificateChain { certificates: vec![certificate.der.clone().into()] })
    };
    let good = fixture.certificate("ann", "", &["boss://c1/user/ann"]);
    assert_eq!(forwarded(chain(&good)).unwrap().username, "ann");
    let other_ca = CertificateAuthority::generate("c1").unwrap();
    let foreign = issue(&other_ca, "ann", "", &["boss://c1/user/ann"]);
    assert!(matches!(
        forwarded(chain(&foreign)),
        Err(Error::Certificate(CertificateProblem::Untrusted(_)))
    ));
    assert!(forwarded(Proof::Certificate(CertificateChain::default())).is_err());
    assert_eq!(forwarded(Proof::Token(fixture.token(|_| ()))).unwrap().username, "admin");
    assert!(forwarded(Proof::Token("x".into())).is_err());
    assert_eq!(
        fixture.authenticator.authenticate_forwarded(&Credential::default()),
        Err(Error::Missing)
    );
}

#[test]
fn a_credential_can_expire_while_its_connection_is_open() {
    let clock = Arc::new(ManualClock::new(NOW * 1_000, 1));
    clock.set_unix_millis(NOW * 1_000);
    let ca = CertificateAuthority::generate("c1").unwrap();
    let tls =
        TlsIdentity::from_pem(Pem { own: None, ca: ca.cert_pem().as_bytes().to_vec() }).unwrap();
    let authenticator =
        Authenticator::new("c1".into(), VerifyingKeys::default(), tls, clock.clone());
    let certificate = issue(&ca, "ann", "", &["boss://c1/user/ann"]);
    let identity = authenticator.authenticate(&HeaderMap::new(), Some(&certificate)).unwrap();
    assert_eq!(authenticator.check_not_expired(&identity), Ok(()));
    clock.set_unix_millis((NOW + 3_600) * 1_000);
    assert!(clock.unix_seconds() >= identity.expires_at);
    let expired = Err(Error::Expired(Method::Certificate));
    assert_eq!(authenticator.check_not_expired(&identity), expired);
    assert_eq!(
        authenticator.authenticate(&HeaderMap::new(), Some(&certificate)).map(|_| ()),
        expired
    );
}

/// Another server has accepted the certificate and forwards the request.
#[test]
fn a_certificate_rejected_only_by_the_clock_of_the_leader_is_retryable() {
    let clock = Arc::new(ManualClock::new(NOW * 1_000, 1));
    let ca = CertificateAuthority::generate("c1").unwrap();
    let tls =
        TlsIdentity::from_pem(Pem { own: None, ca: ca.cert_pem().as_bytes().to_vec() }).unwrap();
    let leader = Authenticator::new("c1".into(), VerifyingKeys::default(), tls, clock.clone());
    let certificate = issue(&ca, "ann", "", &["boss://c1/user/ann"]);
    let chain = CertificateChain { certificates: vec![certificate.der.into()] };
    let credential = Credential { proof: Some(Proof::Certificate(chain)) };
    for (second, problem) in [
        (NOW - 301, Error::NotYetValid(Method::Certificate)),
        (NOW + 3_601, Error::Expired(Method::Certificate)),
    ] {
        clock.set_unix_millis(second * 1_000);
        let refused = leader.authenticate_forwarded(&credential).unwrap_err();
        assert_eq!(refused, problem);
        let info = crate::error::status::to_refusal(&refused.into()).info.unwrap();
        assert!(info.retryable, "{info:?}");
    }
    clock.set_unix_millis(NOW * 1_000);
    assert_eq!(leader.authenticate_forwarded(&credential).unwrap().username, "ann");
}

#[test]
fn a_cached_certificate_is_rejected_once_its_ca_is_no_longer_trusted() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let old = CertificateAuthority::generate("c1").unwrap();
    let new = CertificateAuthority::generate("c1").unwrap();
    let subject =
        Subject { lifetime: Duration::from_secs(3_600), server_auth: true, ..Subject::default() };
    let own = new.issue_at(&subject, NOW).unwrap();
    let files = tls::Files { certificate: path("crt"), key: path("key"), ca: path("ca") };
    std::fs::write(&files.certificate, own.cert_pem).unwrap();
    std::fs::write(&files.key, own.key_pem).unwrap();
    std::fs::write(&files.ca, format!("{}{}", old.cert_pem(), new.cert_pem())).unwrap();
    let tls_identity = TlsIdentity::load(&files).unwrap();
    let clock = Arc::new(ManualClock::new(NOW * 1_000, 1));
    clock.set_unix_millis(NOW * 1_000);
    let authenticator =
        Authenticator::new("c1".into(), VerifyingKeys::default(), tls_identity.clone(), clock);
    let certificate = issue(&old, "ann", "", &["boss://c1/user/ann"]);
    let chain = CertificateChain { certificates: vec![certificate.der.clone().into()] };
    let credential = Credential { proof: Some(Proof::Certificate(chain)) };
    assert!(authenticator.authenticate_forwarded(&credential).is_ok());
    std::fs::write(&files.ca, new.cert_pem()).unwrap();
    tls_identity.reload().unwrap();
    let refused = authenticator.authenticate_forwarded(&credential);
    assert!(
        matches!(refused, Err(Error::Certificate(CertificateProblem::Untrusted(_)))),
        "{refused:?}"
    );
}
