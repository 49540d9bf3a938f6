//! A client that moves, hibernates and wakes a counting container, while the source's agent, the
//! target's agent or the leader is killed at each step.

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use boss_client::Sandbox;
use boss_proto::{
    features::Feature,
    hibernation::{self, MovePhase},
    ids::Uid,
    v1,
};
use bossctl_bootstrap::dev::shell_image;
use futures_util::future::{Either, select};

use crate::{
    checkers::{
        Verdict,
        guarantees::CheckResult,
        moves::{GUARANTEE, Reading, check},
    },
    cluster::{Cluster, WAIT_TIMEOUT},
    criu,
    snapshots::{import_shell, shell, sleeper},
    wait,
};

/// Counts in a shell variable, and appends each value to a file.
const COUNT: &str = "read id < /proc/sys/kernel/random/uuid; n=0
    while :; do n=$((n + 1)); echo $n $id >> /journal; sleep 0.05; done";
/// Prints the fields of a [`Reading`].
const READ: &str = "until test -s /journal; do sleep 0.01; done
    busybox awk '$1 != NR { gaps++ } { value = $1; id = $2 } END { print id, value, gaps + 0 }' /journal";
/// How often the host's processes are searched for copies of the counter.
const SCAN_INTERVAL: Duration = Duration::from_millis(10);

/// A pod without a network that counts, and may run on any node.
#[must_use]
pub fn counter(name: &str) -> v1::Pod {
    let mut pod = sleeper(name, shell_image::NAME, "");
    let spec = pod.spec.get_or_insert_default();
    spec.node_selector.clear();
    // The last argument identifies the counter among the host's processes.
    spec.containers[0].command =
        ["sh", "-c", COUNT, Uid::random().as_str()].map(str::to_owned).into();
    spec.containers[0].args.clear();
    pod
}

/// Reads a counter, which wakes it.
pub async fn read(sandbox: &Sandbox) -> Result<Reading, String> {
    let text = shell(sandbox, READ).await?;
    let mut words = text.split_whitespace();
    let mut parse = || {
        Some(Reading {
            process: words.next()?.to_owned(),
            value: words.next()?.parse().ok()?,
            gaps: words.next()?.parse().ok()?,
        })
    };
    parse().ok_or_else(|| format!("unexpected output {text:?}"))
}

/// Returns the number of containers on this machine in which the counter runs now.
#[must_use]
pub fn running_copies(pod: &v1::Pod) -> usize {
    let marker = pod.spec.iter().flat_map(|spec| &spec.containers[0].command).next_back();
    let suffix = format!("\0{}\0", marker.expect("the pod is a counter"));
    let is_counter = |process: &PathBuf| {
        fs::read(process.join("cmdline"))
            .is_ok_and(|line| line.starts_with(b"sh\0") && line.ends_with(suffix.as_bytes()))
    };
    let processes =
        fs::read_dir("/proc").expect("/proc is readable").flatten().map(|entry| entry.path());
    let counters: Vec<_> = processes
        .filter(is_counter)
        .filter_map(|process| Some((fs::read_link(process.join("ns/pid")).ok()?, process)))
        .collect();
    // The scan takes time, so a copy counts only if it is still there after it.
    let remaining = counters.into_iter().filter(|(_, process)| is_counter(process));
    remaining.map(|(namespace, _)| namespace).collect::<BTreeSet<_>>().len()
}

/// Gives the nodes of a cluster that is not started yet a working CRIU.
pub fn configure_criu(cluster: &Cluster, program: &std::path::Path) {
    cluster.configure_nodes(&format!("[providers.container]\ncriu = \"{}\"\n", program.display()));
}

