//! One simulated node: its session with heartbeats, and its pod status writes. The module `pods`
//! decides what is written.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use boss_base::{backoff::Backoff, clock::Clock};
use boss_client::{
    Client, DeleteOptions, Error, Query, Watch,
    watch::{EventKind, Item},
};
use boss_node_engine::status;
use boss_node_host::machine;
use boss_node_services::{
    SandboxIndex, Sessions,
    events::{Events, Severity},
};
use boss_proto::{
    ids::Uid,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Object, Pod},
};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::sync::watch;

use super::{
    SimulationContext,
    addresses::Addresses,
    object::Registration,
    pods::{self, PodAction},
    streams,
};
use crate::{agent::identity::renewal::Renewal, config::Config};

/// The maximum number of concurrent writes of one node.
const WRITES_MAX: usize = 8;
const BACKOFF_INITIAL: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Runs until it is cancelled.
pub(super) async fn run(client: Client, config: Config, context: Arc<SimulationContext>) {
    let SimulationContext { clock, tasks, .. } = &*context;
    let address =
        machine::source_address_for(config.servers.iter().map(boss_client::Endpoint::as_str));
    let host_ip = address.map(|address| address.to_string()).unwrap_or_default();
    let addresses = watch::Sender::new(Addresses::default());
    let mut registration = Registration::new(&client, &config, &context, &host_ip, &addresses);
    let mut node_uid = register(&mut registration, &config, &context).await;
    // Start the node's other tasks only after it has registered. If all nodes connected at once,
    // they would starve each other.
    let renewal = Renewal {
        client: client.clone(),
        files: config.tls.clone(),
        node: config.name.clone(),
        clock: clock.clone(),
        tasks: tasks.clone(),
    };
    renewal.start();
    let _servers = client.keep_servers_fresh(tasks);
    let mut pods = Pods {
        client: &client,
        context: &context,
        host_ip: &host_ip,
        addresses: &addresses,
        events: Events::start(client.clone(), &config.name, clock.clone(), tasks),
        running: BTreeSet::new(),
        count: Arc::default(),
        writes: BTreeMap::new(),
    };
    loop {
        let sessions = Sessions {
            client: client.clone(),
            node: config.name.clone(),
            node_uid,
            boot_id: context.info.boot_id.clone(),
            running: pods.count.clone(),
            index: SandboxIndex::default(),
            images: context.images.clone(),
            claims: None,
            accounting: None,
            network: None,
            connected: Default::default(),
            clock: clock.clone(),
            tasks: tasks.clone(),
        };
        let query = Query::all(Kind::Pod).fields(format!("spec.nodeName={}", config.name));
        let mut own_pods = client.watch(query);
        let is_listed = watch::Sender::new(false);
        let update_node = async {
            // The pods' addresses are unknown until the pods have been listed.
            let _ = is_listed.subscribe().wait_for(|is_listed| *is_listed).await.map(drop);
            registration.keep_updated().await;
        };
        // Each task is polled only when it was woken.
        let node_tasks: [BoxFuture<'_, ()>; 4] = [
            sessions.run(),
            Box::pin(pods.follow(&mut own_pods, &is_listed)),
            Box::pin(streams::keep_open(&client, &config.name, &**clock)),
            Box::pin(update_node),
        ];
        let mut node_tasks: FuturesUnordered<_> = node_tasks.into_iter().collect();
        node_tasks.next().await;
        drop(node_tasks);
        node_uid = register(&mut registration, &config, &context).await;
    }
}

async fn register(
    registration: &mut Registration<'_>,
    config: &Config,
    context: &SimulationContext,
) -> Uid {
    let mut backoff = Backoff::new(BACKOFF_INITIAL, BACKOFF_MAX);
    loop {
        let permit = context.registration_permits.acquire().await;
        match registration.write().await {
            Ok(Some(uid)) => return uid,
            Ok(None) => {
                tracing::warn!(node = %config.name, "another agent has taken over this node")
            }
            Err(error) => {
                tracing::warn!(node = %config.name, %error, "node registration failed; retrying")
            }
        }
        drop(permit);
        tokio::time::sleep(backoff.next_delay(&*context.clock)).await;
    }
}

/// Tracks the pods of one node, without caching their objects.
struct Pods<'a> {
    client: &'a Client,
    context: &'a SimulationContext,
    host_ip: &'a str,
    addresses: &'a watch::Sender<Addresses>,
    events: Events,
    running: BTreeSet<Uid>,
    /// The size of `running`, for heartbeats.
    count: Arc<AtomicU32>,
    /// The pending write for each pod.
    writes: BTreeMap<Uid, Write>,
}

enum Write {
    /// The pod with its new status.
    Status(Box<Pod>),
    /// Confirms that a deleted pod has fully terminated.
    Release(Key),
}

