//! Example tests for each apply rule: a small cluster, one operation, and its outcome.

mod host_ports;
mod immutable;
mod lifetime;
mod qos;
mod references;
mod restart;

use boss_proto::{
    ids::{NodeName, Revision, Uid},
    key::Key,
    kind::Kind,
    object::Resource,
    raft::v1::{Caller, Delete, Operation, operation::Action},
    v1::{self, RequestId},
};

use crate::{Limits, Outcome, Record, Rejection, annotations, testing::*};

fn rejection(outcome: Outcome) -> Rejection {
    match outcome {
        Outcome::Rejected(rejection) => rejection,
        other => panic!("expected a rejection, got {other:?}"),
    }
}

fn field(outcome: Outcome) -> String {
    match rejection(outcome) {
        Rejection::Invalid { field, .. } => field,
        other => panic!("expected an invalid field, got {other:?}"),
    }
}

fn edited(record: &Record, edit: impl FnOnce(&mut v1::Pod)) -> v1::Object {
    let mut pod = record.pod().unwrap().clone();
    edit(&mut pod);
    pod.into_object()
}

// Creating.

#[test]
fn create_sets_the_fields_that_apply_owns() {
    let mut cluster = Cluster::new();
    let before = cluster.state.revision();
    let record = cluster.must_write(admin(), create(pod("a")));
    let metadata = record.metadata();
    assert_eq!(record.revision, before.next());
    assert_eq!(metadata.resource_version, record.revision.0);
    assert_eq!(metadata.generation, 1);
    assert_eq!(metadata.creation_timestamp.unwrap().seconds, 1_700_000_000);
    assert_eq!(record.pod().unwrap().status.as_ref().unwrap().phase, "Pending");
    assert_eq!(cluster.state.get(&key("a")).map(|stored| &**stored), Some(&record));
}

#[test]
fn create_of_an_existing_name_is_rejected() {
    let mut cluster = Cluster::new();
    let current = cluster.must_write(admin(), create(pod("a"))).revision;
    assert_eq!(
        rejection(cluster.submit(admin(), create(pod("a")))),
        Rejection::AlreadyExists { current }
    );
}

#[test]
fn create_requires_a_namespace_that_exists_and_is_not_terminating() {
    let mut cluster = Cluster::new();
    let pod_in_other_namespace = |name: &str| {
        v1::Pod {
            metadata: meta("other", name),
            spec: Some(v1::PodSpec::default()),
            ..Default::default()
        }
        .into_object()
    };
    assert_eq!(
        rejection(cluster.submit(admin(), create(pod_in_other_namespace("a")))),
        Rejection::NamespaceMissing { namespace: "other".to_owned() }
    );
    cluster.must_write(admin(), create(namespace("other")));
    cluster.must_write(admin(), create(pod_in_other_namespace("a")));
    cluster.must_write(admin(), delete(&Key::cluster(Kind::Namespace, "other")));
    assert_eq!(
        rejection(cluster.submit(admin(), create(pod_in_other_namespace("b")))),
        Rejection::NamespaceTerminating { namespace: "other".to_owned() }
    );
}

#[test]
fn create_refuses_a_node_name_and_a_missing_uid() {
    let mut cluster = Cluster::new();
    let record = cluster.must_write(admin(), create(pod("a")));
    let bound = edited(&record, |pod| {
        pod.metadata = meta("default", "b");
        pod.spec.as_mut().unwrap().node_name = "n1".to_owned();
    });
    assert_eq!(field(cluster.submit(admin(), create(bound))), "spec.nodeName");
    let without_uid = edited(&record, |pod| {
        pod.metadata.as_mut().unwrap().name = "c".to_owned();
        pod.metadata.as_mut().unwrap().uid.clear();
    });
    assert_eq!(field(cluster.submit(admin(), create(without_uid))), "metadata.uid");
}

