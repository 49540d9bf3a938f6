//! Tests the life cycle that Docker clients expect: created, started, stopped and restarted, with
//! files and logs kept.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    requirements, wait,
};
use boss_client::{
    Sandbox,
    sandbox::{
        self, AttachOptions, Command, CommandOptions, Event, LogOptions, SnapshotOptions,
        StartOptions, StopOptions,
    },
};
use boss_proto::{snapshots::IMAGE_PREFIX, v1};
use futures_util::{FutureExt, StreamExt};

const SIGUSR1: u32 = 10;
const SIGRTMIN: u32 = 34;

/// Creates a pod without starting it.
async fn create(
    cluster: &Cluster,
    class: &str,
    name: &str,
    script: &str,
    change: impl FnOnce(&mut v1::PodSpec),
) -> Sandbox {
    let mut pod = sandbox::pod("default", name, "localhost/shell", ["sh", "-c", script]);
    let spec = pod.spec.as_mut().unwrap();
    spec.sandbox_class = class.to_owned();
    spec.network.get_or_insert_default().mode = "none".to_owned();
    spec.run_state = "Stopped".to_owned();
    spec.keep_files_on_restart = true;
    spec.containers[0].image_pull_policy = "IfNotPresent".to_owned();
    change(spec);
    let sandbox = Sandbox::create(&cluster.client(1), pod).await.unwrap();
    let is_bound =
        |pod: &v1::Pod| wait::holds(!pod.spec.as_ref().unwrap().node_name.is_empty(), "not yet");
    cluster.wait_for_pod(name, "bound", is_bound).await;
    sandbox
}

async fn start(sandbox: &Sandbox) {
    assert!(sandbox.start(StartOptions::default()).await.unwrap());
}

async fn log(sandbox: &Sandbox, follow: bool) -> String {
    let mut logs = sandbox.all_logs(LogOptions { follow, ..LogOptions::default() }).await.unwrap();
    let mut text = String::new();
    while let Some(record) = logs.next().await.unwrap() {
        text += &String::from_utf8_lossy(&record.content);
        text.extend((!record.partial && !record.unterminated).then_some('\n'));
    }
    text
}

async fn wait_for_log(cluster: &Cluster, sandbox: &Sandbox, expected: &str) {
    let matches = async || {
        let text = log(sandbox, false).await;
        wait::holds(text == expected, text)
    };
    cluster.wait(format!("the log is {expected:?}"), matches).await;
}

