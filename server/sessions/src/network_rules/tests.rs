//! Compares the rules that nodes receive with a direct evaluation of the policies.

use std::net::Ipv4Addr;

use boss_proto::{
    defaults,
    ids::NodeName,
    key::Key,
    kind::Kind,
    manifest,
    raft::v1::{Bind, Create, Delete, UpdateStatus, operation::Action},
    v1::{AddressGroup, AllowList, AllowRule, IpBlock, NetworkRulesUpdate, Object},
};
use boss_raft_state::{View, WatchFilter};
use boss_server_fixtures::{registry_of, view_after};
use boss_server_objects::network_policy::{Query, peers, rules};
use proptest::{collection::vec, option, prelude::*, sample::select, test_runner::RngSeed};
use serde_json::{Value, json};

use super::{feed::Feed, stream::group};

/// The namespaces, each with the value of its `team` label.
const NAMESPACES: [(&str, &str); 3] = [("a", "red"), ("b", "red"), ("c", "blue")];
const APPS: [&str; 2] = ["web", "db"];
const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

#[derive(Debug, Clone)]
struct Pod {
    namespace: usize,
    app: &'static str,
    /// The pod's TCP port named `http`.
    http: Option<u32>,
}

#[derive(Debug, Clone)]
enum Peer {
    /// Pods in the policy's namespace with this app label, or all of them for `None`.
    Pods(Option<&'static str>),
    Namespaces(Namespaces, Option<&'static str>),
    /// The pod CIDR. If the flag is set, the first two addresses are excepted.
    Block(bool),
    Outside,
}

#[derive(Debug, Clone)]
enum Namespaces {
    All,
    Team(&'static str),
    NotNamed(usize),
}

#[derive(Debug, Clone)]
enum Port {
    Any,
    Range(u32, Option<u32>),
    Http,
}

type Rule = (Vec<Peer>, Vec<(Option<&'static str>, Port)>);

#[derive(Debug, Clone)]
struct Policy {
    namespace: usize,
    app: Option<&'static str>,
    types: Vec<&'static str>,
    ingress: Vec<Rule>,
    egress: Vec<Rule>,
}

/// An index into the pods, or `None` for a host outside the cluster.
type Endpoint = Option<usize>;

fn address(endpoint: Endpoint) -> Ipv4Addr {
    endpoint.map_or(OUTSIDE, |index| Ipv4Addr::new(10, 208, 0, u8::try_from(index).unwrap() + 2))
}

pub(super) fn object(kind: &str, namespace: &str, name: &str, mut rest: Value) -> Object {
    rest["apiVersion"] = "boss.dev/v1".into();
    rest["kind"] = kind.into();
    rest["metadata"]["name"] = name.into();
    rest["metadata"]["namespace"] = namespace.into();
    rest["metadata"]["uid"] = format!("uid-{name}").into();
    let mut object = manifest::from_value(rest).unwrap();
    defaults::fill(&mut object);
    object
}

fn selector(app: Option<&str>) -> Value {
    app.map_or(json!({}), |app| json!({"matchLabels": {"app": app}}))
}

impl Pod {
    fn object(&self, index: usize) -> Object {
        let ports = self.http.map(|port| json!({"name": "http", "containerPort": port}));
        let container = json!({"command": ["serve"], "ports": Vec::from_iter(ports)});
        let pod = json!({
            "metadata": {"labels": {"app": self.app}},
            "spec": {"sandboxClass": "process", "network": {"mode": "nat"}, "containers": [container]},
            "status": {"phase": "Running", "podIp": address(Some(index)),
                       "containerStatuses": [{"state": {"running": {}}}]},
        });
        object("Pod", NAMESPACES[self.namespace].0, &format!("p{index}"), pod)
    }
}

impl Policy {
    fn object(&self, index: usize) -> Object {
        let peer = |peer: &Peer| match peer {
            Peer::Pods(app) => json!({"podSelector": selector(*app)}),
            Peer::Namespaces(namespaces, app) => {
                let namespaces = match namespaces {
                    Namespaces::All => json!({}),
                    Namespaces::Team(team) => json!({"matchLabels": {"team": team}}),
                    Namespaces::NotNamed(index) => json!({"matchExpressions": [{
                        "key": "kubernetes.io/metadata.name", "operator": "NotIn",
                        "values": [NAMESPACES[*index].0]}]}),
                };
                json!({"namespaceSelector": namespaces, "podSelector": app.map(|_| selector(*app))})
            }
            Peer::Block(except) => {
                let except = Vec::from_iter(except.then_some("10.208.0.2/31"));
                json!({"ipBlock": {"cidr": "10.208.0.0/24", "except": except}})
            }
            Peer::Outside => json!({"ipBlock": {"cidr": "192.0.2.0/24"}}),
        };
        let port = |(protocol, port): &(Option<&str>, Port)| match port {
            Port::Any => json!({"protocol": protocol}),
            Port::Range(first, last) => {
                json!({"protocol": protocol, "port": first, "endPort": last})
            }
            Port::Http => json!({"protocol": protocol, "port": "http"}),
        };
        let rules = |rules: &[Rule], field: &str| -> Value {
            let rule = |(peers, ports): &Rule| {
                let peers: Value = peers.iter().map(peer).collect();
                json!({field: peers, "ports": ports.iter().map(port).collect::<Value>()})
            };
            rules.iter().map(rule).collect()
        };
        let spec = json!({"podSelector": selector(self.app), "policyTypes": self.types,
            "ingress": rules(&self.ingress, "from"), "egress": rules(&self.egress, "to")});
        let namespace = NAMESPACES[self.namespace].0;
        object("NetworkPolicy", namespace, &format!("n{index}"), json!({"spec": spec}))
    }

    fn isolates(&self, pod: &Pod, direction: &str) -> bool {
        let by_default = direction == "Ingress" || !self.egress.is_empty();
        self.namespace == pod.namespace
            && self.app.is_none_or(|app| app == pod.app)
            && if self.types.is_empty() { by_default } else { self.types.contains(&direction) }
    }

    fn peer_matches(&self, peer: &Peer, pods: &[Pod], endpoint: Endpoint) -> bool {
        let Some((index, pod)) = endpoint.map(|index| (index, &pods[index])) else {
            return matches!(peer, Peer::Outside);
        };
        let has_app = |app: &Option<&str>| app.is_none_or(|app| app == pod.app);
        match peer {
            Peer::Pods(app) => pod.namespace == self.namespace && has_app(app),
            Peer::Namespaces(Namespaces::All, app) => has_app(app),
            Peer::Namespaces(Namespaces::Team(team), app) => {
                NAMESPACES[pod.namespace].1 == *team && has_app(app)
            }
            Peer::Namespaces(Namespaces::NotNamed(excluded), app) => {
                pod.namespace != *excluded && has_app(app)
            }
            Peer::Block(except) => !(*except && index < 2),
            Peer::Outside => false,
        }
    }
}

/// A connection, as evaluated for one of its pods.
#[derive(Debug, Clone, Copy)]
struct Connection {
    pod: usize,
    direction: &'static str,
    peer: Endpoint,
    protocol: &'static str,
    port: u32,
}

fn allowed_by_policies(pods: &[Pod], policies: &[Policy], connection: Connection) -> bool {
    let is_ingress = connection.direction == "Ingress";
    let server = if is_ingress { Some(connection.pod) } else { connection.peer };
    let has_port = |(protocol, port): &(Option<&str>, Port)| {
        protocol.unwrap_or("TCP") == connection.protocol
            && match port {
                Port::Any => true,
                Port::Range(first, last) => {
                    (*first..=last.unwrap_or(*first)).contains(&connection.port)
                }
                Port::Http => {
                    connection.protocol == "TCP"
                        && server.and_then(|index| pods[index].http) == Some(connection.port)
                }
            }
    };
    let allows = |policy: &Policy| {
        let rules = if is_ingress { &policy.ingress } else { &policy.egress };
        rules.iter().any(|(peers, ports)| {
            (peers.is_empty()
                || peers.iter().any(|peer| policy.peer_matches(peer, pods, connection.peer)))
                && (ports.is_empty() || ports.iter().any(has_port))
        })
    };
    let isolating = || {
        policies
            .iter()
            .filter(|policy| policy.isolates(&pods[connection.pod], connection.direction))
    };
    isolating().next().is_none() || isolating().any(allows)
}

/// Evaluates the rules as the protobuf comments specify.
fn allowed_by_rules(
    list: Option<&AllowList>,
    groups: &[AddressGroup],
    connection: Connection,
) -> bool {
    let peer = address(connection.peer);
    let in_group = |id: &u32| {
        let group = &groups[*id as usize];
        group.addresses.iter().enumerate().any(|(index, address)| {
            *address == peer.to_bits()
                && group.ports.get(index).is_none_or(|port| *port == connection.port)
        })
    };
    let cidr_contains = |cidr: &String| cidr.parse::<ipnet::Ipv4Net>().unwrap().contains(&peer);
    let in_block =
        |block: &IpBlock| cidr_contains(&block.cidr) && !block.except.iter().any(cidr_contains);
    let allows = |AllowRule { group_ids, ip_blocks, ports }: &AllowRule| {
        let allows_any_peer = group_ids.is_empty() && ip_blocks.is_empty();
        let mut ranges = ports.iter().filter(|range| range.protocol == connection.protocol);
        (allows_any_peer || group_ids.iter().any(in_group) || ip_blocks.iter().any(in_block))
            && (ports.is_empty()
                || ranges.any(|range| (range.first..=range.last).contains(&connection.port)))
    };
    list.is_none_or(|list| list.rules.iter().any(allows))
}

fn registry(pods: &[Pod], policies: &[Policy]) -> View {
    let namespaces = NAMESPACES.map(|(name, team)| {
        // A stored name label must not let one namespace pose as another.
        let labels = json!({"team": team, "kubernetes.io/metadata.name": "a"});
        object("Namespace", "", name, json!({"metadata": {"labels": labels}}))
    });
    let pods = || pods.iter().enumerate().map(|(index, pod)| pod.object(index));
    let policies = policies.iter().enumerate().map(|(index, policy)| policy.object(index));
    let view = registry_of(namespaces.into_iter().chain(pods()).chain(policies).collect());
    pods().fold(view, |view, pod| {
        view_after(&view, Action::UpdateStatus(UpdateStatus { object: Some(pod) }))
    })
}

fn key(pod: &Pod, index: usize) -> Key {
    Key::new(Kind::Pod, NAMESPACES[pod.namespace].0, format!("p{index}"))
}

fn any_pod() -> impl Strategy<Value = Pod> {
    (0..3_usize, select(&APPS[..]), option::of(80..82_u32)).prop_map(|(namespace, app, http)| Pod {
        namespace,
        app,
        http,
    })
}

fn any_policy() -> impl Strategy<Value = Policy> {
    let app = || option::of(select(&APPS[..]));
    let rules = || {
        let namespaces = prop_oneof![
            Just(Namespaces::All),
            select(&["red", "blue"][..]).prop_map(Namespaces::Team),
            (0..3_usize).prop_map(Namespaces::NotNamed),
        ];
        let peer = prop_oneof![
            app().prop_map(Peer::Pods),
            (namespaces, app())
                .prop_map(|(namespace_selector, app)| Peer::Namespaces(namespace_selector, app)),
            any::<bool>().prop_map(Peer::Block),
            Just(Peer::Outside),
        ];
        let range = (80..82_u32, option::of(81..83_u32));
        let port = prop_oneof![
            Just(Port::Any),
            range.prop_map(|(first, last)| Port::Range(first, last)),
            Just(Port::Http),
        ];
        vec((vec(peer, 0..3), vec((option::of(select(&PROTOCOLS[..])), port), 0..3)), 0..3)
    };
    let types = select(vec![vec![], vec!["Ingress"], vec!["Egress"], vec!["Ingress", "Egress"]]);
    (0..3_usize, app(), types, rules(), rules()).prop_map(
        |(namespace, app, types, ingress, egress)| Policy {
            namespace,
            app,
            types,
            ingress,
            egress,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_pods_rules_allow_what_its_policies_allow(
        pods in vec(any_pod(), 4),
        policies in vec(any_policy(), 0..5),
    ) {
        let view = registry(&pods, &policies);
        for (pod, model) in pods.iter().enumerate() {
            let mut groups = Vec::new();
            let rules = rules::for_pod(&view, view.get(&key(model, pod)).unwrap(), &mut |peer| {
                groups.push(group(0, &peer.evaluate(&view)));
                u32::try_from(groups.len() - 1).unwrap()
            });
            let peers = || (0..pods.len()).map(Some).chain([None]);
            for (direction, list) in [("Ingress", &rules.ingress), ("Egress", &rules.egress)] {
                for (peer, protocol) in peers().flat_map(|peer| PROTOCOLS.map(|protocol| (peer, protocol))) {
                    for port in 79..84 {
                        let connection = Connection { pod, direction, peer, protocol, port };
                        let expected = allowed_by_policies(&pods, &policies, connection);
                        prop_assert_eq!(allowed_by_rules(list.as_ref(), &groups, connection), expected, "{:?}", connection);
                    }
                }
            }
        }
    }
}

const WEB: Pod = Pod { namespace: 0, app: "web", http: None };

/// Builds a registry with two pods, the first of which runs on node n1.
fn with_node(pod_cidr: &str) -> View {
    let provider = json!({"name": "process", "classes": ["process"], "healthy": true,
        "isolationLevels": ["sharedHost"], "networkModes": ["nat"], "artifactTypes": ["Executable"]});
    let node = json!({"spec": {"podCIDRs": [pod_cidr]}, "status": {
        "conditions": [{"type": "Ready", "status": "True"}],
        "runtimeCapabilities": {"providers": [provider]}}});
    let namespace = object("Namespace", "", "a", json!({}));
    let view =
        registry_of(vec![namespace, object("Node", "", "n1", node), WEB.object(0), WEB.object(1)]);
    let bind = Bind {
        pod: Some(key(&WEB, 0).to_proto()),
        pod_uid: "uid-p0".to_owned(),
        node_name: "n1".to_owned(),
        provider: "process".to_owned(),
        ..Bind::default()
    };
    let status = UpdateStatus { object: Some(WEB.object(0)) };
    view_after(&view_after(&view, Action::Bind(bind)), Action::UpdateStatus(status))
}

#[test]
fn a_node_receives_only_changes_to_its_own_pods() {
    let mut view = with_node("10.208.0.0/22");
    let (mut feed, first) = Feed::new(NodeName::new("n1"), &view);
    assert_eq!(json!(first), json!({"pods": [{"uid": "uid-p0"}]}));
    let mut change = |action: Action| -> NetworkRulesUpdate {
        let before = view.revision();
        view = view_after(&view, action);
        let events =
            view.events_after(before, &WatchFilter::in_kind(Kind::NetworkPolicy), 9).unwrap();
        feed.update(&view, events.events.iter().map(|event| &**event))
    };
    let policy = |app| Policy {
        namespace: 0,
        app: Some(app),
        types: Vec::new(),
        ingress: vec![(vec![Peer::Pods(None)], Vec::new())],
        egress: Vec::new(),
    };
    let update = change(Action::Create(Create { object: Some(policy("web").object(0)) }));
    let isolated = json!({"uid": "uid-p0", "ingress": {"rules": [{"groupIds": [1]}]},
        "address": address(Some(0)).to_bits()});
    assert_eq!(json!(update), json!({"pods": [isolated]}));
    let update = change(Action::Create(Create { object: Some(policy("db").object(1)) }));
    assert_eq!(update, NetworkRulesUpdate::default());
    let key = Some(Key::new(Kind::NetworkPolicy, "a", "n0").to_proto());
    let update = change(Action::Delete(Delete { key, ..Delete::default() }));
    assert_eq!((&update.pods[0].ingress, update.removed_group_ids), (&None, vec![1]));
}

#[test]
fn an_address_counts_only_while_a_container_runs_and_within_its_nodes_range() {
    let pod = |view: &View| view.get(&key(&WEB, 0)).unwrap().pod().unwrap().clone();
    let view = with_node("10.208.0.0/22");
    assert_eq!(peers::address(&view, &pod(&view)), Some(address(Some(0))));
    let mut stopped = pod(&view);
    stopped.status.as_mut().unwrap().container_statuses[0].state = None;
    assert_eq!(peers::address(&view, &stopped), None);
    let view = with_node("10.208.4.0/22");
    assert_eq!(peers::address(&view, &pod(&view)), None);
}
