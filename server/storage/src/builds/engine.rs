//! What the builds of one leadership term share: the registry, calls to nodes, and step locks.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use boss_base::backoff::Backoff;
use boss_proto::{
    builds::INPUT_UNAVAILABLE,
    key::Key,
    kind::Kind,
    v1::{self, build_call, snapshot_call},
};
use boss_raft::WatchError;
use boss_raft_state::{Outcome, Record, View, WatchFilter};
use boss_server_access::error::Refusal;
use boss_server_controller::{Admission, ControllerContext, Write};
use boss_server_objects::{builds::CONTROLLER, nodes::is_ready};
use boss_server_sessions::snapshots::CallError;
use futures_util::{FutureExt, future::BoxFuture};

use super::failure::Failure;

/// The state that builds share.
pub(super) struct Engine {
    pub(super) context: ControllerContext,
    admission: Admission,
    step_locks: Mutex<HashMap<Key, Weak<tokio::sync::Mutex<()>>>>,
    /// The uids of the cache entries that each running build has used, by the build's uid.
    leases: Mutex<HashMap<String, HashSet<String>>>,
    /// The checksums of files in snapshots, so that a cached build reads none again.
    checksums: Mutex<HashMap<String, String>>,
}

impl Engine {
    pub(super) fn new(context: ControllerContext) -> Self {
        let admission = Admission::new(CONTROLLER, context.sealer.clone(), context.clock.clone())
            .with_webhooks(context.webhooks.clone());
        Self {
            context,
            admission,
            step_locks: Mutex::default(),
            leases: Mutex::default(),
            checksums: Mutex::default(),
        }
    }

    pub(super) fn view(&self) -> View {
        self.context.leader.view()
    }

    pub(super) fn get(&self, key: &Key) -> Option<Arc<Record>> {
        self.view().get(key).cloned()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.context.clock.unix_millis()
    }

    pub(super) fn leases(&self) -> MutexGuard<'_, HashMap<String, HashSet<String>>> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn checksums(&self) -> MutexGuard<'_, HashMap<String, String>> {
        self.checksums.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the lock that lets one build at a time produce an object.
    pub(super) fn lock_for(&self, key: &Key) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.step_locks.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(key).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(key.clone(), Arc::downgrade(&lock));
        lock
    }

    /// Admits a write, and waits for the webhooks that it needs.
    pub(super) async fn admit(
        &self,
        admit: impl Fn(&Admission, &View) -> Result<Write, Refusal>,
    ) -> Result<Write, Refusal> {
        loop {
            let delay_ms = match admit(&self.admission, &self.view()) {
                Err(Refusal::WebhookPending { retry_after_ms, .. }) => retry_after_ms,
                result => return result,
            };
            tokio::time::sleep(Duration::from_millis(delay_ms.into())).await;
        }
    }

    pub(super) async fn write(&self, writes: Vec<Write>) -> Result<Vec<Outcome>, Failure> {
        Ok(self.context.leader.write(writes).boxed().await?)
    }

    /// Commits the writes, and returns the object that the first has stored.
    pub(super) async fn store(&self, writes: Vec<Write>) -> Result<Arc<Record>, Failure> {
        match self.write(writes).await?.first() {
            Some(Outcome::Written { record, .. }) => Ok(record.clone()),
            other => Err(Failure::rejected(other)),
        }
    }

    /// Calls `check` now and after each change of the object, until it returns a value.
    pub(super) async fn wait_for<T>(&self, key: &Key, check: impl Fn(&View) -> Option<T>) -> T {
        let filter = WatchFilter {
            namespace: key.kind.is_namespaced().then(|| key.namespace.clone()),
            name: Some(key.name.clone()),
            ..WatchFilter::in_kind(key.kind)
        };
        loop {
            let view = self.view();
            if let Some(value) = check(&view) {
                return value;
            }
            let mut watcher = self.context.handle.watch(filter.clone(), view.revision());
            drop(view);
            if matches!(watcher.next().await, Err(WatchError::Closed)) {
                // The server is stopping, and will cancel the controller.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Resolves when the node is not Ready.
    pub(super) async fn node_lost(&self, node: &str) -> Failure {
        let key = Key::cluster(Kind::Node, node);
        self.wait_for(&key, |view| (!is_node_ready(view, node)).then_some(())).await;
        Failure::node_lost(node)
    }

    /// Sends a build request to a node.
    pub(super) async fn call(
        &self,
        node: &str,
        namespace: &str,
        body: build_call::Body,
    ) -> Result<v1::BuildAnswer, Failure> {
        let caller = format!("system:builds:{namespace}");
        let send =
            || self.context.sessions.build_rpc(&caller, node, namespace, body.clone()).boxed();
        let (answer, _) = self.until_answered(node, send).await?;
        match answer.reason.as_str() {
            "" => Ok(answer),
            INPUT_UNAVAILABLE => Err(Failure::transient(INPUT_UNAVAILABLE, &answer.message)),
            _ => {
                Err(Failure { cause: answer.cause, ..Failure::new("StepFailed", &answer.message) })
            }
        }
    }

    /// Whether all servers store the exit code and the cause of a failure.
    pub(super) fn stores_causes(&self) -> bool {
        self.view().apply_version() >= boss_raft_state::ApplyVersion::WITH_BUILD_CAUSES
    }

    /// Sends a snapshot request to a node.
    pub(super) async fn call_snapshots(
        &self,
        node: &str,
        body: snapshot_call::Body,
    ) -> Result<v1::SnapshotAnswer, Failure> {
        let send =
            || self.context.sessions.snapshot_rpc("system:builds", node, body.clone()).boxed();
        Ok(self.until_answered(node, send).await?.0)
    }

    /// Repeats an idempotent request until the node responds or is lost.
    async fn until_answered<'a, T>(
        &self,
        node: &str,
        send: impl Fn() -> BoxFuture<'a, Result<T, CallError>>,
    ) -> Result<T, Failure> {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        loop {
            tokio::select! {
                biased;
                failure = self.node_lost(node) => return Err(failure),
                result = send() => match result {
                    Ok(answer) => return Ok(answer),
                    Err(CallError::Failed(message)) => return Err(Failure::new("NodeError", message)),
                    Err(CallError::Unreachable(error)) => tracing::debug!(node, %error, "retrying"),
                },
            }
            tokio::time::sleep(backoff.next_delay(&*self.context.clock)).await;
        }
    }
}

pub(super) fn is_node_ready(view: &View, node: &str) -> bool {
    view.get(&Key::cluster(Kind::Node, node)).and_then(|record| record.node()).is_some_and(is_ready)
}
