//! Tests NetworkPolicy enforcement with real traffic on two nodes.

mod groups;

use std::{
    fs,
    net::UdpSocket,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    net::{self, Host},
    pools,
    process::{Exit, Process},
    requirements, wait,
};
use boss_proto::v1;
use futures_util::future::join_all;

/// A pod that listens on ports 80 (`http`), 81 and 82.
const POD: &str = "apiVersion: boss.dev/v1
kind: Pod
metadata: {name: NAME, namespace: SPACE, labels: {app: APP}}
spec:
  nodeSelector: {half: HALF}
  network: {mode: nat, egress: [0.0.0.0/0, '::/0']}
  terminationGracePeriodSeconds: 1
  containers:
  - image: localhost/shell
    imagePullPolicy: Never
    command: [sh, -c, 'FIRST busybox httpd -p 81; busybox httpd -p 82; exec busybox httpd -f -p 80']
    ports: [{name: http, containerPort: 80}]
";

const NAMESPACE_AND_SERVICES: &str = "apiVersion: v1
kind: Namespace
metadata: {name: other}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 8000, targetPort: 80, nodePort: 30080}]}
---
apiVersion: v1
kind: Service
metadata: {name: closed}
spec: {type: NodePort, selector: {app: closed}, ports: [{port: 80, nodePort: 30081}]}
";

const INGRESS: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress:
  - from: [{podSelector: {matchLabels: {app: client}}}]
    ports: [{port: http}]
  - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: other}}}]
    ports: [{port: 81}, {protocol: SCTP, port: 80}]
  - ports: [{port: 82, endPort: 90}]
";

const EGRESS: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec:
  podSelector: {matchLabels: {app: closed}}
  policyTypes: [Egress]
";

struct Fixture {
    cluster: Cluster,
    bossctl: Bossctl,
}

/// The source pod as NAMESPACE/NAME, the target host and port, and whether the connection is
/// allowed.
type Probe<'a> = (&'a str, &'a str, u16, bool);

#[test]
fn policies_are_enforced_on_all_paths_even_while_an_agent_or_the_server_is_down() {
    if !requirements::are_met(&[]) {
        return;
    }
    net::in_new_namespaces(async || run().await).expect("root can create a network namespace");
}

/// Pods that are not labelled as guests may connect to `web`.
const NO_GUESTS: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: no-guests}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchExpressions: [{key: guest, operator: DoesNotExist}]}}]}]
";

#[test]
fn a_claimed_sandbox_is_not_used_before_the_policies_for_its_labels_are_in_force() {
    if !requirements::are_met(&[]) {
        return;
    }
    net::in_new_namespaces(async || check_claimed_sandboxes().await)
        .expect("root can create a network namespace");
}

async fn check_claimed_sandboxes() {
    let directory = tempfile::tempdir().expect("the directory can be created");
    let delay_file = slow_down_nft(directory.path());
    let spec = Spec { placement: Placement::Isolated(Isolation::default()), ..Spec::default() };
    let cluster = crate::containers::cluster(spec).await;
    let fixture = Fixture { bossctl: Bossctl::of(&cluster), cluster };
    let run = async |line: &str| fixture.bossctl.succeed(&Vec::from_iter(line.split(' '))).await;
    fixture.apply(&[EGRESS, NO_GUESTS, &pod("default/open", "open", 0)].join("---\n")).await;
    run("create pool warm --image localhost/shell:latest --size 3 -- sleep 600").await;
    let open = fixture.address("open").await;
    pools::wait_for(&fixture.cluster, "warm", 3, 0).await;
    let connect = format!("busybox nc -w 1 {open} 80 </dev/null 2>&1");
    fs::write(&delay_file, "").expect("the directory is writable");

    // A client can find the pod by its label and use it before the claim request returns.
    let use_early = async {
        let is_claimed = async || {
            let name = run("get pods -o name -l app=closed").await;
            name.trim().strip_prefix("pods/").map(str::to_owned).ok_or("not yet")
        };
        let name = fixture.cluster.wait("the claim is committed", is_claimed).await;
        fixture.exec(&format!("default/{name}"), &connect).await.1
    };
    let (closed, output) = tokio::join!(run("run -d --pool warm -l app=closed"), use_early);
    assert!(output.contains("timed out"), "{output:?}");

    let web = run("run -d --pool warm -l app=web").await;
    let rules = fs::read_to_string(directory.path().join("rules")).expect("nft has run");
    assert!(
        rules.contains("chain ingress_0"),
        "the claim returned before its rules were installed: {rules}"
    );

    fs::remove_file(delay_file).expect("the file exists");
    let guest = run("run -d --pool warm -l guest=yes").await;
    for (name, expected) in [(closed, "warm"), (web, "warm"), (guest, "cold")] {
        let pod = fixture.cluster.admin().get::<v1::Pod>("default", name.trim()).await;
        let annotations = pod.expect("the pod exists").metadata.unwrap_or_default().annotations;
        assert_eq!(annotations[boss_proto::pools::CLAIM_ANNOTATION], expected);
    }
}

