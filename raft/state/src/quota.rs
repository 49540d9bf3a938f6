//! Tracks the resource usage of each namespace, and checks it against ResourceQuotas on behalf of
//! `decide`.
//!
//! The usage is derived incrementally from the objects, so it is neither stored nor hashed; a
//! restart recounts and gets the same result.

mod extended;
mod forecast;
mod measure;
mod resources;
mod shared;
mod warm;

use std::{collections::BTreeMap, sync::Arc};

use boss_proto::{
    extended_resources,
    key::Key,
    kind::Kind,
    quantity::Bytes,
    v1::{self, ResourceQuotaStatus, object::Body},
};
use rpds::HashTrieMapSync;

use self::{
    extended::ExtendedUsage,
    measure::{Measure, has_same_usage, measure, missing_field},
    shared::SharedData,
};
pub use self::{
    forecast::QuotaForecast,
    resources::{QuotaResource, UnknownQuotaResource},
};
use super::{
    outcome::Rejection,
    record::Record,
    version::{ApplyVersion, QUOTA_EXEMPTS_EXISTING_PODS, WARM_SANDBOXES},
};

/// The limits of one ResourceQuota.
#[derive(Debug, Clone, PartialEq)]
struct QuotaLimits {
    name: String,
    /// The limits, in the order of their keys in the spec.
    hard: Vec<(QuotaResource, u64)>,
    /// The limits on custom objects, by the name of their definition, which may not exist yet.
    custom: BTreeMap<String, u64>,
    /// The limits on the requests of extended resources, by resource name.
    extended: BTreeMap<String, u64>,
}

/// The usage and quotas of all namespaces. Cloning costs a few reference counts.
#[derive(Debug, Clone)]
pub(super) struct QuotaLedger {
    used: HashTrieMapSync<String, BTreeMap<QuotaResource, u128>>,
    /// The quotas of each namespace, ordered by name.
    quotas: HashTrieMapSync<String, Arc<BTreeMap<String, QuotaLimits>>>,
    shared: SharedData,
    extended: ExtendedUsage,
}

impl Default for QuotaLedger {
    fn default() -> Self {
        Self {
            used: HashTrieMapSync::new_sync(),
            quotas: HashTrieMapSync::new_sync(),
            shared: SharedData::default(),
            extended: ExtendedUsage::new(),
        }
    }
}

/// One object before and after a write.
#[derive(Clone, Copy)]
pub(super) struct ObjectChange<'a> {
    pub(super) before: Option<&'a v1::Object>,
    pub(super) after: Option<&'a v1::Object>,
    /// Whether a quota may reject the change. Other changes count only for the resources that they
    /// free.
    pub(super) is_enforced: bool,
}

impl QuotaLedger {
    /// Updates the usage for a change of the object under `key`.
    pub(super) fn change(&mut self, key: &Key, before: Option<&Record>, after: Option<&Record>) {
        if key.kind == Kind::Node {
            return self.change_cache_mounts(before, after);
        }
        if key.namespace.is_empty() {
            return;
        }
        if key.kind == Kind::ResourceQuota {
            self.change_quota(key, after);
        }
        let before = before.map(|record| &*record.object);
        let after = after.map(|record| &*record.object);
        self.shared.change(&key.namespace, before, after);
        self.change_account(&key.namespace, before, after);
        let queued = [before, after].map(|object| object.is_some_and(warm::is_queued));
        if queued[0] != queued[1] {
            let [before, after] = queued
                .map(|is_queued| Measure::from_iter(is_queued.then_some((QuotaResource::Pods, 1))));
            self.change_usage(&warm::queue_account(&key.namespace), before, after);
        }
        let [before, after] =
            [before, after].map(|object| object.filter(|object| warm::is_warm(object)));
        if before.or(after).is_some() {
            self.change_account(&warm::account(&key.namespace), before, after);
        }
    }

    fn change_account(
        &mut self,
        account: &str,
        before: Option<&v1::Object>,
        after: Option<&v1::Object>,
    ) {
        if !has_same_usage(before, after) {
            self.extended.add(account, extended::growth(before, after));
            let [before, after] = [before, after].map(|object| object.map(measure));
            self.change_usage(account, before.unwrap_or_default(), after.unwrap_or_default());
        }
    }

