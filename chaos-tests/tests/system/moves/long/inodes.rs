//! Tests what happens to a program with open SQLite databases when its sandbox is saved.

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    bucket::Bucket,
    cluster::{Cluster, Spec},
    moves::wait_for_hibernation,
    wait,
};
use boss_proto::{hibernation, inodes, v1};

use crate::hibernation::{assert_fails, cluster, event};

/// Opens the database in its argument. On each request it opens and closes a second connection, which
/// loses the next commit if SQLite takes the file for another one. It also holds a FIFO and a lock file.
const PROGRAM: &str = "import fcntl, os, sqlite3, sys
connect = lambda: sqlite3.connect(sys.argv[1], isolation_level=None)
kept = connect(); kept.execute('pragma journal_mode=' + sys.argv[2]); kept.execute('create table t(x)')
lock = open('/pid', 'w'); fcntl.lockf(lock, fcntl.LOCK_EX)
os.mkfifo('/requests'); requests = os.open('/requests', os.O_RDWR)
while os.read(requests, 1):
    other = connect(); other.execute('select * from t').fetchall(); other.close()
    kept.execute('insert into t values (1)'); open('/done', 'w').close()";
const COMMIT: &str = "rm -f /done; echo > /requests; until test -e /done; do sleep 0.02; done
python3 -c \"import sqlite3; print(len(sqlite3.connect('/app/state').execute('select * from t').fetchall()))\"";

/// A deleted file with another hard link cannot be saved.
const HOLD: &str =
    "touch /held; ln /held /link; exec 3< /held; rm /held; sleep 600 > /dev/null 2>&1 & echo $!";

async fn start(bossctl: &Bossctl, name: &str, path: &str, journal_mode: &str) {
    let script = "mkdir -p /app; exec python3 -c \"$@\"";
    let run = ["run", "-d", "--name", name, "--stop-timeout", "0", "localhost/python"];
    let command = ["sh", "-c", script, "-", PROGRAM, path, journal_mode];
    bossctl.succeed(&[&run[..], &command].concat()).await;
    let wait = "until test -e /requests; do sleep 0.02; done";
    bossctl.succeed(&["exec", name, "--", "sh", "-c", wait]).await;
}

/// Runs a command that must succeed, and returns its warnings.
async fn warnings(bossctl: &Bossctl, line: &str) -> String {
    let output = bossctl.run(&line.split(' ').collect::<Vec<_>>()).await;
    assert_eq!(output.code, 0, "{line}: {output:?}");
    output.stderr
}

async fn assert_warns(bossctl: &Bossctl, line: &str, path: &str) {
    let warnings = warnings(bossctl, line).await;
    let is_named = warnings.contains("inode") && warnings.contains(path);
    assert!(is_named && !warnings.contains("/pid"), "{line}: {warnings}");
}

