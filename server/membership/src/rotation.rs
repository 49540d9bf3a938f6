//! CA rotation and certificate status. The leader changes the list of trusted CAs; any server
//! reports the CAs and the certificates in use.

use std::collections::{BTreeMap, BTreeSet};

use boss_base::pki;
use boss_proto::{
    ids::{NodeName, ServerId},
    key::Key,
    kind::Kind,
    peer::v1::DescribeRequest,
    v1::{
        self, AuthorityStatus, CertificateOnUse, CertificateStatus, CertificatesStatusResponse,
        ServerStatus, SetTrustRequest, TrustResponse,
    },
};
use boss_raft::Member;
use boss_raft_state::{
    View,
    credentials::{PresentedCredential, Target, lineage},
};
use boss_server_access::{
    auth::{Identity, Role},
    error::Error,
};
use futures_util::future::join_all;
use pbjson_types::Timestamp;

use super::{
    Members, check_quorum, control_plane,
    node_certificates::{node_record, node_records},
    on_behalf_of::Delegation,
};
use crate::pki::{
    record,
    trust::{self, HoldersByCa},
};

/// A server that does not report its certificate within this time counts as unreachable.
const DESCRIBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
/// A certificate that expires within this time raises an alarm: it should have been renewed long
/// ago.
const EXPIRY_ALARM_SECONDS: i64 = 24 * 3_600;

impl Members {
    /// Replaces the list of trusted CAs, unless an earlier request whose response was lost has
    /// already done so.
    pub(crate) async fn set_trust(
        &self,
        delegation: Delegation<'_>,
        request: SetTrustRequest,
    ) -> Result<TrustResponse, Error> {
        let before = pki::read_bundle(&self.authorities_pem()).map_err(|error| {
            Error::Unavailable(format!("this server's CA bundle cannot be parsed: {error}"))
        })?;
        // Check this before contacting the members: the server that lost the response may still be
        // down.
        if trust::is_applied(&self.spec(), &request) {
            return Ok(trust::to_response(&self.spec(), true));
        }
        let in_use = self.authorities_in_use().await?;
        let members = self.0.raft.members();
        self.edit_delegated(delegation, |spec| {
            control_plane::reserve_member_ids(spec, &members);
            trust::set(spec, &request, &before, &in_use)
        })
        .await?;
        tracing::info!(
            issuing = request.issuing_authority,
            count = request.authorities.len(),
            "CAs have changed"
        );
        Ok(trust::to_response(&self.spec(), true))
    }

    /// Returns the CAs that issued the certificates of servers and nodes, with their holders. Every
    /// server must respond, because a silent one could be locked out.
    async fn authorities_in_use(&self) -> Result<HoldersByCa, Error> {
        let mut in_use = HoldersByCa::new();
        for (member, response) in self.describe_all().await {
            let certificate = response.map_err(|problem| {
                Error::Unavailable(format!(
                    "server {} cannot report its certificate: {problem}",
                    member.id
                ))
            })?;
            if let Some(certificate) = certificate.certificate {
                let holders = in_use.entry(certificate.authority).or_default();
                holders.push(format!("server {}", member.id));
            }
        }
        let now_s = self.0.clock.unix_seconds();
        let view = self.0.raft.view();
        for (node, authority) in authorities_of_nodes(&view, now_s) {
            in_use.entry(authority).or_default().push(node);
        }
        Ok(in_use)
    }

    /// Returns the trusted CAs, and whether the caller's certificate is on record.
    pub fn trust_response(&self, identity: &Identity) -> TrustResponse {
        let view = self.0.raft.view();
        let is_recorded = match &identity.role {
            Role::Node(node) => {
                record::has_serial(node_record(&view, node), &identity.certificate_serial)
            }
            Role::User | Role::Server(_) | Role::Controller => true,
        };
        trust::to_response(&self.spec(), is_recorded)
    }

