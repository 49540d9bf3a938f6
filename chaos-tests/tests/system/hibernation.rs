//! Tests hibernating containers on request, when idle and on preemption, waking them, and snapshots
//! with memory.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

mod containers;
mod interrupted_wake;

use std::net::SocketAddr;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    checkers::moves::Reading,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    criu,
    manifests::{role_for, with_requests},
    moves::{configure_criu, counter, read, running_copies, wait_for_hibernation},
    requirements,
    snapshots::shell,
    wait,
};
use boss_client::{
    Client, Query, Sandbox,
    sandbox::{Command, CommandOptions, Error, StartOptions, Terminal, TerminalSession},
};
use boss_proto::{
    annotations, hibernation, kind::Kind, lifetime, object::Resource, quantity::Bytes, v1,
};
use bossctl_bootstrap::dev::shell_image;
use futures_util::future::join_all;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::snapshots::apply;

/// Starts a cluster whose nodes have CRIU and the shell image. `prepare` may change its configuration.
pub(crate) async fn cluster(spec: Spec, prepare: impl FnOnce(&mut Cluster)) -> Option<Cluster> {
    let program = criu::program().filter(|_| requirements::is_root())?;
    let mut cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout()).expect("this machine has a shell");
    configure_criu(&cluster, &program);
    prepare(&mut cluster);
    cluster.isolate_machines(spec.placement).await;
    let cluster = cluster.bring_up().await;
    wait_for_hibernation(&cluster, spec.nodes).await;
    Some(cluster)
}

pub(crate) async fn start(client: &Client, pod: v1::Pod) -> Sandbox {
    let sandbox = Sandbox::create(client, pod).await.expect("the pod is admitted");
    sandbox.wait_ready(WAIT_TIMEOUT).await.expect("the pod becomes ready");
    sandbox
}

/// Asserts that the process of the earlier reading still counts, and has skipped or repeated nothing.
pub(crate) async fn assert_continues(sandbox: &Sandbox, before: &Reading) -> Reading {
    let script =
        format!("until test $(busybox wc -l < /journal) -gt {}; do sleep 0.02; done", before.value);
    shell(sandbox, &script).await.unwrap();
    let after = read(sandbox).await.unwrap();
    assert_eq!((&after.process, after.gaps), (&before.process, 0));
    after
}

pub(crate) async fn assert_fails(bossctl: &Bossctl, line: &str, message: &str) {
    let output = bossctl.run(&line.split(' ').collect::<Vec<_>>()).await;
    assert!(output.code != 0 && output.stderr.contains(message), "{line}: {output:?}");
}

/// Waits for an event about the pod, and returns its message.
pub(crate) async fn event(cluster: &Cluster, name: &str, reason: &str) -> String {
    let client = cluster.client(1);
    let find = async || {
        let listed = client.list(&Query::all(Kind::Event)).await.unwrap();
        let mut events = listed.objects.iter().filter_map(v1::Event::from_object);
        let event = events.find(|event| {
            event.reason == reason && event.involved_object.iter().any(|object| object.name == name)
        });
        event.map(|event| event.message.clone()).ok_or("there is none")
    };
    cluster.wait(format!("pod {name} has the event {reason}"), find).await
}

/// Returns a counter of which only one fits on a node.
pub(crate) async fn large_counter(cluster: &Cluster, name: &str) -> v1::Pod {
    let node = cluster.admin().get::<v1::Node>("", cluster.node_name(0)).await.unwrap();
    let Bytes(memory) = node.status.unwrap().allocatable.unwrap().memory.parse().unwrap();
    with_requests(counter(name), "", &Bytes(memory / 5 * 3).to_string())
}

