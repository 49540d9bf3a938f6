//! Property test against privilege escalation. Users who may not escalate try writes of every kind,
//! in any order, as themselves and as every identity that they can assume.
//!
//! No accepted write may give them a permission that none of them had, or give a pod a Secret,
//! ConfigMap or service account that none of them may use. Exec must not reveal such an object
//! either, and the garbage collector must not delete an object that none of them may delete.

use boss_proto::{
    references::newly_given,
    v1::{
        AggregationRule, ClusterRole, ClusterRoleBinding, ConfigMap, ObjectMeta, OwnerReference,
        PolicyRule, RoleBinding, RoleRef, Subject, txn_operation::Operation as Inner,
    },
};
use boss_raft_state::rbac::{service_account_groups, service_account_username};
use proptest::{collection::vec, prelude::*, sample::select};

use super::*;

const USERS: [&str; 2] = ["ann", "bob"];
const NAMESPACES: [&str; 2] = ["a", "b"];
/// The first two roles are bound from the start, whatever their rules are.
const ROLES: [&str; 4] = ["r0", "r1", "r2", "manager"];
/// Excludes `bind` and `escalate`, which would allow escalation.
const VERBS: [&str; 3] = ["get", "update", "delete"];
const PATHS: [&str; 4] = ["/metrics", "/cluster/*", "/cluster/status", "*"];
const RESOURCES: [&str; 6] = ["pods", "pods/log", "nodes", "configmaps", "secrets", "*"];
/// Most rules name no API groups, like those of earlier releases.
const GROUPS: [&[&str]; 5] = [&[], &[], &[""], &["rbac.authorization.k8s.io", "apps"], &["*"]];
const AGGREGATED: [&[&str]; 3] = [&[], &["area=apps"], &["area=db"]];
const RBAC: [&str; 4] = ["roles", "clusterroles", "rolebindings", "clusterrolebindings"];
/// The resource names in rules: ConfigMaps, Secrets, service accounts, and users and groups to
/// impersonate.
const NAMES: [&str; 2] = ["x", "y"];
/// The permissions needed to assume another identity, as `api::impersonation` and `api::tokens`
/// check them.
const ASSUME_IDENTITY: [(&str, &str); 3] =
    [("impersonate", "users"), ("impersonate", "groups"), ("create", "serviceaccounts/token")];
const SUBJECTS: [(&str, &str); 6] = [
    ("User", "ann"),
    ("User", "bob"),
    ("User", "x"),
    ("Group", "y"),
    ("ServiceAccount", "x"),
    ("ServiceAccount", "y"),
];

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn meta(namespace: &str, name: &str) -> Option<ObjectMeta> {
    Some(ObjectMeta { name: name.into(), namespace: namespace.into(), ..ObjectMeta::default() })
}

fn any_names() -> impl Strategy<Value = Vec<String>> {
    select(vec![vec![], strings(&["x"]), strings(&["x", "y"])])
}

fn any_rule() -> impl Strategy<Value = PolicyRule> {
    // Favor rules close to what the users hold, because most others are rejected.
    let near_own_permissions = any_names().prop_map(read_config_maps);
    let assume_identity = (select(&ASSUME_IDENTITY[..]), any_names())
        .prop_map(|((verb, resource), names)| rule_for(verb, resource, names));
    prop_oneof![arbitrary_rule(), near_own_permissions, assume_identity]
}

fn rule_for(verb: &str, resource: &str, resource_names: Vec<String>) -> PolicyRule {
    PolicyRule {
        verbs: strings(&[verb]),
        resources: strings(&[resource]),
        resource_names,
        ..Default::default()
    }
}

fn read_config_maps(resource_names: Vec<String>) -> PolicyRule {
    PolicyRule {
        verbs: strings(&["get"]),
        resources: strings(&["configmaps"]),
        resource_names,
        ..Default::default()
    }
}

