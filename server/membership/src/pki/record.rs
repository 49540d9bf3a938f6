//! The registry's record of a node's certificates: the latest request, its certificate, and all
//! issued certificates that have not expired. A node name is taken while any of them is valid.
//! Pure.

use boss_base::tls::PeerCertificate;
use boss_proto::{
    ids::{NodeName, Uid},
    limits::ISSUED_CERTIFICATES_MAX,
    v1::{
        CertificateSigningRequest, CertificateSigningRequestSpec, CertificateSigningRequestStatus,
        Condition, IssuedCertificate, ObjectMeta,
    },
};
use boss_raft_state::credentials::lineage;
use boss_server_objects::timestamp_at;
use bytes::Bytes;
use pbjson_types::Timestamp;

/// The prefix of `requested_by` for a request authenticated by a certificate. The serial follows.
const BY_CERTIFICATE: &str = "certificate ";

/// The reason why a node cannot get another certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IssuanceError {
    /// Another machine holds a valid certificate for the name.
    #[error(
        "node {node} has a certificate already, valid until {not_after} (Unix time), and two agents cannot share a \
         name. If that machine is gone, revoke its certificates: bossctl certs revoke --node {node}"
    )]
    HasCertificate {
        /// The node name.
        node: NodeName,
        /// The expiry of its last certificate.
        not_after: u64,
    },
    /// Another machine has the name, with a certificate that predates these records.
    #[error(
        "node {node} is registered already, and two agents cannot share a name. If that machine is gone, revoke its \
         certificates: bossctl certs revoke --node {node}"
    )]
    Registered {
        /// The node name.
        node: NodeName,
    },
    /// The node's certificates have expired, but it is still registered.
    #[error(
        "node {node} is registered and its last certificate has expired. A machine with this name inherits its labels, \
         pods and secrets, so it needs a token for this exact name: bossctl token create --node --name {node}. If that \
         machine is gone, revoke its certificates: bossctl certs revoke --node {node}"
    )]
    Expired {
        /// The node name.
        node: NodeName,
    },
    /// The node has more valid certificates than renewal ever needs.
    #[error(
        "node {node} has {ISSUED_CERTIFICATES_MAX} valid certificates: it renews far too often"
    )]
    TooMany {
        /// The node name.
        node: NodeName,
    },
    /// The caller's own certificate was revoked.
    #[error("the certificate {serial} of node {node} was revoked")]
    Revoked {
        /// The node name.
        node: NodeName,
        /// The certificate's serial.
        serial: String,
    },
}

/// Checks that a new machine may take the name. `registered` is whether a Node object with that
/// name exists.
pub(crate) fn check_free(
    stored: Option<&CertificateSigningRequest>,
    node: &NodeName,
    registered: bool,
    now_s: u64,
) -> Result<(), IssuanceError> {
    match stored {
        None if registered => Err(IssuanceError::Registered { node: node.clone() }),
        None => Ok(()),
        Some(stored) => match valid_certificates(stored, now_s).map(expiry_of).max() {
            Some(not_after) => Err(IssuanceError::HasCertificate { node: node.clone(), not_after }),
            None => Ok(()),
        },
    }
}

/// Checks that a token that does not name this node may take over a registered node whose
/// certificates have expired. That requires its credentials to have been revoked.
pub(crate) fn check_released(
    stored: Option<&CertificateSigningRequest>,
    node: &NodeName,
) -> Result<(), IssuanceError> {
    // Revoking all of a node's credentials also clears its request.
    let is_released = |stored: &CertificateSigningRequest| {
        stored.spec.is_none() || issued(stored).last().is_some_and(|issued| issued.revoked)
    };
    if stored.is_none_or(is_released) {
        Ok(())
    } else {
        Err(IssuanceError::Expired { node: node.clone() })
    }
}

/// Checks that the holder of the certificate with this serial may renew it.
pub(crate) fn check_holder(
    stored: Option<&CertificateSigningRequest>,
    node: &NodeName,
    serial: &str,
    now_s: u64,
) -> Result<(), IssuanceError> {
    let Some(stored) = stored else { return Ok(()) };
    if in_lineage(stored, serial).any(|issued| issued.revoked) {
        return Err(IssuanceError::Revoked { node: node.clone(), serial: serial.to_owned() });
    }
    if valid_certificates(stored, now_s).count() >= ISSUED_CERTIFICATES_MAX {
        return Err(IssuanceError::TooMany { node: node.clone() });
    }
    Ok(())
}