    /// Cache mounts are no objects, so each node reports those of all namespaces.
    fn change_cache_mounts(&mut self, before: Option<&Record>, after: Option<&Record>) {
        let [before, after] =
            [before, after].map(|record| Some(&record?.node()?.status.as_ref()?.cache_mounts));
        if before == after {
            return;
        }
        let measure = |size: &String| {
            let bytes = size.parse::<Bytes>().ok().filter(|Bytes(bytes)| *bytes > 0);
            Vec::from_iter(bytes.map(|Bytes(bytes)| (QuotaResource::CacheMountStorage, bytes)))
        };
        for (namespace, size) in before.into_iter().flatten() {
            self.change_usage(namespace, measure(size), Measure::new());
        }
        for (namespace, size) in after.into_iter().flatten() {
            self.change_usage(namespace, Measure::new(), measure(size));
        }
    }

    fn change_usage(&mut self, namespace: &str, before: Measure, after: Measure) {
        let mut used = self.used.get(namespace).cloned().unwrap_or_default();
        for (resource, amount) in before {
            let remaining =
                used.get(&resource).copied().unwrap_or_default().saturating_sub(u128::from(amount));
            if remaining == 0 {
                used.remove(&resource);
            } else {
                used.insert(resource, remaining);
            }
        }
        for (resource, amount) in after {
            *used.entry(resource).or_default() += u128::from(amount);
        }
        if used.is_empty() {
            self.used.remove_mut(namespace);
        } else {
            self.used.insert_mut(namespace.to_owned(), used);
        }
    }

    fn change_quota(&mut self, key: &Key, after: Option<&Record>) {
        let mut rules =
            self.quotas.get(&key.namespace).map(|rules| (**rules).clone()).unwrap_or_default();
        rules.remove(&key.name);
        if let Some(Body::ResourceQuota(quota)) =
            after.and_then(|record| record.object.body.as_ref())
        {
            rules.insert(key.name.clone(), parse_limits(&key.name, quota));
        }
        if rules.is_empty() {
            self.quotas.remove_mut(&key.namespace);
        } else {
            self.quotas.insert_mut(key.namespace.clone(), Arc::new(rules));
        }
    }

    /// The amount of a resource that the namespace uses.
    pub(super) fn used(&self, namespace: &str, resource: QuotaResource) -> u128 {
        let sum = self.used.get(namespace).and_then(|used| used.get(&resource));
        let sum = sum.copied().unwrap_or_default();
        // Only statuses add to this resource, and apply checks no quota for them. So servers that
        // count shared data again still agree on every outcome.
        match resource {
            QuotaResource::SnapshotStorage => {
                sum.saturating_sub(self.shared.duplicate_bytes(namespace))
            }
            _ => sum,
        }
    }

    /// The lowest limit that a quota of the namespace sets for a resource.
    pub(super) fn limit(&self, namespace: &str, resource: QuotaResource) -> Option<u64> {
        let limits = self.quotas.get(namespace)?.values().flat_map(|rule| &rule.hard);
        limits.filter(|(limited, _)| *limited == resource).map(|(_, hard)| *hard).min()
    }

    /// Whether the blob counts toward the namespace's quota already.
    pub(super) fn has_blob(&self, namespace: &str, blob: &v1::StoredBlob) -> bool {
        self.shared.has_blob(namespace, blob)
    }

