//! Tests of the QoS class in the pod status.

use boss_proto::{manifest, v1};

use crate::{Limits, record::Record, testing::*, version::ApplyVersion};

const CPU_AND_MEMORY_LIMITS: &str = "resources: {limits: {cpu: 1, memory: 1Gi}}";

fn pod_with(spec: &str) -> v1::Object {
    let text =
        format!("apiVersion: boss.dev/v1\nkind: Pod\nspec: {{{spec}}}\nstatus: {{phase: Running}}");
    let mut object = manifest::from_yaml(&text).unwrap().remove(0);
    *object.metadata_mut().unwrap() = meta("default", "p").unwrap();
    object
}

fn class(record: &Record) -> String {
    record.pod().unwrap().status.as_ref().unwrap().qos_class.clone()
}

#[test]
fn a_new_pod_has_the_qos_class_that_kubernetes_gives_it() {
    let single_container =
        |resources: &str| format!("containers: [{{resources: {{{resources}}}}}]");
    for (spec, expected) in [
        (single_container(""), "BestEffort"),
        (single_container("limits: {cpu: 0, ephemeralStorage: 1Gi}"), "BestEffort"),
        (single_container("requests: {cpu: 1}"), "Burstable"),
        (single_container("limits: {cpu: 1}"), "Burstable"),
        (single_container("limits: {cpu: 1, memory: 1Gi}, requests: {cpu: 0}"), "Burstable"),
        (single_container("limits: {cpu: 1, memory: 1Gi}, requests: {cpu: 1000m}"), "Guaranteed"),
        (
            format!("containers: [{{{CPU_AND_MEMORY_LIMITS}}}], initContainers: [{{name: i}}]"),
            "Burstable",
        ),
        (format!("{CPU_AND_MEMORY_LIMITS}, containers: [{{name: a}}]"), "Guaranteed"),
    ] {
        assert_eq!(
            class(&Cluster::new().must_write(admin(), create(pod_with(&spec)))),
            expected,
            "{spec}"
        );
    }
}

#[test]
fn since_apply_version_8_the_qos_class_does_not_depend_on_agent_reports() {
    let mut cluster = Cluster::with_version(ApplyVersion::WITH_SERVICES, Limits::default());
    let plain = pod_with("containers: [{name: a}]");
    assert_eq!(class(&cluster.must_write(admin(), create(plain.clone()))), "");
    assert_eq!(class(&cluster.must_write(agent(), update_status(plain.clone()))), "");
    cluster.version = ApplyVersion::NEWEST;
    assert_eq!(class(&cluster.must_write(agent(), update_status(plain))), "BestEffort");
    assert_eq!(
        class(&cluster.must_write(admin(), update(pod_with(CPU_AND_MEMORY_LIMITS)))),
        "Guaranteed"
    );
}