/// Returns the `requested_by` value for a request authenticated by the certificate with this
/// serial.
pub(crate) fn requested_by_certificate(serial: &str) -> String {
    format!("{BY_CERTIFICATE}{serial}")
}

/// Returns the serial of the certificate that the requested one descends from, or `None` if the
/// node used a join token.
pub(crate) fn renewed_serial(spec: &CertificateSigningRequestSpec) -> Option<&str> {
    spec.requested_by.strip_prefix(BY_CERTIFICATE)
}

/// Returns the record with a new, unsigned request. Expired certificates are dropped; a revoked
/// certificate is kept until it would have expired.
pub(crate) fn with_request(
    stored: Option<&CertificateSigningRequest>,
    node: &NodeName,
    request: &Bytes,
    requested_by: &str,
    now_s: u64,
) -> CertificateSigningRequest {
    let mut record = stored.cloned().unwrap_or_else(|| new_record(node));
    record.spec = Some(CertificateSigningRequestSpec {
        request: request.clone(),
        requested_by: requested_by.to_owned(),
    });
    let status = record.status.get_or_insert_default();
    status.issued.retain(|issued| expiry_of(issued) > now_s);
    status.conditions = vec![Condition {
        r#type: "Approved".to_owned(),
        status: "True".to_owned(),
        reason: "Policy".to_owned(),
        message: format!("{requested_by} is allowed the name {node} and requests nothing else"),
        last_transition_time: Some(timestamp_at(now_s)),
        observed_generation: 0,
    }];
    record
}

/// Returns the record with the certificate that was issued for its request.
pub(crate) fn with_certificate(
    mut record: CertificateSigningRequest,
    request_sha256: &[u8],
    pem: &str,
    certificate: &PeerCertificate,
) -> CertificateSigningRequest {
    let seconds = |time: i64| Some(Timestamp { seconds: time, nanos: 0 });
    let status = record.status.get_or_insert_default();
    pem.clone_into(&mut status.certificate);
    status.request_sha256 = Bytes::copy_from_slice(request_sha256);
    status.issued.push(IssuedCertificate {
        serial: certificate.serial.clone(),
        not_before: seconds(certificate.not_before),
        not_after: seconds(certificate.not_after),
        authority: certificate.issuer_key_id.clone(),
        revoked: false,
    });
    record
}

/// Returns the certificate that was issued for exactly this request, if any.
pub(crate) fn certificate_for<'a>(
    stored: &'a CertificateSigningRequest,
    request_sha256: &[u8],
) -> Option<&'a str> {
    let status = stored.status.as_ref()?;
    (status.request_sha256 == request_sha256).then_some(&*status.certificate)
}

/// Revokes all unexpired certificates, and returns the record and their serials. A missing record
/// is created, so that the name is known to be free.
pub(crate) fn revoke_all(
    stored: Option<&CertificateSigningRequest>,
    node: &NodeName,
    now_s: u64,
) -> (CertificateSigningRequest, Vec<String>) {
    let mut record = stored.cloned().unwrap_or_else(|| new_record(node));
    // A pending request must not be signed any more.
    record.spec = None;
    let status = record.status.get_or_insert_default();
    for issued in status.issued.iter_mut().filter(|issued| expiry_of(issued) > now_s) {
        issued.revoked = true;
    }
    let serials = revoked_serials(&record);
    (record, serials)
}

/// Returns the serials of the revoked certificates in the record.
pub(crate) fn revoked_serials(record: &CertificateSigningRequest) -> Vec<String> {
    issued(record)
        .iter()
        .filter(|issued| issued.revoked)
        .map(|issued| issued.serial.clone())
        .collect()
}

/// Revokes one certificate and its whole lineage. Returns `None` if the node has no certificate of
/// that lineage.
pub(crate) fn revoke_lineage(
    stored: &CertificateSigningRequest,
    serial: &str,
) -> Option<CertificateSigningRequest> {
    in_lineage(stored, serial).next()?;
    let mut record = stored.clone();
    let status = record.status.as_mut()?;
    for issued in
        status.issued.iter_mut().filter(|issued| lineage(&issued.serial) == lineage(serial))
    {
        issued.revoked = true;
    }
    Some(record)
}

/// Whether an open session may continue: its certificate is not revoked, and if it has expired, the
/// node has another.
pub(crate) fn may_continue(
    stored: Option<&CertificateSigningRequest>,
    serial: &str,
    not_after_s: u64,
    now_s: u64,
) -> bool {
    let Some(stored) = stored else { return not_after_s > now_s };
    let is_revoked = in_lineage(stored, serial).any(|issued| issued.revoked);
    !is_revoked && (not_after_s > now_s || valid_certificates(stored, now_s).next().is_some())
}