/// Waits until the first `count` nodes can hibernate containers.
pub async fn wait_for_hibernation(cluster: &Cluster, count: usize) {
    for index in 0..count {
        let can_hibernate = async || {
            let node = cluster
                .admin()
                .get::<v1::Node>("", cluster.node_name(index))
                .await
                .map_err(|error| error.to_string())?;
            let providers = node
                .status
                .and_then(|status| status.runtime_capabilities)
                .unwrap_or_default()
                .providers;
            let is_offered = providers.iter().any(|provider| {
                provider.name == "container" && Feature::Hibernate.is_offered_by(provider)
            });
            wait::holds(is_offered, "its container provider lacks the feature")
        };
        cluster.wait("the node can hibernate containers", can_hibernate).await;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Source,
    Target,
    Leader,
}

/// An operation, with the step at which the fault occurs.
#[derive(Debug, Clone, Copy)]
enum Operation {
    Move(MovePhase),
    Hibernate,
    Wake,
}

impl Operation {
    fn has_reached_step(self, pod: &v1::Pod) -> bool {
        match self {
            Self::Move(step) => {
                hibernation::active_move(pod).is_some_and(|(_, phase)| phase == step)
            }
            Self::Hibernate => hibernation::is_requested(pod),
            Self::Wake => !hibernation::is_requested(pod),
        }
    }
}

/// Runs every operation with every victim. Needs three servers and two nodes, whose agents it restarts
/// with CRIU.
pub async fn move_under_faults(cluster: &mut Cluster) -> Vec<CheckResult> {
    let Some(program) = criu::program() else {
        return vec![CheckResult {
            guarantee: GUARANTEE,
            verdict: Verdict::Unknown("CRIU is missing".to_owned()),
        }];
    };
    configure_criu(cluster, &program);
    for index in 0..2 {
        cluster.stop_node(index).await;
        cluster.start_node(index);
    }
    wait_for_hibernation(cluster, 2).await;
    // With a bundled CRIU, the status of the previous agents has already offered hibernation.
    let are_connected = async || {
        let output = crate::bossctl_run::Bossctl::of(cluster).run(&["image", "ls"]).await;
        wait::holds(output.code == 0, output.stderr)
    };
    cluster.wait("the restarted agents are connected", are_connected).await;
    import_shell(cluster, &[]).await;
    let pod = counter("counter");
    let sandbox = Sandbox::create(&cluster.client(1), pod.clone())
        .await
        .expect("failed to create the sandbox");
    sandbox.wait_ready(WAIT_TIMEOUT).await.expect("the sandbox did not become ready");

    let (running, stopped) = mpsc::channel::<()>();
    let scanner = boss_base::tasks::spawn_blocking(move || {
        let mut copies_max = 0;
        while stopped.recv_timeout(SCAN_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            copies_max = copies_max.max(running_copies(&pod));
        }
        copies_max
    });
    let (readings, moves) = run_operations(cluster, &sandbox).await;
    drop(running);
    let copies_max = scanner.await.expect("the scanner does not panic");
    let coverage =
        if moves > 0 { Verdict::Valid } else { Verdict::Unknown("no move succeeded".to_owned()) };
    vec![CheckResult { guarantee: GUARANTEE, verdict: check(&readings, copies_max).and(coverage) }]
}

/// Returns the readings, and the number of moves that succeeded. Stops at a violation.
async fn run_operations(
    cluster: &mut Cluster,
    sandbox: &Sandbox,
) -> (Vec<(String, Reading)>, usize) {
    let steps = [MovePhase::Restoring, MovePhase::Copying, MovePhase::Transferring];
    let operations =
        steps.map(Operation::Move).into_iter().chain([Operation::Hibernate, Operation::Wake]);
    let mut readings =
        vec![("the start".to_owned(), read(sandbox).await.expect("the counter is readable"))];
    let mut moves = 0;
    for operation in operations {
        for victim in [Victim::Leader, Victim::Source, Victim::Target] {
            let is_move = matches!(operation, Operation::Move(_));
            if victim == Victim::Target && !is_move {
                continue;
            }
            let has_succeeded = interrupt(cluster, sandbox, operation, victim).await;
            moves += usize::from(has_succeeded && is_move);
            let name = format!("{operation:?} with the {victim:?} killed");
            let reading = cluster
                .wait(format!("the counter is readable after {name}"), async || read(sandbox).await)
                .await;
            readings.push((name, reading));
            if matches!(check(&readings, 1), Verdict::Invalid(_)) {
                return (readings, moves);
            }
        }
    }
    (readings, moves)
}

/// Returns whether the operation succeeded in spite of the fault.
async fn interrupt(
    cluster: &mut Cluster,
    sandbox: &Sandbox,
    operation: Operation,
    victim: Victim,
) -> bool {
    if matches!(operation, Operation::Wake) {
        sandbox.hibernate(None).await.expect("failed to hibernate the sandbox");
    }
    let is_settled = |pod: &v1::Pod| {
        wait::holds(hibernation::active_move(pod).is_none(), "it is moving").map(|()| pod.clone())
    };
    let pod = cluster.wait_for_pod("counter", "is not moving", is_settled).await;
    let source = usize::from(pod.spec.iter().any(|spec| spec.node_name == cluster.node_name(1)));
    let leader = cluster.leader().await;
    let call = Box::pin(async {
        match operation {
            Operation::Move(_) => sandbox.move_to(None).await.map(drop),
            Operation::Hibernate => sandbox.hibernate(None).await.map(drop),
            Operation::Wake => sandbox.resume().await.map(drop),
        }
    });
    let step =
        Box::pin(sandbox.watch_until(&pod, |pod| operation.has_reached_step(pod).then_some(())));
    let call = match select(step, call).await {
        Either::Left((_, call)) => call,
        Either::Right((result, _)) => return result.is_ok(),
    };
    if victim == Victim::Leader {
        cluster.kill_server(leader);
        cluster.start_server(leader);
        cluster.wait_for_server(leader).await;
    } else {
        let index = if victim == Victim::Source { source } else { 1 - source };
        cluster.kill_node(index);
        cluster.start_node(index);
        cluster.wait_for_node(index).await;
    }
    call.await.is_ok()
}
