//! Admission of Revocations. Fills in their author, their expiry and their generation, and
//! restricts self-revocation, which requires no permission.

use std::{sync::Arc, time::Duration};

use boss_proto::{
    key::Key,
    kind::Kind,
    limits::{BOOTSTRAP_TOKEN_LIFETIME_MAX, REVOCATIONS_MAX},
    object::Resource,
    v1::{Object, ObjectMeta, Revocation, RevocationSpec},
};
use boss_raft_state::{
    Record,
    credentials::revokes_own_credential,
    rbac::{Attributes, service_account_of},
};
use boss_server_access::error::Refusal;
use boss_server_objects::timestamp_at;
use pbjson_types::Timestamp;

use super::AdmissionContext;

/// The longest lifetime of any credential that the cluster issues.
const CREDENTIAL_LIFETIME_MAX: Duration = BOOTSTRAP_TOKEN_LIFETIME_MAX;

/// How long a revocation is kept after its credential expires. It is many times the tolerated clock
/// skew, so that the credential has expired on every server by then.
pub const REVOCATION_MARGIN: Duration = Duration::from_secs(5 * 60);

/// The maximum number of self-revocations of a subject that lacks the permission to create
/// revocations. It is far above normal use and far below the total limit, so that a caller who
/// mints and revokes tokens cannot stop others from revoking theirs.
pub(super) const OWN_REVOCATIONS_MAX: usize = 1_000;

const _: () = assert!(OWN_REVOCATIONS_MAX * 10 <= REVOCATIONS_MAX);

impl AdmissionContext<'_> {
    /// Checks a caller's revocation of its own credential. A thief must not be able to make the
    /// credential valid again, so the revocation may be deleted only by its expiry, not through an
    /// owner.
    pub(super) fn check_own_revocation(&self, key: &Key, object: &Object) -> Result<(), Refusal> {
        let is_bare = |metadata: &ObjectMeta| {
            metadata.owner_references.is_empty() && metadata.finalizers.is_empty()
        };
        if !object.metadata().is_some_and(is_bare) {
            let problem = "must not have owners or finalizers when you revoke your own credential";
            return Err(Refusal::invalid("metadata", problem, "remove them"));
        }
        if self.view.authorize(self.caller, &Attributes::for_object("create", key)).allowed {
            return Ok(());
        }
        let is_by_caller = |record: &&Arc<Record>| {
            spec_of(&record.object)
                .is_some_and(|spec| is_same_subject(&spec.revoked_by, &self.identity.username))
        };
        // A full scan is acceptable, because logouts are rare.
        let own_count = self
            .view
            .list(Kind::Revocation, None)
            .filter(is_by_caller)
            .take(OWN_REVOCATIONS_MAX)
            .count();
        if own_count < OWN_REVOCATIONS_MAX {
            return Ok(());
        }
        let problem =
            format!("exceeds the limit of {OWN_REVOCATIONS_MAX} revocations for this subject");
        Err(Refusal::invalid(
            "spec",
            problem,
            "revoke all credentials of the subject: bossctl auth revoke-subject",
        ))
    }

    /// Rejects a new revocation of a certificate other than the caller's own. It might be a
    /// server's, and revoking that requires asking the other servers which certificates they
    /// present, which admission cannot do.
    pub(super) fn check_certificate_revocation(
        &self,
        revocation: &Revocation,
    ) -> Result<(), Refusal> {
        let has_certificate =
            revocation.spec.as_ref().is_some_and(|spec| !spec.certificate_serial.is_empty());
        if !has_certificate || (self.is_own_revocation(revocation) && !self.is_server()) {
            return Ok(());
        }
        let problem = "names a certificate, which must be revoked with the command that checks whether enough servers remain";
        Err(Refusal::invalid(
            "spec.certificateSerial",
            problem,
            "bossctl certs revoke --serial HEX",
        ))
    }

    fn is_own_revocation(&self, revocation: &Revocation) -> bool {
        revokes_own_credential(self.caller, &revocation.clone().into_object())
    }

    /// Fills in the defaults of a revocation.
    pub(super) fn fill_revocation(&self, stored: Option<&Revocation>, revocation: &mut Revocation) {
        let is_own = self.is_own_revocation(revocation);
        let Some(spec) = &mut revocation.spec else { return };
        let stored = stored.and_then(|stored| stored.spec.as_ref());
        let now = self.inputs.now_ms / 1_000;
        spec.revoked_by = match stored {
            Some(stored)
                if stored.generation == spec.generation && stored.reason == spec.reason =>
            {
                stored.revoked_by.clone()
            }
            _ => self.identity.username.clone(),
        };
        if !spec.subject.is_empty() && spec.generation == 0 {
            // The generation must exceed that of every credential issued so far, including those
            // that an earlier revocation left valid.
            let before = stored.map_or(0, |stored| stored.generation);
            spec.generation = (now + 1).max(before.saturating_add(1));
        }
        if is_own && !spec.token_id.is_empty() {
            // Ignore the caller's expiry: the token may be stolen, and the thief may want it to
            // become valid again. The token's own expiry is not enough either, because another
            // token of the same login may be valid for longer.
            spec.expires_at = Some(timestamp_at(self.identity.id_expires_at));
        } else if spec.expires_at.is_none() || !spec.certificate_serial.is_empty() {
            // A renewal of the certificate may be valid for longer than the certificate itself.
            let longest = timestamp_at(now.saturating_add(CREDENTIAL_LIFETIME_MAX.as_secs()));
            // The previous leader's clock may have been ahead.
            spec.expires_at =
                later_timestamp(Some(longest), stored.and_then(|stored| stored.expires_at));
        }
    }
}