/// Replaces `nft` on this test's machine with a script that lists the rules in force in the file
/// `rules`. Returns the path of a file whose presence delays each change of the rules.
fn slow_down_nft(directory: &Path) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::env::split_paths(&path).map(|directory| directory.join("nft"));
    let nft = candidates.find(|program| program.exists()).expect("nft is installed");
    fs::copy(&nft, directory.join("nft")).expect("nft is readable");
    let script = directory.join("script");
    let text = format!(
        "#!/bin/sh\ncd {}\n[ -e slow ] && [ $1 = -f ] || exec ./nft \"$@\"\n\
         sleep 1.5; ./nft \"$@\" && ./nft list ruleset >>rules\n",
        directory.display()
    );
    fs::write(&script, text).expect("the directory is writable");
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))
        .expect("the permissions can be set");
    let mount = Process::spawn(Command::new("mount").arg("--bind").args([script, nft]));
    assert_eq!(mount.expect("mount is installed").wait_blocking(), Exit::Code(0));
    directory.join("slow")
}

async fn run() {
    let placement = Placement::Isolated(Isolation::default());
    let spec = Spec { servers: 1, nodes: 2, placement, ..Spec::default() };
    let cluster = crate::containers::cluster(spec).await;
    let mut fixture = Fixture { bossctl: Bossctl::of(&cluster), cluster };
    fixture.apply(NAMESPACE_AND_SERVICES).await;
    let published = pod("default/web", "web", 0).replace("Port: 80}", "Port: 80, hostPort: 8080}");
    let clients = [
        pod("default/near", "client", 0),
        pod("default/far", "client", 1),
        pod("default/stranger", "stranger", 0),
        pod("other/guest", "client", 1),
    ];
    fixture.apply(&[published, clients.join("---\n")].join("---\n")).await;
    let web = fixture.address("web").await;
    fixture
        .expect(&[("default/stranger", &web, 80, true), ("other/guest", "web.default", 8000, true)])
        .await;

    check_ingress(&fixture, &web).await;
    check_egress(&fixture, &web).await;
    check_outages(&mut fixture, &web).await;

    fixture.bossctl.succeed(&["delete", "networkpolicies", "--all"]).await;
    fixture
        .expect(&[("default/stranger", &web, 80, true), ("default/closed", &web, 81, true)])
        .await;
    restart_without_server(&mut fixture.cluster, 1).await;
    assert!(can_connect(0, 30081).await, "a pod that was isolated at its start stays open");
}

