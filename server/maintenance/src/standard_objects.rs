//! The namespaces and roles that Kubernetes clients expect. An upgrade must grant no permissions, so a role is not
//! created or extended while that would activate a stored object that no administrator has confirmed.

use boss_proto::{
    ids::Uid,
    key::Key,
    kind::{ACCESS_REVIEWS, Kind, TOKEN_REVIEWS},
    object::Resource,
    selector::LabelSelector,
    v1::{
        AggregationRule, ClusterRole, ClusterRoleBinding, Object, ObjectMeta, PolicyRule, Role,
        RoleBinding,
    },
};
use boss_raft_state::{ApplyVersion, Record, View};
use boss_server_admission::{KUBERNETES_NAMESPACES, role_confirmation::CONFIRMED};
use boss_server_controller::{
    Write,
    events::{EventType, NewEvent, reference},
};

use super::bootstrap::{allow_all_rule, metadata_named, namespace, role, rule};

/// With the value `false`, keeps `view` or `edit` from aggregating other roles.
const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const AGGREGATE_TO: &str = "rbac.authorization.k8s.io/aggregate-to-";
const READ: [&str; 3] = ["get", "list", "watch"];

#[derive(Default)]
pub(super) struct Plan {
    pub(super) writes: Vec<Write>,
    /// A warning for each object that awaits confirmation.
    pub(super) unconfirmed: Vec<NewEvent>,
}

pub(super) fn plan(view: &View) -> Plan {
    let mut plan = Plan::default();
    if view.apply_version() >= ApplyVersion::WITH_EXTENSIONS {
        for object in objects() {
            plan.create_if_missing(view, object);
        }
        for name in ["view", "edit"] {
            plan.enable_aggregation(view, name);
        }
    }
    plan
}

/// Returns the aggregation rule of a built-in role. `admin` already allows everything.
fn aggregation_rule(role: &str) -> Option<AggregationRule> {
    let sources: &[&str] = match role {
        "view" => &["view"],
        "edit" => &["edit", "view"],
        _ => return None,
    };
    let selectors = sources.iter().map(|source| format!("{AGGREGATE_TO}{source}=true"));
    Some(AggregationRule { cluster_role_selectors: selectors.collect() })
}

fn objects() -> Vec<Object> {
    let metadata = metadata_named("extension-apiserver-authentication-reader");
    let resource_names = vec!["extension-apiserver-authentication".to_owned()];
    let reader = Role {
        metadata: Some(ObjectMeta { namespace: "kube-system".to_owned(), ..metadata }),
        rules: vec![PolicyRule { resource_names, ..rule(&READ, &["configmaps"]) }],
        ..Role::default()
    };
    let roles = [
        role("cluster-admin", &[allow_all_rule()]),
        role("system:auth-delegator", &[rule(&["create"], &[TOKEN_REVIEWS, ACCESS_REVIEWS])]),
        reader.into_object(),
    ];
    KUBERNETES_NAMESPACES.into_iter().map(namespace).chain(roles).collect()
}

impl Plan {
    fn create_if_missing(&mut self, view: &View, mut object: Object) {
        let Some(key) = object.key().filter(|key| view.get(key).is_none()) else { return };
        let namespace = view.get(&Key::cluster(Kind::Namespace, &*key.namespace));
        if namespace.is_some_and(|namespace| namespace.is_terminating()) {
            return;
        }
        let bindings =
            view.list(Kind::ClusterRoleBinding, None).chain(view.list(Kind::RoleBinding, None));
        let bindings = bindings.map(|record| &**record).filter(|binding| grants(binding, &key));
        if self.are_confirmed(bindings, &format!("the role {} is not created", key.name))
            && let Some(metadata) = object.metadata_mut()
        {
            metadata.uid = Uid::random().to_string();
            self.writes.push(Write::create(object));
        }
    }

