//! Tests the Rust SDK on one cluster: the sandbox lifecycle, pagination, and acting as other
//! callers.

use std::{fs, time::Duration};

use boss_base::clock::{Clock, SystemClock};
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests::{self, record, role_for, shell_pod, unschedulable_pod},
};
use boss_client::{
    Client, PageOptions, Query, Sandbox,
    sandbox::{
        Command, Error, Event, LogOptions, NotStarted, NotStartedReason, Pipes, StartOptions,
        Terminal,
    },
};
use boss_proto::{kind::Kind, v1};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::exec::wait_for_exit;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const LIMIT: usize = 1 << 20;

fn shell(script: &str) -> Command {
    Command::new(["/bin/sh", "-c", script])
}

async fn create_ready_sandbox(client: &Client, pod: v1::Pod) -> Sandbox {
    let sandbox = Sandbox::create(client, pod).await.expect("the sandbox is created");
    sandbox.wait_ready(READY_TIMEOUT).await.expect("the sandbox becomes ready");
    sandbox
}

/// Returns bytes in which a lost, repeated or reordered chunk is detectable.
fn pattern(length: u32) -> Vec<u8> {
    (0..length / 4).flat_map(u32::to_le_bytes).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_uses_sandboxes_from_their_creation_to_their_removal() {
    let mut cluster = Cluster::start(Spec { servers: 1, nodes: 1, ..Spec::default() }).await;
    let client = cluster.client(1);
    let sandbox =
        create_ready_sandbox(&client, shell_pod("box", "echo started; exec sleep 600")).await;
    commands_run_buffered(&cluster, &sandbox).await;
    commands_run_streamed(&sandbox).await;
    files_are_read_and_written(&cluster, &sandbox).await;
    ports_are_byte_streams(&sandbox).await;
    other_callers_have_their_own_permissions(&cluster, &sandbox).await;
    a_sandbox_stops_and_starts(&sandbox).await;
    a_handle_never_acts_on_a_later_pod_of_the_same_name(&client, &sandbox).await;
    pods_that_fail_to_start_report_the_reason(&cluster).await;
    a_lifetime_is_extended(&client).await;
    lists_are_paginated(&cluster).await;

    let sandbox = Sandbox::get(&client, "default", "box").await.unwrap();
    let mut pipes = sandbox.spawn(shell("echo; exec sleep 600")).await.unwrap().into_pipes();
    pipes.stdout.read_u8().await.unwrap();
    cluster.kill_server(1);
    let lost = pipes.stdout.read_u8().await.unwrap_err();
    assert!(matches!(Error::of_io(&lost), Some(Error::ConnectionLost(_))), "{lost:?}");
    assert!(matches!(pipes.exit.await, Err(Error::ConnectionLost(_))));
}

async fn commands_run_buffered(cluster: &Cluster, sandbox: &Sandbox) {
    let command = Command {
        env: vec![("WORD".to_owned(), "a b".to_owned())],
        working_dir: "/tmp".to_owned(),
        ..shell("echo $WORD $PWD; echo err >&2; exit 3")
    };
    let output = sandbox.run(command, LIMIT).await.expect("a non-zero exit code is not an error");
    assert_eq!(output.status.code(), Some(3));
    assert_eq!((&*output.stdout, &*output.stderr), (&b"a b /tmp\n"[..], &b"err\n"[..]));
    for (command, code) in [(shell("kill -9 $$"), 137), (Command::new(["no-such-program"]), 127)] {
        let output = sandbox
            .run(command, LIMIT)
            .await
            .expect("a signal or a missing binary is not an error either");
        assert_eq!(output.status.code(), Some(code));
    }
    let input = pattern(1 << 20);
    let output = sandbox.run_with_input(Command::new(["cat"]), input.clone(), LIMIT).await;
    assert!(output.expect("output of exactly the limit is accepted").stdout == input);

    let pid = cluster.dir().join("pid");
    let endless =
        sandbox.run(shell(&format!("echo $$ > {}; exec yes", pid.display())), 1_000).await;
    assert!(matches!(endless, Err(Error::TooLarge { limit: 1_000 })), "{endless:?}");
    wait_for_exit(cluster, &pid).await;
}

async fn commands_run_streamed(sandbox: &Sandbox) {
    let process = sandbox.spawn(shell("cat; echo done >&2")).await.expect("the command starts");
    let Pipes { mut stdin, mut stdout, mut stderr, exit } = process.into_pipes();
    let sent = pattern(8 << 20);
    let mut received = Vec::new();
    let mut errors = String::new();
    let write = async {
        stdin.write_all(&sent).await?;
        stdin.shutdown().await
    };
    tokio::try_join!(write, stdout.read_to_end(&mut received), stderr.read_to_string(&mut errors))
        .expect("the pipes work");
    assert!(
        received == sent && errors == "done\n" && exit.await.expect("the command exits").success()
    );

    let size = Some(v1::TerminalSize { rows: 30, columns: 90 });
    let terminal = Some(Terminal { size, ..Terminal::default() });
    let command = Command { terminal, ..shell("stty size; read line; stty size") };
    let mut process = sandbox.spawn(command).await.expect("the command starts");
    let mut screen = String::new();
    let mut has_resized = false;
    while let Event::Stdout(bytes) = process.next().await.expect("the stream continues") {
        screen += &String::from_utf8_lossy(&bytes);
        if screen.contains("30 90") && !std::mem::replace(&mut has_resized, true) {
            process.input().resize(40, 100).await;
            process.input().write("\n").await;
        }
    }
    assert!(screen.contains("40 100"), "{screen:?}");
}

async fn files_are_read_and_written(cluster: &Cluster, sandbox: &Sandbox) {
    let remote = cluster.dir().join("there").display().to_string();
    let file = format!("{remote}/{}", "long name ".repeat(20));
    let contents = pattern(1 << 20);
    for contents in [&b""[..], &contents] {
        sandbox.write_file(&file, contents).await.expect("the file is written");
        assert!(sandbox.read_file(&file, LIMIT).await.expect("the file is readable") == contents);
    }
    for limit in [10, LIMIT - 1] {
        assert!(matches!(sandbox.read_file(&file, limit).await, Err(Error::TooLarge { .. })));
    }
    let missing = sandbox.read_file(&format!("{remote}/missing"), LIMIT).await;
    assert!(matches!(missing, Err(Error::FileNotFound(_))), "{missing:?}");
    assert!(matches!(sandbox.read_file(&remote, 2 * LIMIT).await, Err(Error::IsADirectory(_))));
    sandbox.write_file(&remote, b"x").await.expect_err("a file does not replace a directory");

    let local = cluster.dir().join("here");
    let back = cluster.dir().join("back");
    fs::create_dir_all(local.join("deep")).expect("the directory can be created");
    fs::write(local.join("deep/file"), "text").expect("the file is writable");
    assert_eq!(sandbox.upload(&local, &remote).await.expect("the upload succeeds").bytes, 4);
    sandbox.download(&format!("{remote}/here"), &back).await.expect("the download succeeds");
    assert_eq!(fs::read_to_string(back.join("deep/file")).expect("the file is readable"), "text");
}

/// A host-network pod shares its node's ports, so the listener stands in for the pod's process.
async fn ports_are_byte_streams(sandbox: &Sandbox) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("the port is free");
    let port = listener.local_addr().expect("the socket is bound").port();
    let sent = pattern(4 << 20);
    for waits_for_response in [true, false] {
        let program = async {
            let mut stream = listener.accept().await?.0;
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await?;
            stream.write_all(b"bye").await?;
            Ok::<_, std::io::Error>(received)
        };
        let caller = async {
            let mut stream = sandbox.dial(port).await?;
            let mut response = String::new();
            stream.write_all(&sent).await?;
            if waits_for_response {
                stream.shutdown().await?;
                stream.read_to_string(&mut response).await?;
                assert_eq!(response, "bye");
            }
            Ok(())
        };
        assert!(tokio::try_join!(program, caller).expect("the connection works").0 == sent);
    }
    drop(listener);
    let closed = sandbox.dial(port).await.map(drop);
    assert!(matches!(closed, Err(Error::PortClosed(_))), "{closed:?}");
}

