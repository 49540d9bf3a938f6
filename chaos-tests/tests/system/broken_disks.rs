//! Runs servers on disks that lose, tear or corrupt data or fail syncs. Acknowledged writes must
//! survive, and corrupt data must never be served.

use std::collections::BTreeMap;

use boss_chaos_tests::{
    api::Api,
    cluster::{Cluster, Isolation, Placement, Spec, WAIT_TIMEOUT, or_fail},
    disk::Command,
    http,
    manifests::{name_of, record},
    nemesis::Family,
    net,
    process::Exit,
    requirements, wait,
    workload::{Acknowledged, Workload},
};
use boss_proto::{object::Resource, v1};
use futures_util::future::join_all;

/// The server's disk reserve plus space for the data of these tests.
const DISK_BYTES: u64 = 384 << 20;
/// The number of writes before a fault, enough for the log to span several pages.
const WRITES_BEFORE_FAULT: usize = 200;
/// The size of an object that spans several log pages.
const LARGE_OBJECT_BYTES: usize = 20_000;

/// Runs `work` on a cluster whose servers use fault-injecting disks.
fn with_test_disks(servers: usize, work: impl AsyncFnOnce(&mut Cluster) + Send) {
    if !requirements::are_met(&[Family::DiskLoss]) {
        return;
    }
    let placement =
        Placement::Isolated(Isolation { disk_bytes: Some(DISK_BYTES), ..Isolation::default() });
    let done = net::in_new_namespaces(async || {
        let mut cluster =
            Cluster::start(Spec { servers, nodes: 0, placement, ..Spec::default() }).await;
        work(&mut cluster).await;
    });
    done.expect("root can create a network namespace");
}

/// Sends a command to the disks of all three servers.
fn send_to_all_disks(cluster: &Cluster, command: &Command) {
    for id in 1..=3 {
        send_to_disk(cluster, id, command);
    }
}

fn send_to_disk(
    cluster: &Cluster,
    id: u64,
    command: &Command,
) -> boss_chaos_tests::disk::DiskStatus {
    cluster
        .disk(id)
        .expect("the server has a test disk")
        .send(command)
        .expect("the disk accepts commands")
}

/// Runs eight writers until `fault` has finished, and adds their acknowledged writes to `acknowledged`.
async fn write_during(
    cluster: &mut Cluster,
    round: usize,
    acknowledged: &mut Acknowledged,
    fault: impl AsyncFnOnce(&mut Cluster, &Workload),
) {
    let servers: Vec<Api> = cluster.server_ids().map(|id| cluster.admin_at(id)).collect();
    let workload = Workload::default();
    let writers = join_all((0..8).map(|writer| workload.write(round * 8 + writer, &servers)));
    let inject = async {
        wait_for_writes(cluster, &workload, WRITES_BEFORE_FAULT).await;
        fault(cluster, &workload).await;
        workload.stop();
    };
    tokio::join!(writers, inject);
    acknowledged.extend(workload.acknowledged());
}

/// Waits until `more` further writes are acknowledged.
async fn wait_for_writes(cluster: &Cluster, workload: &Workload, more: usize) {
    let from = workload.count();
    let written = cluster.wait("the writers make progress", async || {
        wait::holds(workload.count() >= from + more, format!("{} writes", workload.count()))
    });
    written.await;
}

/// Returns the name and revision of each record that a server lists.
async fn stored(cluster: &Cluster, id: u64) -> BTreeMap<String, u64> {
    let (stored, _) = cluster
        .admin_at(id)
        .list::<v1::ServiceAccount>("default")
        .await
        .expect("the server responds");
    let stored = stored.iter().filter_map(Resource::metadata);
    stored.map(|metadata| (name_of(Some(metadata)).to_owned(), metadata.resource_version)).collect()
}

/// Asserts that every server is ready and has all acknowledged writes, and that their states are
/// equal.
async fn assert_recovered(cluster: &Cluster, acknowledged: &Acknowledged) {
    for id in cluster.server_ids() {
        cluster.wait_for_server(id).await;
        let stored = stored(cluster, id).await;
        for (revision, name) in acknowledged {
            assert_eq!(
                stored.get(name),
                Some(&revision.0),
                "server-{id}: {name} was acknowledged at {revision}"
            );
        }
    }
    cluster.assert_states_are_equal().await;
}

