//! Validation of revocations.

use boss_proto::{
    limits::{GENERATION_AHEAD_MAX, REVOCATION_REASON_BYTES_MAX, TOKEN_ID_LEN_MAX},
    v1::{Revocation, RevocationSpec},
};
use boss_raft_state::credentials::Target;

use super::Report;

/// The uid prefixes of subjects whose credentials can all be revoked at once. A server is removed
/// instead.
const SUBJECT_PREFIXES: [&str; 3] = ["user:", "node:", "serviceaccount:"];
/// A serial has at most 20 bytes (RFC 5280).
const SERIAL_LEN_MAX: usize = 40;

/// The hint for an update that would narrow a revocation.
const NARROWING_HINT: &str = "a revocation can only be extended; delete it to undo it";

pub(crate) fn check(revocation: &Revocation, report: &mut Report) {
    let spec = revocation.spec.clone().unwrap_or_default();
    match Target::from_spec(&spec) {
        None => report.add(
            "spec",
            "must specify exactly one target",
            "set tokenId, certificateSerial or subject",
        ),
        Some(target) => {
            let name = target.revocation_name();
            if revocation.metadata.as_ref().is_none_or(|metadata| metadata.name != name) {
                report.add(
                    "metadata.name",
                    format!("must be {name} for this target"),
                    "use bossctl token revoke",
                );
            }
            check_target(target, report);
        }
    }
    if spec.generation != 0 && spec.subject.is_empty() {
        report.add("spec.generation", "is set without a subject", "remove the field");
    }
    if spec.expires_at.is_none() {
        report.add("spec.expiresAt", "is missing", "set the time at which the credential expires");
    }
    if revocation.metadata.as_ref().is_some_and(|metadata| !metadata.owner_references.is_empty()) {
        report.add(
            "metadata.ownerReferences",
            "would allow the deletion of the revocation with its owner",
            "remove the owner references",
        );
    }
    if spec.reason.len() > REVOCATION_REASON_BYTES_MAX {
        let problem =
            format!("has {} bytes, the limit is {REVOCATION_REASON_BYTES_MAX}", spec.reason.len());
        report.add("spec.reason", problem, "");
    }
}

fn check_target(target: Target<'_>, report: &mut Report) {
    match target {
        Target::Token(id) if id.len() > TOKEN_ID_LEN_MAX => {
            report.add(
                "spec.tokenId",
                format!("has {} bytes, the limit is {TOKEN_ID_LEN_MAX}", id.len()),
                "",
            );
        }
        Target::Certificate(serial)
            if serial.len() > SERIAL_LEN_MAX
                || !serial.chars().all(|character| {
                    character.is_ascii_digit() || ('a'..='f').contains(&character)
                }) =>
        {
            report.add(
                "spec.certificateSerial",
                "is not a serial number",
                "use lower case hexadecimal digits without colons",
            );
        }
        Target::Subject(uid)
            if !SUBJECT_PREFIXES
                .iter()
                .any(|prefix| uid.len() > prefix.len() && uid.starts_with(prefix)) =>
        {
            report.add(
                "spec.subject",
                format!("{uid:?} is not a uid"),
                "use user:NAME, node:NAME or serviceaccount:UID",
            );
        }
        Target::Token(_) | Target::Certificate(_) | Target::Subject(_) => {}
    }
}

/// Rejects a generation far in the future, which would also revoke the subject's future credentials
/// until the revocation is deleted. Each revocation advances the generation by at least a second,
/// so repeated ones must wait for the clock. The stored generation is always accepted.
pub(crate) fn check_generation(
    stored: Option<&Revocation>,
    new: &Revocation,
    now_s: u64,
    report: &mut Report,
) {
    let generation =
        |revocation: &Revocation| revocation.spec.as_ref().map_or(0, |spec| spec.generation);
    let stored_generation = stored.map_or(0, generation);
    let requested = generation(new);
    let latest = now_s.saturating_add(GENERATION_AHEAD_MAX);
    if requested <= latest.max(stored_generation) {
        return;
    }
    let problem = format!(
        "is {} seconds in the future, the limit is {GENERATION_AHEAD_MAX}",
        requested - now_s
    );
    let hint = if stored_generation < latest {
        "omit the field to revoke all credentials issued to the subject so far".to_owned()
    } else {
        format!(
            "all credentials of the subject were revoked a moment ago: try again in {} s",
            stored_generation - latest + 1
        )
    };
    report.add("spec.generation", problem, hint);
}

/// Checks that an update does not narrow the revocation.
pub(crate) fn check_change(stored: &Revocation, new: &Revocation, report: &mut Report) {
    let (Some(stored), Some(new)) = (&stored.spec, &new.spec) else { return };
    if new.generation < stored.generation {
        let problem = format!("is {}, but was {} before", new.generation, stored.generation);
        report.add("spec.generation", problem, NARROWING_HINT);
    }
    // A revocation without an expiry is kept forever.
    let expiry = |spec: &RevocationSpec| spec.expires_at.map_or(i64::MAX, |end| end.seconds);
    if expiry(new) < expiry(stored) {
        report.add("spec.expiresAt", "is earlier than before", NARROWING_HINT);
    }
}
