//! Delivers the values of pods' credentials to the node's proxy, and keeps them current. A sandbox
//! gets only placeholders and a CA certificate.

mod resolve;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::Client;
use boss_node_network::{Networks, proxy::ca};
use boss_node_services::{
    ConfigError,
    objects::{self, FetchedObjects, Start},
};
use boss_proto::{credentials, ids::Uid, key::Key, v1};
use boss_sandbox::{Spec, Workload};
use futures_util::future::join_all;
use tokio::sync::Notify;

/// Agents may not watch Secrets, so they poll them.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The leader creates a namespace's CA key while its first pod with credentials is scheduled.
const CA_RETRY_DELAY: Duration = Duration::from_millis(20);
const CA_RETRIES: usize = 50;
const CONCURRENT_READS_MAX: usize = 16;
const CERTIFICATES_MAX: usize = 256;

/// The pods of this node that use the proxy. Clones share them.
#[derive(Clone)]
pub struct Credentials {
    client: Client,
    /// `None` on a node without pod networks.
    networks: Option<Networks>,
    state: Arc<Mutex<State>>,
    /// Notified when the spec of a pod has changed.
    changed: Arc<Notify>,
}

#[derive(Default)]
struct State {
    pods: BTreeMap<Uid, v1::Pod>,
    secrets: FetchedObjects,
    /// CA certificates by key and domains. A fork that gets its source's has nothing to install.
    certificates: BTreeMap<(String, BTreeSet<String>), String>,
}

impl Credentials {
    /// Creates the set with no pods, and spawns the task that refreshes their values.
    pub(crate) fn start(client: Client, networks: Option<Networks>, tasks: &Tasks) -> Self {
        let credentials = Self { client, networks, state: Arc::default(), changed: Arc::default() };
        let (refresher, token) = (credentials.clone(), tasks.token());
        tasks.spawn("credentials", OnExit::Log, async move {
            token.run_until_cancelled(Box::pin(refresher.run())).await;
        });
        credentials
    }

    /// Records the latest spec of a pod that uses the proxy, or once did. Only the pod watch may
    /// call this: generations cannot order specs, because a restore from a backup lowers them.
    pub(crate) fn track(&self, pod: &v1::Pod) {
        let uid = resolve::uid(pod);
        let mut state = self.lock();
        let is_new = match state.pods.get(&uid) {
            Some(known) => known.spec != pod.spec,
            None => pod.spec.as_ref().is_some_and(credentials::needs_proxy),
        };
        if is_new {
            if self.networks.as_ref().is_some_and(|networks| networks.addresses(&uid).is_some()) {
                self.changed.notify_one();
            }
            state.pods.insert(uid, pod.clone());
        }
    }

    /// Forgets a deleted pod.
    pub(crate) fn forget(&self, uid: &Uid) {
        self.lock().pods.remove(uid);
    }

    /// Reads the values for a pod that is about to start.
    pub(crate) async fn read(&self, pod: &v1::Pod) -> Result<(), ConfigError> {
        self.fetch(resolve::secrets(pod)).await?;
        let Some(ca) = resolve::ca_secret(pod) else { return Ok(()) };
        for _ in 0..CA_RETRIES {
            if self.lock().secrets.get(&ca).is_some_and(Option::is_some) {
                break;
            }
            tokio::time::sleep(CA_RETRY_DELAY).await;
            self.fetch(vec![ca.clone()]).await?;
        }
        Ok(())
    }

    /// Gives a container its placeholders and the CA certificate. A new one needs all values,
    /// while one that wakes gets 503 for those that are missing, as if it had kept running.
    pub(crate) fn add_to_spec(
        &self,
        pod: &v1::Pod,
        spec: &mut Spec,
        start: Start,
    ) -> Result<(), ConfigError> {
        let Some(pod_spec) = pod.spec.as_ref().filter(|spec| credentials::needs_proxy(spec)) else {
            return Ok(());
        };
        let config = resolve::config(pod, &self.lock().secrets);
        let login_problem = config.upstream.and_then(|upstream| upstream.problem);
        if let Some(problem) =
            config.rules.iter().find_map(|rule| rule.problem.clone()).or(login_problem)
            && start == Start::New
        {
            return Err(ConfigError::Proxy(problem));
        }
        if let Workload::Container(container) = &mut spec.workload
            && !config.rules.is_empty()
        {
            let hosts = config.rules.iter().flat_map(|rule| &rule.hosts);
            let domains = hosts.map(|(name, _)| name.trim_start_matches("*.").to_owned()).collect();
            container.trusted_ca = self.certificate(config.ca_key, domains)?;
            let variables = resolve::variables(pod_spec);
            container.sudo_variables = variables.keys().cloned().collect();
            // The container's own variables win, and may refer to these.
            spec.env.splice(..0, variables);
        }
        Ok(())
    }

