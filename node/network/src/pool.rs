//! The thread that creates networks ahead of time, and reconciles the host's network in between. It
//! is the only one that creates pod links, so it needs no lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    sync::Arc,
    time::Duration,
};

use boss_base::tasks::OnExit;
use boss_proto::ids::Uid;
use nix::sched::{CloneFlags, unshare};
use tokio::{
    sync::{mpsc, oneshot},
    time::MissedTickBehavior,
};

use super::{
    Peers, Range,
    host::{self, Host},
    manager::{NetworkManager, SELF_TEST_FILE},
    netns,
    reconciler::Reconciler,
    rules::Rules,
};

/// The number of networks kept ready. Creating one takes two milliseconds, about as long as the
/// rest of a container's start.
const READY_NETWORKS: usize = 8;
/// The delay before refilling while enough networks are ready. It avoids contending for the
/// kernel's network lock with the pod that just took one.
const REFILL_DELAY: Duration = Duration::from_millis(25);
/// The maximum number of unusable networks to skip for one pod. Beyond that, the pod's start is
/// retried later.
const SKIPPED_MAX: usize = 256;
/// The delay after a failure. Waiting pods get the error meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for the servers to assign a pod CIDR. Older servers never do.
const CIDR_ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between reconciliations, and thus the longest time that egress rules stay missing
/// after another program removes them.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(2);

/// The receiving end of the pool of ready networks.
pub(super) struct Pool {
    ready: mpsc::Receiver<io::Result<ReadyNetwork>>,
    requests: mpsc::Sender<RecreateRequest>,
}

/// The number of a network to create again, and the channel for the result.
type RecreateRequest = (u32, oneshot::Sender<io::Result<ReadyNetwork>>);

/// A network that is ready.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadyNetwork {
    pub(super) number: u32,
    /// The epoch of the state when the network was created.
    pub(super) epoch: u32,
}

impl Pool {
    pub(super) fn start(shared: &Arc<NetworkManager>) -> io::Result<Self> {
        let (ready, receiver) = mpsc::channel(READY_NETWORKS);
        let (requests, requested) = mpsc::channel(1);
        let tasks = &shared.settings.tasks;
        let token = tasks.token();
        let reconciler = Reconciler::new(Arc::clone(shared));
        let worker = PoolWorker { shared: Arc::clone(shared), reconciler, next: 0 };
        tasks.spawn_on_thread("networks", OnExit::Log, async move {
            token.run_until_cancelled_owned(worker.serve(ready, requested)).await;
        })?;
        Ok(Self { ready: receiver, requests })
    }

    /// Takes a network with the pod's reserved address, or else an unused one whose
    /// address no service or network policy lists.
    pub(super) async fn take(
        &mut self,
        shared: &NetworkManager,
        uid: &Uid,
    ) -> io::Result<ReadyNetwork> {
        if let Some(network) = self.reclaim(shared, uid).await {
            return Ok(network);
        }
        for skipped in 0..SKIPPED_MAX {
            let network = self.next().await?;
            if network.epoch != shared.lock().epoch {
                continue;
            }
            // A new agent fills the pool before it knows its pods. Later networks have a reserved
            // address only if no other is free.
            let is_reserved =
                skipped <= READY_NETWORKS && shared.reserved_numbers().contains(&network.number);
            if !is_reserved && !shared.is_listed(network.number) {
                return Ok(network);
            }
            netns::remove(&shared.netns_path(network.number))?;
        }
        Err(io::Error::other("services or network policies still list the next free addresses"))
    }

    async fn reclaim(&mut self, shared: &NetworkManager, uid: &Uid) -> Option<ReadyNetwork> {
        let number = shared.reclaimable_number(uid).await?;
        let (reply, created) = oneshot::channel();
        self.requests.send((number, reply)).await.ok()?;
        match created.await.ok()? {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => return created.ok(),
        }
        // It is among the ready networks.
        for _ in 0..=READY_NETWORKS {
            let network = self.next().await.ok()?;
            if network.epoch != shared.lock().epoch {
                continue;
            }
            if network.number == number {
                return Some(network);
            }
            netns::remove(&shared.netns_path(network.number)).ok()?;
        }
        None
    }

    async fn next(&mut self) -> io::Result<ReadyNetwork> {
        let stopped_error = || io::Error::other("the network pool has stopped");
        let mut result = self.ready.recv().await.ok_or_else(stopped_error)?;
        // Skip old errors: a later attempt may have succeeded.
        while result.is_err() {
            match self.ready.try_recv() {
                Ok(next) => result = next,
                Err(_) => break,
            }
        }
        result
    }
}

