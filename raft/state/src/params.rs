//! The index of the ConfigMaps that admission policies use as parameters. A change of one affects
//! the admission of other objects, like a change of the policy itself. The index is derived from
//! the policies.

use boss_proto::{key::Key, kind::Kind, v1::object::Body};
use rpds::RedBlackTreeMapSync;

use super::record::Record;

/// The name and namespace of a ConfigMap. An empty namespace means the namespace of the object
/// being admitted.
type ParamsRef = (String, String);

/// The number of policies that reference each ConfigMap.
#[derive(Debug, Clone)]
pub(super) struct Params(RedBlackTreeMapSync<ParamsRef, usize>);

impl Default for Params {
    fn default() -> Self {
        Self(RedBlackTreeMapSync::new_sync())
    }
}

impl Params {
    /// Updates the index for the change of one object. Other kinds are ignored.
    pub(super) fn change(&mut self, before: Option<&Record>, after: Option<&Record>) {
        if let Some(reference) = before.and_then(params_ref) {
            match self.0.get(&reference).copied() {
                Some(count) if count > 1 => self.0.insert_mut(reference, count - 1),
                _ => drop(self.0.remove_mut(&reference)),
            }
        }
        if let Some(reference) = after.and_then(params_ref) {
            let count = self.0.get(&reference).copied().unwrap_or_default();
            self.0.insert_mut(reference, count + 1);
        }
    }

    /// The namespace whose admission a ConfigMap affects, or an empty string for all namespaces.
    /// `None` if no policy references it.
    pub(super) fn scope<'k>(&self, key: &'k Key) -> Option<&'k str> {
        if key.kind != Kind::ConfigMap || self.0.is_empty() {
            return None;
        }
        let is_referenced =
            |namespace: &str| self.0.contains_key(&(key.name.clone(), namespace.to_owned()));
        // A policy that names the namespace explicitly may admit objects of any namespace.
        if is_referenced(&key.namespace) {
            Some("")
        } else {
            is_referenced("").then_some(&*key.namespace)
        }
    }
}

fn params_ref(record: &Record) -> Option<ParamsRef> {
    match &record.object.body {
        Some(Body::AdmissionPolicy(policy)) => {
            let params = policy.spec.as_ref()?.params.as_ref()?;
            Some((params.name.clone(), params.namespace.clone()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{AdmissionPolicy, AdmissionPolicySpec, ObjectMeta, PolicyParams};

    use super::*;

    fn policy(name: &str, namespace: &str, map: &str) -> Record {
        let metadata = Some(ObjectMeta { name: name.into(), ..ObjectMeta::default() });
        let params = Some(PolicyParams { namespace: namespace.into(), name: map.into() });
        let spec = Some(AdmissionPolicySpec { params, ..AdmissionPolicySpec::default() });
        Record::new(AdmissionPolicy { metadata, spec, ..AdmissionPolicy::default() }.into())
            .unwrap()
    }

    #[test]
    fn the_scope_of_a_config_map_follows_the_policies_that_reference_it() {
        let mut params = Params::default();
        let scope = |params: &Params, namespace, name| {
            params.scope(&Key::new(Kind::ConfigMap, namespace, name)).map(str::to_owned)
        };
        assert_eq!(scope(&params, "a", "m"), None);
        let own = policy("p1", "", "m");
        let fixed = policy("p2", "a", "m");
        params.change(None, Some(&own));
        assert_eq!(scope(&params, "a", "m").as_deref(), Some("a"));
        assert_eq!(scope(&params, "b", "m").as_deref(), Some("b"));
        assert_eq!(scope(&params, "a", "other"), None);
        params.change(None, Some(&fixed));
        assert_eq!(scope(&params, "a", "m").as_deref(), Some(""));
        params.change(None, Some(&policy("p3", "a", "m")));
        params.change(Some(&fixed), None);
        assert_eq!(
            scope(&params, "a", "m").as_deref(),
            Some(""),
            "another policy still references it"
        );
        params.change(Some(&own), Some(&policy("p1", "", "n")));
        assert_eq!(
            (scope(&params, "b", "m"), scope(&params, "b", "n").as_deref()),
            (None, Some("b"))
        );
        assert_eq!(params.scope(&Key::new(Kind::Secret, "b", "n")), None);
    }
}
