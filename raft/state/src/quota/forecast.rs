//! Predicts which queued pods the quotas will admit, by the rules of apply.

use std::sync::Arc;

use boss_proto::{queue, v1::Object};

use super::{ObjectChange, QuotaLedger, extended, growth_of};
use crate::{ApplyVersion, Record, Registry, Rejection};

/// A copy of the quota usage, to which planned admissions are added. Cheap to create.
#[derive(Clone)]
pub struct QuotaForecast {
    version: ApplyVersion,
    ledger: QuotaLedger,
}

impl QuotaForecast {
    /// Starts from the registry's usage.
    #[must_use]
    pub fn new(registry: &Registry) -> Self {
        Self { version: registry.apply_version(), ledger: registry.ledger().clone() }
    }

    /// Starts from the usage of these pods alone.
    #[must_use]
    pub fn with_only(registry: &Registry, pods: &[&Record]) -> Self {
        let quotas = registry.ledger().quotas.clone();
        let mut ledger = QuotaLedger { quotas, ..QuotaLedger::default() };
        pods.iter().for_each(|pod| ledger.change(&pod.key, None, Some(pod)));
        Self { version: registry.apply_version(), ledger }
    }

    /// Checks that a queued pod fits the quotas of its namespace.
    pub fn check(&self, pod: &Record) -> Result<(), Rejection> {
        pod.visit(|object| self.check_object(&pod.key.namespace, object))
    }

    pub(crate) fn check_object(&self, namespace: &str, pod: &Object) -> Result<(), Rejection> {
        let Some(after) = self.admitted(namespace, pod) else { return Ok(()) };
        let change = ObjectChange { before: Some(pod), after: Some(&after), is_enforced: true };
        self.ledger.check(self.version, namespace, std::iter::once(change))
    }

    /// Counts a queued pod as admitted.
    pub fn admit(&mut self, pod: &Record) {
        // A copy is decoded, so that the stored record stays encoded.
        let pod = pod.clone();
        if let Some(after) = self.admitted(&pod.key.namespace, &pod.object).and_then(Record::new) {
            self.ledger.change(&pod.key, Some(&pod), Some(&after));
        }
    }

    /// Checks that the queued pods fit together.
    pub fn check_all(&self, pods: &[Arc<Record>]) -> Result<(), Rejection> {
        let Some((last, others)) = pods.split_last() else { return Ok(()) };
        let mut forecast = self.clone();
        for pod in others {
            forecast.check(pod)?;
            forecast.admit(pod);
        }
        forecast.check(last)
    }

    /// Whether a queued pod needs the resource that a [`Rejection::QuotaExceeded`] names.
    #[must_use]
    pub fn needs(&self, pod: &Record, resource: &str) -> bool {
        let admitted = self.admitted(&pod.key.namespace, &pod.object);
        let (before, after) = (Some(&*pod.object), admitted.as_ref());
        let standard = growth_of(ObjectChange { before, after, is_enforced: true });
        let extended = extended::growth(before, after);
        standard.iter().any(|(name, amount)| *amount > 0 && name.to_string() == resource)
            || resource.strip_prefix("requests.").and_then(|name| extended.get(name)) > Some(&0)
    }

    /// Returns `None` in a namespace without quotas.
    fn admitted(&self, namespace: &str, pod: &Object) -> Option<Object> {
        self.ledger.quotas.get(namespace)?;
        Some(queue::admitted(super::measure::pod(pod)?).into())
    }
}
