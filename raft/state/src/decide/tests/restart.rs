//! Tests of restarting pods that have exited.

use boss_proto::{features::Feature, pod_restart};

use super::*;
use crate::ApplyVersion;

/// A cluster with a node whose agent can restart pods.
fn cluster(version: ApplyVersion) -> Cluster {
    let mut cluster = Cluster::with_version(version, Limits::default());
    let mut node = v1::Node::try_from_object(node("n1")).unwrap();
    let capabilities = node.status.as_mut().unwrap().runtime_capabilities.as_mut().unwrap();
    capabilities.providers[0].features.push(Feature::Restart.to_string());
    cluster.must_write(servers(), update_status(node.into_object()));
    cluster
}

fn report_exit(cluster: &mut Cluster, pod: &Record) {
    let terminated = Some(v1::ContainerTerminated { exit_code: 3, ..Default::default() });
    let state = Some(v1::ContainerState { terminated, ..Default::default() });
    let failed = edited(pod, |pod| {
        let status = pod.status.as_mut().unwrap();
        status.phase = "Failed".into();
        status.pod_ip = "10.0.0.2".into();
        status.attempt = 1;
        status.container_statuses = vec![v1::ContainerStatus { state, ..Default::default() }];
    });
    cluster.must_write(agent(), update_status(failed));
}

/// Performs the two writes of `bossctl start`, and returns the outcome of the second.
fn start(cluster: &mut Cluster, pod: &Record) -> Outcome {
    let set_run_state = |state: &str| {
        update(edited(pod, |pod| pod.spec.as_mut().unwrap().run_state = state.into()))
    };
    cluster.must_write(admin(), set_run_state("Stopped"));
    cluster.submit(admin(), set_run_state("Running"))
}

fn stored(cluster: &Cluster, name: &str) -> v1::Pod {
    cluster.state.get(&key(name)).unwrap().pod().unwrap().clone()
}

fn problem(outcome: Outcome) -> String {
    rejection(outcome).to_string()
}

#[test]
fn from_version_8_a_restarted_pod_is_pending_and_reserves_its_resources() {
    for (version, phase, pods) in
        [(ApplyVersion::WITH_SERVICES, "Failed", 0), (ApplyVersion::NEWEST, "Pending", 1)]
    {
        let mut cluster = cluster(version);
        let pod = bind_large_pod(&mut cluster, "a");
        report_exit(&mut cluster, &pod);
        assert!(matches!(start(&mut cluster, &pod), Outcome::Written { .. }), "{version}");
        assert_eq!(stored(&cluster, "a").status.unwrap().phase, phase, "{version}");
        assert_eq!(cluster.state.used_on(&NodeName::new("n1")).pods, pods, "{version}");
    }
}

#[test]
fn a_restarted_pod_keeps_its_last_exit_and_not_its_address() {
    let mut cluster = cluster(ApplyVersion::NEWEST);
    let pod = cluster.bound_pod("a");
    report_exit(&mut cluster, &pod);
    start(&mut cluster, &pod);
    let pod = stored(&cluster, "a");
    assert_eq!(pod_restart::generation(&pod), pod.metadata.as_ref().unwrap().generation);
    let status = pod.status.unwrap();
    assert_eq!((&*status.pod_ip, status.attempt), ("", 1));
    let last = status.container_statuses[0].last_state.as_ref().unwrap();
    assert_eq!(last.terminated.as_ref().unwrap().exit_code, 3);
}

#[test]
fn no_other_update_restarts_a_pod() {
    let mut cluster = cluster(ApplyVersion::NEWEST);
    let pod = cluster.bound_pod("a");
    report_exit(&mut cluster, &pod);
    for state in ["Running", "Stopped", ""] {
        let changed = edited(&pod, |pod| pod.spec.as_mut().unwrap().run_state = state.into());
        cluster.must_write(admin(), update(changed));
        assert_eq!(stored(&cluster, "a").status.unwrap().phase, "Failed", "{state}");
    }
}

#[test]
fn a_pod_of_a_workload_is_never_restarted() {
    let mut cluster = cluster(ApplyVersion::NEWEST);
    let pod = cluster.bound_pod("a");
    let owner = v1::OwnerReference {
        kind: "Job".into(),
        name: "migrate".into(),
        uid: "j".into(),
        controller: true,
        ..Default::default()
    };
    let owned = edited(&pod, |pod| pod.metadata.as_mut().unwrap().owner_references = vec![owner]);
    let pod = cluster.must_write(admin(), update(owned));
    report_exit(&mut cluster, &pod);
    let message = problem(start(&mut cluster, &pod));
    assert!(message.contains("Job migrate"), "{message}");
}

#[test]
fn a_restart_needs_capacity_on_the_node_and_in_the_quota() {
    let mut cluster = cluster(ApplyVersion::NEWEST);
    let large = bind_large_pod(&mut cluster, "large");
    report_exit(&mut cluster, &large);
    let small = cluster.bound_pod("small");
    report_exit(&mut cluster, &small);
    bind_large_pod(&mut cluster, "other");
    let message = problem(start(&mut cluster, &large));
    assert!(message.contains("cpu"), "{message}");

    let spec = Some(v1::ResourceQuotaSpec { hard: [("pods".into(), "1".into())].into() });
    let quota = v1::ResourceQuota { metadata: meta("default", "q"), spec, ..Default::default() };
    cluster.must_write(admin(), create(quota.into_object()));
    assert!(matches!(rejection(start(&mut cluster, &small)), Rejection::QuotaExceeded { .. }));
}

#[test]
fn a_restart_is_rejected_if_the_agent_does_not_support_it() {
    let mut cluster = Cluster::new();
    let pod = cluster.bound_pod("a");
    report_exit(&mut cluster, &pod);
    let message = problem(start(&mut cluster, &pod));
    assert!(message.contains("agent of node n1 cannot restart"), "{message}");
}