async fn other_callers_have_their_own_permissions(cluster: &Cluster, sandbox: &Sandbox) {
    let admin = cluster.client(1);
    let (role, binding) = role_for("ann", &["create"], &["pods/exec"]);
    cluster.admin().create(role).await.expect("the create succeeds");
    cluster.admin().create(binding).await.expect("the create succeeds");
    let run = async |client: &Client| {
        let uid = sandbox.uid().expect("the handle has a UID").clone();
        Sandbox::named(client, "default", "box").with_uid(uid).run(shell("true"), LIMIT).await
    };
    let ann = admin.impersonate("ann", &[]).await.expect("the administrator can impersonate");
    assert_eq!(ann.who_am_i().await.expect("the caller is authenticated").username, "ann");
    run(&ann).await.expect("exec does not need permission to get the pod");
    let bob = admin.with_token(&cluster.token("bob", &[])).expect("the token is well-formed");
    assert!(matches!(run(&bob).await, Err(Error::PermissionDenied(_))));
    assert!(matches!(bob.impersonate("ann", &[]).await, Err(boss_client::Error::Forbidden(_))));
    run(&admin).await.expect("the original client keeps its identity");
}

async fn a_sandbox_stops_and_starts(sandbox: &Sandbox) {
    let mut logs = sandbox.logs(LogOptions::default()).await.expect("the logs are readable");
    assert_eq!(
        logs.next().await.expect("the log is readable").expect("the log has a line").content,
        "started"
    );
    sandbox.stop(Some(0)).await.expect("the sandbox stops");
    let stopped = sandbox.run(shell("true"), LIMIT).await;
    assert!(matches!(stopped, Err(Error::NotRunning(_))), "{stopped:?}");
    let stopped = sandbox.dial(1).await.map(drop);
    assert!(matches!(stopped, Err(Error::NotRunning(_))), "{stopped:?}");
    assert_eq!(expect_not_started(sandbox).await.reason, NotStartedReason::Stopped);
    assert!(sandbox.start(StartOptions::default()).await.expect("the sandbox starts"));
    assert!(
        !sandbox.start(StartOptions::default()).await.expect("starting a running sandbox succeeds")
    );
    sandbox.run(shell("true"), LIMIT).await.expect("the restarted sandbox runs commands");
}

