//! Clients that start and read commands while the agent and the leader are killed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use boss_client::{
    Client, Sandbox,
    sandbox::{Command, CommandEvent, CommandOptions, Error},
};
use futures_util::future::try_join_all;

use crate::{
    checkers::{
        Verdict,
        commands::{self, CommandOutput},
        guarantees::CheckResult,
    },
    cluster::Cluster,
    manifests::{NAMESPACE, shell_pod},
};

const POD: &str = "commanded";
const COMMANDS_PER_ROUND: usize = 3;
const LINES: usize = 40;
/// The delay between starts, so that retries arrive before, during and after the fault.
const START_SPACING: Duration = Duration::from_millis(15);

/// The fault of a round, injected once a command has produced output.
#[derive(Debug, Clone, Copy)]
enum Fault {
    KillAgent,
    KillLeader,
    None,
}

/// Starts each command through three clients, one per server, and reads its output with each
/// client. The last round resends the first round's start requests.
pub async fn run_under_faults(cluster: &mut Cluster) -> Vec<CheckResult> {
    cluster
        .admin()
        .create(shell_pod(POD, "exec sleep 86411"))
        .await
        .expect("failed to create the pod");
    cluster.wait_for_phase(POD, "Running").await;
    let ledger = cluster.dir().join("ledger");
    let (run_verdict, output_verdict) = match run_rounds(cluster, &ledger.display().to_string())
        .await
    {
        Ok(readings) => {
            let runs = std::fs::read_to_string(&ledger).unwrap_or_default();
            let runs: Vec<String> = runs.lines().map(str::to_owned).collect();
            let expected: String = (0..LINES).map(|line| line.to_string() + "\n").collect();
            (commands::check_runs(&readings, &runs), commands::check_output(&readings, &expected))
        }
        Err(error) => {
            let unknown = Verdict::Unknown(format!("a client gave up: {error}"));
            (unknown.clone(), unknown)
        }
    };
    vec![
        CheckResult { guarantee: commands::RUNS_ONCE, verdict: run_verdict },
        CheckResult { guarantee: commands::NO_GAP, verdict: output_verdict },
    ]
}

async fn run_rounds(cluster: &mut Cluster, ledger: &str) -> Result<Vec<CommandOutput>, Error> {
    let mut readings = Vec::new();
    for (round, fault) in [(0, Fault::KillAgent), (1, Fault::KillLeader), (0, Fault::None)] {
        let clients: Vec<Client> = cluster.server_ids().map(|id| cluster.client(id)).collect();
        let leader = cluster.leader().await;
        let (output_seen_tx, mut output_seen) = tokio::sync::watch::channel(false);
        let servers = clients.len();
        let readers = (0..COMMANDS_PER_ROUND * servers).map(|call| {
            let client = &clients[call % servers];
            let output_seen_tx = &output_seen_tx;
            async move {
                tokio::time::sleep(START_SPACING * call as u32).await;
                let id = format!("c{round}-{}", call / servers);
                start_and_read(client, id, ledger, output_seen_tx).await
            }
        });
        let nemesis = async {
            let _ = output_seen.wait_for(|output_seen| *output_seen).await;
            match fault {
                Fault::KillAgent => {
                    cluster.kill_node(0);
                    cluster.start_node(0);
                }
                Fault::KillLeader => {
                    cluster.kill_server(leader);
                    cluster.start_server(leader);
                    cluster.wait_for_server(leader).await;
                }
                Fault::None => {}
            }
            Ok(())
        };
        readings.extend(tokio::try_join!(try_join_all(readers), nemesis)?.0);
    }
    Ok(readings)
}

async fn start_and_read(
    client: &Client,
    id: String,
    ledger: &str,
    output_seen_tx: &tokio::sync::watch::Sender<bool>,
) -> Result<CommandOutput, Error> {
    let reconnects = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&reconnects);
    let sandbox = Sandbox::named(client, NAMESPACE, POD).on_progress(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
    });
    let script = format!(
        "echo {id} >> {ledger}; i=0; while [ $i -lt {LINES} ]; do echo $i; echo $i >&2; i=$((i+1)); sleep 0.03; done"
    );
    let options = CommandOptions { id: id.clone(), ..CommandOptions::default() };
    let mut stream =
        sandbox.start_command(Command::new(["/bin/sh", "-c", &script]), options).await?;
    let mut reading = CommandOutput { id, ..CommandOutput::default() };
    loop {
        let event = stream.next().await?;
        output_seen_tx.send_replace(true);
        match event {
            CommandEvent::Stdout(bytes) => reading.stdout += &String::from_utf8_lossy(&bytes),
            CommandEvent::Stderr(bytes) => reading.stderr += &String::from_utf8_lossy(&bytes),
            CommandEvent::Skipped(_) => {}
            CommandEvent::Finished(_) => {
                return Ok(CommandOutput {
                    reconnects: reconnects.load(Ordering::Relaxed),
                    ..reading
                });
            }
        }
    }
}
