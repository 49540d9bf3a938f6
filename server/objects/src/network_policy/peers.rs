//! Resolves a network policy peer to the pods that it selects and their addresses. Pure.

use std::{collections::BTreeMap, net::Ipv4Addr};

use boss_proto::{
    key::Key,
    kind::Kind,
    network_groups,
    prefix::Prefix,
    v1::{IpBlock, LabelSelector, NetworkPolicyPeer, Pod},
};
use boss_raft_state::{Event, EventKind, Record, View, WatchFilter, feasible::selects};
use prost::Message;

use super::{Query, has_own_network};

/// Every namespace has this label, with its name as the value.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// A container port, identified by name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedPort {
    pub(crate) name: String,
    pub(crate) protocol: String,
}

/// A set of pods selected by a policy peer, or the members of a network group.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The namespace, or `None` if the namespace selector applies.
    namespace: Option<String>,
    /// The peer's selectors. Without a pod selector every pod matches; with an IP block, only pods
    /// inside it.
    selectors: NetworkPolicyPeer,
    /// If set, only pods with this port match.
    port: Option<NamedPort>,
    /// If set, only members of this network group match.
    network_group: Option<String>,
}

/// A key that is equal for identically written peers, across all policies.
pub type PeerKey = (Option<String>, Vec<u8>, Option<NamedPort>, Option<String>);

/// An address, with the number of the named port or 0, and its aliases in the network group.
pub type Member = (u32, u32, Vec<String>);

impl Peer {
    /// Interprets a peer of a policy in `namespace`. An IP block selects the pods of all namespaces
    /// that are inside it.
    pub(crate) fn new(namespace: &str, peer: &NetworkPolicyPeer, port: Option<NamedPort>) -> Self {
        let mut selectors = peer.clone();
        if selectors.ip_block.is_some() {
            selectors.namespace_selector = Some(LabelSelector::default());
        }
        let namespace = selectors.namespace_selector.is_none().then(|| namespace.to_owned());
        Self { namespace, selectors, port, network_group: None }
    }

    pub(crate) fn network_group(namespace: &str, name: &str) -> Self {
        let every_pod = Self::new(namespace, &NetworkPolicyPeer::default(), None);
        Self { network_group: Some(name.to_owned()), ..every_pod }
    }

    pub(crate) fn selects_namespace(&self, view: &View, name: &str) -> bool {
        if let Some(own) = &self.namespace {
            return own == name;
        }
        let stored = view.get(&Key::cluster(Kind::Namespace, name));
        let mut labels: BTreeMap<_, _> =
            stored.map(|record| record.metadata().labels.clone()).unwrap_or_default();
        // Override any stored value of this label, with which one namespace could pose as another.
        labels.insert(NAME_LABEL.to_owned(), name.to_owned());
        selects(self.selectors.namespace_selector.as_ref(), &labels)
    }

    /// Returns the pod's group entry if the peer selects it. The caller checks the namespace.
    fn member(&self, view: &View, record: &Record) -> Option<Member> {
        // Most pods are ruled out without being decoded.
        let summary = record.pod_summary()?;
        if self.network_group.is_some() && !summary.has_network_groups {
            return None;
        }
        let labels = &summary.labels;
        let selector = self.selectors.pod_selector.as_ref();
        if selector.is_some_and(|selector| !labels.includes_all(&selector.match_labels)) {
            return None;
        }
        record.inspect_pod(|pod| self.member_of(view, pod))
    }

    fn member_of(&self, view: &View, pod: &Pod) -> Option<Member> {
        let NetworkPolicyPeer { pod_selector, ip_block, .. } = &self.selectors;
        let labels = &pod.metadata.as_ref()?.labels;
        if pod_selector.is_some() && !selects(pod_selector.as_ref(), labels) {
            return None;
        }
        let aliases = match &self.network_group {
            Some(name) => {
                network_groups::of(pod).iter().find(|group| group.name == *name)?.aliases.clone()
            }
            None => Vec::new(),
        };
        let address = address(view, pod)?;
        if ip_block.as_ref().is_some_and(|block| !contains(block, address)) {
            return None;
        }
        let port = self.port.as_ref().map_or(Some(0), |port| port.number_in(pod))?;
        Some((address.to_bits(), port, aliases))
    }
}

impl Query for Peer {
    type Key = PeerKey;
    type Output = Vec<Member>;

