//! A drain with a deadline: saves what it can from a node that is about to disappear, and lists the
//! rest. No failure stops the other work, and nothing is deleted that has not been saved.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_proto::{
    drains::FailureReason,
    hibernation::{self, Location},
    inodes,
    intent::{Reason, RunState},
    key::Key,
    kind::Kind,
    node_groups::is_daemon,
    pod_restart,
    quantity::Bytes,
    queue, references,
    snapshots::Phase,
    v1::{NodeDrainFailure as Failure, ObjectMeta, Pod, StorageSnapshot, StorageSnapshotSpec},
};
use futures_util::{FutureExt, StreamExt, future::join_all, stream};
use serde_json::json;
use tokio::time::timeout;

use super::{
    Drained, Judgement,
    moves::{CONCURRENT_MOVES_MAX, describe, move_away},
    plan::{judge, key_of},
    procedure::{Drain, POLL_INTERVAL, failed, failure},
    uses_claim,
};
use crate::{
    PatchOptions,
    sandbox::{self, SnapshotOptions},
};

/// The last fifth of the time, and at most this much, is for listing what is left.
const REPORT_TIME_MAX: Duration = Duration::from_secs(5);

/// The saving of one node's pods and claims.
struct Evacuation<'a> {
    /// Its deadline is the end of the saving.
    drain: Drain<'a>,
    /// Why objects have stayed, and which part of them is saved.
    notes: Mutex<BTreeMap<Key, Vec<String>>>,
}

impl Drain<'_> {
    /// Runs a drain that has `time` left.
    pub(super) async fn evacuate(self, time: Duration) -> Result<(), Failure> {
        let deadline = self.deadline.saturating_sub(REPORT_TIME_MAX.min(time / 5));
        let evacuation = Evacuation { drain: Drain { deadline, ..self }, notes: Mutex::default() };
        let saving = timeout(evacuation.drain.remaining(), Box::pin(evacuation.save()));
        if let Ok(Err(Failure { action, message, .. })) = saving.await {
            self.note(format!("warning: {action}: {message}"));
        }
        let losses = Box::pin(evacuation.losses(self.remaining())).await?;
        losses.iter().for_each(|loss| self.print(format!("not saved from {}: {loss}", self.node)));
        if losses.is_empty() {
            return Ok(());
        }
        let action = format!("cannot save everything on {}", self.node);
        let hint = "the moves and copies that have begun continue while the node is up";
        Err(failure(FailureReason::Failed, &action, &format!("{} not saved", losses.len()), hint))
    }
}

