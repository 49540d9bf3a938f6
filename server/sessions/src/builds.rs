//! Build RPCs to agents through their tunnels, and the choice of a build's node.

mod contexts;

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use boss_client::tunnel::{Frames, Refusal, Socket as PodConnection, frame_message};
use boss_proto::{
    builds::TUNNEL_PATH,
    features::Feature,
    ids::NodeName,
    key::Key,
    kind::Kind,
    snapshots::MESSAGE_BYTES_MAX,
    v1::{self, build_call::Body},
};
use boss_raft_state::View;
use boss_server_objects::nodes::{self, is_ready};
use tokio::io::AsyncRead;

pub use self::contexts::BuildContextsService;
use super::{
    Sessions,
    snapshots::CallError,
    tunnels::{DialError, OpenPath},
};

impl Sessions {
    /// Sends a build RPC to an agent. The response may report a failure. Any data after it can be
    /// read from the returned connection.
    pub async fn build_rpc(
        self: &Arc<Self>,
        caller: &str,
        node: &str,
        namespace: &str,
        body: Body,
    ) -> Result<(v1::BuildAnswer, Frames<PodConnection>), CallError> {
        read_response(self.open_build_rpc(caller, node, namespace, body).await?, node).await
    }

    async fn open_build_rpc(
        self: &Arc<Self>,
        caller: &str,
        node: &str,
        namespace: &str,
        body: Body,
    ) -> Result<PodConnection, CallError> {
        let key = Key::cluster(Kind::Namespace, namespace);
        let uid = self.deps.handle.view().get(&key).map(|record| record.metadata().uid.clone());
        let uid = uid.ok_or_else(|| CallError::Failed(format!("{key} not found: create it")))?;
        // Builds do not use up the namespace's budget for connections to its pods.
        let budget = format!("{TUNNEL_PATH}/{namespace}");
        let open = OpenPath {
            caller: caller.to_owned(),
            pod_uid: format!("{budget}/{node}"),
            namespace: budget,
            node: NodeName::new(node),
            path: format!("{TUNNEL_PATH}/{uid}"),
            head: frame_message(&v1::BuildCall {
                namespace: namespace.to_owned(),
                body: Some(body),
            }),
        };
        self.open_path(&open).await.map_err(|error| match error {
            DialError::Unsupported(_) | DialError::Refused(Refusal::Failed(_)) => {
                CallError::Failed(format!(
                    "the agent of node {node} does not support builds: upgrade it"
                ))
            }
            error => CallError::Unreachable(error.to_string()),
        })
    }
}

async fn read_response<R: AsyncRead + Unpin>(
    reader: R,
    node: &str,
) -> Result<(v1::BuildAnswer, Frames<R>), CallError> {
    let mut frames = Frames::new(reader, MESSAGE_BYTES_MAX);
    match frames.next().await {
        Ok(response) => Ok((response, frames)),
        Err(error) => {
            Err(CallError::Unreachable(format!("the connection to node {node} broke: {error}")))
        }
    }
}

/// Chooses a node by rendezvous hashing, so that a key keeps its node while that is available.
/// Tainted nodes are chosen only if the selector matches no others.
pub fn choose_node(
    view: &View,
    namespace: &str,
    key: &str,
    selector: &BTreeMap<String, String>,
) -> Option<String> {
    let ranked = view.list(Kind::Node, None).filter_map(|record| {
        let node = record.node().filter(|node| accepts_builds(node))?;
        let labels = &record.metadata().labels;
        let is_selected = selector.iter().all(|(name, value)| labels.get(name) == Some(value));
        let is_untainted = node.spec.as_ref().is_none_or(|spec| spec.taints.is_empty());
        let mut hasher = DefaultHasher::new();
        (namespace, key, &record.key.name).hash(&mut hasher);
        // Builds use each other's images, so they must agree on a default architecture.
        let is_default = nodes::architecture(node) == Some("amd64");
        is_selected.then(|| ((is_untainted, is_default), hasher.finish(), &record.key.name))
    });
    ranked.max().map(|(_, _, name)| name.to_string())
}

fn accepts_builds(node: &v1::Node) -> bool {
    let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable);
    let capabilities = node.status.iter().flat_map(|status| &status.runtime_capabilities);
    let providers = capabilities.flat_map(|capability| &capability.providers);
    let mut features = providers.flat_map(|provider| &provider.features);
    is_ready(node) && !is_cordoned && features.any(|feature| feature == Feature::Builds.as_str())
}