    fn enable_aggregation(&mut self, view: &View, name: &str) {
        let Some(stored) = view.get(&Key::cluster(Kind::ClusterRole, name)) else { return };
        let (Some(role), Some(rule)) =
            (ClusterRole::from_object(&stored.object), aggregation_rule(name))
        else {
            return;
        };
        if role.aggregation_rule.is_some()
            || has_annotation(stored, AUTOUPDATE, "false")
            || stored.is_terminating()
        {
            return;
        }
        let selectors: Vec<LabelSelector> =
            rule.cluster_role_selectors.iter().filter_map(|text| text.parse().ok()).collect();
        let roles = view.list(Kind::ClusterRole, None).map(|record| &**record);
        let sources = roles.filter(|role| {
            selectors.iter().any(|selector| selector.matches(&role.metadata().labels))
        });
        if self.are_confirmed(sources, &format!("the role {name} aggregates no roles")) {
            self.writes.push(Write::update(
                stored,
                ClusterRole { aggregation_rule: Some(rule), ..role.clone() },
            ));
        }
    }

    /// Returns whether all objects are confirmed, and adds a warning for each one that is not.
    fn are_confirmed<'a>(
        &mut self,
        objects: impl Iterator<Item = &'a Record>,
        consequence: &str,
    ) -> bool {
        let before = self.unconfirmed.len();
        for record in objects.filter(|record| !has_annotation(record, CONFIRMED, "true")) {
            let message = format!(
                "{consequence}, because {} would grant new permissions: delete it, or annotate it with {CONFIRMED}=true",
                record.key
            );
            tracing::warn!("{message}");
            self.unconfirmed.push(NewEvent {
                involved_object: reference(record),
                source: "bootstrap",
                reason: "ConfirmationRequired",
                message,
                event_type: EventType::Warning,
            });
        }
        self.unconfirmed.len() == before
    }
}

fn has_annotation(record: &Record, key: &str, expected: &str) -> bool {
    record.metadata().annotations.get(key).is_some_and(|value| value == expected)
}

fn grants(binding: &Record, role: &Key) -> bool {
    let namespaced =
        RoleBinding::from_object(&binding.object).and_then(|binding| binding.role_ref.as_ref());
    let target =
        namespaced.or_else(|| ClusterRoleBinding::from_object(&binding.object)?.role_ref.as_ref());
    target.is_some_and(|target| target.kind == role.kind.as_str() && target.name == role.name)
        && (role.namespace.is_empty() || role.namespace == binding.key.namespace)
}

#[cfg(test)]
mod tests {
    use boss_proto::manifest;
    use boss_server_fixtures::registry_at_version;

    use super::*;

    /// Returns the numbers of writes and of warnings, without and with the confirmation.
    fn counts(stored: &str) -> [(usize, usize); 2] {
        ["{}", "{boss.dev/confirmed: 'true'}"].map(|annotations| {
            let plan = plan(&registry_at_version(
                ApplyVersion::WITH_EXTENSIONS.number(),
                manifest::from_yaml(&stored.replace("ANNOTATIONS", annotations)).unwrap(),
            ));
            (plan.writes.len(), plan.unconfirmed.len())
        })
    }

    #[test]
    fn a_role_that_a_stored_binding_names_is_created_only_after_confirmation() {
        let stored = "apiVersion: boss.dev/v1
kind: ClusterRoleBinding
metadata: {name: ci, annotations: ANNOTATIONS}
roleRef: {kind: ClusterRole, name: cluster-admin}";
        assert_eq!(counts(stored), [(objects().len() - 1, 1), (objects().len(), 0)]);
    }

    #[test]
    fn a_stored_role_is_aggregated_only_after_confirmation() {
        let stored = "apiVersion: boss.dev/v1
kind: ClusterRole
metadata: {name: edit}
---
apiVersion: boss.dev/v1
kind: ClusterRole
metadata: {name: more, annotations: ANNOTATIONS, labels: {rbac.authorization.k8s.io/aggregate-to-view: 'true'}}";
        assert_eq!(counts(stored), [(objects().len(), 1), (objects().len() + 1, 0)]);
    }
}
