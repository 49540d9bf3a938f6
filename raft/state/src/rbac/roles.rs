//! The stored roles, and the rules that each one grants.

use std::{collections::BTreeMap, sync::Arc};

use boss_proto::{key::Key, kind::Kind, selector::LabelSelector, v1};
use rpds::RedBlackTreeMapSync;

use super::rules::Rule;
use crate::record::Record;

/// All roles.
#[derive(Debug, Clone, Default)]
pub(super) struct Roles {
    all: RedBlackTreeMapSync<Key, Arc<Role>>,
    version: Version,
}

/// Identifies one state of the roles, so that derived tables can detect that they are stale. It is
/// compared by address, not by a counter, because two diverging clones would count to the same
/// number.
#[derive(Debug, Clone, Default)]
pub(super) struct Version(Arc<u8>);

impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

#[derive(Debug)]
struct Role {
    labels: BTreeMap<String, String>,
    rules: Box<[Rule]>,
    /// The selectors of the ClusterRoles that this role aggregates.
    selectors: Box<[LabelSelector]>,
}

impl Role {
    fn from_record(record: &Record) -> Option<Self> {
        let (rules, selectors) = match record.object.body.as_ref()? {
            v1::object::Body::Role(role) => {
                (role.rules.iter().map(Rule::namespaced).collect(), Box::default())
            }
            v1::object::Body::ClusterRole(role) => {
                let selectors = role.aggregation_rule.as_ref().map(selectors).unwrap_or_default();
                (role.rules.iter().map(Rule::new).collect(), selectors.into())
            }
            _ => return None,
        };
        Some(Self { labels: record.metadata().labels.clone(), rules, selectors })
    }
}

/// Parses the selectors of an aggregation rule. Validation rejects invalid ones; here they match
/// nothing.
pub(super) fn selectors(aggregation: &v1::AggregationRule) -> Vec<LabelSelector> {
    aggregation.cluster_role_selectors.iter().filter_map(|text| text.parse().ok()).collect()
}

impl Roles {
    pub(super) fn version(&self) -> &Version {
        &self.version
    }

    /// Every rule that a role grants, with the role that contains it.
    pub(super) fn rules_of<'a>(
        &'a self,
        key: &'a Key,
    ) -> impl Iterator<Item = (&'a Key, &'a Rule)> + 'a {
        let role = self.all.get(key);
        let direct =
            role.into_iter().flat_map(move |role| role.rules.iter().map(move |rule| (key, rule)));
        let aggregated =
            role.filter(|role| !role.selectors.is_empty()).into_iter().flat_map(move |role| {
                self.rules_matching(key, move |labels| matches_any(&role.selectors, labels))
            });
        direct.chain(aggregated)
    }

    /// Every rule of the other ClusterRoles that match one of the selectors.
    pub(super) fn aggregated<'a>(
        &'a self,
        key: &'a Key,
        selectors: Vec<LabelSelector>,
    ) -> impl Iterator<Item = (&'a Key, &'a Rule)> + 'a {
        self.rules_matching(key, move |labels| matches_any(&selectors, labels))
    }

    /// The direct rules of the ClusterRoles whose labels match, except the role `excluded`.
    fn rules_matching<'a>(
        &'a self,
        excluded: &'a Key,
        matches: impl Fn(&BTreeMap<String, String>) -> bool + 'a,
    ) -> impl Iterator<Item = (&'a Key, &'a Rule)> + 'a {
        let cluster_roles = self
            .all
            .iter()
            .filter(move |(key, _)| key.kind == Kind::ClusterRole && *key != excluded);
        let matching = cluster_roles.filter(move |(_, role)| matches(&role.labels));
        matching.flat_map(|(key, role)| role.rules.iter().map(move |rule| (key, rule)))
    }

    /// The roles that can be bound in a namespace, or cluster-wide if it is empty.
    pub(super) fn bindable_in<'a>(
        &'a self,
        namespace: &'a str,
    ) -> impl Iterator<Item = &'a Key> + 'a {
        self.all
            .keys()
            .filter(move |key| key.kind == Kind::ClusterRole || key.namespace == namespace)
    }

    pub(super) fn change(&mut self, before: Option<&Record>, after: Option<&Record>) {
        let is_role = |record: &&Record| matches!(record.key.kind, Kind::Role | Kind::ClusterRole);
        if let Some(record) = before.filter(is_role) {
            self.all.remove_mut(&record.key);
            self.version = Version::default();
        }
        if let Some((record, role)) =
            after.and_then(|record| Some((record, Role::from_record(record)?)))
        {
            self.all.insert_mut(record.key.clone(), Arc::new(role));
            self.version = Version::default();
        }
    }
}

fn matches_any(selectors: &[LabelSelector], labels: &BTreeMap<String, String>) -> bool {
    selectors.iter().any(|selector| selector.matches(labels))
}