async fn a_handle_never_acts_on_a_later_pod_of_the_same_name(client: &Client, first: &Sandbox) {
    first.remove(Some(0)).await.expect("the sandbox is removed");
    let later = create_ready_sandbox(client, shell_pod("box", "exec sleep 600")).await;
    let refused = [
        first.run(shell("true"), LIMIT).await.map(drop),
        first.logs(LogOptions::default()).await.map(drop),
        first.read_file("/etc/passwd", LIMIT).await.map(drop),
        first.dial(1).await.map(drop),
        first.signal(9).await,
        first.stop(None).await,
        first.extend(READY_TIMEOUT).await.map(drop),
        first.wait_ready(READY_TIMEOUT).await.map(drop),
    ];
    assert!(refused.iter().all(|result| matches!(result, Err(Error::NotFound(_)))), "{refused:?}");
    first.remove(Some(0)).await.expect("removal is idempotent");
    let pod = later.wait_ready(READY_TIMEOUT).await.expect("the later pod is unaffected");
    assert!(pod.metadata.is_some_and(|metadata| metadata.deletion_timestamp.is_none()));
}

async fn expect_not_started(sandbox: &Sandbox) -> NotStarted {
    match sandbox.wait_ready(READY_TIMEOUT).await {
        Err(Error::NotStarted(failure)) => failure,
        other => panic!("{other:?}"),
    }
}

async fn pods_that_fail_to_start_report_the_reason(cluster: &Cluster) {
    let client = cluster.client(1);
    let create = async |pod| Sandbox::create(&client, pod).await.expect("the sandbox is created");
    let pending = create(unschedulable_pod("parked")).await;
    assert_eq!(expect_not_started(&pending).await.reason, NotStartedReason::Unschedulable);
    let exits = create(shell_pod("exits", "exit 3")).await;
    assert_eq!(exits.wait_exit().await.expect("the command exits"), 3);
    let failure = expect_not_started(&exits).await;
    assert_eq!((failure.reason, failure.exit_code), (NotStartedReason::Exited, Some(3)));
    let missing = create(manifests::pod("missing", &["/no/such/program"])).await;
    let failure = expect_not_started(&missing).await;
    assert_eq!((failure.reason, failure.exit_code), (NotStartedReason::Failed, Some(127)));
    assert_eq!(Bossctl::of(cluster).succeed(&["wait", "missing"]).await, "127\n");
}

async fn a_lifetime_is_extended(client: &Client) {
    let create = async |name| {
        let mut pod = shell_pod(name, "exec sleep 600");
        pod.spec.get_or_insert_default().active_deadline_seconds = Some(6);
        Sandbox::create(client, pod).await.expect("the sandbox is created")
    };
    let extended = create("extended").await;
    extended.wait_started().await.expect("the sandbox starts");
    let hour = Duration::from_secs(3_600);
    let deadline = extended
        .extend(hour)
        .await
        .expect("the lifetime can be extended")
        .expect("the pod has a deadline");
    let now = std::time::UNIX_EPOCH + Duration::from_millis(SystemClock.unix_millis());
    let remaining = deadline.duration_since(now).expect("the deadline is in the future");
    assert!(remaining.abs_diff(hour) < Duration::from_secs(10), "{remaining:?}");
    assert_eq!(
        extended.extend(Duration::ZERO).await.expect("the lifetime can be extended"),
        Some(deadline)
    );
    // A second pod with the same lifetime acts as a timer: by the time it expires, the first pod
    // would have expired too if it had not been extended.
    let later = create("later").await;
    let pod = later.pod().await.expect("the pod exists");
    let has_failed = |pod: &v1::Pod| (pod.status.as_ref()?.phase == "Failed").then_some(());
    later.watch_until(&pod, has_failed).await.expect("the later pod expires");
    assert!(matches!(later.extend(hour).await, Err(Error::NotRunning(_))));
    extended.run(shell("true"), LIMIT).await.expect("the extended sandbox still runs");
}

async fn lists_are_paginated(cluster: &Cluster) {
    for number in 0..5 {
        let created = cluster.admin().create(record(&format!("paged-{number}"), "a")).await;
        created.expect("the create succeeds");
    }
    let client = cluster.client(1);
    let query = Query::all(Kind::ServiceAccount).in_namespace("default");
    let all = client.list(&query).await.expect("the list succeeds").objects;
    let mut options = PageOptions { limit: 2, count_remaining: true, ..PageOptions::default() };
    let mut paged = Vec::new();
    loop {
        let page = client.list_page(&query, &options).await.expect("the list succeeds");
        assert!(page.objects.len() <= 2);
        paged.extend(page.objects);
        assert_eq!(page.remaining.unwrap_or(0), (all.len() - paged.len()) as u64);
        let Some(token) = page.continue_token else { break };
        options.continue_token = token;
    }
    assert_eq!(paged, all);
}
