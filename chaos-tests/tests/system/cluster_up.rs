//! Tests `bossctl cluster up`, `cluster down` and `doctor` without systemd. The release check's
//! stage `packages` covers them with systemd.

use std::{fs, net::TcpListener, os::unix::fs::PermissionsExt, process::Command, time::Duration};

use boss_chaos_tests::{
    bossctl_run::{Bossctl, Output},
    manifests, net, proc, requirements,
    run_dir::RunDir,
    wait,
};
use boss_proto::join_token;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(90);
const UNAVAILABLE: i32 = 5;
const RETRIES: usize = 2;
/// The first machine's address. It is not loopback, so that `cluster up` prints the join command.
const ADDRESS: &str = "10.77.0.1";

/// Simulated machines: directories of one run that share a network namespace.
struct Machines {
    bossctl: Bossctl,
    run: RunDir,
}

impl Machines {
    fn test(steps: impl AsyncFnOnce(&Self) + Send) {
        if !requirements::are_met(&[]) {
            return;
        }
        let result = net::in_new_namespaces(async || {
            let mut add = Command::new("ip");
            add.args(["address", "add", ADDRESS, "dev", "lo"]);
            let mut up = Command::new("ip");
            up.args(["link", "set", "lo", "up"]);
            for mut command in [add, up] {
                assert!(command.status().expect("ip is installed").success());
            }
            let run = RunDir::create().expect("the run directory can be created");
            let program = boss_chaos_tests::binaries::find("bossctl").expect("the binary is built");
            let bossctl = Bossctl::with_config(run.path(), &run.path().join("contexts"))
                .with_program(program, vec![("BOSS_DETECT_PROVIDERS", "false".into())]);
            steps(&Self { bossctl, run }).await;
        });
        result.expect("root can create a network namespace");
    }

    fn path(&self, name: &str) -> String {
        self.run.path().join(name).display().to_string()
    }

    /// Runs a command and retries if no server responded, as its message advises: leaders change on
    /// a busy host.
    async fn run(&self, args: &[&str], input: &str) -> Output {
        let mut output = self.bossctl.run_with_input(args, input).await;
        for _ in 0..RETRIES {
            if output.code == UNAVAILABLE {
                output = self.bossctl.run_with_input(args, input).await;
            }
        }
        output
    }

    /// Runs a cluster-wide command and returns its stdout.
    async fn run_ok(&self, args: &[&str]) -> String {
        let output = self.run(args, "").await;
        assert_eq!(output.code, 0, "{args:?}: {output:?}");
        output.stdout
    }

    async fn run_on(&self, machine: &str, line: &str, input: &str) -> Output {
        let dir = self.path(machine);
        let args: Vec<&str> = line.split_whitespace().chain(["--dir", &dir]).collect();
        self.run(&args, input).await
    }

    async fn succeed(&self, machine: &str, line: &str, input: &str) -> String {
        let output = self.run_on(machine, line, input).await;
        assert_eq!(output.code, 0, "{machine}: {line}: {output:?}");
        output.stdout
    }

    async fn fail(&self, machine: &str, line: &str, input: &str, code: i32, expected_error: &str) {
        let output = self.run_on(machine, line, input).await;
        assert!(
            output.code == code && output.stderr.contains(expected_error),
            "{line}: {output:?}"
        );
    }

    /// Waits until `doctor` on a machine has a finding, and returns its exit code.
    async fn wait_for_finding(
        &self,
        machine: &str,
        scope: &str,
        status: &str,
        message: &str,
    ) -> i32 {
        let poll = async || {
            let output = self.run_on(machine, &format!("doctor {scope} -o json"), "").await;
            let report: Value =
                serde_json::from_str(&output.stdout).expect("the text is valid JSON");
            let findings = report[scope].as_array().expect("the report has the scope");
            let has_fix =
                |finding: &Value| finding["fix"].as_str().is_some_and(|fix| !fix.is_empty());
            assert!(
                findings.iter().all(|finding| finding["status"] == "ok" || has_fix(finding)),
                "{report:#}"
            );
            let is_expected = |finding: &Value| {
                finding["status"] == status
                    && finding["message"].as_str().is_some_and(|text| text.contains(message))
            };
            wait::holds(findings.iter().any(is_expected), &output.stdout).map(|()| output.code)
        };
        wait::or_fail(wait::until(format!("doctor finds {message:?}"), TIMEOUT, poll).await)
    }
}

/// Returns the PIDs of this test's descendants whose command line contains `text`.
fn processes(text: &str) -> Vec<i32> {
    let started = proc::descendants(&[std::process::id().cast_signed()]);
    let alive = started.iter().filter(|stat| stat.is_alive()).map(|stat| stat.id.pid);
    let mut found: Vec<i32> = alive.filter(|pid| proc::command_line(*pid).contains(text)).collect();
    found.sort_unstable();
    found
}

async fn wait_for_sleepers(count: usize) -> Vec<i32> {
    let poll = async || {
        let found = processes("sleep 300");
        wait::holds(found.len() == count, format!("{found:?}")).map(|()| found)
    };
    wait::or_fail(wait::until(format!("{count} pods run"), TIMEOUT, poll).await)
}