    /// Returns the earliest expiry among the nodes' latest certificates, in seconds since the
    /// epoch.
    #[must_use]
    pub fn earliest_node_certificate_expiry(view: &View) -> Option<i64> {
        let latest = node_records(view)
            .filter_map(|(_, stored)| record::latest(stored, view.time_ms() / 1_000));
        latest
            .filter(|issued| !issued.revoked)
            .filter_map(|issued| Some(issued.not_after.as_ref()?.seconds))
            .min()
    }

    /// Whether an agent's open session may continue.
    #[must_use]
    pub fn may_session_continue(view: &View, agent: &Identity, now_s: u64) -> bool {
        let stored = agent.node().and_then(|node| node_record(view, node));
        record::may_continue(stored, &agent.certificate_serial, agent.expires_at, now_s)
    }

    /// Checks that revoking this certificate leaves a quorum of servers: a server with a
    /// certificate of its lineage stops serving, and without a majority the revocation could not be
    /// undone. Returns the keys of the remaining servers' revocations, which must not exist when
    /// the write is applied.
    pub(crate) async fn check_quorum_after_revocation(
        &self,
        view: &View,
        serial: &str,
    ) -> Result<Vec<Key>, Error> {
        let servers = self.describe_all().await;
        let presented = servers.iter().filter_map(|(member, response)| {
            let certificate = response.as_ref().ok()?.certificate.as_ref()?;
            Some((member.id, &*certificate.serial))
        });
        let presented: BTreeMap<ServerId, &str> = presented.collect();
        let voters: BTreeSet<ServerId> = self.0.raft.status().voters.into_iter().collect();
        let revocation = |serial: &str| Target::Certificate(serial).revocation_key();
        let is_revoked = |serial: &str| view.get(&revocation(serial)).is_some();
        Ok(remaining_serials(serial, &voters, &presented, is_revoked)?
            .into_iter()
            .map(revocation)
            .collect())
    }

    /// Adds this server's certificate and CAs to its status.
    pub(crate) fn describe_certificate(&self, status: &mut ServerStatus) {
        status.certificate = self.own_certificate().map(|own| CertificateOnUse {
            serial: own.serial.clone(),
            not_before: own.not_before,
            not_after: own.not_after,
            authority: own.issuer_key_id.clone(),
        });
        let bundle = pki::read_bundle(&self.0.identity.ca_pem()).unwrap_or_default();
        status.authorities = bundle.into_iter().map(|authority| authority.id).collect();
        status.signs_for = self.signing_ca_id().unwrap_or_default();
    }

    pub(crate) async fn describe_all(&self) -> Vec<(Member, Result<ServerStatus, String>)> {
        let own = self.0.raft.server_id();
        let describe = async |member: Member| {
            if member.id == own {
                let mut status = ServerStatus::default();
                self.describe_certificate(&mut status);
                self.describe_audit(&mut status);
                return (member, Ok(status));
            }
            let result = match self.0.peers.client(member.id) {
                Err(error) => Err(error.to_string()),
                Ok(mut client) => {
                    match tokio::time::timeout(
                        DESCRIBE_TIMEOUT,
                        client.describe(DescribeRequest {}),
                    )
                    .await
                    {
                        Ok(Ok(response)) => Ok(response.into_inner()),
                        Ok(Err(status)) => Err(status.message().to_owned()),
                        Err(_) => Err(format!("no response within {DESCRIBE_TIMEOUT:?}")),
                    }
                }
            };
            (member, result)
        };
        join_all(self.0.raft.members().into_iter().map(describe)).await
    }