/// Kills the servers, applies the command to their disks, and restarts them.
fn power_cycle(cluster: &mut Cluster, ids: &[u64], command: impl Fn(u64) -> Command) {
    ids.iter().for_each(|id| cluster.kill_server(*id));
    for id in ids {
        send_to_disk(cluster, *id, &command(*id));
        cluster.start_server(*id);
    }
}

/// Waits until a server is ready, restarting it whenever it exits with a fatal error.
async fn restart_until_ready(cluster: &mut Cluster, id: u64) {
    let ready = wait::until("the server is ready", WAIT_TIMEOUT, async || {
        if let Some(exit) = cluster.server(id).and_then(|process| process.exit()) {
            assert_eq!(exit, Exit::Code(1));
            cluster.start_server(id);
        }
        let status = http::get_status(&cluster.addresses(id).http, "/readyz").await;
        wait::holds(status.as_ref().is_ok_and(|status| *status == 200), format!("{status:?}"))
    });
    or_fail(ready.await);
}

/// Writes large objects in sequence until a write fails.
async fn write_until_failure(cluster: &Cluster, round: usize) {
    for number in 0.. {
        let mut large = record(&format!("large-{round}-{number}"), "x");
        let metadata = large.metadata.as_mut().expect("a record has metadata");
        metadata.annotations.insert("bytes".to_owned(), "x".repeat(LARGE_OBJECT_BYTES));
        if cluster.admin_at(1).create(large).await.is_err() {
            return;
        }
    }
}

/// Cuts the power of all three servers under load in each round. `command` maps a seed to the
/// effect on a disk.
fn assert_survives_power_cuts(rounds: usize, command: fn(u64) -> Command) {
    with_test_disks(3, async move |cluster| {
        let mut acknowledged = Acknowledged::new();
        for round in 0..rounds {
            write_during(cluster, round, &mut acknowledged, async |cluster, _| {
                power_cycle(cluster, &[1, 2, 3], |id| command(round as u64 * 3 + id));
            })
            .await;
            assert_recovered(cluster, &acknowledged).await;
        }
    });
}

#[test]
fn acknowledged_writes_survive_losing_unsynced_data_on_all_servers() {
    assert_survives_power_cuts(2, |_| Command::LoseUnsynced);
}

#[test]
fn acknowledged_writes_survive_torn_writes_on_all_servers() {
    assert_survives_power_cuts(2, |seed| Command::Tear { seed });
}

#[test]
fn a_server_exits_on_a_failed_sync_and_restarts_with_its_acknowledged_writes() {
    with_test_disks(3, async |cluster| {
        let mut acknowledged = Acknowledged::new();
        for (round, drops) in [true, false].into_iter().enumerate() {
            let leader = cluster.leader().await;
            write_during(cluster, round, &mut acknowledged, async |cluster, _| {
                send_to_disk(
                    cluster,
                    leader,
                    &Command::FailSyncs { within: "log".to_owned(), times: 1, drops },
                );
                let exit = cluster.wait("the leader exits", async || {
                    cluster.server(leader).and_then(|process| process.exit()).ok_or("still running")
                });
                assert_eq!(exit.await, Exit::Code(1));
                let log = cluster.log_of(&format!("server-{leader}"));
                assert!(log.contains("the log cannot be written"), "{log}");
                power_cycle(cluster, &[leader], |_| Command::LoseUnsynced);
            })
            .await;
            assert_recovered(cluster, &acknowledged).await;
        }
    });
}

#[test]
fn data_served_after_a_failed_sync_survives_a_power_cut() {
    with_test_disks(1, async |cluster| {
        for round in 0..3 {
            send_to_disk(
                cluster,
                1,
                &Command::FailSyncs { within: "log".to_owned(), times: 1, drops: true },
            );
            write_until_failure(cluster, round).await;
            let exit = cluster.wait("the server exits", async || {
                cluster.server(1).and_then(|process| process.exit()).ok_or("still running")
            });
            assert_eq!(exit.await, Exit::Code(1));
            cluster.start_server(1);
            cluster.wait_for_server(1).await;
            let served = stored(cluster, 1).await;
            power_cycle(cluster, &[1], |_| Command::LoseUnsynced);
            cluster.wait_for_server(1).await;
            let after_power_cut = stored(cluster, 1).await;
            let lost: Vec<_> = served
                .iter()
                .filter(|(name, revision)| after_power_cut.get(*name) != Some(revision))
                .collect();
            assert!(lost.is_empty(), "round {round}: {lost:?}");
        }
    });
}

