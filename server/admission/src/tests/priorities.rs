//! Tests of pod priorities, priority classes and the permission to use them.

use super::*;

const CLASSES: &str = "
---
kind: PriorityClass
metadata: {name: high}
value: 1000
---
kind: PriorityClass
metadata: {name: patient}
value: 500
preemptionPolicy: Never
";

fn pod_yaml(spec: &str) -> String {
    format!("kind: Pod\nmetadata: {{name: web}}\nspec: {{containers: [{{command: [a]}}], {spec}}}")
}

fn create_in(view: &View, identity: &Identity, manifest: &str) -> Result<Object, Refusal> {
    let request =
        v1::CreateRequest { object: Some(parse(manifest).remove(0)), ..Default::default() };
    let operation = admit(view, identity, Write::Create(request), leader_inputs())?;
    match operation.action {
        Some(Proposed::Create(create)) => Ok(create.object.unwrap()),
        other => panic!("{other:?}"),
    }
}

fn priority_of(view: &View, spec: &str) -> (String, Option<i32>, String) {
    let object = create_in(view, &admin(), &pod_yaml(spec)).unwrap();
    let Some(v1::object::Body::Pod(pod)) = object.body else { panic!("expected a pod") };
    let spec = pod.spec.unwrap();
    (spec.priority_class_name, spec.priority, spec.preemption_policy)
}

fn first_invalid_field(refused: Result<Object, Refusal>) -> String {
    match refused {
        Err(Refusal::Invalid(problems)) => problems[0].field.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_pod_gets_the_priority_of_its_class() {
    let view = registry(&format!("{CLUSTER}{CLASSES}"));
    let priority = |name: &str, value, policy: &str| (name.to_owned(), value, policy.to_owned());
    assert_eq!(priority_of(&view, ""), priority("", None, ""));
    assert_eq!(priority_of(&view, "priorityClassName: high"), priority("high", Some(1000), ""));
    assert_eq!(
        priority_of(&view, "priorityClassName: patient"),
        priority("patient", Some(500), "Never")
    );
    let critical = "system-node-critical";
    let expected = priority(critical, Some(2_000_001_000), "");
    assert_eq!(priority_of(&view, &format!("priorityClassName: {critical}")), expected);
    for (spec, invalid_field) in [
        ("priorityClassName: none", "spec.priorityClassName"),
        ("priorityClassName: high, priority: 5", "spec.priority"),
        ("priority: 5", "spec.priority"),
        ("preemptionPolicy: Sometimes", "spec.preemptionPolicy"),
    ] {
        assert_eq!(
            first_invalid_field(create_in(&view, &admin(), &pod_yaml(spec))),
            invalid_field,
            "{spec}"
        );
    }
}

#[test]
fn pods_that_name_no_class_get_the_default_one() {
    let default = CLASSES.replace("value: 500", "value: 500\nglobalDefault: true");
    let view = registry(&format!("{CLUSTER}{default}"));
    assert_eq!(priority_of(&view, ""), ("patient".to_owned(), Some(500), "Never".to_owned()));
    let second = "kind: PriorityClass\nmetadata: {name: other}\nvalue: 5\nglobalDefault: true";
    assert_eq!(first_invalid_field(create_in(&view, &admin(), second)), "globalDefault");
}

#[test]
fn classes_stay_below_the_built_in_ones() {
    let view = registry(CLUSTER);
    let class = |name: &str, value: i32| {
        let text = format!("kind: PriorityClass\nmetadata: {{name: {name}}}\nvalue: {value}");
        create_in(&view, &admin(), &text)
    };
    assert!(class("most", 1_000_000_000).is_ok() && class("least", -5).is_ok());
    assert_eq!(first_invalid_field(class("more", 1_000_000_001)), "value");
    assert_eq!(first_invalid_field(class("system-mine", 5)), "metadata.name");
}

#[test]
fn using_a_built_in_class_needs_the_permission_to_create_it() {
    let writer = "
---
kind: ClusterRole
metadata: {name: writer}
rules: [{verbs: [create], resources: [pods, deployments]}]
---
kind: ClusterRoleBinding
metadata: {name: writers}
roleRef: {kind: ClusterRole, name: writer}
subjects: [{kind: User, name: wanda}]
";
    let view = registry(&format!("{CLUSTER}{writer}"));
    let wanda = identity(Role::User, "wanda", &[]);
    let critical = "priorityClassName: system-cluster-critical";
    let template = format!(
        "kind: Deployment\nmetadata: {{name: web}}\nspec: {{selector: {{matchLabels: {{a: b}}}}, template: {{metadata: {{labels: \
         {{a: b}}}}, spec: {{{critical}, containers: [{{command: [a]}}]}}}}}}"
    );
    for manifest in [pod_yaml(critical), template] {
        assert!(create_in(&view, &admin(), &manifest).is_ok());
        check_forbidden(create_in(&view, &wanda, &manifest), "system-cluster-critical");
        create_in(&view, &wanda, &manifest.replace(critical, "restartPolicy: Always")).unwrap();
    }
}

#[test]
fn affinity_and_topology_spread_are_validated() {
    let view = registry(CLUSTER);
    let affinity = |term: &str| format!("affinity: {{podAffinity: {{required: [{{{term}}}]}}}}");
    let prefix = "spec.affinity.podAffinity.required[0]";
    for (spec, invalid_field) in [
        (affinity("labelSelector: {matchLabels: {a: b}}"), format!("{prefix}.topologyKey")),
        (
            affinity("topologyKey: zone, labelSelector: {matchExpressions: [{key: a, operator: Near}]}"),
            format!("{prefix}.labelSelector.matchExpressions[0].operator"),
        ),
        (
            "topologySpreadConstraints: [{topologyKey: zone}]".to_owned(),
            "spec.topologySpreadConstraints[0].maxSkew".to_owned(),
        ),
        (
            "topologySpreadConstraints: [{topologyKey: zone, maxSkew: 1, whenUnsatisfiable: Never}]".to_owned(),
            "spec.topologySpreadConstraints[0].whenUnsatisfiable".to_owned(),
        ),
    ] {
        assert_eq!(first_invalid_field(create_in(&view, &admin(), &pod_yaml(&spec))), invalid_field, "{spec}");
    }
    let valid = affinity("labelSelector: {}, topologyKey: zone");
    assert!(create_in(&view, &admin(), &pod_yaml(&valid)).is_ok());
}
