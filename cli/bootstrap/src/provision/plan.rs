//! The plan of a cluster: its servers and nodes and their addresses. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use boss_proto::{
    ids::{ClusterId, Uid},
    labels,
};
use serde::{Deserialize, Serialize};

/// The ports reserved for each server of a local cluster: api, peer, http, and some spare.
const PORTS_PER_SERVER: u16 = 10;
/// More voters would slow every write for no practical gain.
const SERVERS_MAX: usize = 7;
/// The maximum number of nodes in a local cluster or one `cluster init`.
const NODES_MAX: usize = 1_000;
/// The user that runs process pods on nodes whose agent is root.
pub const POD_USER: &str = "nobody";

/// The description of a cluster to create.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The cluster's ID, which appears in every certificate and token.
    #[serde(with = "text")]
    pub cluster_id: ClusterId,
    /// Election timing: fast, standard or slow-disk.
    pub profile: String,
    /// The control plane.
    pub servers: Vec<Server>,
    /// The name of the context in the directory's `bossctl.toml`.
    pub context: String,
    /// The machines that run sandboxes.
    #[serde(default)]
    pub nodes: Vec<Node>,
}

/// One replica of the control plane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Server {
    /// The Raft member ID. Never reused.
    pub id: u64,
    /// Its name, a DNS label.
    pub name: String,
    /// Its directory, relative to the cluster directory.
    pub folder: String,
    /// `host:port` for clients and nodes.
    pub api: String,
    /// `host:port` for the other servers.
    pub peer: String,
    /// `host:port` for health and metrics.
    pub http: String,
    /// Whether to bind the advertised addresses. Otherwise the server binds the wildcard address on
    /// the same ports.
    pub listen_as_advertised: bool,
}

/// One machine that runs sandboxes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// Its name, a DNS label.
    pub name: String,
    /// Its directory, relative to the cluster directory.
    pub folder: String,
    /// Its labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Whether a clean agent shutdown also stops its sandboxes. Otherwise they keep running until
    /// the next agent adopts them.
    #[serde(default)]
    pub stop_sandboxes_on_exit: bool,
    /// The user that runs its process pods. Defaults to the agent's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_user: Option<String>,
}

/// The reason why a plan is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadPlan {
    /// The number of servers or nodes is out of range.
    #[error("the number of {subject} must be from {min} to {max}, not {found}")]
    Count {
        /// Either "servers" or "nodes".
        subject: &'static str,
        /// The requested number.
        found: usize,
        /// The minimum.
        min: usize,
        /// The maximum.
        max: usize,
    },
    /// A name is invalid.
    #[error("the name {name:?} {source}")]
    Name {
        /// The name.
        name: String,
        /// The reason.
        source: labels::BadText,
    },
    /// An address is invalid.
    #[error("{text:?} is not HOST:PORT")]
    Address {
        /// The address.
        text: String,
    },
    /// A name, ID or address is used twice.
    #[error("{subject} {text:?} is used twice")]
    Duplicate {
        /// The kind of value.
        subject: &'static str,
        /// The value.
        text: String,
    },
    /// The ports do not fit below 65536.
    #[error("{servers} servers need {} ports starting at {base_port}, but the last port is 65535", servers * usize::from(PORTS_PER_SERVER))]
    Ports {
        /// The number of servers.
        servers: usize,
        /// The first port.
        base_port: u16,
    },
}

/// Generates a new cluster ID.
#[must_use]
pub fn random_cluster_id() -> ClusterId {
    ClusterId::new(Uid::random().as_str())
}

impl Plan {
    /// Plans a cluster on loopback. Server i, counted from 1, has the api port
    /// `base_port + 10 * (i - 1)`, followed by its peer and http ports.
    pub fn local(servers: usize, nodes: usize, base_port: u16) -> Result<Self, BadPlan> {
        check_count("servers", servers, 1, SERVERS_MAX)?;
        check_count("nodes", nodes, 0, NODES_MAX)?;
        let ports = |index: u16| {
            base_port.checked_add(index * PORTS_PER_SERVER)?.checked_add(PORTS_PER_SERVER - 1)
        };
        let server = |index: u16| {
            let first = ports(index)? - (PORTS_PER_SERVER - 1);
            Some(Server::local(u64::from(index) + 1, [first, first + 1, first + 2]))
        };
        let servers_max = u16::try_from(servers).unwrap_or(u16::MAX);
        let servers: Option<Vec<Server>> = (0..servers_max).map(server).collect();
        let servers =
            servers.ok_or(BadPlan::Ports { servers: usize::from(servers_max), base_port })?;
        let nodes = (1..=nodes).map(|index| Node::new(format!("node-{index}"))).collect();
        let profile = "standard".to_owned();
        let context = "dev".to_owned();
        Ok(Self { cluster_id: random_cluster_id(), profile, servers, context, nodes })
    }

