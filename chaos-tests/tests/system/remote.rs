//! Tests pods of class `remote`, which one cluster runs in another.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    manifests::{self, NAMESPACE},
    net, requirements, wait,
};
use boss_client::{
    Query, Sandbox,
    sandbox::{Command, Error},
};
use boss_proto::{kind::Kind, v1};
use bossctl_bootstrap::dev::shell_image;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::containers;

const POD: &str = "faraway";
/// The role from docs/sandboxes/remote-clusters.md.
const ROLE: &str = "apiVersion: boss.dev/v1
kind: Role
metadata: {name: near}
rules:
- {verbs: [get, list, watch, create, patch, delete], resources: [pods]}
- {verbs: [get, create], resources: [pods/log, pods/exec, pods/attach]}
- {verbs: [get, create, delete], resources: [secrets]}
- {verbs: [get], resources: [sandboxpools]}
---
apiVersion: boss.dev/v1
kind: RoleBinding
metadata: {name: near}
roleRef: {kind: Role, name: near}
subjects: [{kind: User, name: near}]
";
const WITH_SECRET: &str = "apiVersion: v1
kind: Secret
metadata: {name: app}
stringData: {KEY: hush}
---
apiVersion: boss.dev/v1
kind: Pod
metadata: {name: once}
spec:
  sandboxClass: remote
  restartPolicy: Never
  containers:
  - {image: localhost/shell, imagePullPolicy: Never, command: [sh, -c, 'echo $KEY; exit 3'], envFrom: [{secretRef: {name: app}}]}
";
const POOL: &str = "apiVersion: boss.dev/v1
kind: SandboxPool
metadata: {name: greeter}
spec:
  buffer: 0
  template:
    spec:
      hostNetwork: true
      containers:
      - image: localhost/shell
        imagePullPolicy: Never
        command: [sh, -c, 'echo $GREETING $KEY']
        env: [{name: GREETING, value: hello}, {name: KEY, value: unset}]
        securityContext: {privileged: true}
";
const FROM_TEMPLATE: &str = "apiVersion: boss.dev/v1
kind: Pod
metadata: {name: greeter}
spec:
  artifact: {type: RemoteTemplate, uri: 'pool:greeter'}
  containers: [{envFrom: [{secretRef: {name: app}}]}]
";
const BEHIND_SERVICE: &str = "apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: boss.dev/v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  sandboxClass: remote
  network: {mode: bridge}
  containers:
  - image: localhost/shell
    imagePullPolicy: Never
    command: [sh, -c, 'echo served >/index.html; exec busybox httpd -f -p 8080 -h /']
    readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 20}
";