async fn pod(cluster: &Cluster, name: &str) -> v1::Pod {
    cluster.admin().get("default", name).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_keeps_its_inode_numbers_or_its_owner_is_told() {
    let Some(bucket) = Bucket::start().await else { return };
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(mut cluster) = cluster(spec, |cluster| bucket.configure(cluster, "")).await else {
        return;
    };
    let bossctl = Bossctl::of(&cluster);
    let image = binaries::find_tool("tools/python.tar").display().to_string();
    bossctl.succeed(&["--timeout", "5m", "image", "import", &image]).await;
    bossctl.succeed(&["cordon", "node-2"]).await;
    start(&bossctl, "wal", "/app/state", "wal").await;
    bossctl.succeed(&["uncordon", "node-2"]).await;
    a_pod_that_was_stopped_after_a_failed_hibernation_relies_on_no_inodes(&cluster).await;
    a_drain_fails_if_it_cannot_hibernate(&bossctl).await;
    a_drain_hibernates_in_place_and_the_wake_loses_nothing(&mut cluster).await;
    explicit_requests_warn(&cluster).await;
    an_idle_pod_stays_unless_its_owner_consents(&cluster).await;
}

async fn a_pod_that_was_stopped_after_a_failed_hibernation_relies_on_no_inodes(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    start(&bossctl, "stopped", "/app/state", "wal").await;
    bossctl.succeed(&["command", "run", "stopped", "--", "sh", "-c", HOLD]).await;
    assert_fails(&bossctl, "suspend --hibernate stopped", "/app/state").await;
    let running = pod(cluster, "stopped").await;
    assert!(inodes::condition(&running, inodes::IN_USE).unwrap().message.contains("/app/state"));
    bossctl.succeed(&["stop", "stopped"]).await;
    assert_eq!(inodes::condition(&pod(cluster, "stopped").await, inodes::IN_USE), None);
    assert!(!warnings(&bossctl, "move stopped").await.contains("inode"));
    bossctl.succeed(&["rm", "-f", "stopped"]).await;
}

async fn a_drain_fails_if_it_cannot_hibernate(bossctl: &Bossctl) {
    let holder = bossctl.succeed(&["command", "run", "wal", "--", "sh", "-c", HOLD]).await;
    for other_node in ["cordon", "uncordon"] {
        bossctl.succeed(&[other_node, "node-2"]).await;
        assert_fails(bossctl, "drain node-1 --force", "/app/state").await;
    }
    bossctl.succeed(&["exec", "wal", "--", "sh", "-c", &format!("kill {holder}")]).await;
    bossctl.succeed(&["uncordon", "node-1"]).await;
}

async fn a_drain_hibernates_in_place_and_the_wake_loses_nothing(cluster: &mut Cluster) {
    let bossctl = Bossctl::of(cluster);
    // No other node fits, so the move fails before it has saved the pod.
    bossctl.succeed(&["cordon", "node-2"]).await;
    let plain = "run -d --name plain --stop-timeout 0 localhost/python sleep 600";
    warnings(&bossctl, plain).await;
    assert_warns(&bossctl, "drain node-1 --force", "/app/state").await;
    assert!(hibernation::is_hibernated(&pod(cluster, "wal").await));
    assert!(cluster.admin().get::<v1::Pod>("default", "plain").await.is_err());
    bossctl.succeed(&["uncordon", "node-2"]).await;
    bossctl.succeed(&["resume", "wal"]).await;

    // The second drain finds the pod hibernated.
    for _ in 0..2 {
        assert_warns(&bossctl, "drain node-1 --force", "/app/state").await;
        let pod = pod(cluster, "wal").await;
        assert!(hibernation::is_hibernated(&pod));
        assert_eq!(pod.spec.unwrap().node_name, "node-1");
    }
    cluster.kill_node(0);
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    wait_for_hibernation(cluster, 2).await;
    bossctl.succeed(&["uncordon", "node-1"]).await;
    // This pod takes the lowest free device numbers.
    start(&bossctl, "journal", "/dev/shm/a\nb", "delete").await;
    assert!(!warnings(&bossctl, "resume wal").await.contains("inode"));
    assert_eq!(bossctl.succeed(&["exec", "wal", "--", "sh", "-c", COMMIT]).await, "1\n");
}

async fn explicit_requests_warn(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    for line in [
        "snapshot create wal saved --memory",
        "fork wal --memory",
        "move wal",
        "suspend --hibernate --bucket wal",
        "resume wal",
        "snapshot restore wal saved",
    ] {
        assert_warns(&bossctl, line, "/app/state").await;
    }
    assert!(event(cluster, "wal", inodes::CHANGED).await.contains("/app/state"));
    assert!(event(cluster, "saved", inodes::IN_USE).await.contains("/app/state"));
    assert!(!warnings(&bossctl, "fork wal").await.contains("inode"));
    for line in ["suspend --hibernate journal", "resume journal"] {
        assert_warns(&bossctl, line, "/dev/shm/a\\nb").await;
    }
}

async fn an_idle_pod_stays_unless_its_owner_consents(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    let idle = r#"{"spec": {"idle": {"afterSeconds": 1, "hibernateAfterSeconds": 1}, "hibernation": {"location": "Bucket"}}}"#;
    for name in ["wal", "journal"] {
        bossctl.succeed(&["patch", "pod", name, "-p", idle]).await;
    }
    assert!(event(cluster, "journal", "CheckpointFailed").await.contains("inode"));
    assert!(event(cluster, "wal", "UploadFailed").await.contains("/app/state"));
    assert!(!hibernation::is_in_bucket(&pod(cluster, "wal").await));
    bossctl.succeed(&["annotate", "pod", "wal", &format!("{}=true", inodes::CONSENT)]).await;
    let is_stored =
        |pod: &v1::Pod| wait::holds(hibernation::is_in_bucket(pod), format!("{:?}", pod.status));
    cluster.wait_for_pod("wal", "is in the bucket", is_stored).await;
}