struct PoolWorker {
    shared: Arc<NetworkManager>,
    reconciler: Reconciler,
    next: u32,
}

impl PoolWorker {
    async fn serve(
        mut self,
        ready: mpsc::Sender<io::Result<ReadyNetwork>>,
        mut requests: mpsc::Receiver<RecreateRequest>,
    ) {
        if self.shared.settings.options.range.is_none() && self.shared.range_in_use().is_none() {
            let mut assigned = self.shared.assigned_cidr.subscribe();
            // On timeout the node chooses a range itself, and the servers adopt it.
            let _ =
                tokio::time::timeout(CIDR_ASSIGNMENT_TIMEOUT, assigned.wait_for(Option::is_some))
                    .await;
        }
        let mut rounds = tokio::time::interval(RECONCILE_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let result = self.create();
            let has_failed = result.is_err();
            let permit = loop {
                tokio::select! {
                    reserved = ready.reserve() => break reserved,
                    Some((number, reply)) = requests.recv() => {
                        if let Err(Ok(_unclaimed)) = reply.send(self.recreate(number)) {
                            let _ = netns::remove(&self.shared.netns_path(number));
                        }
                        continue;
                    }
                    _ = rounds.tick() => {}
                    () = self.shared.wake.notified() => {}
                }
                self.reconciler.reconcile();
            };
            let Ok(permit) = permit else { return };
            permit.send(result);
            if has_failed {
                tokio::time::sleep(RETRY_DELAY).await;
            } else if ready.capacity() == 0 {
                tokio::time::sleep(REFILL_DELAY).await;
            }
        }
    }

    fn recreate(&mut self, number: u32) -> io::Result<ReadyNetwork> {
        let host = self.reconciler.host()?;
        let pin = self.shared.netns_path(number);
        if !pin.exists() {
            self.shared.remove_link(number);
        }
        netns::create(host, number, &pin)?;
        Ok(ReadyNetwork { number, epoch: self.shared.lock().epoch })
    }

    fn create(&mut self) -> io::Result<ReadyNetwork> {
        let host = self.reconciler.host()?;
        let epoch = self.shared.lock().epoch;
        let count = host.range.pod_capacity();
        let reserved = self.shared.reserved_numbers();
        for step in 0..2 * count {
            // Allocate round-robin: a recently released address may still receive traffic.
            let number = self.next % count;
            self.next = number + 1;
            // Use a reserved or quarantined address only if no other is free.
            let address = host.range.pod(number).v4;
            if step < count
                && (reserved.contains(&number)
                    || self.shared.lock().network_policies.is_quarantined(address))
            {
                continue;
            }
            match netns::create(host, number, &self.shared.netns_path(number)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                result => return result.map(|()| ReadyNetwork { number, epoch }),
            }
        }
        Err(io::Error::other(format!("all {count} addresses of {} are taken", host.range)))
    }
}

/// Creates everything that a pod's network needs, in a private network namespace. The calling
/// thread must exit afterwards.
pub(super) fn self_test(shared: &NetworkManager) -> io::Result<()> {
    if !shared.settings.options.nat {
        return Err(io::Error::other("network.nat is false in the agent's configuration"));
    }
    unshare(CloneFlags::CLONE_NEWNET).map_err(|error| {
        io::Error::other(format!(
            "the agent cannot create network namespaces ({error}): run it as root"
        ))
    })?;
    boss_base::files::create_private_directory(&shared.dir)?;
    let range = Range::parse("10.0.0.0/24").expect("the range is valid");
    let name = "boss".to_owned();
    let host = Host::set_up(&name, range, None)?;
    let proxied = super::Policy { intercept: super::proxy::Intercept::All, ..Default::default() };
    let rules = Rules {
        name,
        range,
        dns_port: 53,
        api: BTreeSet::new(),
        peers: BTreeSet::new(),
        policies: BTreeMap::from([(1, proxied)]),
        ports: Vec::new(),
        others: Peers::default(),
    };
    let has_tproxy = host::load_ruleset(&rules.text()).is_ok();
    shared.lock().has_tproxy = has_tproxy;
    if !has_tproxy {
        host::load_ruleset(&Rules { policies: BTreeMap::new(), ..rules }.text())?;
    }
    let pin = shared.dir.join(SELF_TEST_FILE);
    // An interrupted self-test may have left its file.
    netns::remove(&pin)?;
    let result = netns::create(&host, 0, &pin).and_then(|()| netns::remove(&pin));
    // This fails, as intended, if pods have networks.
    let _ = fs::remove_dir(&shared.dir);
    result
}
