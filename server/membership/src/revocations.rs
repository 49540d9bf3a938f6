//! Builds the Revocation objects that servers write on a caller's behalf. An update never narrows
//! or shortens an existing revocation. Authorization happens elsewhere.

use std::collections::BTreeSet;

use boss_proto::{
    ids::{NodeName, Uid},
    key::Key,
    limits::{BOOTSTRAP_TOKEN_LIFETIME_MAX, GENERATION_AHEAD_MAX},
    object::Resource,
    raft::v1::Operation,
    v1::{ObjectMeta, Revocation, RevocationSpec, RevokeResponse},
};
use boss_raft_state::{
    View,
    credentials::{Target, lineage},
};
use boss_server_access::error::{Error, write};
use boss_server_objects::timestamp_at;

use super::{Members, node_certificates::upsert, on_behalf_of::Delegation, store::EDITS_MAX};

impl Members {
    /// Extends an existing revocation in time, or to more of a subject's credentials. The
    /// permission to create a revocation suffices; any other change requires the permission to
    /// update it.
    pub(crate) async fn extend_revocation(
        &self,
        delegation: Delegation<'_>,
        requested: RevocationSpec,
    ) -> Result<RevokeResponse, Error> {
        let key = match Target::from_spec(&requested) {
            Some(target @ (Target::Token(_) | Target::Subject(_))) => target.revocation_key(),
            // A certificate's revocation cannot be extended. The certificate might also belong to a
            // server, and revoking it would then require the quorum check.
            Some(Target::Certificate(_)) | None => {
                return Err(Error::invalid(
                    "target",
                    "is neither a token nor a user",
                    "bossctl certs revoke --serial HEX",
                ));
            }
        };
        for _ in 0..EDITS_MAX {
            let term = self.leading_term()?;
            let view = self.0.raft.view();
            let now_s = self.0.clock.unix_seconds();
            let revoker = Revoker {
                view: &view,
                revoked_by: &delegation.identity.username,
                reason: &requested.reason,
                now_s,
            };
            revoker.check_rate(&requested.subject)?;
            let operations = revoker.extend(&requested).into_iter().collect();
            if self.propose_delegated(term, delegation, &view, operations).await? {
                let view = self.0.raft.view();
                let stored = view.get(&key);
                let revocation =
                    stored.and_then(|stored| Revocation::from_object(&stored.object)).cloned();
                let revision = stored.map_or(view.revision(), |stored| stored.revision);
                return Ok(RevokeResponse { revocation, revision: revision.0 });
            }
        }
        Err(write::Error::KeepsChanging.into())
    }
}

/// Builds the revocation writes of one request.
pub(crate) struct Revoker<'a> {
    pub(crate) view: &'a View,
    pub(crate) revoked_by: &'a str,
    pub(crate) reason: &'a str,
    pub(crate) now_s: u64,
}

impl Revoker<'_> {
    /// Returns one write for each certificate lineage that is not revoked yet.
    pub(crate) fn revoke_certificates(&self, serials: &[String]) -> Vec<Operation> {
        let mut lineages = BTreeSet::new();
        let first_of_each = serials.iter().filter(|serial| lineages.insert(lineage(serial)));
        let unrevoked = first_of_each.filter(|serial| {
            self.view.get(&Target::Certificate(serial).revocation_key()).is_none()
        });
        let spec = |serial: &str| RevocationSpec {
            certificate_serial: serial.to_owned(),
            ..RevocationSpec::default()
        };
        unrevoked.filter_map(|serial| self.merge(spec(serial))).collect()
    }

    /// Revokes every credential that the node has received so far, including certificates issued
    /// offline, which are not recorded.
    pub(crate) fn revoke_node(&self, node: &NodeName) -> Option<Operation> {
        let subject = format!("node:{node}");
        self.merge(RevocationSpec { subject, generation: self.now_s, ..RevocationSpec::default() })
    }

    /// Limits the rate of a subject's revocations. Each one advances the generation by a second, so
    /// rapid repetition would also revoke credentials issued later.
    fn check_rate(&self, subject: &str) -> Result<(), Error> {
        let ahead = self.view.subject_generation(subject).saturating_sub(self.now_s);
        if ahead < GENERATION_AHEAD_MAX {
            return Ok(());
        }
        Err(Error::Exhausted(format!(
            "all credentials of {subject} were revoked a moment ago: try again in {ahead} s"
        )))
    }

    /// Extends a token's revocation to the requested time, or revokes every credential that a
    /// subject has received so far.
    fn extend(&self, requested: &RevocationSpec) -> Option<Operation> {
        let generation = match &*requested.subject {
            "" => 0,
            // Tokens issued since the last revocation carry its generation, so the new one must be
            // higher.
            subject => {
                (self.now_s + 1).max(self.view.subject_generation(subject).saturating_add(1))
            }
        };
        self.merge(RevocationSpec { generation, ..requested.clone() })
    }

    /// Returns a write that covers both the request and the existing revocation, or `None` if the
    /// request has no target.
    fn merge(&self, requested: RevocationSpec) -> Option<Operation> {
        let key = Target::from_spec(&requested)?.revocation_key();
        let stored = self.view.get(&key).map(|stored| &**stored);
        let existing = stored.and_then(|stored| Revocation::from_object(&stored.object)).cloned();
        let mut revocation = existing.unwrap_or_else(|| new_revocation(&key));
        let latest_expiry_s = self.now_s.saturating_add(BOOTSTRAP_TOKEN_LIFETIME_MAX.as_secs());
        let mut spec = RevocationSpec {
            // No credential lives longer than this.
            expires_at: requested.expires_at.or_else(|| Some(timestamp_at(latest_expiry_s))),
            reason: self.reason.to_owned(),
            revoked_by: self.revoked_by.to_owned(),
            ..requested
        };
        if let Some(before) = &revocation.spec {
            spec.generation = spec.generation.max(before.generation);
            // A revocation without an expiry is kept forever.
            let expiries = spec.expires_at.zip(before.expires_at);
            spec.expires_at = expiries
                .map(|(left, right)| if right.seconds > left.seconds { right } else { left });
        }
        revocation.spec = Some(spec);
        Some(upsert(stored, revocation))
    }
}

