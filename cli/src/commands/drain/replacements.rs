//! Waits until the workloads of evicted pods have as many ready pods as before, so that the next node can be drained.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use boss_client::{Error, Query};
use boss_proto::{
    intent::PodPhase,
    key::Key,
    kind::Kind,
    object::Resource,
    selector,
    v1::{Condition, Pod},
};

use super::key_of;
use crate::{
    failure::{Exit, Failure},
    session::Session,
    terminal,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The workloads that lose a ready pod, with their pods before the drain.
pub(super) struct Replacements(BTreeMap<Key, Replicas>);

impl Replacements {
    /// Counts the pods of the workloads that `leaving` belong to.
    pub(super) async fn expect(leaving: &[Pod], session: &Session) -> Self {
        let keys: BTreeSet<Key> =
            leaving.iter().filter(|pod| is_ready(pod)).filter_map(owner).collect();
        let mut workloads = BTreeMap::new();
        for key in keys {
            match Replicas::of(&key, session).await {
                Ok(replicas) => drop(workloads.insert(key, replicas)),
                Err(Error::NotFound(_)) => {}
                Err(error) => terminal::note(&format!("warning: not waiting for {key}: {error}")),
            }
        }
        Self(workloads)
    }

    /// A replacement that fits no node is reported and not waited for: the last node of a cluster can be drained too.
    pub(super) async fn wait(self, deadline: Duration, session: &Session) -> Result<(), Failure> {
        for (key, before) in self.0 {
            let what = format!("waiting for the new pods of {key}");
            terminal::waiting(&what, wait_for(&key, &before, deadline, session)).await?;
        }
        Ok(())
    }
}

async fn wait_for(
    key: &Key,
    before: &Replicas,
    deadline: Duration,
    session: &Session,
) -> Result<(), Failure> {
    let what = || format!("the pods are evicted, but {key} has not recovered");
    loop {
        let replicas = match Replicas::of(key, session).await {
            Err(Error::NotFound(_)) => return Ok(()),
            replicas => replicas.map_err(|error| Failure::from_client(what(), &error))?,
        };
        // A pod that was not ready before the drain may never be.
        let is_starting = !replicas.starting.is_subset(&before.starting);
        let count = |it: &Replicas| it.ready + it.starting.len();
        if !is_starting
            && replicas.ready >= before.ready.min(replicas.wanted)
            && count(&replicas) >= count(before).min(replicas.wanted)
        {
            return Ok(());
        }
        if let Some(why) = replicas.unschedulable.filter(|_| !is_starting) {
            terminal::note(&format!("warning: {why}"));
            return Ok(());
        }
        if SystemClock.monotonic() >= deadline {
            let why = format!("{} of its {} pods are ready", replicas.ready, replicas.wanted);
            let next = format!("bossctl -n {} get pods shows which is not", key.namespace);
            return Err(Failure::new(Exit::Unavailable, what(), why).or_next(next));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The pods of one workload, counted.
struct Replicas {
    wanted: usize,
    ready: usize,
    /// The uids of the pods that have a node, or may yet get one, and are not ready.
    starting: BTreeSet<String>,
    /// The first pod that fits no node, and why.
    unschedulable: Option<String>,
}

impl Replicas {
    async fn of(key: &Key, session: &Session) -> Result<Self, Error> {
        let workload = session.client.get(key).await?;
        let labels = selector::of_workload(workload.selector()).unwrap_or_default().to_string();
        let query = Query::all(Kind::Pod).in_namespace(&*key.namespace).labels(labels);
        let listed = session.client.list(&query).await?;
        let wanted = workload.replicas().unwrap_or_default() as usize;
        let mut replicas =
            Self { wanted, ready: 0, starting: BTreeSet::new(), unschedulable: None };
        let pods = listed.objects.iter().filter_map(Pod::from_object);
        for pod in pods.filter(|pod| owner(pod).as_ref() == Some(key) && is_active(pod)) {
            match condition(pod, "PodScheduled").filter(|it| it.status == "False") {
                Some(refusal) => {
                    let why = || format!("{} fits no node: {}", key_of(pod), refusal.message);
                    replicas.unschedulable.get_or_insert_with(why);
                }
                None if is_ready(pod) => replicas.ready += 1,
                None => replicas.starting.extend(pod.metadata().map(|it| it.uid.clone())),
            }
        }
        Ok(replicas)
    }
}

/// The pod's controller, if that keeps a number of replicas.
fn owner(pod: &Pod) -> Option<Key> {
    let metadata = pod.metadata.as_ref()?;
    let owner = metadata.owner_references.iter().find(|owner| owner.controller)?;
    let kind = owner.kind.parse::<Kind>().ok().filter(|kind| kind.has_scale())?;
    Some(Key::new(kind, &*metadata.namespace, &*owner.name))
}

fn is_active(pod: &Pod) -> bool {
    let is_deleted = pod.metadata.as_ref().is_some_and(|it| it.deletion_timestamp.is_some());
    !is_deleted && !PodPhase::of(pod).is_terminal()
}

fn is_ready(pod: &Pod) -> bool {
    PodPhase::of(pod) == PodPhase::Running
        && condition(pod, "Ready").is_none_or(|ready| ready.status == "True")
}

fn condition<'a>(pod: &'a Pod, name: &str) -> Option<&'a Condition> {
    pod.status.as_ref()?.conditions.iter().find(|condition| condition.r#type == name)
}