    fn key(&self) -> PeerKey {
        (
            self.namespace.clone(),
            self.selectors.encode_to_vec(),
            self.port.clone(),
            self.network_group.clone(),
        )
    }

    fn watch_filters(&self) -> Vec<WatchFilter> {
        let pods =
            WatchFilter { namespace: self.namespace.clone(), ..WatchFilter::in_kind(Kind::Pod) };
        let namespaces = self.namespace.is_none().then(|| WatchFilter::in_kind(Kind::Namespace));
        [pods].into_iter().chain(namespaces).collect()
    }

    fn is_changed_by(&self, view: &View, event: &Event) -> bool {
        let current = (event.kind != EventKind::Deleted).then_some(&*event.record);
        let before = event.previous.as_deref();
        if event.record.kind() == Kind::Namespace {
            return current.map(|record| &record.metadata().labels)
                != before.map(|record| &record.metadata().labels);
        }
        let member = |record: Option<&Record>| self.member(view, record?);
        member(current) != member(before) && self.selects_namespace(view, &event.key().namespace)
    }

    fn evaluate(&self, view: &View) -> Vec<Member> {
        let namespaces: Vec<&str> = match &self.namespace {
            Some(own) => vec![own],
            None => {
                let namespaces = view.list(Kind::Namespace, None).map(|record| &*record.key.name);
                namespaces.filter(|name| self.selects_namespace(view, name)).collect()
            }
        };
        let pods = namespaces.into_iter().flat_map(|name| view.list(Kind::Pod, Some(name)));
        let mut members: Vec<Member> = pods.filter_map(|pod| self.member(view, pod)).collect();
        members.sort_unstable();
        members.dedup();
        members
    }
}

impl NamedPort {
    pub(crate) fn number_in(&self, pod: &Pod) -> Option<u32> {
        let spec = pod.spec.as_ref()?;
        let containers = spec.containers.iter().chain(&spec.init_containers);
        let declared = containers.flat_map(|container| &container.ports).find(|port| {
            let protocol = if port.protocol.is_empty() { "TCP" } else { &port.protocol };
            port.name == self.name && protocol == self.protocol
        });
        declared.map(|port| port.container_port)
    }
}

/// Returns the pods that share a network group with this one, and their addresses.
pub fn group_members<'v>(view: &'v View, namespace: &str, pod: &Pod) -> Vec<(&'v Record, u32)> {
    let groups =
        network_groups::of(pod).iter().filter(|group| group.name != network_groups::DEFAULT);
    let peers: Vec<_> = groups.map(|group| Peer::network_group(namespace, &group.name)).collect();
    let members = view.list(Kind::Pod, Some(namespace)).filter_map(|record| {
        let (address, ..) = peers.iter().find_map(|peer| peer.member(view, record))?;
        Some((&**record, address))
    });
    members.collect()
}

/// Returns the address that a pod is known to hold. `status.podIP` alone is not enough: it outlives
/// the pod's network, whose address another pod may have by now, and a node could report another
/// node's address.
pub fn address(view: &View, pod: &Pod) -> Option<Ipv4Addr> {
    let status = pod.status.as_ref().filter(|_| has_own_network(pod))?;
    let mut containers = status.container_statuses.iter().chain(&status.init_container_statuses);
    let holds_address = status.conditions.iter().any(|condition| {
        condition.r#type == network_groups::ADDRESS_CONDITION && condition.status == "True"
    });
    if !holds_address
        && !containers
            .any(|container| container.state.as_ref().is_some_and(|state| state.running.is_some()))
    {
        return None;
    }
    let address = status.pod_ip.parse().ok()?;
    let node = view.get(&Key::cluster(Kind::Node, &*pod.spec.as_ref()?.node_name));
    let ranges = node.and_then(|record| record.node()?.spec.as_ref()).map(|spec| &spec.pod_cidrs);
    // The pods of a deleted node keep their addresses until they are removed.
    let Some(ranges) = ranges.filter(|ranges| !ranges.is_empty()) else { return Some(address) };
    let mut ranges = ranges.iter().filter_map(|range| range.parse::<Prefix>().ok());
    ranges.any(|range| range.contains(address)).then_some(address)
}

fn contains(block: &IpBlock, address: Ipv4Addr) -> bool {
    let covers = |cidr: &String| {
        cidr.parse().is_ok_and(|network: ipnet::Ipv4Net| network.contains(&address))
    };
    covers(&block.cidr) && !block.except.iter().any(covers)
}
