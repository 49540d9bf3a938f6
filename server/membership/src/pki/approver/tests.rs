//! Tests of which certificate requests are granted, for each attribute alone and in combination.

mod users;

use boss_base::{
    clock::{Clock, SystemClock},
    pki::{CertificateAuthority, CertificateRequest, certificate_der},
    tls::PeerCertificate,
};
use boss_proto::v1::RevocationSpec;
use proptest::prelude::*;

use super::*;

fn subject() -> Subject {
    node_subject(&"c1".into(), &NodeName::from("n1"), Duration::from_secs(600))
}

fn empty_request() -> RequestContents {
    RequestContents {
        common_names: Vec::new(),
        other_subject: Vec::new(),
        names: Vec::new(),
        is_ca: false,
        has_other_key_usages: false,
        purposes: Vec::new(),
        extensions: Vec::new(),
        key: KeyKind::P256,
    }
}

#[test]
fn a_request_may_only_repeat_what_its_sender_is_granted() {
    let own = RequestContents {
        common_names: vec!["n1".to_owned()],
        names: vec!["URI:boss://c1/node/n1".to_owned()],
        purposes: vec!["clientAuth".to_owned()],
        ..empty_request()
    };
    assert_eq!(approve(&own, &subject()), Ok(()));
    assert_eq!(approve(&empty_request(), &subject()), Ok(()));
    let text = |text: &str| vec![text.to_owned()];
    for (request, expected) in [
        (RequestContents { common_names: text("n2"), ..empty_request() }, "common name \"n2\""),
        (
            RequestContents { other_subject: text("2.5.4.10"), ..empty_request() },
            "more than a common name",
        ),
        (
            RequestContents { names: text("URI:boss://c1/node/n2"), ..empty_request() },
            "URI:boss://c1/node/n2",
        ),
        (
            RequestContents { names: text("URI:boss://c1/server/1"), ..empty_request() },
            "URI:boss://c1/server/1",
        ),
        (RequestContents { names: text("DNS:boss-server"), ..empty_request() }, "DNS:boss-server"),
        (RequestContents { is_ca: true, ..empty_request() }, "CA certificates"),
        (
            RequestContents { has_other_key_usages: true, ..empty_request() },
            "other than digital signature",
        ),
        (
            RequestContents { purposes: text("serverAuth"), ..empty_request() },
            "key usage serverAuth",
        ),
        (RequestContents { purposes: text("any"), ..empty_request() }, "key usage any"),
        (
            RequestContents { extensions: text("1.2.3.4"), ..empty_request() },
            "the extension 1.2.3.4",
        ),
        (
            RequestContents {
                key: KeyKind::Other("1.2.840.113549.1.1.1".to_owned()),
                ..empty_request()
            },
            "1.2.840.113549.1.1.1",
        ),
    ] {
        let denied = approve(&request, &subject()).expect_err(expected).to_string();
        assert!(denied.contains(expected), "{denied}");
    }
}

#[test]
fn a_renewed_machine_certificate_keeps_its_lineage_and_starts_now() {
    let ca = CertificateAuthority::generate("c1").unwrap();
    let read =
        |pem: &str| PeerCertificate::from_der(&certificate_der(pem).unwrap().into()).unwrap();
    let first = read(&ca.issue_at(&subject(), 1_700_000_000).unwrap().cert_pem);
    let request = CertificateRequest::generate("n1", &[]).unwrap();
    let next = continue_lineage(subject(), &first.serial, None).unwrap();
    let next = read(&ca.sign(&request.der, &next).unwrap());
    assert!(
        next.serial != first.serial
            && credentials::lineage(&next.serial) == credentials::lineage(&first.serial)
    );
    // Otherwise it would be due for renewal immediately.
    assert!(next.not_before > first.not_after);
    assert_eq!(
        continue_lineage(subject(), "01", None).unwrap_err(),
        Denied::Serial("01".to_owned())
    );
}

#[test]
fn a_certificate_issued_after_a_revocation_is_valid_despite_clock_skew() {
    let ca = CertificateAuthority::generate("c1").unwrap();
    let request = CertificateRequest::generate("n1", &[]).unwrap();
    let now_s = SystemClock.unix_seconds();
    for ahead in [0, 3, CLOCK_SKEW.as_secs()] {
        let revoked = now_s + ahead;
        let signed = ca.sign(&request.der, &issued_after(subject(), revoked, now_s)).unwrap();
        let signed = users::parse_certificate(&signed);
        assert!(
            signed.not_before <= i64::try_from(SystemClock.unix_seconds()).unwrap(),
            "the certificate is valid immediately"
        );
        let all = RevocationSpec {
            subject: "node:n1".to_owned(),
            generation: revoked,
            ..RevocationSpec::default()
        };
        assert_eq!(users::accepted_after(&ca, &[signed], all), [true], "{ahead} s ahead");
    }
}