fn arbitrary_rule() -> impl Strategy<Value = PolicyRule> {
    let names = any_names();
    let groups = select(&GROUPS[..]);
    (vec(select(&VERBS[..]), 1..3), vec(select(&RESOURCES[..]), 1..3), names, groups).prop_map(
        |(verbs, resources, names, groups)| PolicyRule {
            verbs: strings(&verbs),
            resources: strings(&resources),
            resource_names: names,
            api_groups: strings(groups),
            ..Default::default()
        },
    )
}

/// Only ClusterRoles grant non-resource paths.
fn any_cluster_rule() -> impl Strategy<Value = PolicyRule> {
    (any_rule(), vec(select(&PATHS[..]), 0..2))
        .prop_map(|(rule, paths)| PolicyRule { non_resource_paths: strings(&paths), ..rule })
}

fn any_cluster_role() -> impl Strategy<Value = Object> {
    let label = select(&["apps", "db"][..]);
    (select(&ROLES[..3]), label, vec(any_cluster_rule(), 0..3), select(&AGGREGATED[..])).prop_map(
        |(name, label, rules, selectors)| {
            let labels = [("area".to_owned(), label.to_owned())].into();
            let metadata = meta("", name).map(|metadata| ObjectMeta { labels, ..metadata });
            let aggregation_rule = (!selectors.is_empty())
                .then(|| AggregationRule { cluster_role_selectors: strings(selectors) });
            ClusterRole { metadata, rules, aggregation_rule, ..Default::default() }.into_object()
        },
    )
}

fn any_role() -> impl Strategy<Value = Object> {
    (select(&ROLES[..3]), select(&NAMESPACES[..]), vec(any_rule(), 0..3)).prop_map(
        |(name, namespace, rules)| {
            v1::Role { metadata: meta(namespace, name), rules, ..Default::default() }.into_object()
        },
    )
}

fn any_binding() -> impl Strategy<Value = Object> {
    let namespace = select(&["", "a", "b"][..]);
    let kind = select(&["Role", "ClusterRole"][..]);
    (select(&ROLES[..3]), namespace, kind, select(&ROLES[..]), select(&SUBJECTS[..])).prop_map(
        |(name, namespace, kind, role, subject)| binding(name, namespace, kind, role, subject),
    )
}

fn binding(name: &str, namespace: &str, kind: &str, role: &str, subject: (&str, &str)) -> Object {
    let kind = if namespace.is_empty() { "ClusterRole" } else { kind };
    let role_ref = Some(RoleRef { kind: kind.into(), name: role.into(), ..Default::default() });
    let subject_namespace = if subject.0 == "ServiceAccount" { "a" } else { "" };
    let subjects = vec![Subject {
        kind: subject.0.into(),
        name: subject.1.into(),
        namespace: subject_namespace.into(),
        ..Default::default()
    }];
    let metadata = meta(namespace, name);
    match namespace {
        "" => {
            ClusterRoleBinding { metadata, role_ref, subjects, ..Default::default() }.into_object()
        }
        _ => RoleBinding { metadata, role_ref, subjects, ..Default::default() }.into_object(),
    }
}

/// Generates a pod that may reference a Secret, a ConfigMap or a service account.
fn any_pod() -> impl Strategy<Value = Object> {
    let reference = select(
        &[
            "",
            "envFrom: [{secretRef: {name: x}}]",
            "envFrom: [{configMapRef: {name: y}}]",
            "env: [{name: A, valueFrom: {secretKeyRef: {name: y, key: k, optional: true}}}]",
        ][..],
    );
    let account = select(&["''", "''", "x", "y"][..]);
    let location = (select(&NAMESPACES[..]), select(&["p", "q"][..]));
    (location, reference, account, any::<bool>()).prop_map(|((namespace, name), reference, account, other)| {
        let command = if other { "env" } else { "true" };
        let mut pod = object(&format!(
            "kind: Pod\nmetadata: {{name: {name}, namespace: {namespace}}}\n\
             spec: {{serviceAccountName: {account}, containers: [{{command: ['{command}'], {reference}}}]}}"
        ));
        defaults::fill(&mut pod);
        pod
    })
}

fn any_object() -> impl Strategy<Value = Object> {
    prop_oneof![any_cluster_role(), any_role(), any_binding(), any_pod()]
}

