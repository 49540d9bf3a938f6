//! Maintains the built-in objects: namespaces, roles, bindings and classes. Creates those that are
//! missing, and restores the permissions that Boss itself needs.

use std::time::Duration;

use boss_policy::profile;
use boss_proto::{
    ids::Uid,
    kind::Kind,
    object::Resource,
    v1::{
        ClusterRole, ClusterRoleBinding, Namespace, Object, ObjectMeta, PolicyRule, PriorityClass,
        RoleRef, RuntimeClass, Subject,
    },
};
use boss_raft_state::{ApplyVersion, Outcome, Rejection, View};
use boss_server_admission::{DEFAULT_NAMESPACE, priority::BUILT_IN, runtime};
use boss_server_controller::{
    Changes, Controller, Error, Leader, NextRun, Write, events::Recorder,
};
use boss_server_objects::SYSTEM_NAMESPACE;

use super::standard_objects;

/// The initial and the longest interval between checks of the apply version. A new cluster raises
/// the version immediately, while an upgrade takes longer.
const VERSION_INTERVAL: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));

/// Maintains the built-in objects.
pub(crate) struct Bootstrap {
    leader: Leader,
    changes: Changes,
    events: Recorder,
    version_poll_interval: Duration,
}

impl Bootstrap {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, events: Recorder) -> Self {
        let changes = leader.changes(&[
            Kind::Namespace,
            Kind::ClusterRole,
            Kind::ClusterRoleBinding,
            Kind::PriorityClass,
            Kind::RuntimeClass,
            Kind::Role,
            Kind::RoleBinding,
        ]);
        Self { leader, changes, events, version_poll_interval: VERSION_INTERVAL.0 }
    }
}