#[test]
fn a_creator_cannot_set_the_status() {
    let mut cluster = Cluster::new();
    let with_status = edited(&Record::new(pod("a")).unwrap(), |pod| {
        pod.status = Some(v1::PodStatus { phase: "Running".to_owned(), ..Default::default() });
    });
    assert_eq!(
        cluster
            .must_write(admin(), create(with_status))
            .pod()
            .unwrap()
            .status
            .as_ref()
            .unwrap()
            .phase,
        "Pending"
    );
    let registered = cluster.must_write(agent(), create(node("n2")));
    assert!(registered.node().unwrap().status.as_ref().unwrap().conditions.is_empty());
}

#[test]
fn an_object_is_accepted_at_the_size_limit_and_rejected_above_it() {
    let create_with = |args_bytes: usize| {
        let record = Record::new(pod("a")).unwrap();
        let args = vec!["x".repeat(args_bytes)];
        let large = edited(&record, |pod| pod.spec.as_mut().unwrap().containers[0].args = args);
        Cluster::new().submit(admin(), create(large))
    };
    let max = Limits::default().object_bytes_max + boss_proto::limits::ANNOTATIONS_BYTES_MAX;
    let Outcome::Written { record, .. } = create_with(max - 1_000) else {
        panic!("an object far below the limit must be accepted")
    };
    // The size of the object without its arguments.
    let overhead = record.encoded().len() - (max - 1_000);
    assert!(
        matches!(create_with(max - overhead), Outcome::Written { record, .. } if record.encoded().len() == max)
    );
    let too_large = rejection(create_with(max - overhead + 1));
    assert!(
        matches!(too_large, Rejection::TooLarge { bytes, .. } if bytes == max + 1),
        "{too_large:?}"
    );
}

#[test]
fn an_object_at_the_size_limit_can_be_fully_deleted() {
    let with_finalizer = edited(&Record::new(pod("a")).unwrap(), |pod| {
        pod.spec.as_mut().unwrap().containers[0].working_dir = "x".repeat(2_000);
        pod.metadata.as_mut().unwrap().finalizers = vec!["example.com/a".to_owned()];
    });
    let object_bytes_max =
        Cluster::new().must_write(admin(), create(with_finalizer.clone())).encoded().len();
    let mut cluster = Cluster::with_limits(Limits { object_bytes_max, ..Limits::default() });
    cluster.must_write(admin(), create(with_finalizer));
    let marked = cluster.must_write(admin(), delete(&key("a")));
    assert!(marked.is_terminating() && marked.encoded().len() > object_bytes_max);
    let without_finalizers =
        edited(&marked, |pod| pod.metadata.as_mut().unwrap().finalizers.clear());
    assert!(matches!(
        cluster.submit(admin(), update(without_finalizers)),
        Outcome::Deleted { gone: true, .. }
    ));
}

// Updating.

#[test]
fn update_keeps_status_and_identity_and_counts_generations_of_the_spec() {
    let mut cluster = Cluster::new();
    let record = cluster.must_write(admin(), create(pod("a")));
    let labelled = cluster.must_write(
        admin(),
        update(edited(&record, |pod| {
            let metadata = pod.metadata.as_mut().unwrap();
            metadata.labels.insert("app".to_owned(), "web".to_owned());
            metadata.uid.clear();
            metadata.creation_timestamp = None;
            pod.status = None;
        })),
    );
    assert_eq!(labelled.metadata().generation, 1);
    assert_eq!(labelled.metadata().uid, record.metadata().uid);
    assert_eq!(labelled.metadata().creation_timestamp, record.metadata().creation_timestamp);
    assert_eq!(labelled.pod().unwrap().status, record.pod().unwrap().status);
    let changed = cluster.must_write(
        admin(),
        update(edited(&labelled, |pod| {
            pod.spec.as_mut().unwrap().containers[0].args = vec!["x".to_owned()]
        })),
    );
    assert_eq!(changed.metadata().generation, 2);
}