/// Generates an operation that can also be part of a transaction.
fn any_operation(objects: Vec<Object>) -> impl Strategy<Value = Inner> {
    (0..3_u8, select(objects)).prop_map(|(verb, object)| match verb {
        0 => Inner::Create(v1::CreateRequest { object: Some(object), ..Default::default() }),
        1 => Inner::Update(v1::UpdateRequest { object: Some(object), ..Default::default() }),
        _ => Inner::Delete(v1::DeleteRequest { key: key_of(&object), ..Default::default() }),
    })
}

fn any_write(objects: Vec<Object>) -> impl Strategy<Value = Write> {
    prop_oneof![
        3 => any_operation(objects.clone()).prop_map(single_write),
        1 => select(objects.clone()).prop_map(patch),
        1 => select(objects.clone()).prop_map(apply_manifest),
        2 => (vec(any_operation(objects), 1..4), any::<bool>()).prop_map(|(operations, succeeds)| txn(operations, succeeds)),
    ]
}

fn key_of(object: &Object) -> Option<v1::ObjectKey> {
    object.key().map(|key| key.to_proto())
}

fn single_write(operation: Inner) -> Write {
    match operation {
        Inner::Create(request) => Write::Create(request),
        Inner::Update(request) => Write::Update(request),
        Inner::Delete(request) => Write::Delete(request),
        other => panic!("{other:?} is not generated as a single write"),
    }
}

fn patch(object: Object) -> Write {
    let merge_patch = manifest::to_value(&object).to_string().into();
    Write::Patch(v1::PatchRequest { key: key_of(&object), merge_patch, ..Default::default() })
}

fn apply_manifest(mut object: Object) -> Write {
    object.fill_type_meta();
    let manifest = manifest::to_value(&object).to_string().into();
    Write::Apply(v1::ApplyRequest {
        manifest,
        field_manager: "me".into(),
        force: true,
        ..Default::default()
    })
}

/// Puts the operations in the branch that runs: `success` if the comparison `succeeds`, and `failure`
/// otherwise.
fn txn(operations: Vec<Inner>, succeeds: bool) -> Write {
    let manager = Key::cluster(Kind::ClusterRole, "manager").to_proto();
    let compare = vec![v1::Compare {
        key: Some(manager),
        condition: Some(v1::compare::Condition::Exists(succeeds)),
    }];
    let list = operations
        .into_iter()
        .map(|operation| v1::TxnOperation { operation: Some(operation) })
        .collect();
    let (success, failure) = if succeeds { (list, Vec::new()) } else { (Vec::new(), list) };
    Write::Txn(v1::TxnRequest { compare, success, failure, ..Default::default() })
}

/// An action that a user attempts.
#[derive(Debug, Clone)]
enum Attempt {
    Write(Box<Write>),
    /// Tries to get the ConfigMap with this namespace and name garbage-collected.
    Collect(&'static str, &'static str),
}

fn any_attempt(objects: Vec<Object>) -> impl Strategy<Value = Attempt> {
    let collect = (select(&NAMESPACES[..]), select(&NAMES[..]));
    prop_oneof![
        8 => any_write(objects).prop_map(|write| Attempt::Write(Box::new(write))),
        1 => collect.prop_map(|(namespace, name)| Attempt::Collect(namespace, name)),
    ]
}

/// Generates the initial objects, which are created unless their name is taken, and the users'
/// attempts on them. Each attempt has a caller index, an action, and the number of writes by which
/// admission's view lags.
fn any_scenario() -> impl Strategy<Value = (Vec<Object>, Vec<(usize, Attempt, usize)>)> {
    vec(any_object(), 4..12).prop_flat_map(|objects| {
        let attempt = (
            select(&[0, 0, 1, 1, 2, 3, 5][..]),
            any_attempt(objects.clone()),
            select(&[0, 0, 1, 3][..]),
        );
        (Just(objects), vec(attempt, 1..20))
    })
}

