//! Finds the architectures of images for the scheduler, in a cluster that has several. Servers do
//! not connect to registries, so a node asks.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use boss_proto::{
    kind::Kind,
    v1::{ArchitecturesCall, Node, snapshot_call::Body},
};
use boss_raft_state::{
    Record, View,
    feasible::{NodeUsage, providers_for},
};
use boss_server_access::sealing::Sealer;
use boss_server_objects::nodes::architecture;
use boss_server_scheduler::architectures::ImageKey;
use boss_server_sessions::{Sessions, images::docker_configs};
use futures_util::future::{BoxFuture, FutureExt};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

/// How long a result is used. A tag may move to an image with other architectures.
const TTL: Duration = Duration::from_secs(60);
/// How long a pod waits for the registry before it is scheduled to any node.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for one namespace, so that its slow registry delays no other.
const CONCURRENT_MAX: usize = 8;

/// The lookups that are queued, running or cached.
pub(super) struct Lookups {
    sessions: Arc<Sessions>,
    sealer: Sealer,
    queued: BTreeMap<ImageKey, Arc<Record>>,
    running: BTreeSet<ImageKey>,
    tasks: JoinSet<(ImageKey, BTreeSet<String>)>,
    expiries: VecDeque<(Instant, ImageKey)>,
}

impl Lookups {
    pub(super) fn new(sessions: Arc<Sessions>, sealer: Sealer) -> Self {
        Self {
            sessions,
            sealer,
            queued: BTreeMap::new(),
            running: BTreeSet::new(),
            tasks: JoinSet::new(),
            expiries: VecDeque::new(),
        }
    }

    /// Queues these images, and starts as many lookups as the limit allows.
    pub(super) fn start(&mut self, view: &View, mut images: BTreeMap<ImageKey, Arc<Record>>) {
        images.retain(|key, _| !self.running.contains(key));
        images.append(&mut self.queued);
        for (key, pod) in images {
            if self.running.iter().filter(|other| other.0 == key.0).count() >= CONCURRENT_MAX {
                self.queued.insert(key, pod);
                continue;
            }
            let imported = of_imports(view, &key.1);
            let call = imported.is_empty().then(|| self.ask_node(view, &pod, &key.1)).flatten();
            self.running.insert(key.clone());
            self.tasks.spawn(async move {
                match call {
                    Some(call) => (key, timeout(TIMEOUT, call).await.unwrap_or_default()),
                    None => (key, imported),
                }
            });
        }
    }

    /// Waits for a result, or for the expiry of one, which is `None`. Cancel-safe.
    pub(super) async fn next(&mut self) -> (ImageKey, Option<BTreeSet<String>>) {
        let first = self.expiries.front().cloned();
        let expired = async {
            let Some((deadline, key)) = first else { return std::future::pending().await };
            sleep_until(deadline).await;
            key
        };
        tokio::select! {
            biased;
            Some(Ok((key, found))) = self.tasks.join_next() => {
                self.running.remove(&key);
                self.expiries.push_back((Instant::now() + TTL, key.clone()));
                (key, Some(found))
            }
            key = expired => {
                self.expiries.pop_front();
                (key, None)
            }
        }
    }

    /// The pod's credentials go only to a node that could run it.
    fn ask_node(
        &self,
        view: &View,
        pod: &Record,
        image: &str,
    ) -> Option<BoxFuture<'static, BTreeSet<String>>> {
        let spec = pod.pod()?.spec.as_ref()?;
        let unused = NodeUsage::default();
        let eligible = nodes(view).filter(|node| providers_for(spec, node, &unused).is_ok());
        // Always the same node, which has cached the manifests. Agents that are too old for the call
        // exist only on amd64.
        let node = eligible.min_by_key(|node| architecture(node) == Some("amd64"))?;
        let node = node.metadata.as_ref()?.name.clone();
        let call = Body::Architectures(ArchitecturesCall {
            image: image.to_owned(),
            docker_configs: docker_configs(view, &self.sealer, &pod.key.namespace, spec),
        });
        let caller = format!("scheduler/{}", pod.key.namespace);
        let sessions = Arc::clone(&self.sessions);
        let lookup = async move {
            match sessions.snapshot_rpc(&caller, &node, call).await {
                Ok((response, _)) => response.architectures.into_iter().collect(),
                Err(error) => {
                    tracing::info!(node, %error, "image architecture lookup failed");
                    BTreeSet::new()
                }
            }
        };
        Some(lookup.boxed())
    }
}

fn nodes(view: &View) -> impl Iterator<Item = &Node> {
    view.list(Kind::Node, None).filter_map(|record| record.node())
}

/// Returns the architectures of the nodes that have imported an image of this name.
fn of_imports(view: &View, name: &str) -> BTreeSet<String> {
    let importers = nodes(view).filter(|node| {
        let mut images = node.status.iter().flat_map(|status| &status.images);
        images.any(|image| image.imported && image.names.iter().any(|other| other == name))
    });
    importers.filter_map(architecture).map(str::to_owned).collect()
}