#[test]
fn the_data_directories_of_a_server_survive_a_power_cut() {
    with_test_disks(1, async |cluster| {
        cluster.kill_server(1);
        send_to_disk(cluster, 1, &Command::LoseUnsynced);
        for name in ["log", "snapshots", "state"] {
            let dir = cluster.data_dir(1).join(name);
            assert!(dir.is_dir(), "the directory {name} was lost, including its synced files");
        }
        cluster.start_server(1);
        cluster.wait_for_server(1).await;
    });
}

#[test]
fn a_server_with_flipped_bits_exits_or_rebuilds_and_never_serves_them() {
    with_test_disks(3, async |cluster| {
        let mut acknowledged = Acknowledged::new();
        write_during(cluster, 0, &mut acknowledged, async |_, _| {}).await;
        for seed in 0..6 {
            let id = 1 + seed % 3;
            let within = ["log", "state", ""]
                [usize::try_from(seed / 2).expect("the index fits in a usize")]
            .to_owned();
            cluster.kill_server(id);
            let armed = send_to_disk(cluster, id, &Command::Flip { within, seed, bits: 4 }).armed;
            assert_eq!(armed, 4);
            cluster.start_server(id);
            let outcome = cluster.wait("the server is ready or exits", async || {
                if let Some(exit) = cluster.server(id).and_then(|process| process.exit()) {
                    return Ok(Some(exit));
                }
                let status = http::get_status(&cluster.addresses(id).http, "/readyz").await;
                wait::holds(
                    status.as_ref().is_ok_and(|status| *status == 200),
                    format!("{status:?}"),
                )
                .map(|()| None)
            });
            match outcome.await {
                None => assert_recovered(cluster, &acknowledged).await,
                Some(exit) => {
                    assert_eq!(exit, Exit::Code(1), "seed {seed}");
                    send_to_disk(cluster, id, &Command::Heal);
                    cluster.start_server(id);
                    assert_recovered(cluster, &acknowledged).await;
                }
            }
            send_to_disk(cluster, id, &Command::Heal);
        }
    });
}

#[test]
fn a_cluster_tolerates_slow_disks_and_recovers_from_full_or_read_only_ones() {
    with_test_disks(3, async |cluster| {
        let mut acknowledged = Acknowledged::new();
        write_during(cluster, 0, &mut acknowledged, async |cluster, workload| {
            send_to_all_disks(cluster, &Command::Slow { sync_ms: 50 });
            wait_for_writes(cluster, workload, 20).await;
            send_to_all_disks(cluster, &Command::Heal);
        })
        .await;

        send_to_all_disks(cluster, &Command::Fill);
        cluster
            .wait("a cluster with full disks rejects writes", async || {
                let result = cluster.admin_at(1).create(record("no-room", "x")).await;
                wait::holds(result.is_err(), "the write succeeded")
            })
            .await;
        send_to_all_disks(cluster, &Command::SetCapacity { bytes: DISK_BYTES });
        write_during(cluster, 1, &mut acknowledged, async |_, _| {}).await;

        let leader = cluster.leader().await;
        write_during(cluster, 2, &mut acknowledged, async |cluster, workload| {
            send_to_disk(cluster, leader, &Command::ReadOnly { on: true });
            wait_for_writes(cluster, workload, 20).await;
            send_to_disk(cluster, leader, &Command::Heal);
        })
        .await;
        restart_until_ready(cluster, leader).await;
        assert_recovered(cluster, &acknowledged).await;
    });
}

mod long {
    use super::{Command, assert_survives_power_cuts};

    #[test]
    fn acknowledged_writes_survive_repeated_loss_of_unsynced_data() {
        assert_survives_power_cuts(6, |_| Command::LoseUnsynced);
    }

    #[test]
    fn acknowledged_writes_survive_repeated_torn_writes() {
        assert_survives_power_cuts(6, |seed| Command::Tear { seed });
    }
}
