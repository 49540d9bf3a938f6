//! Tests of the renewal of user certificates.

use std::sync::Arc;

use boss_base::{
    clock::{Clock, SystemClock},
    jwt::VerifyingKeys,
    tls::{Identity as TlsIdentity, Pem},
};
use boss_proto::v1::{Object, ObjectMeta, Revocation, RevocationSpec};
use boss_raft_state::credentials::Target;
use boss_server_access::auth::Authenticator;
use boss_server_fixtures::registry_with;
use http::HeaderMap;

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

pub(super) fn parse_certificate(pem: &str) -> PeerCertificate {
    PeerCertificate::from_der(&certificate_der(pem).unwrap().into()).unwrap()
}

/// Issues a first certificate, as `bossctl` does offline.
fn issue(ca: &CertificateAuthority, uri: &str, groups: &[String]) -> PeerCertificate {
    let subject = Subject {
        common_name: "ann".to_owned(),
        organizations: groups.to_vec(),
        uris: vec![uri.to_owned(), "https://elsewhere/ann".to_owned()],
        dns_names: vec!["ann.example".to_owned()],
        server_auth: true,
        client_auth: true,
        lifetime: HOUR,
        ..Subject::default()
    };
    parse_certificate(&ca.issue_at(&subject, SystemClock.unix_seconds() - 100).unwrap().cert_pem)
}

fn renew(ca: &CertificateAuthority, previous: &PeerCertificate) -> PeerCertificate {
    let request = CertificateRequest::generate("ann", &[]).unwrap();
    let subject = renewed_user_subject(&"c1".into(), previous, HOUR).unwrap();
    approve(&RequestContents::read(&request.der).unwrap(), &subject).unwrap();
    parse_certificate(&ca.sign(&request.der, &subject).unwrap())
}

#[test]
fn only_user_certificates_are_renewed_this_way() {
    let ca = CertificateAuthority::generate("c1").unwrap();
    for uri in
        ["boss://c1/node/ann", "boss://c1/server/1", "boss://c2/user/ann", "https://c1/user/ann"]
    {
        let denied = renewed_user_subject(&"c1".into(), &issue(&ca, uri, &[]), HOUR);
        assert!(matches!(denied, Err(Denied::NotUser(_))), "{uri}: {denied:?}");
    }
    let short =
        PeerCertificate { serial: "01".to_owned(), ..issue(&ca, "boss://c1/user/ann", &[]) };
    assert_eq!(
        renewed_user_subject(&"c1".into(), &short, HOUR).unwrap_err(),
        Denied::Serial("01".to_owned())
    );
}

fn revocation(spec: RevocationSpec) -> Object {
    let name = Target::from_spec(&spec).unwrap().revocation_name();
    let metadata = Some(ObjectMeta { name, ..ObjectMeta::default() });
    Revocation { metadata, spec: Some(spec), ..Revocation::default() }.into()
}

/// Returns whether each certificate is still accepted after the given revocation.
pub(super) fn accepted_after(
    ca: &CertificateAuthority,
    all: &[PeerCertificate],
    spec: RevocationSpec,
) -> Vec<bool> {
    let view = registry_with([revocation(spec)]);
    let tls = TlsIdentity::from_pem(Pem { own: None, ca: ca.cert_pem().into() }).unwrap();
    let keys = VerifyingKeys::from_iter([]);
    let authenticator = Authenticator::new("c1".into(), keys, tls, Arc::new(SystemClock))
        .with_registry(move || view.clone());
    all.iter()
        .map(|certificate| authenticator.authenticate(&HeaderMap::new(), Some(certificate)).is_ok())
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_renewal_keeps_name_and_groups_and_grants_nothing_else(groups in prop::collection::vec("[a-z:]{1,64}", 0..4), renewals in 1..4_usize) {
        let ca = CertificateAuthority::generate("c1").unwrap();
        let mut last = issue(&ca, "boss://c1/user/ann", &groups);
        for _ in 0..renewals {
            last = renew(&ca, &last);
        }
        prop_assert_eq!((&*last.common_name, last.organizations), ("ann", groups));
        prop_assert_eq!((&last.uris[..], last.dns_names.len()), (&["boss://c1/user/ann".to_owned()][..], 0));
    }

    /// Renewal cannot escape a revocation, whichever certificate of the lineage it names and
    /// whatever was signed just afterwards.
    #[test]
    fn revoking_one_certificate_revokes_its_whole_lineage(renewals in 1..4_usize, revoked_index in 0..4_usize, later in 0..3_u64) {
        let ca = CertificateAuthority::generate("c1").unwrap();
        let mut lineage = vec![issue(&ca, "boss://c1/user/ann", &[])];
        for _ in 0..renewals {
            lineage.push(renew(&ca, &lineage[lineage.len() - 1]));
        }
        let serial = lineage[revoked_index % lineage.len()].serial.clone();
        let other = issue(&ca, "boss://c1/user/ann", &[]);
        let all_rejected = vec![false; lineage.len()];
        lineage.push(other);
        let by_serial = RevocationSpec { certificate_serial: serial, ..RevocationSpec::default() };
        let accepted = accepted_after(&ca, &lineage, by_serial);
        prop_assert_eq!((&accepted[..all_rejected.len()], accepted[all_rejected.len()]), (&all_rejected[..], true));

        // The first was issued 100 s ago; the revocation came after that and before the renewals.
        let generation = SystemClock.unix_seconds() - 90 + later;
        let by_subject = RevocationSpec { subject: "user:ann".to_owned(), generation, ..RevocationSpec::default() };
        prop_assert_eq!(accepted_after(&ca, &lineage[..all_rejected.len()], by_subject), all_rejected);
    }
}
