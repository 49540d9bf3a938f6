//! The listeners of reverse forwards in this node's pods, and the connections that wait for their
//! client. A port outlives the stream that asked for it, so that a failover refuses no connection.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_guest::server::Connection;
use boss_node_runtime::guest::{self, DialError, Listener};
use boss_proto::ids::Uid;
use boss_sandbox::files::{self, Plan};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{sandbox::Sandbox, sandbox_index::SandboxIndex};

/// How long a port stays open after its last stream has broken.
const LINGER: Duration = Duration::from_secs(60);
/// How long a guest may take to listen. It may still be booting, possibly under emulation.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a start waits for its forwards.
const START_DELAY_MAX: Duration = Duration::from_secs(5);
const PORTS_PER_POD_MAX: usize = 16;
/// Keeps one sandbox from using up its client's connections. Further ones wait in the backlog.
const CONNECTIONS_MAX: usize = 256;
/// The most connections of a port that are announced and not yet accepted.
const PENDING_MAX: usize = 16;

type Ports = BTreeMap<(Uid, u16), Arc<Port>>;
/// A connection, with its share of [`CONNECTIONS_MAX`].
pub(crate) type Pending = (Connection, OwnedSemaphorePermit);

/// The ports of all pods. Clones share them.
#[derive(Clone, Default)]
pub struct ReversePorts(watch::Sender<Ports>);

/// One port of one pod.
pub(super) struct Port {
    pod: Uid,
    number: u16,
    state: Mutex<PortState>,
    /// Notified when a connection arrives or is accepted.
    pub(super) changes: watch::Sender<()>,
    /// Locked while the port is being bound. The token is cancelled once the listener has closed.
    listener: tokio::sync::Mutex<Option<CancellationToken>>,
    tasks: Tasks,
}

#[derive(Default)]
struct PortState {
    /// The id of the forward that gets the connections.
    owner: String,
    leases: usize,
    /// Cancelled when the port gets a new lease.
    linger: CancellationToken,
    last_connection: u64,
    pending: BTreeMap<u64, Pending>,
}

/// Keeps a port open.
pub(super) struct Lease {
    ports: ReversePorts,
    pub(super) port: Arc<Port>,
    /// Whether the client has ended the forward, so that the port need not linger.
    pub(super) is_closed: bool,
}

impl ReversePorts {
    /// Adds a port, or joins the forward that has it. A port without leases passes to a new owner.
    pub(super) fn lease(&self, pod: &Uid, number: u16, owner: &str) -> Result<Lease, String> {
        let mut result = Err(format!("the pod has {PORTS_PER_POD_MAX} reverse forwards: end one"));
        self.0.send_modify(|ports| {
            let key = (pod.clone(), number);
            if !ports.contains_key(&key) && of_pod(ports, pod).len() >= PORTS_PER_POD_MAX {
                return;
            }
            let port = ports.entry(key).or_insert_with(|| Port::new(pod, number));
            let mut state = port.state();
            if state.leases > 0 && state.owner != owner {
                result = Err("another reverse forward has the port: use another one".to_owned());
                return;
            }
            owner.clone_into(&mut state.owner);
            state.leases += 1;
            std::mem::take(&mut state.linger).cancel();
            result = Ok(Lease { ports: self.clone(), port: Arc::clone(port), is_closed: false });
        });
        result
    }

    /// Hands a pending connection to the port's owner.
    pub(crate) fn take(
        &self,
        pod: &Uid,
        number: u16,
        owner: &str,
        connection: u64,
    ) -> Option<Pending> {
        let port = self.0.borrow().get(&(pod.clone(), number)).cloned()?;
        let mut state = Some(port.state()).filter(|state| state.owner == owner)?;
        port.changes.send_replace(());
        state.pending.remove(&connection)
    }

    /// Whether a forward listens on the port.
    pub(super) async fn is_listening(&self, pod: &Uid, number: u16) -> bool {
        let port = self.0.borrow().get(&(pod.clone(), number)).cloned();
        let Some(port) = port else { return false };
        port.listener.lock().await.as_ref().is_some_and(|closed| !closed.is_cancelled())
    }

    /// Waits briefly until the pod has forwards for these comma-separated ports.
    pub async fn wait_for(&self, pod: &Uid, numbers: &str) {
        let has_all = |ports: &Ports| {
            let mut numbers =
                numbers.split(',').take(PORTS_PER_POD_MAX).flat_map(str::parse::<u16>);
            numbers.all(|number| ports.contains_key(&(pod.clone(), number)))
        };
        let _ = timeout(START_DELAY_MAX, self.0.subscribe().wait_for(has_all)).await;
    }

    /// Runs the start of a sandbox, and listens before it returns. In a [prepared
    /// network](prepared_network) it listens before the first process runs.
    pub async fn around_start<T, E>(
        &self,
        sandbox: &Sandbox,
        start: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let pod = sandbox.id.pod_uid();
        let ports = of_pod(&self.0.borrow(), &pod);
        let network = ports.first().and_then(|_| prepared_network(sandbox));
        let mut early = Vec::new();
        for port in &ports {
            let Some(path) = &network else { break };
            let slot = port.listener.lock().await;
            if let Ok(listener) = guest::listen_in(path, port.number).await {
                early.push((port, slot, listener));
            }
        }
        let started = start.await?;
        for (port, mut slot, listener) in early {
            *slot = Some(port.serve(listener, sandbox.clone()));
        }
        self.listen_all(sandbox).await;
        Ok(started)
    }