impl Evacuation<'_> {
    async fn save(&self) -> Result<(), Failure> {
        let Drain { client, node, request, .. } = self.drain;
        let pods = client.pods_on(node).await;
        let mut pods = pods.map_err(|error| failed(&self.drain.action(), &error))?;
        pods.retain(|pod| !is_daemon(pod));
        // Within a priority, the small ones go first, which saves the most pods.
        pods.sort_by_cached_key(|pod| Some((Reverse(pod.spec.as_ref()?.priority), memory(pod))));
        let (replaceable, sandboxes): (Vec<_>, Vec<_>) = pods.into_iter().partition(|pod| {
            pod_restart::workload(pod).is_some() && judge(pod, request) == Judgement::Delete
        });
        let saves: Vec<_> = sandboxes.iter().map(|pod| self.save_pod(pod).boxed()).collect();
        let save_pods = stream::iter(saves).buffer_unordered(CONCURRENT_MOVES_MAX).count();
        // The claims of sandboxes move with them.
        let mut claims = self.objects().await?;
        claims.retain(|key| {
            let is_user =
                |pod| key_of(pod).namespace == key.namespace && uses_claim(pod, &key.name);
            key.kind == Kind::PersistentVolumeClaim && !sandboxes.iter().any(is_user)
        });
        let moves: Vec<_> = claims.into_iter().map(|key| self.move_claim(key).boxed()).collect();
        tokio::join!(self.evict(replaceable).boxed(), save_pods, join_all(moves));
        self.drain.wait_for_copies().await
    }

    /// Evicts the pods, and leaves half of the time for their claims.
    async fn evict(&self, pods: Vec<Pod>) {
        let drain = &self.drain;
        let grace_max = u32::try_from(drain.remaining().as_secs() / 2).unwrap_or(u32::MAX).max(1);
        let mut by_grace_period: BTreeMap<_, Vec<Pod>> = BTreeMap::new();
        for pod in pods {
            let own = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
            let seconds = drain.request.grace_period_seconds.or(own).unwrap_or(grace_max);
            by_grace_period.entry(seconds.min(grace_max)).or_default().push(pod);
        }
        let mut evictions = Vec::new();
        for (seconds, pods) in &by_grace_period {
            evictions.push(drain.evict(pods, Some(*seconds)).boxed());
        }
        for result in join_all(evictions).await {
            if let Err(Failure { action, message, .. }) = result {
                drain.note(format!("warning: {action}: {message}"));
            }
        }
    }

    /// Saves the whole pod, or else its files and claims.
    async fn save_pod(&self, pod: &Pod) {
        let key = key_of(pod);
        match Box::pin(self.relocate(pod)).await {
            Ok(outcome) => return self.drain.print(format!("pods/{} {outcome}", key.name)),
            Err(sandbox::Error::NotFound(_)) => return,
            Err(error) => self.note(&key, error.to_string()),
        }
        let files = async {
            let name = self.snapshot_name(&key);
            match self.drain.sandbox(pod).snapshot(&name, SnapshotOptions::default()).await {
                Ok(_) => self.note(&key, format!("its files are in podsnapshots/{name}")),
                Err(error) => self.note(&key, format!("no snapshot of its files: {error}")),
            }
        };
        let mut snapshots = vec![files.boxed()];
        for name in pod.spec.as_ref().map(references::claims).unwrap_or_default() {
            let claim = Key::new(Kind::PersistentVolumeClaim, &*key.namespace, name);
            // A claim that several pods share needs only one snapshot.
            if !self.notes().contains_key(&claim) {
                self.note(&claim, format!("pod {} uses it", key.name));
                snapshots.push(self.snapshot_claim(claim).boxed());
            }
        }
        join_all(snapshots).await;
    }

    /// Takes the pod off its node with its memory, and says where it is now. If no node can take it,
    /// it needs the bucket.
    async fn relocate(&self, pod: &Pod) -> Result<String, sandbox::Error> {
        let sandbox = self.drain.sandbox(pod);
        let state = match move_away(&sandbox).await {
            Ok(moved) => return Ok(describe(&moved)),
            Err(failed) => match hibernation::run_state(&sandbox.pod().await?) {
                Some(RunState::Stopped) => return Err(failed.error),
                state if failed.reason == Reason::Unschedulable.as_str() => state,
                _ => return Err(failed.error),
            },
        };
        let sandbox = sandbox.field_manager(inodes::DRAIN_FIELD_MANAGER);
        sandbox.hibernate(None).await?;
        // This move refuses a pod that relies on inode numbers, which the bucket would change too. It
        // also finds a node where the servers are too old to queue a pod in its move.
        let outcome = match move_away(&sandbox).await {
            Ok(moved) => format!("hibernated and {}", describe(&moved)),
            Err(failed)
                if failed.reason == Reason::Unschedulable.as_str()
                    || hibernation::is_in_bucket(&sandbox.pod().await?) =>
            {
                sandbox.hibernate(Some(Location::Bucket)).await?;
                "hibernated into the bucket".to_owned()
            }
            Err(failed) => return Err(failed.error),
        };
        // Otherwise queued pods would take every free place, and each wake would fail.
        let request = json!({ "resume": true, "timeoutSeconds": queue::DRAIN_TIMEOUT_SECONDS });
        let (key, resume) = (key_of(pod), json!({ "spec": { "queue": request } }));
        if state == Some(RunState::Running)
            && let Err(error) =
                self.drain.client.patch(&key, &resume, &PatchOptions::default()).await
        {
            self.drain.note(format!("warning: cannot queue {key} to resume: {error}"));
        }
        Ok(outcome)
    }

    async fn move_claim(&self, key: Key) {
        match self.drain.client.move_claim(&key.namespace, &key.name, None).await {
            Ok(node) => {
                self.drain.print(format!("persistentvolumeclaims/{} moved to {node}", key.name));
            }
            Err(error) => {
                self.note(&key, error.to_string());
                self.snapshot_claim(key).await;
            }
        }
    }

    async fn snapshot_claim(&self, key: Key) {
        let snapshots = self.drain.client.api::<StorageSnapshot>(&*key.namespace);
        let name = self.snapshot_name(&key);
        let metadata = ObjectMeta {
            namespace: key.namespace.clone(),
            name: name.clone(),
            ..ObjectMeta::default()
        };
        let spec = StorageSnapshotSpec { claim_name: key.name.clone(), ..Default::default() };
        let new =
            StorageSnapshot { metadata: Some(metadata), spec: Some(spec), ..Default::default() };
        let mut current = snapshots.create(new).await;
        let note = loop {
            let status = match current {
                Ok(snapshot) => snapshot.status.unwrap_or_default(),
                Err(error) => break format!("no snapshot: {error}"),
            };
            match status.phase.parse() {
                Ok(Phase::Ready) => break format!("its files are in storagesnapshots/{name}"),
                Ok(Phase::Failed | Phase::Lost) => {
                    break format!("no snapshot: {}", status.message);
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
            current = snapshots.get(&name).await;
        };
        self.note(&key, note);
    }

    fn snapshot_name(&self, source: &Key) -> String {
        let prefix = source.name.replace('.', "-");
        format!("{prefix:.40}-drain-{:06x}", self.drain.client.clock().random_u64() & 0xff_ffff)
    }

    fn notes(&self) -> MutexGuard<'_, BTreeMap<Key, Vec<String>>> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, key: &Key, text: String) {
        self.notes().entry(key.clone()).or_default().push(text);
    }

    async fn objects(&self) -> Result<Vec<Key>, Failure> {
        let Drain { client, node, .. } = self.drain;
        let objects = Box::pin(client.objects_only_on(node)).await;
        objects.map_err(|error| failed(&format!("cannot list the data on {node}"), &error))
    }

    /// Describes what is still only on the node.
    async fn losses(&self, time: Duration) -> Result<Vec<String>, Failure> {
        let files = timeout(time, self.drain.client.files_only_on(self.drain.node, Drained::No));
        let (objects, files) = tokio::join!(self.objects(), files);
        let notes = self.notes();
        let describe = |key: Key| match notes.get(&key) {
            Some(notes) => format!("{key}: {}", notes.join("; ")),
            None if self.drain.remaining().is_zero() => format!("{key}: the time ran out"),
            None => format!("{key}: no other node has a copy"),
        };
        let mut losses: Vec<String> = objects?.into_iter().map(describe).collect();
        let unchecked = "any imported images and released volumes";
        match files {
            Ok(Ok(files)) => losses.extend(files),
            Ok(Err(error)) => losses.push(format!("{unchecked}: {error}")),
            Err(_elapsed) => losses.push(format!("{unchecked}: the disk was not checked in time")),
        }
        Ok(losses)
    }
}

/// Estimates the memory that a move must copy.
fn memory(pod: &Pod) -> u64 {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let of_pod = pod.spec.iter().flat_map(|spec| &spec.resources);
    let all = containers.flat_map(|container| &container.resources).chain(of_pod);
    let largest = all.filter_map(|resources| {
        let lists = resources.requests.iter().chain(&resources.limits);
        lists.filter_map(|list| list.memory.parse().ok()).map(|Bytes(bytes)| bytes).max()
    });
    largest.fold(0, u64::saturating_add)
}