    /// Returns the status of every server and node certificate, and of the CAs.
    pub async fn certificates_status(
        &self,
        view: &View,
    ) -> Result<CertificatesStatusResponse, Error> {
        let servers = self.describe_all().await;
        let now_s = self.0.clock.unix_seconds();
        let mut certificates: Vec<CertificateStatus> = servers
            .iter()
            .map(|(member, response)| server_certificate_status(view, member, response))
            .collect();
        for node in view.list(Kind::Node, None) {
            let node = NodeName::from(node.key.name.clone());
            if node_record(view, &node).is_none() {
                certificates.push(CertificateStatus {
                    problem: "issued offline: shown after its first renewal".to_owned(),
                    ..node_certificate_status(view, &node, None)
                });
            }
        }
        for (node, stored) in node_records(view) {
            certificates.push(node_certificate_status(view, &node, record::latest(stored, now_s)));
        }
        let bundle = pki::read_bundle(&self.authorities_pem()).map_err(|error| {
            Error::Unavailable(format!("this server's CA bundle cannot be parsed: {error}"))
        })?;
        let issuing = self.spec().issuing_authority;
        let authorities = bundle.iter().map(|authority| AuthorityStatus {
            id: authority.id.clone(),
            name: authority.name.clone(),
            not_after: Some(timestamp_at(authority.not_after)),
            issuing: if issuing.is_empty() { bundle.len() == 1 } else { authority.id == issuing },
            signers: signers_of(&authority.id, &servers),
        });
        let authorities: Vec<AuthorityStatus> = authorities.collect();
        let alarms =
            alarms(&certificates, &authorities, &servers, i64::try_from(now_s).unwrap_or(i64::MAX));
        Ok(CertificatesStatusResponse { certificates, authorities, alarms })
    }
}

/// Returns each node with the CA that issued its certificate. Revoked certificates are skipped.
fn authorities_of_nodes(view: &View, now_s: u64) -> Vec<(String, String)> {
    // A node renews early when the issuing CA changes, so its latest certificate is the one in use.
    let latest = node_records(view).filter_map(|(node, stored)| {
        let latest = record::latest(stored, now_s)?;
        let is_valid = !latest.revoked && !has_revocation(view, &node, latest);
        is_valid.then(|| (node, latest.authority.clone()))
    });
    let named = latest.map(|(node, authority)| {
        let is_registered = view.get(&Key::cluster(Kind::Node, node.as_str())).is_some();
        let suffix = if is_registered { "" } else { " (which has joined and never started)" };
        (format!("node {node}{suffix}"), authority)
    });
    named.collect()
}

/// Returns the serials of the servers that keep working when this certificate's lineage is revoked.
/// Fails unless they form a quorum or no server is affected. A server that did not report its
/// certificate may be affected.
fn remaining_serials<'a>(
    serial: &str,
    voters: &BTreeSet<ServerId>,
    presented: &BTreeMap<ServerId, &'a str>,
    is_revoked: impl Fn(&str) -> bool,
) -> Result<Vec<&'a str>, Error> {
    let is_affected = |other: &str| lineage(other) == lineage(serial);
    let remaining = presented.iter().filter(|(_, other)| !is_affected(other) && !is_revoked(other));
    let (ids, serials): (BTreeSet<ServerId>, Vec<&str>) =
        remaining.map(|(id, other)| (*id, *other)).unzip();
    let Err(lost) = check_quorum(voters, &ids) else { return Ok(serials) };
    if voters.iter().all(|id| presented.get(id).is_some_and(|other| !is_affected(other))) {
        return Ok(serials);
    }
    Err(Error::Precondition(format!(
        "a server uses that certificate or one that was renewed from it, or does not report its certificate, and {lost}. Issue the server a new certificate first, offline (bossctl certs issue), then revoke this one"
    )))
}

fn server_certificate_status(
    view: &View,
    member: &Member,
    response: &Result<ServerStatus, String>,
) -> CertificateStatus {
    let status = CertificateStatus {
        holder: "server".to_owned(),
        name: member.id.to_string(),
        ..CertificateStatus::default()
    };
    match response {
        Err(problem) => CertificateStatus { problem: problem.clone(), ..status },
        Ok(server_status) => {
            let own = server_status.certificate.clone().unwrap_or_default();
            CertificateStatus {
                revoked: view.get(&Target::Certificate(&own.serial).revocation_key()).is_some(),
                serial: own.serial,
                not_before: Some(timestamp_at(own.not_before)),
                not_after: Some(timestamp_at(own.not_after)),
                authority: own.authority,
                ..status
            }
        }
    }
}

