//! Tests of admission: rejected inputs, and the result of accepted ones. This file has the shared
//! fixtures.

mod agents;
mod autoscalers;
mod built_in;
mod collections;
mod containers;
mod escalation;
mod events;
mod ingresses;
mod kubernetes;
mod leases;
mod long_lists;
mod network_policies;
mod objects;
mod owners;
mod phases;
mod pid_one;
mod pod_phase;
mod pod_security;
mod pods;
mod policies;
mod pools;
mod priorities;
mod quantities;
mod references;
mod revocations;
mod role_confirmation;
mod runtime;
mod sandbox_id;
mod secrets;
mod services;
mod storage;
mod upgrade;
mod webhooks;
mod workloads;

use std::sync::LazyLock;

use boss_base::sealing::KeyRing;
use boss_proto::{defaults, manifest, object::Resource, raft::v1::Command};
use boss_raft_state::{ApplyVersion, Outcome, Position, State, apply};
use boss_server_access::auth::{AUTHENTICATED_GROUP, NODES_GROUP, Role};

use super::*;

/// Parses manifests that omit `apiVersion`, as all in these tests do.
fn parse(manifests: &str) -> Vec<Object> {
    let lines = manifests.lines().map(|line| match line.strip_prefix("kind: ") {
        Some(kind) => format!("apiVersion: boss.dev/v1\nkind: {kind}\n"),
        None => format!("{line}\n"),
    });
    manifest::from_yaml(&lines.collect::<String>()).unwrap()
}

/// Builds a registry that contains the manifests, bypassing admission.
fn registry(manifests: &str) -> View {
    registry_at_version(ApplyVersion::NEWEST, manifests)
}

/// Builds a registry at the given apply version.
fn registry_at_version(version: ApplyVersion, manifests: &str) -> View {
    let mut state = State::default();
    let mut index = 0;
    let caller = log::Caller {
        uid: "server:1".into(),
        groups: vec![SERVERS_GROUP.into()],
        ..Default::default()
    };
    for mut object in parse(manifests) {
        index += 1;
        object.metadata_mut().unwrap().uid = format!("uid-{index}");
        let node = take_node_name(&mut object);
        propose_with_version(
            &mut state,
            version,
            index,
            &caller,
            Proposed::Create(log::Create { object: Some(object.clone()) }),
        );
        if !node.is_empty() {
            index += 1;
            let bind = log::Bind {
                pod: Some(object.key().unwrap().to_proto()),
                pod_uid: object.metadata().unwrap().uid.clone(),
                node_name: node,
                provider: "process".into(),
                reason: String::new(),
            };
            propose_with_version(&mut state, version, index, &caller, Proposed::Bind(bind));
        }
    }
    state.view()
}

/// Takes `nodeName` out of a pod, because the registry sets it only through a binding.
fn take_node_name(object: &mut Object) -> String {
    match object.body.as_mut() {
        Some(v1::object::Body::Pod(pod)) => {
            std::mem::take(&mut pod.spec.as_mut().unwrap().node_name)
        }
        _ => String::new(),
    }
}

fn propose(state: &mut State, index: u64, caller: &log::Caller, action: Proposed) {
    propose_with_version(state, ApplyVersion::NEWEST, index, caller, action);
}

fn propose_with_version(
    state: &mut State,
    version: ApplyVersion,
    index: u64,
    caller: &log::Caller,
    action: Proposed,
) {
    let operation = Operation {
        caller: Some(caller.clone()),
        leader_term: Some(1),
        action: Some(action),
        ..Default::default()
    };
    let command =
        Command { format: version.number(), proposed_at_ms: index, operations: vec![operation] };
    let applied = apply(state, Position { term: 1, index }, &command);
    assert!(matches!(applied.outcomes[0], Outcome::Written { .. }), "{:?}", applied.outcomes);
}

const CLUSTER: &str = r#"
kind: Namespace
metadata: {name: default}
---
kind: ClusterRole
metadata: {name: admin}
rules: [{verbs: ["*"], resources: ["*"]}]
---
kind: ClusterRoleBinding
metadata: {name: admins}
roleRef: {kind: ClusterRole, name: admin}
subjects: [{kind: Group, name: "system:admins"}]
---
kind: ClusterRole
metadata: {name: "system:node"}
rules:
  - {verbs: ["*"], resources: ["*"]}
