//! The quota rules for warm sandboxes. One must fit beside all other pods, but other pods need not
//! fit beside it. See docs/decisions/0176-pools-and-warm-sandboxes.md.

use boss_proto::{key::Key, kind::Kind, queue, v1::Object, warm};

use super::{ObjectChange, QuotaLedger, measure};
use crate::{Registry, Rejection, version::WARM_SANDBOXES};

/// The ledger's name for the part of a namespace's usage that is warm. No namespace has this name.
pub(super) fn account(namespace: &str) -> String {
    format!("{namespace}/warm")
}

/// The ledger's name for the number of a namespace's queued pods, which a claim must not overtake.
pub(super) fn queue_account(namespace: &str) -> String {
    format!("{namespace}/queued")
}

pub(super) fn is_queued(object: &Object) -> bool {
    measure::pod(object).and_then(queue::request).is_some()
}

pub(super) fn is_warm(object: &Object) -> bool {
    measure::pod(object).is_some_and(warm::is_warm)
}

impl ObjectChange<'_> {
    /// The change as if warm sandboxes did not exist, so that a claim is a creation.
    pub(super) fn without_warm(self) -> Self {
        let [before, after] =
            [self.before, self.after].map(|object| object.filter(|object| !is_warm(object)));
        Self { before, after, ..self }
    }
}

impl QuotaLedger {
    pub(crate) fn has_warm_above_quota(&self, namespace: &str) -> bool {
        self.used.get(&account(namespace)).into_iter().flatten().any(|(resource, _)| {
            let limit = self.limit(namespace, *resource);
            limit.is_some_and(|limit| self.used(namespace, *resource) > limit.into())
        })
    }
}

impl Registry {
    /// Whether the namespace allows warm sandboxes, or `None` at an apply version without the rule.
    pub(crate) fn allows_warm(&self, namespace: &str) -> Option<bool> {
        (self.apply_version() >= WARM_SANDBOXES).then(|| {
            let record = self.get(&Key::cluster(Kind::Namespace, namespace));
            match record.and_then(|record| record.metadata().annotations.get(warm::ANNOTATION)) {
                Some(setting) => setting == "true",
                None => !self.ledger().quotas.contains_key(namespace),
            }
        })
    }

    /// Rejects a new warm sandbox in a namespace that does not allow them.
    pub(crate) fn check_warm(
        &self,
        namespace: &str,
        change: ObjectChange<'_>,
    ) -> Result<(), Rejection> {
        let is_new = change.after.is_some_and(is_warm) && !change.before.is_some_and(is_warm);
        if !is_new || self.allows_warm(namespace) != Some(false) {
            return Ok(());
        }
        Err(Rejection::invalid(
            format!("metadata.labels[{:?}]", warm::LABEL),
            format!("warm sandboxes are turned off in namespace {namespace}"),
            format!("remove the label, or annotate the namespace with {}=true", warm::ANNOTATION),
        ))
    }
}
