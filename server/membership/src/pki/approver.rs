//! Decides whether a certificate request is granted. Only the request's key is trusted. A request
//! for more than its sender may have is rejected with the reason, so that the sender does not
//! assume that the certificate grants it. Pure.

use std::time::Duration;

use boss_base::{
    constant_time,
    pki::{CLOCK_SKEW, KeyKind, RequestContents, SERIAL_BYTES, Subject},
    tls::PeerCertificate,
};
use boss_proto::{
    ids::{ClusterId, NodeName},
    labels,
    v1::NodeScope,
};
use boss_raft_state::credentials;
use boss_server_access::auth::{Principal, Role};

/// The reason why a certificate request is denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denied {
    /// The common name is not the requester's.
    #[error("the requested common name {requested:?} must be {own:?}")]
    CommonName {
        /// The requested common name.
        requested: String,
        /// The requester's own name.
        own: String,
    },
    /// The subject contains more than a common name, such as a group.
    #[error("the subject contains more than a common name ({0})")]
    Subject(String),
    /// A subject alternative name is not the requester's.
    #[error("the subject alternative name {0} does not belong to the requester")]
    Name(String),
    /// The request is for a CA certificate.
    #[error("CA certificates are not allowed")]
    Authority,
    /// The request includes a key usage other than digital signature.
    #[error("key usages other than digital signature are not allowed")]
    KeyUsage,
    /// The request includes an extended key usage that the requester may not have.
    #[error("the extended key usage {0} is not allowed")]
    Purpose(String),
    /// The request includes an extension that is never granted.
    #[error("the extension {0} is not allowed")]
    Extension(String),
    /// The key may be weak, or other parties may be unable to verify it.
    #[error("the key ({0}) must be ECDSA P-256, ECDSA P-384 or Ed25519")]
    Key(String),
    /// The node name is outside the token's scope.
    #[error("the token allows {allowed}, not {requested}")]
    OutOfScope {
        /// The names that the token allows.
        allowed: String,
        /// The requested name.
        requested: String,
    },
    /// The certificate to be renewed does not belong to a user.
    #[error("only user certificates can be renewed this way, not that of {0}")]
    NotUser(String),
    /// The serial is too short to identify a lineage, as in a certificate that Boss did not issue.
    #[error(
        "the serial {0} is too short to track its renewals: use a certificate issued by bossctl"
    )]
    Serial(String),
    /// The name is not a valid node name.
    #[error("invalid node name: {0}")]
    BadName(String),
}

/// Returns the exact subject of a node's certificate, regardless of what the node requested.
pub(crate) fn node_subject(cluster_id: &ClusterId, node: &NodeName, lifetime: Duration) -> Subject {
    Subject {
        common_name: node.to_string(),
        uris: vec![format!("boss://{cluster_id}/node/{node}")],
        client_auth: true,
        lifetime,
        ..Subject::default()
    }
}

/// Puts a renewed certificate in the lineage of `previous_serial`. Revoking either certificate
/// revokes both, so renewing a stolen certificate gains nothing.
///
/// Nodes and servers renew halfway through the validity period, so that period must start now.
/// Other callers can set `not_before`.
pub(crate) fn continue_lineage(
    subject: Subject,
    previous_serial: &str,
    not_before: Option<u64>,
) -> Result<Subject, Denied> {
    let serial =
        lineage_root(previous_serial).ok_or_else(|| Denied::Serial(previous_serial.to_owned()))?;
    Ok(Subject { serial_prefix: Some(serial), not_before, ..subject })
}

/// Starts the lineage of a server that has redeemed a token. Every certificate signed for the same
/// request has the same lineage. Otherwise a revoked certificate could be obtained again by
/// replaying the request.
pub(crate) fn start_lineage(subject: Subject, token_id: &str, request: &[u8]) -> Subject {
    let digest = constant_time::sha256(&[token_id.as_bytes(), request].concat());
    let mut serial = [0; SERIAL_BYTES];
    serial.iter_mut().zip(digest).for_each(|(byte, digest)| *byte = digest);
    // Like any other serial, it must be positive and have no leading zero.
    serial[0] = (serial[0] & 0x7f) | 0x40;
    Subject { serial_prefix: Some(serial), ..subject }
}