/// Returns the latest unexpired certificate, which the node presents if it has installed it.
pub(crate) fn latest(stored: &CertificateSigningRequest, now_s: u64) -> Option<&IssuedCertificate> {
    issued(stored).iter().rev().find(|issued| expiry_of(issued) > now_s)
}

/// Whether the certificate with this serial is in the record.
pub(crate) fn has_serial(stored: Option<&CertificateSigningRequest>, serial: &str) -> bool {
    stored.is_some_and(|stored| issued(stored).iter().any(|issued| issued.serial == serial))
}

/// Returns the issued certificates in this serial's lineage, whether or not the serial itself is
/// recorded.
pub(crate) fn in_lineage<'a>(
    stored: &'a CertificateSigningRequest,
    serial: &'a str,
) -> impl Iterator<Item = &'a IssuedCertificate> {
    issued(stored).iter().filter(move |issued| lineage(&issued.serial) == lineage(serial))
}

/// Returns all recorded certificates of the node, oldest first.
pub fn issued(record: &CertificateSigningRequest) -> &[IssuedCertificate] {
    record
        .status
        .as_ref()
        .map(|status: &CertificateSigningRequestStatus| &*status.issued)
        .unwrap_or_default()
}

fn valid_certificates(
    record: &CertificateSigningRequest,
    now_s: u64,
) -> impl Iterator<Item = &IssuedCertificate> {
    issued(record).iter().filter(move |issued| !issued.revoked && expiry_of(issued) > now_s)
}

fn expiry_of(issued: &IssuedCertificate) -> u64 {
    issued.not_after.as_ref().and_then(|time| u64::try_from(time.seconds).ok()).unwrap_or(0)
}

