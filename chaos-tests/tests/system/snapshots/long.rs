//! Tests snapshots of so many files that the source stays frozen for seconds.

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    requirements,
    snapshots::{shell, sleeper},
    wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;

use super::{apply, start};
use crate::containers;

/// The minimum freeze duration: three times as long as the liveness probe tolerates.
const FREEZE_MIN: Duration = Duration::from_secs(6);

fn is_copying(cluster: &Cluster) -> bool {
    std::fs::read_dir(cluster.node_state_dir(0).join("images/new")).unwrap().next().is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_freeze_fails_no_probe_and_ends_when_the_snapshot_is_deleted() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let mut pod = sleeper("source", shell_image::NAME, "node-1");
    let spec = pod.spec.get_or_insert_default();
    spec.network.get_or_insert_default().mode = "nat".to_owned();
    let main = &mut spec.containers[0];
    main.command = "busybox httpd -f -p 8080 -h /bin".split(' ').map(str::to_owned).collect();
    main.args.clear();
    let http_get = v1::HttpGetAction {
        path: "/true".to_owned(),
        port: "8080".to_owned(),
        ..Default::default()
    };
    main.liveness_probe = Some(v1::Probe {
        http_get: Some(http_get),
        initial_delay_seconds: 2,
        period_seconds: 1,
        timeout_seconds: 1,
        failure_threshold: 2,
        ..Default::default()
    });
    let source = start(&cluster.client(1), pod).await;
    let mut frozen = Duration::ZERO;
    for round in 0..8 {
        let fill = format!(
            "for d in $(busybox seq {}); do busybox mkdir -p /files/{round}/$d; cd /files/{round}/$d
             busybox seq 1000 | busybox xargs busybox touch; done",
            8 << round
        );
        shell(&source, &fill).await.unwrap();
        let started = SystemClock.monotonic();
        bossctl.succeed(&["snapshot", "create", "source", &format!("s{round}"), "--no-wait"]).await;
        frozen = SystemClock.monotonic().saturating_sub(started);
        shell(&source, "test -e /files/0").await.expect("the source has its files");
        if frozen > FREEZE_MIN {
            break;
        }
    }
    let events = bossctl.succeed(&["events"]).await;
    assert!(!events.contains("Unhealthy"), "{events}");

    apply(&bossctl, &["kind: PodSnapshot\nmetadata: {name: last}\nspec: {podName: source}"]).await;
    cluster.wait("the copy has started", async || wait::holds(is_copying(&cluster), "no")).await;
    bossctl.succeed(&["delete", "snapshot", "last"]).await;
    let started = SystemClock.monotonic();
    shell(&source, "busybox wget -qO /dev/null http://127.0.0.1:8080/true").await.unwrap();
    let waited = SystemClock.monotonic().saturating_sub(started);
    assert!(waited < frozen / 3, "thawed after {waited:?} of {frozen:?}");
}