impl Pods<'_> {
    async fn follow(&mut self, pods: &mut Watch, is_listed: &watch::Sender<bool>) {
        let client = self.client;
        let context = self.context;
        loop {
            let first = match pods.next().await {
                Ok(Item::Bookmark(_) | Item::Interrupted(_)) => continue,
                Ok(item) => item,
                Err(error) => {
                    tracing::warn!(%error, "the pod watch was rejected");
                    tokio::time::sleep(BACKOFF_MAX).await;
                    continue;
                }
            };
            let _permit = context.write_permits.acquire().await;
            self.handle_item(first, is_listed);
            // Drain the items that arrived while the node waited for a permit. An error is returned
            // again by the next call.
            while let Some(Ok(item)) = pods.next().now_or_never() {
                self.handle_item(item, is_listed);
            }
            let count = u32::try_from(self.running.len()).unwrap_or(u32::MAX);
            self.count.store(count, Ordering::Relaxed);
            let mut in_flight = FuturesUnordered::new();
            while let Some((uid, write)) = self.writes.pop_first() {
                in_flight.push(send(client, &*context.clock, uid, write));
                if in_flight.len() >= WRITES_MAX {
                    in_flight.next().await;
                }
            }
            while in_flight.next().await.is_some() {}
        }
    }

    fn handle_item(&mut self, item: Item, is_listed: &watch::Sender<bool>) {
        match item {
            Item::Restarted { mut objects, .. } => {
                self.running.clear();
                self.addresses.send_modify(Addresses::clear);
                // Pods that have an address keep it.
                objects.sort_by_key(|object| {
                    let status = Pod::from_object(object).and_then(|pod| pod.status.as_ref());
                    status.is_none_or(|status| status.pod_ip.is_empty())
                });
                objects.into_iter().for_each(|object| self.handle_pod(object, EventKind::Added));
                is_listed.send_replace(true);
            }
            Item::Event { object, kind, .. } => self.handle_pod(object, kind),
            Item::Bookmark(_) | Item::Interrupted(_) => {}
        }
    }

    fn handle_pod(&mut self, object: Object, kind: EventKind) {
        let Some(key) = object.key() else { return };
        let Ok(mut pod) = Pod::try_from_object(object) else { return };
        let uid = Uid::from(pod.metadata.as_ref().map_or("", |metadata| &metadata.uid));
        let action = match kind {
            EventKind::Deleted => PodAction::Nothing,
            _ => pods::next_action(&pod, self.host_ip, self.context.clock.unix_millis() * 1_000),
        };
        let is_running = kind != EventKind::Deleted
            && !matches!(action, PodAction::Release)
            && pods::is_running(&pod);
        let was_running =
            if is_running { !self.running.insert(uid.clone()) } else { self.running.remove(&uid) };
        let mut address = None;
        self.addresses.send_if_modified(|addresses| {
            let before = addresses.count();
            if is_running {
                address = addresses.assign(&uid, &pod)
            } else {
                addresses.release(&uid)
            }
            addresses.count() != before
        });
        match action {
            PodAction::Nothing => drop(self.writes.remove(&uid)),
            PodAction::Report(mut status) => {
                status.pod_ip = address.map(|address| address.to_string()).unwrap_or_default();
                let is_stopped = status.phase == PodPhase::Pending.as_str();
                if !was_running && !is_stopped && PodPhase::of(&pod) == PodPhase::Pending {
                    let message =
                        format!("started attempt {} with pid {}", status.attempt, pods::PID);
                    self.events.emit(&pod, Severity::Normal, "Started", message);
                }
                let merged = Some(status::merge(*status, pod.status.as_ref()));
                if pod.status != merged {
                    pod.status = merged;
                    self.writes.insert(uid, Write::Status(Box::new(pod)));
                }
            }
            PodAction::Release => {
                if was_running {
                    let message = "stopping the sandbox: the pod is being deleted";
                    self.events.emit(&pod, Severity::Normal, "Killing", message);
                }
                self.writes.insert(uid, Write::Release(key));
            }
        }
    }
}

/// Retries a write until it succeeds or becomes obsolete. After a conflict, the watch delivers the
/// pod again.
async fn send(client: &Client, clock: &dyn Clock, uid: Uid, write: Write) {
    let options =
        DeleteOptions { uid: Some(uid.clone()), absence_proven: true, ..DeleteOptions::default() };
    let mut backoff = Backoff::new(BACKOFF_INITIAL, BACKOFF_MAX);
    loop {
        let written = match &write {
            Write::Status(pod) => {
                client.update_status(Pod::clone(pod).into_object()).await.map(drop)
            }
            Write::Release(key) => client.delete(key, &options).await.map(drop),
        };
        match written {
            Ok(()) | Err(Error::Conflict { .. } | Error::NotFound(_) | Error::Precondition(_)) => {
                return;
            }
            Err(error @ (Error::Forbidden(_) | Error::Invalid { .. })) => {
                tracing::error!(pod = %uid, %error, "a pod write was rejected");
                return;
            }
            Err(error) => tracing::warn!(pod = %uid, %error, "a pod write failed; retrying"),
        }
        tokio::time::sleep(backoff.next_delay(clock)).await;
    }
}
