//! Reports per-pod network warnings to the engine: blocked connections, unknown hosts, and networks
//! that must be released.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use boss_base::tasks::OnExit;
use boss_node_host::pod_network::DOMAIN;
use boss_proto::ids::Uid;
use tokio::sync::mpsc;

use super::{Networks, Problem, attempts::Attempt, upstream};

/// The interval between checks.
const INTERVAL: Duration = Duration::from_secs(5);
/// The capacity of the queue of warnings.
const WARNINGS_MAX: usize = 64;

/// A warning about a pod's network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// The affected pod.
    pub pod: Uid,
    /// The reason for the event.
    pub reason: &'static str,
    /// The problem, and what to do.
    pub message: String,
    /// The pod must stop its containers and release its network. The warning repeats until it has.
    pub must_restart: bool,
}

impl Networks {
    /// Spawns the task that reports blocked connections and pods that must release their networks,
    /// and that applies changed egress rules.
    pub fn watch_warnings(&self) -> mpsc::Receiver<Warning> {
        let (sender, receiver) = mpsc::channel(WARNINGS_MAX);
        let networks = self.clone();
        let token = self.0.settings.tasks.token();
        self.0.settings.tasks.spawn("network upkeep", OnExit::Log, async move {
            let upkeep =
                async { tokio::join!(networks.report_warnings(sender), networks.run_updates()) };
            token.run_until_cancelled_owned(upkeep).await;
        });
        receiver
    }

    async fn report_warnings(&self, sender: mpsc::Sender<Warning>) {
        let mut reported = BTreeSet::new();
        loop {
            let warnings = tokio::select! {
                () = self.0.range_change.notified() => self.restart_warnings(),
                () = tokio::time::sleep(INTERVAL) => {
                    if self.pod_cidr().is_none() {
                        continue;
                    }
                    [self.new_blocked_connections(&mut reported).await, self.unknown_hosts().await].concat()
                }
            };
            for warning in warnings {
                if sender.send(warning).await.is_err() {
                    return;
                }
            }
        }
    }

    fn restart_warnings(&self) -> Vec<Warning> {
        let state = self.0.lock();
        let Some(message) = state.problems.get(&Problem::PodCidrConflict) else {
            return Vec::new();
        };
        let warning = |pod: &Uid| Warning {
            pod: pod.clone(),
            reason: "SandboxChanged",
            message: message.clone(),
            must_restart: true,
        };
        state.assignments.keys().map(warning).collect()
    }

    async fn new_blocked_connections(&self, reported: &mut BTreeSet<Attempt>) -> Vec<Warning> {
        let shared = std::sync::Arc::clone(&self.0);
        let tasks = &self.0.settings.tasks;
        let read = tasks
            .run_blocking("network refusals", move || {
                shared.remove_unused_logs();
                shared.log_connections()
            })
            .await;
        // The table may be missing until the next reconciliation.
        let Ok(Ok(current)) = read else { return Vec::new() };
        let warning = |blocked: &Attempt| {
            let pod = self.0.pod_at(blocked.pod)?;
            Some(Warning {
                pod,
                reason: "ConnectionRefused",
                message: blocked.message(),
                must_restart: false,
            })
        };
        let warnings = current.difference(reported).filter_map(warning).collect();
        *reported = current;
        warnings
    }

    /// Checks the egress hosts of pods that started since the last round. The pods run regardless:
    /// a name may resolve later.
    async fn unknown_hosts(&self) -> Vec<Warning> {
        let mut pods_by_name = BTreeMap::<String, Vec<Uid>>::new();
        let unchecked = std::mem::take(&mut self.0.lock().unchecked_hosts);
        let needs_check = |name: &str| !name.starts_with('*') && !self.is_cluster_name(name);
        for (pod, name) in unchecked.into_iter().filter(|(_, name)| needs_check(name)) {
            pods_by_name.entry(name).or_default().push(pod);
        }
        let mut warnings = Vec::new();
        for (name, pods) in pods_by_name {
            match upstream::name_exists(&name).await {
                Some(true) => continue,
                Some(false) => {}
                // The resolver is unresponsive, and each further name would delay the round as
                // long.
                None => break,
            }
            let message = format!(
                "spec.network.egress names the host {name}, which the node's resolver does not know: correct the name, or allow \
                 its address"
            );
            let warning = |pod| Warning {
                pod,
                reason: "UnknownHost",
                message: message.clone(),
                must_restart: false,
            };
            warnings.extend(pods.into_iter().map(warning));
        }
        warnings
    }

    /// Whether the name belongs to the cluster, and so is never sent to the host's resolver.
    fn is_cluster_name(&self, name: &str) -> bool {
        let state = self.0.lock();
        let mut services =
            state.services.iter().flatten().filter_map(|service| service.metadata.as_ref());
        let prefix = format!("{name}.");
        name.ends_with(DOMAIN)
            || services.any(|metadata| {
                format!("{}.{}.{DOMAIN}.", metadata.name, metadata.namespace).starts_with(&prefix)
            })
    }
}
