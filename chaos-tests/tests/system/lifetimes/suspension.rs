//! Tests suspending containers on request and when idle, on one cluster with pod networks.

use std::{fs, path::Path};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    http, inspect,
    net::{self, Host},
    requirements, wait,
};
use boss_client::{
    Client, Sandbox,
    sandbox::{Error, StartOptions},
};
use boss_proto::{
    lifetime::{self, InfrastructureFailure},
    manifest,
    object::Resource,
    v1,
};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    READY_TIMEOUT, assert_failure, create_ready_sandbox, event_reasons, expiry, shell,
    wait_for_event, wait_for_reason,
};

const SERVER: &str = "command: [busybox, httpd, -f, -p, '8080', -h, /etc]";
const SLEEPER: &str = "command: [sleep, '600']";
/// A probe that would restart the container if it ran while the container is frozen.
const PROBE: &str = "livenessProbe: {httpGet: {port: 8080, path: /hostname}, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 1, initialDelaySeconds: 3}";
const IDLE: &str = "idle: {afterSeconds: 1}";

fn object(text: &str) -> v1::Object {
    manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{text}")).unwrap().remove(0)
}

fn pod(name: &str, spec: &str, container: &str) -> v1::Pod {
    let text = format!(
        "kind: Pod\nmetadata: {{name: {name}, namespace: default, labels: {{app: {name}}}}}\n\
         spec: {{network: {{mode: nat}}, terminationGracePeriodSeconds: 600, \
         containers: [{{name: main, image: localhost/shell, imagePullPolicy: Never, {container}}}], {spec}}}"
    );
    v1::Pod::try_from_object(object(&text)).unwrap()
}

/// Returns whether the kernel reports the pod as frozen, under cgroup v1 or v2.
fn is_frozen(pod: &v1::Pod) -> bool {
    let pid = inspect::process_of(pod).expect("the pod has a process").pid;
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("the file is readable");
    let paths = cgroups.lines().filter_map(|line| line.split_once(":/").map(|(_, path)| path));
    paths.flat_map(|path| ["", "unified", "freezer"].map(|tree| (tree, path))).any(
        |(tree, path)| {
            let cgroup = Path::new("/sys/fs/cgroup").join(tree).join(path);
            let file_contains = |file, word| {
                fs::read_to_string(cgroup.join(file)).is_ok_and(|text| text.contains(word))
            };
            file_contains("cgroup.events", "frozen 1") || file_contains("freezer.state", "FROZEN")
        },
    )
}

async fn wait_until_idle(cluster: &Cluster, name: &str) -> v1::Pod {
    let is_idle = |pod: &v1::Pod| {
        let is_suspended =
            lifetime::suspension(pod) == Some(lifetime::Suspension::Idle) && is_frozen(pod);
        wait::holds(is_suspended, "the pod is awake").map(|()| pod.clone())
    };
    cluster.wait_for_pod(name, "is idle", is_idle).await
}

