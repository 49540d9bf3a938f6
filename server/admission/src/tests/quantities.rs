//! Tests of Kubernetes quantity syntax, and of the quota keys that need every server to be
//! upgraded.

use super::*;

/// Returns the value at a JSON pointer of the admitted object, asserting that create and apply
/// agree.
#[track_caller]
fn stored_at(yaml: &str, pointer: &str) -> String {
    let [created, applied] = [create_request(yaml), apply_request(yaml)].map(|write| {
        let object =
            proposed_object(admit(&registry(CLUSTER), &admin(), write, leader_inputs()).unwrap());
        manifest::to_value(&object).pointer(pointer).unwrap().as_str().unwrap().to_owned()
    });
    assert_eq!(created, applied);
    created
}

fn pod_with_limit(resource: &str, amount: &str) -> String {
    container(&format!("resources: {{limits: {{{resource}: '{amount}'}}}}"))
}

fn quota(hard: &str) -> String {
    format!(
        "kind: ResourceQuota\nmetadata: {{name: q, namespace: default}}\nspec: {{hard: {{{hard}}}}}"
    )
}

#[test]
fn a_kubernetes_quantity_is_rounded_up_and_stored_in_a_form_that_every_release_reads() {
    for (resource, written, stored) in [
        ("memory", "1.2Gi", "1288490189"),
        ("memory", "1288490188800m", "1288490189"),
        ("memory", "0.1Gi", "107374183"),
        ("memory", "1E3", "1k"),
        ("memory", "+.5Gi", "512Mi"),
        ("memory", " 129e+6 ", "129M"),
        ("memory", "1e-99999999999", "1"),
        ("memory", "16Ei", "9223372036854775807"),
        ("memory", "1e99999999999", "9223372036854775807"),
        ("memory", "1024Mi", "1024Mi"),
        ("cpu", "1e-1", "100m"),
        ("cpu", "500u", "1m"),
        ("cpu", "1500000n", "2m"),
        ("cpu", "0.30000000000000004", "301m"),
        ("cpu", "2.", "2"),
        ("cpu", "-0", "0"),
        ("cpu", "0.5", "0.5"),
        ("gpu", "2000m", "2"),
    ] {
        let pointer = format!("/spec/containers/0/resources/limits/{resource}");
        assert_eq!(stored_at(&pod_with_limit(resource, written), &pointer), stored, "{written}");
    }
    for (resource, invalid) in [
        ("memory", "-1"),
        ("memory", "Gi"),
        ("memory", "1e"),
        ("memory", "1ki"),
        ("memory", "1e3Ki"),
        ("cpu", "1.2.3"),
        ("cpu", "1e1.5"),
        ("gpu", "0.5"),
    ] {
        check_invalid(
            &pod_with_limit(resource, invalid),
            &format!("spec.containers[0].resources.limits.{resource}"),
        );
    }
}

#[test]
fn quantities_are_rounded_in_every_kind() {
    let claim = "spec: {resources: {requests: {storage: 1.2Gi}}}";
    let template = "template: {metadata: {labels: {a: b}}, spec: {containers: [{image: a}], \
                    initContainers: [{name: i, image: a, resources: {requests: {memory: 1.2Gi}}}], \
                    volumes: [{name: v, emptyDir: {sizeLimit: 1.2Gi}}]}}";
    let set = format!(
        "kind: StatefulSet\nmetadata: {{name: a}}\nspec: {{{template}, volumeClaimTemplates: [{{metadata: {{name: c}}, {claim}}}]}}"
    );
    let range = "kind: LimitRange\nmetadata: {name: a}\nspec: {limits: [{type: Container, max: {memory: 1.2Gi}}]}";
    for (yaml, pointer) in [
        (&*set, "/spec/template/spec/initContainers/0/resources/requests/memory"),
        (&set, "/spec/template/spec/volumes/0/emptyDir/sizeLimit"),
        (&set, "/spec/volumeClaimTemplates/0/spec/resources/requests/storage"),
        (
            &format!("kind: PersistentVolumeClaim\nmetadata: {{name: a}}\n{claim}"),
            "/spec/resources/requests/storage",
        ),
        (range, "/spec/limits/0/max/memory"),
        (&quota("limits.memory: 1.2Gi"), "/spec/hard/limits.memory"),
        (&quota("requests.storage: 1.2Gi"), "/spec/hard/requests.storage"),
    ] {
        assert_eq!(stored_at(yaml, pointer), "1288490189", "{pointer}");
    }
    assert_eq!(stored_at(&quota("pods: 1k"), "/spec/hard/pods"), "1000");
    assert_eq!(stored_at(&quota("requests.cpu: 1500u"), "/spec/hard/requests.cpu"), "2m");
    check_invalid(&quota("pods: 500m"), "spec.hard[\"pods\"]");
}

#[test]
fn a_limit_of_zero_means_none_and_is_refused_where_a_quota_counts_limits() {
    let attempt = |view: &View, resource| {
        admit(view, &admin(), create_request(&pod_with_limit(resource, "0")), leader_inputs())
    };
    attempt(&registry(CLUSTER), "cpu").unwrap();
    let view = registry(&format!("{CLUSTER}---\n{}", quota("limits.cpu: 4")));
    attempt(&view, "memory").unwrap();
    assert_eq!(invalid_fields(attempt(&view, "cpu")), ["spec.containers[0].resources.limits.cpu"]);
}

#[test]
fn a_quota_that_some_servers_would_not_enforce_is_refused() {
    for key in ["requests.storage", "services.nodeports", "services.loadbalancers"] {
        let attempt = |version| {
            admit(
                &registry_at_version(version, CLUSTER),
                &admin(),
                create_request(&quota(&format!("{key}: 1"))),
                leader_inputs(),
            )
        };
        attempt(ApplyVersion::NEWEST).unwrap();
        let field = format!("spec.hard[{key:?}]");
        assert_eq!(
            attempt(ApplyVersion::WITH_SERVICES),
            Err(Refusal::NotYetSupported { feature: field })
        );
    }
}