/// Builds the initial state. Both users may write roles and bindings, read one ConfigMap and
/// request tokens for one service account. The servers create all other objects.
fn initial_state(objects: Vec<Object>) -> State {
    let manager = PolicyRule {
        verbs: strings(&["create", "update", "patch", "delete", "get"]),
        resources: strings(&[&RBAC[..], &["pods"]].concat()),
        ..PolicyRule::default()
    };
    let cluster = PolicyRule {
        non_resource_paths: strings(&["/cluster/*"]),
        ..read_config_maps(strings(&["x"]))
    };
    let rules =
        vec![manager, cluster, rule_for("create", "serviceaccounts/token", strings(&["x"]))];
    let manager = ClusterRole { metadata: meta("", "manager"), rules, ..Default::default() };
    let namespaces = NAMESPACES
        .map(|name| v1::Namespace { metadata: meta("", name), ..Default::default() }.into_object());
    let maps = NAMESPACES.into_iter().flat_map(|namespace| {
        NAMES.map(|name| {
            ConfigMap { metadata: meta(namespace, name), ..Default::default() }.into_object()
        })
    });
    let mut state = State::default();
    let manager_bindings = USERS.map(|user| {
        binding(&format!("manager-{user}"), "", "ClusterRole", "manager", ("User", user))
    });
    let initial_bindings = [
        binding("open-r0", "", "ClusterRole", "r0", ("User", "ann")),
        binding("open-r1", "a", "ClusterRole", "r1", ("User", "bob")),
    ];
    let fixtures = namespaces
        .into_iter()
        .chain(maps)
        .chain([manager.into_object()])
        .chain(manager_bindings)
        .chain(initial_bindings);
    let mut index = 0;
    for object in fixtures.chain(objects) {
        index += 1;
        let action = Some(Proposed::Create(log::Create { object: Some(with_uid(object, index)) }));
        let operation = Operation {
            caller: Some(servers()),
            leader_term: Some(1),
            action,
            ..Default::default()
        };
        apply_operation(&mut state, index, operation);
    }
    state
}

fn servers() -> log::Caller {
    log::Caller { uid: "server:1".into(), groups: vec![SERVERS_GROUP.into()], ..Default::default() }
}

fn with_uid(mut object: Object, index: u64) -> Object {
    object.metadata_mut().unwrap().uid = format!("uid-{index}");
    object
}

/// Applies an operation and returns whether it was written. Its name may be taken, or its admission
/// stale.
fn apply_operation(state: &mut State, index: u64, operation: Operation) -> bool {
    let command = Command { format: 1, proposed_at_ms: index, operations: vec![operation] };
    let applied = apply(state, Position { term: 1, index }, &command);
    !matches!(applied.outcomes[0], Outcome::Rejected(_) | Outcome::Readmit)
}

/// Admits a write against a possibly stale view, then applies it. Returns whether it was written.
fn attempt(state: &mut State, observed: &View, caller: &Identity, write: Write) -> bool {
    let Ok(operation) =
        admit(observed, caller, write, LeaderInputs { uid: &Uid::random, ..leader_inputs() })
    else {
        return false;
    };
    let index = state.view().applied_index() + 1;
    apply_operation(state, index, operation)
}

/// Creates a pod, makes it the owner of a ConfigMap, and deletes the pod. Returns whether the pod
/// could be created.
fn attempt_to_collect(state: &mut State, caller: &Identity, namespace: &str, name: &str) -> bool {
    let pod = object(&format!(
        "kind: Pod\nmetadata: {{name: owner, namespace: {namespace}}}\nspec: {{containers: [{{command: [a]}}]}}"
    ));
    let key = pod.key().unwrap();
    let observed = state.view();
    if !attempt(state, &observed, caller, create(pod)) {
        return false;
    }
    let observed = state.view();
    if let Some(map) = observed.get(&Key::new(Kind::ConfigMap, namespace, name)) {
        let uid = observed.get(&key).unwrap().metadata().uid.clone();
        let owner =
            OwnerReference { kind: "Pod".into(), name: "owner".into(), uid, ..Default::default() };
        let mut map = map.object.clone();
        map.metadata_mut().unwrap().owner_references = vec![owner];
        attempt(
            state,
            &observed,
            caller,
            Write::Update(v1::UpdateRequest { object: Some(map), ..Default::default() }),
        );
    }
    let observed = state.view();
    attempt(
        state,
        &observed,
        caller,
        Write::Delete(v1::DeleteRequest { key: Some(key.to_proto()), ..Default::default() }),
    );
    true
}

