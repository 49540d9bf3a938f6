//! Tests pod networking on a cluster: host port conflicts affect scheduling, and Services are
//! reachable from everywhere.

mod encryption;
mod ranges;

use std::{
    collections::BTreeSet,
    fs::{self, File},
    time::Duration,
};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    http, inspect,
    net::{self, Host},
    process::{Exit, Process},
    requirements, wait,
};
use boss_proto::v1;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::containers::cluster;

/// Returns a pod that publishes a host port.
fn pod_with_host_port(name: &str) -> v1::Pod {
    let port = v1::ContainerPort { container_port: 80, host_port: 8080, ..Default::default() };
    let container = v1::Container {
        image: "localhost/shell".to_owned(),
        image_pull_policy: "Never".to_owned(),
        command: vec!["sleep".to_owned(), "300".to_owned()],
        ports: vec![port],
        ..Default::default()
    };
    v1::Pod {
        metadata: Some(boss_chaos_tests::manifests::metadata(name)),
        spec: Some(v1::PodSpec { containers: vec![container], ..Default::default() }),
        ..Default::default()
    }
}

#[test]
fn pods_with_the_same_host_port_never_share_a_node() {
    if !requirements::are_met(&[]) {
        return;
    }
    let spec = Spec {
        servers: 1,
        nodes: 2,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    net::in_new_namespaces(async || check_host_port_conflicts(spec).await)
        .expect("root can create a network namespace");
}

async fn check_host_port_conflicts(spec: Spec) {
    let mut cluster = cluster(spec).await;
    let node_of = |pod: &v1::Pod| pod.spec.clone().unwrap_or_default().node_name;
    let address_of = |pod: &v1::Pod| pod.status.clone().unwrap_or_default().pod_ip;
    let mut running = Vec::new();
    for name in ["one", "two"] {
        cluster.admin().create(pod_with_host_port(name)).await.expect("the create succeeds");
        running.push(cluster.wait_for_phase(name, "Running").await);
    }
    assert_ne!(node_of(&running[0]), node_of(&running[1]));
    assert!(address_of(&running[0]).starts_with("10.208."), "{:?}", running[0].status);

    cluster.admin().create(pod_with_host_port("three")).await.expect("the create succeeds");
    let reports_conflict = |pod: &v1::Pod| {
        let message =
            inspect::condition(pod, "PodScheduled").map(|condition| condition.message.clone());
        let message = message.unwrap_or_default();
        wait::holds(message.contains("port 8080/TCP taken by another pod"), message)
    };
    cluster.wait_for_pod("three", "reports the port conflict", reports_conflict).await;

    let index = usize::from(node_of(&running[0]) != cluster.node_name(0));
    cluster.kill_node(index);
    cluster.start_node(index);
    cluster.wait_for_node(index).await;
    let adopted = cluster.wait_for_phase("one", "Running").await;
    assert_eq!(address_of(&adopted), address_of(&running[0]));

    let namespace = "default";
    let name = "one";
    cluster.admin().delete::<v1::Pod>(namespace, name).await.expect("the delete succeeds");
    let next = cluster.wait_for_phase("three", "Running").await;
    assert_eq!(node_of(&next), node_of(&running[0]), "the port is free again");
}

/// Returns the node port of a Service.
async fn node_port(cluster: &Cluster, name: &str) -> u32 {
    let service =
        cluster.admin().get::<v1::Service>("default", name).await.expect("the object exists");
    service.spec.unwrap_or_default().ports[0].node_port
}

/// Sends 20 requests to a node port, as an external client would, and returns the names of the pods
/// that responded.
async fn responding_pods(node: usize, port: u32) -> Result<BTreeSet<String>, String> {
    let mut names = BTreeSet::new();
    for _ in 0..20 {
        let address = format!("{}:{port}", Host::node(node).address());
        let response = http::get(&address, "/hostname").await.map_err(|error| error.to_string())?;
        names.insert(response.1.trim().to_owned());
    }
    Ok(names)
}

const SERVER: &str = "apiVersion: boss.dev/v1
kind: Pod
metadata: {name: NAME, labels: {app: web}}
spec:
  nodeSelector: {half: HALF}
  network: {mode: nat}
  terminationGracePeriodSeconds: 2
  containers:
  - image: localhost/shell
    imagePullPolicy: Never
    command: [busybox, httpd, -f, -p, '8080', -h, /etc]
";

const SERVICE: &str = "apiVersion: boss.dev/v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
";

#[test]
fn a_service_routes_to_pods_on_all_nodes_even_while_agents_are_down() {
    if !requirements::are_met(&[]) {
        return;
    }
    let spec = Spec {
        servers: 1,
        nodes: 2,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    net::in_new_namespaces(async || check_service_routing(spec).await)
        .expect("root can create a network namespace");
}

async fn check_service_routing(spec: Spec) {
    let mut cluster = cluster(spec).await;
    let bossctl = Bossctl::of(&cluster);
    let server = |name: &str, half: &str| SERVER.replace("NAME", name).replace("HALF", half);
    let text = [SERVICE, &server("one", "odd"), &server("two", "even")].join("---\n");
    let file = cluster.dir().join("web.yaml");
    std::fs::write(&file, text).expect("the file is writable");
    bossctl.succeed(&["apply", "-f", file.to_str().expect("the path is UTF-8")]).await;
    for name in ["one", "two"] {
        cluster.wait_for_phase(name, "Running").await;
    }
    let port = node_port(&cluster, "web").await;
    let both = BTreeSet::from(["one", "two"].map(str::to_owned));
    for node in 0..2 {
        cluster
            .wait("both pods respond through the node", async || {
                let found = responding_pods(node, port).await?;
                wait::holds(found == both, format!("node {node}: {found:?}"))
            })
            .await;
    }
    let address = cluster.wait_for_phase("two", "Running").await.status.unwrap_or_default().pod_ip;
    let url_v4 = format!("http://{address}:8080/hostname");
    // The same address, embedded in the cluster's unique local IPv6 prefix.
    let url_v6 = format!("http://[fd0b:55e::{address}]:8080/hostname");
    for url in ["http://web/hostname", &url_v4, &url_v6] {
        cluster
            .wait("a pod reaches a pod on the other node", async || {
                let output =
                    bossctl.run(&["exec", "one", "--", "busybox", "wget", "-qO-", url]).await;
                wait::holds(output.code == 0, format!("{url}: {output:?}"))
            })
            .await;
    }
    cluster.kill_node(0);
    assert_eq!(
        responding_pods(0, port).await,
        Ok(both.clone()),
        "the rules stay without the agent"
    );
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    assert_eq!(responding_pods(0, port).await, Ok(both));
    cluster.admin().delete::<v1::Pod>("default", "two").await.expect("the delete succeeds");
    cluster.wait_until_deleted::<v1::Pod>("default", "two").await;
    let survivor = Ok(BTreeSet::from(["one".to_owned()]));
    assert_eq!(responding_pods(1, port).await, survivor);
    // The node stays Ready throughout, so its new agent may still be starting.
    cluster
        .wait("the restarted agent drops the deleted pod", async || {
            let found = responding_pods(0, port).await;
            wait::holds(found == survivor, format!("{found:?}"))
        })
        .await;
}

/// On one node, nginx serves a page that its sidecar reads from redis. On the other, an nginx next
/// to redis proxies to the first.
const SHOP: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: redis}
spec: {selector: {app: redis}, ports: [{port: 6379}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: proxy}
data: {default: 'server { location / { proxy_pass http://web; } }'}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeSelector: {half: odd}
  terminationGracePeriodSeconds: 1
  volumes: [{name: pages, emptyDir: {}}]
  containers:
  - name: nginx
    image: localhost/servers
    imagePullPolicy: Never
    ports: [{containerPort: 80, hostPort: 8080}]
    readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
    volumeMounts: [{name: pages, mountPath: /var/www/html, readOnly: true}]
  - name: helper
    image: localhost/servers
    imagePullPolicy: Never
    command: [sh, -c, 'while sleep 0.1; do redis-cli -h redis get page > /pages/new && mv /pages/new /pages/index.html; done']
    volumeMounts: [{name: pages, mountPath: /pages}]
---
apiVersion: v1
kind: Pod
metadata: {name: redis, labels: {app: redis}}
spec:
  nodeSelector: {half: even}
  volumes: [{name: sites, configMap: {name: proxy}}]
  containers:
  - name: redis
    image: localhost/servers
    imagePullPolicy: Never
    command: [redis-server, --protected-mode, 'no', --save, '']
    securityContext: {runAsUser: 999}
    ports: [{containerPort: 6379, hostPort: 6379}]
    readinessProbe: {exec: {command: [redis-cli, ping]}, periodSeconds: 1, timeoutSeconds: 10}
  - name: proxy
    image: localhost/servers
    imagePullPolicy: Never
    ports: [{containerPort: 80, hostPort: 8080}]
    volumeMounts: [{name: sites, mountPath: /etc/nginx/sites-enabled}]
"#;

#[test]
fn nginx_and_redis_serve_each_other_and_external_clients_even_while_agents_are_down() {
    if !requirements::are_met(&[]) {
        return;
    }
    let spec = Spec {
        servers: 1,
        nodes: 2,
        placement: Placement::Isolated(Isolation::default()),
        ..Spec::default()
    };
    net::in_new_namespaces(async || check_nginx_and_redis(spec).await)
        .expect("root can create a network namespace");
}

async fn check_nginx_and_redis(spec: Spec) {
    let mut cluster = cluster(spec).await;
    let bossctl = Bossctl::of(&cluster);
    let image = binaries::find_tool("tools/servers.tar");
    bossctl.succeed(&["image", "import", &image.display().to_string()]).await;
    let applied = bossctl.run_with_input(&["apply", "-f", "-"], SHOP).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    let mut pods = Vec::new();
    for name in ["web", "redis"] {
        bossctl.succeed(&["wait", &format!("pod/{name}"), "--for=condition=Ready"]).await;
        pods.push(cluster.wait_for_phase(name, "Running").await);
    }
    let node_of_redis = pods[1].spec.clone().unwrap_or_default().node_name;
    let index = usize::from(node_of_redis != cluster.node_name(0));
    // Use one connection for the whole test, to show that it outlives the agents.
    let redis = TcpStream::connect(format!("{}:6379", Host::node(index).address())).await;
    let mut redis = redis.expect("the published port accepts connections");
    publish_page(&cluster, &mut redis, "before").await;
    let addresses = pods.iter().map(|pod| pod.status.clone().unwrap_or_default().pod_ip);
    let allowed: Vec<String> =
        addresses.map(|address| format!("ip daddr {address} accept")).collect();
    let before = cluster
        .wait("each node has a rule for the other node's pod", async || {
            let rules = rules(&cluster, &[]).await;
            wait::holds(allowed.iter().all(|rule| rules.contains(rule)), rules.clone())
                .map(|()| rules)
        })
        .await;
    let with_handles = rules(&cluster, &["--handle"]).await;

    (0..2).for_each(|node| cluster.kill_node(node));
    publish_page(&cluster, &mut redis, "meanwhile").await;
    (0..2).for_each(|node| cluster.start_node(node));
    cluster
        .wait("the rules are rewritten unchanged", async || {
            wait::holds(rules(&cluster, &["--handle"]).await != with_handles, "not yet written")?;
            let after = rules(&cluster, &[]).await;
            wait::holds(after == before, format!("{before}\nchanged to\n{after}"))
        })
        .await;
    publish_page(&cluster, &mut redis, "afterwards").await;
}

/// Stores a page in redis, and waits until the published ports of both nodes show it.
async fn publish_page(cluster: &Cluster, redis: &mut TcpStream, text: &str) {
    redis.write_all(format!("SET page {text}\r\n").as_bytes()).await.expect("the write succeeds");
    let mut response = [0; 5];
    redis.read_exact(&mut response).await.expect("redis responds");
    assert_eq!(&response, b"+OK\r\n");
    for node in 0..2 {
        let address = format!("{}:8080", Host::node(node).address());
        cluster
            .wait("nginx serves the page from redis", async || {
                let page = http::get(&address, "/").await.map_err(|error| error.to_string())?;
                wait::holds(page.0 == 200 && page.1.trim() == text, format!("{address}: {page:?}"))
            })
            .await;
    }
}

/// Returns the nftables tables of both nodes. Tables and chains are sorted, because the kernel lists
/// them in creation order.
async fn rules(cluster: &Cluster, options: &[&str]) -> String {
    let mut tables = Vec::new();
    let file = cluster.dir().join("rules");
    for node in 0..2 {
        let namespace = cluster.network().and_then(|network| network.namespace(Host::node(node)));
        let mut command =
            namespace.expect("the node has its own network namespace").command("nft".as_ref());
        command.args(options).args(["list", "ruleset"]);
        command.stdout(File::create(&file).expect("the file can be created"));
        let nft = Process::spawn(&mut command).expect("the process starts");
        assert_eq!(nft.wait(Duration::from_secs(30)).await.expect("nft exits"), Exit::Code(0));
        let text = fs::read_to_string(&file).expect("the file is readable");
        // Elements that expire record recent traffic, and are not part of the rules.
        let lines: Vec<&str> = text.lines().filter(|line| !line.contains(" expires ")).collect();
        for table in lines.join("\n").split("table ") {
            let chains =
                table.trim_end().trim_end_matches('}').split("\tchain ").map(str::trim_end);
            // A rewrite leaves the chains that it no longer needs empty.
            let mut chains: Vec<&str> = chains.filter(|chain| !chain.ends_with("{\n\t}")).collect();
            chains.sort_unstable();
            tables.push(chains.join("\n"));
        }
    }
    tables.sort();
    tables.concat()
}
