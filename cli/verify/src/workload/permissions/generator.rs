//! Chooses a tenant's next policy change and request, from a seed and the existing roles and
//! bindings. Pure.

use std::collections::BTreeSet;

use crate::{
    checkers::generate::Random,
    history::{AccessRequest, ObjectRef, PolicyChange, Role, Rule, Verb},
};

/// The config maps that exist in both namespaces from the start.
pub(super) const CONFIG_MAPS: [&str; 2] = ["a", "b"];

/// The roles and bindings that exist for one tenant.
pub(super) struct TenantPolicy {
    name: String,
    namespaces: [String; 2],
    existing: BTreeSet<ObjectRef>,
}

impl TenantPolicy {
    /// Creates the state of a tenant without roles or bindings.
    pub(super) fn new(name: String, namespaces: [String; 2]) -> Self {
        Self { name, namespaces, existing: BTreeSet::new() }
    }

    /// Chooses a change of one role or binding. The first two grant the tenant everything in the
    /// first namespace.
    pub(super) fn next(&self, random: &mut Random) -> PolicyChange {
        let [_, aggregated, aggregating] = self.roles();
        let [first_binding, second_binding, cluster_binding] = self.bindings();
        match (self.existing.len(), random.below(6)) {
            (0, _) => {
                let rules = vec![Rule { verbs: Verb::ALL.to_vec(), names: Vec::new() }];
                let [role, ..] = self.roles();
                PolicyChange::Role {
                    object_ref: role,
                    definition: Some(Role { rules, ..Role::default() }),
                }
            }
            (1, _) => self.bind(first_binding, &self.roles()[..1], random),
            (_, 0) => self.write(
                self.roles()[0].clone(),
                Role { rules: rules(random), ..Role::default() },
                random,
            ),
            (_, 1) => {
                let aggregation_label = (random.below(3) > 0).then(|| self.name.clone());
                self.write(
                    aggregated,
                    Role { rules: rules(random), aggregation_label, aggregation_selector: None },
                    random,
                )
            }
            (_, 2) => {
                let aggregation_selector = Some(self.name.clone());
                self.write(
                    aggregating,
                    Role { rules: Vec::new(), aggregation_label: None, aggregation_selector },
                    random,
                )
            }
            (_, 3) => self.bind(first_binding, &self.roles(), random),
            (_, 4) => self.bind(second_binding, &[aggregated, aggregating], random),
            _ => self.bind(cluster_binding, &[aggregated, aggregating], random),
        }
    }

    /// Returns whether the object of a change already exists.
    pub(super) fn exists(&self, change: &PolicyChange) -> bool {
        key(change).is_some_and(|object_ref| self.existing.contains(&object_ref))
    }

    /// Records that a change was applied.
    pub(super) fn record(&mut self, change: &PolicyChange) {
        let is_deletion = matches!(
            change,
            PolicyChange::Role { definition: None, .. }
                | PolicyChange::Binding { granted_role: None, .. }
        );
        let Some(object_ref) = key(change) else { return };
        if is_deletion {
            self.existing.remove(&object_ref);
        } else {
            self.existing.insert(object_ref);
        }
    }

    /// Returns the tenant's roles: a role in the first namespace and two cluster roles. `-whole`
    /// aggregates `-part` if `-part` has the aggregation label.
    fn roles(&self) -> [ObjectRef; 3] {
        let object_ref = |namespace: &str, suffix| {
            let name = format!("{}{suffix}", self.name);
            ObjectRef { namespace: namespace.to_owned(), name }
        };
        [object_ref(&self.namespaces[0], ""), object_ref("", "-part"), object_ref("", "-whole")]
    }

    /// Returns the tenant's bindings: one in each namespace, and a cluster-wide one.
    fn bindings(&self) -> [ObjectRef; 3] {
        let [first, second] = &self.namespaces;
        [first, second, ""]
            .map(|namespace| ObjectRef { namespace: namespace.to_owned(), name: self.name.clone() })
    }