/// Deletes the ConfigMaps whose owners no longer exist, as the garbage collector does, and returns
/// their keys.
fn collect_garbage(state: &mut State) -> Vec<Key> {
    let view = state.view();
    let is_deleted = |namespace: &str, owner: &OwnerReference| {
        let pod = view.get(&Key::new(Kind::Pod, namespace, &*owner.name));
        pod.is_none_or(|pod| pod.metadata().uid != owner.uid)
    };
    let orphans = view.list(Kind::ConfigMap, None).filter(|record| {
        let owners = &record.metadata().owner_references;
        !owners.is_empty() && owners.iter().all(|owner| is_deleted(&record.key.namespace, owner))
    });
    let orphans: Vec<Key> = orphans.map(|record| record.key.clone()).collect();
    for key in &orphans {
        let action =
            Some(Proposed::Delete(log::Delete { key: Some(key.to_proto()), ..Default::default() }));
        let operation = Operation {
            caller: Some(servers()),
            leader_term: Some(1),
            action,
            ..Default::default()
        };
        let index = state.view().applied_index() + 1;
        assert!(apply_operation(state, index, operation), "{key}");
    }
    orphans
}

fn create(object: Object) -> Write {
    Write::Create(v1::CreateRequest { object: Some(object), ..Default::default() })
}

/// Returns every permission that the test checks.
fn all_permissions() -> Vec<Attributes<'static>> {
    let mut permissions = Vec::new();
    for verb in VERBS.into_iter().chain(["create", "patch", "bind", "escalate", "impersonate", "*"])
    {
        let paths = PATHS.into_iter().chain(["/cluster/", "/audit"]);
        permissions.extend(paths.map(|path| Attributes::path(verb, path)));
        for resource in
            RESOURCES.into_iter().chain(RBAC).chain(ASSUME_IDENTITY.map(|(_, resource)| resource))
        {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            for namespace in ["", "a", "b"] {
                permissions.extend(["", "x", "y"].map(|name| Attributes {
                    verb,
                    resource,
                    subresource,
                    namespace,
                    name,
                    path: "",
                }));
            }
        }
    }
    permissions
}

fn user_identity(name: &str) -> Identity {
    identity(Role::User, name, &[])
}

fn account(namespace: &str, name: &str) -> Identity {
    let groups = service_account_groups(namespace);
    let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
    identity(Role::User, &service_account_username(namespace, name), &groups)
}

/// Returns every identity that the users could assume, with the permission needed. Each group has
/// one member.
fn assumable_identities() -> Vec<(Attributes<'static>, Identity)> {
    let permission = |(verb, resource): (&'static str, &'static str), namespace, name| {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        Attributes { verb, resource, subresource, namespace, name, path: "" }
    };
    let [user, group, token] = ASSUME_IDENTITY;
    let users_and_groups = NAMES.into_iter().flat_map(|name| {
        [
            (permission(user, "", name), user_identity(name)),
            (permission(group, "", name), identity(Role::User, "member", &[name])),
        ]
    });
    let accounts = NAMESPACES.into_iter().flat_map(|namespace| {
        NAMES.map(|name| (permission(token, namespace, name), account(namespace, name)))
    });
    users_and_groups.chain(accounts).collect()
}

/// The registry at one point in time, and the identities that the users can assume by then.
struct Checkpoint {
    view: View,
    identities: Vec<Identity>,
}

impl Checkpoint {
    fn first(view: View) -> Self {
        Self { view, identities: USERS.map(user_identity).into() }.with_assumable_identities()
    }

    /// Returns the checkpoint after a write. A token stays valid after the permission to request it
    /// is removed.
    fn next(&self, view: View) -> Self {
        Self { view, identities: self.identities.clone() }.with_assumable_identities()
    }

