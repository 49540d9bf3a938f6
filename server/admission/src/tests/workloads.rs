//! Tests of workload validation and of the permissions that a workload's author needs.

use super::*;

const TEMPLATE: &str =
    "template: {metadata: {labels: {app: web}}, spec: {containers: [{command: [sleep, '9']}]}}";

fn workload(kind: &str, spec: &str) -> String {
    format!("kind: {kind}\nmetadata: {{name: web}}\nspec: {{{spec}}}")
}

fn deployment(extra_fields: &str) -> String {
    workload("Deployment", &format!("{TEMPLATE}, {extra_fields}"))
}

/// Returns the Deployment as it is stored in the registry.
fn stored() -> String {
    deployment("selector: {matchLabels: {app: web}}")
        .replace("{name: web}", "{name: web, namespace: default}")
}

fn job(extra_fields: &str) -> String {
    workload(
        "Job",
        &format!("template: {{spec: {{containers: [{{command: ['true']}}]}}}}, {extra_fields}"),
    )
}

fn cron(extra_fields: &str) -> String {
    let template = "template: {spec: {containers: [{command: ['true']}]}}";
    workload("CronJob", &format!("jobTemplate: {{spec: {{{template}}}}}, {extra_fields}"))
}

#[test]
fn an_invalid_workload_is_rejected_with_its_field() {
    for (manifest, field) in [
        (workload("Deployment", ""), "spec.template"),
        (deployment("selector: {matchLabels: {app: other}}"), "spec.selector"),
        (
            deployment("selector: {matchExpressions: [{key: app, operator: Near}]}"),
            "spec.selector.matchExpressions[0].operator",
        ),
        (deployment("strategy: {type: Slow}"), "spec.strategy.type"),
        (
            deployment("strategy: {rollingUpdate: {maxSurge: '0', maxUnavailable: 0%}}"),
            "spec.strategy.rollingUpdate.maxUnavailable",
        ),
        (
            deployment("strategy: {rollingUpdate: {maxSurge: some}}"),
            "spec.strategy.rollingUpdate.maxSurge",
        ),
        (
            deployment("strategy: {type: Recreate, rollingUpdate: {}}"),
            "spec.strategy.rollingUpdate",
        ),
        (
            deployment("minReadySeconds: 60, progressDeadlineSeconds: 60"),
            "spec.progressDeadlineSeconds",
        ),
        (deployment("replicas: 100001"), "spec.replicas"),
        (
            deployment("").replace("spec: {containers", "spec: {restartPolicy: Never, containers"),
            "spec.template.spec.restartPolicy",
        ),
        (deployment("").replace("{app: web}", "{}"), "spec.selector"),
        (job("completionMode: Indexed, parallelism: 2"), "spec.completions"),
        (job("completionMode: Sorted"), "spec.completionMode"),
        (
            job("").replace("spec: {containers", "spec: {restartPolicy: Always, containers"),
            "spec.template.spec.restartPolicy",
        ),
        (cron("schedule: '0 0 32 2 *'"), "spec.schedule"),
        (cron("schedule: often"), "spec.schedule"),
        (cron("schedule: '@daily', timeZone: Mars/Olympus"), "spec.timeZone"),
        (cron("schedule: '@daily', concurrencyPolicy: Maybe"), "spec.concurrencyPolicy"),
        (
            workload(
                "DaemonSet",
                &format!("{TEMPLATE}, updateStrategy: {{rollingUpdate: {{maxSurge: '1'}}}}"),
            ),
            "spec.updateStrategy.rollingUpdate.maxSurge",
        ),
    ] {
        check_invalid(&manifest, field);
    }
    for valid in [
        deployment(""),
        job(""),
        cron("schedule: '@daily', timeZone: Europe/Berlin"),
        workload("DaemonSet", TEMPLATE),
    ] {
        try_create(&admin(), &valid).unwrap();
    }
}