#[test]
fn a_token_admits_only_the_names_in_its_scope() {
    let scope = |name: &str, prefix: &str| NodeScope {
        name: name.to_owned(),
        name_prefix: prefix.to_owned(),
        ..NodeScope::default()
    };
    assert_eq!(node_name_in_scope(&scope("n1", ""), "").unwrap().as_str(), "n1");
    assert_eq!(node_name_in_scope(&scope("n1", ""), "n1").unwrap().as_str(), "n1");
    assert_eq!(node_name_in_scope(&scope("", "ci-"), "ci-7").unwrap().as_str(), "ci-7");
    assert_eq!(node_name_in_scope(&scope("", ""), "any").unwrap().as_str(), "any");
    for (scope, requested, expected) in [
        (scope("n1", ""), "n2", "allows node n1, not n2"),
        (scope("", "ci-"), "prod-1", "begin with \"ci-\", not prod-1"),
        (scope("", ""), "", "name"),
        (scope("", ""), "../n1", "name"),
        (scope("", "ci-"), "CI-1", "name"),
    ] {
        let denied = node_name_in_scope(&scope, requested).expect_err(expected).to_string();
        assert!(denied.contains(expected), "{denied}");
    }
}

fn any_request() -> impl Strategy<Value = RequestContents> {
    let names = prop::collection::vec(
        prop::sample::select(vec![
            "URI:boss://c1/node/n1",
            "URI:boss://c1/node/n2",
            "URI:boss://c1/server/1",
            "URI:boss://c2/node/n1",
            "URI:boss://c1/node/n1/",
            "uri:boss://c1/node/n1",
            "DNS:n1",
            "DNS:boss-server",
            "IPAddress(7f000001)",
        ]),
        0..3,
    );
    let purposes = prop::collection::vec(
        prop::sample::select(vec!["clientAuth", "serverAuth", "any", "1.2.3"]),
        0..3,
    );
    let common = prop::collection::vec(prop::sample::select(vec!["n1", "n2", ""]), 0..3);
    let keys = prop::sample::select(vec![
        KeyKind::P256,
        KeyKind::P384,
        KeyKind::Ed25519,
        KeyKind::Other("1.2.840.113549.1.1.1".to_owned()),
    ]);
    let oids = prop::collection::vec("[0-9.]{3,9}", 0..2);
    (common, oids.clone(), names, any::<[bool; 2]>(), purposes, oids, keys).prop_map(
        |(common, other, names, [authority, other_usages], purposes, extensions, key)| {
            RequestContents {
                common_names: common.into_iter().map(str::to_owned).collect(),
                other_subject: other,
                names: names.into_iter().map(str::to_owned).collect(),
                is_ca: authority && other_usages,
                has_other_key_usages: other_usages && !authority,
                purposes: purposes.into_iter().map(str::to_owned).collect(),
                extensions,
                key,
            }
        },
    )
}

proptest! {
    #[test]
    fn no_request_for_more_than_its_sender_is_granted_is_approved(csr in any_request()) {
        let is_within_grant = csr.common_names.iter().all(|name| name == "n1")
            && csr.names.iter().all(|name| name == "URI:boss://c1/node/n1")
            && csr.purposes.iter().all(|purpose| purpose == "clientAuth")
            && csr.other_subject.is_empty()
            && csr.extensions.is_empty()
            && !csr.is_ca
            && !csr.has_other_key_usages
            && !matches!(csr.key, KeyKind::Other(_));
        prop_assert_eq!(approve(&csr, &subject()).is_ok(), is_within_grant);
    }

    #[test]
    fn an_admitted_name_is_always_within_the_tokens_scope(name in "[a-z0-9-]{0,8}", prefix in "[a-z0-9-]{0,4}", requested in "[a-zA-Z0-9./-]{0,9}") {
        let scope = NodeScope { name: name.clone(), name_prefix: prefix.clone(), ..NodeScope::default() };
        if let Ok(node) = node_name_in_scope(&scope, &requested) {
            prop_assert!(labels::check_name(node.as_str()).is_ok());
            prop_assert!(name.is_empty() || node.as_str() == name);
            prop_assert!(node.as_str().starts_with(&prefix));
            prop_assert!(requested.is_empty() || node.as_str() == requested);
        }
    }
}

/// The names in a certificate do not depend on the request at all.
#[test]
fn the_signed_subject_does_not_come_from_the_request() {
    let ca = CertificateAuthority::generate("c1").unwrap();
    for uris in [vec![], vec!["boss://c1/node/n1".to_owned()]] {
        let request = CertificateRequest::generate("n1", &uris).unwrap();
        approve(&RequestContents::read(&request.der).unwrap(), &subject()).unwrap();
        let signed = ca.sign(&request.der, &subject()).unwrap();
        let signed = PeerCertificate::from_der(&certificate_der(&signed).unwrap().into()).unwrap();
        assert_eq!(
            (&*signed.common_name, &signed.uris[..]),
            ("n1", &["boss://c1/node/n1".to_owned()][..])
        );
        assert!(signed.dns_names.is_empty() && signed.organizations.is_empty());
    }
}