    /// Validates the plan.
    pub fn check(&self) -> Result<(), BadPlan> {
        check_count("servers", self.servers.len(), 1, SERVERS_MAX)?;
        check_count("nodes", self.nodes.len(), 0, NODES_MAX)?;
        for name in self
            .servers
            .iter()
            .map(|server| &server.name)
            .chain(self.nodes.iter().map(|node| &node.name))
        {
            labels::check_name(name)
                .map_err(|source| BadPlan::Name { name: name.clone(), source })?;
        }
        check_unique("the server", self.servers.iter().map(|server| server.name.clone()))?;
        check_unique("the server id", self.servers.iter().map(|server| server.id.to_string()))?;
        check_unique("the node", self.nodes.iter().map(|node| node.name.clone()))?;
        check_unique(
            "the address",
            self.servers.iter().flat_map(Server::advertised).map(str::to_owned),
        )?;
        self.servers
            .iter()
            .flat_map(Server::addresses)
            .try_for_each(|address| split_address(address).map(|_| ()))
    }
}

/// Assigns distinct health ports to servers that share a host. Each server gets the first
/// unassigned port, starting at its API port plus two.
pub fn assign_http_ports(servers: &mut [Server]) {
    let endpoints: Vec<_> = servers.iter().map(|server| split_address(&server.api).ok()).collect();
    let mut used_ports: BTreeSet<u16> = servers
        .iter()
        .flat_map(|server| [&server.api, &server.peer])
        .filter_map(|address| Some(split_address(address).ok()?.1))
        .collect();
    for (index, server) in servers.iter_mut().enumerate() {
        let Some((host, port)) = &endpoints[index] else { continue };
        let servers_on_host = endpoints.iter().flatten().filter(|(other, _)| other == host).count();
        if servers_on_host > 1
            && let Some(free) =
                (port.saturating_add(2)..=u16::MAX).find(|port| used_ports.insert(*port))
        {
            server.http = format!("{}:{free}", Ipv4Addr::LOCALHOST);
        }
    }
}

impl Server {
    /// Creates a server on loopback with the given api, peer and http ports.
    #[must_use]
    pub fn local(id: u64, [api, peer, http]: [u16; 3]) -> Self {
        let address = |port: u16| format!("{}:{port}", Ipv4Addr::LOCALHOST);
        let name = format!("server-{id}");
        let folder = format!("servers/{id}");
        Self {
            id,
            name,
            folder,
            api: address(api),
            peer: address(peer),
            http: address(http),
            listen_as_advertised: true,
        }
    }

    /// Validates the server's name and addresses.
    pub fn check(&self) -> Result<(), BadPlan> {
        labels::check_name(&self.name)
            .map_err(|source| BadPlan::Name { name: self.name.clone(), source })?;
        check_unique("the address", self.advertised().map(str::to_owned))?;
        self.addresses().into_iter().try_for_each(|address| split_address(address).map(|_| ()))
    }

    /// Returns the api, peer and http addresses.
    #[must_use]
    pub fn addresses(&self) -> [&str; 3] {
        [&self.api, &self.peer, &self.http]
    }

    /// Returns the addresses that must be unique in the cluster. The http address of a remote
    /// server is local to its machine, so it may repeat.
    fn advertised(&self) -> impl Iterator<Item = &str> {
        self.addresses().into_iter().take(if self.listen_as_advertised { 3 } else { 2 })
    }
}

impl Node {
    /// Creates a node without labels, whose sandboxes outlive its agent and whose directory is
    /// named after it.
    #[must_use]
    pub fn new(name: String) -> Self {
        let folder = format!("nodes/{name}");
        let labels = BTreeMap::new();
        Self { name, folder, labels, stop_sandboxes_on_exit: false, pod_user: None }
    }

    /// Creates a node for the cluster with these server addresses. Its pods run as another user so
    /// that they cannot read the agent's key. That requires a root agent, so single-machine trial
    /// clusters are exempt.
    #[must_use]
    pub fn for_servers<'a>(name: String, mut servers: impl Iterator<Item = &'a str>) -> Self {
        let pod_user = (!servers.all(is_loopback)).then(|| POD_USER.to_owned());
        Self { pod_user, ..Self::new(name) }
    }
}

/// Parses `host:port` or `[v6]:port`.
pub(super) fn split_address(text: &str) -> Result<(Host, u16), BadPlan> {
    let bad = || BadPlan::Address { text: text.to_owned() };
    let (host, port) = text.rsplit_once(':').ok_or_else(bad)?;
    let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(bad)?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    match bare.parse::<IpAddr>() {
        Ok(ip) if ip.is_ipv6() == (bare.len() != host.len()) => Ok((Host::Ip(ip), port)),
        Ok(_) => Err(bad()),
        Err(_) if host.split('.').all(|label| labels::check_name(label).is_ok()) => {
            Ok((Host::Name(host.to_owned()), port))
        }
        Err(_) => Err(bad()),
    }
}