async fn wait_until_hibernated(cluster: &Cluster, name: &str) {
    let is_hibernated =
        |pod: &v1::Pod| wait::holds(hibernation::is_hibernated(pod), format!("{:?}", pod.status));
    cluster.wait_for_pod(name, "is hibernated", is_hibernated).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_hibernate_wake_and_fork_with_their_memory() {
    let mut proxies = Vec::new();
    let spec = Spec { servers: 3, nodes: 1, ..Spec::default() };
    let Some(cluster) = cluster(spec, |cluster| proxies = cluster.enable_proxy("")).await else {
        return;
    };
    // A follower must ask the leader to wake a pod.
    let follower = cluster.leader().await % 3 + 1;
    tokio::join!(
        Box::pin(any_use_wakes_a_hibernated_pod(
            &cluster,
            follower,
            proxies[follower as usize - 1]
        )),
        Box::pin(an_idle_pod_hibernates_unless_a_service_selects_it(&cluster)),
        Box::pin(hibernation_frees_memory_for_a_preemptor(&cluster)),
        Box::pin(a_use_overrides_neither_an_expiry_nor_a_quota(&cluster)),
        Box::pin(snapshots_and_forks_continue_the_processes(&cluster)),
    );
    a_connection_that_is_cut_ends_with_an_error(&cluster).await;
    a_fork_that_is_stopped_does_not_resume_its_snapshot_again(&cluster).await;
}

async fn a_fork_that_is_stopped_does_not_resume_its_snapshot_again(cluster: &Cluster) {
    // It writes nothing to its root, which would show that it has run.
    let mut pod = counter("quiet");
    pod.spec.get_or_insert_default().containers[0].command = vec!["sleep".into(), "600".into()];
    let source = start(&cluster.client(1), pod).await;
    source.start_command(Command::new(["sleep", "601"]), CommandOptions::default()).await.unwrap();
    let name = Bossctl::of(cluster).succeed(&["fork", "quiet", "--memory"]).await;
    let fork = Sandbox::named(&cluster.client(1), "default", name.trim());
    assert!(shell(&fork, "busybox ps").await.unwrap().contains("sleep 601"));
    fork.stop(Some(0)).await.unwrap();
    fork.start(StartOptions::default()).await.unwrap();
    fork.wait_ready(WAIT_TIMEOUT).await.unwrap();
    assert!(!shell(&fork, "busybox ps").await.unwrap().contains("sleep 601"));
}

async fn a_connection_that_is_cut_ends_with_an_error(cluster: &Cluster) {
    let mut pod = counter("cut");
    pod.spec.get_or_insert_default().host_users = Some(false);
    let sandbox = start(&cluster.client(1), pod).await;
    let script = r"{ printf 'HTTP/1.0 200 OK\r\n\r\nhalf'; sleep 600; } | busybox nc -l -p 8000 &
        until busybox netstat -ltn | busybox grep -q 8000; do sleep 0.02; done
        busybox wget -q -O /answer http://127.0.0.1:8000/; echo $? >/code; wait";
    let command = Command::new(["sh", "-c", script]);
    sandbox.start_command(command, CommandOptions::default()).await.unwrap();
    let read_when_written = async |file: &str| {
        let script = format!("until test -s {file}; do sleep 0.02; done; cat {file}");
        shell(&sandbox, &script).await.unwrap()
    };
    assert_eq!(read_when_written("/answer").await, "half");
    sandbox.hibernate(None).await.unwrap();
    assert_eq!(read_when_written("/code").await, "1\n");
}

async fn any_use_wakes_a_hibernated_pod(cluster: &Cluster, follower: u64, proxy: SocketAddr) {
    let bossctl = Bossctl::of(cluster);
    let mut pod = counter("web");
    pod.metadata
        .get_or_insert_default()
        .annotations
        .insert(annotations::PUBLIC_PORTS.to_owned(), "8080".to_owned());
    let web = start(&cluster.client(follower), pod.clone()).await;
    let server = Command::new(["busybox", "httpd", "-f", "-p", "8080", "-h", "/"]);
    let server = web.start_command(server, CommandOptions::default()).await.unwrap();
    web.write_file("/note", b"awake").await.unwrap();
    let first = read(&web).await.unwrap();

    bossctl.succeed(&["suspend", "--hibernate", "web"]).await;
    let error = server.wait().await.expect_err("a reader does not undo the hibernation");
    assert!(matches!(error, Error::Suspended(_)), "{error:?}");
    let session = TerminalSession { name: "open".to_owned(), after: Some(0), ..Default::default() };
    let terminal = Some(Terminal { session: Some(session), ..Default::default() });
    let reconnect = web.spawn(Command { terminal, ..Command::new(["sh"]) }).await;
    assert!(matches!(reconnect, Err(Error::Suspended(_))), "nor does a terminal session");
    bossctl.succeed(&["logs", "web"]).await;
    assert!(bossctl.succeed(&["get", "pod", "web"]).await.contains("Hibernated"));
    let stranger = Sandbox::named(&cluster.user_client("eve", follower), "default", "web");
    assert!(shell(&stranger, "true").await.unwrap_err().contains("eve"));
    assert!(hibernation::is_hibernated(&web.pod().await.unwrap()));
    assert_eq!(running_copies(&pod), 0);

    let (role, binding) = role_for("runner", &["create"], &["pods/exec"]);
    cluster.admin().create(role).await.unwrap();
    cluster.admin().create(binding).await.unwrap();
    let runner = Sandbox::named(&cluster.user_client("runner", follower), "default", "web");
    for reading in join_all((0..5).map(|_| read(&runner))).await {
        assert_eq!(reading.unwrap().process, first.process);
    }
    assert_eq!(running_copies(&pod), 1);

    web.hibernate(None).await.unwrap();
    assert_eq!(web.read_file("/note", 100).await.unwrap(), b"awake");
    web.hibernate(None).await.unwrap();
    let request =
        b"GET /note HTTP/1.1\r\nHost: 8080-web.default.boss.localhost\r\nConnection: close\r\n\r\n";
    let mut response = String::new();
    let mut stream = web.dial(8080).await.unwrap();
    stream.write_all(request).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    drop(stream);
    web.hibernate(None).await.unwrap();
    let mut stream = TcpStream::connect(proxy).await.unwrap();
    stream.write_all(request).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    assert_eq!(response.matches("awake").count(), 2, "{response}");
    web.hibernate(None).await.unwrap();
    bossctl.succeed(&["resume", "web"]).await;
    assert_eq!(running_copies(&pod), 1);
    assert_continues(&web, &first).await;
    assert_fails(&bossctl, "move web", "no other node").await;
}

async fn an_idle_pod_hibernates_unless_a_service_selects_it(cluster: &Cluster) {
    let client = cluster.client(1);
    let service = "kind: Service\nmetadata: {name: served}\nspec: {selector: {app: served}, ports: [{port: 80}]}";
    apply(&Bossctl::of(cluster), &[service]).await;
    let idle_pod = |name: &str| {
        let mut pod = counter(name);
        pod.metadata.get_or_insert_default().labels.insert("app".to_owned(), name.to_owned());
        let idle =
            v1::IdlePolicy { after_seconds: 1, cpu: "1".to_owned(), hibernate_after_seconds: 1 };
        pod.spec.get_or_insert_default().idle = Some(idle);
        pod
    };
    // It becomes idle first, so its time has passed when the other one hibernates.
    let served = start(&client, idle_pod("served")).await;
    let is_idle = |pod: &v1::Pod| lifetime::suspension(pod).ok_or_else(|| "it is awake".to_owned());
    cluster.wait_for_pod("served", "is idle", is_idle).await;
    let lazy = start(&client, idle_pod("lazy")).await;
    let first = read(&lazy).await.unwrap();
    wait_until_hibernated(cluster, "lazy").await;
    assert!(!hibernation::is_requested(&served.pod().await.unwrap()));
    lazy.wait_ready(WAIT_TIMEOUT).await.expect("an idle pod counts as ready");
    assert_continues(&lazy, &first).await;
}

async fn hibernation_frees_memory_for_a_preemptor(cluster: &Cluster) {
    let client = cluster.client(1);
    let bossctl = Bossctl::of(cluster);
    apply(&bossctl, &["kind: PriorityClass\nmetadata: {name: urgent}\nvalue: 1000"]).await;
    let mut pod = large_counter(cluster, "victim").await;
    pod.spec.get_or_insert_default().hibernation =
        Some(v1::HibernationPolicy { on_preemption: true, ..Default::default() });
    let victim = start(&client, pod).await;
    let first = read(&victim).await.unwrap();
    let mut pod = large_counter(cluster, "urgent").await;
    "urgent".clone_into(&mut pod.spec.get_or_insert_default().priority_class_name);
    let urgent = Sandbox::create(&client, pod).await.unwrap();
    cluster.wait_for_phase("urgent", "Running").await;
    assert!(hibernation::is_hibernated(&victim.pod().await.unwrap()));
    assert_fails(&bossctl, "resume victim", "its node is full").await;
    urgent.remove(Some(0)).await.unwrap();
    let is_awake = |pod: &v1::Pod| wait::holds(!hibernation::is_requested(pod), "it is hibernated");
    cluster.wait_for_pod("victim", "resumes by itself", is_awake).await;
    let history = bossctl.succeed(&["history", "victim", "-o", "json"]).await;
    assert!(history.contains("makes room for a pod with a higher priority"), "{history}");
    assert_continues(&victim, &first).await;
}

async fn a_use_overrides_neither_an_expiry_nor_a_quota(cluster: &Cluster) {
    let client = cluster.client(1);
    let namespace = "kind: Namespace\nmetadata: {name: small}";
    let quota = "kind: ResourceQuota\nmetadata: {name: one, namespace: small}\nspec: {hard: {requests.memory: 64Mi}}";
    apply(&Bossctl::of(cluster), &[namespace, quota]).await;
    let small_counter = |name: &str| {
        let mut pod = with_requests(counter(name), "", "64Mi");
        "small".clone_into(&mut pod.metadata.get_or_insert_default().namespace);
        pod
    };
    let first = start(&client, small_counter("first")).await;
    first.hibernate(None).await.unwrap();
    Sandbox::create(&client, small_counter("second")).await.expect("the quota is free");
    assert!(shell(&first, "true").await.unwrap_err().contains("quota"));

    let expiry = v1::Expiry {
        expires_at: Some(lifetime::timestamp(1)),
        after_seconds: 600,
        action: "Suspend".to_owned(),
    };
    first.set_expiry(Some(expiry)).await.unwrap();
    assert!(shell(&first, "true").await.unwrap_err().contains("resume it"));
    first.stop(Some(0)).await.expect("no quota refuses a stop");
    let error = first.start(StartOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("quota"), "{error}");
}

async fn snapshots_and_forks_continue_the_processes(cluster: &Cluster) {
    let client = cluster.client(1);
    let bossctl = Bossctl::of(cluster);
    let source = start(&client, counter("source")).await;
    let first = read(&source).await.unwrap();
    for name in bossctl.succeed(&["fork", "source", "--memory", "--count", "2"]).await.lines() {
        assert_continues(&Sandbox::named(&client, "default", name), &first).await;
    }
    bossctl.succeed(&["snapshot", "create", "source", "saved", "--memory"]).await;
    shell(&source, "echo later > /later").await.unwrap();
    bossctl.succeed(&["snapshot", "restore", "source", "saved"]).await;
    assert_continues(&source, &first).await;
    shell(&source, "test ! -e /later").await.unwrap();
    assert!(!event(cluster, "source", "Recreated").await.contains("lost"));

    let mut pod = counter("pair");
    let containers = &mut pod.spec.get_or_insert_default().containers;
    containers.push(v1::Container { name: "second".to_owned(), ..containers[0].clone() });
    start(&client, pod).await;
    assert_fails(&bossctl, "fork pair --memory", "more than one container").await;
}
