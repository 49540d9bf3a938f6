//! Tests of LimitRange defaults and checks.

use boss_proto::manifest;
use boss_server_access::error;

use super::*;

fn object(manifest: &str) -> Object {
    manifest::from_yaml(manifest).unwrap().remove(0)
}

fn limits(object: &Object) -> Limits<'_> {
    let range = range(object).unwrap();
    Limits(range.spec.iter().flat_map(|spec| &spec.limits).map(|item| ("r", item)).collect())
}

fn range_of(items: &str) -> Object {
    object(&format!(
        "apiVersion: boss.dev/v1\nkind: LimitRange\nmetadata: {{name: r}}\nspec: {{limits: {items}}}"
    ))
}

fn pod(resources: &str) -> Object {
    object(&format!(
        "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p}}\nspec: {{containers: [{{name: main, resources: {resources}}}]}}"
    ))
}

#[track_caller]
fn check_filled(items: &str, before: &str, after: &str) {
    let range = range_of(items);
    let mut pod = self::pod(before);
    limits(&range).fill(&mut pod);
    assert_eq!(manifest::to_yaml(&pod), manifest::to_yaml(&self::pod(after)));
}

#[track_caller]
fn check_refused(items: &str, resources: &str, fields: &[&str]) {
    let range = range_of(items);
    let pod = pod(resources);
    let mut report = Report::default();
    limits(&range).check(&pod, &mut report);
    let found = match report.finish() {
        Err(error::Refusal::Invalid(problems)) => {
            assert!(
                problems.iter().all(|problem| problem.problem.contains("LimitRange \"r\"")),
                "{problems:?}"
            );
            problems.into_iter().map(|problem| problem.field).collect()
        }
        _ => Vec::new(),
    };
    assert_eq!(found, fields);
}

#[test]
fn a_container_gets_defaults_for_unset_resources() {
    let both =
        "[{type: Container, defaultRequest: {cpu: 100m, memory: 64Mi}, defaultLimit: {cpu: 200m}}]";
    check_filled(both, "{}", "{requests: {cpu: 100m, memory: 64Mi}, limits: {cpu: 200m}}");
    check_filled(
        both,
        "{requests: {cpu: 150m}}",
        "{requests: {cpu: 150m, memory: 64Mi}, limits: {cpu: 200m}}",
    );
    check_filled(both, "{limits: {cpu: 50m}}", "{requests: {memory: 64Mi}, limits: {cpu: 50m}}");
}

#[test]
fn a_minimum_without_a_default_does_not_reject_unset_resources() {
    let both = "[{type: Container, min: {memory: 50Mi}, max: {memory: 1Gi, cpu: 2}}]";
    check_filled(both, "{}", "{requests: {memory: 1Gi}, limits: {memory: 1Gi}}");
    check_filled(both, "{limits: {memory: 60Mi}}", "{limits: {memory: 60Mi}}");
    check_filled("[{type: Container, min: {cpu: 100m}}]", "{}", "{requests: {cpu: 100m}}");
}

#[test]
fn a_default_limit_below_the_request_is_not_applied() {
    let items = "[{type: Container, defaultLimit: {cpu: 200m}}]";
    check_filled(items, "{requests: {cpu: 300m}}", "{requests: {cpu: 300m}}");
}

#[test]
fn a_pod_item_sets_no_defaults() {
    check_filled("[{type: Pod, max: {cpu: 200m}}]", "{}", "{}");
}

#[test]
fn a_value_outside_the_range_is_reported_with_its_field() {
    let items = "[{type: Container, min: {cpu: 100m}, max: {cpu: 200m}}]";
    check_refused(items, "{requests: {cpu: 150m}, limits: {cpu: 200m}}", &[]);
    check_refused(items, "{limits: {cpu: 300m}}", &["spec.containers[0].resources.limits.cpu"]);
    check_refused(
        items,
        "{requests: {cpu: 50m}, limits: {cpu: 200m}}",
        &["spec.containers[0].resources.requests.cpu"],
    );
    check_refused(items, "{requests: {cpu: 150m}}", &["spec.containers[0].resources.limits.cpu"]);
    check_refused(
        "[{type: Pod, max: {memory: 1Gi}}]",
        "{limits: {memory: 2Gi}}",
        &["spec.resources.limits.memory"],
    );
}

#[test]
fn a_maximum_of_zero_forbids_a_counted_resource() {
    let items = "[{type: Container, max: {gpu: '0', extended: {a.io/b: '0', a.io/c: '1'}}}]";
    check_refused(items, "{}", &[]);
    for (limits, name) in [("{gpu: '1'}", "gpu"), ("{extended: {a.io/b: '1'}}", "a.io/b")] {
        let field = format!("spec.containers[0].resources.limits.{name}");
        check_refused(items, &format!("{{limits: {limits}}}"), &[&field]);
    }
}