#[test]
fn a_no_op_update_creates_no_revision() {
    let mut cluster = Cluster::new();
    let record = cluster.must_write(admin(), create(pod("a")));
    let before = cluster.state.revision();
    let again = cluster.must_write(admin(), update(edited(&record, |_| {})));
    assert_eq!((again.revision, cluster.state.revision()), (record.revision, before));
}

#[test]
fn stale_revision_and_foreign_uid_are_refused() {
    let mut cluster = Cluster::new();
    let record = cluster.must_write(admin(), create(pod("a")));
    let mut stale = cluster.admit(admin(), update(edited(&record, |_| {})));
    stale.preconditions = revision_precondition(Revision(1));
    assert_eq!(rejection(cluster.apply(stale)), Rejection::Conflict { current: record.revision });
    let mut foreign = cluster.admit(admin(), delete(&key("a")));
    foreign.preconditions = uid_precondition("other");
    assert_eq!(
        rejection(cluster.apply(foreign)),
        Rejection::UidMismatch { current: Uid::from("uid-default-a") }
    );
    let other = edited(&record, |pod| pod.metadata.as_mut().unwrap().uid = "other".to_owned());
    assert_eq!(
        rejection(cluster.submit(admin(), update(other))),
        Rejection::UidMismatch { current: Uid::from("uid-default-a") }
    );
    assert_eq!(rejection(cluster.submit(admin(), delete(&key("b")))), Rejection::NotFound);
}

#[test]
fn the_scheduling_fields_of_a_bound_pod_are_immutable() {
    let mut cluster = Cluster::new();
    let bound = cluster.bound_pod("a");
    let moved = edited(&bound, |pod| pod.spec.as_mut().unwrap().node_name = "n2".to_owned());
    assert_eq!(field(cluster.submit(admin(), update(moved))), "spec.nodeName");
    let bigger =
        edited(&bound, |pod| pod.spec.as_mut().unwrap().resources = Some(v1::Resources::default()));
    assert_eq!(field(cluster.submit(admin(), update(bigger))), "spec.resources");
    let omitted = edited(&bound, |pod| {
        pod.spec.as_mut().unwrap().node_name.clear();
        pod.metadata.as_mut().unwrap().annotations.clear();
    });
    let before = cluster.state.revision();
    cluster.must_write(admin(), update(omitted));
    assert_eq!(
        cluster.state.revision(),
        before,
        "an update that omits the binding and its annotations keeps them"
    );
}

/// Creates and binds a pod so large that two do not fit on the node.
fn bind_large_pod(cluster: &mut Cluster, name: &str) -> Record {
    let mut object = pod(name);
    if let Some(v1::object::Body::Pod(pod)) = &mut object.body {
        let requests = v1::ResourceList { cpu: "3".to_owned(), ..Default::default() };
        let resources = v1::Resources { requests: Some(requests), limits: None };
        pod.spec.get_or_insert_default().resources = Some(resources);
    }
    cluster.must_write(admin(), create(object));
    cluster.must_write(servers(), bind(name, "n1"))
}

#[test]
fn a_stopped_pod_runs_again_only_if_its_node_has_capacity() {
    let mut cluster = Cluster::new();
    let pod = bind_large_pod(&mut cluster, "a");
    let set_run_state = |run_state: &str| {
        update(edited(&pod, |pod| pod.spec.as_mut().unwrap().run_state = run_state.to_owned()))
    };
    for run_state in ["Stopped", "Running", "Stopped"] {
        cluster.must_write(admin(), set_run_state(run_state));
    }
    bind_large_pod(&mut cluster, "b");
    assert_eq!(field(cluster.submit(admin(), set_run_state("Running"))), "spec.runState");
    cluster.must_write(admin(), set_run_state("Stopped"));
}

