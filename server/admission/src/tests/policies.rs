//! Tests of admission policies, security profiles and LimitRanges in admission.

use super::*;

/// Returns the test cluster with additional objects.
fn cluster_with(manifests: &str) -> View {
    registry(&format!("{CLUSTER}---\n{manifests}"))
}

fn create(view: &View, caller: &Identity, yaml: &str) -> Result<Operation, Refusal> {
    let write =
        Write::Create(v1::CreateRequest { object: Some(object(yaml)), ..Default::default() });
    admit(view, caller, write, leader_inputs())
}

fn created_object(operation: Operation) -> Object {
    match operation.action {
        Some(Proposed::Create(create)) => create.object.unwrap(),
        other => panic!("{other:?}"),
    }
}

const POD: &str =
    "kind: Pod\nmetadata: {name: new, namespace: default}\nspec: {containers: [{command: [a]}]}";

#[track_caller]
fn expect_denial<T: std::fmt::Debug>(result: Result<T, Refusal>) -> String {
    match result {
        Err(Refusal::Policies(findings)) => findings[0].message.clone(),
        other => panic!("expected a policy denial, got {other:?}"),
    }
}

#[test]
fn a_policy_denies_a_write_and_warnings_are_recorded_in_the_log() {
    let view = cluster_with(
        "kind: AdmissionPolicy
metadata: {name: named}
spec: {match: {kinds: [Pod]}, validations: [{expression: \"object.metadata.name != 'bad'\", message: bad name}]}
---
kind: AdmissionPolicy
metadata: {name: telling}
spec: {action: warn, match: {kinds: [Pod]}, validations: [{expression: 'false', message: old form}]}",
    );
    assert_eq!(expect_denial(create(&view, &admin(), &POD.replace("new", "bad"))), "bad name");
    let operation = create(&view, &admin(), POD).unwrap();
    assert_eq!(warnings(&operation), ["policy telling: old form"]);
    let admitted = operation.admitted.unwrap();
    assert!(admitted.allowed_by.contains("admins"), "{admitted:?}");
    assert_eq!(admitted.policies[0].result, "warned");
}

#[test]
fn a_mutated_object_is_validated_like_any_write() {
    let cluster_with_mutation = |patch: &str| {
        cluster_with(&format!(
            "kind: AdmissionPolicy\nmetadata: {{name: m}}\nspec: {{match: {{kinds: [Pod]}}, mutations: [{{expression: {patch:?}}}]}}"
        ))
    };
    let labelled = created_object(
        create(&cluster_with_mutation("{'metadata': {'labels': {'by': 'policy'}}}"), &admin(), POD)
            .unwrap(),
    );
    assert_eq!(labelled.metadata().unwrap().labels["by"], "policy");
    let invalid_label = create(
        &cluster_with_mutation("{'metadata': {'labels': {'by': 'no value!'}}}"),
        &admin(),
        POD,
    );
    assert!(matches!(invalid_label, Err(Refusal::Invalid(_))), "{invalid_label:?}");
    let security =
        create(&cluster_with_mutation("{'spec': {'isolation': 'perfect'}}"), &admin(), POD);
    assert!(matches!(security, Err(Refusal::Invalid(_))), "{security:?}");
}

#[test]
fn a_mutated_role_cannot_grant_more_than_its_author_has() {
    let view = cluster_with(
        "kind: AdmissionPolicy
metadata: {name: m}
spec:
  match: {kinds: [Role]}
  mutations: [{expression: \"{'rules': [{'verbs': ['*'], 'resources': ['*']}]}\"}]",
    );
    let rita = identity(Role::User, "rita", &[]);
    let role = "kind: Role\nmetadata: {name: r, namespace: default}\nrules: [{verbs: [get], resources: [pods]}]";
    assert!(matches!(create(&view, &rita, role), Err(Refusal::Forbidden { .. })));
}

#[test]
fn policies_can_match_deletes_and_status_updates() {
    let view = cluster_with(
        "kind: AdmissionPolicy
metadata: {name: kept}
spec:
  match: {kinds: [Pod], operations: [delete, status], includeSystem: true}
  validations: [{expression: \"oldObject.metadata.name != 'mine'\", message: kept}]",
    );
    let key =
        v1::ObjectKey { kind: "Pod".into(), namespace: "default".into(), name: "mine".into() };
    let delete = Write::Delete(v1::DeleteRequest { key: Some(key), ..Default::default() });
    assert_eq!(expect_denial(admit(&view, &admin(), delete, leader_inputs())), "kept");
    let status =
        object("kind: Pod\nmetadata: {name: mine, namespace: default}\nstatus: {phase: Running}");
    let status =
        Write::UpdateStatus(v1::UpdateRequest { object: Some(status), ..Default::default() });
    assert_eq!(expect_denial(admit(&view, &agent(), status, leader_inputs())), "kept");
}

#[test]
fn a_policy_that_denies_everything_can_still_be_deleted() {
    let view = cluster_with(
        "kind: AdmissionPolicy
metadata: {name: never}
spec: {match: {operations: [create, update, status, delete], includeSystem: true}, validations: [{expression: 'false'}]}",
    );
    expect_denial(create(&view, &admin(), POD));
    let key = v1::ObjectKey {
        kind: "AdmissionPolicy".into(),
        namespace: String::new(),
        name: "never".into(),
    };
    let delete = Write::Delete(v1::DeleteRequest { key: Some(key), ..Default::default() });
    assert!(admit(&view, &admin(), delete, leader_inputs()).is_ok());
}

#[test]
fn an_invalid_policy_is_rejected_when_it_is_written() {
    check_invalid(
        "kind: AdmissionPolicy\nmetadata: {name: p}\nspec: {validations: [{expression: 'objct.x'}]}",
        "spec.validations[0].expression",
    );
}

#[test]
fn a_config_map_update_that_policies_evaluated_is_pinned_to_that_revision() {
    let update = "kind: ConfigMap\nmetadata: {name: c, namespace: default}\ndata: {a: b}";
    let stored = "kind: ConfigMap\nmetadata: {name: c, namespace: default}";
    let write =
        || Write::Update(v1::UpdateRequest { object: Some(object(update)), ..Default::default() });
    assert!(admit(&cluster_with(stored), &admin(), write(), leader_inputs()).unwrap().any_revision);
    for (matching, any_revision) in [
        ("", false),
        ("kinds: [Pod]", true),
        // A concurrent write could add the label before this write is applied.
        ("objectSelector: kept=yes", false),
        ("kinds: [Pod], objectSelector: kept=yes", true),
    ] {
        let policy = format!(
            "kind: AdmissionPolicy\nmetadata: {{name: p}}\n\
             spec: {{match: {{{matching}}}, validations: [{{expression: 'oldObject != null'}}]}}"
        );
        let view = cluster_with(&format!("{stored}\n---\n{policy}"));
        let operation = admit(&view, &admin(), write(), leader_inputs()).unwrap();
        assert_eq!(operation.any_revision, any_revision, "{matching}");
    }
}

#[test]
fn a_policy_evaluates_a_status_on_the_stored_object_and_not_the_submitted_one() {
    let view = cluster_with(
        "kind: AdmissionPolicy
metadata: {name: sleepers}
spec:
  match: {kinds: [Pod], operations: [status]}
  validations:
  - {expression: \"object.spec.containers[0].command[0] != 'sleep' || object.status.phase != 'Failed'\", message: it only sleeps}",
    );
    let report = |phase: &str| {
        let submitted = format!(
            "kind: Pod\nmetadata: {{name: theirs}}\nspec: {{containers: [{{command: [other]}}]}}\nstatus: {{phase: {phase}}}"
        );
        let write = Write::UpdateStatus(v1::UpdateRequest {
            object: Some(object(&submitted)),
            ..Default::default()
        });
        admit(&view, &admin(), write, leader_inputs())
    };
    report("Running").unwrap();
    assert_eq!(expect_denial(report("Failed")), "it only sleeps");
}

#[test]
fn a_status_update_of_any_kind_cannot_evade_a_policy_with_other_labels() {
    let view = cluster_with(
        "kind: AdmissionPolicy
metadata: {name: frozen}
spec:
  match: {kinds: [Job], operations: [status]}
  validations: [{expression: \"object.metadata.labels.stage != 'frozen'\", message: frozen}]
---
kind: Job
metadata: {name: work, namespace: default, labels: {stage: frozen}}",
    );
    let submitted = "kind: Job\nmetadata: {name: work, labels: {stage: open}}\nstatus: {active: 1}";
    let request = v1::UpdateRequest { object: Some(object(submitted)), ..Default::default() };
    let outcome = admit(&view, &admin(), Write::UpdateStatus(request), leader_inputs());
    assert_eq!(expect_denial(outcome), "frozen");
}

#[test]
fn a_namespace_enforces_the_profile_of_its_label() {
    let view = cluster_with(
        "kind: Namespace
metadata: {name: hard, labels: {boss.dev/enforce: restricted}}
---
kind: Namespace
metadata: {name: soft, labels: {boss.dev/warn: baseline}}",
    );
    let message = expect_denial(create(&view, &admin(), &POD.replace("default", "hard")));
    assert!(message.contains("spec.isolation"), "{message}");
    let operation = create(&view, &admin(), &POD.replace("default", "soft")).unwrap();
    assert!(warnings(&operation)[0].starts_with("policy profile:baseline: spec.isolation"));
    assert!(create(&view, &admin(), POD).is_ok());
    let hardened = "kind: Pod
metadata: {name: p, namespace: hard}
spec: {sandboxClass: container, security: {readonlyRootfs: true}, containers: [{image: a}]}";
    assert!(create(&view, &admin(), hardened).is_ok());
}

#[test]
fn a_limit_range_defaults_and_limits_pod_resources() {
    let view = cluster_with(
        "kind: LimitRange
metadata: {name: r, namespace: default}
spec: {limits: [{type: Container, defaultRequest: {cpu: 100m}, defaultLimit: {cpu: 200m}, max: {cpu: '1'}}]}",
    );
    let pod = created_object(create(&view, &admin(), POD).unwrap());
    let Some(v1::object::Body::Pod(pod)) = pod.body else { panic!("expected a pod") };
    let resources = pod.spec.unwrap().containers[0].resources.clone().unwrap();
    assert_eq!(resources.requests.unwrap().cpu, "100m");
    let over_limit =
        POD.replace("{command: [a]}", "{command: [a], resources: {limits: {cpu: '2'}}}");
    match create(&view, &admin(), &over_limit) {
        Err(Refusal::Invalid(problems)) => {
            assert_eq!(problems[0].field, "spec.containers[0].resources.limits.cpu")
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_changed_policy_is_recompiled() {
    let policy = |name: &str| {
        format!(
            "kind: AdmissionPolicy\nmetadata: {{name: p}}\nspec: {{validations: [{{expression: \"object.metadata.name != '{name}'\"}}]}}"
        )
    };
    let policies = Policies::default();
    let leader_inputs = LeaderInputs { policies: &policies, ..leader_inputs() };
    let write =
        || Write::Create(v1::CreateRequest { object: Some(object(POD)), ..Default::default() });
    assert!(admit(&cluster_with(&policy("other")), &admin(), write(), leader_inputs).is_ok());
    // The extra namespace gives the policy a different revision.
    let later =
        cluster_with(&format!("kind: Namespace\nmetadata: {{name: n}}\n---\n{}", policy("new")));
    expect_denial(admit(&later, &admin(), write(), leader_inputs));
}

#[test]
fn a_pod_that_predates_a_profile_can_lose_its_finalizers_but_not_change_its_spec() {
    let pod_yaml = |command: &str, finalizers: &str| {
        format!(
            "kind: Pod
metadata: {{name: old, namespace: hard{finalizers}}}
spec: {{sandboxClass: process, isolation: sharedHost, network: {{mode: host}}, restartPolicy: Never,
  terminationGracePeriodSeconds: 30, containers: [{{name: main, command: [{command}]}}]}}"
        )
    };
    let namespace = "kind: Namespace\nmetadata: {name: hard, labels: {boss.dev/enforce: baseline}}";
    let view = cluster_with(&format!("{namespace}\n---\n{}", pod_yaml("a", ", finalizers: [x/y]")));
    let update = |pod: &str| {
        let write =
            Write::Update(v1::UpdateRequest { object: Some(object(pod)), ..Default::default() });
        admit(&view, &admin(), write, leader_inputs())
    };
    update(&pod_yaml("a", "")).expect("the spec is unchanged");
    expect_denial(update(&pod_yaml("b", "")));
    expect_denial(create(&view, &admin(), &pod_yaml("a", "").replace("old", "new")));
}

#[test]
fn an_oversized_object_is_rejected_before_policies_run() {
    let view = cluster_with(
        "kind: AdmissionPolicy\nmetadata: {name: p}\nspec: {validations: [{expression: 'false'}]}",
    );
    expect_denial(create(&view, &admin(), "kind: ConfigMap\nmetadata: {name: c}"));
    let mut large = object("kind: ConfigMap\nmetadata: {name: c}");
    let Some(v1::object::Body::ConfigMap(map)) = large.body.as_mut() else {
        panic!("expected a config map")
    };
    map.data.insert("a".to_owned(), "x".repeat(boss_proto::limits::LARGE_OBJECT_BYTES_MAX));
    let write = Write::Create(v1::CreateRequest { object: Some(large), ..Default::default() });
    let refused = admit(&view, &admin(), write, leader_inputs());
    assert!(matches!(refused, Err(Refusal::TooLarge { .. })), "{refused:?}");
}

#[test]
fn a_role_with_unknown_subresources_causes_a_warning() {
    let warnings_for = |resources: &str| {
        let role = format!(
            "kind: ClusterRole\nmetadata: {{name: r}}\nrules: [{{verbs: [create], resources: [{resources}]}}]"
        );
        warnings(&create(&registry(CLUSTER), &admin(), &role).unwrap())
    };
    let known = "pods, pods/exec, pods/attach, pods/log, '*/status', '*/*', nodes/finalizers, serviceaccounts/token";
    assert_eq!(warnings_for(known), Vec::<String>::new());
    let text = "no request needs a permission on nodes/proxy, pods/scale, so it grants nothing";
    assert_eq!(
        warnings_for("pods/scale, pods/log, nodes/proxy"),
        [format!("policy system:roles: {text}")]
    );
    assert!(
        warnings_for("pods/a, pods/b, pods/c, pods/d, pods/e")[0].contains("pods/d and others")
    );
}

#[test]
fn choosing_the_exec_user_needs_the_permission_to_create_the_pod_with_that_user() {
    let pod = object(
        "kind: Pod\nmetadata: {name: web, namespace: default}\n\
         spec: {securityContext: {runAsUser: 1000}, containers: [{name: main, image: a}]}",
    );
    let check = |view: &View, caller: &Identity, user: &str| {
        ExecUser { pod: &pod, container: "main", user }.check(view, caller, leader_inputs().sealer)
    };
    let policy = |rule: &str| {
        cluster_with(&format!(
            "kind: AdmissionPolicy\nmetadata: {{name: p}}\nspec: {{match: {{kinds: [Pod]}}, {rule}}}"
        ))
    };
    let no_policies = registry(CLUSTER);
    check(&no_policies, &admin(), "root").unwrap();
    let reader = identity(Role::User, "rita", &[]);
    assert!(matches!(check(&no_policies, &reader, "1000"), Err(Refusal::Forbidden { .. })));

    let min_uid_policy = policy(
        "validations: [{message: too low, expression: 'object.spec.containers.all(c, \
         c.securityContext.?runAsUser.orValue(object.spec.securityContext.?runAsUser.orValue(0)) >= 1000)'}]",
    );
    check(&min_uid_policy, &admin(), "1001:5").unwrap();
    for user in ["0", "999", "root", "root:1000"] {
        assert_eq!(expect_denial(check(&min_uid_policy, &admin(), user)), "too low", "{user}");
    }

    let mutating_policy =
        policy("mutations: [{expression: \"{'spec': {'securityContext': {'runAsUser': 1000}}}\"}]");
    assert!(matches!(check(&mutating_policy, &admin(), "root"), Err(Refusal::Forbidden { .. })));
}
