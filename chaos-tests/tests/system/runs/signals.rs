//! Tests that signals to `run`, `attach` and `exec` either reach the program or terminate bossctl.

use std::{
    fs::{self, File},
    io::{self, Read},
    process::{Command, Stdio},
    time::Duration,
};

use boss_chaos_tests::{
    binaries,
    bossctl_run::{Bossctl, RunningCommand},
    cluster::Cluster,
    process::{Exit, Process},
    wait,
};
use boss_proto::v1;
use nix::sys::signal::Signal;

use super::{IMAGE, cluster};

/// An exit timeout far below the hour for which bossctl tries to reconnect.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

async fn wait_for_output(cluster: &Cluster, command: &RunningCommand) {
    let has_output = async || wait::holds(!command.stdout().is_empty(), command.stderr());
    cluster.wait("the program has printed output", has_output).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_that_cannot_reach_the_program_ends_the_command() {
    let mut cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    let program = ["sh", "-c", "while :; do echo up; sleep 0.2; done"];
    let mut commands = Vec::new();
    for (line, signal) in [
        ("run --name kept", Signal::SIGTERM),
        ("run --name removed --rm", Signal::SIGTERM),
        ("run", Signal::SIGHUP),
        ("run", Signal::SIGINT),
        ("attach --sig-proxy kept", Signal::SIGTERM),
        ("exec -t kept", Signal::SIGTERM),
    ] {
        let mut args: Vec<&str> = line.split(' ').collect();
        args.extend((args[0] == "run").then_some(IMAGE));
        args.extend(program.iter().filter(|_| !line.starts_with("attach")));
        let command = bossctl.start(&args, None);
        wait_for_output(&cluster, &command).await;
        commands.push((line, command, signal));
    }
    // Pause the agent. The connections stay open, so bossctl does not notice.
    cluster.node(0).expect("the agent was started").signal(Signal::SIGSTOP);
    commands.iter().for_each(|(_, command, signal)| command.process().signal(*signal));
    for (line, command, signal) in &commands {
        let exit = command.process().wait(EXIT_TIMEOUT).await;
        assert_eq!(exit, Ok(Exit::Code(128 + *signal as i32)), "{line}: {}", command.stderr());
    }

    cluster.kill_node(0);
    cluster.start_node(0);
    cluster.wait_until_deleted::<v1::Pod>("default", "removed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_reaches_a_program_whose_input_or_output_is_blocked() {
    let cluster = cluster().await;
    let bossctl = Bossctl::of(&cluster);
    let unread = "x".repeat(32 << 20);
    let script = "trap 'exit 3' TERM; sleep 1; echo up; while :; do sleep 0.1; done";
    let running = bossctl.start(&["run", "--rm", "-i", IMAGE, "sh", "-c", script], Some(&unread));
    wait_for_output(&cluster, &running).await;
    running.process().signal(Signal::SIGTERM);
    assert_eq!(
        running.process().wait(EXIT_TIMEOUT).await,
        Ok(Exit::Code(3)),
        "{}",
        running.stderr()
    );

    let (mut reader, writer) = io::pipe().unwrap();
    let mut command = Command::new(binaries::find("bossctl").unwrap());
    command.arg("--config").arg(cluster.layout().context_path());
    command.args(["run", "--name", "loud", IMAGE, "cat", "/dev/zero"]);
    let running = Process::spawn(command.stdin(Stdio::null()).stdout(writer)).unwrap();
    drop(command);
    reader.read_exact(&mut [0; 1]).unwrap();
    running.signal(Signal::SIGTERM);
    assert_eq!(running.wait(EXIT_TIMEOUT).await, Ok(Exit::Code(143)));
    cluster.wait_for_phase("loud", "Failed").await;
}

/// Starts `run --rm` with a program that writes without end.
fn run_with_stdout(cluster: &Cluster, source: &str, stdout: impl Into<Stdio>) -> Process {
    let mut command = Command::new(binaries::find("bossctl").expect("bossctl is built"));
    command.arg("--config").arg(cluster.layout().context_path());
    command.args(["run", "--rm", "-l", "loud=true", source, "cat", "/dev/zero"]);
    Process::spawn(command.stdin(Stdio::null()).stdout(stdout)).expect("bossctl starts")
}

async fn wait_for_removal(cluster: &Cluster) {
    let is_removed = async || {
        let pods = Bossctl::of(cluster).succeed(&["get", "pods", "-l", "loud", "-o", "name"]).await;
        wait::holds(pods.is_empty(), pods)
    };
    cluster.wait("the pod is removed", is_removed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rm_removes_the_pod_when_its_output_cannot_be_written() {
    let cluster = cluster().await;
    let full = File::options().write(true).open("/dev/full").unwrap();
    assert_eq!(run_with_stdout(&cluster, IMAGE, full).wait(EXIT_TIMEOUT).await, Ok(Exit::Code(7)));
    wait_for_removal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rm_removes_a_claimed_pod_after_a_signal_while_its_output_is_blocked() {
    let cluster = cluster().await;
    let create = ["create", "pool", "warm", "--image", IMAGE, "--", "sleep", "600"];
    Bossctl::of(&cluster).succeed(&create).await;
    let (reader, writer) = io::pipe().unwrap();
    let running = run_with_stdout(&cluster, "--pool=warm", writer);
    let is_blocked = async || {
        let call = fs::read_to_string(format!("/proc/{}/syscall", running.id().pid)).unwrap();
        wait::holds(call.starts_with(&format!("{} 0x1 ", nix::libc::SYS_write)), call)
    };
    cluster.wait("bossctl is blocked on its standard output", is_blocked).await;
    running.signal(Signal::SIGTERM);
    assert_eq!(running.wait(EXIT_TIMEOUT).await, Ok(Exit::Code(143)));
    wait_for_removal(&cluster).await;
    drop(reader);
}