    /// Checks that a set of simultaneous changes increases no usage beyond a quota of the
    /// namespace.
    pub(super) fn check<'a>(
        &self,
        version: ApplyVersion,
        namespace: &str,
        steps: impl Iterator<Item = ObjectChange<'a>> + Clone,
    ) -> Result<(), Rejection> {
        if version < WARM_SANDBOXES || !self.quotas.contains_key(namespace) {
            return self.check_growth(version, namespace, None, steps);
        }
        if steps.clone().any(|step| step.after.is_some_and(warm::is_warm)) {
            self.check_growth(version, namespace, None, steps.clone())?;
        }
        let ignored = warm::account(namespace);
        self.check_growth(version, namespace, Some(&ignored), steps.map(ObjectChange::without_warm))
    }

    /// Like `check`, without the usage of the account `ignored`.
    fn check_growth<'a>(
        &self,
        version: ApplyVersion,
        namespace: &str,
        ignored: Option<&str>,
        steps: impl Iterator<Item = ObjectChange<'a>>,
    ) -> Result<(), Rejection> {
        let used = |resource| {
            let ignored = ignored.map_or(0, |account| self.used(account, resource));
            self.used(namespace, resource).saturating_sub(ignored)
        };
        let Some(rules) = self.quotas.get(namespace) else { return Ok(()) };
        let mut growth: BTreeMap<QuotaResource, i128> = BTreeMap::new();
        let mut extended_growth = extended::Growth::new();
        for step in steps {
            check_resources_specified(version, rules, step)?;
            for (resource, amount) in growth_of(step) {
                *growth.entry(resource).or_default() += amount;
            }
            for (name, amount) in extended::growth(step.before, step.after) {
                if step.is_enforced || amount < 0 {
                    *extended_growth.entry(name).or_default() += amount;
                }
            }
        }
        for rule in rules.values() {
            self.extended.check(namespace, ignored, rule, &extended_growth)?;
            for (candidate, hard) in rule
                .hard
                .iter()
                .filter(|(limited_resource, _)| limited_resource.is_enforced_at(version))
            {
                let requested = growth.get(candidate).copied().unwrap_or_default();
                Self::check_one(rule, *candidate, used(*candidate), u128::from(*hard), requested)?;
            }
            for (resource, requested) in &growth {
                if let QuotaResource::Objects(kind) = resource
                    && let Some(hard) = rule.custom.get(kind.plural())
                {
                    Self::check_one(
                        rule,
                        *resource,
                        used(*resource),
                        u128::from(*hard),
                        *requested,
                    )?;
                }
            }
        }
        Ok(())
    }

    fn check_one(
        rule: &QuotaLimits,
        resource: QuotaResource,
        used: u128,
        hard: u128,
        requested: i128,
    ) -> Result<(), Rejection> {
        let Ok(requested) = u128::try_from(requested) else { return Ok(()) };
        if requested == 0 || used.saturating_add(requested) <= hard {
            return Ok(());
        }
        Err(Rejection::QuotaExceeded {
            quota: rule.name.clone(),
            resource: resource.to_string(),
            used: resource.format_amount(used),
            requested: resource.format_amount(requested),
            hard: resource.format_amount(hard),
        })
    }

    /// The status of a quota.
    fn status(&self, namespace: &str, name: &str) -> Option<ResourceQuotaStatus> {
        let rule = self.quotas.get(namespace)?.get(name)?;
        let hard = rule
            .hard
            .iter()
            .map(|(resource, hard)| {
                (resource.to_string(), resource.format_amount(u128::from(*hard)))
            })
            .collect();
        let used = rule.hard.iter().map(|(resource, _)| {
            (resource.to_string(), resource.format_amount(self.used(namespace, *resource)))
        });
        let mut status = ResourceQuotaStatus { hard, used: used.collect() };
        for (name, hard) in &rule.custom {
            let used = Kind::find_custom(name, true)
                .map_or(0, |kind| self.used(namespace, QuotaResource::Objects(kind)));
            status.hard.insert(format!("count/{name}"), hard.to_string());
            status.used.insert(format!("count/{name}"), used.to_string());
        }
        for (name, hard) in &rule.extended {
            let used = self.extended.used(namespace, name);
            status.hard.insert(format!("requests.{name}"), hard.to_string());
            status.used.insert(format!("requests.{name}"), used.to_string());
        }
        Some(status)
    }

    /// The quota as readers see it, with its current usage in the status.
    pub(super) fn with_status(&self, record: &Record, allows_warm: bool) -> Option<Record> {
        let mut object = record.object.clone();
        let Some(Body::ResourceQuota(quota)) = object.body.as_mut() else { return None };
        quota.status = self.status(&record.key.namespace, &record.key.name);
        if let Some(status) = quota.status.as_mut().filter(|_| allows_warm) {
            let count = self.used(&warm::account(&record.key.namespace), QuotaResource::Pods);
            status.used.insert(boss_proto::warm::QUOTA_USAGE.to_owned(), count.to_string());
            let queued =
                self.used(&warm::queue_account(&record.key.namespace), QuotaResource::Pods);
            if queued > 0 {
                status.used.insert(boss_proto::warm::QUOTA_QUEUED.to_owned(), queued.to_string());
            }
        }
        Record::new(object)
    }
}

