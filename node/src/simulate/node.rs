//! One pretended node: its object, its session with heartbeats, and the writes about its pods. What is written about a pod is
//! decided in `pods`.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use boss_base::{backoff::Backoff, tasks::OnExit};
use boss_client::{
    Client, DeleteOptions, Error, Query,
    watch::{EventKind, Item},
};
use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Node, NodeInfo, NodeStatus, Object, ObjectMeta, Pod, RuntimeCapabilities},
};
use boss_sandbox::proc_stat;

use super::{
    Common,
    pods::{self, Next},
};
use crate::{
    agent::{
        registration::claim::{self, Seat, Standing},
        sandbox_index::SandboxIndex,
        session::Sessions,
        status::reporter::Reporter,
    },
    config::Config,
    host,
};

const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// One of many.
pub(super) struct Pretended {
    client: Client,
    config: Config,
    common: Common,
    host_ip: String,
    reporter: Reporter,
    running: Arc<AtomicU32>,
    /// Whether each pod runs, by its uid.
    pods: BTreeMap<Uid, bool>,
}

impl Pretended {
    pub(super) fn new(client: Client, config: Config, common: Common) -> Self {
        let address =
            host::address_towards(config.servers.iter().map(boss_client::Endpoint::as_str));
        let host_ip = address.map(|address| address.to_string()).unwrap_or_default();
        let reporter = Reporter::default();
        reporter.start(client.clone(), common.clock.clone(), &common.tasks);
        let running = Arc::default();
        Self { client, config, common, host_ip, reporter, running, pods: BTreeMap::new() }
    }

    /// Until it is cancelled. Deleted, the node comes back, as that of a real agent does.
    pub(super) async fn run(mut self) {
        loop {
            let node_uid = self.register().await;
            let sessions = Sessions {
                client: self.client.clone(),
                node: self.config.name.clone(),
                node_uid,
                boot_id: proc_stat::boot_id(),
                running: self.running.clone(),
                index: SandboxIndex::default(),
                images: self.common.images.clone(),
                claims: None,
                connected: Default::default(),
                clock: self.common.clock.clone(),
                tasks: self.common.tasks.clone(),
            };
            let query = Query::all(Kind::Node).named(self.config.name.as_str());
            let gone = gone(self.client.watch(query));
            tokio::select! {
                () = sessions.run() => {}
                () = self.follow_pods() => {}
                () = gone => tracing::info!(node = %self.config.name, "deleted; registering again"),
            }
        }
    }

    async fn register(&self) -> Uid {
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            match self.claim().await {
                Ok(Some(uid)) => return uid,
                Ok(None) => {
                    tracing::warn!(node = %self.config.name, "another agent has taken over this node");
                }
                Err(error) => {
                    tracing::warn!(node = %self.config.name, %error, "not registered yet");
                }
            }
            tokio::time::sleep(backoff.next_delay(&*self.common.clock)).await;
        }
    }

    /// Writes the node's object; `None` while another agent speaks for the node.
    async fn claim(&self) -> Result<Option<Uid>, Error> {
        let _turn = self.common.registering.acquire().await;
        let api = self.client.api::<Node>("");
        let name = self.config.name.as_str();
        let standing = match api.create(self.object()).await {
            Err(Error::AlreadyExists(_)) => api.get(name).await?,
            created => created?,
        };
        let seat = Seat {
            state_id: format!("simulated:{}", self.config.state_dir.display()),
            boot_id: proc_stat::boot_id(),
        };
        let Standing::Free(claim) = claim::look(&standing, &seat, None) else { return Ok(None) };
        let before = standing.status.clone().unwrap_or_default();
        let Seat { state_id, boot_id } = seat;
        let status = NodeStatus {
            capacity: Some(self.common.room.clone()),
            allocatable: Some(self.common.room.clone()),
            runtime_capabilities: Some(RuntimeCapabilities { providers: vec![pods::provider()] }),
            node_info: Some(NodeInfo { claim, state_id, boot_id, ..host::info() }),
            addresses: vec![self.host_ip.clone()],
            ..before
        };
        let written = api.update_status(Node { status: Some(status), ..standing }).await?;
        Ok(Some(Uid::from(written.metadata.unwrap_or_default().uid)))
    }

    fn object(&self) -> Node {
        let name = self.config.name.to_string();
        let hostname = ("kubernetes.io/hostname".to_owned(), name.clone());
        let labels = self.config.labels.clone().into_iter().chain([hostname]).collect();
        let metadata = ObjectMeta { name, labels, ..ObjectMeta::default() };
        Node { metadata: Some(metadata), ..Node::default() }
    }

    async fn follow_pods(&mut self) {
        let query = Query::all(Kind::Pod).fields(format!("spec.nodeName={}", self.config.name));
        let mut watch = self.client.watch(query);
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            match watch.next().await {
                Ok(Item::Restarted { objects, .. }) => {
                    self.pods.clear();
                    objects.into_iter().for_each(|object| self.see(object, EventKind::Added));
                }
                Ok(Item::Event { object, kind, .. }) => self.see(object, kind),
                Ok(Item::Bookmark(_) | Item::Interrupted(_)) => backoff.reset(),
                Err(error) => {
                    tracing::warn!(node = %self.config.name, %error, "the servers refuse the watch");
                    tokio::time::sleep(backoff.next_delay(&*self.common.clock)).await;
                }
            }
        }
    }

    fn see(&mut self, object: Object, kind: EventKind) {
        let Some(key) = object.key() else { return };
        let Ok(pod) = Pod::try_from_object(object) else { return };
        let uid = Uid::from(pod.metadata.clone().unwrap_or_default().uid);
        if kind == EventKind::Deleted {
            self.pods.remove(&uid);
        } else {
            let now_us = self.common.clock.unix_millis() * 1_000;
            match pods::next(&pod, &self.host_ip, now_us) {
                Next::Nothing => {}
                Next::Report(status) => {
                    self.reporter.submit(uid.clone(), Arc::new(pod.clone()), *status);
                }
                Next::Release => self.release(key, uid.clone()),
            }
            self.pods.insert(uid, pods::is_running(&pod));
        }
        let running = self.pods.values().filter(|is_running| **is_running).count();
        self.running.store(u32::try_from(running).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    /// Says that nothing of the pod is left. Said twice, the second one finds it gone.
    fn release(&self, key: Key, uid: Uid) {
        let client = self.client.clone();
        let clock = self.common.clock.clone();
        let token = self.common.tasks.token();
        let releasing = async move {
            let options =
                DeleteOptions { uid: Some(uid), absence_proven: true, ..DeleteOptions::default() };
            let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
            loop {
                match client.delete(&key, &options).await {
                    Ok(_) | Err(Error::NotFound(_) | Error::Precondition(_)) => return,
                    Err(error) => tracing::warn!(pod = %key, %error, "its end is not taken yet"),
                }
                tokio::time::sleep(backoff.next_delay(&*clock)).await;
            }
        };
        self.common.tasks.spawn("release", OnExit::Log, async move {
            token.run_until_cancelled_owned(releasing).await;
        });
    }
}

/// Resolves when the watched object is no more.
async fn gone(mut watch: boss_client::Watch) {
    loop {
        match watch.next().await {
            Ok(Item::Event { kind: EventKind::Deleted, .. }) => return,
            Ok(Item::Restarted { objects, .. }) if objects.is_empty() => return,
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "the servers refuse the watch of a node");
                tokio::time::sleep(RETRY_MAX).await;
            }
        }
    }
}
