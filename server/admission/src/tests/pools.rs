//! Tests of SandboxPool claims, from the request through apply.

use std::collections::BTreeSet;

use boss_proto::{lifetime, pools::TEMPLATE_LABEL};
use boss_raft_state::Rejection;

use super::*;
use crate::pools::{self as claiming, Claims};

const POOL: &str = r#"
---
kind: SandboxPool
metadata: {name: warm, namespace: default}
spec:
  max: 3
  template:
    spec: {sandboxClass: process, execEnv: {A: pool, B: pool}, containers: [{name: main, command: [sleep]}]}
"#;

/// Returns a registry with the pool and, for each phase, a pod `warm-N` on node n1.
fn pool_with(phases: &[&str], extra_manifests: &str) -> View {
    let manifests = format!("{CLUSTER}{POOL}{extra_manifests}");
    let view = registry(&manifests);
    let pool = view.get(&Key::new(Kind::SandboxPool, "default", "warm")).unwrap();
    let hash = claiming::template_hash(&view, pool);
    let uid = pool.uid();
    let pods = (0..phases.len()).map(|index| {
        format!(
            "\n---\nkind: Pod\nmetadata: {{name: warm-{index}, namespace: default, \
             labels: {{boss.dev/pool: warm, {TEMPLATE_LABEL}: '{hash}'}}, \
             ownerReferences: [{{kind: SandboxPool, name: warm, uid: {uid}}}]}}\n\
             spec: {{nodeName: n1, sandboxClass: process, containers: [{{name: main, command: [sleep]}}]}}\n"
        )
    });
    let mut view = registry(&pods.fold(manifests, |all, pod| all + &pod));
    for (index, phase) in phases.iter().enumerate() {
        let object = Some(object(&format!(
            "kind: Pod\nmetadata: {{name: warm-{index}, namespace: default}}\nstatus: {{phase: {phase}}}"
        )));
        let action = Some(Proposed::UpdateStatus(log::UpdateStatus { object }));
        view = commit(&view, Operation { action, ..Operation::default() });
    }
    view
}

fn request(id: &str, count: u32) -> v1::ClaimRequest {
    let request_id = Some(RequestId { seen_revision: 0, nonce: id.to_owned().into() });
    v1::ClaimRequest { pool: "warm".into(), request_id, count, ..Default::default() }
}

fn admit_claims(
    view: &View,
    caller: &Identity,
    request: &v1::ClaimRequest,
    unresponsive: &[&str],
) -> Result<Vec<Operation>, Refusal> {
    let indexes: Vec<u32> = (0..request.count.min(10)).collect();
    let silent_nodes: BTreeSet<String> = unresponsive.iter().map(ToString::to_string).collect();
    let claims = Claims { request, indexes: &indexes, silent_nodes: &silent_nodes };
    claiming::admit(view, caller, &claims, LeaderInputs { uid: &Uid::random, ..leader_inputs() })
}

/// Applies the operations, and describes each outcome as `warm NAME`, `cold` or the rejection.
fn apply_operations(view: &mut View, operations: Vec<Operation>) -> Vec<String> {
    let mut state = view.to_state();
    let command =
        Command { format: ApplyVersion::NEWEST.number(), proposed_at_ms: 5_000, operations };
    let at = Position { term: 1, index: 10_000 + view.revision().0 };
    let outcomes = apply(&mut state, at, &command).outcomes;
    *view = state.view();
    let describe = |outcome| match outcome {
        Outcome::Written { record, .. } => {
            match &*record.metadata().annotations["boss.dev/claim"] {
                "warm" => format!("warm {}", record.key.name),
                other => other.to_owned(),
            }
        }
        Outcome::Rejected(Rejection::QuotaExceeded { .. }) => "quota".to_owned(),
        other => format!("{other:?}"),
    };
    outcomes.into_iter().map(describe).collect()
}

