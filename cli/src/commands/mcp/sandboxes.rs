//! The sandboxes that a model can access: only pods with the MCP label. This session's sandboxes
//! are owned by a Lease that it renews, so they are deleted however the session ends.

use std::{collections::BTreeMap, time::Duration};

use boss_base::{
    clock::{Clock, SystemClock},
    tasks::Tasks,
};
use boss_client::{
    HeldLease, LeaseOptions, Sandbox,
    sandbox::{self, ClaimOptions, Error, ForkOptions},
};
use boss_proto::v1;
use bossctl_args::Mcp;
use bossctl_runtime::{Session, holder_identity};
use futures_util::{FutureExt, future::join_all};
use tokio::sync::Mutex;

/// The label of the pods that a model can access. Forks inherit it.
const LABEL: &str = "mcp.boss.dev/sandbox";
/// The lease duration: longer than an election or a short network outage.
const LEASE_DURATION: Duration = Duration::from_secs(60);
/// The time that a sandbox has to start, including the image pull.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// Creates and finds the sandboxes of a session.
pub(super) struct Sandboxes<'a> {
    args: &'a Mcp,
    session: &'a Session,
    /// The session's lease, acquired when the first sandbox is created and reacquired if lost.
    lease: Mutex<Option<HeldLease>>,
    renewals: Tasks,
}

impl<'a> Sandboxes<'a> {
    pub(super) fn new(args: &'a Mcp, session: &'a Session) -> Self {
        Self { args, session, lease: Mutex::new(None), renewals: Tasks::new() }
    }

    /// Creates a sandbox and waits until it is ready. Deletes it if it cannot start.
    pub(super) async fn create(
        &self,
        image: Option<String>,
        env: BTreeMap<String, String>,
        retention: bool,
    ) -> Result<Sandbox, String> {
        let Session { client, namespace, .. } = self.session;
        let labels = BTreeMap::from([(LABEL.to_owned(), "true".to_owned())]);
        let owners =
            if retention || self.args.keep { Vec::new() } else { vec![self.owner().await?] };
        let created = match (&self.args.pool, image) {
            (Some(_), Some(_)) => {
                return Err(
                    "this server's sandboxes have a fixed image: do not specify one".to_owned()
                );
            }
            (Some(pool), None) => {
                let options = ClaimOptions { labels, owners, env, ..ClaimOptions::default() };
                Sandbox::claim(client, namespace, pool, &options).await.map(|claim| claim.sandbox)
            }
            (None, image) => {
                let mut pod = self.pod(image.as_ref().unwrap_or(&self.args.image)).await;
                pod.spec.get_or_insert_default().exec_env = env;
                let metadata = pod.metadata.get_or_insert_default();
                metadata.labels = labels;
                metadata.owner_references = owners;
                Sandbox::create(client, pod).await
            }
        };
        let sandbox = created.map_err(error_text)?;
        wait_until_all_ready(std::slice::from_ref(&sandbox)).await?;
        Ok(sandbox)
    }

    /// Creates running copies of a sandbox. The copies inherit the source's owner references, so
    /// copies of this session's sandboxes are deleted when the session ends.
    pub(super) async fn fork(&self, name: &str, count: usize) -> Result<Vec<Sandbox>, String> {
        let source = self.get(name).await?;
        let metadata = source.origin().and_then(|pod| pod.metadata.clone()).unwrap_or_default();
        let options = ForkOptions { owners: metadata.owner_references, ..ForkOptions::default() };
        let forks = source.fork_with(count, &options).await.map_err(error_text)?;
        wait_until_all_ready(&forks).await?;
        Ok(forks)
    }

    pub(super) async fn get(&self, name: &str) -> Result<Sandbox, String> {
        let pod = name.split_once('@').map_or(name, |(pod, _)| pod);
        match Sandbox::get(&self.session.client, &self.session.namespace, pod).await {
            Ok(sandbox) if sandbox.origin().and_then(name_of).as_deref() == Some(name) => {
                Ok(sandbox)
            }
            Ok(_) | Err(Error::NotFound(_)) => {
                Err(format!("no sandbox named {name:?}: list_sandboxes shows the existing ones"))
            }
            Err(error) => Err(error_text(error)),
        }
    }