/// Dates a certificate no earlier than `revoked_until_s`, the time in Unix seconds up to which all
/// of the node's credentials are revoked.
///
/// The revocation is compared with the time of issue, and the signer's clock may lag behind the
/// clock of the leader that wrote the revocation. Without this adjustment, a node that rejoins or
/// renews right afterwards would be rejected. A caller whose certificate was revoked in the
/// meantime gains nothing, because the leader cannot record the result on its behalf.
pub(crate) fn issued_after(subject: Subject, revoked_until_s: u64, now_s: u64) -> Subject {
    // A certificate dated further ahead would not be valid yet.
    if revoked_until_s <= now_s || revoked_until_s - now_s > CLOCK_SKEW.as_secs() {
        return subject;
    }
    Subject { not_before: Some(revoked_until_s.saturating_sub(CLOCK_SKEW.as_secs())), ..subject }
}

/// Returns the exact subject of a user's renewed certificate: the name and groups of the previous
/// one, regardless of the request. It keeps the previous `not_before`, which servers treat as the
/// time of issue, so revoking all of the user's credentials up to some time also covers the
/// renewal.
pub(crate) fn renewed_user_subject(
    cluster_id: &ClusterId,
    previous: &PeerCertificate,
    lifetime: Duration,
) -> Result<Subject, Denied> {
    let Principal { name, .. } = Principal::from_certificate(previous, cluster_id)
        .ok()
        .filter(|principal| principal.role == Role::User)
        .ok_or_else(|| Denied::NotUser(previous.uris.join(", ")))?;
    let subject = Subject {
        common_name: name.clone(),
        organizations: previous.organizations.clone(),
        uris: vec![format!("boss://{cluster_id}/user/{name}")],
        client_auth: true,
        lifetime,
        ..Subject::default()
    };
    continue_lineage(
        subject,
        &previous.serial,
        Some(u64::try_from(previous.not_before).unwrap_or(0)),
    )
}

fn lineage_root(serial: &str) -> Option<[u8; SERIAL_BYTES]> {
    let digits = credentials::lineage(serial).as_bytes();
    let mut start = [0; SERIAL_BYTES];
    if digits.len() != 2 * start.len() {
        return None;
    }
    for (byte, digits) in start.iter_mut().zip(digits.chunks(2)) {
        *byte = u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
    }
    Some(start)
}

/// Checks that a request asks for nothing beyond `allowed`.
pub(crate) fn approve(csr: &RequestContents, allowed: &Subject) -> Result<(), Denied> {
    if let Some(other) = csr.common_names.iter().find(|name| **name != allowed.common_name) {
        return Err(Denied::CommonName {
            requested: other.clone(),
            own: allowed.common_name.clone(),
        });
    }
    if let Some(extra) = csr.other_subject.first() {
        return Err(Denied::Subject(extra.clone()));
    }
    let is_own = |name: &String| {
        let is_listed = |kind: &str, names: &[String]| {
            name.strip_prefix(kind).is_some_and(|name| names.iter().any(|own| own == name))
        };
        is_listed("URI:", &allowed.uris) || is_listed("DNS:", &allowed.dns_names)
    };
    if let Some(foreign) = csr.names.iter().find(|name| !is_own(name)) {
        return Err(Denied::Name(foreign.clone()));
    }
    if csr.is_ca {
        return Err(Denied::Authority);
    }
    if csr.has_other_key_usages {
        return Err(Denied::KeyUsage);
    }
    let purposes = [("serverAuth", allowed.server_auth), ("clientAuth", allowed.client_auth)];
    let is_allowed =
        |purpose: &String| purposes.iter().any(|(name, allowed)| purpose == name && *allowed);
    if let Some(other) = csr.purposes.iter().find(|purpose| !is_allowed(purpose)) {
        return Err(Denied::Purpose(other.clone()));
    }
    if let Some(extension) = csr.extensions.first() {
        return Err(Denied::Extension(extension.clone()));
    }
    match &csr.key {
        KeyKind::P256 | KeyKind::P384 | KeyKind::Ed25519 => Ok(()),
        KeyKind::Other(algorithm) => Err(Denied::Key(algorithm.clone())),
    }
}

/// Returns the node name that the token's bearer may take: the requested one, or else the name in
/// the token.
pub(crate) fn node_name_in_scope(scope: &NodeScope, requested: &str) -> Result<NodeName, Denied> {
    let name = if requested.is_empty() { &*scope.name } else { requested };
    labels::check_name(name).map_err(|problem| Denied::BadName(problem.to_string()))?;
    let out_of_scope =
        |allowed: String| Err(Denied::OutOfScope { allowed, requested: name.to_owned() });
    if !scope.name.is_empty() && scope.name != name {
        return out_of_scope(format!("node {}", scope.name));
    }
    if !name.starts_with(&*scope.name_prefix) {
        return out_of_scope(format!("nodes whose names begin with {:?}", scope.name_prefix));
    }
    Ok(NodeName::from(name.to_owned()))
}

#[cfg(test)]
mod tests;