async fn check_ingress(fixture: &Fixture, web: &str) {
    fixture.apply(INGRESS).await;
    let web_v6 = format!("fd0b:55e::{web}");
    let node = Host::node(0).address().to_string();
    fixture
        .expect(&[
            ("default/near", web, 80, true),
            ("default/near", web, 81, false),
            ("default/far", web, 80, true),
            ("default/far", &web_v6, 80, true),
            ("default/far", "web", 8000, true),
            ("other/guest", web, 80, false),
            ("other/guest", &web_v6, 80, false),
            ("other/guest", "web.default", 8000, false),
            ("other/guest", web, 81, true),
            ("default/stranger", web, 80, false),
            ("default/stranger", web, 82, true),
            ("default/web", "web.default", 8000, true),
            // Connections to host ports and node ports are source-NATed to the node's address.
            ("default/near", &node, 8080, true),
            ("default/stranger", &node, 8080, false),
            ("default/stranger", &node, 30080, false),
            ("other/guest", &node, 30080, false),
        ])
        .await;
    assert_eq!(probe_from_outside().await, [false; 3]);
    // Connections through the other node are source-NATed, so they do not match this `ipBlock`.
    let hub = Host::HUB.address();
    fixture.apply(&format!("{INGRESS}  - from: [{{ipBlock: {{cidr: {hub}/32}}}}]")).await;
    fixture.expect_from_outside([true, true, false]).await;
    let ip_block = format!("{{ipBlock: {{cidr: 0.0.0.0/0, except: [{hub}/32, 10.208.0.0/12]}}}}");
    fixture.apply(&format!("{INGRESS}  - from: [{ip_block}]")).await;
    fixture.expect_from_outside([false; 3]).await;

    for (app, is_allowed) in [("app=client", true), ("app=stranger", false)] {
        fixture.bossctl.succeed(&["label", "pod", "stranger", app, "--overwrite"]).await;
        fixture.expect(&[("default/stranger", web, 80, is_allowed)]).await;
    }
    let probe = "    readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}\n";
    fixture.apply(&(pod("default/probed", "web", 1) + probe)).await;
    fixture.bossctl.succeed(&["wait", "pod/probed", "--for=condition=Ready"]).await;
    fixture.bossctl.succeed(&["delete", "pod", "probed"]).await;
}

async fn check_egress(fixture: &Fixture, web: &str) {
    let near = fixture.address("near").await;
    let far = fixture.address("far").await;
    // The policy and the pod arrive together, and its very first packet is denied.
    let startup_script = format!("busybox nc -w 2 {far} 80 </dev/null; echo $? > /first; ");
    let closed = pod_with("default/closed", "closed", 1, &startup_script);
    fixture.apply(&format!("{EGRESS}---\n{closed}")).await;
    let closed = fixture.address("closed").await;
    fixture
        .expect(&[("default/near", &closed, 80, true), ("default/closed", web, 82, false)])
        .await;
    assert_eq!(fixture.exec("default/closed", "cat /first").await.1, "1\n");
    let lookup =
        async |name| fixture.exec("default/closed", &format!("busybox nslookup {name}")).await;
    assert!(lookup("web.default.svc.cluster.local").await.1.contains("Address: 10.207."));
    assert!(lookup("data.example").await.1.contains("NXDOMAIN"));

    let [allowed, denied] = [(); 2].map(|()| UdpSocket::bind("0.0.0.0:0").expect("a port is free"));
    let port = |socket: &UdpSocket| socket.local_addr().expect("the socket is bound").port();
    let hub = Host::HUB.address();
    let rules = format!(
        "  egress:
  - {{to: [{{podSelector: {{matchLabels: {{app: client}}}}}}], ports: [{{port: http}}]}}
  - {{to: [{{podSelector: {{matchLabels: {{app: web}}}}}}]}}
  - {{to: [{{ipBlock: {{cidr: {hub}/32}}}}], ports: [{{protocol: UDP, port: {}}}]}}",
        port(&allowed)
    );
    fixture.apply(&format!("{EGRESS}{rules}")).await;
    fixture
        .expect(&[
            ("default/closed", &near, 80, true),
            ("default/closed", &far, 80, true),
            ("default/closed", &far, 81, false),
            ("default/closed", web, 82, true),
            // Both the source's egress rules and the target's ingress rules must allow a
            // connection.
            ("default/closed", web, 80, false),
        ])
        .await;
    for (socket, arrives) in [(denied, false), (allowed, true)] {
        let send = format!("busybox timeout 2 busybox nslookup a.example {hub}:{}", port(&socket));
        fixture.exec("default/closed", &send).await;
        socket.set_nonblocking(true).expect("the socket can be made non-blocking");
        assert_eq!(socket.recv(&mut [0; 512]).is_ok(), arrives);
    }
}

