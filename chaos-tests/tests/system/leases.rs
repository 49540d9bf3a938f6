//! Leases end with who holds them, take with them what they own, and are had by one at a time.

use std::time::Duration;

use boss_base::tasks::Tasks;
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    proc, wait,
};
use boss_client::{Error, LeaseOptions};
use boss_proto::v1::{ConfigMap, Lease, ObjectMeta, OwnerReference};
use nix::sys::signal::Signal;

/// For a lease to be found over, and what it owns to go.
const PATIENCE: Duration = Duration::from_secs(20);

fn lease(holder: &str) -> LeaseOptions {
    LeaseOptions {
        namespace: "default".to_owned(),
        name: "one".to_owned(),
        holder: holder.to_owned(),
        duration: Duration::from_secs(3),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_kept_over_a_lost_leader_and_ends_with_its_holder_and_all_that_it_owns() {
    let mut cluster = Cluster::start(Spec { servers: 3, nodes: 0, ..Spec::default() }).await;
    let client = cluster.client(1);
    let first = Tasks::new();
    let second = Tasks::new();
    let held = client.hold(&lease("first"), &first).await.expect("nobody has it");
    let leases = client.api::<Lease>("default");
    let maps = client.api::<ConfigMap>("default");
    let stored = leases.get("one").await.expect("it is there");
    let owner = OwnerReference {
        kind: "Lease".to_owned(),
        name: "one".to_owned(),
        uid: stored.metadata.clone().unwrap_or_default().uid,
        ..OwnerReference::default()
    };
    let metadata = ObjectMeta {
        name: "mine".to_owned(),
        owner_references: vec![owner],
        ..ObjectMeta::default()
    };
    maps.create(ConfigMap { metadata: Some(metadata), ..ConfigMap::default() })
        .await
        .expect("the lease may own it");

    let leader = cluster.leader().await;
    cluster.kill_server(leader);
    let renewed = async || {
        let now = leases.get("one").await.map_err(|error| error.to_string())?;
        let seconds = |lease: &Lease| {
            lease.spec.clone().unwrap_or_default().renewed_at.map_or(0, |time| time.seconds)
        };
        // More than its duration after it was taken.
        wait::holds(seconds(&now) > seconds(&stored) + 3, format!("{now:?}"))
    };
    wait::until("the lease is renewed under the next leader", PATIENCE, renewed).await.unwrap();
    assert!(tokio::time::timeout(Duration::ZERO, held.lost()).await.is_err(), "it was never lost");

    // Whoever dies says nothing.
    first.cancel();
    let next = tokio::time::timeout(PATIENCE, client.hold(&lease("second"), &second))
        .await
        .expect("it ends by itself");
    let gone = async || match maps.get("mine").await {
        Err(Error::NotFound(_)) => Ok(()),
        other => Err(format!("{other:?}")),
    };
    wait::until("what the lease owned is gone", PATIENCE, gone).await.unwrap();
    next.expect("the second has it").release().await.expect("it can be given back");
    assert!(matches!(leases.get("one").await, Err(Error::NotFound(_))), "it is gone at once");
    cluster.start_server(leader);
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_under_the_same_lock_run_one_after_the_other() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let file = cluster.folder().join("turns");
    // Each sees the end of the one before it, or nothing.
    let script = format!("echo begin >> {0}; sleep 0.3; echo end >> {0}; exit 7", file.display());
    let command = ["lock", "turn", "--for", "5s", "--", "/bin/sh", "-c", &script];
    let all = [
        bossctl.start(&command, None),
        bossctl.start(&command, None),
        bossctl.start(&command, None),
    ];
    for running in all {
        let told = running.end().await;
        assert_eq!(told.code, 7, "the program's own exit code: {told:?}");
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "begin\nend\n".repeat(3));
    let told = bossctl.run(&["lock", "turn", "--", "/no/such/program"]).await;
    assert_eq!(told.code, 2, "{told:?}");
    assert!(bossctl.succeed(&["get", "leases"]).await.is_empty(), "nothing is left");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_under_a_lock_ends_with_the_command_that_holds_it() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    for (signal, code) in [(Signal::SIGTERM, 128 + Signal::SIGTERM as i32), (Signal::SIGKILL, -1)] {
        // The script is gone when the signal comes to what it has started.
        let script = "(setsid sleep 307 &); exec sleep 308";
        let command = ["lock", "alone", "--for", "2s", "--", "/bin/sh", "-c", script];
        let running = bossctl.start(&command, None);
        let started = async || {
            let found = proc::descendants(&[running.process().id().pid]);
            let program = found
                .iter()
                .map(|stat| stat.id)
                .find(|id| proc::command_line(id.pid) == "sleep 307");
            program.ok_or_else(|| format!("{found:?}; {}", running.stderr()))
        };
        let program = wait::until("the program runs", PATIENCE, started).await.unwrap();
        running.process().signal(signal);
        assert_eq!(running.end().await.code, code, "after {signal}");
        let gone = async || wait::holds(!program.is_alive(), "it runs");
        wait::until("the program has ended", PATIENCE, gone).await.unwrap();
    }
}
