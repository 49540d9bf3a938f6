//! Triggers every documented alert on real servers and evaluates the shipped alerting rules. The
//! alerts for clock skew, state divergence and violated invariants are covered by the tests of
//! those subjects.

use std::{fs, path::Path, process::Command as Program, time::Duration};

use boss_base::{open_files, tls};
use boss_chaos_tests::{
    alerts::Scrapes,
    api::{Api, Credential},
    clock::{Skew, WallClock},
    cluster::{Cluster, Isolation, Placement, Spec, WAIT_TIMEOUT, or_fail},
    disk::Command,
    http,
    manifests::record,
    nemesis::Family,
    net, proc,
    process::{Exit, Process},
    requirements, wait,
};
use boss_proto::{
    ids::{Revision, ServerId},
    limits::CONNECTIONS_PER_SOURCE_MAX,
    raft::v1::{DescribeRequest, peer_client::PeerClient},
    v1,
};
use boss_raft::{Member, PeerDialer};
use bossctl_bootstrap::provision::Server;
use futures_util::future::join_all;
use tokio::net::TcpStream;
use tonic::{Request, Status};

/// Alerts that depend on the test host, which may be busy or low on disk space.
const HOST_DEPENDENT_ALERTS: [&str; 2] = ["BossDiskFillsUp", "BossLogDiskSlow"];
/// Enough events to exceed one per second over both the five- and the ten-minute window.
const EVENT_COUNT: usize = 900;
const DAY: Duration = Duration::from_secs(24 * 3_600);

fn scrapes(cluster: &Cluster) -> Scrapes {
    Scrapes::new(cluster.server_ids().map(|id| cluster.addresses(id).http.clone()))
}

