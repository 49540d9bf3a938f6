//! Checks the state that nodes build from their updates against the Node objects.

use boss_proto::{
    raft::v1::{Bind, UpdateStatus, operation::Action},
    v1::{NamespaceAddresses, NodeSpec, NodeStatus, Object},
};
use boss_server_fixtures::{registry_of, view_after};
use proptest::{collection::vec, option, prelude::*, test_runner::RngSeed};
use prost::Message;
use serde_json::json;

use super::*;
use crate::network_rules::tests::object;

/// Builds a node. Each pod is given as a namespace number and the last byte of its address.
fn node(number: u8, pods: &[(u8, u8)]) -> Node {
    let to_addresses = |(namespace, host): &(u8, u8)| NamespaceAddresses {
        namespace: format!("ns{namespace}"),
        ips: vec![format!("10.208.{number}.{host}"), "10.1.1.1".to_owned()],
    };
    let pod_cidrs = vec![format!("10.208.{number}.0/24")];
    let pod_addresses = pods.iter().map(to_addresses).collect();
    Node {
        spec: Some(NodeSpec { pod_cidrs, ..NodeSpec::default() }),
        status: Some(NodeStatus { pod_addresses, ..NodeStatus::default() }),
        ..Node::default()
    }
}

fn set(directory: &mut Directory, name: String, node: Option<&Node>) {
    directory.set(name, node, node.map(pod_addresses_of).unwrap_or_default());
}

/// An agent's view of the addresses in one namespace, by node id.
#[derive(Default)]
struct Reader {
    sent: SentState,
    pods: BTreeMap<u32, Vec<u32>>,
}

impl Reader {
    /// Applies the next update and returns its size.
    fn read(&mut self, directory: &Directory) -> usize {
        let update = directory.update("n0", &["ns0"].into(), &mut self.sent).unwrap_or_default();
        for table in &update.namespaces {
            assert_eq!(table.namespace, "ns0");
            if table.replaces {
                self.pods.clear();
            }
            let mut rows = table.rows.clone();
            while !rows.is_empty() {
                let row = PeerPods::decode_length_delimited(&mut rows).unwrap();
                let mut end = 0;
                let runs = row.runs.chunks(2).flat_map(|run| {
                    end += run[0] + run[1];
                    end - run[1]..end
                });
                self.pods.insert(row.id, runs.collect());
            }
        }
        update.encoded_len()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(36), ..Default::default() })]

    #[test]
    fn a_node_knows_the_pods_of_its_namespace_however_rarely_it_reads(
        steps in vec((0..4_u8, option::weighted(0.8, vec((0..2_u8, 0..12_u8), 0..6)), 0..5_u8), 0..200),
    ) {
        let (mut directory, mut reader) = (Directory::default(), Reader::default());
        let mut nodes = BTreeMap::new();
        for (number, pods, reads) in steps {
            set(&mut directory, format!("n{number}"), pods.as_ref().map(|pods| node(number, pods)).as_ref());
            nodes.insert(number, pods.unwrap_or_default());
            if reads == 0 {
                reader.read(&directory);
                let expected: BTreeSet<u32> = nodes.iter().flat_map(|(number, pods)| {
                    let own = pods.iter().filter(|(namespace, _)| *namespace == 0);
                    own.map(|(_, host)| Ipv4Addr::new(10, 208, *number, *host).to_bits())
                }).collect();
                prop_assert_eq!(reader.pods.values().flatten().copied().collect::<BTreeSet<_>>(), expected);
            }
        }
    }
}