/// Returns whether the stored revocation already revokes the same credential for at least as long
/// as the requested one. Never true for a subject, which may have newer credentials.
#[must_use]
pub fn covers_revocation(stored: &Record, requested: &RevocationSpec) -> bool {
    let Some(spec) = spec_of(&stored.object).filter(|_| requested.subject.is_empty()) else {
        return false;
    };
    // A revocation without an expiry is kept forever.
    let Some(expiry) = spec.expires_at else { return true };
    let requested_expiry = requested.expires_at.filter(|_| requested.certificate_serial.is_empty());
    expiry.seconds
        >= requested_expiry.map_or_else(|| latest_credential_expiry(stored), |time| time.seconds)
}

/// Returns the requested revocation with an expiry no earlier than the stored one's: revoking more
/// of a subject's credentials must not shorten the revocation.
#[must_use]
pub fn keep_later_expiry(stored: Option<&Record>, requested: RevocationSpec) -> RevocationSpec {
    let before = stored.and_then(|stored| spec_of(&stored.object)).and_then(|spec| spec.expires_at);
    let expires_at = requested.expires_at.and_then(|expiry| later_timestamp(Some(expiry), before));
    RevocationSpec { expires_at, ..requested }
}

fn later_timestamp(left: Option<Timestamp>, right: Option<Timestamp>) -> Option<Timestamp> {
    left.into_iter().chain(right).max_by_key(|expiry| expiry.seconds)
}

/// Returns the time by which every credential that was valid at the revocation has expired, minus
/// the retention margin, so that repeating the revocation a second later needs no write.
fn latest_credential_expiry(stored: &Record) -> i64 {
    let created_at = stored.metadata().creation_timestamp.map_or(0, |time| time.seconds);
    let lifetime_s = (CREDENTIAL_LIFETIME_MAX - REVOCATION_MARGIN).as_secs();
    created_at.saturating_add(i64::try_from(lifetime_s).unwrap_or(i64::MAX))
}

fn spec_of(object: &Object) -> Option<&RevocationSpec> {
    Revocation::from_object(object).and_then(|revocation| revocation.spec.as_ref())
}

/// Treats all service accounts of a namespace as one subject, because a caller who can use them can
/// create any number of them.
fn is_same_subject(left: &str, right: &str) -> bool {
    match (service_account_of(left), service_account_of(right)) {
        (Some((left, _)), Some((right, _))) => left == right,
        _ => left == right,
    }
}
