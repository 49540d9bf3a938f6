//! One simulated node: its session with heartbeats, and the writes about its pods. What is written about a pod is decided in
//! `pods`.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use boss_base::{backoff::Backoff, tasks::OnExit};
use boss_client::{
    Client, DeleteOptions, Error, Query, Watch,
    watch::{EventKind, Item},
};
use boss_proto::{
    ids::Uid,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Object, Pod},
};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::sync::watch;

use super::{
    Common,
    addresses::Addresses,
    object::Registration,
    pods::{self, Next},
    streams,
};
use crate::{
    agent::{
        identity::renewal::Renewal,
        sandbox_index::SandboxIndex,
        session::Sessions,
        status::{
            events::{Events, Severity},
            reporter::Reporter,
        },
    },
    config::Config,
    host,
};

const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Runs until it is cancelled.
pub(super) async fn run(client: Client, config: Config, common: Arc<Common>) {
    let Common { clock, tasks, .. } = &*common;
    let address = host::address_towards(config.servers.iter().map(boss_client::Endpoint::as_str));
    let host_ip = address.map(|address| address.to_string()).unwrap_or_default();
    let addresses = watch::Sender::new(Addresses::default());
    let mut registration = Registration::new(&client, &config, &common, &host_ip, &addresses);
    let mut node_uid = Box::pin(register(&mut registration, &config, &common)).await;
    // Only now: all nodes at once would keep each other from connecting.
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
        common: &common,
        host_ip: &host_ip,
        addresses: &addresses,
        reporter: Reporter::default(),
        events: Events::start(client.clone(), &config.name, clock.clone(), tasks),
        running: BTreeSet::new(),
        count: Arc::default(),
    };
    pods.reporter.start(client.clone(), clock.clone(), tasks);
    loop {
        let sessions = Sessions {
            client: client.clone(),
            node: config.name.clone(),
            node_uid,
            boot_id: common.info.boot_id.clone(),
            running: pods.count.clone(),
            index: SandboxIndex::default(),
            images: common.images.clone(),
            claims: None,
            connected: Default::default(),
            clock: clock.clone(),
            tasks: tasks.clone(),
        };
        let query = Query::all(Kind::Pod).fields(format!("spec.nodeName={}", config.name));
        let mut own_pods = client.watch(query);
        let is_listed = watch::Sender::new(false);
        let keep = async {
            // Before that the pods' addresses are not known.
            let _ = is_listed.subscribe().wait_for(|is_listed| *is_listed).await.map(drop);
            registration.keep().await;
        };
        // Each part is polled only when it was woken.
        let parts: [BoxFuture<'_, ()>; 4] = [
            Box::pin(sessions.run()),
            Box::pin(pods.follow(&mut own_pods, &is_listed)),
            Box::pin(streams::hold(&client, &config.name, &**clock)),
            Box::pin(keep),
        ];
        let mut parts: FuturesUnordered<_> = parts.into_iter().collect();
        parts.next().await;
        drop(parts);
        node_uid = Box::pin(register(&mut registration, &config, &common)).await;
    }
}

async fn register(registration: &mut Registration<'_>, config: &Config, common: &Common) -> Uid {
    let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
    loop {
        let turn = common.registering.acquire().await;
        match registration.write().await {
            Ok(Some(uid)) => return uid,
            Ok(None) => {
                tracing::warn!(node = %config.name, "another agent has taken over this node")
            }
            Err(error) => tracing::warn!(node = %config.name, %error, "not registered yet"),
        }
        drop(turn);
        tokio::time::sleep(backoff.next_delay(&*common.clock)).await;
    }
}

/// The pods of one node. Keeps none of their objects.
struct Pods<'a> {
    client: &'a Client,
    common: &'a Common,
    host_ip: &'a str,
    addresses: &'a watch::Sender<Addresses>,
    reporter: Reporter,
    events: Events,
    running: BTreeSet<Uid>,
    /// Of `running`, for heartbeats.
    count: Arc<AtomicU32>,
}

impl Pods<'_> {
    async fn follow(&mut self, pods: &mut Watch, is_listed: &watch::Sender<bool>) {
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            match pods.next().await {
                Ok(Item::Restarted { mut objects, .. }) => {
                    self.running.clear();
                    self.addresses.send_modify(Addresses::clear);
                    // Pods that have an address keep it.
                    objects.sort_by_key(|object| {
                        let status = Pod::from_object(object).and_then(|pod| pod.status.as_ref());
                        status.is_none_or(|status| status.pod_ip.is_empty())
                    });
                    objects.into_iter().for_each(|object| self.see(object, EventKind::Added));
                    is_listed.send_replace(true);
                }
                Ok(Item::Event { object, kind, .. }) => self.see(object, kind),
                Ok(Item::Bookmark(_) | Item::Interrupted(_)) => backoff.reset(),
                Err(error) => {
                    tracing::warn!(%error, "the servers refuse the watch of a node's pods");
                    tokio::time::sleep(backoff.next_delay(&*self.common.clock)).await;
                }
            }
            let count = u32::try_from(self.running.len()).unwrap_or(u32::MAX);
            self.count.store(count, Ordering::Relaxed);
        }
    }

    fn see(&mut self, object: Object, kind: EventKind) {
        let Some(key) = object.key() else { return };
        let Ok(pod) = Pod::try_from_object(object) else { return };
        let uid = Uid::from(pod.metadata.as_ref().map_or("", |metadata| &metadata.uid));
        let next = match kind {
            EventKind::Deleted => Next::Nothing,
            _ => pods::next(&pod, self.host_ip, self.common.clock.unix_millis() * 1_000),
        };
        let runs =
            kind != EventKind::Deleted && !matches!(next, Next::Release) && pods::is_running(&pod);
        let ran = if runs { !self.running.insert(uid.clone()) } else { self.running.remove(&uid) };
        let mut address = None;
        self.addresses.send_if_modified(|addresses| {
            let before = addresses.count();
            match runs {
                true => address = addresses.assign(&uid, &pod),
                false => addresses.release(&uid),
            }
            addresses.count() != before
        });
        match next {
            Next::Nothing => {}
            Next::Report(mut status) => {
                status.pod_ip = address.map(|address| address.to_string()).unwrap_or_default();
                let is_stopped = status.phase == PodPhase::Pending.as_str();
                if !ran && !is_stopped && PodPhase::of(&pod) == PodPhase::Pending {
                    let message =
                        format!("started attempt {} with pid {}", status.attempt, pods::PID);
                    self.events.emit(&pod, Severity::Normal, "Started", message);
                }
                self.reporter.submit(uid, Arc::new(pod), *status);
            }
            Next::Release => {
                if ran {
                    let message = "stopping the sandbox: the pod is being deleted";
                    self.events.emit(&pod, Severity::Normal, "Killing", message);
                }
                self.release(key, uid);
            }
        }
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
