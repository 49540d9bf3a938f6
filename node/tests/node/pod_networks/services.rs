//! Services as servers tell them, and other nodes: whoever calls a service reaches a pod, wherever both are.

use std::collections::BTreeSet;

use boss_proto::{
    manifest,
    object::Resource,
    v1::{Node as NodeObject, Service},
};

use super::*;

/// A service with these pods, each its address and whether it is ready.
pub(super) fn service(name: &str, spec: &str, pods: &[IpAddr]) -> Arc<Service> {
    let pods: Vec<String> =
        pods.iter().map(|ip| format!("{{ip: {ip}, ports: [80], ready: true}}")).collect();
    let text = format!(
        "apiVersion: boss.dev/v1\nkind: Service\nmetadata: {{name: {name}, namespace: default}}\n\
         spec: {{{spec}}}\nstatus: {{endpoints: [{}]}}",
        pods.join(", ")
    );
    let object = manifest::from_yaml(&text).unwrap().remove(0);
    Arc::new(Service::try_from_object(object).unwrap())
}

pub(super) fn node_object(name: &str, range: &str, address: &str) -> Arc<NodeObject> {
    let text = format!(
        "apiVersion: boss.dev/v1\nkind: Node\nmetadata: {{name: {name}}}\nspec: {{podCIDRs: [{range}]}}\n\
         status: {{addresses: ['{address}']}}"
    );
    let object = manifest::from_yaml(&text).unwrap().remove(0);
    Arc::new(NodeObject::try_from_object(object).unwrap())
}

pub(super) const WEB: &str =
    "clusterIP: 10.207.0.9, type: NodePort, ports: [{port: 8000, nodePort: 30080, protocol: TCP}]";

#[test]
fn a_service_leads_to_its_pods_from_pods_and_from_the_node() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let mut pods = Vec::new();
        for name in ["one", "two"] {
            pods.push(node.run(&server(name, |_| {})).await);
            ask_until_there(&format!("{}:80", pods.last().unwrap())).await;
        }
        node.networks.serve(vec![service("web", WEB, &pods)]).await;
        for address in ["10.207.0.9:8000", "127.0.0.1:30080", "10.99.0.1:30080"] {
            let answers: BTreeSet<String> = (0..40).filter_map(|_| ask(address)).collect();
            assert_eq!(answers, ["one", "two"].map(str::to_owned).into(), "{address}");
        }
        let text = "for name in web web.default web.default.svc web.default.svc.cluster.local; do \
                    busybox wget -qO- http://$name:8000/hostname || exit 1; done";
        // Whatever a pod may not do, it may use services.
        let said = node.say(&pod("asks", text, |it| it.egress = vec!["none".to_owned()])).await;
        assert_eq!(said.unwrap().lines().count(), 4);

        node.networks.serve(vec![service("web", WEB, &pods[1..])]).await;
        let answers: BTreeSet<String> = (0..20).filter_map(|_| ask("10.207.0.9:8000")).collect();
        assert_eq!(answers, ["two".to_owned()].into());
        node.networks.serve(vec![service("web", WEB, &[])]).await;
        for address in ["10.207.0.9:8000", "127.0.0.1:30080"] {
            let refused = TcpStream::connect_timeout(&address.parse().unwrap(), PATIENCE);
            let kind = refused.unwrap_err().kind();
            assert_eq!(kind, std::io::ErrorKind::ConnectionRefused, "{address}");
        }
    });
}

#[test]
fn a_pod_reaches_itself_through_its_service_and_a_client_stays_with_one_pod() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let text = "busybox httpd -p 80 -h /etc; until busybox wget -qO- http://own/hostname; do busybox sleep 0.1; done";
        let own = pod("own", text, |_| {});
        let address = node.run(&own).await;
        let mut pods = Vec::new();
        for name in ["one", "two", "three"] {
            pods.push(node.run(&server(name, |_| {})).await);
            ask_until_there(&format!("{}:80", pods.last().unwrap())).await;
        }
        let alone = "clusterIP: 10.207.0.10, ports: [{port: 80, protocol: TCP}]";
        let sticky = format!("sessionAffinity: ClientIP, {WEB}");
        let services = vec![service("own", alone, &[address]), service("web", &sticky, &pods)];
        node.networks.serve(services).await;
        node.runtime.wait(&own.id).await.unwrap();
        assert_eq!(node.output(&own), "own");
        let answers: BTreeSet<String> = (0..30).filter_map(|_| ask("10.207.0.9:8000")).collect();
        assert_eq!(answers.len(), 1, "{answers:?}");
    });
}

#[test]
fn a_pod_that_stops_has_left_its_services_before() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let web = server("web", |_| {});
        let address = node.run(&web).await;
        ask_until_there(&format!("{address}:80")).await;
        node.networks.serve(vec![service("web", WEB, &[address])]).await;
        let networks = node.networks.clone();
        let (stopped, ()) = tokio::join!(node.runtime.stop(&web.id, PATIENCE), async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            assert_eq!(ask("10.207.0.9:8000").as_deref(), Some("web"), "it still serves");
            networks.serve(vec![service("web", WEB, &[])]).await;
        });
        stopped.unwrap();
    });
}

