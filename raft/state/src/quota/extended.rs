//! The usage of extended resources, whose names are not known in advance. No pod has any before
//! apply version 15, so this needs no version check.

use std::collections::BTreeMap;

use boss_proto::{extended_resources, v1::Object};
use rpds::HashTrieMapSync;

use super::{QuotaLimits, Rejection, measure::active_pod_spec};

/// The change of usage by resource name.
pub(super) type Growth<'a> = BTreeMap<&'a str, i128>;

/// The requests of the pods that have not terminated, by namespace and resource name.
#[derive(Debug, Clone)]
pub(super) struct ExtendedUsage(HashTrieMapSync<(String, String), i128>);

impl ExtendedUsage {
    pub(super) fn new() -> Self {
        Self(HashTrieMapSync::new_sync())
    }

    pub(super) fn used(&self, namespace: &str, name: &str) -> i128 {
        self.0.get(&(namespace.to_owned(), name.to_owned())).copied().unwrap_or_default()
    }

    pub(super) fn add(&mut self, namespace: &str, growth: Growth<'_>) {
        for (name, amount) in growth {
            let key = (namespace.to_owned(), name.to_owned());
            let total = self.used(namespace, name) + amount;
            if total == 0 {
                self.0.remove_mut(&key);
            } else {
                self.0.insert_mut(key, total);
            }
        }
    }

    pub(super) fn check(
        &self,
        namespace: &str,
        ignored: Option<&str>,
        quota: &QuotaLimits,
        growth: &Growth<'_>,
    ) -> Result<(), Rejection> {
        for (name, requested) in growth.iter().filter(|(_, amount)| **amount > 0) {
            let Some(hard) = quota.extended.get(*name) else { continue };
            let used =
                self.used(namespace, name) - ignored.map_or(0, |account| self.used(account, name));
            if used + requested > i128::from(*hard) {
                return Err(Rejection::QuotaExceeded {
                    quota: quota.name.clone(),
                    resource: format!("requests.{name}"),
                    used: used.to_string(),
                    requested: requested.to_string(),
                    hard: hard.to_string(),
                });
            }
        }
        Ok(())
    }
}

pub(super) fn growth<'a>(before: Option<&'a Object>, after: Option<&'a Object>) -> Growth<'a> {
    let mut growth = Growth::new();
    for (object, sign) in [(before, -1), (after, 1)] {
        let Some(spec) = object.and_then(active_pod_spec) else { continue };
        for (name, amount) in extended_resources::requested(spec) {
            *growth.entry(name).or_default() += sign * i128::from(amount);
        }
    }
    growth
}