#[test]
fn a_new_pod_costs_each_node_of_its_namespace_a_few_bytes_and_the_others_nothing() {
    let mut directory = Directory::default();
    let mut reader = Reader::default();
    let pods: Vec<(u8, u8)> = (2..100).map(|host| (0, host)).collect();
    for number in 0..200 {
        set(&mut directory, format!("n{number}"), Some(&node(number, &pods)));
    }
    assert!(reader.read(&directory) < 200 * 32);
    set(&mut directory, "n7".to_owned(), Some(&node(7, &[&pods[..], &[(1, 200)]].concat())));
    assert_eq!(reader.read(&directory), 0);
    set(&mut directory, "n8".to_owned(), Some(&node(8, &[&pods[..], &[(0, 100)]].concat())));
    assert!((1..32).contains(&reader.read(&directory)));
}

#[test]
fn a_node_is_unsubscribed_when_it_has_too_many_idle_namespaces() {
    let directory = Directory::default();
    let mut sent = SentState::default();
    for number in 0..1_000 {
        let namespace = format!("ns{number}");
        directory.update("n0", &[&*namespace].into(), &mut sent);
        assert!(
            sent.is_subscribed_to(&namespace) && sent.namespaces.len() <= 1 + IDLE_NAMESPACES_MAX
        );
    }
}

/// Builds the pod of a namespace, which runs if it has an address.
fn pod(namespace: &str, address: &str) -> Object {
    let phase = if address.is_empty() { "Pending" } else { "Running" };
    let pod = json!({
        "spec": {"sandboxClass": "process", "containers": [{"command": ["serve"]}]},
        "status": {"phase": phase, "podIp": address, "containerStatuses": [{"state": {"running": {}}}]},
    });
    object("Pod", namespace, namespace, pod)
}

/// Returns a registry with a pod of ns0 and one of ns1 on a node that lists these hosts for ns0.
fn registry_listing(hosts: &[u8]) -> View {
    let mut node = boss_server_fixtures::node("n0 cpu=4").node().unwrap().clone();
    node.spec.get_or_insert_default().pod_cidrs = vec!["10.208.0.0/24".to_owned()];
    let ips = hosts.iter().map(|host| format!("10.208.0.{host}")).collect();
    let listed = NamespaceAddresses { namespace: "ns0".to_owned(), ips };
    node.status.get_or_insert_default().pod_addresses = vec![listed];
    let names = ["ns0", "ns1"];
    let objects = names.map(|name| [object("Namespace", "", name, json!({})), pod(name, "")]);
    let node = boss_proto::object::Resource::into_object(node);
    let view = registry_of(objects.into_iter().flatten().chain([node]).collect());
    names.into_iter().fold(view, |view, name| {
        let bind = Bind {
            pod: Some(Key::new(Kind::Pod, name, name).to_proto()),
            pod_uid: format!("uid-{name}"),
            node_name: "n0".to_owned(),
            provider: "native".to_owned(),
            ..Bind::default()
        };
        view_after(&view, Action::Bind(bind))
    })
}

#[test]
fn the_addresses_of_a_dense_node_follow_its_pods_and_its_list_settles_conflicts() {
    let listed: Vec<u8> = (2..42).collect();
    let mut view = registry_listing(&listed);
    let mut directory = Directory::default();
    directory.advance(&view);
    // Each step has the range of hosts that ns0 has afterwards.
    for (namespace, address, expected) in [
        ("ns0", "10.208.0.42", 2..43),
        ("ns1", "10.208.0.42", 2..42),
        ("ns1", "10.208.0.2", 3..43),
        ("ns0", "10.208.0.2", 2..42),
        ("ns0", "10.208.1.2", 3..42),
        ("ns1", "", 2..42),
    ] {
        let status = UpdateStatus { object: Some(pod(namespace, address)) };
        view = view_after(&view, Action::UpdateStatus(status));
        // A server that starts now agrees with one that has followed all changes.
        for directory in [&mut directory, &mut Directory::default()] {
            directory.advance(&view);
            directory.publish();
            let mut reader = Reader::default();
            reader.read(directory);
            let hosts: Vec<u32> = reader.pods[&1].iter().map(|address| address % 65_536).collect();
            assert_eq!(hosts, Vec::from_iter(expected.clone()), "{namespace} has {address}");
        }
    }
}