fn node_certificate_status(
    view: &View,
    node: &NodeName,
    latest: Option<&v1::IssuedCertificate>,
) -> CertificateStatus {
    let status = CertificateStatus {
        holder: "node".to_owned(),
        name: node.to_string(),
        ..CertificateStatus::default()
    };
    match latest {
        None => CertificateStatus { problem: "no valid certificate".to_owned(), ..status },
        Some(latest) => CertificateStatus {
            serial: latest.serial.clone(),
            not_before: latest.not_before,
            not_after: latest.not_after,
            authority: latest.authority.clone(),
            revoked: latest.revoked || has_revocation(view, node, latest),
            ..status
        },
    }
}

/// Whether a Revocation covers this certificate or all of the node's credentials. The node's
/// certificate record does not reflect such revocations.
fn has_revocation(view: &View, node: &NodeName, issued: &v1::IssuedCertificate) -> bool {
    let not_before = issued.not_before.map_or(0, |time| u64::try_from(time.seconds).unwrap_or(0));
    let uid = format!("node:{node}");
    let generation = not_before.saturating_add(pki::CLOCK_SKEW.as_secs());
    let credential = PresentedCredential {
        uid: &uid,
        token_id: "",
        certificate_serial: &issued.serial,
        generation,
        bound_to: &[],
    };
    view.check_credential(credential).is_err()
}

fn signers_of(authority: &str, servers: &[(Member, Result<ServerStatus, String>)]) -> Vec<u64> {
    let holds_key = |response: &Result<ServerStatus, String>| {
        response.as_ref().is_ok_and(|status| status.signs_for == authority)
    };
    servers
        .iter()
        .filter(|(_, response)| holds_key(response))
        .map(|(member, _)| member.id.0)
        .collect()
}

fn alarms(
    certificates: &[CertificateStatus],
    authorities: &[AuthorityStatus],
    servers: &[(Member, Result<ServerStatus, String>)],
    now_s: i64,
) -> Vec<String> {
    let seconds_left =
        |time: Option<&Timestamp>| time.map_or(i64::MAX, |time| time.seconds.saturating_sub(now_s));
    let mut alarms = Vec::new();
    for certificate in certificates.iter().filter(|certificate| !certificate.revoked) {
        // A short-lived certificate is renewed at half of its lifetime, so it should never reach
        // the last quarter.
        let lifetime = certificate.not_after.as_ref().zip(certificate.not_before.as_ref());
        let lifetime =
            lifetime.map_or(i64::MAX, |(end, begin)| end.seconds.saturating_sub(begin.seconds));
        let remaining_s = seconds_left(certificate.not_after.as_ref());
        if remaining_s < (lifetime / 4).min(EXPIRY_ALARM_SECONDS) {
            alarms.push(format!(
                "the certificate of {} {} expires in {} s and was not renewed",
                certificate.holder, certificate.name, remaining_s
            ));
        }
    }
    for authority in authorities {
        if authority.issuing && authority.signers.is_empty() {
            alarms.push(format!(
                "no reachable server holds the key of CA {}: certificates cannot be renewed",
                authority.id
            ));
        }
        if seconds_left(authority.not_after.as_ref()) < 30 * EXPIRY_ALARM_SECONDS {
            alarms.push(format!("CA {} expires within a month: replace it", authority.id));
        }
        for (member, response) in servers {
            if response.as_ref().is_ok_and(|status| !status.authorities.contains(&authority.id)) {
                alarms.push(format!("server {} does not trust CA {} yet", member.id, authority.id));
            }
        }
    }
    alarms
}

