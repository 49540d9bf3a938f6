//! `bossctl drain --deadline`: saves what it can from nodes that are about to disappear, and lists
//! the rest. No failure stops the other work, and nothing is deleted that has not been saved.

use std::{cell::RefCell, cmp::Reverse, collections::BTreeMap, time::Duration};

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Client, PatchOptions, Sandbox,
    drain::{Drained, Judgement, uses_claim},
    sandbox::{self, SnapshotOptions},
};
use boss_proto::{
    hibernation::{self, Location},
    inodes,
    intent::{Reason, RunState},
    key::Key,
    kind::Kind,
    node_groups::is_daemon,
    pod_restart,
    snapshots::Phase,
    v1::{ObjectMeta, Pod, StorageSnapshot, StorageSnapshotSpec},
};
use boss_raft_state::feasible::ResourceAmounts;
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output, target, terminal};
use futures_util::{StreamExt, future::join_all, stream};
use serde_json::json;
use tokio::time::timeout;

use super::{
    decide, evict, key_of, list_pods,
    moves::{CONCURRENT_MOVES_MAX, FailedMove, move_away},
    snapshots,
};
use crate::cordon::{self, Scheduling};

/// The last fifth of the time, and at most this much, is for listing what is left.
const REPORT_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a sandbox that found no room stays in the queue. Without a timeout, it would wait only
/// for the node that stores it.
const RESUME_TIMEOUT_SECONDS: u32 = 3_600;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The evacuation of one node.
struct Evacuation<'a> {
    node: String,
    args: &'a args::Drain,
    session: &'a Session,
    /// When the saving ends, on the monotonic clock.
    deadline: Duration,
    /// Why objects have stayed, and which part of them is saved.
    notes: RefCell<BTreeMap<Key, Vec<String>>>,
}

pub(super) async fn run(
    args: &args::Drain,
    time: Duration,
    session: &Session,
) -> Result<Exit, Failure> {
    let end = SystemClock.monotonic().saturating_add(time);
    let deadline = end.saturating_sub(REPORT_TIME_MAX.min(time / 5));
    cordon::run(&args.cordon, session, Scheduling::Disabled).await?;
    let evacuations = args.cordon.nodes.iter().map(|node| async move {
        let node = target::named(Kind::Node, node)?;
        let evacuation = Evacuation { node, args, session, deadline, notes: RefCell::default() };
        if let Ok(Err(failure)) = timeout(until(deadline), Box::pin(evacuation.save())).await {
            terminal::note(&failure.to_string());
        }
        evacuation.list_losses(end).await
    });
    let losses: usize = join_all(evacuations).await.into_iter().sum::<Result<_, Failure>>()?;
    let nodes = args.cordon.nodes.join(", ");
    if losses > 0 {
        let action = format!("cannot save everything on {nodes}");
        return Err(Failure::new(Exit::Failed, action, format!("{losses} not saved"))
            .with_hint("the moves and copies that have begun continue while the node is up"));
    }
    terminal::note(&format!("{nodes} drained; everything is saved"));
    Ok(Exit::Ok)
}