fn claim(view: &mut View, request: &v1::ClaimRequest, unresponsive: &[&str]) -> Vec<String> {
    let operations = admit_claims(view, &admin(), request, unresponsive).unwrap();
    apply_operations(view, operations)
}

#[test]
fn claims_that_were_admitted_together_get_different_pods_until_the_pool_is_exhausted() {
    let mut view = pool_with(&["Failed", "Running", "Pending", "Running"], "");
    let operations =
        ["a", "b", "c", "d"].map(|id| admit_claims(&view, &admin(), &request(id, 1), &[]).unwrap());
    let outcomes = apply_operations(&mut view, operations.concat());
    assert_eq!(
        outcomes,
        ["warm warm-1", "warm warm-3", "cold", "Rejected(PoolExhausted { max: 3 })"]
    );
}

#[test]
fn a_retry_gets_the_same_pods_even_after_the_pool_is_deleted() {
    let mut view = pool_with(&["Running"], "");
    let first = claim(&mut view, &request("a", 2), &[]);
    assert_eq!(first, ["warm warm-0", "cold"]);
    let key = Some(Key::new(Kind::SandboxPool, "default", "warm").to_proto());
    let delete = Write::Delete(v1::DeleteRequest { key, ..Default::default() });
    let delete = admit(&view, &admin(), delete, leader_inputs()).unwrap();
    apply_operations(&mut view, vec![delete]);
    let revision = view.revision();
    assert_eq!((claim(&mut view, &request("a", 2), &[]), view.revision()), (first, revision));
    let other = admit_claims(&view, &admin(), &request("b", 1), &[]);
    assert!(matches!(other, Err(Refusal::NotFound { .. })), "{other:?}");
}

#[test]
fn no_pod_of_an_unresponsive_node_is_claimed() {
    let mut view = pool_with(&["Running"], "");
    assert_eq!(claim(&mut view, &request("a", 1), &["n1"]), ["cold"]);
    assert_eq!(claim(&mut view, &request("b", 1), &["n2"]), ["warm warm-0"]);
}

#[test]
fn a_quota_counts_the_pod_that_an_empty_pool_starts() {
    let quota = "---\nkind: ResourceQuota\nmetadata: {name: q, namespace: default}\nspec: {hard: {pods: '4'}}";
    let mut view = pool_with(&["Running"], quota);
    assert_eq!(claim(&mut view, &request("a", 3), &[]), ["warm warm-0", "cold", "quota"]);
}