#[test]
fn the_role_ref_of_a_binding_is_immutable() {
    let mut cluster = Cluster::new();
    let v1::Object { body: Some(v1::object::Body::ClusterRoleBinding(mut other)) } =
        binding("admins", "x")
    else {
        unreachable!()
    };
    other.role_ref.as_mut().unwrap().name = "view".to_owned();
    assert_eq!(field(cluster.submit(admin(), update(other.into_object()))), "roleRef");
}

#[test]
fn a_status_update_changes_only_the_status() {
    let mut cluster = Cluster::new();
    let bound = cluster.bound_pod("a");
    let record = cluster.must_write(
        agent(),
        update_status(edited(&bound, |pod| {
            pod.spec.as_mut().unwrap().node_name = "n9".to_owned();
            pod.metadata.as_mut().unwrap().labels.insert("x".to_owned(), "y".to_owned());
            pod.status = Some(v1::PodStatus { phase: "Running".to_owned(), ..Default::default() });
        })),
    );
    let status = record.pod().unwrap().status.clone().unwrap();
    assert_eq!(status.phase, "Running");
    assert!(status.scheduled_at.is_some(), "an agent cannot clear the scheduling time");
    assert!(status.conditions.iter().any(|condition| condition.r#type == "PodScheduled"));
    assert_eq!(record.bound_to(), Some(NodeName::from("n1")));
    assert!(record.metadata().labels.is_empty());
    let role = v1::Role { metadata: meta("default", "r"), ..Default::default() }.into_object();
    cluster.must_write(admin(), create(role.clone()));
    assert_eq!(field(cluster.submit(admin(), update_status(role))), "status");
}

#[test]
fn an_agent_does_not_decide_that_its_node_is_ready() {
    let mut cluster = Cluster::new();
    let v1::Object { body: Some(v1::object::Body::Node(mut reported)) } = node("n1") else {
        unreachable!()
    };
    let status = reported.status.as_mut().unwrap();
    status.conditions[0].status = "False".to_owned();
    status.addresses = vec!["10.0.0.1".to_owned()];
    let record = cluster.must_write(agent(), update_status(reported.into_object()));
    let status = record.node().unwrap().status.as_ref().unwrap();
    assert_eq!((status.conditions[0].status.as_str(), status.addresses.len()), ("True", 1));
}

// Deleting.

#[test]
fn an_unbound_pod_is_deleted_immediately() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(pod("a")));
    assert!(matches!(
        cluster.submit(admin(), delete(&key("a"))),
        Outcome::Deleted { gone: true, .. }
    ));
    assert_eq!(cluster.state.get(&key("a")), None);
}

#[test]
fn a_bound_pod_is_deleted_once_its_agent_has_proven_its_absence() {
    let mut cluster = Cluster::new();
    cluster.bound_pod("a");
    assert_eq!(field(prove_absence(&mut cluster, agent(), "a")), "absenceProven");
    let deletion = cluster.submit(admin(), delete(&key("a")));
    assert!(
        matches!(&deletion, Outcome::Deleted { gone: false, record, .. } if record.is_terminating())
    );
    let before = cluster.state.revision();
    assert!(matches!(
        cluster.submit(admin(), delete(&key("a"))),
        Outcome::Deleted { gone: false, .. }
    ));
    assert_eq!(cluster.state.revision(), before, "a repeated delete changes nothing");
    assert!(matches!(
        rejection(prove_absence(&mut cluster, admin(), "a")),
        Rejection::Forbidden { .. }
    ));
    assert_eq!(
        field(cluster.submit(agent(), delete_with_proven_absence(&key("a")))),
        "preconditions.uid"
    );
    assert!(matches!(
        prove_absence(&mut cluster, agent(), "a"),
        Outcome::Deleted { gone: true, .. }
    ));
    assert_eq!(cluster.state.pods_on_node(&NodeName::from("n1")).count(), 0);
}

fn prove_absence(cluster: &mut Cluster, caller: Caller, name: &str) -> Outcome {
    let mut operation = cluster.admit(caller, delete_with_proven_absence(&key(name)));
    operation.preconditions = uid_precondition(&format!("uid-default-{name}"));
    cluster.apply(operation)
}

