//! Checks credentials against the registry's revocations and against the objects to which they are
//! bound.

use boss_proto::{key::Key, kind::Kind, v1::ObjectReference};

use super::{InvalidCredential, PresentedCredential, SANDBOX_KIND, Target};
use crate::{
    bugs::{self, Bug},
    registry::Registry,
};

impl Registry {
    /// Checks that a credential is still valid in this state.
    pub fn check_credential(
        &self,
        credential: PresentedCredential<'_>,
    ) -> Result<(), InvalidCredential> {
        if bugs::on(Bug::RevocationIgnored) {
            return Ok(());
        }
        self.revocations().check(credential)?;
        match credential.bound_to.iter().find(|bound| !self.bound_object_exists(bound)) {
            None => Ok(()),
            Some(deleted) => {
                let kind =
                    if deleted.kind == SANDBOX_KIND { Kind::Pod.as_str() } else { &deleted.kind };
                Err(InvalidCredential::Unbound { key: format!("{kind} {:?}", deleted.name) })
            }
        }
    }

    /// Whether the referenced object exists with the same uid.
    fn bound_object_exists(&self, bound: &ObjectReference) -> bool {
        let get = |kind| self.get(&Key::new(kind, &*bound.namespace, &*bound.name));
        if bound.kind == SANDBOX_KIND {
            return get(Kind::Pod).is_some_and(|record| record.stable_uid() == bound.uid);
        }
        bound
            .kind
            .parse()
            .ok()
            .and_then(get)
            .is_some_and(|record| record.metadata().uid == bound.uid)
    }

    /// The first valid generation of the subject's credentials, or 0 if none were revoked.
    #[must_use]
    pub fn subject_generation(&self, uid: &str) -> u64 {
        self.revocations().subjects.get(uid).copied().unwrap_or_default()
    }

    /// Whether the limit on revocations of this type is reached.
    #[must_use]
    pub(crate) fn revocations_are_full_for(&self, target: Target<'_>) -> bool {
        self.revocations().is_full_for(target)
    }
}