async fn check_outages(fixture: &mut Fixture, web: &str) {
    let baseline = [("default/far", web, 80, true), ("other/guest", web, 80, false)];
    fixture.cluster.kill_node(0);
    fixture.expect(&baseline).await;
    let name = fixture.cluster.node_name(0).to_owned();
    let lost =
        ["wait", &format!("node/{name}"), "--for=condition=Ready=Unknown"].map(str::to_owned);
    fixture.bossctl.succeed(&lost).await;
    // The disconnected node cannot tell whether this pod reuses the address of an allowed client.
    fixture.apply(&pod("default/late", "stranger", 1)).await;
    fixture.address("late").await;
    fixture.expect(&[("default/late", web, 82, false), baseline[0]]).await;

    let hub = Host::HUB.address();
    fixture.cluster.start_node(0);
    fixture.cluster.wait_for_node(0).await;
    fixture.apply(&format!("{INGRESS}  - from: [{{ipBlock: {{cidr: {hub}/32}}}}]")).await;
    fixture.expect_from_outside([true, true, false]).await;
    restart_without_server(&mut fixture.cluster, 0).await;
    assert_eq!(probe_from_outside().await, [true, true, false]);
    fixture.cluster.start_server(1);
    fixture.cluster.wait_for_server(1).await;
    fixture.expect(&[("default/late", web, 82, true), baseline[0], baseline[1]]).await;
}

/// Restarts an agent while the server is down, so that it must rebuild its nftables rules from its
/// saved state.
async fn restart_without_server(cluster: &mut Cluster, node: usize) {
    cluster.kill_node(node);
    cluster.kill_server(1);
    let setup_count = |cluster: &Cluster| {
        cluster.log_of(cluster.node_name(node)).matches("pod networking is set up").count()
    };
    let before = setup_count(cluster);
    cluster.start_node(node);
    let is_set_up = async || wait::holds(setup_count(cluster) > before, "not yet");
    cluster.wait("the agent has written its tables", is_set_up).await;
}

fn pod(path: &str, app: &str, node: usize) -> String {
    pod_with(path, app, node, "")
}

/// Returns a pod that runs the commands `startup_script` before it listens.
fn pod_with(path: &str, app: &str, node: usize, startup_script: &str) -> String {
    let (namespace, name) = path.split_once('/').expect("the text contains the separator");
    let text = POD.replace("SPACE", namespace).replace("NAME", name).replace("APP", app);
    text.replace("HALF", ["odd", "even"][node]).replace("FIRST ", startup_script)
}

/// Returns whether this host can connect to the published port, and to the node port of each node.
async fn probe_from_outside() -> [bool; 3] {
    tokio::join!(can_connect(0, 8080), can_connect(0, 30080), can_connect(1, 30080)).into()
}

async fn can_connect(node: usize, port: u16) -> bool {
    let connecting = tokio::net::TcpStream::connect((Host::node(node).address(), port));
    let connected = tokio::time::timeout(std::time::Duration::from_secs(2), connecting).await;
    connected.is_ok_and(|connected| connected.is_ok())
}

impl Fixture {
    async fn apply(&self, manifests: &str) {
        let applied = self.bossctl.run_with_input(&["apply", "-f", "-"], manifests).await;
        assert_eq!(applied.code, 0, "{applied:?}");
    }

    async fn address(&self, name: &str) -> String {
        let pod: v1::Pod = self.cluster.wait_for_phase(name, "Running").await;
        pod.status.unwrap_or_default().pod_ip
    }

    async fn exec(&self, path: &str, command: &str) -> (bool, String) {
        let (namespace, name) = path.split_once('/').expect("the text contains the separator");
        let output =
            self.bossctl.run(&["exec", "-n", namespace, name, "--", "sh", "-c", command]).await;
        (output.code == 0, output.stdout)
    }

    /// Waits until all probes have their outcomes at once. Only a timeout counts as denied.
    async fn expect(&self, probes: &[Probe<'_>]) {
        let mismatches = async |probe: &Probe<'_>| {
            let (pod, host, port, is_allowed) = *probe;
            let command = format!("busybox nc -w 2 {host} {port} </dev/null 2>&1");
            let (connects, output) = self.exec(pod, &command).await;
            let is_expected = if is_allowed { connects } else { output.contains("timed out") };
            (!is_expected).then(|| format!("{probe:?}: {output}"))
        };
        let check = async || {
            let mismatches: Vec<_> =
                join_all(probes.iter().map(&mismatches)).await.into_iter().flatten().collect();
            wait::holds(mismatches.is_empty(), mismatches.join("; "))
        };
        self.cluster.wait("the policies are in force", check).await;
    }

    async fn expect_from_outside(&self, expected: [bool; 3]) {
        let check = async || {
            let found = probe_from_outside().await;
            wait::holds(found == expected, format!("{found:?}"))
        };
        self.cluster.wait("the policy is in force for clients outside", check).await;
    }
}
