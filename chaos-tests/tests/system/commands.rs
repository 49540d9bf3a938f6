//! Tests detached commands and file operations in containers, and commands under faults.
#![allow(clippy::unwrap_used, reason = "test helpers")]

mod files;
mod teardown_races;

use std::time::Duration;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    commands,
    manifests::role_for,
    requirements, wait,
};
use boss_client::{
    Client, Sandbox,
    sandbox::{
        Command, CommandEvent, CommandOptions, CommandOutput, CommandStream, Error, Event,
        StartOptions, Terminal,
    },
};
use boss_proto::{
    lifetime,
    limits::{COMMAND_OUTPUT_BYTES_KEPT, COMMAND_UNREAD_INPUT_BYTES_MAX, COMMANDS_RUNNING_MAX},
    manifest,
    object::Resource,
    v1::{self, command::State},
};
use futures_util::future::try_join_all;

use crate::containers;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const LIMIT: usize = 4 << 20;

fn shell(script: &str) -> Command {
    Command::new(["sh", "-c", script])
}

fn id(id: &str) -> CommandOptions {
    CommandOptions { id: id.to_owned(), ..CommandOptions::default() }
}

async fn start_sandbox(client: &Client, name: &str, spec: &str, container: &str) -> Sandbox {
    let text = format!(
        "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: {name}, namespace: default}}\n\
         spec: {{containers: [{{name: main, image: localhost/shell, imagePullPolicy: Never, \
         command: [sleep, '600'], {container}}}], {spec}}}"
    );
    let pod = v1::Pod::try_from_object(manifest::from_yaml(&text).unwrap().remove(0)).unwrap();
    let sandbox = Sandbox::create(client, pod).await.expect("the sandbox is created");
    sandbox.wait_ready(READY_TIMEOUT).await.expect("the sandbox becomes ready");
    sandbox
}

async fn run(sandbox: &Sandbox, command: Command, options: CommandOptions) -> CommandOutput {
    sandbox.run_command(command, options, LIMIT).await.expect("the node responds")
}

