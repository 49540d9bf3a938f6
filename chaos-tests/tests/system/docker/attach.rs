//! Tests that attached clients get all output across restarts of the server and the agent.

use std::fs;

use boss_chaos_tests::{
    bossctl_run::{Bossctl, RunningCommand},
    docker::{Docker, IMAGE},
    wait,
};
use nix::sys::signal::Signal;

/// The number of lines of the programs that finish during the outage.
const LINES: usize = 20_000;
/// Compose exits without printing what it has received but not yet processed.
const COMPOSE_LINES: usize = 20;

/// Prints `ready` until the test has created a file, and then numbered lines. Its text is unique to the run.
fn script(docker: &Docker, lines: usize) -> String {
    format!(
        "until [ -e /go ]; do echo ready; sleep 0.2; done; busybox seq {lines}; exit 3 # {}",
        docker.cluster.dir().display()
    )
}

fn start(program: &Bossctl, line: &str, script: Option<&str>) -> (String, RunningCommand) {
    let mut args: Vec<&str> = line.split(' ').collect();
    args.extend(script.into_iter().flat_map(|script| ["sh", "-c", script]));
    (line.to_owned(), program.start(&args, None))
}

/// Returns the root directories of the shells that run `script` for this test, with the help of /proc,
/// which works during an outage too.
fn roots_of(script: &str) -> Vec<std::path::PathBuf> {
    let processes = fs::read_dir("/proc").expect("/proc is mounted").flatten();
    let expected = format!("sh\0-c\0{script}\0");
    processes
        .map(|entry| entry.path())
        .filter(|path| fs::read_to_string(path.join("cmdline")).is_ok_and(|line| line == expected))
        .map(|path| path.join("root"))
        .collect()
}

async fn wait_until_attached(docker: &Docker, clients: &[(String, RunningCommand)]) {
    for (line, client) in clients {
        let is_ready = async || wait::holds(client.stdout().contains("ready"), client.stderr());
        docker.cluster.wait(line, is_ready).await;
    }
}

fn release(script: &str) {
    for root in roots_of(script) {
        // A child of the shell has the same command line for a moment.
        let _ = fs::write(root.join("go"), "");
    }
}

async fn assert_complete(clients: Vec<(String, RunningCommand)>, lines: usize) {
    for (line, client) in clients {
        let output = client.wait().await;
        let numbers: Vec<usize> = output.stdout.lines().flat_map(str::parse).collect();
        let context = format!("{line}: {} lines, {}", numbers.len(), output.stderr);
        assert!(numbers.into_iter().eq(1..=lines), "{context}");
        assert_eq!(output.code, if line.starts_with("logs") { 0 } else { 3 }, "{context}");
    }
}

#[test]
fn clients_get_the_output_of_programs_that_finish_during_an_outage() {
    Docker::test(async |docker| {
        let short = script(docker, COMPOSE_LINES);
        let script = script(docker, LINES);
        let bossctl = Bossctl::of(&docker.cluster);
        let service = serde_json::json!({ "image": IMAGE, "command": ["sh", "-c", short] });
        let project = serde_json::json!({ "name": "app", "services": { "job": service } });
        fs::write(docker.cli.home().join("compose.yaml"), project.to_string())
            .expect("the run's directory is writable");
        docker.cli.succeed(&["run", "-d", "--name", "job", IMAGE, "sh", "-c", &script]).await;
        bossctl.succeed(&["run", "-d", "--name", "pod", IMAGE, "sh", "-c", &script]).await;
        docker.run(&format!("run -d --name idle {IMAGE} sleep 600")).await;
        let clients = vec![
            start(&docker.cli, &format!("run --rm {IMAGE}"), Some(&script)),
            start(&docker.cli, "attach job", None),
            start(&docker.cli, "logs -f job", None),
            start(&docker.cli, "exec idle", Some(&script)),
            start(&bossctl, &format!("run --rm {IMAGE}"), Some(&script)),
            start(&bossctl, "attach pod", None),
        ];
        wait_until_attached(docker, &clients).await;
        let compose =
            vec![start(&docker.cli, "compose up --no-log-prefix --exit-code-from job", None)];
        wait_until_attached(docker, &compose).await;
        docker.cluster.kill_node(0);
        docker.cluster.kill_server(1);
        for script in [&script, &short] {
            release(script);
            let have_exited = async || wait::holds(roots_of(script).is_empty(), "one is running");
            docker.cluster.wait("the programs exit", have_exited).await;
        }
        docker.cluster.start_server(1);
        docker.cluster.start_node(0);
        assert_complete(clients, LINES).await;
        assert_complete(compose, COMPOSE_LINES).await;
    });
}

mod long {
    use super::*;

    /// More than a monitor keeps in memory.
    const MANY_LINES: usize = 2_000_000;

    #[test]
    fn output_in_flight_survives_a_restart_of_the_server() {
        Docker::test(async |docker| {
            let script = script(docker, MANY_LINES);
            let bossctl = Bossctl::of(&docker.cluster);
            let run = format!("run --rm {IMAGE}");
            let clients =
                vec![start(&docker.cli, &run, Some(&script)), start(&bossctl, &run, Some(&script))];
            wait_until_attached(docker, &clients).await;
            clients[0].1.process().signal(Signal::SIGSTOP);
            release(&script);
            let has_begun =
                async || wait::holds(clients[1].1.stdout().len() > 1 << 20, "too little");
            docker.cluster.wait("output is flowing", has_begun).await;
            docker.cluster.kill_server(1);
            clients[0].1.process().signal(Signal::SIGCONT);
            docker.cluster.start_server(1);
            assert_complete(clients, MANY_LINES).await;
        });
    }
}