/// Whether the address is a loopback IP address.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    matches!(split_address(address), Ok((Host::Ip(ip), _)) if ip.is_loopback())
}

/// The host part of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Host {
    /// An IP address.
    Ip(IpAddr),
    /// A DNS name.
    Name(String),
}

fn check_count(noun: &'static str, count: usize, min: usize, max: usize) -> Result<(), BadPlan> {
    if (min..=max).contains(&count) {
        Ok(())
    } else {
        Err(BadPlan::Count { subject: noun, found: count, min, max })
    }
}

fn check_unique(noun: &'static str, texts: impl Iterator<Item = String>) -> Result<(), BadPlan> {
    let mut seen = BTreeSet::new();
    for text in texts {
        if !seen.insert(text.clone()) {
            return Err(BadPlan::Duplicate { subject: noun, text });
        }
    }
    Ok(())
}

mod text {
    //! Serializes a cluster ID as a string.
    use boss_proto::ids::ClusterId;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        id: &ClusterId,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(id.as_str())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<ClusterId, D::Error> {
        String::deserialize(deserializer).map(ClusterId::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_plan_gives_each_server_its_ports() {
        let plan = Plan::local(3, 2, 7400).unwrap();
        let addresses: Vec<_> = plan.servers.iter().flat_map(Server::addresses).collect();
        assert_eq!(
            addresses[..4],
            ["127.0.0.1:7400", "127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7410"]
        );
        assert_eq!(plan.nodes[1].name, "node-2");
        assert_eq!(plan.check(), Ok(()));
    }

    #[test]
    fn pods_run_as_another_user_unless_the_cluster_is_local() {
        let user =
            |servers: &[&str]| Node::for_servers("n".to_owned(), servers.iter().copied()).pod_user;
        assert_eq!(user(&["127.0.0.1:7400", "127.0.0.1:7410"]), None);
        assert_eq!(user(&["127.0.0.1:7400", "10.0.0.2:7400"]).as_deref(), Some("nobody"));
        assert_eq!(user(&["boss-1.example.com:7400"]).as_deref(), Some("nobody"));
    }

    #[test]
    fn out_of_range_counts_and_ports_are_rejected() {
        assert!(matches!(Plan::local(0, 1, 7400), Err(BadPlan::Count { subject: "servers", .. })));
        assert!(matches!(Plan::local(8, 1, 7400), Err(BadPlan::Count { subject: "servers", .. })));
        assert!(matches!(
            Plan::local(1, 1_001, 7400),
            Err(BadPlan::Count { subject: "nodes", .. })
        ));
        assert!(matches!(
            Plan::local(3, 1, 65_510),
            Err(BadPlan::Ports { servers: 3, base_port: 65_510 })
        ));
        assert!(Plan::local(3, 1, 65_506).is_ok());
    }

    #[test]
    fn duplicates_are_reported() {
        let mut plan = Plan::local(2, 2, 7400).unwrap();
        plan.servers[1].peer = "127.0.0.1:7400".into();
        assert_eq!(
            plan.check(),
            Err(BadPlan::Duplicate { subject: "the address", text: "127.0.0.1:7400".into() })
        );
        plan = Plan::local(2, 2, 7400).unwrap();
        plan.nodes[1].name = "node-1".into();
        assert_eq!(
            plan.check(),
            Err(BadPlan::Duplicate { subject: "the node", text: "node-1".into() })
        );
        plan.nodes[1].name = "Node".into();
        assert!(matches!(plan.check(), Err(BadPlan::Name { .. })));
    }

    #[test]
    fn servers_on_one_host_get_distinct_health_ports() {
        let mut servers =
            [("a", 7400), ("a", 7410), ("b", 7400), ("a", 7420)].map(|(host, port)| {
                let mut server = Server::local(1, [port, port + 1, 7402]);
                server.api = format!("{host}:{port}");
                server
            });
        // This takes the port that the second server would get.
        servers[3].peer = "a:7412".into();
        assign_http_ports(&mut servers);
        let http = servers.map(|server| server.http);
        let expected = ["127.0.0.1:7402", "127.0.0.1:7413", "127.0.0.1:7402", "127.0.0.1:7422"];
        assert_eq!(http, expected);
    }

    #[test]
    fn addresses_are_a_host_and_a_port() {
        for good in ["127.0.0.1:1", "[::1]:7400", "boss-1.example.com:65535", "boss:80"] {
            assert!(split_address(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            "host",
            "host:",
            ":80",
            "host:0",
            "host:65536",
            "::1:80",
            "ho st:80",
            "[host]:80",
            "[1.2.3.4]:80",
            "-x:80",
        ] {
            assert!(split_address(bad).is_err(), "{bad}");
        }
    }
}