async fn stdout(sandbox: &Sandbox, script: &str) -> String {
    let output = run(sandbox, shell(script), CommandOptions::default()).await;
    assert!(output.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

async fn read_until(stream: &mut CommandStream, expected: &str) -> String {
    let mut text = String::new();
    while !text.contains(expected) {
        match stream.next().await.expect("the node responds") {
            CommandEvent::Stdout(bytes) => text += &String::from_utf8_lossy(&bytes),
            other => panic!("{other:?} after {text:?}, before {expected:?}"),
        }
    }
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_and_files_of_containers_are_used_through_the_sdk_and_bossctl() {
    if !requirements::are_met(&[]) {
        return;
    }
    let cluster = containers::cluster(Spec::default()).await;
    let client = cluster.client(1);
    let sandbox = start_sandbox(&client, "box", "", "").await;
    a_command_has_a_record_and_runs_once(&sandbox).await;
    commands_take_input_and_terminals(&sandbox).await;
    a_process_of_one_api_is_reached_through_the_other(&cluster, &sandbox).await;
    signals_and_timeouts_kill_the_process_group_but_not_daemons(&cluster, &sandbox).await;
    files::files_are_read_written_and_watched(&cluster, &client).await;
    commands_and_files_need_the_exec_permission(&cluster, &sandbox).await;
    bossctl_supports_commands_and_files(&cluster).await;
    records_survive_stop_and_start(&sandbox).await;
    a_running_command_prevents_idle_suspension(&cluster, &client).await;
    output_counts_against_the_disk_limit(&cluster, &client).await;
    teardown_races::requests_fail_with_not_running_or_not_found(&client).await;
}

async fn a_command_has_a_record_and_runs_once(sandbox: &Sandbox) {
    let command = Command {
        env: vec![("WORD".into(), "a $b".into())],
        working_dir: "/bin".into(),
        ..shell("echo x >> /count; echo $$ \"$WORD\" $PWD; cat; echo oops >&2; exit 3")
    };
    let options = CommandOptions { labels: [("tag".into(), "t".into())].into(), ..id("first") };
    let starts = (0..8).map(|_| sandbox.run_command(command.clone(), options.clone(), LIMIT));
    let outputs = try_join_all(starts).await.expect("a retry finds the command");
    let CommandOutput { record, stdout: out, stderr } = &outputs[0];
    assert!(outputs.iter().all(|output| *output == outputs[0]));
    assert_eq!((record.state(), record.exit_code), (State::Exited, Some(3)));
    assert_eq!(String::from_utf8_lossy(out), format!("{} a $b /bin\n", record.pid));
    assert_eq!(
        (&stderr[..], &record.spec.as_ref().unwrap().labels),
        (&b"oops\n"[..], &options.labels)
    );
    assert_eq!(sandbox.read_file("/count", LIMIT).await.unwrap(), b"x\n");

    let other = sandbox.run_command(shell("true"), id("first"), LIMIT).await;
    assert!(matches!(other, Err(Error::CommandExists(_))), "{other:?}");
    let rest = sandbox.command("first").follow(record.output_bytes - 2).await.unwrap();
    assert_eq!(rest.output(LIMIT).await.unwrap().stderr, b"s\n");
    assert_eq!(sandbox.command("first").get().await.unwrap(), *record);
    assert!(matches!(sandbox.command("none").get().await, Err(Error::CommandNotFound(_))));
    assert!(matches!(sandbox.command("..").get().await, Err(Error::Api(_))));

    let missing = run(sandbox, Command::new(["nowhere"]), id("missing")).await.record;
    assert_eq!((missing.state(), missing.exit_code), (State::NotStarted, Some(127)));
    let as_other = Command { user: "7:8".into(), ..shell("id -u; id -g") };
    assert_eq!(run(sandbox, as_other, id("other")).await.stdout, b"7\n8\n");
    let ids: Vec<_> =
        sandbox.commands().await.unwrap().into_iter().map(|record| record.id).collect();
    assert_eq!(ids, ["first", "missing", "other"]);
}

async fn commands_take_input_and_terminals(sandbox: &Sandbox) {
    let with_input = |name| CommandOptions { stdin: true, ..id(name) };
    let input: Vec<u8> =
        (0..COMMAND_UNREAD_INPUT_BYTES_MAX as u32 / 2).flat_map(u32::to_le_bytes).collect();
    // The command starts reading late, so the writer blocks on a full buffer.
    let stream = sandbox.start_command(shell("sleep 0.5; cat"), with_input("cat")).await.unwrap();
    let handle = stream.handle().clone();
    handle.write(input.clone()).await.unwrap();
    handle.close_input().await.unwrap();
    assert!(stream.output(LIMIT).await.unwrap().stdout == input);
    assert!(matches!(handle.write("more").await, Err(Error::CommandFinished(_))));

    let size = |rows, columns| v1::TerminalSize { rows, columns };
    let terminal = Terminal { size: Some(size(30, 90)), term: "vt100".into(), session: None };
    let script = "[ -t 0 ] && echo $TERM; trap 'echo resized; exit' WINCH; read line; echo got $line; \
                  while :; do sleep 0.05; done";
    let command = Command { terminal: Some(terminal), ..shell(script) };
    let mut stream = sandbox.start_command(command, id("tty")).await.unwrap();
    read_until(&mut stream, "vt100\r\n").await;
    stream.handle().write("typed\n").await.unwrap();
    read_until(&mut stream, "got typed").await;
    stream.handle().resize(size(40, 100)).await.unwrap();
    read_until(&mut stream, "resized").await;
}

async fn a_process_of_one_api_is_reached_through_the_other(cluster: &Cluster, sandbox: &Sandbox) {
    let mut exec = sandbox.spawn(shell("echo $$; read code; exit $code")).await.unwrap();
    let Event::Stdout(line) = exec.next().await.unwrap() else { panic!("expected the PID") };
    let pid = String::from_utf8_lossy(&line).trim().parse().unwrap();
    let name = sandbox.process_by_pid(pid).await.unwrap().unwrap().id;
    let bossctl = Bossctl::of(cluster);
    let commands = bossctl.succeed(&["command", "ls", "box"]).await;
    let all = bossctl.succeed(&["command", "ls", "--all", "box"]).await;
    for name in [&*name, "@main"] {
        assert!(all.contains(name) && !commands.contains(name), "{commands}{all}");
    }
    sandbox.command(&name).write("6\n").await.unwrap();
    assert_eq!(bossctl.run(&["command", "wait", "box", &name]).await.code, 6);
    assert_eq!(sandbox.command("@main").follow(0).await.unwrap().record().state(), State::Running);

    let options = CommandOptions { stdin: true, ..id("streamed_input") };
    let command = sandbox.start_command(shell("cat"), options).await.unwrap();
    let attached = command.handle().attach(0).await.unwrap();
    attached.input().write("streamed").await;
    attached.input().close().await;
    assert_eq!(command.output(LIMIT).await.unwrap().stdout, b"streamed");
}

async fn signals_and_timeouts_kill_the_process_group_but_not_daemons(
    cluster: &Cluster,
    sandbox: &Sandbox,
) {
    let with_child = || shell("sleep 600 & echo $!; wait");
    let wait_for_exit = async |pid: &str| {
        let path = format!("/proc/{}", pid.trim());
        let gone = async || {
            wait::holds(sandbox.files().stat(&path).await.is_err(), "the process still exists")
        };
        cluster.wait("the child has exited", gone).await;
    };
    let options = CommandOptions { timeout: Some(Duration::from_secs(3)), ..id("slow") };
    let timed_out = run(sandbox, with_child(), options).await;
    assert_eq!((timed_out.record.state(), timed_out.record.signal), (State::TimedOut, 9));
    wait_for_exit(&String::from_utf8(timed_out.stdout).unwrap()).await;

    let mut stream = sandbox.start_command(with_child(), id("signalled")).await.unwrap();
    let child = read_until(&mut stream, "\n").await;
    let handle = stream.handle().clone();
    drop(stream);
    assert!(matches!(handle.write("x").await, Err(Error::InputClosed(_))));
    assert_eq!(
        handle.get().await.unwrap().state(),
        State::Running,
        "the command outlives its reader"
    );
    handle.signal(15).await.unwrap();
    assert_eq!(handle.wait().await.unwrap().exit_code, Some(143));
    wait_for_exit(&child).await;

    stdout(sandbox, "(until [ -e /go ]; do sleep 0.05; done; echo unread && echo on > /daemon) &")
        .await;
    sandbox.write_file("/go", b"").await.unwrap();
    cluster.wait("the daemon has written", async || sandbox.files().stat("/daemon").await).await;
}

/// Checks commands on a provider that relays them through a shim. The pod needs a shell.
pub(crate) async fn commands_work_through_a_relay(cluster: &Cluster, pod: &str) {
    let sandbox = Sandbox::named(&cluster.client(1), "default", pod);
    let script =
        "trap 'echo told >&2; exit 4' TERM; read line; echo $line; while :; do sleep 0.05; done";
    let options = CommandOptions { stdin: true, ..id("relayed") };
    let mut stream = sandbox.start_command(shell(script), options).await.unwrap();
    stream.handle().write("typed\n").await.unwrap();
    read_until(&mut stream, "typed\n").await;
    stream.handle().signal(15).await.unwrap();
    let output = stream.output(LIMIT).await.unwrap();
    assert!(
        output.record.exit_code == Some(4) && output.stderr.ends_with(b"told\n"),
        "{pod}: {output:?}"
    );

    let mut stream =
        sandbox.start_command(shell("sleep 600 & echo $$ $!; wait"), id("killed")).await.unwrap();
    let line = read_until(&mut stream, "\n").await;
    let (leader_pid, child) = line.split_once(' ').unwrap();
    assert_eq!(leader_pid, stream.record().pid.to_string(), "{pod}");
    stream.handle().kill().await.unwrap();
    assert_eq!(stream.wait().await.unwrap().signal, 9, "{pod}");
    stdout(&sandbox, &format!("while kill -0 {} 2>&-; do sleep 0.1; done", child.trim())).await;
    assert!(matches!(sandbox.files().stat("/missing").await, Err(Error::FileNotFound(_))), "{pod}");
}

async fn commands_and_files_need_the_exec_permission(cluster: &Cluster, sandbox: &Sandbox) {
    for (user, resource) in [("reader", "pods/log"), ("runner", "pods/exec")] {
        let (role, binding) = role_for(user, &["get", "create"], &[resource]);
        cluster.admin().create(role).await.unwrap();
        cluster.admin().create(binding).await.unwrap();
    }
    let sandbox_as = |user| Sandbox::named(&cluster.user_client(user, 1), "default", "box");
    let reader = sandbox_as("reader");
    for refused in [
        reader.start_command(shell("true"), id("refused")).await.map(drop),
        reader.commands().await.map(drop),
        reader.command("first").get().await.map(drop),
        reader.command("first").follow(0).await.map(drop),
        reader.command("first").kill().await,
        sandbox_as("runner").command("@main").kill().await,
        reader.files().stat("/").await.map(drop),
    ] {
        assert!(matches!(refused, Err(Error::PermissionDenied(_))), "{refused:?}");
    }
    let command = Command::new(["sleep", "600"]);
    let mut stream = sandbox_as("runner").start_command(command, id("audited")).await.unwrap();
    cluster.admin().delete::<v1::RoleBinding>("default", "runner").await.unwrap();
    assert!(matches!(stream.next().await, Err(Error::PermissionDenied(_))));
    sandbox.command("audited").kill().await.unwrap();

    let bossctl = Bossctl::of(cluster);
    let is_audited = async || {
        let text = bossctl.succeed(&["audit", "search", "--user", "runner"]).await;
        wait::holds(text.contains("command audited sleep") && !text.contains("sleep 600"), text)
    };
    cluster.wait("the start is in the audit log, without its arguments", is_audited).await;
}

async fn bossctl_supports_commands_and_files(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let script = ["command", "run", "-i", "box", "--", "sh", "-c", "cat; echo e >&2; exit 5"];
    let output = bossctl.run_with_input(&script, "piped").await;
    assert_eq!((output.code, &*output.stdout, &*output.stderr), (5, "piped", "e\n"));
    assert_eq!(bossctl.run(&words("command run --time-limit 50ms box sleep 9")).await.code, 124);
    assert_eq!(bossctl.run(&words("command run --time-limit 0 box true")).await.code, 2);
    assert_eq!(bossctl.run(&words("command run -d box nowhere")).await.code, 127);
    assert_eq!(bossctl.succeed(&words("command run -di --id later box cat")).await, "later\n");
    assert!(bossctl.succeed(&words("command ls box later")).await.contains("Running"));
    assert_eq!(
        bossctl.run_with_input(&words("command input --close box later"), "abc").await.code,
        0
    );
    assert_eq!(bossctl.succeed(&words("command follow --offset 1 box later")).await, "bc");

    assert_eq!(bossctl.run_with_input(&words("file write -m 600 box:/a/b"), "text").await.code, 0);
    bossctl.succeed(&words("file mv box:/a/b /a/c/b")).await;
    assert_eq!(bossctl.run(&words("file mv box:/a/c/b other:/a/c/d")).await.code, 2);
    assert_eq!(bossctl.run(&words("file mv box:/a/c/b box:")).await.code, 2);
    bossctl.succeed(&words("file mv box:/a/c/b box:/a/c/d")).await;
    assert!(bossctl.succeed(&words("file ls --depth 2 box:/a")).await.contains("0600"));
    assert_eq!(bossctl.succeed(&words("file read box:/a/c/d")).await, "text");
    bossctl.succeed(&words("file rm -r box:/a")).await;
    let missing = bossctl.run(&words("file stat box:/a")).await;
    assert!(missing.code != 0 && missing.stderr.contains("No such file"), "{}", missing.stderr);
}

async fn records_survive_stop_and_start(sandbox: &Sandbox) {
    let command = || shell("echo x >> /ran; echo begun; exec sleep 600");
    let mut stream = sandbox.start_command(command(), id("cut")).await.unwrap();
    read_until(&mut stream, "begun").await;
    let mut watch = sandbox.files().watch("/bin", false).await.unwrap();
    sandbox.stop(Some(5)).await.unwrap();
    assert_eq!(stream.wait().await.unwrap().state(), State::Interrupted);
    assert!(matches!(watch.next().await, Err(Error::NotRunning(_))));
    let records = sandbox.commands().await.unwrap();
    let refused = sandbox.start_command(shell("true"), id("stopped")).await.map(drop);
    assert!(matches!(refused, Err(Error::NotRunning(_))), "{refused:?}");
    sandbox.write_file("/while/stopped", b"kept").await.unwrap();

    for is_started in [false, true] {
        if is_started {
            sandbox.start(StartOptions::default()).await.unwrap();
            sandbox.wait_ready(READY_TIMEOUT).await.unwrap();
        }
        assert_eq!(run(sandbox, command(), id("cut")).await.stdout, b"begun\n");
        assert_eq!(sandbox.commands().await.unwrap(), records);
    }
    assert_eq!(stdout(sandbox, "cat /ran /while/stopped").await, "x\nkept");
}

async fn output_counts_against_the_disk_limit(cluster: &Cluster, client: &Client) {
    let sandbox = start_sandbox(client, "small", "", "resources: {limits: {disk: 4Mi}}").await;
    for name in ["first", "second"] {
        let output = run(&sandbox, shell("busybox head -c 700000 /dev/zero"), id(name)).await;
        assert_eq!(output.stdout.len(), 700_000);
    }
    // The output of finished commands is discarded to free space, so only a running command can
    // exceed the limit.
    let is_discarded = async || {
        stdout(&sandbox, "true").await;
        let first = sandbox.command("first").follow(0).await.unwrap().output(LIMIT).await.map(drop);
        wait::holds(matches!(first, Err(Error::OutputLost { .. })), format!("{first:?}"))
    };
    cluster.wait("the oldest output is discarded", is_discarded).await;
    let script = "busybox head -c 5000000 /dev/zero; exec sleep 600";
    let command = Command { background: true, ..shell(script) };
    drop(sandbox.start_command(command, id("large")).await.unwrap());
    let has_failed = |pod: &v1::Pod| {
        let reason = pod.status.as_ref().map_or("", |status| &status.reason);
        wait::holds(reason == "DiskLimitExceeded", reason)
    };
    cluster.wait_for_pod("small", "has exceeded its limit", has_failed).await;
}

async fn a_running_command_prevents_idle_suspension(cluster: &Cluster, client: &Client) {
    let sandbox = start_sandbox(client, "idle", "idle: {afterSeconds: 1}", "").await;
    let wait_until_idle = async || {
        let is_idle =
            |pod: &v1::Pod| wait::holds(lifetime::suspension(pod).is_some(), "the pod is awake");
        cluster.wait_for_pod("idle", "is idle", is_idle).await;
    };
    wait_until_idle().await;
    let command = Command { background: true, ..shell("sleep 3") };
    drop(sandbox.start_command(command, id("quiet")).await.expect("a command wakes the pod"));
    // Polling the command's state does not wake the pod, so this times out if the pod is suspended
    // while the command runs.
    let has_finished = async || {
        let state = sandbox.command("quiet").get().await.unwrap().state();
        wait::holds(state == State::Exited, format!("{state:?}"))
    };
    cluster.wait("the command has finished", has_finished).await;
    wait_until_idle().await;
    sandbox.files().stat("/").await.expect("a file operation wakes the pod");
}

#[tokio::test(flavor = "multi_thread")]
async fn output_and_commands_are_limited_and_a_stuck_reader_blocks_no_other() {
    if !requirements::are_met(&[]) {
        return;
    }
    const BLOCK: u64 = 1 << 20;
    let cluster = containers::cluster(Spec::default()).await;
    let sandbox = start_sandbox(&cluster.client(1), "box", "", "").await;
    sandbox.write_file("/block", &vec![b'x'; BLOCK as usize]).await.unwrap();
    let blocks = 3 * COMMAND_OUTPUT_BYTES_KEPT / 2 / BLOCK;
    let script =
        format!("read go; i=0; while [ $i -lt {blocks} ]; do cat /block; i=$((i+1)); done");
    let options = CommandOptions { stdin: true, ..id("flood") };
    let starter = sandbox.start_command(shell(&script), options).await.unwrap();
    let mut attached = starter.handle().attach(0).await.unwrap();
    let stuck = starter.handle().follow(0).await.unwrap();
    stuck.handle().write("\n").await.unwrap();
    let count = async |mut stream: CommandStream| {
        let mut read = 0;
        let mut skipped = 0;
        loop {
            match stream.next().await.unwrap() {
                CommandEvent::Stdout(bytes) | CommandEvent::Stderr(bytes) => {
                    read += bytes.len() as u64
                }
                CommandEvent::Skipped(bytes) => skipped += bytes,
                CommandEvent::Finished(_) => return (read, skipped),
            }
        }
    };
    assert_eq!(count(starter).await, (blocks * BLOCK, 0));
    let (read, skipped) = count(stuck).await;
    assert!(read >= COMMAND_OUTPUT_BYTES_KEPT && skipped > 0, "{read} read, {skipped} skipped");
    assert_eq!(read + skipped, blocks * BLOCK);
    let mut notices = Vec::new();
    while let event @ (Event::Stdout(_) | Event::Stderr(_)) = attached.next().await.unwrap() {
        if let Event::Stderr(bytes) = event {
            notices.extend(bytes);
        }
    }
    assert!(String::from_utf8_lossy(&notices).contains("bytes of output were skipped"));
    assert!(attached.skipped_bytes() > 0 && attached.offset() == blocks * BLOCK);

    let sleeper = || Command { background: true, ..Command::new(["sleep", "600"]) };
    let starts = (0..COMMANDS_RUNNING_MAX).map(|_| sandbox.start_command(sleeper(), id("")));
    let running = try_join_all(starts).await.expect("the limit allows this many commands");
    let refused = sandbox.start_command(sleeper(), id("more")).await.map(drop).unwrap_err();
    assert!(refused.to_string().contains("has reached the limit"), "{refused}");
    running[0].handle().kill().await.unwrap();
    running[0].handle().wait().await.unwrap();
    sandbox
        .start_command(sleeper(), id("more"))
        .await
        .expect("a rejected start does not consume its ID");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_runs_once_and_its_output_has_no_gap_while_agent_and_leader_die() {
    let mut cluster = Cluster::start(Spec { servers: 3, ..Spec::default() }).await;
    for check in commands::run_under_faults(&mut cluster).await {
        assert!(check.verdict.is_valid(), "{check:?}");
    }
}