#[test]
fn a_pod_on_a_deleted_node_is_deleted_immediately() {
    let mut cluster = Cluster::new();
    cluster.bound_pod("a");
    cluster.must_write(admin(), delete(&Key::cluster(Kind::Node, "n1")));
    assert!(matches!(
        cluster.submit(admin(), delete(&key("a"))),
        Outcome::Deleted { gone: true, .. }
    ));
}

#[test]
fn a_shorter_grace_replaces_a_longer_one() {
    let mut cluster = Cluster::new();
    cluster.bound_pod("a");
    let grace = |seconds| {
        Action::Delete(Delete {
            key: Some(key("a").to_proto()),
            grace_period_seconds: Some(seconds),
            ..Delete::default()
        })
    };
    for (requested, expected) in [(20, "20"), (5, "5"), (30, "5")] {
        let record = cluster.must_write(admin(), grace(requested));
        assert_eq!(record.metadata().annotations[annotations::DELETION_GRACE_PERIOD], expected);
    }
}

#[test]
fn finalizers_block_deletion_until_the_last_one_is_removed() {
    let mut cluster = Cluster::new();
    let mut with_finalizer = pod("a");
    with_finalizer.metadata_mut().unwrap().finalizers = vec!["x/y".to_owned()];
    cluster.must_write(admin(), create(with_finalizer));
    let marked = cluster.must_write(admin(), delete(&key("a")));
    assert!(marked.is_terminating());
    let grown =
        edited(&marked, |pod| pod.metadata.as_mut().unwrap().finalizers.push("z/z".to_owned()));
    assert_eq!(field(cluster.submit(admin(), update(grown))), "metadata.finalizers");
    let without_finalizers =
        edited(&marked, |pod| pod.metadata.as_mut().unwrap().finalizers.clear());
    assert!(matches!(
        cluster.submit(admin(), update(without_finalizers)),
        Outcome::Deleted { gone: true, .. }
    ));
}

#[test]
fn a_namespace_terminates_and_is_deleted_once_it_is_empty() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(pod("a")));
    let namespace_key = Key::cluster(Kind::Namespace, "default");
    let marked = cluster.must_write(admin(), delete(&namespace_key));
    let v1::Object { body: Some(v1::object::Body::Namespace(namespace)) } = &*marked.object else {
        unreachable!()
    };
    assert_eq!(namespace.status.as_ref().unwrap().phase, "Terminating");
    cluster.must_write(admin(), delete(&key("a")));
    assert!(matches!(
        cluster.submit(admin(), delete(&namespace_key)),
        Outcome::Deleted { gone: true, .. }
    ));
}

// Binding.

