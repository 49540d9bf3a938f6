//! Tests that a move, or a hibernation that Boss has chosen, only delays the calls into a sandbox.

mod long;

use std::{cell::Cell, time::Duration};

use boss_chaos_tests::{
    bossctl_run::{Bossctl, RunningCommand},
    cluster::{Cluster, Spec},
    moves::counter,
    snapshots::shell,
    wait,
};
use boss_client::{
    Sandbox,
    sandbox::{AttachOptions, Command, Event, Process},
};
use boss_proto::hibernation;

use super::node_of;
use crate::hibernation::{cluster, large_counter, start};

const MIB: usize = 1 << 20;

async fn two_nodes() -> Option<Cluster> {
    cluster(Spec { servers: 1, nodes: 2, ..Spec::default() }, |_| ()).await
}

async fn read_until(process: &mut Process, output: &mut Vec<u8>, length: usize) {
    while output.len() < length {
        match process.next().await.unwrap() {
            Event::Stdout(bytes) => output.extend(bytes),
            other => panic!("{other:?} after {} bytes", output.len()),
        }
    }
}

async fn wait_for_output(cluster: &Cluster, command: &RunningCommand, text: &str) {
    let output = || command.stdout() + &command.stderr();
    let is_printed = async || wait::holds(output().contains(text), output());
    cluster.wait(&format!("bossctl prints {text:?}"), is_printed).await;
}

