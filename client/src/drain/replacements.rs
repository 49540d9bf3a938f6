//! Waits until the workloads of evicted pods have as many ready pods as before, so that the next
//! node can be drained.

use std::collections::{BTreeMap, BTreeSet};

use boss_proto::{
    drains::FailureReason,
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    selector,
    v1::{Condition, NodeDrainFailure as Failure, Pod},
};

use super::{
    plan::key_of,
    procedure::{Drain, POLL_INTERVAL, failed, failure, is_transient},
};
use crate::{Client, Error, Query};

/// The workloads that lose a ready pod, with their replica counts before the drain.
#[derive(Default)]
pub(super) struct Replacements(BTreeMap<Key, Replicas>);

impl Replacements {
    /// Counts the pods of the workloads that own the pods to be evicted.
    pub(super) async fn add(&mut self, evicted: &[Pod], drain: &Drain<'_>) {
        let keys: BTreeSet<Key> =
            evicted.iter().filter(|pod| is_ready(pod)).filter_map(owner).collect();
        for key in keys {
            match Replicas::fetch(&key, drain.client).await {
                Ok(replicas) => _ = self.0.entry(key).or_insert(replicas),
                Err(Error::NotFound(_)) => {}
                Err(error) => drain.note(format!("warning: not waiting for {key}: {error}")),
            }
        }
    }

    /// Waits for the replacements. An unschedulable one is reported but not awaited, so that the
    /// last node of a cluster can be drained too.
    pub(super) async fn wait(self, drain: &Drain<'_>) -> Result<(), Failure> {
        for (key, before) in self.0 {
            wait_for(&key, &before, drain).await?;
        }
        Ok(())
    }
}

async fn wait_for(key: &Key, before: &Replicas, drain: &Drain<'_>) -> Result<(), Failure> {
    let action = format!("the pods are evicted, but {key} has not recovered");
    loop {
        let replicas = match Replicas::fetch(key, drain.client).await {
            Err(Error::NotFound(_)) => return Ok(()),
            Err(error) if is_transient(&error) && drain.pause(POLL_INTERVAL).await => continue,
            replicas => replicas.map_err(|error| failed(&action, &error))?,
        };
        // A pod that was not ready before the drain may never become ready.
        let is_starting = !replicas.starting.is_subset(&before.starting);
        let count = |replicas: &Replicas| replicas.ready + replicas.starting.len();
        if !is_starting
            && replicas.ready >= before.ready.min(replicas.desired)
            && count(&replicas) >= count(before).min(replicas.desired)
        {
            return Ok(());
        }
        if let Some(reason) = replicas.unschedulable.filter(|_| !is_starting) {
            drain.note(format!("warning: {reason}"));
            return Ok(());
        }
        if !drain.pause(POLL_INTERVAL).await {
            let reason = format!("{} of its {} pods are ready", replicas.ready, replicas.desired);
            let hint =
                format!("bossctl -n {} get pods shows which pods are not ready", key.namespace);
            return Err(failure(FailureReason::Timeout, &action, &reason, &hint));
        }
    }
}

/// The pod counts of one workload.
struct Replicas {
    desired: usize,
    ready: usize,
    /// The uids of the pods that are scheduled, or may still be, and are not ready.
    starting: BTreeSet<String>,
    /// A message about the first unschedulable pod.
    unschedulable: Option<String>,
}

impl Replicas {
    async fn fetch(key: &Key, client: &Client) -> Result<Self, Error> {
        let workload = client.get(key).await?;
        let labels = selector::of_workload(workload.selector()).unwrap_or_default().to_string();
        let query = Query::all(Kind::Pod).in_namespace(&*key.namespace).labels(labels);
        let listed = client.list(&query).await?;
        let desired = workload.replicas().unwrap_or_default() as usize;
        let mut replicas =
            Self { desired, ready: 0, starting: BTreeSet::new(), unschedulable: None };
        let pods = listed.objects.iter().filter_map(Pod::from_object);
        for pod in pods.filter(|pod| owner(pod).as_ref() == Some(key) && is_active(pod)) {
            match condition(pod, "PodScheduled").filter(|condition| condition.status == "False") {
                Some(unscheduled) => {
                    let message =
                        || format!("{} fits no node: {}", key_of(pod), unscheduled.message);
                    replicas.unschedulable.get_or_insert_with(message);
                }
                None if is_ready(pod) => replicas.ready += 1,
                None => {
                    replicas.starting.extend(pod.metadata().map(|metadata| metadata.uid.clone()))
                }
            }
        }
        Ok(replicas)
    }
}

/// Returns the pod's controller, if it maintains a number of replicas.
fn owner(pod: &Pod) -> Option<Key> {
    let metadata = pod.metadata.as_ref()?;
    let owner = metadata.owner_references.iter().find(|owner| owner.controller)?;
    let kind = owner.kind.parse::<Kind>().ok().filter(|kind| kind.has_scale())?;
    Some(Key::new(kind, &*metadata.namespace, &*owner.name))
}

fn is_active(pod: &Pod) -> bool {
    let is_deleted =
        pod.metadata.as_ref().is_some_and(|metadata| metadata.deletion_timestamp.is_some());
    !is_deleted && !PodPhase::of(pod).is_terminal()
}

fn is_ready(pod: &Pod) -> bool {
    PodPhase::of(pod) == PodPhase::Running
        && condition(pod, "Ready").is_none_or(|ready| ready.status == "True")
}

fn condition<'a>(pod: &'a Pod, name: &str) -> Option<&'a Condition> {
    pod.status.as_ref()?.conditions.iter().find(|condition| condition.r#type == name)
}
