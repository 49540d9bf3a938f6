//! A client that forks a container, while it or the leader is killed after each step of the fork.

use std::collections::BTreeSet;

use boss_client::{
    Client, Query, Sandbox,
    sandbox::ForkOptions,
    watch::{EventKind, Item},
};
use boss_proto::{
    ids::Revision,
    kind::Kind,
    object::Resource,
    snapshots::{FORKED_FROM, Phase},
    v1,
};
use bossctl_bootstrap::dev::shell_image;
use futures_util::future::{Either, select};

use crate::{
    bossctl_run::Bossctl,
    checkers::{
        Verdict,
        forks::{ForkRecord, GUARANTEE, check},
        guarantees::CheckResult,
    },
    cluster::{Cluster, WAIT_TIMEOUT},
    manifests::NAMESPACE,
    snapshots::{import_shell, sleeper},
};

/// The number of pods of each fork.
const COUNT: usize = 30;
/// The label that names the request which created a pod.
const REQUEST_LABEL: &str = "request";

/// The step of a fork after which the fault occurs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForkStep {
    /// The temporary snapshot exists.
    SnapshotCreated,
    /// Pods can start from the snapshot.
    SnapshotCaptured,
    /// The first pod exists.
    PodCreated,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Client,
    Leader,
    Both,
}

impl ForkStep {
    /// Resolves when a fork that starts after `revision` has completed this step.
    pub async fn completed(self, client: &Client, revision: Revision) {
        let kind = if self == Self::PodCreated { Kind::Pod } else { Kind::PodSnapshot };
        let query = Query::all(kind).in_namespace(NAMESPACE).labels(FORKED_FROM);
        let mut watch = client.watch_after(query, revision);
        let mut added = None;
        loop {
            let item = watch.next().await.expect("the watch continues");
            let Item::Event { kind, object, .. } = item else { continue };
            if kind == EventKind::Added {
                added = object.key();
            }
            let is_captured = v1::PodSnapshot::from_object(&object)
                .is_some_and(|snapshot| Phase::of(snapshot).is_usable());
            if object.key() == added && (self != Self::SnapshotCaptured || is_captured) {
                return;
            }
        }
    }
}

/// Forks with every combination of step and victim. Needs three servers and a node.
pub async fn fork_under_faults(cluster: &mut Cluster) -> Vec<CheckResult> {
    import_shell(cluster, &[]).await;
    let client = cluster.client(1);
    let pod = sleeper("source", shell_image::NAME, cluster.node_name(0));
    let source = Sandbox::create(&client, pod).await.expect("failed to create the sandbox");
    source.wait_ready(WAIT_TIMEOUT).await.expect("the sandbox did not become ready");
    // The guarantee is about the registry, so the forks need not run.
    Bossctl::of(cluster).succeed(&["cordon", cluster.node_name(0)]).await;
    let mut responses = Vec::new();
    let mut retries = Verdict::Valid;
    for victim in [Victim::Client, Victim::Leader, Victim::Both] {
        for step in [ForkStep::SnapshotCreated, ForkStep::SnapshotCaptured, ForkStep::PodCreated] {
            let request = format!("{victim:?}-{step:?}");
            let response = interrupt_fork(cluster, &request, step, victim).await;
            if victim == Victim::Leader && response.is_none() {
                retries = Verdict::Unknown(format!("the retry of fork {request} failed"));
            }
            responses.push((request, response));
        }
    }
    let pods = client.api::<v1::Pod>(NAMESPACE);
    let mut records = Vec::new();
    for (request, acknowledged) in responses {
        let query = pods.query().labels(format!("{REQUEST_LABEL}={request}"));
        let listed = pods.list_by(&query).await.expect("failed to list the pods").items;
        let existing = listed.into_iter().filter_map(|pod| Some(pod.metadata?.name)).collect();
        records.push(ForkRecord { request, count: COUNT, acknowledged, existing });
    }
    vec![CheckResult { guarantee: GUARANTEE, verdict: check(&records).and(retries) }]
}

/// Returns the names of the forks, if the client got them.
async fn interrupt_fork(
    cluster: &mut Cluster,
    request: &str,
    step: ForkStep,
    victim: Victim,
) -> Option<BTreeSet<String>> {
    let leader = cluster.leader().await;
    // A client that survives must move to another server. In the other cases a follower forwards.
    let client = cluster.client(if victim == Victim::Leader { leader } else { leader % 3 + 1 });
    let snapshots = cluster.admin_at(leader).list::<v1::PodSnapshot>(NAMESPACE).await;
    let (_, revision) = snapshots.expect("failed to list the snapshots");
    let source = Sandbox::named(&client, NAMESPACE, "source");
    let labels = [(REQUEST_LABEL.to_owned(), request.to_owned())].into();
    let options = ForkOptions { labels, ..ForkOptions::default() };
    let fork = Box::pin(source.fork_with(COUNT, &options));
    let result = match select(Box::pin(step.completed(&client, revision)), fork).await {
        Either::Right((result, _)) => result,
        Either::Left(((), fork)) => {
            // Dropping the call cancels it, as the death of its process would.
            let fork = (victim == Victim::Leader).then_some(fork);
            if victim != Victim::Client {
                cluster.kill_server(leader);
                cluster.start_server(leader);
                cluster.wait_for_server(leader).await;
            }
            fork?.await
        }
    };
    Some(result.ok()?.iter().map(|fork| fork.key().name.clone()).collect())
}