impl Evacuation<'_> {
    async fn save(&self) -> Result<(), Failure> {
        let mut pods = list_pods(&self.node, self.session).await?;
        pods.retain(|pod| !is_daemon(pod));
        // Within a priority, the small ones go first, which saves the most pods.
        pods.sort_by_cached_key(|pod| {
            let spec = pod.spec.as_ref()?;
            let memory = ResourceAmounts::total_limits(spec)
                .memory
                .max(ResourceAmounts::requested(spec).memory);
            Some((Reverse(spec.priority), memory))
        });
        let (replaceable, sandboxes): (Vec<_>, Vec<_>) = pods.into_iter().partition(|pod| {
            pod_restart::workload(pod).is_some() && decide(pod, self.args) == Judgement::Delete
        });
        let save_pods = stream::iter(&sandboxes)
            .for_each_concurrent(CONCURRENT_MOVES_MAX, |pod| Box::pin(self.save_pod(pod)));
        // The claims of sandboxes move with them.
        let mut claims = self.objects().await?;
        claims.retain(|key| {
            let is_user =
                |pod| key_of(pod).namespace == key.namespace && uses_claim(pod, &key.name);
            key.kind == Kind::PersistentVolumeClaim && !sandboxes.iter().any(is_user)
        });
        let move_claims = join_all(claims.iter().map(|claim| self.move_claim(claim)));
        tokio::join!(Box::pin(self.evict(&replaceable)), save_pods, move_claims);
        snapshots::wait(std::slice::from_ref(&self.node), Some(self.deadline), self.session).await
    }

    /// Evicts the pods, and leaves half of the time for their claims.
    async fn evict(&self, pods: &[Pod]) {
        let grace_max =
            u32::try_from(until(self.deadline).as_secs() / 2).unwrap_or(u32::MAX).max(1);
        let mut by_grace_period: BTreeMap<_, Vec<Pod>> = BTreeMap::new();
        for pod in pods {
            let own = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
            let seconds = self.args.grace_period.or(own).unwrap_or(grace_max).min(grace_max);
            by_grace_period.entry(seconds).or_default().push(pod.clone());
        }
        let evictions = by_grace_period.into_iter().map(|(seconds, pods)| async move {
            let args = args::Drain { grace_period: Some(seconds), ..self.args.clone() };
            evict::evict_all(&pods, &args, self.deadline, self.session).await
        });
        join_all(evictions).await;
    }

    /// Saves the whole pod, or else its files and claims.
    async fn save_pod(&self, pod: &Pod) {
        let key = key_of(pod);
        let sandbox = self.session.sandbox_of(pod);
        match relocate(&sandbox, &self.session.client).await {
            Ok(outcome) => return terminal::print(&format!("pods/{} {outcome}\n", key.name)),
            Err(error) => self.note(&key, error.to_string()),
        }
        let files = async {
            let name = snapshot_name(&key);
            match sandbox.snapshot(&name, SnapshotOptions::default()).await {
                Ok(_) => self.note(&key, format!("its files are in podsnapshots/{name}")),
                Err(error) => self.note(&key, format!("no snapshot of its files: {error}")),
            }
        };
        let claims = pod.spec.iter().flat_map(boss_proto::references::claims);
        let claims =
            claims.map(|name| Key::new(Kind::PersistentVolumeClaim, &*key.namespace, name));
        // A claim that several pods share needs only one snapshot.
        let claims = claims.filter(|claim| !self.notes.borrow().contains_key(claim));
        let claims = claims.inspect(|claim| self.note(claim, format!("pod {} uses it", key.name)));
        tokio::join!(files, join_all(claims.map(|claim| self.snapshot_claim(claim))));
    }

    async fn move_claim(&self, key: &Key) {
        match self.session.client.move_claim(&key.namespace, &key.name, None).await {
            Ok(node) => {
                terminal::print(&format!("persistentvolumeclaims/{} moved to {node}\n", key.name))
            }
            Err(error) => {
                self.note(key, error.to_string());
                self.snapshot_claim(key.clone()).await;
            }
        }
    }

    async fn snapshot_claim(&self, key: Key) {
        let snapshots = self.session.client.api::<StorageSnapshot>(&*key.namespace);
        let name = snapshot_name(&key);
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

    fn note(&self, key: &Key, text: String) {
        self.notes.borrow_mut().entry(key.clone()).or_default().push(text);
    }

    async fn objects(&self) -> Result<Vec<Key>, Failure> {
        let objects = self.session.client.objects_only_on(&self.node).await;
        objects.map_err(|error| {
            Failure::from_client(format!("cannot list the data on {}", self.node), &error)
        })
    }

    /// Prints what is still only on the node, and returns the number of lines.
    async fn list_losses(&self, end: Duration) -> Result<usize, Failure> {
        let files = timeout(until(end), self.session.client.files_only_on(&self.node, Drained::No));
        let (objects, files) = tokio::join!(self.objects(), files);
        let notes = self.notes.take();
        let describe = |key: Key| match notes.get(&key) {
            Some(notes) => format!("{key}: {}", notes.join("; ")),
            None if until(self.deadline).is_zero() => format!("{key}: the time ran out"),
            None => format!("{key}: no other node has a copy"),
        };
        let mut losses: Vec<String> = objects?.into_iter().map(describe).collect();
        match files {
            Ok(Ok(files)) => losses.extend(files),
            Ok(Err(error)) => {
                losses.push(format!("any imported images and released volumes: {error}"))
            }
            Err(_elapsed) => losses.push(
                "any imported images and released volumes: the disk was not checked in time"
                    .to_owned(),
            ),
        }
        for loss in &losses {
            terminal::print(&format!("not saved from {}: {}\n", self.node, output::clean(loss)));
        }
        Ok(losses.len())
    }
}

/// Takes the pod off its node with its memory, and says where it is now. If no node has room to run
/// it, it is hibernated, and then needs only disk space or the bucket.
async fn relocate(sandbox: &Sandbox, client: &Client) -> Result<String, sandbox::Error> {
    let node_of = |pod: Pod| pod.spec.unwrap_or_default().node_name;
    let is_unschedulable = |failed: &FailedMove| failed.reason == Reason::Unschedulable.as_str();
    let automatic = sandbox.clone().field_manager(inodes::DRAIN_FIELD_MANAGER);
    let was_running = match move_away(&automatic).await {
        Err(failed) if is_unschedulable(&failed) => {
            match hibernation::run_state(&sandbox.pod().await?) {
                Some(RunState::Stopped) => return Err(failed.error),
                state => state == Some(RunState::Running),
            }
        }
        moved => return Ok(format!("moved to {}", node_of(moved.map_err(|failed| failed.error)?))),
    };
    automatic.hibernate(None).await?;
    // This move also refuses a pod that relies on inode numbers, which the bucket would change too.
    match move_away(&automatic).await {
        Err(failed)
            if is_unschedulable(&failed) || hibernation::is_in_bucket(&sandbox.pod().await?) =>
        {
            sandbox.hibernate(Some(Location::Bucket)).await?;
            Ok("hibernated into the bucket".to_owned())
        }
        moved => {
            let node = node_of(moved.map_err(|failed| failed.error)?);
            // Otherwise queued pods would take every free place, and each wake would fail.
            let request = json!({ "resume": true, "timeoutSeconds": RESUME_TIMEOUT_SECONDS });
            let resume = json!({ "spec": { "queue": request } });
            let options = PatchOptions::default();
            if was_running && let Err(error) = client.patch(sandbox.key(), &resume, &options).await
            {
                terminal::note(&format!(
                    "warning: cannot queue {} to resume: {error}",
                    sandbox.key()
                ));
            }
            Ok(format!("hibernated and moved to {node}"))
        }
    }
}

fn snapshot_name(source: &Key) -> String {
    let prefix = source.name.replace('.', "-");
    format!("{prefix:.40}-drain-{:06x}", SystemClock.random_u64() & 0xff_ffff)
}

fn until(deadline: Duration) -> Duration {
    deadline.saturating_sub(SystemClock.monotonic())
}