fn timestamp_at(seconds: i64) -> Timestamp {
    Timestamp { seconds, nanos: 0 }
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{ObjectMeta, Revocation, RevocationSpec};
    use boss_server_fixtures::registry_with;

    use super::*;

    #[test]
    fn a_node_certificate_is_reported_as_revoked_by_either_kind_of_revocation() {
        let revoked = |spec: RevocationSpec| {
            let name = Target::from_spec(&spec).unwrap().revocation_name();
            let metadata = Some(ObjectMeta { name, ..ObjectMeta::default() });
            let view =
                registry_with([Revocation { metadata, spec: Some(spec), ..Revocation::default() }]);
            // Issued at second 1,000; `not_before` is backdated by the allowed clock skew.
            let issued = v1::IssuedCertificate {
                serial: "4a".to_owned(),
                not_before: Some(timestamp_at(700)),
                not_after: Some(timestamp_at(5_000)),
                ..v1::IssuedCertificate::default()
            };
            node_certificate_status(&view, &"n1".into(), Some(&issued)).revoked
        };
        let all = |generation| RevocationSpec {
            subject: "node:n1".to_owned(),
            generation,
            ..Default::default()
        };
        let by_serial = |serial: &str| RevocationSpec {
            certificate_serial: serial.to_owned(),
            ..Default::default()
        };
        assert_eq!(
            [all(1_000), all(1_001), by_serial("4b"), by_serial("4a")].map(revoked),
            [false, true, false, true]
        );
    }

    #[test]
    fn a_node_that_never_registered_is_named_and_stops_pinning_its_ca_once_revoked() {
        let record = |revoked| {
            let issued = v1::IssuedCertificate {
                serial: "4a".to_owned(),
                authority: "old".to_owned(),
                not_after: Some(timestamp_at(5_000)),
                revoked,
                ..v1::IssuedCertificate::default()
            };
            let status =
                v1::CertificateSigningRequestStatus { issued: vec![issued], ..Default::default() };
            let metadata = Some(ObjectMeta { name: "n1".to_owned(), ..ObjectMeta::default() });
            let status = Some(status);
            v1::CertificateSigningRequest { metadata, status, ..Default::default() }
        };
        let in_use = authorities_of_nodes(&registry_with([record(false)]), 1_000);
        let named = "node n1 (which has joined and never started)".to_owned();
        assert_eq!(in_use, [(named, "old".to_owned())]);
        assert_eq!(authorities_of_nodes(&registry_with([record(true)]), 1_000), []);
    }

    #[test]
    fn revoking_a_server_certificate_is_rejected_if_it_would_break_the_quorum() {
        let lineage_of = |digit: &str| digit.repeat(32);
        let a = lineage_of("a");
        let b = lineage_of("b");
        let c = lineage_of("c");
        let renewed = format!("{a}00000001");
        let user_serial = lineage_of("d");
        let voters = BTreeSet::from([1, 2, 3].map(ServerId));
        let check = |serial: &str, presented: &[(u64, &str)], revoked: &[&str]| {
            let presented = presented.iter().map(|(id, serial)| (ServerId(*id), *serial)).collect();
            let remaining =
                remaining_serials(serial, &voters, &presented, |serial| revoked.contains(&serial));
            remaining
                .map(|remaining| remaining.into_iter().map(str::to_owned).collect::<Vec<_>>())
                .map_err(|error| error.to_string())
        };
        let all = [(1, &*renewed), (2, &*b), (3, &*c)];
        assert_eq!(check(&a, &all, &[]), Ok(vec![b.clone(), c.clone()]));
        assert_eq!(
            check(&user_serial, &all, &[&*b, &*c]),
            Ok(vec![renewed.clone()]),
            "no server is affected"
        );
        for (presented, revoked) in
            [(&all[..], &[&*b][..]), (&all[..2], &[][..]), (&all[1..], &[&*b][..])]
        {
            let message = check(&a, presented, revoked).unwrap_err();
            assert!(
                message.contains("quorum would be lost"),
                "{presented:?}, {revoked:?}: {message}"
            );
        }
    }

    #[test]
    fn a_ca_that_expires_within_a_month_raises_an_alarm() {
        let month_s = 30 * 24 * 3_600;
        let authority = |remaining_s: i64| AuthorityStatus {
            id: "a1".to_owned(),
            not_after: Some(timestamp_at(1_000_000 + remaining_s)),
            ..AuthorityStatus::default()
        };
        assert_eq!(alarms(&[], &[authority(month_s)], &[], 1_000_000), Vec::<String>::new());
        let raised = alarms(&[], &[authority(month_s - 1)], &[], 1_000_000);
        assert_eq!(raised, ["CA a1 expires within a month: replace it"]);
    }
}
