//! Tests that forks are atomic, and are admitted like new pods.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    forks::{ForkStep, fork_under_faults},
    requirements,
    snapshots::sleeper,
    wait,
};
use boss_client::{
    Sandbox,
    sandbox::{Error, ForkOptions},
};
use boss_proto::{snapshots::FORKS_MAX, v1};
use bossctl_bootstrap::dev::shell_image;
use nix::sys::signal::Signal;

use super::{apply, assert_fails, start};
use crate::containers;

const POLICY: &str = r#"kind: AdmissionPolicy
metadata: {name: named}
spec:
  match: {kinds: [Pod]}
  mutations:
    - expression: >-
        oldObject == null ? {"spec": {"hostname": object.metadata.name}} : {"spec": {}}"#;

async fn count_forks(cluster: &Cluster) -> usize {
    cluster.admin().list::<v1::Pod>("default").await.unwrap().0.len() - 1
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_the_client_or_the_leader_leaves_all_forks_or_none() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = Cluster::start(Spec { servers: 3, ..Spec::default() }).await;
    let checks = fork_under_faults(&mut cluster).await;
    assert!(checks[0].verdict.is_valid(), "{:?}", checks[0].verdict);
}

#[tokio::test(flavor = "multi_thread")]
async fn forks_are_admitted_one_by_one_and_committed_together() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec::default()).await;
    let bossctl = Bossctl::of(&cluster);
    let client = cluster.client(1);
    let source = start(&client, sleeper("source", shell_image::NAME, "node-1")).await;
    bossctl.succeed(&["cordon", "node-1"]).await;
    let quota = "kind: ResourceQuota\nmetadata: {name: q}\nspec: {hard: {pods: '12'}}";
    let role = "kind: Role\nmetadata: {name: eve}\nrules: [{verbs: [get], resources: [pods]}, \
                {verbs: [get, create, patch], resources: [podsnapshots, pods/exec]}]";
    let binding = "kind: RoleBinding\nmetadata: {name: eve}\nroleRef: {kind: Role, name: eve}\n\
                   subjects: [{kind: User, name: eve}]";
    apply(&bossctl, &[quota, role, binding, POLICY]).await;

    assert_fails(&bossctl, "fork source --count 12", "quota").await;
    assert_fails(&bossctl, "fork source --count 1001", "1 to 1000").await;
    let eve = Sandbox::named(&cluster.user_client("eve", 1), "default", "source");
    let denied = eve.fork(1).await.err();
    assert!(matches!(denied, Some(Error::PermissionDenied(_))), "{denied:?}");
    assert_eq!(count_forks(&cluster).await, 0);
    let has_no_snapshots = async || {
        let (all, revision) = cluster.admin().list::<v1::PodSnapshot>("default").await.unwrap();
        wait::holds(all.is_empty(), format!("{all:?}")).map(|()| revision)
    };
    let revision = cluster.wait("the snapshots of rejected forks expire", has_no_snapshots).await;

    let command = bossctl.start(&["fork", "source", "--count", "9"], None);
    ForkStep::PodCreated.completed(&client, revision).await;
    command.process().signal(Signal::SIGTERM);
    assert_eq!(count_forks(&cluster).await, 9);

    for fork in source.fork(2).await.unwrap() {
        assert_eq!(fork.origin().unwrap().spec.as_ref().unwrap().hostname, fork.key().name);
    }
    bossctl.succeed(&["delete", "resourcequota/q", "admissionpolicy/named"]).await;

    // Together, these pods are larger than a log entry.
    let padded = |bytes: usize| ForkOptions {
        annotations: [("padding".to_owned(), "x".repeat(bytes))].into(),
        ..ForkOptions::default()
    };
    let too_large = source.fork_with(FORKS_MAX, &padded(14_000)).await.err().unwrap();
    assert!(too_large.to_string().starts_with("count: "), "{too_large}");
    let forks = source.fork_with(FORKS_MAX, &padded(2_500)).await.unwrap();
    let [first, last] = [0, FORKS_MAX - 1].map(|index| forks[index].origin().unwrap().clone());
    assert_eq!(first.spec, last.spec);
    let [first, last] = [first, last].map(|pod| pod.metadata.unwrap());
    assert_ne!(first.uid, last.uid);
    assert_eq!(first.resource_version, last.resource_version);
    assert_eq!(last.annotations["padding"].len(), 2_500);
}