fn new_revocation(key: &Key) -> Revocation {
    let metadata = ObjectMeta {
        name: key.name.clone(),
        uid: Uid::random().to_string(),
        ..ObjectMeta::default()
    };
    Revocation { metadata: Some(metadata), ..Revocation::default() }
}

#[cfg(test)]
mod tests {
    use boss_proto::raft::v1::{Update, operation::Action};
    use boss_server_fixtures::registry_with;

    use super::*;

    const NOW: u64 = 1_000;

    fn view_with(spec: RevocationSpec) -> View {
        let name = Target::from_spec(&spec).unwrap().revocation_name();
        let metadata = ObjectMeta { name, uid: "first".to_owned(), ..ObjectMeta::default() };
        registry_with([Revocation {
            metadata: Some(metadata),
            spec: Some(spec),
            ..Revocation::default()
        }])
    }

    /// Returns the spec that a write stores, and asserts that it updates the existing object.
    fn updated_spec(
        view: &View,
        build: impl FnOnce(&Revoker<'_>) -> Option<Operation>,
    ) -> RevocationSpec {
        let operation =
            build(&Revoker { view, revoked_by: "ann", reason: "again", now_s: NOW }).unwrap();
        let Some(Action::Update(Update { object: Some(object) })) = operation.action else {
            panic!("no update")
        };
        let revocation = Revocation::from_object(&object).unwrap();
        assert_eq!(revocation.metadata.as_ref().unwrap().uid, "first");
        revocation.spec.clone().unwrap()
    }

    fn expiry_of(spec: &RevocationSpec) -> Option<u64> {
        spec.expires_at.map(|expiry| u64::try_from(expiry.seconds).unwrap())
    }

    #[test]
    fn revoking_a_node_never_narrows_an_existing_revocation() {
        let longest = NOW + BOOTSTRAP_TOKEN_LIFETIME_MAX.as_secs();
        for (before, after) in [
            ((NOW - 1, Some(5)), (NOW, Some(longest))),
            ((NOW + 1, Some(longest + 5)), (NOW + 1, Some(longest + 5))),
            ((NOW + 1, None), (NOW + 1, None)),
        ] {
            let generation = before.0;
            let expires_at = before.1.map(timestamp_at);
            let spec = RevocationSpec {
                subject: "node:n1".into(),
                generation,
                expires_at,
                ..Default::default()
            };
            let spec = updated_spec(&view_with(spec), |revoker| revoker.revoke_node(&"n1".into()));
            assert_eq!((spec.generation, expiry_of(&spec)), after, "{before:?}");
            assert_eq!((&*spec.revoked_by, &*spec.reason), ("ann", "again"));
        }
    }

    #[test]
    fn a_revocation_can_be_extended_but_never_narrowed() {
        let token = |expiry| RevocationSpec {
            token_id: "t".into(),
            expires_at: Some(timestamp_at(expiry)),
            ..Default::default()
        };
        let view = view_with(token(2_000));
        for (requested, expiry) in [(1_500, 2_000), (2_500, 2_500)] {
            assert_eq!(
                expiry_of(&updated_spec(&view, |revoker| revoker.extend(&token(requested)))),
                Some(expiry)
            );
        }
        for (before, after) in [(NOW - 1, NOW + 1), (NOW + 1, NOW + 2), (NOW + 4, NOW + 5)] {
            let all = RevocationSpec { subject: "user:eve".into(), ..Default::default() };
            let view = view_with(RevocationSpec { generation: before, ..all.clone() });
            assert_eq!(
                updated_spec(&view, |revoker| revoker.extend(&all)).generation,
                after,
                "{before}"
            );
        }
    }

    #[test]
    fn repeated_revocations_of_a_subject_are_rate_limited() {
        let is_allowed = |generation| {
            let view = view_with(RevocationSpec {
                subject: "user:eve".into(),
                generation,
                ..Default::default()
            });
            let revoker = Revoker { view: &view, revoked_by: "carl", reason: "", now_s: NOW };
            assert_eq!(revoker.check_rate(""), Ok(()), "a token is not a subject");
            revoker.check_rate("user:eve").is_ok()
        };
        assert_eq!([NOW - 1, NOW + 4, NOW + 5].map(is_allowed), [true, true, false]);
    }
}