impl Controller for Bootstrap {
    const NAME: &'static str = "bootstrap";
    const REPORTS_REJECTIONS: bool = true;

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let standard = standard_objects::plan(&view);
        for event in standard.unconfirmed {
            self.events.record(event);
        }
        let mut writes = repairs(&view);
        writes.extend(standard.writes);
        for outcome in self.leader.write(writes).await? {
            match outcome {
                // A concurrent write won, and its change triggers another reconcile.
                Outcome::Rejected(
                    Rejection::AlreadyExists { .. }
                    | Rejection::Conflict { .. }
                    | Rejection::NotFound,
                ) => {}
                Outcome::Rejected(rejection) => {
                    return Err(Error::Refused {
                        subject: "a built-in object".to_owned(),
                        reason: rejection.to_string(),
                    });
                }
                _ => {}
            }
        }
        // Poll, because raising the version changes no watched object but enables more built-in
        // objects.
        let has_all = view.apply_version() >= ApplyVersion::WITH_EXTENSIONS;
        self.version_poll_interval =
            self.version_poll_interval.mul_f32(1.2).min(VERSION_INTERVAL.1);
        Ok(if has_all { NextRun::OnChange } else { NextRun::Within(self.version_poll_interval) })
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

/// Returns the writes that create missing objects and restore modified system roles.
fn repairs(view: &View) -> Vec<Write> {
    // Older servers would store these kinds as empty objects.
    let has_classes = view.apply_version() >= ApplyVersion::WITH_SERVICES;
    let classes = priority_classes().into_iter().filter(|_| has_classes);
    let has_runtimes = view.apply_version() >= ApplyVersion::WITH_LARGE_OBJECTS;
    let runtimes = runtime_classes().into_iter().filter(|_| has_runtimes);
    built_in_objects()
        .into_iter()
        .chain(classes)
        .chain(runtimes)
        .filter_map(|object| repair(view, object))
        .collect()
}

fn repair(view: &View, mut object: Object) -> Option<Write> {
    let key = object.key()?;
    let Some(stored) = view.get(&key) else {
        object.metadata_mut()?.uid = Uid::random().to_string();
        return Some(Write::create(object));
    };
    let desired = ClusterRole::from_object(&object)?;
    let current = ClusterRole::from_object(&stored.object)?;
    // Administrators may customize the other roles.
    let is_managed = key.name.starts_with("system:") || matches_earlier_build(current, desired);
    if !is_managed || current.rules == desired.rules || stored.is_terminating() {
        return None;
    }
    let mut repaired = current.clone();
    repaired.rules.clone_from(&desired.rules);
    Some(Write::update(stored, repaired))
}

/// Returns whether a user-facing role is exactly as an earlier build created it. Such a role was
/// not customized, so it can be upgraded.
fn matches_earlier_build(current: &ClusterRole, desired: &ClusterRole) -> bool {
    let latest_rules_without = |names: &[&str]| {
        let mut rules = desired.rules.clone();
        for resources in rules.iter_mut().map(|rule| &mut rule.resources) {
            resources.retain(|resource| resource != WEBHOOKS && !names.contains(&&**resource));
        }
        rules.retain(|rule| !rule.resources.is_empty() || !rule.non_resource_paths.is_empty());
        rules
    };
    let previous_rules_without =
        |names: &[&str]| latest_rules_without(&[names, &[RESIZE]].concat());
    let current_rules_without =
        |names: &[&str]| previous_rules_without(&[names, &[STORAGE_SNAPSHOTS]].concat());
    let rules_without =
        |names: &[&str]| current_rules_without(&[names, ADDED_FOR_SANDBOXES].concat());
    let older_rules_without = |names: &[&str]| rules_without(&[names, ADDED_FOR_TENANTS].concat());
    let before_tenants = older_rules_without(&[]);
    // Before Services existed.
    let before_services = older_rules_without(ADDED_WITH_SERVICES);
    // Before workloads existed.
    let before_workloads =
        older_rules_without(&[ADDED_WITH_WORKLOADS, ADDED_WITH_SERVICES].concat());
    let rules =
        older_rules_without(&[ADDED_WITH_WORKLOADS, ADDED_WITH_SERVICES, &["leases"]].concat());
    // `rules` is the role from before leases existed. Even older builds granted `/cluster/*`, which
    // allowed downloading the whole registry.
    let mut with_cluster_wildcard = rules.clone();
    for path in with_cluster_wildcard
        .iter_mut()
        .flat_map(|rule| &mut rule.non_resource_paths)
        .filter(|path| *path == CLUSTER_STATUS)
    {
        "/cluster/*".clone_into(path);
    }
    // An early `credentials` role could delete revocations, which makes credentials valid again.
    let mut with_delete = rules.clone();
    for rule in with_delete.iter_mut().filter(|rule| rule.resources == [REVOCATIONS]) {
        rule.verbs = to_strings(&WRITE);
    }
    [
        latest_rules_without(&[]),
        previous_rules_without(&[]),
        current_rules_without(&[]),
        current_rules_without(ADDED_WITH_EXTENSIONS),
        rules_without(&[]),
        before_tenants,
        before_services,
        before_workloads,
        rules,
        with_cluster_wildcard,
        with_delete,
    ]
    .contains(&current.rules)
}

fn built_in_objects() -> Vec<Object> {
    let namespaces = [DEFAULT_NAMESPACE, SYSTEM_NAMESPACE].map(namespace);
    namespaces.into_iter().chain(roles()).chain(bindings()).collect()
}

pub(super) fn namespace(name: &str) -> Object {
    let labels = [(profile::VERSION_LABEL.to_owned(), profile::VERSION.to_owned())].into();
    Namespace {
        metadata: Some(ObjectMeta { labels, ..metadata_named(name) }),
        ..Default::default()
    }
    .into_object()
}

/// Returns the built-in priority classes.
fn priority_classes() -> [Object; 2] {
    BUILT_IN.map(|(name, value, description)| {
        let class = PriorityClass {
            metadata: Some(metadata_named(name)),
            value,
            description: description.to_owned(),
            preemption_policy: "PreemptLowerPriority".to_owned(),
            ..PriorityClass::default()
        };
        class.into_object()
    })
}

fn runtime_classes() -> [Object; 2] {
    runtime::BUILT_IN.map(|(name, handler, isolation)| {
        let class = RuntimeClass {
            metadata: Some(metadata_named(name)),
            handler: handler.to_owned(),
            isolation: isolation.to_string(),
            ..RuntimeClass::default()
        };
        class.into_object()
    })
}

pub(super) fn metadata_named(name: &str) -> ObjectMeta {
    ObjectMeta { name: name.to_owned(), ..Default::default() }
}

const READ: [&str; 3] = ["get", "list", "watch"];
const WRITE: [&str; 4] = ["create", "update", "patch", "delete"];
const NETWORK_POLICIES: &str = "networkpolicies";
/// The resources that the roles lacked before apply version 9.
const ADDED_FOR_SANDBOXES: &[&str] = &[
    BUILDS[0],
    BUILDS[1],
    BUILDS[2],
    NETWORK_POLICIES,
    "runtimeclasses",
    "sandboxpools",
    SNAPSHOTS,
    CLAIM,
    "endpoints",
    "endpointslices",
    "ingressclasses",
];
/// The resources that the roles lacked before apply version 11.
const ADDED_WITH_EXTENSIONS: &[&str] =
    &[BUILDS[0], BUILDS[1], BUILDS[2], "endpoints", "endpointslices", "ingressclasses"];
/// Not granted to `view`, because `get` on a snapshot gives access to its files.
const SNAPSHOTS: &str = "podsnapshots";
/// Added with apply version 13, and not granted to `view` either.
const STORAGE_SNAPSHOTS: &str = "storagesnapshots";
const BUILDS: [&str; 3] = ["builds", "buildcacheentries", "imagetags"];
const CLAIM: &str = "sandboxpools/claim";
/// Added with apply version 16.
const RESIZE: &str = "pods/resize";
/// Added with apply version 17. Not granted to `view`, because a URL may contain a token.
const WEBHOOKS: &str = "lifecyclewebhooks";
const REVOCATIONS: &str = "revocations";
/// The resources with which users run workloads.
const WORKLOADS: [&str; 18] = [
    "pods",
    "configmaps",
    "serviceaccounts",
    "leases",
    "deployments",
    "replicasets",
    "jobs",
    "cronjobs",
    "daemonsets",
    "statefulsets",
    "controllerrevisions",
    "services",
    "persistentvolumeclaims",
    "ingresses",
    "horizontalpodautoscalers",
    "poddisruptionbudgets",
    NETWORK_POLICIES,
    "sandboxpools",
];
/// The subresources for running commands in pods. The caller also needs access to everything that
/// the pod references.
const EXEC: [&str; 2] = ["pods/exec", "pods/attach"];
/// The resources that the roles lacked before apply version 8.
const ADDED_FOR_TENANTS: &[&str] =
    &["secrets", "resourcequotas", "limitranges", "poddisruptionbudgets", "storageclasses"];
/// The resources that were added together with Services.
const ADDED_WITH_SERVICES: &[&str] = &[
    "statefulsets",
    "controllerrevisions",
    "services",
    "persistentvolumeclaims",
    "ingresses",
    "horizontalpodautoscalers",
    "priorityclasses",
    SCALE[2],
    EXEC[0],
    EXEC[1],
];
/// The resources that were added with workloads, after the first release with leases.
const ADDED_WITH_WORKLOADS: &[&str] =
    &["deployments", "replicasets", "jobs", "cronjobs", "daemonsets", SCALE[0], SCALE[1]];
/// The scale subresources.
const SCALE: [&str; 3] = ["deployments/scale", "replicasets/scale", "statefulsets/scale"];
/// The path of the control plane's status. Not a wildcard, because its sibling path downloads the
/// whole registry.
const CLUSTER_STATUS: &str = "/cluster/status";
/// The resources that users may only read.
const READ_ONLY: [&str; 12] = [
    "pods/status",
    "events",
    "namespaces",
    "nodes",
    "priorityclasses",
    "resourcequotas",
    "limitranges",
    "storageclasses",
    "runtimeclasses",
    "endpoints",
    "endpointslices",
    "ingressclasses",
];

fn roles() -> [Object; 6] {
    let read_all = [&WORKLOADS[..], &READ_ONLY[..], &BUILDS[..]].concat();
    let view = [rule(&READ, &read_all), rule(&["get"], &["pods/log"]), cluster_status_rule()];
    let write = [
        rule(&WRITE, &[&WORKLOADS[..], &SCALE].concat()),
        rule(&["create"], &EXEC),
        rule(&["create"], &[CLAIM]),
        rule(&["get", "update", "patch"], &[RESIZE]),
        rule(&WRITE, &BUILDS),
        rule(&[&READ[..], &WRITE].concat(), &[SNAPSHOTS, STORAGE_SNAPSHOTS, WEBHOOKS]),
    ];
    // No `get`: an upgrade would reveal every Secret to subjects already bound to the role.
    let edit = [&view[..], &write, &[rule(&WRITE, &["secrets"])]].concat();
    // For revoking leaked credentials. None of these rules allows reading, creating or restoring a
    // credential.
    let credentials = [
        rule(&READ, &[REVOCATIONS, "signingkeys", "sealingkeys"]),
        rule(&["create", "update", "patch"], &[REVOCATIONS]),
        rule(&["update", "patch"], &["signingkeys", "sealingkeys"]),
    ];
    let node = [
        rule(&READ, &["pods", "nodes", "services"]),
        rule(&["create", "update", "delete"], &["nodes"]),
        rule(&["update"], &["nodes/status", "pods/status"]),
        // The node restriction also requires proof that the sandbox is removed.
        rule(&["delete"], &["pods"]),
        // Restricted in the same way to the claims stored on the node.
        rule(&READ, &["persistentvolumeclaims"]),
        rule(&["delete"], &["persistentvolumeclaims"]),
        rule(&["update"], &["persistentvolumeclaims/status"]),
        rule(&["get", "create"], &["events"]),
        // The node authorizer limits these to objects that the node's pods reference.
        rule(&["get"], &["secrets", "configmaps"]),
        // The node authorizer limits these to tokens bound to the node's pods.
        rule(&["create"], &["serviceaccounts/token"]),
    ];
    [
        role("admin", &[allow_all_rule()]),
        role("credentials", &credentials),
        role("edit", &edit),
        role("view", &view),
        role("system:node", &node),
        role("system:server", &[allow_all_rule()]),
    ]
}

fn bindings() -> [Object; 3] {
    [
        group_binding("system:admins", "admin"),
        group_binding("system:nodes", "system:node"),
        group_binding("system:servers", "system:server"),
    ]
}

pub(super) fn rule(verbs: &[&str], resources: &[&str]) -> PolicyRule {
    PolicyRule { verbs: to_strings(verbs), resources: to_strings(resources), ..Default::default() }
}

pub(super) fn allow_all_rule() -> PolicyRule {
    PolicyRule { non_resource_paths: to_strings(&["*"]), ..rule(&["*"], &["*"]) }
}

/// Returns the rule that allows reading the control plane's status.
fn cluster_status_rule() -> PolicyRule {
    PolicyRule {
        verbs: to_strings(&["get"]),
        non_resource_paths: to_strings(&[CLUSTER_STATUS]),
        ..Default::default()
    }
}

fn to_strings(strings: &[&str]) -> Vec<String> {
    strings.iter().map(|text| (*text).to_owned()).collect()
}

pub(super) fn role(name: &str, rules: &[PolicyRule]) -> Object {
    ClusterRole {
        metadata: Some(metadata_named(name)),
        rules: rules.to_vec(),
        ..Default::default()
    }
    .into_object()
}

/// Binds a group to a role. The binding is named after the group, because operators search by
/// subject.
fn group_binding(group: &str, role: &str) -> Object {
    let subject = Subject {
        kind: "Group".to_owned(),
        name: group.to_owned(),
        namespace: String::new(),
        ..Default::default()
    };
    let role_ref = RoleRef {
        kind: Kind::ClusterRole.to_string(),
        name: role.to_owned(),
        ..Default::default()
    };
    let binding = ClusterRoleBinding {
        metadata: Some(metadata_named(group)),
        role_ref: Some(role_ref),
        subjects: vec![subject],
        ..Default::default()
    };
    binding.into_object()
}

#[cfg(test)]
mod tests {
    use boss_proto::{key::Key, v1::object::Body};
    use boss_server_fixtures::registry_with;

