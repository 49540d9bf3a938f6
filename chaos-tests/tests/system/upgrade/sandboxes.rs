//! Tests that commands, terminals, suspended sandboxes and snapshots of the last release survive an
//! upgrade, and that the sandboxes of this build survive a rollback of their agent.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    net, requirements,
};
use boss_client::{
    Sandbox,
    sandbox::{AttachOptions, Command, Event, Process, Terminal, TerminalSession},
};
use bossctl_bootstrap::dev::shell_image;

use super::{release_dir, wait_for_newest_apply_version};

#[test]
fn commands_suspended_sandboxes_and_snapshots_outlive_an_upgrade() {
    if !requirements::are_met(&[]) {
        return;
    }
    net::in_new_namespaces(async || upgrade().await).expect("the test runs as root");
}

async fn upgrade() {
    let placement = Placement::Isolated(Isolation::default());
    let mut cluster = Cluster::prepare(Spec { servers: 1, nodes: 1, placement, ..Spec::default() });
    cluster.use_release(&release_dir());
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    cluster.isolate_machines(placement).await;
    let mut cluster = cluster.bring_up().await;
    let old = Bossctl::of(&cluster).with_release(&release_dir());
    for name in ["busy", "suspended"] {
        old.succeed(&["run", "-di", "--name", name, shell_image::NAME, "cat"]).await;
        old.succeed(&["exec", name, "--", "sh", "-c", &format!("echo {name} > /state")]).await;
        start_processes(&cluster, &old, name).await;
    }
    old.succeed(&["snapshot", "create", "busy", "saved"]).await;
    old.succeed(&["suspend", "suspended"]).await;

    cluster.upgrade_server(1).await;
    wait_for_newest_apply_version(&cluster).await;
    cluster.upgrade_node(0).await;

    let new = Bossctl::of(&cluster);
    finish_processes(&cluster, &new, "busy").await;
    new.succeed(&["resume", "suspended"]).await;
    assert_eq!(new.succeed(&["exec", "suspended", "--", "cat", "/state"]).await, "suspended\n");
    finish_processes(&cluster, &new, "suspended").await;
    let from_snapshot = ["run", "--rm", "--from", "saved", "--", "cat", "/state"];
    assert_eq!(new.succeed(&from_snapshot).await, "busy\n");

    new.succeed(&["run", "-di", "--name", "newer", shell_image::NAME, "cat"]).await;
    start_processes(&cluster, &new, "newer").await;
    cluster.stop_node(0).await;
    cluster.use_release(&release_dir());
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    finish_processes(&cluster, &new, "newer").await;
}

/// Starts a command and a terminal session, which both wait for input.
async fn start_processes(cluster: &Cluster, bossctl: &Bossctl, pod: &str) {
    let script = "echo before; read word; echo got $word; exit 3";
    bossctl.succeed(&["command", "run", "-di", "--id", "job", pod, "--", "sh", "-c", script]).await;
    let sandbox = Sandbox::named(&cluster.client(1), "default", pod);
    read_until(&mut open_session(&sandbox, &["sh", "-c", script]).await, "before").await;
}

/// Uses each kind of process through an agent of another release than the pod's monitor.
async fn finish_processes(cluster: &Cluster, bossctl: &Bossctl, pod: &str) {
    let is_served = async || {
        let output = bossctl.run_with_input(&["exec", "-i", pod, "--", "cat"], "piped").await;
        boss_chaos_tests::wait::holds(output.stdout == "piped", output.stderr)
    };
    cluster.wait("the agent serves the sandbox", is_served).await;
    let job = bossctl.run_with_input(&["command", "follow", "-i", pod, "job"], "this\n").await;
    assert_eq!((job.code, &*job.stdout), (3, "before\ngot this\n"), "{job:?}");
    assert_eq!(bossctl.succeed(&["command", "run", pod, "--", "echo", "new"]).await, "new\n");
    assert!(bossctl.succeed(&["command", "ls", "--all", pod]).await.contains("job"));

    let sandbox = Sandbox::named(&cluster.client(1), "default", pod);
    let mut session = open_session(&sandbox, &[]).await;
    let info = session.attach_info().await.expect("the session exists").unwrap_or_default();
    assert!(String::from_utf8_lossy(&info.screen).contains("before"), "{info:?}");
    session.input().write("that\n").await;
    read_until(&mut session, "got that\r\n").await;
    assert!(matches!(session.next().await, Ok(Event::Exited(status)) if status.code() == Some(3)));

    let mut main = sandbox.attach(AttachOptions::default()).await.expect("the pod is running");
    main.input().write("echoed\n").await;
    read_until(&mut main, "echoed").await;
}

async fn open_session(sandbox: &Sandbox, args: &[&str]) -> Process {
    let session = Some(TerminalSession { name: "shell".to_owned(), ..TerminalSession::default() });
    let terminal = Some(Terminal { session, ..Terminal::default() });
    let command = Command { terminal, ..Command::new(args.iter().copied()) };
    sandbox.spawn(command).await.expect("the node responds")
}

async fn read_until(process: &mut Process, expected: &str) {
    let mut text = String::new();
    while !text.contains(expected) {
        match process.next().await {
            Ok(Event::Stdout(bytes)) => text += &String::from_utf8_lossy(&bytes),
            other => panic!("{other:?} after {text:?}, before {expected:?}"),
        }
    }
}