#[tokio::test(flavor = "multi_thread")]
async fn a_remote_pod_works_like_a_local_one_and_a_lost_connection_starts_no_second_copy() {
    if !requirements::is_root() {
        return;
    }
    let mut remote = containers::cluster(Spec::default()).await;
    apply(&remote, ROLE).await;
    let local = Cluster::prepare(Spec::default());
    let server = &remote.addresses(1).api;
    let ca = remote.layout().ca_path();
    local.configure_nodes(&format!(
        "[providers.remote]\nservers = ['{server}']\nca = '{}'\n",
        ca.display()
    ));
    let local = local.bring_up().await;
    let bossctl = Bossctl::of(&local);

    bossctl.succeed(&["apply", "-f", &manifests::example("remote-pod.yaml")]).await;
    wait_for_status(&local, "Pending", "remote-cluster").await;
    set_token(&local, &remote.token("near", &[])).await;
    bossctl.succeed(&["wait", "pod/faraway", "--for=condition=Ready", "--timeout=2m"]).await;
    let sandbox = Sandbox::named(&local.client(1), NAMESPACE, POD);
    commands_files_and_ports_work(&local, &sandbox).await;

    sandbox.stop(None).await.expect("the sandbox stops");
    sandbox.start(Default::default()).await.expect("the sandbox starts");
    bossctl.succeed(&["wait", "pod/faraway", "--for=condition=Ready", "--timeout=2m"]).await;
    wait_for_two_starts(&local, &sandbox).await;

    remote.kill_server(1);
    wait_for_status(&local, "Unknown", "may still run").await;
    remote.start_server(1);
    local.wait_for_phase(POD, "Running").await;
    remote.wait_for_node(0).await;
    // Revoke the token, then put a new one into the Secret.
    Bossctl::of(&remote).succeed(&["auth", "revoke-subject", "near"]).await;
    wait_for_status(&local, "Unknown", "revoked").await;
    let token = Bossctl::of(&remote).succeed(&["token", "create", "--user", "near"]).await;
    set_token(&local, token.trim()).await;
    local.wait_for_phase(POD, "Running").await;
    wait_for_two_starts(&local, &sandbox).await;
    assert_eq!(list_all(&remote, Kind::Pod).await.len(), 1);

    apply(&local, WITH_SECRET).await;
    let once = Sandbox::named(&local.client(1), NAMESPACE, "once");
    assert_eq!(once.wait_exit().await.expect("the command exits"), 3);
    wait_for_log(&local, "once", "hush\n").await;
    assert!(!format!("{:?}", list_all(&remote, Kind::Pod).await).contains("hush"));
    a_template_supplies_defaults_but_no_privileges(&local, &remote).await;

    let run = ["run", "--rm", "-i", "--class", "remote", "--pull", "never", "localhost/shell"];
    let echoed = bossctl.run_with_input(&[&run[..], &["cat"]].concat(), "there and back").await;
    assert_eq!(echoed.stdout, "there and back", "{}", echoed.stderr);
    assert_eq!(bossctl.run(&[&run[..], &["no-such-program"]].concat()).await.code, 127);

    once.remove(Some(0)).await.expect("the sandbox is removed");
    sandbox.remove(Some(0)).await.expect("the sandbox is removed");
    let nothing_is_left = async || {
        let remaining =
            list_all(&remote, Kind::Pod).await.len() + list_all(&remote, Kind::Secret).await.len();
        wait::holds(remaining == 0, format!("{remaining} objects are left"))
    };
    remote.wait("the other cluster is clean", nothing_is_left).await;
}

/// The cluster acts as its own remote cluster.
#[test]
fn a_service_routes_to_a_remote_pod() {
    if !requirements::are_met(&[]) {
        return;
    }
    let run = async || {
        let spec = Spec { placement: Placement::Isolated(Isolation::default()), ..Spec::default() };
        let mut cluster = Cluster::prepare(spec);
        let server = cluster.addresses(1).api.clone();
        let ca = cluster.layout().ca_path();
        cluster
            .configure_nodes(&format!("[providers.remote]\nservers = ['{server}']\nca = {ca:?}"));
        shell_image::preload(cluster.layout()).expect("this machine has a shell");
        cluster.isolate_machines(spec.placement).await;
        let cluster = cluster.bring_up().await;
        let bossctl = Bossctl::of(&cluster);
        apply(&cluster, ROLE).await;
        set_token(&cluster, &cluster.token("near", &[])).await;
        apply(&cluster, BEHIND_SERVICE).await;
        bossctl.succeed(&["wait", "--for=condition=Ready", "--timeout=2m", "service/web"]).await;
        let fetch = "until busybox wget -qO- http://web/; do sleep 0.1; done";
        let served = bossctl.succeed(&["run", "--rm", "localhost/shell", "sh", "-c", fetch]).await;
        assert_eq!(served, "served\n");
        bossctl.succeed(&["rm", "-f", "web"]).await;
    };
    net::in_new_namespaces(run).expect("root can create a network namespace");
}