    use super::*;

    #[test]
    fn an_empty_registry_gets_every_built_in_object_once() {
        let writes = repairs(&View::default());
        assert_eq!(writes.len(), built_in_objects().len());
        let mut keys: Vec<_> = built_in_objects().iter().filter_map(Object::key).collect();
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), built_in_objects().len());
    }

    #[test]
    fn every_binding_names_a_built_in_role() {
        for object in built_in_objects() {
            if let Some(Body::ClusterRoleBinding(binding)) = object.body {
                let role = binding.role_ref.expect("built-in bindings have a role").name;
                assert!(
                    built_in_objects().iter().any(|object| object.key() == Some(Key::cluster(Kind::ClusterRole, &*role))),
                    "{role}"
                );
            }
        }
    }

    #[test]
    fn the_view_and_edit_roles_cannot_download_the_registry() {
        for object in roles() {
            let role = ClusterRole::from_object(&object).expect("the object is a ClusterRole");
            let name = role.metadata.as_ref().expect("the role has metadata").name.clone();
            let paths: Vec<_> =
                role.rules.iter().flat_map(|rule| &rule.non_resource_paths).collect();
            if ["view", "edit"].contains(&name.as_str()) {
                assert_eq!(paths, ["/cluster/status"], "{name}");
            }
        }
    }

    #[test]
    fn a_role_of_an_earlier_build_is_upgraded_and_a_customized_one_is_kept() {
        const BEFORE_LEASES: &[&str] = &[
            "pods",
            "configmaps",
            "serviceaccounts",
            "pods/status",
            "events",
            "namespaces",
            "nodes",
        ];
        const BEFORE_WORKLOADS: &[&str] = &[
            "pods",
            "configmaps",
            "serviceaccounts",
            "leases",
            "pods/status",
            "events",
            "namespaces",
            "nodes",
        ];
        let current_resources = [&WORKLOADS[..], &READ_ONLY[..], &BUILDS[..]].concat();
        let view_with = |resources: &[&str], paths: &[&str], verbs: &[&str]| {
            let state = PolicyRule {
                verbs: to_strings(verbs),
                non_resource_paths: to_strings(paths),
                ..PolicyRule::default()
            };
            let rules = vec![
                rule(&["get", "list", "watch"], resources),
                rule(&["get"], &["pods/log"]),
                state,
            ];
            registry_with([ClusterRole {
                metadata: Some(metadata_named("view")),
                rules,
                ..Default::default()
            }])
        };
        let repair_count = |view: View| repairs(&view).len() - count_built_ins_except("view");
        assert_eq!(
            repair_count(view_with(BEFORE_LEASES, &["/cluster/*"], &["get"])),
            1,
            "the first builds granted too much"
        );
        assert_eq!(
            repair_count(view_with(BEFORE_LEASES, &["/cluster/status"], &["get"])),
            1,
            "a role from before leases is upgraded"
        );
        assert_eq!(
            repair_count(view_with(BEFORE_WORKLOADS, &["/cluster/status"], &["get"])),
            1,
            "a role from before workloads is upgraded"
        );
        let before_services: Vec<&str> = current_resources
            .iter()
            .copied()
            .filter(|name| !ADDED_WITH_SERVICES.contains(name) && !ADDED_FOR_TENANTS.contains(name))
            .filter(|name| !ADDED_FOR_SANDBOXES.contains(name))
            .collect();
        assert_eq!(
            repair_count(view_with(&before_services, &["/cluster/status"], &["get"])),
            1,
            "a role from before Services is upgraded"
        );
        assert_eq!(repair_count(view_with(&current_resources, &["/cluster/status"], &["get"])), 0);
        assert_eq!(
            repair_count(view_with(BEFORE_LEASES, &["/cluster/*"], &["*"])),
            0,
            "customized verbs are kept"
        );
        assert_eq!(
            repair_count(view_with(BEFORE_LEASES, &["/cluster/*", "/audit"], &["get"])),
            0,
            "customized paths are kept"
        );
        assert_eq!(
            repair_count(view_with(&["pods"], &["/cluster/status"], &["get"])),
            0,
            "customized resources are kept"
        );
    }

    #[test]
    fn the_credentials_role_of_an_earlier_build_loses_the_permission_to_delete_revocations() {
        let view_with = |verbs: &[&str]| {
            let rules = vec![
                rule(&READ, &["revocations", "signingkeys", "sealingkeys"]),
                rule(verbs, &["revocations"]),
                rule(&["update", "patch"], &["signingkeys", "sealingkeys"]),
            ];
            registry_with([ClusterRole {
                metadata: Some(metadata_named("credentials")),
                rules,
                ..Default::default()
            }])
        };
        let repair_count =
            |view: View| repairs(&view).len() - count_built_ins_except("credentials");
        assert_eq!(repair_count(view_with(&["create", "update", "patch", "delete"])), 1);
        assert_eq!(
            repair_count(view_with(&["create", "update", "patch"])),
            0,
            "the role is already current"
        );
        assert_eq!(repair_count(view_with(&["create", "delete"])), 0, "customized verbs are kept");
    }

    #[test]
    fn edit_writes_secrets_and_reads_its_quota_but_no_secret_also_after_an_upgrade() {
        let is_edit =
            |object: &Object| object.key() == Some(Key::cluster(Kind::ClusterRole, "edit"));
        let mut edit =
            ClusterRole::try_from_object(roles().into_iter().find(is_edit).unwrap()).unwrap();
        let verbs = |resource: &str| -> Vec<String> {
            let rules =
                edit.rules.iter().filter(|rule| rule.resources.iter().any(|name| name == resource));
            rules.flat_map(|rule| rule.verbs.clone()).collect()
        };
        assert_eq!(verbs("secrets"), WRITE);
        assert_eq!(verbs("resourcequotas"), READ);
        assert_eq!(verbs("limitranges"), READ);
        assert_eq!(verbs("storageclasses"), READ);
        assert_eq!(verbs("poddisruptionbudgets"), [&READ[..], &WRITE].concat());
        assert_eq!(verbs("networkpolicies"), [&READ[..], &WRITE].concat());

        for added in [
            &[WEBHOOKS][..],
            &[RESIZE],
            &[STORAGE_SNAPSHOTS],
            ADDED_FOR_SANDBOXES,
            ADDED_FOR_TENANTS,
        ] {
            for rule in &mut edit.rules {
                rule.resources.retain(|resource| !added.contains(&&**resource));
            }
            edit.rules
                .retain(|rule| !rule.resources.is_empty() || !rule.non_resource_paths.is_empty());
            let repair_count = repairs(&registry_with([edit.clone()])).len();
            assert_eq!(repair_count - count_built_ins_except("edit"), 1, "{added:?}");
        }
    }

    #[test]
    fn the_namespaces_of_a_new_cluster_have_the_current_pod_security_rules() {
        let namespaces: Vec<_> = built_in_objects()
            .into_iter()
            .filter(|object| object.kind() == Some(Kind::Namespace))
            .collect();
        assert_eq!(namespaces.len(), 2);
        for namespace in namespaces {
            assert!(namespace.metadata().unwrap().labels.contains_key("boss.dev/enforce-version"));
        }
        let earlier =
            Namespace { metadata: Some(metadata_named(DEFAULT_NAMESPACE)), ..Default::default() };
        assert_eq!(
            repairs(&registry_with([earlier])).len(),
            count_built_ins_except(DEFAULT_NAMESPACE)
        );
    }

    /// Returns the number of built-in objects other than the named one.
    fn count_built_ins_except(name: &str) -> usize {
        let is_other =
            |object: &Object| object.metadata().is_some_and(|metadata| metadata.name != name);
        built_in_objects().iter().filter(|object| is_other(object)).count()
    }

    #[test]
    fn only_admins_and_servers_may_access_roles() {
        for object in roles() {
            let role = ClusterRole::from_object(&object).expect("the object is a ClusterRole");
            let name = &role.metadata.as_ref().expect("the role has metadata").name;
            let grants_roles = |rule: &PolicyRule| {
                rule.resources.iter().any(|resource| resource == "*" || resource.contains("role"))
            };
            assert_eq!(
                role.rules.iter().any(grants_roles),
                ["admin", "system:server"].contains(&name.as_str()),
                "{name}"
            );
        }
    }
}