fn new_record(node: &NodeName) -> CertificateSigningRequest {
    let metadata = ObjectMeta {
        name: node.to_string(),
        uid: Uid::random().to_string(),
        ..ObjectMeta::default()
    };
    CertificateSigningRequest { metadata: Some(metadata), ..CertificateSigningRequest::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "n1";

    fn node() -> NodeName {
        NodeName::from(NODE)
    }

    fn certificate(serial: &str, not_after: i64) -> PeerCertificate {
        PeerCertificate {
            common_name: NODE.to_owned(),
            organizations: Vec::new(),
            uris: Vec::new(),
            dns_names: Vec::new(),
            serial: serial.to_owned(),
            issuer_key_id: "a".to_owned(),
            not_before: 0,
            not_after,
            der: Vec::new(),
        }
    }

    fn record_with(serials: &[(&str, i64)]) -> CertificateSigningRequest {
        let record = with_request(None, &node(), &Bytes::from_static(b"r"), "test", 1);
        serials.iter().fold(record, |record, (serial, expiry)| {
            with_certificate(record, b"h", "pem", &certificate(serial, *expiry))
        })
    }

    #[test]
    fn a_name_is_taken_until_its_last_certificate_expires_or_is_revoked() {
        let check = |stored: Option<&CertificateSigningRequest>, registered, now| {
            check_free(stored, &node(), registered, now).map_err(|error| error.to_string())
        };
        assert_eq!(check(None, false, 10), Ok(()));
        assert!(check(None, true, 10).unwrap_err().contains("is registered already"));
        let stored = record_with(&[("01", 100), ("02", 200)]);
        assert!(check(Some(&stored), true, 150).unwrap_err().contains("valid until 200"));
        assert_eq!(check(Some(&stored), true, 200), Ok(()));
        let (stored, serials) = revoke_all(Some(&stored), &node(), 150);
        assert_eq!(serials, ["02"]);
        assert_eq!(check(Some(&stored), true, 150), Ok(()));
        // A node that predates the records.
        assert_eq!(check(Some(&revoke_all(None, &node(), 1).0), true, 10), Ok(()));
    }

    #[test]
    fn an_expired_registered_name_needs_a_named_token_until_it_is_revoked() {
        let stored = record_with(&[("01", 100), ("02", 200)]);
        assert_eq!(
            check_released(Some(&stored), &node()),
            Err(IssuanceError::Expired { node: node() })
        );
        assert_eq!(
            check_released(Some(&revoke_all(Some(&stored), &node(), 300).0), &node()),
            Ok(())
        );
        assert_eq!(check_released(revoke_lineage(&stored, "02").as_ref(), &node()), Ok(()));
        let earlier_revoked = revoke_lineage(&stored, "01");
        assert_eq!(
            check_released(earlier_revoked.as_ref(), &node()),
            Err(IssuanceError::Expired { node: node() }),
            "the node had a later certificate"
        );
        assert_eq!(check_released(None, &node()), Ok(()));
    }

    #[test]
    fn a_revoked_holder_and_one_that_renews_too_often_are_denied() {
        let stored = record_with(&[("01", 100)]);
        assert_eq!(check_holder(Some(&stored), &node(), "01", 10), Ok(()));
        assert_eq!(
            check_holder(Some(&stored), &node(), "desk", 10),
            Ok(()),
            "an unrecorded certificate may be renewed"
        );
        let (all_revoked, _) = revoke_all(Some(&stored), &node(), 10);
        assert!(matches!(
            check_holder(Some(&all_revoked), &node(), "01", 10),
            Err(IssuanceError::Revoked { .. })
        ));
        let serials: Vec<String> =
            (0..ISSUED_CERTIFICATES_MAX).map(|number| number.to_string()).collect();
        let many: Vec<(&str, i64)> = serials.iter().map(|serial| (&**serial, 100)).collect();
        assert_eq!(check_holder(Some(&record_with(&many[1..])), &node(), "1", 10), Ok(()));
        assert!(matches!(
            check_holder(Some(&record_with(&many)), &node(), "1", 10),
            Err(IssuanceError::TooMany { .. })
        ));
        assert_eq!(check_holder(Some(&record_with(&many)), &node(), "1", 100), Ok(()));
    }

    #[test]
    fn expired_certificates_are_dropped_and_revoked_ones_are_kept() {
        let (stored, _) = revoke_all(Some(&record_with(&[("01", 100), ("02", 200)])), &node(), 10);
        let renewed = with_request(Some(&stored), &node(), &Bytes::from_static(b"n"), "test", 150);
        assert_eq!(
            issued(&renewed).iter().map(|issued| &*issued.serial).collect::<Vec<_>>(),
            ["02"]
        );
        assert!(issued(&renewed)[0].revoked);
        assert_eq!(certificate_for(&renewed, b"h"), Some("pem"));
        assert_eq!(certificate_for(&renewed, b"other"), None);
    }

    #[test]
    fn a_session_lives_as_long_as_its_node_has_a_certificate() {
        let stored = record_with(&[("01", 100), ("02", 200)]);
        assert!(may_continue(Some(&stored), "01", 100, 150), "the node has a renewed certificate");
        assert!(!may_continue(Some(&stored), "01", 100, 250));
        assert!(!may_continue(None, "desk", 100, 150));
        assert!(may_continue(None, "desk", 200, 150));
        let first_revoked = revoke_lineage(&stored, "01").unwrap();
        assert!(
            !may_continue(Some(&first_revoked), "01", 100, 50)
                && may_continue(Some(&first_revoked), "02", 200, 50)
        );
        assert!(revoke_lineage(&stored, "03").is_none());
    }

    #[test]
    fn revoking_any_certificate_of_a_lineage_revokes_its_renewals() {
        let first = "4a".repeat(16);
        let other = "4b".repeat(16);
        let second = format!("{first}00000001");
        let third = format!("{first}00000002");
        let stored = record_with(&[(&*second, 100), (&*third, 200), (&*other, 200)]);
        // The first certificate was issued offline and is not recorded.
        for target in [&first, &second, &third] {
            let record = revoke_lineage(&stored, target).unwrap();
            assert_eq!(revoked_serials(&record), [second.clone(), third.clone()], "{target}");
            for serial in [&first, &second, &third] {
                assert!(matches!(
                    check_holder(Some(&record), &node(), serial, 10),
                    Err(IssuanceError::Revoked { .. })
                ));
                assert!(
                    !may_continue(Some(&record), serial, 200, 10),
                    "revoking {target} ends the session of {serial}"
                );
            }
            assert_eq!(check_holder(Some(&record), &node(), &other, 10), Ok(()));
            assert!(may_continue(Some(&record), &other, 200, 10));
        }
    }

    #[test]
    fn a_request_records_the_certificate_that_it_renews() {
        let serial_for = |requested_by: &str| {
            let record = with_request(None, &node(), &Bytes::from_static(b"r"), requested_by, 1);
            renewed_serial(&record.spec.unwrap()).map(str::to_owned)
        };
        assert_eq!(serial_for(&requested_by_certificate("4a4b")), Some("4a4b".to_owned()));
        assert_eq!(serial_for("join token 4a4b"), None);
    }
}