#[test]
fn binding_records_the_node_and_the_reason() {
    let mut cluster = Cluster::new();
    let record = cluster.bound_pod("a");
    let pod = record.pod().unwrap();
    assert_eq!(pod.spec.as_ref().unwrap().node_name, "n1");
    assert_eq!(pod.metadata.as_ref().unwrap().annotations[annotations::RESOLVED_CLASS], "process");
    assert_eq!(pod.metadata.as_ref().unwrap().annotations[annotations::PROVIDER], "process");
    assert_eq!(
        pod.metadata.as_ref().unwrap().annotations[annotations::SCHEDULING_REASON],
        "only node"
    );
    assert_eq!(pod.metadata.as_ref().unwrap().generation, 1);
    assert_eq!(pod.status.as_ref().unwrap().conditions[0].r#type, "PodScheduled");
    assert_eq!(cluster.state.used_on(&NodeName::from("n1")).pods, 1);
}

#[test]
fn a_pod_is_bound_once_and_only_where_it_fits() {
    let mut cluster = Cluster::new();
    cluster.bound_pod("a");
    assert_eq!(
        rejection(cluster.submit(servers(), bind("a", "n1"))),
        Rejection::AlreadyBound { node: NodeName::from("n1") }
    );
    cluster.must_write(admin(), create(pod("b")));
    assert!(matches!(
        rejection(cluster.submit(servers(), bind("b", "n2"))),
        Rejection::Infeasible { .. }
    ));
    cluster.must_write(servers(), bind("b", "n1"));
    cluster.must_write(admin(), create(pod("c")));
    let full = rejection(cluster.submit(servers(), bind("c", "n1")));
    assert!(full.to_string().contains("full with 2"), "{full}");
    let finished = cluster.state.get(&key("a")).unwrap().clone();
    let finished =
        edited(&finished, |pod| pod.status.as_mut().unwrap().phase = "Succeeded".to_owned());
    cluster.must_write(agent(), update_status(finished));
    cluster.must_write(servers(), bind("c", "n1"));
}

#[test]
fn binding_another_uid_is_refused() {
    let mut cluster = Cluster::new();
    cluster.must_write(admin(), create(pod("a")));
    let Action::Bind(mut other) = bind("a", "n1") else { unreachable!() };
    other.pod_uid = "other".to_owned();
    assert!(matches!(
        rejection(cluster.submit(servers(), Action::Bind(other))),
        Rejection::UidMismatch { .. }
    ));
}

// Authorization, terms and admission.

#[test]
fn a_permission_revoked_before_the_entry_is_applied_does_not_count() {
    let mut cluster = Cluster::new();
    let operation = cluster.admit(admin(), create(pod("a")));
    cluster.must_write(servers(), delete(&Key::cluster(Kind::ClusterRoleBinding, "admins")));
    assert!(
        matches!(rejection(cluster.apply(operation)), Rejection::Forbidden { reason } if reason.contains("create"))
    );
}

#[test]
fn controller_writes_of_a_deposed_leader_are_rejected() {
    let mut cluster = Cluster::new();
    let mut operation = cluster.admit(servers(), create(pod("a")));
    operation.leader_term = Some(2);
    assert_eq!(
        rejection(cluster.apply(operation.clone())),
        Rejection::StaleLeader { proposed: 2, entry: 1 }
    );
    operation.leader_term = Some(1);
    operation.admission_epoch = 0;
    assert!(matches!(cluster.apply(operation), Outcome::Written { .. }));
}

#[test]
fn a_write_is_readmitted_when_the_inputs_of_admission_change() {
    let mut cluster = Cluster::new();
    let record = cluster.must_write(admin(), create(pod("a")));
    let permissions_changed = cluster.admit(admin(), update(edited(&record, |_| {})));
    cluster.must_write(admin(), create(binding("more", "others")));
    assert_eq!(cluster.apply(permissions_changed), Outcome::Readmit);
    let labelled = |value: &str| {
        update(edited(&record, |pod| {
            pod.metadata.as_mut().unwrap().labels.insert("v".to_owned(), value.to_owned());
        }))
    };
    let object_changed = cluster.admit(admin(), labelled("1"));
    let mut object_pinned = object_changed.clone();
    object_pinned.preconditions = revision_precondition(record.revision);
    let current = cluster.must_write(admin(), labelled("2")).revision;
    assert_eq!(cluster.apply(object_changed), Outcome::Readmit);
    assert_eq!(rejection(cluster.apply(object_pinned)), Rejection::Conflict { current });
}

#[test]
fn a_guessed_future_revision_does_not_bypass_readmission() {
    let mut cluster = Cluster::new();
    let record = cluster.must_write(admin(), create(pod("a")));
    // Admission sees the current pod, but the caller requires the revision that another write is
    // about to create.
    let mut guessed = cluster.admit(admin(), update(edited(&record, |_| {})));
    guessed.preconditions = revision_precondition(cluster.state.revision().next());
    let labelled = update(edited(&record, |pod| {
        pod.metadata.as_mut().unwrap().labels.insert("boss.dev/pool".to_owned(), "a".to_owned());
    }));
    let current = cluster.must_write(admin(), labelled).revision;
    assert_eq!(guessed.preconditions, revision_precondition(current), "the guess must be correct");
    assert_eq!(cluster.apply(guessed), Outcome::Readmit);
}

// Request ids.

#[test]
fn a_retried_request_has_one_effect_and_the_same_outcome() {
    let mut cluster = Cluster::new();
    let mut operation = cluster.admit(admin(), create(pod("a")));
    operation.request_id = request(cluster.state.revision().0, 1);
    let first = cluster.apply(operation.clone());
    let revision = cluster.state.revision();
    cluster.must_write(admin(), delete(&key("a")));
    assert_eq!(cluster.apply(operation.clone()), first, "even after the object was deleted");
    assert_eq!(cluster.state.revision(), revision.next());
    operation.caller = Some(servers());
    assert_ne!(cluster.apply(operation), first, "request ids are scoped to their caller");
}

#[test]
fn a_retried_request_is_authorized_first() {
    let mut cluster = Cluster::new();
    let mut operation = cluster.admit(admin(), create(pod("a")));
    operation.request_id = request(cluster.state.revision().0, 1);
    cluster.apply(operation.clone());
    cluster.must_write(servers(), delete(&Key::cluster(Kind::ClusterRoleBinding, "admins")));
    assert!(matches!(rejection(cluster.apply(operation)), Rejection::Forbidden { .. }));
}

#[test]
fn an_expired_request_id_is_rejected_and_a_fresh_one_is_not() {
    let mut cluster = Cluster::with_limits(Limits { requests_max: 1, ..Limits::default() });
    let seen = cluster.state.revision().0;
    let mut first = cluster.admit(admin(), create(pod("a")));
    first.request_id = request(seen, 1);
    cluster.apply(first.clone());
    let mut second = cluster.admit(admin(), create(pod("b")));
    second.request_id = request(cluster.state.revision().0, 2);
    cluster.apply(second);
    assert!(matches!(rejection(cluster.apply(first)), Rejection::RequestExpired { .. }));
    let mut fresh = cluster.admit(admin(), create(pod("c")));
    fresh.request_id = request(cluster.state.revision().0, 3);
    assert!(matches!(cluster.apply(fresh), Outcome::Written { .. }));
}

#[test]
fn a_reused_or_empty_request_id_is_rejected() {
    let mut cluster = Cluster::new();
    let mut first = cluster.admit(admin(), create(pod("a")));
    first.request_id = request(0, 1);
    cluster.apply(first);
    let mut other = cluster.admit(admin(), create(pod("b")));
    other.request_id = request(0, 1);
    assert_eq!(field(cluster.apply(other.clone())), "requestId");
    other.request_id = Some(RequestId::default());
    assert_eq!(field(cluster.apply(other)), "requestId.nonce");
}

// Whole entries, time and panics.

#[test]
fn operations_of_one_entry_fail_independently() {
    let mut cluster = Cluster::new();
    let operations = vec![
        cluster.admit(admin(), create(pod("a"))),
        cluster.admit(admin(), delete(&key("missing"))),
        Operation::default(),
        cluster.admit(admin(), create(pod("b"))),
    ];
    let before = cluster.state.revision().0;
    let outcomes = cluster.apply_all(operations).outcomes;
    assert!(matches!(&outcomes[0], Outcome::Written { revision, .. } if revision.0 == before + 1));
    assert_eq!(rejection(outcomes[1].clone()), Rejection::NotFound);
    assert_eq!(field(outcomes[2].clone()), "caller");
    assert!(matches!(&outcomes[3], Outcome::Written { revision, .. } if revision.0 == before + 2));
}

#[test]
fn registry_time_never_goes_back_and_new_objects_get_the_time_of_their_command() {
    let mut cluster = Cluster::new();
    cluster.now_ms -= 10_000;
    let record = cluster.must_write(admin(), create(pod("a")));
    assert_eq!(record.metadata().creation_timestamp.unwrap().seconds, 1_699_999_990);
    assert_eq!(cluster.state.time_ms(), START_MS);
}

#[test]
fn a_panic_discards_only_its_operation_and_is_counted() {
    let mut cluster = Cluster::new();
    let broken =
        cluster.admit(caller("user:x", PANICKING_USERNAME, &["system:servers"]), create(pod("a")));
    let valid = cluster.admit(admin(), create(pod("b")));
    let before = cluster.state.revision();
    let hash = cluster.state.hash();
    assert_eq!(rejection(cluster.apply(broken.clone())), Rejection::Internal);
    assert_eq!(
        (cluster.state.revision(), cluster.state.hash(), cluster.state.panics()),
        (before, hash, 1)
    );
    let outcomes = cluster.apply_all(vec![broken, valid]).outcomes;
    assert!(matches!(outcomes[1], Outcome::Written { .. }));
}

#[test]
fn binding_enforces_pod_anti_affinity() {
    let anti_affine_pod = |name: &str, label: &str| {
        let mut object = pod(name);
        let term = v1::PodAffinityTerm {
            label_selector: Some(v1::LabelSelector {
                match_labels: [("app".to_owned(), "web".to_owned())].into(),
                ..Default::default()
            }),
            topology_key: label.to_owned(),
            ..Default::default()
        };
        let anti_affinity = v1::PodAffinity { required: vec![term], ..Default::default() };
        if let Some(v1::object::Body::Pod(pod)) = &mut object.body {
            let affinity =
                v1::NodeAffinity { pod_anti_affinity: Some(anti_affinity), ..Default::default() };
            pod.spec.get_or_insert_default().affinity = Some(affinity);
        }
        object
    };
    let web = |mut object: v1::Object| {
        let labels = &mut object.metadata_mut().unwrap().labels;
        labels.insert("app".to_owned(), "web".to_owned());
        object
    };
    for (label, is_wide) in [("kubernetes.io/hostname", false), ("zone", true)] {
        let mut cluster = Cluster::new();
        cluster.must_write(servers(), create(node("n2")));
        for name in ["n1", "n2"] {
            let mut node =
                (*cluster.state.get(&Key::cluster(Kind::Node, name)).unwrap().object).clone();
            node.metadata_mut().unwrap().labels.insert("zone".to_owned(), "a".to_owned());
            cluster.must_write(admin(), update(node));
        }
        // The first pod repels web pods, although it is not one itself.
        cluster.must_write(admin(), create(anti_affine_pod("first", label)));
        cluster.must_write(admin(), create(web(pod("plain"))));
        cluster.must_write(servers(), bind("first", "n1"));
        let is_infeasible =
            |outcome| matches!(outcome, Outcome::Rejected(Rejection::Infeasible { .. }));
        assert!(is_infeasible(cluster.submit(servers(), bind("plain", "n1"))), "{label}");
        assert_eq!(
            is_infeasible(cluster.submit(servers(), bind("plain", "n2"))),
            is_wide,
            "{label}"
        );
        // In the other direction, a later pod's own term keeps it away from existing pods.
        let first = cluster.state.get(&key("first")).unwrap().clone();
        let finished =
            edited(&first, |pod| pod.status.as_mut().unwrap().phase = "Succeeded".to_owned());
        cluster.must_write(agent(), update_status(finished));
        if is_wide {
            cluster.must_write(servers(), bind("plain", "n2"));
        }
        cluster.must_write(admin(), create(anti_affine_pod("late", label)));
        assert!(is_infeasible(cluster.submit(servers(), bind("late", "n2"))), "{label}");
        assert_eq!(
            is_infeasible(cluster.submit(servers(), bind("late", "n1"))),
            is_wide,
            "{label}"
        );
    }
}
