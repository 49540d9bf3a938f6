//! Tests of suspended pods, infrastructure failures, and recreated pods.

use super::*;

fn set_run_state(pod: &Record, state: &str) -> Action {
    update(edited(pod, |pod| pod.spec.as_mut().unwrap().run_state = state.to_owned()))
}

fn report_status(pod: &Record, phase: &str, state: &str, reason: &str) -> Action {
    update_status(edited(pod, |pod| {
        let status = pod.status.as_mut().unwrap();
        status.phase = phase.to_owned();
        status.sandbox_state = state.to_owned();
        status.reason = reason.to_owned();
    }))
}

fn used_cpu(cluster: &Cluster) -> u64 {
    cluster.state.used_on(&NodeName::from("n1")).amounts.cpu_millis
}

#[test]
fn a_suspended_pod_frees_its_cpu_and_resumes_only_if_its_node_has_capacity() {
    let mut cluster = Cluster::new();
    let pod = bind_large_pod(&mut cluster, "a");
    cluster.must_write(admin(), set_run_state(&pod, "Suspended"));
    assert_eq!(used_cpu(&cluster), 3_000, "the pod is not frozen yet");
    cluster.must_write(agent(), report_status(&pod, "Running", "Suspended", "Suspended"));
    let other = bind_large_pod(&mut cluster, "b");
    assert_eq!(field(cluster.submit(admin(), set_run_state(&pod, "Running"))), "spec.runState");

    cluster.must_write(agent(), report_status(&other, "Running", "Suspended", "Idle"));
    assert_eq!(used_cpu(&cluster), 0);
    cluster.must_write(admin(), set_run_state(&pod, "Running"));
    assert_eq!(used_cpu(&cluster), 3_000, "the CPU is reserved before the node reports");
    cluster.must_write(agent(), report_status(&other, "Running", "Running", ""));
    assert_eq!(used_cpu(&cluster), 6_000, "waking an idle pod is never rejected");
}

#[test]
fn only_a_pod_that_is_suspended_on_request_frees_cpu_in_quotas() {
    let mut cluster = Cluster::new();
    let hard = [("requests.cpu".to_owned(), "4".to_owned())].into();
    let spec = Some(v1::ResourceQuotaSpec { hard });
    let quota = v1::ResourceQuota { metadata: meta("default", "q"), spec, ..Default::default() };
    cluster.must_write(admin(), create(quota.into_object()));
    let first = bind_large_pod(&mut cluster, "a");
    let second = edited(&first, |pod| {
        pod.metadata = meta("default", "b");
        pod.spec.as_mut().unwrap().node_name.clear();
    });
    let is_over_quota = |outcome| matches!(rejection(outcome), Rejection::QuotaExceeded { .. });

    cluster.must_write(agent(), report_status(&first, "Running", "Suspended", "Idle"));
    assert!(is_over_quota(cluster.submit(admin(), create(second.clone()))));
    cluster.must_write(admin(), set_run_state(&first, "Suspended"));
    cluster.must_write(agent(), report_status(&first, "Running", "Suspended", "Suspended"));
    cluster.must_write(admin(), create(second));
    assert!(is_over_quota(cluster.submit(admin(), set_run_state(&first, "Running"))));
}

#[test]
fn a_pod_names_its_infrastructure_failure_from_apply_version_9_on() {
    for (version, expected) in [(8, ""), (9, "NodeLost")] {
        let version = crate::ApplyVersion::from_number(version);
        let mut cluster = Cluster::with_version(version, Limits::default());
        let pod = cluster.bound_pod("a");
        let failure =
            |pod: Record| pod.pod().unwrap().status.clone().unwrap().infrastructure_failure;
        assert_eq!(
            failure(cluster.must_write(servers(), report_status(&pod, "Unknown", "", ""))),
            expected
        );
        assert_eq!(
            failure(cluster.must_write(agent(), report_status(&pod, "Running", "Running", ""))),
            ""
        );
    }
}

#[test]
fn only_the_leader_recreates_a_pod_and_only_at_the_observed_revision() {
    let mut cluster = Cluster::new();
    let old = bind_large_pod(&mut cluster, "a");
    let mut new = pod("a");
    "second".clone_into(&mut new.metadata_mut().unwrap().uid);
    let mut recreate = |caller: Caller, revision: u64| {
        let uid = Some(old.uid().to_string());
        let operation = Operation {
            preconditions: Some(v1::Preconditions { uid, resource_version: Some(revision) }),
            leader_term: Some(1),
            ..cluster.admit(caller, create(new.clone()))
        };
        cluster.apply(operation)
    };
    for (caller, revision) in [(admin(), old.revision.0), (servers(), old.revision.0 - 1)] {
        assert!(matches!(rejection(recreate(caller, revision)), Rejection::AlreadyExists { .. }));
    }
    assert!(matches!(recreate(servers(), old.revision.0), Outcome::Txn { succeeded: true, .. }));
    let stored = cluster.state.get(&key("a")).unwrap();
    assert_eq!((stored.uid(), stored.bound_to()), (Uid::from("second"), None));
    assert_eq!(stored.revision, Revision(old.revision.0 + 2));
    assert_eq!(used_cpu(&cluster), 0);
}