#[test]
fn pods_of_two_agents_of_one_machine_reach_each_other_as_far_as_they_may() {
    on_own_machine(async || {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let first = Node::start_as(dirs[0].path(), "aaaaaaaa", "10.99.0.0/24").await;
        let second = Node::start_as(dirs[1].path(), "bbbbbbbb", "10.99.1.0/24").await;
        let web = first.run(&server("web", |_| {})).await;
        let other = second.run(&server("other", |_| {})).await;
        ask_until_there(&format!("{web}:80")).await;
        ask_until_there(&format!("{other}:80")).await;
        let nodes = [
            node_object("aaaaaaaa", "10.99.0.0/24", "127.0.0.1"),
            node_object("bbbbbbbb", "10.99.1.0/24", "127.0.0.1"),
        ];
        for node in [&first, &second] {
            node.networks.meet(&nodes).await;
            node.networks.serve(vec![service("web", WEB, &[web])]).await;
        }
        let direct = format!("busybox wget -qO- http://{web}/hostname");
        let open = pod("open", &direct, |it| it.egress = vec!["0.0.0.0/0".to_owned()]);
        assert_eq!(second.say(&open).await.as_deref(), Ok("web"));
        assert!(
            second.say(&pod("closed", &direct, |_| {})).await.is_err(),
            "it is a private address"
        );
        let through = pod("through", "busybox wget -qO- http://web:8000/hostname", |_| {});
        assert_eq!(second.say(&through).await.as_deref(), Ok("web"), "services are for everybody");
        let mut told = NodeObject::clone(&nodes[0]);
        told.status.get_or_insert_default().pod_addresses = first.networks.addresses_in_use();
        second.networks.meet(&[Arc::new(told), nodes[1].clone()]).await;
        let friend = pod("friend", &direct, |_| {});
        assert_eq!(second.say(&friend).await.as_deref(), Ok("web"), "one namespace is one network");
        let mut stranger = pod("stranger", &direct, |_| {});
        stranger.namespace = "elsewhere".to_owned();
        assert!(second.say(&stranger).await.is_err());
    });
}

#[test]
fn a_client_that_goes_on_sending_datagrams_follows_the_pods_of_a_service() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let mut clients = None;
        for name in ["first", "second"] {
            let echo = pod(name, "sleep 1000", |_| {});
            let address = node.run(&echo).await;
            let _served = node.echo(&echo, 80).await;
            node.networks.serve(vec![service("web", &WEB.replace("TCP", "UDP"), &[address])]).await;
            let addresses = ["10.207.0.9:8000", "10.99.0.1:30080"];
            for client in clients.get_or_insert_with(|| addresses.map(Client::of)) {
                client.until_answered().await;
            }
        }
    });
}

#[test]
fn rules_that_could_not_be_written_are_tried_again() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let address = node.run(&server("web", |_| {})).await;
        let nft = machine::run("sh", &["-c", "command -v nft"]);
        rustix::mount::mount_bind("/bin/false", nft.trim()).unwrap();
        node.networks.serve(vec![service("web", WEB, &[address])]).await;
        let port =
            boss_sandbox::container::Port { host: 1, container: 1, is_udp: false, address: None };
        node.runtime.prepare(&server("late", |it| it.ports = vec![port])).await.unwrap_err();
        rustix::mount::unmount(nft.trim(), rustix::mount::UnmountFlags::DETACH).unwrap();
        let _warnings = node.networks.watch_refusals();
        assert_eq!(ask_until_there("10.207.0.9:8000").await, "web");
        let rules = machine::run("nft", &["list", "table", "inet", "bossf00d"]);
        assert!(rules.contains("goto group_1"), "the pod that runs keeps its rules: {rules}");
    });
}

#[test]
fn service_links_name_the_services_of_the_pods_namespace() {
    on_own_machine(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path()).await;
        let spec = "clusterIP: 10.207.0.9, ports: [{name: a-b, port: 80, protocol: TCP}]";
        let services = vec![service("my-db", spec, &[]), service("my-set", "clusterIP: None", &[])];
        node.networks.serve(services).await;
        let text = "env | grep ^MY_ | busybox sort";
        let mut linked = pod("linked", text, |it| it.service_links = true);
        linked.env.push(("MY_DB_PORT".to_owned(), "own:$(MY_DB_SERVICE_PORT)".to_owned()));
        let expected = [
            "MY_DB_PORT=own:80",
            "MY_DB_PORT_80_TCP=tcp://10.207.0.9:80",
            "MY_DB_PORT_80_TCP_ADDR=10.207.0.9",
            "MY_DB_PORT_80_TCP_PORT=80",
            "MY_DB_PORT_80_TCP_PROTO=tcp",
            "MY_DB_SERVICE_HOST=10.207.0.9",
            "MY_DB_SERVICE_PORT=80",
            "MY_DB_SERVICE_PORT_A_B=80",
        ];
        assert_eq!(node.say(&linked).await.unwrap(), expected.join("\n"));
        let mut other = pod("other", text, |it| it.service_links = true);
        other.namespace = "elsewhere".to_owned();
        for spec in [other, pod("plain", text, |_| {})] {
            assert_eq!(node.say(&spec).await.as_deref(), Ok(""));
        }
    });
}