#[test]
fn a_single_machine_cluster_keeps_its_data_across_restart_down_and_up() {
    Machines::test(async |machines: &Machines| {
        let busy = TcpListener::bind("127.0.0.1:7401").expect("the port is free");
        machines.fail("a", "cluster up --name a", "", 6, "port 7401 is in use").await;
        drop(busy);
        machines
            .fail("a", "cluster up --name a --advertise-address a:1", "", 2, "without a port")
            .await;
        machines
            .wait_for_finding("a", "machine", "skipped", "configures no server and no node")
            .await;

        for data in ["a/node", "a/server"] {
            let lost_and_found = machines.path(&format!("{data}/lost+found"));
            fs::create_dir_all(lost_and_found).expect("the directory is writable");
        }
        // Without a default route, `cluster up` creates a cluster that other machines cannot join.
        let output = machines.succeed("a", "cluster up --name a", "").await;
        assert!(output.contains("node a of cluster") && output.contains("cannot join"), "{output}");
        let key = fs::metadata(machines.path("a/tls/ca.key")).expect("the server has the CA key");
        assert_eq!(key.permissions().mode() & 0o077, 0);
        let example = manifests::example("process-pod.yaml");
        machines.run_ok(&["apply", "-f", &example]).await;
        let pod = wait_for_sleepers(1).await;
        assert_eq!(machines.wait_for_finding("a", "cluster", "ok", "1 Ready").await, 0);

        let server = processes("a/server.toml");
        machines.succeed("a", "cluster up --name a --port 7400", "").await;
        machines.fail("a", "cluster up --name b", "", 6, "its name is already a").await;
        machines.fail("a", "cluster up --port 7500", "", 6, "already 127.0.0.1:7400").await;
        assert_eq!(processes("a/server.toml"), server);
        machines.succeed("a", "cluster up --restart", "").await;
        assert_ne!(processes("a/server.toml"), server);
        assert_eq!(
            processes("--initialize"),
            [0; 0],
            "a restart with --initialize could form a second cluster"
        );
        assert_eq!(processes("sleep 300"), pod);

        // The new agent has adopted the pod.
        let exec = async || {
            let output = machines.bossctl.run(&["exec", "sleeper", "--", "true"]).await;
            wait::holds(output.code == 0, output.stderr)
        };
        wait::or_fail(wait::until("the pod accepts exec", TIMEOUT, exec).await);
        machines.succeed("a", "cluster down", "").await;
        wait_for_sleepers(0).await;
        assert_eq!(
            machines.wait_for_finding("a", "machine", "error", "boss-server is not running").await,
            1
        );

        let config = machines.path("a/node.toml");
        let good = fs::read_to_string(&config).expect("the file is readable");
        fs::write(&config, format!("nonsense = 1\n{good}")).expect("the file is writable");
        machines.fail("a", "cluster up", "", 1, "nonsense").await;
        fs::write(&config, good).expect("the file is writable");
        machines.succeed("a", "cluster up", "").await;
        machines.run_ok(&["get", "pod", "sleeper"]).await;
    });
}

#[test]
fn a_machine_that_has_lost_its_advertised_address_is_warned() {
    Machines::test(async |machines: &Machines| {
        let create = format!("cluster up --name a --advertise-address {ADDRESS}");
        machines.succeed("a", &create, "").await;
        machines.wait_for_finding("a", "machine", "ok", "a is Ready").await;
        let removed = Command::new("ip").args(["address", "del", ADDRESS, "dev", "lo"]).output();
        assert!(removed.expect("ip is installed").status.success());
        let lost = format!("{ADDRESS}:7400, which is not an address of this machine");
        machines.wait_for_finding("a", "machine", "warning", &lost).await;
        let output = machines.run_on("a", "cluster up", "").await;
        assert!(output.stderr.contains(&lost), "{output:?}");
    });
}

#[test]
fn the_printed_line_joins_a_node_and_the_cluster_grows_to_three_servers() {
    Machines::test(async |machines: &Machines| {
        let create = format!("cluster up --name a --advertise-address {ADDRESS}");
        let output = machines.succeed("a", &create, "").await;
        let line = output.lines().last().and_then(|line| line.trim().strip_prefix("echo "));
        let (token, join) =
            line.and_then(|line| line.split_once(" | sudo bossctl ")).expect(&output);
        for _ in 0..2 {
            machines.succeed("b", &format!("{join} --name b"), token).await;
        }
        machines.wait_for_finding("a", "cluster", "ok", "2 Ready").await;

        let keys = machines.path("a/tls/sealing.keys");
        let ca_key = machines.path("a/tls/ca.key");
        for (name, port) in [("b", 7410), ("c", 7420)] {
            let token = machines.run_ok(&["token", "create", "--control-plane"]).await;
            let join = format!("{join} --name {name} --port {port}");
            // Neither rejection consumes the token.
            machines.fail(name, &join, &token, 2, "--sealing-keys").await;
            let join = format!("{join} --sealing-keys {keys} --ca-key");
            let wrong = format!("{join} {}", machines.path("a/tls/server.key"));
            machines.fail(name, &wrong, &token, 2, "--ca-key").await;
            machines.succeed(name, &format!("{join} {ca_key}"), &token).await;
            let change = if name == "b" { "1" } else { "2" };
            machines.run_ok(&["cluster", "change", change, "--wait", "1m"]).await;
        }
        machines.wait_for_finding("a", "cluster", "ok", "3 voting").await;
        machines.wait_for_finding("a", "cluster", "ok", "none is about to expire").await;

        machines.succeed("a", "cluster down server", "").await;
        machines.run_ok(&["apply", "-f", &manifests::example("process-pod.yaml")]).await;
        assert_eq!(machines.wait_for_finding("a", "cluster", "error", "a is unreachable").await, 1);

        let mut foreign = join_token::decode(token).expect("the join token is valid");
        foreign.cluster_id = "another".to_owned();
        machines.fail("b", join, &join_token::encode(&foreign), 6, "belongs to cluster").await;
    });
}
