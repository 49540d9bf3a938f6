//! Tracks invalid credentials: revoked tokens, certificates and subjects, and credentials whose
//! bound objects were deleted.
//!
//! Validity is derived only from stored objects. Apply checks it for every write at the write's
//! position in the log, and servers check it for every read at the read's view. The text of a token
//! is never seen here.

use boss_proto::{
    key::Key,
    kind::Kind,
    limits::REVOCATIONS_MAX,
    object::Resource,
    raft::v1::Caller,
    v1::{Object, ObjectReference, Revocation, RevocationSpec},
};
use rpds::RedBlackTreeMapSync;

use super::{digest::Digest, record::Record};

mod validity;

/// The kind of a reference that binds a credential to a sandbox id instead of a pod's uid. It never
/// appears in the log, because sandbox tokens cannot write.
pub const SANDBOX_KIND: &str = "Sandbox";

/// The reason a credential is no longer valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCredential {
    /// The token was revoked.
    #[error("the token was revoked")]
    Token,
    /// The certificate was revoked.
    #[error("the certificate was revoked")]
    Certificate,
    /// All of the subject's credentials were revoked, and this one is not newer than the
    /// revocation.
    #[error(
        "all credentials of {subject:?} that are older than generation {generation} were revoked"
    )]
    Subject {
        /// The subject's uid.
        subject: String,
        /// The first valid generation.
        generation: u64,
    },
    /// An object to which the credential is bound was deleted.
    #[error("the token is bound to {key}, which is gone")]
    Unbound {
        /// The kind and name of the deleted object.
        key: String,
    },
}

/// The target of a revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target<'a> {
    /// A token, by its jti.
    Token(&'a str),
    /// A certificate, by its serial.
    Certificate(&'a str),
    /// A subject, by its uid.
    Subject(&'a str),
}

impl<'a> Target<'a> {
    /// The target of a revocation, or `None` unless the spec names exactly one.
    #[must_use]
    pub fn from_spec(spec: &'a RevocationSpec) -> Option<Self> {
        match (&*spec.token_id, &*spec.certificate_serial, &*spec.subject) {
            (token, "", "") if !token.is_empty() => Some(Self::Token(token)),
            ("", serial, "") if !serial.is_empty() => Some(Self::Certificate(serial)),
            ("", "", subject) if !subject.is_empty() => Some(Self::Subject(subject)),
            _ => None,
        }
    }

    /// The only valid name for this target's Revocation, so that each target, or certificate
    /// lineage, is revoked by exactly one object.
    #[must_use]
    pub fn revocation_name(self) -> String {
        let (prefix, text) = match self {
            Self::Token(id) => ("token", id),
            Self::Certificate(serial) => ("certificate", lineage(serial)),
            Self::Subject(uid) => ("subject", uid),
        };
        format!("{prefix}-{}", Digest::of(&[prefix.as_bytes(), text.as_bytes()]))
    }

    /// The key of this target's Revocation.
    #[must_use]
    pub fn revocation_key(self) -> Key {
        Key::cluster(Kind::Revocation, self.revocation_name())
    }
}

/// The number of leading digits of a serial number that a certificate shares with its renewals.
const LINEAGE_DIGITS: usize = 32;

/// The lineage of a certificate: the original and all its renewals. A stolen certificate could have
/// been renewed, so the whole lineage is revoked together.
#[must_use]
pub fn lineage(serial: &str) -> &str {
    serial.get(..LINEAGE_DIGITS).unwrap_or(serial)
}

/// The attributes of a credential that determine whether it is still valid.
#[derive(Debug, Clone, Copy)]
pub struct PresentedCredential<'a> {
    /// The subject's uid.
    pub uid: &'a str,
    /// The token's id. Empty for a certificate.
    pub token_id: &'a str,
    /// The certificate's serial number. Empty for a token.
    pub certificate_serial: &'a str,
    /// The generation stated in the token, or the Unix time at which the credential was issued.
    pub generation: u64,
    /// The objects to which the credential is bound. All of them must exist.
    pub bound_to: &'a [ObjectReference],
}

impl<'a> From<&'a Caller> for PresentedCredential<'a> {
    fn from(caller: &'a Caller) -> Self {
        Self {
            uid: &caller.uid,
            token_id: &caller.token_id,
            certificate_serial: &caller.certificate_serial,
            generation: caller.subject_generation,
            bound_to: &caller.bound_to,
        }
    }
}

/// The index of all revocations. Clones are cheap and are not affected by later changes.
#[derive(Debug, Clone)]
pub(super) struct Revocations {
    tokens: RedBlackTreeMapSync<String, ()>,
    /// Revoked certificates, by lineage.
    certificates: RedBlackTreeMapSync<String, ()>,
    /// Revoked subjects, with their first valid generation.
    subjects: RedBlackTreeMapSync<String, u64>,
}

impl Default for Revocations {
    fn default() -> Self {
        Self {
            tokens: RedBlackTreeMapSync::new_sync(),
            certificates: RedBlackTreeMapSync::new_sync(),
            subjects: RedBlackTreeMapSync::new_sync(),
        }
    }
}

impl Revocations {
    /// Updates the index for the change of one object. Other kinds are ignored.
    pub(super) fn change(&mut self, before: Option<&Record>, after: Option<&Record>) {
        if let Some((target, _)) = before.and_then(revocation_of) {
            match target {
                Target::Token(id) => drop(self.tokens.remove_mut(id)),
                Target::Certificate(serial) => drop(self.certificates.remove_mut(lineage(serial))),
                Target::Subject(uid) => drop(self.subjects.remove_mut(uid)),
            }
        }
        if let Some((target, generation)) = after.and_then(revocation_of) {
            match target {
                Target::Token(id) => self.tokens.insert_mut(id.to_owned(), ()),
                Target::Certificate(serial) => {
                    self.certificates.insert_mut(lineage(serial).to_owned(), ())
                }
                Target::Subject(uid) => self.subjects.insert_mut(uid.to_owned(), generation),
            }
        }
    }

    fn is_full_for(&self, target: Target<'_>) -> bool {
        let count = match target {
            Target::Token(_) => self.tokens.size(),
            Target::Certificate(_) => self.certificates.size(),
            Target::Subject(_) => self.subjects.size(),
        };
        count >= REVOCATIONS_MAX
    }

    fn check(&self, credential: PresentedCredential<'_>) -> Result<(), InvalidCredential> {
        if self.tokens.contains_key(credential.token_id) {
            return Err(InvalidCredential::Token);
        }
        if self.certificates.contains_key(lineage(credential.certificate_serial)) {
            return Err(InvalidCredential::Certificate);
        }
        match self.subjects.get(credential.uid) {
            Some(&generation) if credential.generation < generation => {
                Err(InvalidCredential::Subject { subject: credential.uid.to_owned(), generation })
            }
            _ => Ok(()),
        }
    }
}

fn revocation_of(record: &Record) -> Option<(Target<'_>, u64)> {
    let spec = Revocation::from_object(&record.object)?.spec.as_ref()?;
    Some((Target::from_spec(spec)?, spec.generation))
}

/// Whether the object revokes the caller's own credential, which every caller may do.
#[must_use]
pub fn revokes_own_credential(caller: &Caller, object: &Object) -> bool {
    let spec = Revocation::from_object(object).and_then(|revocation| revocation.spec.as_ref());
    match spec.and_then(Target::from_spec) {
        Some(Target::Token(id)) => id == caller.token_id,
        Some(Target::Certificate(serial)) => lineage(serial) == lineage(&caller.certificate_serial),
        Some(Target::Subject(_)) | None => false,
    }
}

#[cfg(test)]
mod tests;