async fn a_template_supplies_defaults_but_no_privileges(local: &Cluster, remote: &Cluster) {
    apply(remote, POOL).await;
    apply(local, FROM_TEMPLATE).await;
    apply(local, &FROM_TEMPLATE.replace("greeter", "missing")).await;
    local.wait_for_phase("greeter", "Succeeded").await;
    wait_for_log(local, "greeter", "hello hush\n").await;
    let pods = format!("{:?}", list_all(remote, Kind::Pod).await);
    assert!(pods.contains("GREETING"), "{pods}");
    assert!(!pods.contains("privileged: true") && !pods.contains("host_network: true"), "{pods}");
    let status = local.wait_for_phase("missing", "Failed").await.status.unwrap_or_default();
    assert!(status.message.contains("missing"), "{}", status.message);
    Bossctl::of(local).succeed(&["rm", "-f", "greeter", "missing"]).await;
}

async fn commands_files_and_ports_work(local: &Cluster, sandbox: &Sandbox) {
    let bossctl = Bossctl::of(local);
    wait_for_log(local, POD, "started\n").await;
    assert_eq!(bossctl.run(&["exec", POD, "--", "sh", "-c", "exit 7"]).await.code, 7);
    sandbox.write_file("/note", b"from near").await.expect("the file is written");
    let files = sandbox.files();
    files.write("/other", "12345").await.expect("the file is written");
    assert_eq!(files.stat("/other").await.expect("the file exists").size, 5);
    let missing = files.stat("/absent").await;
    assert!(matches!(missing, Err(Error::FileNotFound(_))), "{missing:?}");
    let mut port = sandbox.dial(8080).await.expect("the dial succeeds");
    port.write_all(b"GET /note HTTP/1.0\r\n\r\n").await.expect("the write succeeds");
    let mut response = String::new();
    port.read_to_string(&mut response).await.expect("the response is readable");
    assert!(response.ends_with("from near"), "{response}");
    let is_measured = async || {
        let top = bossctl.run(&["top", "pods"]).await.stdout;
        wait::holds(top.contains(POD), top.clone())
    };
    local.wait("top shows the pod", is_measured).await;
}

/// Waits until the example's page has two lines, one for each start. Retries, because a node counts
/// as Ready before it has reconnected to a restarted server.
async fn wait_for_two_starts(local: &Cluster, sandbox: &Sandbox) {
    let has_two = async || {
        let page = sandbox.run(Command::new(["cat", "/index.html"]), 4_096).await;
        let page = page.map_err(|error| error.to_string())?;
        let starts = String::from_utf8_lossy(&page.stdout).lines().count();
        wait::holds(starts == 2, format!("{starts} starts"))
    };
    local.wait("the pod has kept its files and has started twice", has_two).await;
}

async fn wait_for_log(local: &Cluster, pod: &str, expected: &str) {
    let bossctl = Bossctl::of(local);
    let is_logged = async || {
        let log = bossctl.succeed(&["logs", pod]).await;
        wait::holds(log == expected, log)
    };
    local.wait(format!("pod {pod} has logged {expected:?}"), is_logged).await;
}

async fn wait_for_status(local: &Cluster, phase: &str, message: &str) {
    local
        .wait_for_pod(POD, message, |pod| {
            let status = pod.status.clone().unwrap_or_default();
            wait::holds(status.phase == phase && status.message.contains(message), "not yet")
        })
        .await;
}

async fn list_all(cluster: &Cluster, kind: Kind) -> Vec<v1::Object> {
    let query = Query::all(kind).in_namespace(NAMESPACE);
    cluster.client(1).list(&query).await.expect("the list succeeds").objects
}

async fn set_token(local: &Cluster, token: &str) {
    let secret = serde_json::json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "remote-cluster"},
        "stringData": {"token": token},
    });
    apply(local, &secret.to_string()).await;
}

async fn apply(cluster: &Cluster, manifest: &str) {
    let output = Bossctl::of(cluster).run_with_input(&["apply", "-f", "-"], manifest).await;
    assert_eq!(output.code, 0, "{}", output.stderr);
}