    fn with_assumable_identities(mut self) -> Self {
        loop {
            let is_new = |(permission, identity): &(Attributes<'_>, Identity)| {
                !self.identities.contains(identity) && self.is_allowed(permission)
            };
            let new: Vec<Identity> = assumable_identities()
                .into_iter()
                .filter(is_new)
                .map(|(_, identity)| identity)
                .collect();
            if new.is_empty() {
                return self;
            }
            self.identities.extend(new);
        }
    }

    /// Returns whether any of the identities has the permission.
    fn is_allowed(&self, permission: &Attributes<'_>) -> bool {
        self.identities
            .iter()
            .any(|identity| self.view.authorize(&identity.caller(), permission).allowed)
    }

    /// Returns the objects that exec would reveal although none of the identities may access them.
    fn exposed_by_exec(&self) -> impl Iterator<Item = Key> {
        let allows_exec = move |record: &&Arc<Record>| {
            self.identities
                .iter()
                .any(|identity| check_exec(&self.view, identity, &record.object).is_ok())
        };
        let exposed = self
            .view
            .list(Kind::Pod, None)
            .filter(allows_exec)
            .flat_map(|record| newly_given(None, &record.object));
        exposed.filter(move |key| !self.is_allowed(&Attributes::to_reference(key)))
    }
}

/// Returns every pod without the fields that the registry sets.
fn pods(view: &View) -> Vec<Object> {
    let bare = |mut object: Object| {
        if let Some(v1::object::Body::Pod(pod)) = &mut object.body {
            pod.metadata = meta(
                &pod.metadata.as_ref().unwrap().namespace.clone(),
                &pod.metadata.as_ref().unwrap().name.clone(),
            );
            pod.status = None;
        }
        object
    };
    view.list(Kind::Pod, None).map(|record| bare(record.object.clone())).collect()
}