async fn status(sandbox: &Sandbox) -> v1::ContainerStatus {
    sandbox.container_status(&sandbox.pod().await.unwrap()).unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_are_created_stopped_and_restarted_with_their_files() {
    if !requirements::are_met(&[]) {
        return;
    }
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let mut cluster = crate::containers::cluster(spec).await;
    a_container_that_never_started_can_be_snapshotted(&cluster).await;
    a_stalled_reader_delays_only_itself(&cluster).await;
    run_cases(&mut cluster, "container").await;
}

async fn a_stalled_reader_delays_only_itself(cluster: &Cluster) {
    let script = "until test -e /go; do sleep 0.05; done; busybox seq 3000000; : >/done; sleep 600";
    let sandbox = create(cluster, "container", "stalled", script, |_| {}).await;
    start(&sandbox).await;
    let _reader = sandbox.attach(AttachOptions::default()).await.unwrap();
    sandbox.write_file("/go", b"").await.unwrap();
    cluster.wait("the output is written", async || sandbox.read_file("/done", 1).await).await;
    sandbox.remove(Some(0)).await.unwrap();
}

async fn run_cases(cluster: &mut Cluster, class: &str) {
    let cases = [
        restarts_keep_files_and_logs_up_to_the_limit(cluster, class).boxed_local(),
        archives_are_copied_as_the_chosen_user(cluster, class).boxed_local(),
        a_stop_sends_the_chosen_signal(cluster, class).boxed_local(),
        failures_count_only_after_the_start_period(cluster, class).boxed_local(),
    ];
    // An emulated guest needs a core to itself to boot in time.
    let concurrency = if class == "microvm" { 1 } else { cases.len() };
    futures_util::stream::iter(cases).for_each_concurrent(concurrency, |case| case).await;
    files_copied_before_the_start_survive_an_agent_restart(cluster, class).await;
}

async fn a_container_that_never_started_can_be_snapshotted(cluster: &Cluster) {
    let source = create(cluster, "container", "source", "echo ran >/note", |_| {}).await;
    source.write_file("/note", b"copied").await.unwrap();
    source.snapshot("created", SnapshotOptions::default()).await.unwrap();
    let from_snapshot =
        |spec: &mut v1::PodSpec| spec.containers[0].image = format!("{IMAGE_PREFIX}created");
    let copy = create(cluster, "container", "copy", "true", from_snapshot).await;
    assert_eq!(copy.read_file("/note", 64).await.unwrap(), b"copied");
}

async fn restarts_keep_files_and_logs_up_to_the_limit(cluster: &Cluster, class: &str) {
    let limit = |spec: &mut v1::PodSpec| {
        spec.restart_policy = "OnFailure".to_owned();
        spec.restart_limit = 2;
    };
    let script = "echo -n x >>/runs; cat /runs; echo; exit 3";
    let sandbox = create(cluster, class, "failing", script, limit).await;
    start(&sandbox).await;
    cluster.wait_for_phase("failing", "Failed").await;
    assert_eq!(log(&sandbox, true).await, "x\nxx\nxxx\n");
    assert_eq!(sandbox.read_file("/runs", 64).await.unwrap(), b"xxx");
    assert_eq!(sandbox.files_reset_at().await.unwrap(), None);
}

async fn archives_are_copied_as_the_chosen_user(cluster: &Cluster, class: &str) {
    let non_root = |spec: &mut v1::PodSpec| {
        spec.security_context.get_or_insert_default().run_as_user = Some(1_000)
    };
    let sandbox = create(cluster, class, "non-root", "true", non_root).await;
    let root = sandbox.files().user("0");
    root.write("/note", "by root").await.unwrap();
    let mut reader = root.read_archive("/note").await.unwrap();
    let mut chunks = Vec::new();
    while let Some(chunk) = reader.next().await.unwrap() {
        chunks.push(chunk);
    }
    drop(reader);
    let archive = futures_util::stream::iter(chunks);
    let denied = sandbox.files().write_archive("/etc", archive.clone()).await;
    assert!(matches!(denied, Err(sandbox::Error::FilePermissionDenied(_))), "{denied:?}");
    root.write_archive("/etc", archive).await.unwrap();
    assert_eq!(sandbox.read_file("/etc/note", 64).await.unwrap(), b"by root");
}

async fn a_stop_sends_the_chosen_signal(cluster: &Cluster, class: &str) {
    let script = "trap 'exit 7' USR1; trap 'echo real-time' 34; cat /note 2>/dev/null; echo up; \
                  while true; do sleep 600 & wait; done";
    let always = |spec: &mut v1::PodSpec| spec.restart_policy = "Always".to_owned();
    let sandbox = create(cluster, class, "signals", script, always).await;
    start(&sandbox).await;
    wait_for_log(cluster, &sandbox, "up\n").await;
    sandbox.signal(SIGRTMIN).await.unwrap();
    wait_for_log(cluster, &sandbox, "up\nreal-time\n").await;
    the_pid_of_a_command_is_in_the_process_list(cluster, &sandbox).await;

    sandbox
        .stop_with(StopOptions { grace_seconds: Some(600), signal: Some(SIGUSR1) })
        .await
        .unwrap();
    assert_eq!(status(&sandbox).await.state.unwrap().terminated.unwrap().exit_code, 7);
    assert_eq!(log(&sandbox, true).await, "up\nreal-time\n", "following ends at a stop");
    sandbox.write_file("/note", b"stopped\n").await.unwrap();
    start(&sandbox).await;
    wait_for_log(cluster, &sandbox, "up\nreal-time\nstopped\nup\n").await;

    sandbox.write_file("/note", b"killed").await.unwrap();
    sandbox.stop(Some(0)).await.unwrap();
    assert_eq!(sandbox.read_file("/note", 64).await.unwrap(), b"killed");
}

async fn the_pid_of_a_command_is_in_the_process_list(cluster: &Cluster, sandbox: &Sandbox) {
    let options = CommandOptions { id: "listed".to_owned(), ..CommandOptions::default() };
    let _stream = sandbox.start_command(Command::new(["sleep", "599"]), options).await.unwrap();
    let is_listed = async || {
        let pid = sandbox.command("listed").get().await.unwrap().pid;
        let processes = sandbox.top().await.unwrap();
        let found =
            processes.iter().any(|process| process.pid == pid && process.command == "sleep 599");
        wait::holds(found, format!("{pid} in {processes:?}"))
    };
    cluster.wait("the command is listed", is_listed).await;
}

async fn failures_count_only_after_the_start_period(cluster: &Cluster, class: &str) {
    let check = ["sh", "-c", "echo -n x >>/probes; cat /healthy"].map(str::to_owned).into();
    let probe = v1::Probe {
        exec: Some(v1::ExecAction { command: check }),
        period_seconds: 1,
        timeout_seconds: 60,
        failure_threshold: 1,
        start_period_seconds: Some(3_600),
        ..v1::Probe::default()
    };
    let add_probe = |spec: &mut v1::PodSpec| spec.containers[0].readiness_probe = Some(probe);
    let sandbox = create(cluster, class, "probed", "exec sleep 600", add_probe).await;
    start(&sandbox).await;
    let has_failed = async || {
        let probes = sandbox.read_file("/probes", 4_096).await.unwrap_or_default();
        wait::holds(probes.len() > 3, "not yet")
    };
    cluster.wait("the probe has failed several times", has_failed).await;
    assert_eq!(status(&sandbox).await.readiness_failure, "");

    sandbox.write_file("/healthy", b"").await.unwrap();
    cluster
        .wait("it is ready", async || wait::holds(status(&sandbox).await.ready, "not yet"))
        .await;
    sandbox.files().remove("/healthy", false).await.unwrap();
    let is_unhealthy = async || {
        wait::holds(status(&sandbox).await.readiness_failure.contains("No such file"), "not yet")
    };
    cluster.wait("a failure after a success counts", is_unhealthy).await;
    assert!(status(&sandbox).await.state.unwrap().running.is_some());
}

async fn files_copied_before_the_start_survive_an_agent_restart(
    cluster: &mut Cluster,
    class: &str,
) {
    let open_stdin = |spec: &mut v1::PodSpec| {
        spec.containers[0].stdin = true;
        spec.containers[0].stdin_once = true;
    };
    let sandbox = create(cluster, class, "created", "cat /note -", open_stdin).await;
    assert_eq!(log(&sandbox, true).await, "");
    sandbox.write_file("/note", b"file, ").await.unwrap();
    cluster.kill_node(0);
    cluster.start_node(0);
    let read = async || sandbox.read_file("/note", 64).await;
    assert_eq!(cluster.wait("the new agent serves the file", read).await, b"file, ");

    sandbox.start(StartOptions { awaits_attach: true }).await.unwrap();
    let mut process = sandbox.attach(AttachOptions::default()).await.unwrap();
    assert!(process.input().write("input").await);
    process.input().close().await;
    let mut output = Vec::new();
    while let Event::Stdout(bytes) = process.next().await.unwrap() {
        output.extend(bytes);
    }
    assert_eq!(output, b"file, input");
    assert_eq!(status(&sandbox).await.restart_count, 0);
    assert_eq!(log(&sandbox, true).await, "file, input");
    sandbox.remove(Some(0)).await.unwrap();
    let dir = cluster.node_state_dir(0).join("sandboxes").join(sandbox.uid().unwrap().as_str());
    cluster.wait("its files are removed", async || wait::holds(!dir.exists(), "not yet")).await;
}

mod long {
    use boss_chaos_tests::{
        cluster::{Cluster, Spec},
        vms,
    };

    #[tokio::test(flavor = "multi_thread")]
    async fn microvms_are_created_stopped_and_restarted_with_their_files() {
        if !vms::can_run() {
            return;
        }
        let cluster = Cluster::prepare(Spec { servers: 1, nodes: 1, ..Spec::default() });
        cluster.configure_nodes("[providers.microvm]\naccelerator = 'emulation'\n");
        bossctl_bootstrap::dev::shell_image::preload(cluster.layout()).unwrap();
        let mut cluster = cluster.bring_up().await;
        vms::wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
        super::run_cases(&mut cluster, "microvm").await;
    }
}