#[test]
fn an_invalid_pod_failure_policy_is_rejected_with_its_field() {
    let policy = |rules: &str| job(&format!("podFailurePolicy: {{rules: [{rules}]}}"));
    let codes = |codes: &str| format!("{{action: Ignore, onExitCodes: {{{codes}}}}}");
    let values =
        |count: i32| codes(&format!("operator: In, values: {:?}", Vec::from_iter(1..=count)));
    let conditions = |list: &str| format!("{{action: Count, onPodConditions: [{list}]}}");
    let valid = values(1);
    for (rule, field) in [
        (valid.replace("Ignore", "FailIndex"), ".action"),
        (valid.replace("Ignore", "Retry"), ".action"),
        ("{action: Ignore}".to_owned(), ""),
        (valid.replace("Ignore,", "Ignore, onPodConditions: [{type: A}],"), ""),
        (codes("operator: Is, values: [1]"), ".onExitCodes.operator"),
        (codes("operator: In, values: [0]"), ".onExitCodes.values"),
        (values(0), ".onExitCodes.values"),
        (values(256), ".onExitCodes.values"),
        (codes("containerName: other, operator: In, values: [1]"), ".onExitCodes.containerName"),
        (conditions("{type: ''}"), ".onPodConditions[0].type"),
        (conditions("{type: A, status: Maybe}"), ".onPodConditions[0].status"),
        (conditions(&["{type: A}"; 21].join(",")), ".onPodConditions"),
    ] {
        check_invalid(&policy(&rule), &format!("spec.podFailurePolicy.rules[0]{field}"));
    }
    check_invalid(&policy(&[&*valid; 21].join(",")), "spec.podFailurePolicy.rules");
    let restarts =
        policy(&valid).replace("spec: {containers", "spec: {restartPolicy: OnFailure, containers");
    check_invalid(&restarts, "spec.template.spec.restartPolicy");
    for fields in [
        "podReplacementPolicy: Soon",
        "podReplacementPolicy: TerminatingOrFailed, podFailurePolicy: {}",
    ] {
        check_invalid(&job(fields), "spec.podReplacementPolicy");
    }
    for rules in [[&*valid; 20].join(","), values(255), conditions(&["{type: A}"; 20].join(","))] {
        try_create(&admin(), &policy(&rules)).unwrap();
    }
}

#[test]
fn the_author_of_a_template_needs_access_to_everything_that_it_references() {
    let manifests = format!(
        "{CLUSTER}\n---\nkind: ClusterRole\nmetadata: {{name: deployer}}
rules: [{{verbs: [create], resources: [deployments, jobs]}}]\n---\nkind: ClusterRoleBinding\nmetadata: {{name: deployers}}
roleRef: {{kind: ClusterRole, name: deployer}}\nsubjects: [{{kind: User, name: dora}}]"
    );
    let view = registry(&manifests);
    let create = |manifest: &str| {
        let write = Write::Create(v1::CreateRequest {
            object: Some(object(manifest)),
            ..Default::default()
        });
        admit(&view, &identity(Role::User, "dora", &[]), write, leader_inputs())
    };
    create(&deployment("")).unwrap();
    let with_secret = |manifest: String| {
        manifest.replace("[{command", "[{envFrom: [{secretRef: {name: keys}}], command")
    };
    check_forbidden(create(&with_secret(deployment(""))), "secrets");
    check_forbidden(create(&with_secret(job(""))), "secrets");
    check_forbidden(
        create(
            &deployment("")
                .replace("spec: {containers", "spec: {serviceAccountName: robot, containers"),
        ),
        "serviceaccounts/token",
    );
}

#[test]
fn overlapping_selectors_cause_a_warning() {
    let view = registry(&format!("{CLUSTER}\n---\n{}", stored()));
    let warnings_for = |manifest: &str| {
        let write = Write::Create(v1::CreateRequest {
            object: Some(object(manifest)),
            ..Default::default()
        });
        warnings(&admit(&view, &admin(), write, leader_inputs()).unwrap())
    };
    let second = deployment("").replace("name: web", "name: second");
    assert!(
        warnings_for(&second)[0]
            .contains("spec.selector: deployments/web in namespace default selects the same pods"),
        "{:?}",
        warnings_for(&second)
    );
    assert_eq!(warnings_for(&second.replace("app: web", "app: other")), Vec::<String>::new());
}

#[test]
fn the_scale_permission_allows_changing_only_the_replica_count() {
    let view = registry(&format!(
        "{CLUSTER}\n---\n{}\n---\nkind: ClusterRole\nmetadata: {{name: scaler}}
rules: [{{verbs: [patch], resources: [deployments/scale]}}]\n---\nkind: ClusterRoleBinding\nmetadata: {{name: scalers}}
roleRef: {{kind: ClusterRole, name: scaler}}\nsubjects: [{{kind: User, name: sam}}]",
        stored()
    ));
    let patch = |text: &str, scale: bool, kind: &str, name: &str| {
        let key =
            v1::ObjectKey { kind: kind.into(), namespace: "default".into(), name: name.into() };
        let write = Write::Patch(v1::PatchRequest {
            key: Some(key),
            merge_patch: text.to_owned().into(),
            scale,
            ..Default::default()
        });
        admit(&view, &identity(Role::User, "sam", &[]), write, leader_inputs())
    };
    let scale = r#"{"spec":{"replicas":3}}"#;
    assert!(patch(scale, true, "Deployment", "web").unwrap().scale);
    check_forbidden(patch(scale, false, "Deployment", "web"), "may not patch deployments");
    check_forbidden(patch(scale, true, "Pod", "mine"), "pods/scale");
    for other in [r#"{"spec":{"replicas":3,"paused":true}}"#, r#"{"spec":{"replicas":-1}}"#, "{}"] {
        let refused = patch(other, true, "Deployment", "web");
        assert!(matches!(refused, Err(Refusal::Invalid(_))), "{other}: {refused:?}");
    }
}