    fn write(&self, object_ref: ObjectRef, role: Role, random: &mut Random) -> PolicyChange {
        let exists = self.existing.contains(&key_of_role(&object_ref));
        let definition = (!exists || random.below(5) > 0).then_some(role);
        PolicyChange::Role { object_ref, definition }
    }

    fn bind(
        &self,
        object_ref: ObjectRef,
        roles: &[ObjectRef],
        random: &mut Random,
    ) -> PolicyChange {
        let exists = self.existing.contains(&key_of_binding(&object_ref));
        let granted_role = (!exists).then(|| roles[random.below(roles.len())].clone());
        PolicyChange::Binding { object_ref, granted_role }
    }
}

/// Returns a key that distinguishes a role from a binding of the same name.
fn key(change: &PolicyChange) -> Option<ObjectRef> {
    match change {
        PolicyChange::Role { object_ref, .. } => Some(key_of_role(object_ref)),
        PolicyChange::Binding { object_ref, .. } => Some(key_of_binding(object_ref)),
        PolicyChange::Revoked => None,
    }
}

fn key_of_role(object_ref: &ObjectRef) -> ObjectRef {
    ObjectRef { namespace: object_ref.namespace.clone(), name: format!("role {}", object_ref.name) }
}

fn key_of_binding(object_ref: &ObjectRef) -> ObjectRef {
    ObjectRef {
        namespace: object_ref.namespace.clone(),
        name: format!("binding {}", object_ref.name),
    }
}

/// Chooses one or two rules, some of which are restricted to a name.
fn rules(random: &mut Random) -> Vec<Rule> {
    let rule = |random: &mut Random| {
        let first = random.below(Verb::ALL.len());
        let verbs = (0..=random.below(3))
            .map(|offset| Verb::ALL[(first + offset) % Verb::ALL.len()])
            .collect();
        let names = match random.below(3) {
            0 => vec![CONFIG_MAPS[random.below(CONFIG_MAPS.len())].to_owned()],
            _ => Vec::new(),
        };
        Rule { verbs, names }
    };
    (0..=random.below(2)).map(|_| rule(random)).collect()
}

/// Chooses a tenant's next request. A create gets a name that was never used.
pub(super) fn next_request(
    namespaces: &[String; 2],
    unique_id: u64,
    random: &mut Random,
) -> AccessRequest {
    let verb = Verb::ALL[random.below(Verb::ALL.len())];
    let name = match verb {
        Verb::List => String::new(),
        Verb::Create => format!("c-{unique_id}"),
        Verb::Get | Verb::Update => CONFIG_MAPS[random.below(CONFIG_MAPS.len())].to_owned(),
    };
    // Prefer the namespace in which the first role applies.
    let namespace = namespaces[usize::from(random.below(3) == 0)].clone();
    AccessRequest { verb, target: ObjectRef { namespace, name } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::authorizer::Policy;

    #[test]
    fn every_verb_is_both_allowed_and_denied_in_each_namespace() {
        let namespaces = ["x".to_owned(), "y".to_owned()];
        let mut random = Random(7);
        let mut seen = BTreeSet::new();
        for tenant in 0..200 {
            let mut tenant_policy =
                TenantPolicy::new(format!("tenant-{tenant}"), namespaces.clone());
            let mut changes = Vec::new();
            for _ in 0..10 {
                let change = tenant_policy.next(&mut random);
                let is_removal = matches!(
                    change,
                    PolicyChange::Role { definition: None, .. }
                        | PolicyChange::Binding { granted_role: None, .. }
                );
                assert!(
                    !is_removal || tenant_policy.exists(&change),
                    "{change:?} deletes an object that does not exist"
                );
                tenant_policy.record(&change);
                changes.push(change);
                let mut reference = Policy::default();
                changes.iter().for_each(|change| reference.apply(change));
                let request = next_request(&namespaces, 1, &mut random);
                seen.insert((
                    request.target.namespace == "x",
                    request.verb.as_str(),
                    reference.allows(&request),
                ));
            }
        }
        assert_eq!(
            seen.len(),
            2 * Verb::ALL.len() * 2,
            "each verb is allowed and denied in both namespaces: {seen:?}"
        );
    }
}