async fn output(sandbox: &Sandbox, script: &str) -> String {
    let output = sandbox.run(shell(script), 1 << 10).await.expect("the command runs");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn containers_are_suspended_woken_adopted_and_stopped() {
    if !requirements::are_met(&[]) {
        return;
    }
    let spec = Spec {
        servers: 1,
        nodes: 1,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    let run_cases = async || {
        let mut cluster = crate::containers::cluster(spec).await;
        let client = cluster.client(1);
        // Run the cases concurrently: each has its own pods and mostly waits.
        let (web, paused, ..) = tokio::join!(
            Box::pin(any_use_wakes_an_idle_pod(&cluster, &client)),
            Box::pin(a_suspended_pod_keeps_its_memory_and_frees_its_cpu(&cluster, &client)),
            Box::pin(a_busy_pod_is_not_idle(&cluster, &client)),
            Box::pin(lost_files_and_memory_are_reported(&cluster, &client)),
            Box::pin(a_process_is_frozen_like_a_container(&cluster, &client)),
        );
        a_restarted_agent_adopts_frozen_pods(&mut cluster, &web, &paused).await;
    };
    net::in_new_namespaces(async || Box::pin(run_cases()).await)
        .expect("root can create a network namespace");
}

async fn any_use_wakes_an_idle_pod(cluster: &Cluster, client: &Client) -> Sandbox {
    let service = "kind: Service\nmetadata: {name: web, namespace: default}\n\
                   spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}";
    let service = v1::Service::try_from_object(client.create(object(service)).await.unwrap());
    let port = service.unwrap().spec.unwrap().ports[0].node_port;
    let web = create_ready_sandbox(client, pod("web", IDLE, &format!("{SERVER}, {PROBE}"))).await;
    let wait_for_idle = async || wait_until_idle(cluster, "web").await;

    wait_for_idle().await;
    web.wait_ready(READY_TIMEOUT).await.expect("an idle pod is ready");
    let outputs = join_all((0..20).map(|_| output(&web, "hostname")));
    assert_eq!(outputs.await, ["web\n"; 20]);

    wait_for_idle().await;
    web.write_file("/etc/note", b"awake").await.expect("the file is written");

    wait_for_idle().await;
    let mut stream = web.dial(8080).await.expect("the dial succeeds");
    stream.write_all(b"GET /note HTTP/1.0\r\n\r\n").await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.ends_with("awake"), "{response}");
    drop(stream);

    wait_for_idle().await;
    let address = format!("{}:{port}", Host::node(0).address());
    let response = http::get(&address, "/note").await;
    assert_eq!(response.expect("the Service routes to the pod").1, "awake");

    // The status may still show the pod as idle although the request above woke it, so retry.
    let try_resume = async || {
        wait_for_idle().await;
        wait::holds(web.resume().await.unwrap(), "the pod was awake")
    };
    cluster.wait("a resume wakes the pod", try_resume).await;
    assert!(!event_reasons(client, "web").await.contains(&"Unhealthy".to_owned()));
    web
}

async fn a_process_is_frozen_like_a_container(cluster: &Cluster, client: &Client) {
    let idle = v1::IdlePolicy { after_seconds: 1, ..Default::default() };
    let process =
        create_ready_sandbox(client, super::sleeping_pod("process", |spec| spec.idle = Some(idle)))
            .await;
    wait_until_idle(cluster, "process").await;
    assert_eq!(output(&process, "echo awake").await, "awake\n");
    process.suspend().await.unwrap();
    assert!(is_frozen(&process.pod().await.unwrap()));
    process.remove(None).await.expect("a frozen process gets its signal");
}

async fn a_busy_pod_is_not_idle(cluster: &Cluster, client: &Client) {
    let spin = "command: [sh, -c, 'while :; do :; done'], resources: {limits: {cpu: 200m}}";
    let computing =
        create_ready_sandbox(client, pod("computing", "idle: {afterSeconds: 2, cpu: 5m}", spin))
            .await;
    let running = create_ready_sandbox(client, pod("running", "", SLEEPER)).await;
    let connected = create_ready_sandbox(client, pod("connected", "", SERVER)).await;
    let mut command = running.spawn(shell("echo; sleep 600")).await.unwrap();
    command.next().await.expect("the command starts");
    let dial = async || connected.dial(8080).await;
    let connection = cluster.wait("the server listens", dial).await;
    for sandbox in [&running, &connected] {
        let idle = v1::IdlePolicy { after_seconds: 1, ..Default::default() };
        sandbox.set_idle(Some(idle)).await.unwrap();
    }

    create_ready_sandbox(client, pod("unused", "idle: {afterSeconds: 4}", SLEEPER)).await;
    wait_for_reason(cluster, "unused", "Idle").await;
    for name in ["computing", "running", "connected"] {
        assert!(!event_reasons(client, name).await.contains(&"Suspended".to_owned()), "{name}");
    }
    computing.remove(Some(0)).await.unwrap();
    drop((command, connection));
    for name in ["running", "connected"] {
        wait_until_idle(cluster, name).await;
    }
    // The grace period is longer than the test waits: only a thawed process gets the signal.
    running.stop(None).await.expect("a frozen pod stops");
    connected.remove(Some(0)).await.expect("a frozen pod is killed");
}

async fn a_suspended_pod_keeps_its_memory_and_frees_its_cpu(
    cluster: &Cluster,
    client: &Client,
) -> Sandbox {
    let bossctl = Bossctl::of(cluster);
    let node = cluster.admin().get::<v1::Node>("", cluster.node_name(0)).await.unwrap();
    let cpu = node.status.unwrap().allocatable.unwrap().cpu;
    let millis = cpu.parse::<boss_proto::quantity::MilliCpu>().unwrap().0 * 6 / 10;
    let large = format!("resources: {{requests: {{cpu: {millis}m}}}}");
    let paused =
        create_ready_sandbox(client, pod("paused", "", &format!("{SERVER}, {PROBE}, {large}")))
            .await;
    let before = inspect::process_of(&paused.pod().await.unwrap()).unwrap();

    assert_eq!(bossctl.succeed(&["suspend", "paused"]).await, "paused\n");
    let suspended = paused.pod().await.unwrap();
    assert!(is_frozen(&suspended));
    assert_eq!(inspect::condition(&suspended, "Ready").unwrap().status, "False");
    assert!(bossctl.succeed(&["get", "pod", "paused"]).await.contains(" Suspended "));
    for refused in
        [paused.run(shell("true"), 64).await.map(drop), paused.dial(8080).await.map(drop)]
    {
        assert!(matches!(refused, Err(Error::Suspended(_))), "{refused:?}");
    }

    let other =
        create_ready_sandbox(client, pod("other", "", &format!("{SLEEPER}, {large}"))).await;
    let refused = bossctl.run(&["resume", "paused"]).await;
    let suggests_next_step =
        refused.stderr.contains("too little room") && refused.stderr.contains("try: ");
    assert!(refused.code != 0 && suggests_next_step, "{refused:?}");
    assert!(is_frozen(&suspended));

    other.set_expiry(expiry(1, "Suspend")).await.unwrap();
    wait_for_reason(cluster, "other", "Suspended").await;
    bossctl.succeed(&["resume", "paused"]).await;
    assert_eq!(output(&paused, "hostname").await, "paused\n");
    let resumed = paused.wait_ready(READY_TIMEOUT).await.unwrap();
    assert_eq!(inspect::process_of(&resumed).unwrap().pid, before.pid);
    other.remove(None).await.expect("a frozen pod gets its signal");
    paused
}

async fn lost_files_and_memory_are_reported(cluster: &Cluster, client: &Client) {
    let script = "command: [sh, -c, 'until [ -e /end ]; do sleep 0.1; done']";
    let restarting =
        create_ready_sandbox(client, pod("restarting", "restartPolicy: Always", script)).await;
    restarting.stop(Some(0)).await.unwrap();
    restarting.start(StartOptions::default()).await.unwrap();
    assert_eq!(restarting.files_reset_at().await.unwrap(), None, "a stop keeps the files");
    // The container may exit before the response.
    let _ = restarting.write_file("/end", b"").await;
    wait_for_event(cluster, client, "restarting", "FilesReset").await;
    let is_reset = async || restarting.files_reset_at().await.unwrap().ok_or("not yet");
    cluster.wait("the status reports the reset", is_reset).await;

    let old = create_ready_sandbox(client, pod("old", "", SLEEPER)).await;
    old.write_file("/file", b"").await.unwrap();
    let owned_secret = |name: &str, owner: &Sandbox| {
        let pod = &owner.key().name;
        let uid = owner.uid().unwrap();
        object(&format!(
            "kind: Secret\nmetadata: {{name: {name}, namespace: default, ownerReferences: [{{kind: Pod, name: {pod}, uid: '{uid}'}}]}}\n\
             stringData: {{key: value}}"
        ))
    };
    client.create(owned_secret("login", &old)).await.unwrap();
    client.create(owned_secret("garbage", &restarting)).await.unwrap();
    let new = old.reset().await.unwrap();
    let annotations = new.wait_ready(READY_TIMEOUT).await.unwrap().metadata.unwrap().annotations;
    assert_eq!(annotations[lifetime::REPLACES], old.uid().unwrap().as_str());
    assert_eq!(output(&new, "[ -e /file ] || echo fresh").await, "fresh\n");
    assert!(matches!(old.run(shell("true"), 64).await, Err(Error::NotFound(_))));
    restarting.remove(Some(0)).await.unwrap();
    cluster.wait_until_deleted::<v1::Secret>("default", "garbage").await;
    let login = client
        .api::<v1::Secret>("default")
        .get("login")
        .await
        .expect("the successor pod owns the Secret");
    assert_eq!(&login.data["key"][..], b"value");

    let grow =
        "command: [sh, -c, 'x=x; while :; do x=$x$x; done'], resources: {limits: {memory: 32Mi}}";
    let growing = Sandbox::create(client, pod("growing", "", grow)).await.unwrap();
    assert_failure(growing.wait_result().await, InfrastructureFailure::OutOfMemory);
    assert_eq!(growing.wait_exit().await.unwrap(), 137);
    let exiting =
        Sandbox::create(client, pod("exiting", "", "command: [sh, -c, 'exit 137']")).await;
    assert_eq!(exiting.unwrap().wait_result().await.unwrap(), 137);
}

async fn a_restarted_agent_adopts_frozen_pods(
    cluster: &mut Cluster,
    web: &Sandbox,
    paused: &Sandbox,
) {
    paused.suspend().await.unwrap();
    let frozen = [wait_until_idle(cluster, "web").await, paused.pod().await.unwrap()];
    cluster.kill_node(0);
    cluster.start_node(0);
    let is_refused = async || {
        let result = paused.run(shell("true"), 64).await;
        wait::holds(matches!(result, Err(Error::Suspended(_))), format!("{result:?}"))
    };
    cluster.wait("the new agent refuses commands, too", is_refused).await;
    assert!(frozen.iter().all(is_frozen));

    assert_eq!(output(web, "cat /etc/note").await, "awake");
    assert!(paused.resume().await.unwrap());
    assert_eq!(output(paused, "hostname").await, "paused\n");
    for (sandbox, before) in [web, paused].into_iter().zip(&frozen) {
        let now = sandbox.wait_ready(READY_TIMEOUT).await.unwrap();
        assert_eq!(
            inspect::process_of(&now).unwrap().pid,
            inspect::process_of(before).unwrap().pid
        );
    }
}
