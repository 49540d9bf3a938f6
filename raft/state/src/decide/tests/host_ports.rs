//! Tests of whether a stopped pod keeps its host port, under older and newer apply versions.

use boss_proto::features::Feature;

use super::*;
use crate::ApplyVersion;

/// A cluster in which the stopped pod `old` requests port 80 of the only node.
fn with_stopped_pod(version: ApplyVersion) -> (Cluster, Record) {
    let mut cluster = Cluster::with_version(version, Limits::default());
    let mut node = v1::Node::try_from_object(node("n1")).unwrap();
    let capabilities = node.status.as_mut().unwrap().runtime_capabilities.as_mut().unwrap();
    capabilities.providers[0].features.push(Feature::HostPorts.to_string());
    cluster.must_write(servers(), update_status(node.into_object()));
    cluster.must_write(admin(), create(pod_with_host_port("default", "old")));
    let old = cluster.must_write(servers(), bind("old", "n1"));
    cluster.must_write(admin(), set_run_state(&old, "Stopped"));
    (cluster, old)
}

fn pod_with_host_port(namespace: &str, name: &str) -> v1::Object {
    let mut pod = v1::Pod::try_from_object(pod(name)).unwrap();
    pod.metadata = meta(namespace, name);
    let port = v1::ContainerPort { container_port: 80, host_port: 80, ..Default::default() };
    pod.spec.as_mut().unwrap().containers =
        vec![v1::Container { ports: vec![port], ..Default::default() }];
    pod.into_object()
}

fn set_run_state(pod: &Record, state: &str) -> Action {
    update(edited(pod, |pod| pod.spec.as_mut().unwrap().run_state = state.to_owned()))
}

#[test]
fn a_stopped_pod_keeps_its_host_port_in_older_versions() {
    let (mut cluster, old) = with_stopped_pod(ApplyVersion::WITH_SERVICES);
    cluster.must_write(admin(), create(pod_with_host_port("default", "new")));
    let message = rejection(cluster.submit(servers(), bind("new", "n1"))).to_string();
    assert!(message.contains("port 80/TCP"), "{message}");
    cluster.must_write(admin(), set_run_state(&old, "Running"));
}

#[test]
fn a_stopped_pod_releases_its_host_port_and_a_conflict_names_only_pods_of_its_namespace() {
    for (namespace_name, holder) in
        [("default", "pod new"), ("other", "a pod of another namespace")]
    {
        let (mut cluster, old) = with_stopped_pod(ApplyVersion::NEWEST);
        cluster.must_write(admin(), create(namespace("other")));
        let new = cluster.must_write(admin(), create(pod_with_host_port(namespace_name, "new")));
        let Action::Bind(mut binding) = bind("new", "n1") else { panic!("expected a bind action") };
        binding.pod = Some(new.key.to_proto());
        binding.pod_uid.clone_from(&new.metadata().uid);
        let new = cluster.must_write(servers(), Action::Bind(binding));
        let message =
            rejection(cluster.submit(admin(), set_run_state(&old, "Running"))).to_string();
        assert!(
            message.contains(&format!("port 80/TCP of node n1 is in use by {holder}")),
            "{message}"
        );
        cluster.must_write(admin(), set_run_state(&new, "Stopped"));
        cluster.must_write(admin(), set_run_state(&old, "Running"));
    }
}