    /// Configures the proxy for a pod that has got its network.
    pub(crate) async fn deliver(&self, pod: &v1::Pod) -> Result<(), ConfigError> {
        let uid = resolve::uid(pod);
        let Some(networks) = self.networks.as_ref().filter(|_| self.lock().pods.contains_key(&uid))
        else {
            return Ok(());
        };
        let failed = |error: std::io::Error| ConfigError::Proxy(error.to_string());
        self.write(networks, &uid).map_err(failed)?;
        networks.start_proxy().await.map_err(failed)
    }

    /// Applies a change of a running pod.
    pub async fn sync(&self, pod: &v1::Pod) -> Result<(), ConfigError> {
        self.read(pod).await?;
        self.deliver(pod).await
    }

    fn certificate(&self, key: String, domains: BTreeSet<String>) -> Result<String, ConfigError> {
        let certificates = &mut self.lock().certificates;
        let id = (key, domains);
        if let Some(certificate) = certificates.get(&id) {
            return Ok(certificate.clone());
        }
        let certificate = ca::certificate(&id.0, &id.1).map_err(|_| {
            ConfigError::Proxy("the servers have not created the namespace's CA key yet".to_owned())
        })?;
        if certificates.len() >= CERTIFICATES_MAX {
            certificates.clear();
        }
        certificates.insert(id, certificate.clone());
        Ok(certificate)
    }

    /// Reads Secrets. One that cannot be read keeps its last value.
    async fn fetch(&self, keys: Vec<Key>) -> Result<(), ConfigError> {
        let mut result = Ok(());
        for keys in keys.chunks(CONCURRENT_READS_MAX) {
            let mut reads = Vec::new();
            for key in keys {
                reads.push(objects::read_one(&self.client, key));
            }
            let contents = join_all(reads).await;
            for (key, content) in keys.iter().zip(contents) {
                match content {
                    Ok(content) => drop(self.lock().secrets.insert(key.clone(), content)),
                    Err(error) => result = Err(error),
                }
            }
        }
        result
    }

    fn write(&self, networks: &Networks, uid: &Uid) -> std::io::Result<()> {
        // The lock keeps an older spec from being written after a newer one.
        let state = self.lock();
        // Until a restarted agent has read the Secrets, the previous agent's file stays.
        let is_read = |pod: &&v1::Pod| {
            resolve::secrets(pod).iter().all(|key| state.secrets.contains_key(key))
        };
        let Some(pod) = state.pods.get(uid).filter(is_read) else { return Ok(()) };
        networks.configure_proxy(uid, resolve::config(pod, &state.secrets))
    }

    /// Reads may wait for a server, which must not delay a restart of the proxy.
    async fn run(&self) {
        let Some(networks) = &self.networks else { return };
        tokio::join!(self.refresh(networks), networks.supervise_proxy());
    }

    async fn refresh(&self, networks: &Networks) {
        loop {
            let _ = tokio::time::timeout(REFRESH_INTERVAL, self.changed.notified()).await;
            let (uids, keys) = self.in_use(networks);
            if let Err(error) = self.fetch(keys).await {
                tracing::debug!(%error, "cannot refresh a credential; keeping its value");
            }
            for uid in &uids {
                if let Err(error) = self.write(networks, uid) {
                    tracing::warn!(pod = %uid, %error, "cannot update the pod's credentials");
                }
            }
        }
    }

    /// Returns the pods that have a network and their Secrets, and drops the Secrets of deleted pods.
    fn in_use(&self, networks: &Networks) -> (Vec<Uid>, Vec<Key>) {
        let mut state = self.lock();
        let referenced: BTreeSet<Key> = state.pods.values().flat_map(resolve::secrets).collect();
        state.secrets.retain(|key, _| referenced.contains(key));
        let uids: Vec<Uid> =
            state.pods.keys().filter(|uid| networks.addresses(uid).is_some()).cloned().collect();
        let keys: BTreeSet<Key> =
            uids.iter().flat_map(|uid| resolve::secrets(&state.pods[uid])).collect();
        (uids, keys.into_iter().collect())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