---
kind: ClusterRoleBinding
metadata: {name: "system:nodes"}
roleRef: {kind: ClusterRole, name: "system:node"}
subjects: [{kind: Group, name: "system:nodes"}]
---
kind: ClusterRole
metadata: {name: role-writer}
rules:
  - {verbs: ["create", "update"], resources: ["roles", "rolebindings", "clusterroles", "clusterrolebindings"]}
  - {verbs: ["get"], resources: ["pods"]}
---
kind: ClusterRoleBinding
metadata: {name: role-writers}
roleRef: {kind: ClusterRole, name: role-writer}
subjects: [{kind: User, name: rita}]
---
kind: Node
metadata: {name: n1, labels: {"boss.dev/pool": a}}
status:
  conditions: [{type: Ready, status: "True"}]
  allocatable: {cpu: "4", memory: 4Gi}
  runtimeCapabilities:
    providers:
      - {name: process, classes: [process], healthy: true, isolationLevels: [sharedHost], networkModes: [host],
         artifactTypes: [Executable]}
---
kind: Pod
metadata: {name: mine, namespace: default}
spec: {nodeName: n1, sandboxClass: process, containers: [{name: main, command: [sleep]}]}
---
kind: Pod
metadata: {name: theirs, namespace: default}
spec: {sandboxClass: process, containers: [{name: main, command: [sleep]}]}
"#;

fn identity(role: Role, username: &str, groups: &[&str]) -> Identity {
    let groups = groups.iter().copied().chain([AUTHENTICATED_GROUP]).map(str::to_owned).collect();
    Identity { groups, role, ..Identity::for_tests(username) }
}

fn admin() -> Identity {
    identity(Role::User, "admin", &["system:admins"])
}

fn agent() -> Identity {
    identity(Role::Node("n1".into()), "system:node:n1", &[NODES_GROUP])
}

fn object(yaml: &str) -> Object {
    parse(yaml).remove(0)
}

fn try_create(caller: &Identity, yaml: &str) -> Result<Object, Refusal> {
    let write =
        Write::Create(v1::CreateRequest { object: Some(object(yaml)), ..Default::default() });
    let operation = admit(&registry(CLUSTER), caller, write, leader_inputs())?;
    match operation.action {
        Some(Proposed::Create(create)) => Ok(create.object.unwrap()),
        other => panic!("{other:?}"),
    }
}

fn try_update(caller: &Identity, yaml: &str) -> Result<Operation, Refusal> {
    let write =
        Write::Update(v1::UpdateRequest { object: Some(object(yaml)), ..Default::default() });
    admit(&registry(CLUSTER), caller, write, leader_inputs())
}

fn try_update_status(caller: &Identity, yaml: &str) -> Result<Operation, Refusal> {
    let write =
        Write::UpdateStatus(v1::UpdateRequest { object: Some(object(yaml)), ..Default::default() });
    admit(&registry(CLUSTER), caller, write, leader_inputs())
}

fn try_delete(
    caller: &Identity,
    kind: &str,
    namespace: &str,
    name: &str,
    proven: bool,
) -> Result<Operation, Refusal> {
    let key = v1::ObjectKey { kind: kind.into(), namespace: namespace.into(), name: name.into() };
    let delete = v1::DeleteRequest { key: Some(key), absence_proven: proven, ..Default::default() };
    let write = Write::Delete(delete);
    admit(&registry(CLUSTER), caller, write, leader_inputs())
}

fn create_request(yaml: &str) -> Write {
    Write::Create(v1::CreateRequest { object: Some(object(yaml)), ..Default::default() })
}

fn update_request(yaml: &str) -> Write {
    Write::Update(v1::UpdateRequest { object: Some(object(yaml)), ..Default::default() })
}

fn apply_request(yaml: &str) -> Write {
    Write::Apply(v1::ApplyRequest {
        manifest: manifest::to_value(&object(yaml)).to_string().into(),
        field_manager: "test".into(),
        force: true,
        ..Default::default()
    })
}

fn patch_request(key: &Key, patch: &str) -> Write {
    Write::Patch(v1::PatchRequest {
        key: Some(key.to_proto()),
        merge_patch: patch.to_owned().into(),
        ..Default::default()
    })
}