/// Asserts that running `cause` between two scrapes fires exactly the `expected` alerts, ignoring
/// host-dependent ones.
async fn assert_fires(cluster: &Cluster, expected: &[&str], cause: impl AsyncFnOnce()) {
    let mut scrapes = scrapes(cluster);
    scrapes.scrape(2).await;
    scrapes.expect_ignoring(&[], &HOST_DEPENDENT_ALERTS).await;
    cause().await;
    scrapes.scrape(2).await;
    scrapes.expect_ignoring(expected, &HOST_DEPENDENT_ALERTS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_requests_expired_watches_and_open_files_fire_alerts_and_an_idle_server_does_not()
{
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let mut idle_scrapes = scrapes(&cluster);
    idle_scrapes.scrape(50).await;
    idle_scrapes.expect_ignoring(&[], &HOST_DEPENDENT_ALERTS).await;

    let anonymous = cluster.api(1, Credential::Anonymous);
    let calls = async || {
        let calls = (0..EVENT_COUNT).map(|_| anonymous.list::<v1::Pod>(""));
        assert!(join_all(calls).await.iter().all(Result::is_err));
    };
    assert_fires(&cluster, &["BossStrangersCall"], calls).await;

    let call = async || {
        assert!(
            call_as_foreign_peer(&cluster).await.is_err(),
            "a peer of another cluster must be rejected"
        )
    };
    assert_fires(&cluster, &["BossStrangePeers"], call).await;

    let admin = cluster.admin();
    admin.create(record("old", "x")).await.expect("the create succeeds");
    cluster.client(1).compact(None).await.expect("the compaction succeeds");
    let watches = async || {
        let watch = async |_| match admin.watch::<v1::ServiceAccount>("", Some(Revision(1))).await {
            Ok(mut watch) => watch.next().await.map(drop),
            Err(status) => Err(status),
        };
        assert!(join_all((0..EVENT_COUNT).map(watch)).await.iter().all(Result::is_err));
    };
    assert_fires(&cluster, &["BossWatchesExpire"], watches).await;

    let lower_limit = async || {
        let process = cluster.server(1).expect("the server was started").id().pid;
        let open =
            fs::read_dir(format!("/proc/{process}/fd")).expect("the server is running").count();
        let limit = format!("--nofile={}:", open + 4);
        let pid = process.to_string();
        let lower_limit = Process::spawn(Program::new("prlimit").args(["--pid", &pid, &limit]));
        let exit = lower_limit.expect("prlimit is installed").wait(WAIT_TIMEOUT).await;
        assert_eq!(or_fail(exit), Exit::Code(0));
    };
    assert_fires(&cluster, &["BossDescriptors"], lower_limit).await;
}

/// Sends a peer RPC with the ID of another cluster.
async fn call_as_foreign_peer(cluster: &Cluster) -> Result<(), Status> {
    let server = cluster.addresses(1);
    let tls = cluster.layout().server_directory(server).join("tls");
    let read = |name: &str| fs::read(tls.join(name)).expect("the file is readable");
    let pem = tls::Pem { own: Some((read("server.crt"), read("server.key"))), ca: read("ca.crt") };
    let identity = tls::Identity::from_pem(pem).expect("the TLS files are valid");
    let Server { id, name, peer, api, .. } = server.clone();
    let member = Member { id: ServerId(id), name, peer, api };
    let cluster_id = cluster.layout().plan().cluster_id.clone();
    let dialer = PeerDialer::tls(identity, cluster_id);
    let channel = dialer.dial(&member).expect("the dial succeeds");
    let mut request = Request::new(DescribeRequest {});
    request.metadata_mut().insert("boss-cluster-id", "another".parse().expect("the value parses"));
    PeerClient::new(channel).describe(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn high_memory_usage_fires_an_alert() {
    if !requirements::is_root() {
        return;
    }
    let mut cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let pid = cluster.server(1).expect("the server was started").id().pid;
    let resident = proc::usage(pid).expect("the server is running").resident_bytes;
    let group = Path::new("/sys/fs/cgroup/memory").join(format!("boss-alarms-{pid}"));
    let (group, limit) = match fs::create_dir(&group) {
        Ok(()) => (group, "memory.limit_in_bytes"),
        // cgroup v2 has a single hierarchy for all controllers.
        Err(_) => (Path::new("/sys/fs/cgroup").join(format!("boss-alarms-{pid}")), "memory.max"),
    };
    fs::create_dir_all(&group).expect("the directory can be created");
    let set_limit = async || {
        let bytes = (resident + resident / 8).to_string();
        fs::write(group.join(limit), bytes).expect("the cgroup has the memory controller");
        fs::write(group.join("cgroup.procs"), pid.to_string())
            .expect("the server can join the cgroup");
    };
    assert_fires(&cluster, &["BossMemory"], set_limit).await;
    cluster.kill_server(1);
    fs::remove_dir(group).expect("the cgroup is empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn server_failures_fire_alerts() {
    let mut cluster =
        Cluster::start(Spec { servers: 3, nodes: 0, profile: "fast", ..Spec::default() }).await;
    let mut history = scrapes(&cluster);
    history.scrape(2).await;
    for _ in 0..4 {
        let leader = cluster.leader().await;
        cluster.stop_server(leader).await;
        cluster.leader().await;
        cluster.start_server(leader);
        cluster.wait_for_server(leader).await;
        history.scrape(1).await;
    }
    history
        .expect(&["BossLeaderChanges"], &["BossLeaderChanges", "BossNoLeader", "BossServerDown"])
        .await;

    let leader = cluster.leader().await;
    let others: Vec<u64> = cluster.server_ids().filter(|id| *id != leader).collect();
    let mut history = scrapes(&cluster);
    history.scrape(1).await;
    cluster.kill_server(others[0]);
    // Six scrapes span more than a minute of simulated time.
    history.scrape(6).await;
    history
        .expect(&["BossServerDown"], &["BossServerDown", "BossNoLeader", "BossProposalsLost"])
        .await;

    // Write to a leader that has lost its quorum.
    let admin = cluster.admin_at(leader);
    cluster.kill_server(others[1]);
    assert!(admin.create(record("lost", "x")).await.is_err(), "a write without a quorum must fail");
    let scrape = async || {
        history.scrape(4).await;
        history
            .try_expect(
                &["BossNoLeader", "BossProposalsLost", "BossServerDown", "BossServerOutOfTouch"],
                &["BossNoLeader", "BossProposalsLost", "BossServerDown", "BossServerOutOfTouch"],
            )
            .await
    };
    or_fail(wait::until("the leader has stepped down", WAIT_TIMEOUT, scrape).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn expiring_certificates_fire_alerts() {
    let prepared = Cluster::prepare(Spec { servers: 1, ..Spec::default() });
    let cluster = prepared.with_lifetimes(DAY.as_secs() / 2, 2 * DAY.as_secs());
    cluster.replace_certificate(1, 2 * DAY);
    let tls = cluster.layout().server_directory(cluster.addresses(1)).join("tls");
    let trusted = fs::read_to_string(tls.join("ca.crt")).expect("the file is readable");
    fs::write(tls.join("ca.crt"), trusted + &expiring_ca(&cluster).await)
        .expect("the file is writable");
    let cluster = cluster.bring_up().await;
    let mut scrapes = scrapes(&cluster);
    let scrape = async || {
        scrapes.scrape(1).await;
        let expected = ["BossAuthorityEnds", "BossCertificateEnds", "BossNodeCertificateEnds"];
        scrapes.try_expect(&expected, &expected).await
    };
    or_fail(wait::until("all certificate expiry alerts fire", WAIT_TIMEOUT, scrape).await);
}

/// Returns a CA certificate issued almost ten years ago, so that it is about to expire.
async fn expiring_ca(cluster: &Cluster) -> String {
    let clock = WallClock::create(cluster.dir(), "old").expect("the clock file can be created");
    let age = 3_640 * DAY;
    let offset_ms = -i64::try_from(age.as_millis()).expect("the value fits in an i64");
    clock.set(Skew { offset_ms, drift_ppm: 0 }).expect("the clock file is writable");
    let program =
        boss_chaos_tests::binaries::find("bossctl").unwrap_or_else(|error| panic!("{error}"));
    let dir = cluster.dir().join("old");
    let mut command = Program::new(program);
    command.args(["cluster", "init", "--server", "a=a:1,a:2", "--node", "b", "--dir"]).arg(&dir);
    clock.apply_to(&mut command);
    let process = Process::spawn(&mut command).expect("the process starts");
    assert_eq!(or_fail(process.wait(WAIT_TIMEOUT).await), Exit::Code(0));
    fs::read_to_string(dir.join("pki/ca.crt")).expect("the file is readable")
}

/// The server's disk reserve plus some free space.
const DISK_BYTES: u64 = 384 << 20;
/// Enough writers that some queue for admission and time out there.
const WRITERS: usize = 3_000;

#[test]
fn overloading_a_slow_disk_fires_alerts() {
    with_test_disks(1, async |cluster| overload(cluster).await);
}

#[test]
fn a_failing_or_full_disk_fires_alerts() {
    with_test_disks(1, async |cluster| break_disk(cluster).await);
}

#[test]
fn a_lagging_follower_fires_an_alert() {
    with_test_disks(3, async |cluster| make_follower_lag(cluster).await);
}

fn with_test_disks(servers: usize, work: impl AsyncFnOnce(&Cluster) + Send) {
    if !requirements::are_met(&[Family::DiskFull]) {
        return;
    }
    let placement =
        Placement::Isolated(Isolation { disk_bytes: Some(DISK_BYTES), ..Isolation::default() });
    let spec = Spec { servers, nodes: 0, placement, ..Spec::default() };
    let done = net::in_new_namespaces(async || {
        let cluster = Cluster::start(spec).await;
        work(&cluster).await;
    });
    done.expect("root can create a network namespace");
}

/// Slows the disk and sends more concurrent writes than the server admits.
async fn overload(cluster: &Cluster) {
    let send =
        |command: &Command| cluster.disk(1).expect("the server has a test disk").send(command);
    send(&Command::Slow { sync_ms: 3_000 }).expect("the disk accepts commands");
    let callers: Vec<Api> =
        ["a", "b", "c"].map(|user| cluster.api(1, administrator(cluster, user))).into();
    let is_done = std::sync::atomic::AtomicBool::new(false);
    let write = async |writer: usize| {
        for number in 0.. {
            if is_done.load(std::sync::atomic::Ordering::Relaxed) {
                break;
            }
            let name = format!("w{writer}-{number}");
            // Rejections are expected under overload.
            callers[writer % callers.len()].create(record(&name, "x")).await.ok();
        }
    };
    let expected =
        ["BossCallersRefused", "BossCallersWait", "BossLogDiskSlow", "BossProposalsPileUp"];
    let mut scrapes = scrapes(cluster);
    scrapes.scrape(2).await;
    scrapes.expect(&[], &expected).await;
    let watch = async {
        let scrape = async || {
            // A simulated minute passes during one sync.
            scrapes.scrape(6).await;
            scrapes.try_expect(&expected, &expected).await
        };
        let fired = wait::until("all overload alerts fire", WAIT_TIMEOUT, scrape).await;
        is_done.store(true, std::sync::atomic::Ordering::Relaxed);
        or_fail(fired);
    };
    tokio::join!(join_all((0..WRITERS).map(write)), watch);
    send(&Command::Heal).expect("the disk accepts commands");
}

fn administrator(cluster: &Cluster, user: &str) -> Credential {
    Credential::Token(cluster.token(user, &["system:admins"]))
}

async fn break_disk(cluster: &Cluster) {
    let send = |command: Command| {
        cluster
            .disk(1)
            .expect("the server has a test disk")
            .send(&command)
            .expect("the disk accepts commands");
    };
    let admin = cluster.admin();
    let wait_for_alerts = async |expected: &[&str]| {
        let mut scrapes = scrapes(cluster);
        scrapes.scrape(1).await;
        let scrape = async || {
            admin.create(record(&format!("r{}", rand::random::<u32>()), "x")).await.ok();
            scrapes.scrape(1).await;
            scrapes.try_expect(expected, expected).await
        };
        or_fail(wait::until(format!("{expected:?} fire"), WAIT_TIMEOUT, scrape).await);
    };
    // A disk this small always counts as nearly full.
    wait_for_alerts(&["BossDiskFillsUp"]).await;
    send(Command::FailWrites { within: "state".to_owned(), times: 3 });
    wait_for_alerts(&["BossStoreFails"]).await;
    send(Command::FailWrites { within: "audit".to_owned(), times: u32::MAX });
    wait_for_alerts(&["BossAuditIncomplete"]).await;
    send(Command::Heal);
    send(Command::Fill);
    wait_for_alerts(&["BossDiskFull"]).await;
}

/// Fills a follower's disk, so that it keeps responding but falls behind.
async fn make_follower_lag(cluster: &Cluster) {
    let alert = ["BossServerBehind"];
    // Lower the threshold: writing 10,000 entries in sequence would take a minute.
    let mut scrapes =
        scrapes(cluster).with_threshold("applied_index) > 10000", "applied_index) > 30");
    // Six scrapes span more than a minute of simulated time.
    scrapes.scrape(6).await;
    scrapes.expect(&[], &alert).await;
    let leader = cluster.leader().await;
    let follower =
        cluster.server_ids().find(|id| *id != leader).expect("the cluster has three servers");
    cluster
        .disk(follower)
        .expect("the server has a test disk")
        .send(&Command::Fill)
        .expect("the disk accepts commands");
    let admin = cluster.admin_at(leader);
    let write = async || {
        for _ in 0..40 {
            admin.create(record(&format!("r{}", rand::random::<u32>()), "x")).await.ok();
        }
        scrapes.scrape(6).await;
        scrapes.try_expect(&alert, &alert).await
    };
    cluster.wait("the follower is behind", write).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_open_connections_fire_an_alert() {
    open_files::raise_limit();
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let Server { api, http, .. } = cluster.addresses(1);
    let alert = ["BossConnectionsRefused"];
    let mut scrapes = scrapes(&cluster);
    scrapes.scrape(2).await;
    scrapes.expect(&[], &alert).await;
    let mut open = Vec::new();
    let connect = async || {
        // Start over on a retry: the server may have closed the earlier connections as idle.
        open.clear();
        // Exceed the limit by a margin: the last connections may still be in the accept queue.
        while open.len() < CONNECTIONS_PER_SOURCE_MAX + 300 {
            open.push(TcpStream::connect(api).await.map_err(|error| error.to_string())?);
            // A full accept queue delays a connect by a second, so let the server drain it.
            if open.len() % 100 == 0 {
                http::get(http, "/readyz").await.ok();
            }
        }
        scrapes.scrape(2).await;
        scrapes.try_expect(&alert, &alert).await
    };
    cluster.wait("the server rejects a connection", connect).await;
}

/// The metric is faked because no known input makes apply panic. The state machine's tests check
/// that panics are counted.
#[tokio::test(flavor = "multi_thread")]
async fn a_simulated_apply_panic_fires_an_alert() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let alert = ["BossApplyPanicked"];
    let mut scrapes = scrapes(&cluster);
    scrapes.scrape(2).await;
    scrapes.expect(&[], &alert).await;
    scrapes.add_offset("boss_raft_apply_panics_total", 1.0);
    scrapes.scrape(2).await;
    scrapes.expect(&alert, &alert).await;
}

#[test]
fn every_alert_is_triggered_by_a_test() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system");
    let read = |path| fs::read_to_string(path).expect("the file is readable");
    let tests = fs::read_dir(tests).expect("the directory is readable").flatten();
    let tests: String =
        tests.filter(|entry| entry.path().is_file()).map(|entry| read(entry.path())).collect();
    let rules = read(boss_chaos_tests::manifests::examples().join("../operate/alerts.yml"));
    let mut alerts = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let untested = alerts.find(|alert| !tests.contains(&format!("\"{alert}\"")));
    assert_eq!(untested, None, "no test triggers this alert");
}