/// Requires a pod to specify the resources that a quota limits, or it could use any amount. A pod
/// that predates the quota is exempt, because an update does not increase its usage.
fn check_resources_specified(
    version: ApplyVersion,
    rules: &BTreeMap<String, QuotaLimits>,
    change: ObjectChange<'_>,
) -> Result<(), Rejection> {
    let Some(object) = change.after.filter(|_| change.is_enforced) else { return Ok(()) };
    let before = change.before.filter(|_| version >= QUOTA_EXEMPTS_EXISTING_PODS);
    for rule in rules.values() {
        for (resource, _) in &rule.hard {
            let Some(field) = missing_field(*resource, object) else { continue };
            if before.is_some_and(|before| missing_field(*resource, before).is_some()) {
                continue;
            }
            let problem =
                format!("is missing, but quota {:?} of the namespace counts {resource}", rule.name);
            let hint = "set it, or add a LimitRange with a default";
            return Err(Rejection::invalid(field, problem, hint));
        }
    }
    Ok(())
}

fn growth_of(change: ObjectChange<'_>) -> BTreeMap<QuotaResource, i128> {
    let mut growth: BTreeMap<QuotaResource, i128> = BTreeMap::new();
    for (resource, amount) in change.after.map(measure).unwrap_or_default() {
        *growth.entry(resource).or_default() += i128::from(amount);
    }
    for (resource, amount) in change.before.map(measure).unwrap_or_default() {
        *growth.entry(resource).or_default() -= i128::from(amount);
    }
    growth.retain(|_, amount| change.is_enforced || *amount < 0);
    growth
}

/// Parses a quota. Admission rejects invalid amounts; here they count as zero.
fn parse_limits(name: &str, quota: &v1::ResourceQuota) -> QuotaLimits {
    let hard = quota.spec.iter().flat_map(|spec| &spec.hard);
    let custom = hard.clone().filter_map(|(resource, amount)| {
        Some((
            custom_resource(resource)?.to_owned(),
            QuotaResource::Pods.amount(amount).unwrap_or_default(),
        ))
    });
    let extended = hard.clone().filter_map(|(key, amount)| {
        let name = extended_resources::from_quota_key(key)?;
        Some((name.to_owned(), extended_resources::parse(amount).unwrap_or_default()))
    });
    let hard = hard.filter_map(|(resource, amount)| {
        let resource: QuotaResource = resource.parse().ok()?;
        Some((resource, resource.amount(amount).unwrap_or_default()))
    });
    QuotaLimits {
        name: name.to_owned(),
        hard: hard.collect(),
        custom: custom.collect(),
        extended: extended.collect(),
    }
}

/// Returns the name of the definition in a quota key such as `count/widgets.example.com`.
#[must_use]
pub fn custom_resource(key: &str) -> Option<&str> {
    let name = key.strip_prefix("count/")?;
    boss_proto::custom::is_group(name.split_once('.')?.1).then_some(name)
}

/// Recounts the usage from scratch, for tests.
#[cfg(test)]
fn recount<'a>(objects: impl Iterator<Item = &'a v1::Object>) -> BTreeMap<QuotaResource, u128> {
    let mut used = BTreeMap::new();
    for (resource, amount) in objects.flat_map(measure) {
        *used.entry(resource).or_default() += u128::from(amount);
    }
    used
}

#[cfg(test)]
mod tests;