/// Returns the object that an admitted write proposes.
fn proposed_object(operation: Operation) -> Object {
    match operation.action {
        Some(
            Proposed::Create(log::Create { object }) | Proposed::Update(log::Update { object }),
        ) => object.unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Returns the registry after an admitted write is applied.
fn commit(view: &View, operation: Operation) -> View {
    let mut state = view.to_state();
    let servers = log::Caller { groups: vec![SERVERS_GROUP.into()], ..Default::default() };
    propose(&mut state, 1_000 + view.revision().0, &servers, operation.action.unwrap());
    state.view()
}

#[track_caller]
fn invalid_fields(result: Result<Operation, Refusal>) -> Vec<String> {
    match result {
        Err(Refusal::Invalid(problems)) => {
            problems.into_iter().map(|problem| problem.field).collect()
        }
        other => panic!("expected invalid fields, got {other:?}"),
    }
}

#[track_caller]
fn check_invalid(yaml: &str, field: &str) {
    match try_create(&admin(), yaml) {
        Err(Refusal::Invalid(problems)) => {
            assert!(
                problems.iter().any(|problem| problem.field == field),
                "{field} is not among {problems:?}"
            );
        }
        other => panic!("expected {field} to be invalid, got {other:?}"),
    }
}

fn pod(spec: &str) -> String {
    format!("kind: Pod\nmetadata: {{name: web}}\nspec: {{{spec}}}")
}

fn container(fields: &str) -> String {
    pod(&format!("containers: [{{command: [sleep], {fields}}}]"))
}

#[track_caller]
fn check_forbidden<T: std::fmt::Debug>(result: Result<T, Refusal>, part: &str) {
    match result {
        Err(Refusal::Forbidden { reason }) => {
            assert!(reason.contains(part), "{reason:?} lacks {part:?}")
        }
        other => panic!("expected a refusal, got {other:?}"),
    }
}

#[test]
fn without_a_role_nothing_is_allowed() {
    let unprivileged = identity(Role::User, "nobody", &[]);
    check_forbidden(
        try_create(&unprivileged, "kind: Namespace\nmetadata: {name: x}"),
        "may not create namespaces",
    );
    check_forbidden(
        try_update(&unprivileged, "kind: Namespace\nmetadata: {name: default}"),
        "may not update namespaces",
    );
    check_forbidden(
        try_update_status(&unprivileged, "kind: Pod\nmetadata: {name: mine}\nstatus: {}"),
        "pods/status",
    );
    check_forbidden(
        try_delete(&unprivileged, "Pod", "default", "mine", false),
        "may not delete pods",
    );
}

#[test]
fn authorization_comes_before_validation() {
    let unprivileged = identity(Role::User, "nobody", &[]);
    check_forbidden(try_create(&unprivileged, &pod("containers: []")), "may not create pods");
}

#[test]
fn a_caller_cannot_grant_permissions_that_it_lacks() {
    let rita = identity(Role::User, "rita", &[]);
    let role = |rule: &str| format!("kind: ClusterRole\nmetadata: {{name: r}}\nrules: [{rule}]");
    try_create(&rita, &role("{verbs: [get], resources: [pods]}")).unwrap();
    try_create(&rita, &role("{verbs: [get], resources: [pods], resourceNames: [a]}")).unwrap();
    check_forbidden(
        try_create(&rita, &role("{verbs: [delete], resources: [pods]}")),
        "delete pods",
    );
    check_forbidden(try_create(&rita, &role("{verbs: ['*'], resources: [pods]}")), "* pods");
    check_forbidden(try_create(&rita, &role("{verbs: [get], resources: ['*']}")), "get *");
    check_forbidden(
        try_create(&rita, &role("{verbs: [get], resources: ['pods/log']}")),
        "get pods/log",
    );
    check_forbidden(try_create(&rita, &role("{verbs: [get], nonResourcePaths: ['/x']}")), "get /x");
    let binding = |role: &str| {
        format!(
            "kind: ClusterRoleBinding\nmetadata: {{name: b}}\nroleRef: {{kind: ClusterRole, name: '{role}'}}\nsubjects: [{{kind: User, name: rita}}]"
        )
    };
    check_forbidden(try_create(&rita, &binding("admin")), "which you do not have");
    check_forbidden(try_create(&rita, &binding("absent")), "does not exist");
    try_create(&rita, &binding("role-writer")).unwrap();
    try_create(&admin(), &binding("absent")).unwrap();
}

/// A sealer without keys. Tests that write Secrets supply their own.
static SEALER: LazyLock<Sealer> =
    LazyLock::new(|| Sealer::with_keys("c1".into(), KeyRing::default()));

/// Returns leader inputs with a fresh policy cache, because each test has its own registry.
fn leader_inputs() -> LeaderInputs<'static> {
    let policies = Box::leak(Box::default());
    LeaderInputs {
        uid: &|| Uid::new("fresh"),
        now_ms: 1_000,
        attempt: 0,
        sealer: &SEALER,
        policies,
        ingress: None,
        webhooks: None,
        is_fork: false,
    }
}
