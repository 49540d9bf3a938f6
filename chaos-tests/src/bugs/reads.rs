//! Scenarios for read and watch bugs: reads at a deposed leader, and watches across a compaction.

use std::time::Duration;

use boss_proto::v1;
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use crate::{
    api::Api,
    checkers::{Verdict, guarantees::CheckResult, violation},
    cluster::Cluster,
    manifests::{NAMESPACE, record},
    wait,
    workload::compacted,
};

/// The number of attempts. Messages queued while the leader was paused may depose it before the
/// read arrives.
const ATTEMPTS: usize = 5;
/// The timeout of one read from a server that may have no quorum.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long reads are sent to the isolated leader.
const READ_DURATION: Duration = Duration::from_secs(4);

/// Reads from a leader that was paused and does not yet know that it was replaced.
pub(super) async fn read_from_deposed_leader(cluster: &mut Cluster) -> Vec<CheckResult> {
    let mut verdict = Verdict::Valid;
    for number in 0..ATTEMPTS {
        verdict = depose_and_read(cluster, &format!("seen-{number}")).await;
        if !verdict.is_valid() {
            break;
        }
    }
    vec![CheckResult { guarantee: "a read sees every write acknowledged before it", verdict }]
}

/// Pauses the leader while another takes over and accepts a write. Then resumes it with the others
/// paused, and reads from it.
async fn depose_and_read(cluster: &Cluster, name: &str) -> Verdict {
    let create = async || match cluster.admin().create(record(name, "1")).await {
        Err(status) if status.code() != Code::AlreadyExists => Err(status.to_string()),
        _ => Ok(()),
    };
    cluster.wait("a leader accepts a new object", create).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = cluster.server_ids().filter(|id| *id != leader).collect();
    let signal =
        |id: u64, signal| cluster.server(id).expect("the server is running").signal(signal);
    let deposed = cluster.admin_at(leader);
    // Establish the connection in advance.
    deposed
        .get_with_revision::<v1::ServiceAccount>(NAMESPACE, name)
        .await
        .expect("the leader serves the read");
    signal(leader, Signal::SIGSTOP);
    let other = cluster.admin_at(others[0]);
    let write = async || other.update(record(name, "2")).await.map_err(|status| status.to_string());
    cluster.wait("another server is the leader", write).await;
    others.iter().for_each(|id| signal(*id, Signal::SIGSTOP));
    signal(leader, Signal::SIGCONT);
    let verdict = check_read_is_fresh(&deposed, name).await;
    others.iter().for_each(|id| signal(*id, Signal::SIGCONT));
    verdict
}

async fn check_read_is_fresh(deposed: &Api, name: &str) -> Verdict {
    let deadline = Instant::now() + READ_DURATION;
    while Instant::now() < deadline {
        if let Ok(Ok((account, revision))) =
            timeout(READ_TIMEOUT, deposed.get_with_revision::<v1::ServiceAccount>(NAMESPACE, name))
                .await
        {
            let value =
                account.metadata.unwrap_or_default().labels.remove("value").unwrap_or_default();
            return if value == "2" {
                Verdict::Valid
            } else {
                violation(format!("a read at {revision} still saw {value:?}"))
            };
        }
        sleep(Duration::from_millis(20)).await;
    }
    Verdict::Valid
}

/// Checks that a watch from any revision either fails as expired or delivers every event since.
pub(super) async fn watch_across_compaction(cluster: &mut Cluster) -> Vec<CheckResult> {
    let verdict = compacted::check(&[cluster.admin()], &cluster.client(1), "compacted").await;
    vec![CheckResult { guarantee: "a watch is complete or reports expiry", verdict }]
}

/// Waits until a server exports a metric, and returns its value.
pub(super) async fn metric(cluster: &Cluster, id: u64, name: &str) -> f64 {
    let address = cluster.addresses(id).http.clone();
    cluster
        .wait(format!("server {id} exports {name}"), async || {
            let (_, text) =
                crate::http::get(&address, "/metrics").await.map_err(|error| error.to_string())?;
            let value = crate::sample::value(&text, name);
            wait::holds(value.is_some(), "the metric is missing")?;
            Ok::<_, String>(value.unwrap_or_default())
        })
        .await
}