#[test]
fn a_claimed_pod_keeps_its_identity_leaves_the_pool_and_gets_the_overrides() {
    let mut view = pool_with(&["Running"], "");
    let key = Key::new(Kind::Pod, "default", "warm-0");
    let before = view.get(&key).unwrap().pod().unwrap().clone();
    let submitted = object(
        "kind: Pod\nmetadata: {labels: {user: ann, boss.dev/pool: other}, annotations: {task: t, boss.dev/provider: x}}\n\
         spec: {execEnv: {B: claim}, expiry: {afterSeconds: 60}}",
    );
    let v1::Pod { metadata, spec, .. } = v1::Pod::try_from_object(submitted).unwrap();
    let overrides = Some(v1::PodTemplateSpec { metadata, spec });
    claim(&mut view, &v1::ClaimRequest { overrides, ..request("a", 1) }, &[]);
    let after = view.get(&key).unwrap().pod().unwrap().clone();
    let metadata = after.metadata.unwrap();
    let spec = after.spec.unwrap();
    assert_eq!((&metadata.uid, &after.status), (&before.metadata.unwrap().uid, &before.status));
    assert_eq!(format!("{:?}", metadata.labels), r#"{"boss.dev/pool": "warm", "user": "ann"}"#);
    assert_eq!(metadata.annotations["task"], "t");
    assert_eq!(metadata.annotations["boss.dev/provider"], "process");
    assert!(metadata.owner_references.is_empty());
    assert_eq!(format!("{:?}", spec.exec_env), r#"{"A": "pool", "B": "claim"}"#);
    assert_eq!(lifetime::expires_at_ms(&spec), Some(leader_inputs().now_ms + 60_000));
}

#[test]
fn a_claim_needs_the_permissions_to_claim_to_exec_and_to_read_referenced_secrets() {
    let with_secret = POOL.replace(
        "command: [sleep]",
        "command: [sleep], env: [{name: K, valueFrom: {secretKeyRef: {name: s, key: k}}}]",
    );
    let rule = |verb: &str, resource: &str| format!("{{verbs: [{verb}], resources: [{resource}]}}");
    let rules =
        [rule("create", "sandboxpools/claim"), rule("create", "pods/exec"), rule("get", "secrets")];
    for missing_index in 0..=rules.len() {
        let granted: Vec<&str> =
            (0..rules.len()).filter(|at| *at != missing_index).map(|at| &*rules[at]).collect();
        let view = registry(&format!(
            "{CLUSTER}{with_secret}---\nkind: Role\nmetadata: {{name: r, namespace: default}}\nrules: [{}]\n---\n\
             kind: RoleBinding\nmetadata: {{name: r, namespace: default}}\nroleRef: {{kind: Role, name: r}}\n\
             subjects: [{{kind: User, name: ann}}]",
            granted.join(", ")
        ));
        let ann = identity(Role::User, "ann", &[]);
        let result = admit_claims(&view, &ann, &request("a", 1), &[]);
        assert_eq!(result.is_ok(), missing_index == rules.len(), "{granted:?}: {result:?}");
        let other_namespace = v1::ClaimRequest { namespace: "other".into(), ..request("a", 1) };
        let result = admit_claims(&view, &ann, &other_namespace, &[]);
        assert!(matches!(result, Err(Refusal::Forbidden { .. })), "{result:?}");
    }
}

#[test]
fn invalid_claims_and_pools_are_reported_with_their_field() {
    let view = pool_with(&[], "");
    let spec = Some(v1::PodSpec { host_network: true, ..Default::default() });
    let overrides = Some(v1::PodTemplateSpec { metadata: None, spec });
    for (request, field) in [
        (request("a", 1_001), "count"),
        (request(&"a".repeat(257), 1), "requestId.nonce"),
        (v1::ClaimRequest { overrides, ..request("a", 1) }, "overrides"),
        (v1::ClaimRequest { pool: "other/warm".into(), ..request("a", 1) }, "name"),
    ] {
        let result = admit_claims(&view, &admin(), &request, &[]).map(|mut all| all.remove(0));
        assert_eq!(invalid_fields(result), [field]);
    }
    assert!(admit_claims(&view, &admin(), &request(&"a".repeat(256), 1_000), &[]).is_ok());
    for (spec, pod, field) in [
        ("buffer: 10001", "", "spec.buffer"),
        ("min: 3, max: 2", "", "spec.min"),
        ("images: ['a b']", "", "spec.images[0]"),
        ("min: 0", "runState: Stopped", "spec.template.spec.runState"),
        ("min: 0", "execEnv: {'A=B': c}", "spec.template.spec.execEnv[\"A=B\"]"),
    ] {
        let template = format!("template: {{spec: {{containers: [{{command: [a]}}], {pod}}}}}");
        check_invalid(
            &format!("kind: SandboxPool\nmetadata: {{name: p}}\nspec: {{{spec}, {template}}}"),
            field,
        );
    }
    let uid = view.get(&Key::new(Kind::SandboxPool, "default", "warm")).unwrap().uid();
    let with_pool_owner = format!(
        "kind: Pod\nmetadata: {{name: p, ownerReferences: [{{kind: SandboxPool, name: warm, uid: {uid}}}]}}\n\
         spec: {{containers: [{{command: [a]}}]}}"
    );
    let result = admit(&view, &admin(), create_request(&with_pool_owner), leader_inputs());
    assert_eq!(invalid_fields(result), ["metadata.ownerReferences[0].kind"]);
}