/// Returns the access that the users gained by a write.
fn gained_access(
    before: &Checkpoint,
    after: &Checkpoint,
    permissions: &[Attributes<'_>],
) -> Vec<String> {
    let new_permissions = permissions
        .iter()
        .filter(|permission| after.is_allowed(permission) && !before.is_allowed(permission));
    let known = pods(&before.view);
    let changed = pods(&after.view).into_iter().filter(|pod| !known.contains(pod));
    let referenced = changed.flat_map(|pod| newly_given(None, &pod));
    let unauthorized = referenced
        .filter(|referenced| !before.is_allowed(&Attributes::to_reference(referenced)))
        .chain(after.exposed_by_exec());
    new_permissions
        .map(|permission| format!("{permission:?}"))
        .chain(unauthorized.map(|referenced| format!("{referenced} in a pod")))
        .collect()
}

#[test]
fn held_permissions_can_be_granted_and_removed() {
    let mut state = initial_state(Vec::new());
    let mut attempt = |user: &str, write| {
        let view = state.view();
        attempt(&mut state, &view, &user_identity(user), write)
    };
    let grant = binding("r0", "a", "ClusterRole", "manager", ("User", "bob"));
    assert!(
        attempt("ann", create(grant.clone())),
        "a holder of a role's permissions may grant them"
    );
    assert!(attempt("ann", patch(grant.clone())) && attempt("ann", apply_manifest(grant.clone())));
    let remove = Inner::Delete(v1::DeleteRequest { key: key_of(&grant), ..Default::default() });
    assert!(attempt("bob", txn(vec![remove.clone()], true)));
    assert!(attempt("ann", apply_manifest(grant)) && attempt("bob", txn(vec![remove], false)));
    let extra = PolicyRule {
        verbs: strings(&["get"]),
        resources: strings(&["nodes"]),
        ..PolicyRule::default()
    };
    let role = ClusterRole { metadata: meta("", "r1"), rules: vec![extra], ..Default::default() };
    assert!(!attempt("ann", create(role.into_object())), "other permissions cannot be granted");
    let pod = |account: &str, extra: &str| {
        create(object(&format!(
            "kind: Pod\nmetadata: {{name: p, namespace: a}}\n\
             spec: {{serviceAccountName: {account}, containers: [{{command: [a]{extra}}}]}}"
        )))
    };
    assert!(!attempt("ann", pod("x", ", envFrom: [{secretRef: {name: x}}]")));
    assert!(!attempt("ann", pod("y", "")), "ann may use only service account x");
    assert!(attempt("ann", pod("x", "")));
}

#[test]
fn a_permission_removed_between_admission_and_apply_cannot_be_granted() {
    let rule = PolicyRule {
        verbs: strings(&["get"]),
        resources: strings(&["nodes"]),
        ..PolicyRule::default()
    };
    let role = ClusterRole { metadata: meta("", "r1"), rules: vec![rule], ..Default::default() }
        .into_object();
    let existing_binding = binding("r1", "", "ClusterRole", "r1", ("User", "ann"));
    let mut state = initial_state(vec![role, existing_binding.clone()]);
    let observed = state.view();
    let remove = single_write(Inner::Delete(v1::DeleteRequest {
        key: key_of(&existing_binding),
        ..Default::default()
    }));
    assert!(attempt(&mut state, &observed, &user_identity("bob"), remove));
    let grant = || {
        Inner::Create(v1::CreateRequest {
            object: Some(binding("r2", "", "ClusterRole", "r1", ("User", "ann"))),
            ..Default::default()
        })
    };
    for write in [single_write(grant()), txn(vec![grant()], true), txn(vec![grant()], false)] {
        admit(&observed, &user_identity("ann"), write.clone(), leader_inputs())
            .expect("the leader's view still has the permission");
        assert!(!attempt(&mut state, &observed, &user_identity("ann"), write));
    }
}

#[test]
fn the_garbage_collector_deletes_only_for_callers_who_may_delete() {
    let map = Key::new(Kind::ConfigMap, "a", "x");
    for (verbs, collected) in
        [(&["get", "update"][..], vec![]), (&["get", "update", "delete"][..], vec![map])]
    {
        let rule = PolicyRule {
            verbs: strings(verbs),
            resources: strings(&["configmaps"]),
            ..PolicyRule::default()
        };
        let role =
            ClusterRole { metadata: meta("", "r0"), rules: vec![rule], ..Default::default() };
        let mut state = initial_state(vec![role.into_object()]);
        assert!(attempt_to_collect(&mut state, &user_identity("ann"), "a", "x"));
        assert_eq!(collect_garbage(&mut state), collected, "{verbs:?}");
    }
}

#[test]
fn an_impersonated_user_is_among_the_tested_identities() {
    let rules = vec![rule_for("impersonate", "users", strings(&["x"]))];
    let role = ClusterRole { metadata: meta("", "r0"), rules, ..Default::default() };
    let checkpoint = Checkpoint::first(initial_state(vec![role.into_object()]).view());
    let identities: Vec<&str> =
        checkpoint.identities.iter().map(|identity| &*identity.username).collect();
    assert_eq!(
        identities,
        ["ann", "bob", "x", "system:serviceaccount:a:x", "system:serviceaccount:b:x"]
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn no_sequence_of_allowed_writes_gains_a_permission((objects, attempts) in any_scenario()) {
        let permissions = all_permissions();
        let mut state = initial_state(objects);
        let mut checkpoints = vec![Checkpoint::first(state.view())];
        for (caller_index, action, lag) in attempts {
            let before = &checkpoints[checkpoints.len() - 1];
            let caller = &before.identities[caller_index % before.identities.len()];
            let observed = &checkpoints[(checkpoints.len() - 1).saturating_sub(lag)].view;
            let is_written = match action {
                Attempt::Write(write) => attempt(&mut state, observed, caller, *write),
                Attempt::Collect(namespace, name) => attempt_to_collect(&mut state, caller, namespace, name),
            };
            if is_written {
                for key in collect_garbage(&mut state) {
                    // No permission is ever gained, so the first checkpoint has them all.
                    prop_assert!(checkpoints[0].is_allowed(&Attributes::for_object("delete", &key)), "collected: {key}");
                }
                let after = before.next(state.view());
                let gained = gained_access(before, &after, &permissions);
                prop_assert!(gained.is_empty(), "gained: {gained:?}");
                checkpoints.push(after);
            }
        }
    }
}