/// Pipes data through an exec, and moves its pod with a stalled reader and with a fast one.
async fn assert_exec_continues(sandbox: &Sandbox) {
    let sent: Vec<u8> = (0..=250).cycle().take(32 * MIB).collect();
    let mut process = sandbox.spawn(Command::new(["sh", "-c", "cat; exit 7"])).await.unwrap();
    let input = process.input();
    let write = async {
        input.write(sent.clone()).await;
        input.close().await;
    };
    let mut received = Vec::new();
    let read = async {
        read_until(&mut process, &mut received, MIB).await;
        // All buffers fill up, in both directions.
        sandbox.move_to(None).await.unwrap();
        read_until(&mut process, &mut received, 16 * MIB).await;
        let rest = read_until(&mut process, &mut received, sent.len());
        tokio::join!(sandbox.move_to(None), rest).0.unwrap();
        process.next().await.unwrap()
    };
    let ((), last) = tokio::join!(write, Box::pin(read));
    assert!(matches!(&last, Event::Exited(status) if status.code() == Some(7)), "{last:?}");
    assert!(received == sent, "the output differs from the input");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exec_loses_neither_input_nor_output_when_its_pod_moves() {
    let Some(cluster) = two_nodes().await else { return };
    let sandbox = start(&cluster.client(1), counter("agent")).await;
    assert_exec_continues(&sandbox).await;

    // If the user hibernates the pod, the exec fails, and its program gets SIGHUP at the wake.
    let script = "trap 'echo > /hung-up; exit' HUP; echo; while :; do sleep 0.05; done";
    let mut process = sandbox.spawn(Command::new(["sh", "-c", script])).await.unwrap();
    read_until(&mut process, &mut Vec::new(), 1).await;
    sandbox.hibernate(None).await.unwrap();
    process.next().await.unwrap_err();
    shell(&sandbox, "until test -e /hung-up; do sleep 0.05; done").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attached_client_loses_neither_input_nor_output_when_its_pod_moves() {
    let Some(cluster) = two_nodes().await else { return };
    let mut pod = counter("agent");
    let container = &mut pod.spec.as_mut().unwrap().containers[0];
    (container.command, container.stdin) = (vec!["cat".to_owned()], true);
    let sandbox = start(&cluster.client(1), pod).await;
    let sent: Vec<u8> = (0..=250).cycle().take(24 * MIB).collect();
    let mut process = sandbox.attach(AttachOptions::default()).await.unwrap();
    process.attach_info().await.unwrap();
    let input = process.input();
    let mut received = Vec::new();
    let read = async {
        for length in [MIB, 8 * MIB] {
            read_until(&mut process, &mut received, length).await;
            let more = read_until(&mut process, &mut received, length + 4 * MIB);
            tokio::join!(sandbox.move_to(None), more).0.unwrap();
        }
        read_until(&mut process, &mut received, sent.len()).await;
    };
    tokio::join!(input.write(sent.clone()), Box::pin(read));
    assert!(received == sent, "the output differs from the input");
}

/// Writes /data/large while the pod moves, and abandons another write during a move.
async fn assert_write_continues(cluster: &Cluster, sandbox: &Sandbox, contents: &[u8]) {
    let files = sandbox.files();
    let mut writer = files.create("/data/large", None).await.unwrap();
    let mut abandoned = files.create("/data/abandoned", None).await.unwrap();
    for writer in [&mut writer, &mut abandoned] {
        writer.write(contents[..8 * MIB].to_vec()).await.unwrap();
    }
    sandbox.move_to(None).await.unwrap();
    writer.write(contents[8 * MIB..16 * MIB].to_vec()).await.unwrap();
    let upload = async {
        let is_paused = |pod: &_| wait::holds(hibernation::is_hibernated(pod), "it is running");
        cluster.wait_for_pod("agent", "is paused for its move", is_paused).await;
        drop(abandoned);
        writer.write(contents[16 * MIB..].to_vec()).await.unwrap();
        writer.finish().await.unwrap();
    };
    tokio::join!(sandbox.move_to(None), Box::pin(upload)).0.unwrap();
    let has_one_file = async || {
        let names = shell(sandbox, "busybox ls -A /data").await.unwrap();
        wait::holds(names.trim() == "large", names)
    };
    cluster.wait("no temporary file is left", has_one_file).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_transfers_continue_when_their_pod_moves() {
    let Some(cluster) = two_nodes().await else { return };
    let sandbox = start(&cluster.client(1), counter("agent")).await;
    let files = sandbox.files();
    let contents: Vec<u8> = (0..=250).cycle().take(24 * MIB).collect();

    assert_write_continues(&cluster, &sandbox, &contents).await;

    let mut reader = files.open("/data/large", 0, None).await.unwrap();
    let mut download = sandbox.read_archive("/data").await.unwrap();
    let mut read = reader.next().await.unwrap().unwrap().to_vec();
    let mut archive = download.next().await.unwrap().unwrap().to_vec();
    sandbox.move_to(None).await.unwrap();
    while let Some(bytes) = reader.next().await.unwrap() {
        read.extend(bytes);
    }
    while let Some(bytes) = download.next().await.unwrap() {
        archive.extend(bytes);
    }
    assert!(read == contents, "the download differs from the upload");
    // The archive has the headers of the directory and the file first.
    assert!(archive[1_024..].starts_with(&contents), "the archive differs from the upload");

    // A download never mixes two versions of a file.
    let mut reader = files.open("/data/large", 0, None).await.unwrap();
    files.write("/data/large", vec![7; contents.len()]).await.unwrap();
    sandbox.move_to(None).await.unwrap();
    let error = loop {
        match reader.next().await {
            Ok(bytes) => assert!(bytes.is_some(), "the download has ended without an error"),
            Err(error) => break error.to_string(),
        }
    };
    assert!(error.contains("changed while the pod was paused"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn short_execs_and_file_calls_run_exactly_once_while_their_pod_moves() {
    let Some(cluster) = two_nodes().await else { return };
    let sandbox = start(&cluster.client(1), counter("agent")).await;
    let is_moving = Cell::new(true);
    let moves = async {
        for _ in 0..6 {
            sandbox.move_to(None).await.unwrap();
        }
        is_moving.set(false);
    };
    let execs = async |file: &str| {
        let mut expected = String::new();
        while is_moving.get() {
            expected.push('x');
            let script = format!("printf x >> /{file}; cat /{file}");
            let output = sandbox.run(Command::new(["sh", "-c", &script]), MIB).await.unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
        }
    };
    let file_calls = async {
        let files = sandbox.files();
        while is_moving.get() {
            files.make_dir("/d", None).await.unwrap();
            files.write("/d/a", "x").await.unwrap();
            files.rename("/d/a", "/d/b").await.unwrap();
            assert_eq!(files.read("/d/b", MIB).await.unwrap(), b"x");
            files.remove("/d", true).await.unwrap();
        }
    };
    tokio::join!(Box::pin(moves), Box::pin(execs("a")), Box::pin(execs("b")), Box::pin(file_calls));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_followed_log_and_a_watch_continue_after_a_move() {
    let Some(cluster) = two_nodes().await else { return };
    let bossctl = Bossctl::of(&cluster);
    let mut pod = counter("agent");
    let script = "await() { until test -e /$1; do sleep 0.05; done; }; \
        for n in 1 2; do await $n; echo $n; echo $n; done; await 3";
    let spec = pod.spec.as_mut().unwrap();
    spec.containers[0].command = ["sh", "-c", script].map(str::to_owned).into();
    spec.restart_policy = "Never".to_owned();
    let sandbox = start(&cluster.client(1), pod).await;
    let logs = bossctl.start(&["logs", "-f", "agent"], None);
    let watch = bossctl.start(&["file", "watch", "agent:/"], None);
    wait_for_output(&cluster, &watch, "watching").await;
    for number in 1..=2 {
        sandbox.write_file(&format!("/{number}"), b"").await.unwrap();
        wait_for_output(&cluster, &watch, &format!("Create {number}\n")).await;
        wait_for_output(&cluster, &logs, &format!("{number}\n{number}\n")).await;
        sandbox.move_to(None).await.unwrap();
        let has_continued = async || {
            wait::holds(watch.stdout().matches("Overflow").count() == number, watch.stderr())
        };
        cluster.wait("the watch continues", has_continued).await;
    }
    sandbox.hibernate(None).await.unwrap();
    // The container may exit before it has responded.
    sandbox.write_file("/3", b"").await.ok();
    let logs = logs.wait().await;
    assert_eq!((logs.code, &*logs.stdout), (0, "1\n1\n2\n2\n"), "{logs:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_outlast_their_timeout_while_a_drain_has_queued_their_pod() {
    let Some(cluster) = two_nodes().await else { return };
    let (bossctl, client) = (Bossctl::of(&cluster), cluster.client(1));
    let filler = start(&client, large_counter(&cluster, "filler").await).await;
    let large = start(&client, large_counter(&cluster, "large").await).await;
    let script = "echo started; until test -e /go; do sleep 0.05; done; echo done";
    let running = bossctl.start(&["exec", "large", "--", "sh", "-c", script], None);
    wait_for_output(&cluster, &running, "started").await;
    bossctl.succeed(&["drain", &node_of(&large).await]).await;
    let new =
        bossctl.start(&["--timeout=5s", "exec", "large", "--", "sh", "-c", "echo > /go"], None);
    let early_exit = new.process().wait(Duration::from_secs(7)).await;
    assert!(early_exit.is_err(), "{}", new.stderr());
    filler.delete(Some(0)).await.unwrap();
    let (new, running) = (new.wait().await, running.wait().await);
    assert_eq!((new.code, running.code), (0, 0), "{new:?} {running:?}");
    assert_eq!(running.stdout, "started\ndone\n");
}
