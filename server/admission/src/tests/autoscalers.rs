//! Tests of autoscaler validation, authorization and activation.

use boss_proto::v1::HorizontalPodAutoscaler;

use super::*;

fn autoscaler(spec: &str) -> String {
    format!(
        "kind: HorizontalPodAutoscaler\nmetadata: {{name: web, namespace: default}}
spec: {{scaleTargetRef: {{kind: Deployment, name: web}}, maxReplicas: 3, {spec}}}"
    )
}

fn is_active(operation: Operation) -> bool {
    HorizontalPodAutoscaler::try_from_object(proposed_object(operation))
        .unwrap()
        .spec
        .unwrap()
        .active
}

#[test]
fn each_invalid_field_of_an_autoscaler_is_reported() {
    let cpu = |target| {
        format!("metrics: [{{type: Resource, resource: {{name: cpu, target: {{{target}}}}}}}]")
    };
    for (spec, field) in [
        ("minReplicas: 0".to_owned(), "minReplicas"),
        ("minReplicas: 4".to_owned(), "maxReplicas"),
        ("metrics: [{type: Load}]".to_owned(), "metrics[0].type"),
        ("metrics: [{type: Resource}]".to_owned(), "metrics[0].resource"),
        (cpu("type: Utilization"), "metrics[0].resource.target"),
        (cpu("type: AverageValue, averageValue: much"), "metrics[0].resource.target.averageValue"),
        (
            "behavior: {scaleUp: {stabilizationWindowSeconds: 3601}}".to_owned(),
            "behavior.scaleUp.stabilizationWindowSeconds",
        ),
        (
            "behavior: {scaleDown: {policies: [{type: Pods, value: 1, periodSeconds: 1801}]}}"
                .to_owned(),
            "behavior.scaleDown.policies[0].periodSeconds",
        ),
    ] {
        check_invalid(&autoscaler(&spec), &format!("spec.{field}"));
    }
}

#[test]
fn a_write_activates_an_autoscaler_if_its_author_may_scale_the_target() {
    let sam = identity(Role::User, "sam", &[]);
    let view_with = |resources: &str, stored: &str| {
        registry(&format!(
            "{CLUSTER}---\nkind: ClusterRole\nmetadata: {{name: scaler}}
rules: [{{verbs: [create, patch], resources: [horizontalpodautoscalers, {resources}]}}]
---\nkind: ClusterRoleBinding\nmetadata: {{name: scaler}}
roleRef: {{kind: ClusterRole, name: scaler}}\nsubjects: [{{kind: User, name: sam}}]\n---\n{stored}"
        ))
    };
    let key = Key::new(Kind::HorizontalPodAutoscaler, "default", "web");
    let patch = |view: &View, patch| admit(view, &sam, patch_request(&key, patch), leader_inputs());
    let label = r#"{"metadata": {"labels": {"a": "b"}}}"#;
    let inactive = autoscaler("");
    let active = autoscaler("active: true");
    assert!(is_active(patch(&view_with("deployments/scale", &inactive), label).unwrap()));
    check_forbidden(patch(&view_with("statefulsets/scale", &inactive), label), "deployments/scale");

    let view = view_with("", &active);
    assert!(is_active(patch(&view, label).unwrap()));
    check_forbidden(patch(&view, r#"{"spec": {"maxReplicas": 9}}"#), "deployments/scale");
    let other = create_request(&inactive.replacen("name: web", "name: other", 1));
    check_forbidden(admit(&view, &sam, other, leader_inputs()), "deployments/scale");
}

#[test]
fn no_autoscaler_is_activated_while_a_server_would_drop_the_field() {
    let view = registry_at_version(ApplyVersion::WITH_DISRUPTION_BUDGETS, CLUSTER);
    assert!(!is_active(
        admit(&view, &admin(), create_request(&autoscaler("")), leader_inputs()).unwrap()
    ));
}