    pub(super) async fn list(&self) -> Result<Vec<v1::Pod>, String> {
        let api = self.session.client.api::<v1::Pod>(&*self.session.namespace);
        let listed = api.list_by(&api.query().labels(LABEL)).await;
        let mut pods = listed.map_err(|error| error_text(error.into()))?.items;
        pods.retain(|pod| {
            pod.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_none())
        });
        Ok(pods)
    }

    /// Releases the lease, after which the garbage collector deletes the session's sandboxes.
    pub(super) async fn release(&self) {
        let lease = self.lease.lock().await.take();
        if let Some(lease) = lease {
            // If this fails, the lease expires.
            let _ = lease.release().await;
        }
    }

    async fn owner(&self) -> Result<v1::OwnerReference, String> {
        let mut lease = self.lease.lock().await;
        if let Some(held) = lease.as_ref().filter(|held| held.lost().now_or_never().is_none()) {
            return Ok(held.owner_reference());
        }
        let random = SystemClock.random_u64();
        let options = LeaseOptions {
            namespace: self.session.namespace.clone(),
            name: format!("mcp-{random:016x}"),
            holder: holder_identity(),
            duration: LEASE_DURATION,
        };
        let held = self.session.client.hold(&options, &self.renewals).await;
        Ok(lease.insert(held.map_err(|error| error_text(error.into()))?).owner_reference())
    }

    async fn pod(&self, image: &str) -> v1::Pod {
        let Mcp { class, provider, memory, network, egress, outbound, .. } = self.args;
        let mut pod = sandbox::pod(&self.session.namespace, "", image, sandbox::IDLE_COMMAND);
        "mcp-".clone_into(&mut pod.metadata.get_or_insert_default().generate_name);
        let mode = match network {
            Some(mode) => mode.as_str(),
            None if outbound.is_set() => "nat",
            None if !egress.is_empty() || self.session.client.has_pod_networks().await => "nat",
            None => "none",
        };
        let spec = pod.spec.get_or_insert_default();
        spec.network = Some(v1::Network {
            mode: mode.to_owned(),
            egress: egress.clone(),
            ..outbound.network()
        });
        spec.sandbox_class = class.clone().unwrap_or_default();
        spec.runtime_class_name = provider.runtime.clone().unwrap_or_default();
        spec.isolation = provider.isolation.clone().unwrap_or_default();
        spec.termination_grace_period_seconds = Some(0);
        let memory_of = |memory: &str| {
            Some(v1::ResourceList { memory: memory.to_owned(), ..Default::default() })
        };
        for container in &mut spec.containers {
            "IfNotPresent".clone_into(&mut container.image_pull_policy);
            // Sandboxes are idle most of the time, so they request little memory.
            container.resources =
                Some(v1::Resources { requests: memory_of("16Mi"), limits: memory_of(memory) });
        }
        pod
    }
}

/// Returns the name by which the model knows a pod, if it may access it. A recreated pod has another
/// name, so that the model does not take an empty sandbox for its own.
pub(super) fn name_of(pod: &v1::Pod) -> Option<String> {
    let metadata = pod.metadata.as_ref().filter(|metadata| metadata.labels.contains_key(LABEL))?;
    let suffix = metadata.annotations.get("boss.dev/reset-id").map(|id| format!("@{id}"));
    Some(format!("{}{}", metadata.name, suffix.unwrap_or_default()))
}

/// Waits until all sandboxes are ready. Deletes all of them if one does not start.
async fn wait_until_all_ready(sandboxes: &[Sandbox]) -> Result<(), String> {
    let waits = sandboxes.iter().map(|sandbox| sandbox.wait_ready(START_TIMEOUT));
    let Some(error) = join_all(waits).await.into_iter().find_map(Result::err) else {
        return Ok(());
    };
    delete_all(sandboxes).await;
    Err(format!("the sandbox cannot start: {error}"))
}

async fn delete_all(sandboxes: &[Sandbox]) {
    join_all(sandboxes.iter().map(|sandbox| sandbox.delete(Some(0)))).await;
}

/// Formats an error and its hint for the model.
pub(super) fn error_text(error: Error) -> String {
    match error.api().and_then(boss_client::Error::hint) {
        Some(hint) => format!("{error}; {hint}"),
        None => error.to_string(),
    }
}