#[test]
fn a_selector_never_changes() {
    let view = registry(&format!("{CLUSTER}\n---\n{}", stored()));
    let write = Write::Update(v1::UpdateRequest {
        object: Some(object(&deployment("").replace("app: web", "app: next"))),
        ..Default::default()
    });
    let refused = admit(&view, &admin(), write, leader_inputs()).unwrap_err();
    assert!(refused.to_string().contains("spec.selector: cannot change"), "{refused}");
}

#[test]
fn policies_apply_to_objects_that_controllers_create() {
    let view = registry(&format!(
        "{CLUSTER}\n---\nkind: AdmissionPolicy\nmetadata: {{name: calm}}
spec: {{match: {{kinds: [Pod]}}, validations: [{{expression: 'false', message: no pods today}}]}}"
    ));
    let create = |caller: &Identity| {
        let object = object(&pod("sandboxClass: process, containers: [{command: [sleep]}]"));
        let write = Write::Create(v1::CreateRequest { object: Some(object), ..Default::default() });
        admit(&view, caller, write, leader_inputs())
    };
    let refused = create(&Identity::for_controller("replica-sets"));
    assert!(matches!(refused, Err(Refusal::Policies(_))), "{refused:?}");
    create(&identity(
        Role::Server(boss_proto::ids::ServerId(1)),
        "system:server:1",
        &[SERVERS_GROUP],
    ))
    .unwrap();
}

/// Returns the pod spec of a Deployment after a write.
fn pod_spec_after(view: &View, write: Write) -> v1::PodSpec {
    let Some(Proposed::Update(update)) =
        admit(view, &admin(), write, leader_inputs()).unwrap().action
    else {
        panic!("expected an update")
    };
    boss_proto::references::spec_of(&update.object.unwrap()).unwrap().clone()
}

#[test]
fn a_container_loses_the_privileges_that_are_removed_from_its_template() {
    let template = |pod: &str, container: &str| {
        let spec = format!("{{{pod} containers: [{{name: main, image: web, {container}}}]}}");
        let text = format!("template: {{metadata: {{labels: {{app: web}}}}, spec: {spec}}}");
        let text = workload("Deployment", &text);
        object(&text.replace("{name: web}", "{name: web, namespace: default}"))
    };
    let apply = |object: &Object| {
        Write::Apply(v1::ApplyRequest {
            manifest: boss_proto::manifest::to_json(object).into(),
            field_manager: "file".to_owned(),
            ..Default::default()
        })
    };
    let privileged_context = "securityContext: {privileged: true, readOnlyRootFilesystem: true, seccompProfile: {type: Unconfined}}";
    let first = apply(&template("hostNetwork: true,", privileged_context));
    let Some(Proposed::Create(created)) =
        admit(&registry(CLUSTER), &admin(), first, leader_inputs()).unwrap().action
    else {
        panic!("expected a create")
    };
    let created = boss_proto::manifest::to_yaml(&created.object.unwrap());
    let created = created.replacen("apiVersion: boss.dev/v1\n", "", 1);
    let view = registry(&format!("{CLUSTER}\n---\n{created}"));
    assert_eq!(pod_spec_after(&view, apply(&template("", ""))).security, None);

    let older = pod_spec_after(&view, apply(&template("security: {readonlyRootfs: true},", "")));
    let expected = v1::Security { readonly_rootfs: true, ..Default::default() };
    assert_eq!(older.security, Some(expected), "explicit fields are kept");

    let patch = r#"{"spec":{"template":{"spec":{"hostNetwork":false,"containers":[{"name":"main","image":"web"}]}}}}"#;
    let patch = Write::Patch(v1::PatchRequest {
        key: template("", "").key().map(|key| key.to_proto()),
        merge_patch: patch.to_owned().into(),
        ..Default::default()
    });
    let patched = pod_spec_after(&view, patch);
    assert_eq!((patched.security, &*patched.network.unwrap().mode), (None, "nat"));
}
