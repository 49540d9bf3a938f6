//! Generates the configuration files of servers and nodes. Paths are relative to the file, so that
//! a directory can be copied to its machine unchanged.

use std::collections::BTreeMap;

use boss_base::files;
use boss_proto::v1;
use serde::Serialize;

use super::{
    Cluster, Error, Node, Server,
    plan::{BadPlan, split_address},
};

/// The name of a server's configuration file.
pub(super) const SERVER_FILE: &str = "server.toml";
/// The name of a node's configuration file.
pub(super) const NODE_FILE: &str = "node.toml";
/// The name of a node's state directory.
pub(super) const STATE_DIR: &str = "state";
/// The name of a server's data directory.
pub(super) const DATA_DIR: &str = "data";

#[derive(Serialize)]
struct ServerFile<'a> {
    id: u64,
    name: &'a str,
    cluster_id: &'a str,
    data_dir: &'a str,
    listen: Listen,
    advertise: Advertise<'a>,
    tls: Tls,
    tokens: Tokens<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pki: Option<Pki>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sealing: Option<Sealing>,
    raft: Raft<'a>,
    members: &'a [Member],
}

#[derive(Serialize)]
struct Listen {
    api: String,
    peer: String,
    http: String,
}

#[derive(Serialize)]
struct Advertise<'a> {
    api: &'a str,
    peer: &'a str,
}

#[derive(Serialize)]
struct Tls {
    certificate: &'static str,
    key: &'static str,
    ca: &'static str,
}

#[derive(Serialize)]
struct Tokens<'a> {
    keys: &'a [String],
}

#[derive(Serialize)]
struct Pki {
    ca_key: &'static str,
}

#[derive(Serialize)]
struct Sealing {
    keys: &'static str,
}

#[derive(Serialize)]
struct Raft<'a> {
    profile: &'a str,
}

/// A cluster member, as listed in every server's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) peer: String,
    pub(super) api: String,
}

impl From<&Server> for Member {
    fn from(server: &Server) -> Self {
        let Server { id, name, peer, api, .. } = server.clone();
        Self { id, name, peer, api }
    }
}

impl From<&v1::Member> for Member {
    fn from(member: &v1::Member) -> Self {
        let v1::Member { id, name, peer_address: peer, api_address: api, .. } = member.clone();
        Self { id, name, peer, api }
    }
}

/// The cluster-level settings in a server's configuration.
pub(super) struct ClusterSettings<'a> {
    pub(super) cluster_id: &'a str,
    pub(super) profile: &'a str,
    /// All servers, including this one.
    pub(super) members: &'a [Member],
    /// The files of the public keys that verify tokens.
    pub(super) token_keys: &'a [String],
    /// Whether the server has the CA key.
    pub(super) has_ca_key: bool,
    /// Whether the server has the sealing keys.
    pub(super) has_sealing_keys: bool,
}

#[derive(Serialize)]
struct NodeFile<'a> {
    name: &'a str,
    servers: Vec<&'a str>,
    state_dir: &'a str,
    stop_sandboxes_on_exit: bool,
    labels: &'a BTreeMap<String, String>,
    tls: Tls,
    #[serde(skip_serializing_if = "Option::is_none")]
    providers: Option<Providers<'a>>,
}

#[derive(Serialize)]
struct Providers<'a> {
    process: ProcessProvider<'a>,
}

#[derive(Serialize)]
struct ProcessProvider<'a> {
    user: &'a str,
}

/// Renders a server's `server.toml`.
pub(super) fn server_toml(
    server: &Server,
    settings: &ClusterSettings<'_>,
) -> Result<String, BadPlan> {
    let listen = |address: &str| listen_address(address, server.listen_as_advertised);
    Ok(to_toml(&ServerFile {
        id: server.id,
        name: &server.name,
        cluster_id: settings.cluster_id,
        data_dir: DATA_DIR,
        listen: Listen {
            api: listen(&server.api)?,
            peer: listen(&server.peer)?,
            http: server.http.clone(),
        },
        advertise: Advertise { api: &server.api, peer: &server.peer },
        tls: Tls { certificate: "tls/server.crt", key: "tls/server.key", ca: "tls/ca.crt" },
        tokens: Tokens { keys: settings.token_keys },
        pki: settings.has_ca_key.then_some(Pki { ca_key: "tls/ca.key" }),
        sealing: settings.has_sealing_keys.then_some(Sealing { keys: "tls/sealing.keys" }),
        raft: Raft { profile: settings.profile },
        members: settings.members,
    }))
}

pub(super) fn write_server(
    cluster: &Cluster,
    server: &Server,
    members: &[Member],
) -> Result<(), Error> {
    let settings = ClusterSettings {
        cluster_id: cluster.plan.cluster_id.as_str(),
        profile: &cluster.plan.profile,
        members,
        token_keys: &["tls/token.pub".to_owned()],
        has_ca_key: true,
        has_sealing_keys: cluster.has_sealing_keys(),
    };
    let text = server_toml(server, &settings)?;
    cluster.write(&format!("{}/{SERVER_FILE}", server.folder), text.as_bytes(), files::PUBLIC)
}

pub(super) fn write_node(cluster: &Cluster, node: &Node) -> Result<(), Error> {
    let servers = cluster.plan.servers.iter().map(|server| &*server.api).collect();
    let text = node_toml(node, servers);
    cluster.write(&format!("{}/{NODE_FILE}", node.folder), text.as_bytes(), files::PUBLIC)
}

/// Renders a node's `node.toml`.
pub(super) fn node_toml(node: &Node, servers: Vec<&str>) -> String {
    to_toml(&NodeFile {
        name: &node.name,
        servers,
        state_dir: STATE_DIR,
        stop_sandboxes_on_exit: node.stop_sandboxes_on_exit,
        labels: &node.labels,
        tls: Tls { certificate: "tls/node.crt", key: "tls/node.key", ca: "tls/ca.crt" },
        providers: node
            .pod_user
            .as_deref()
            .map(|user| Providers { process: ProcessProvider { user } }),
    })
}

/// Returns the address to bind. The advertised address may not be local to the machine, so the
/// default is the wildcard address: IPv4, or dual-stack if the advertised address is IPv6.
fn listen_address(address: &str, as_advertised: bool) -> Result<String, BadPlan> {
    let (_, port) = split_address(address)?;
    let wildcard = if address.starts_with('[') { "[::]" } else { "0.0.0.0" };
    Ok(if as_advertised { address.to_owned() } else { format!("{wildcard}:{port}") })
}

pub(super) fn to_toml(value: &impl Serialize) -> String {
    toml::to_string(value).expect("these structs have only string keys and no None values")
}