    /// Opens the pod's ports in a sandbox that has just started.
    pub async fn listen_all(&self, sandbox: &Sandbox) {
        let ports = of_pod(&self.0.borrow(), &sandbox.id.pod_uid());
        let (running, mut finished) = mpsc::channel::<()>(1);
        for port in ports {
            let sandboxes = [sandbox.clone()];
            let running = running.clone();
            // A slow guest would still execute a cancelled call, and the next would find the port in use.
            port.tasks.clone().spawn("open reverse port", OnExit::Log, async move {
                // The port's stream retries, and reports the problem.
                let _ = port.listen_through(&sandboxes).await;
                drop(running);
            });
        }
        drop(running);
        let _ = timeout(START_DELAY_MAX, finished.recv()).await;
    }

    /// Removes the port unless it has a lease.
    fn remove(&self, port: &Port) {
        self.0.send_modify(|ports| {
            if port.state().leases == 0 && !port.tasks.token().is_cancelled() {
                ports.remove(&(port.pod.clone(), port.number));
                port.tasks.cancel();
            }
        });
    }
}

fn of_pod(ports: &Ports, pod: &Uid) -> Vec<Arc<Port>> {
    let range = ports.range((pod.clone(), 0)..=(pod.clone(), u16::MAX));
    range.map(|(_, port)| Arc::clone(port)).collect()
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut state = self.port.state();
        state.leases -= 1;
        if state.leases > 0 {
            return;
        }
        let renewed = state.linger.clone();
        drop(state);
        let linger = if self.is_closed { Duration::ZERO } else { LINGER };
        let ports = self.ports.clone();
        let port = Arc::clone(&self.port);
        self.port.tasks.spawn("reverse port linger", OnExit::Log, async move {
            if renewed.run_until_cancelled(sleep(linger)).await.is_some() {
                ports.remove(&port);
            }
        });
    }
}

impl Port {
    fn new(pod: &Uid, number: u16) -> Arc<Self> {
        Arc::new(Self {
            pod: pod.clone(),
            number,
            state: Mutex::default(),
            changes: watch::Sender::default(),
            listener: tokio::sync::Mutex::default(),
            // The tasks of a stream would end with the node's session.
            tasks: Tasks::new(),
        })
    }

    /// The numbers of the connections that wait for the client.
    pub(super) fn pending(&self) -> Vec<u64> {
        self.state().pending.keys().copied().collect()
    }

    /// Listens if the pod is running, or returns the reason why it cannot.
    pub(super) async fn listen(self: &Arc<Self>, index: &SandboxIndex) -> Result<(), String> {
        let Some(entry) = index.follow(&self.pod) else { return Ok(()) };
        let sandboxes: Vec<Sandbox> = {
            let entry = entry.borrow();
            // The guest of a suspended sandbox would not respond.
            let responds = |sandbox: &&Sandbox| entry.activity.is_awake() || is_native(sandbox);
            let main = entry.executions("").next_back();
            main.into_iter().chain(entry.attempts.iter().rev()).filter(responds).cloned().collect()
        };
        self.listen_through(&sandboxes).await
    }

    async fn listen_through(self: &Arc<Self>, sandboxes: &[Sandbox]) -> Result<(), String> {
        let mut slot = self.listener.lock().await;
        for sandbox in sandboxes {
            if slot.as_ref().is_some_and(|closed| !closed.is_cancelled()) {
                break;
            }
            match timeout(LISTEN_TIMEOUT, sandbox.guest().listen(self.number)).await {
                Ok(Ok(listener)) => *slot = Some(self.serve(listener, sandbox.clone())),
                Ok(Err(DialError::NotRunning)) => {}
                Ok(Err(error)) => return Err(error.to_string()),
                Err(_) => return Err("the sandbox does not respond".to_owned()),
            }
        }
        Ok(())
    }

    /// Accepts connections until the sandbox exits. The socket would keep its network alive.
    fn serve(self: &Arc<Self>, listener: Listener, sandbox: Sandbox) -> CancellationToken {
        let closed = self.tasks.token().child_token();
        let token = closed.clone();
        let port = Arc::clone(self);
        self.tasks.spawn("reverse port", OnExit::Log, async move {
            tokio::select! {
                () = token.cancelled() => {}
                () = sandbox.wait_for_exit() => {}
                () = port.accept(listener) => {}
            }
            token.cancel();
        });
        closed
    }

    async fn accept(&self, mut listener: Listener) {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let mut changes = self.changes.subscribe();
        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
            while self.pending().len() >= PENDING_MAX {
                let _ = changes.changed().await;
            }
            let Ok(connection) = listener.next().await else { return };
            let mut state = self.state();
            state.last_connection += 1;
            let number = state.last_connection;
            state.pending.insert(number, (connection, slot));
            self.changes.send_replace(());
        }
    }

    fn state(&self) -> MutexGuard<'_, PortState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The network namespace that a new container will enter. `None` for a restore, which would fail if
/// one of its own sockets has the port.
fn prepared_network(sandbox: &Sandbox) -> Option<PathBuf> {
    let plan = files::read::<Plan>(&sandbox.dir()?, files::PLAN).ok()??;
    if is_native(sandbox) && plan.restore.is_none() { plan.root?.network } else { None }
}

/// Whether the agent creates the sandbox's sockets itself.
fn is_native(sandbox: &Sandbox) -> bool {
    matches!(sandbox.runtime.description().name(), "container" | "process" | "wasm")
}
