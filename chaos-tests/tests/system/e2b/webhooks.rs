//! Tests the life cycle log and its webhooks. The cases and their receiver are in `webhooks.py`,
//! which asks for faults by printing a line.

use std::{fs, path::PathBuf, process::Command};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    process::{Exit, Process},
    serve::Serve,
    wait,
};
use boss_proto::v1::{LifecycleEvent, ListLifecycleEventsRequest};

use super::{IMAGE, Variables, client, in_network_namespace, script};

/// Starts a cluster whose webhooks may reach 127.0.0.2, but not 127.0.0.1.
async fn start(spec: Spec) -> Cluster {
    let loopback = Process::spawn(Command::new("ip").args(["link", "set", "lo", "up"]));
    assert_eq!(loopback.expect("ip is installed").wait_blocking(), Exit::Code(0));
    let cluster = Cluster::prepare(spec);
    for id in cluster.server_ids() {
        let path = cluster.layout().server_directory(cluster.addresses(id)).join("server.toml");
        let text = fs::read_to_string(&path).expect("server.toml is readable");
        let section = "[lifecycle]\nwebhook_egress = ['internet', 'localhost', '127.0.0.2']";
        fs::write(&path, format!("{text}\n{section}\n")).expect("server.toml is writable");
    }
    cluster.bring_up().await
}

async fn events_at(cluster: &Cluster, id: u64) -> Result<Vec<LifecycleEvent>, String> {
    let client = cluster.client_at(id).await;
    let mut request = ListLifecycleEventsRequest {
        namespace: "default".to_owned(),
        limit: 500,
        ..Default::default()
    };
    let mut events = Vec::new();
    loop {
        let page = client.lifecycle_events(request.clone()).await;
        let page = page.map_err(|error| error.to_string())?;
        events.extend(page.events);
        request.from_revision = page.next_revision;
        if page.next_revision == 0 {
            return Ok(events);
        }
    }
}

async fn perform(cluster: &mut Cluster, action: &str, number: u64) {
    match action {
        "kill" => cluster.kill_server(number),
        "start" => {
            cluster.start_server(number);
            cluster.wait_for_server(number).await;
        }
        "kill-leader" => {
            let leader = cluster.leader().await;
            cluster.kill_server(leader);
            cluster.leader().await;
            cluster.start_server(leader);
            cluster.wait_for_server(leader).await;
        }
        "join" => {
            cluster.add_server(&[]).await;
        }
        "compare" => {
            for id in cluster.running_servers() {
                let is_complete = async || {
                    let events = events_at(cluster, id).await?;
                    let is_equal = events == events_at(cluster, 1).await?;
                    let count = events.len() as u64;
                    if is_equal && count == number {
                        Ok(())
                    } else {
                        Err(format!("{count} events"))
                    }
                };
                cluster.wait(format!("server {id} has all events"), is_complete).await;
            }
        }
        other => panic!("unknown action {other:?}"),
    }
}

async fn run(cluster: &mut Cluster, group: &str, mut variables: Variables) {
    variables.push(("RUN_DIR", cluster.dir().to_owned()));
    let python = client(cluster, "python", variables);
    let running = python.start(&["-B", &script("webhooks.py"), group], None);
    for step in 0.. {
        let next_line = async || {
            let output = running.stdout();
            let line = output.split_inclusive('\n').nth(step).unwrap_or_default().to_owned();
            wait::holds(line.ends_with('\n'), running.stderr()).map(|()| line)
        };
        let line = cluster.wait("the cases make progress", next_line).await;
        match line.trim().split_once(' ') {
            Some(("progress", _)) => {}
            Some((action, number)) => {
                perform(cluster, action, number.parse().expect("a number")).await;
            }
            None => break,
        }
        fs::write(cluster.dir().join(format!("step-{step}")), "").expect("the directory exists");
    }
    let output = running.wait().await;
    assert_eq!(output.code, 0, "{}", output.stderr);
}

#[test]
fn events_are_signed_retried_and_sent_only_to_allowed_addresses() {
    in_network_namespace(async || {
        let mut cluster = start(Spec::default()).await;
        run(&mut cluster, "Deliveries", Vec::new()).await;
    });
}

#[test]
fn a_tenant_uses_the_event_and_webhook_endpoints() {
    in_network_namespace(async || {
        let mut cluster = start(Spec::default()).await;
        let image = binaries::find_tool("tools/python.tar").display().to_string();
        Bossctl::of(&cluster).succeed(&["image", "import", &image]).await;
        let serve = Serve::start(&cluster, &["--e2b-image", IMAGE]).await;
        let ca = cluster.dir().join("api-ca.crt");
        fs::write(&ca, cluster.ca_pem()).expect("the run's directory is writable");
        let mut variables = serve.e2b_variables();
        variables.extend([
            ("API_CA", ca),
            ("API_URL", PathBuf::from(format!("https://{}", cluster.addresses(1).api))),
            ("TENANT_TOKEN", cluster.token("alice", &[]).into()),
        ]);
        run(&mut cluster, "E2b", variables).await;
    });
}

mod long {
    use super::{Spec, in_network_namespace, run, start};

    #[test]
    fn a_burst_survives_leader_kills_a_raft_snapshot_and_a_failing_receiver() {
        in_network_namespace(async || {
            // Two busy servers must keep their leader, also on a loaded machine.
            let profile = "slow-disk";
            let spec = Spec { servers: 3, nodes: 0, profile, small_log: true, ..Spec::default() };
            let mut cluster = start(spec).await;
            run(&mut cluster, "Faults", Vec::new()).await;
        });
    }
}
