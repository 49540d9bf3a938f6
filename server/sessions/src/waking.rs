//! Wakes a hibernated pod for a caller who is about to use it, and waits for pods that are waking or
//! moving. The caller may have no permission to change the pod, so the leader makes the write.

use std::time::Duration;

use boss_proto::{
    commands::NOT_RUNNING,
    hibernation::{self, Availability, LACKS_MEMORY, MovePhase},
    ids::Uid,
    inodes,
    intent::RunState,
    key::Key,
    kind::Kind,
    lifetime::{self, SUSPENDED_REFUSAL},
    peer::v1::WakePodRequest,
    raft::v1::{Caller, Operation, Update, operation::Action},
    v1::{Pod, PodMove, Preconditions},
};
use boss_raft::WatchError;
use boss_raft_state::{
    Outcome, Record, Rejection, View, WatchFilter, feasible, rbac::SERVERS_GROUP,
};
use boss_server_access::error::Error;
use boss_server_objects::{derived_pod, moves};
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tonic::Code;

use super::Sessions;

/// The longest wait for a pod that has room. Its memory may come from the bucket.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a caller waits for the leader to find another node after a failed restore.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a reader lets an evicted pod sleep, so that whatever needed its room can take it.
const EVICTION_BACKOFF: Duration = Duration::from_secs(10);
/// How often the leader repeats a wake-up after another write to the pod.
const CONFLICTS_MAX: usize = 16;
/// The annotation that repeats [`inodes::AUTOMATIC`] if the cause was memory pressure.
pub const MEMORY_PRESSURE: &str = "boss.dev/memory-pressure";
/// The name under which the leader wakes pods.
const USER: &str = "system:controller:waking";

/// What a caller does about a hibernated pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfHibernated {
    /// Wakes the pod, unless it has expired or its owner has paused it.
    Wake,
    /// Wakes any pod.
    Resume,
    /// A reader whose stream the hibernation has ended must not undo the hibernation, unless Boss has
    /// chosen it. That is only a delay.
    Fail,
}

impl IfHibernated {
    fn wakes(self, pod: &Pod, now_ms: u64) -> bool {
        match self {
            Self::Wake
                if pod
                    .spec
                    .as_ref()
                    .and_then(lifetime::expires_at_ms)
                    .is_some_and(|at_ms| at_ms <= now_ms) =>
            {
                false
            }
            // E2B's pause lifts the timeout, and only its resume sets a new one. An idle sandbox has none.
            Self::Wake => {
                hibernation::annotation(pod, boss_proto::annotations::E2B_SANDBOX).is_none()
                    || inodes::automatic_cause(pod).is_some()
            }
            Self::Resume => true,
            Self::Fail => is_evicted(pod) && Self::Wake.wakes(pod, now_ms),
        }
    }
}

/// Whether the pod was hibernated because it could not keep running, and has had no room since.
fn is_evicted(pod: &Pod) -> bool {
    inodes::automatic_cause(pod) == Some(inodes::Cause::Eviction)
        || (was_under_pressure(pod) && hibernation::restore_failure(pod) == Some(LACKS_MEMORY))
}

fn was_under_pressure(pod: &Pod) -> bool {
    let mark = hibernation::annotation(pod, MEMORY_PRESSURE);
    mark.is_some() && mark == hibernation::annotation(pod, inodes::AUTOMATIC)
}

/// Returns the sandbox id of a pod that is hibernated, waking or paused for a move.
pub fn unavailable_sandbox(view: &View, key: &Key) -> Option<String> {
    let record = view.get(key)?;
    (Availability::of(record.pod()?) != Availability::Available)
        .then(|| record.stable_uid().to_owned())
}

/// Whether a hibernated pod can run again on its node. Without a node, the scheduler decides.
pub fn fits_its_node(view: &View, record: &Record) -> bool {
    let check = || {
        let pod = record.pod()?;
        let name = record.bound_to()?;
        let node = view.get(&Key::cluster(Kind::Node, name.as_str()))?.node()?;
        let provider = &record.pod_summary()?.provider;
        let mut used = view.used_on(&name);
        used.release(pod, provider);
        Some(
            !feasible::is_halted(pod)
                || feasible::check_capacity(pod.spec.as_ref()?, node, &used, provider).is_ok(),
        )
    };
    check().unwrap_or(true)
}

impl Sessions {
    /// Returns once the sandbox is neither hibernated, waking nor paused for a move, or is gone.
    pub async fn await_available(
        &self,
        key: &Key,
        sandbox_uid: &str,
        if_hibernated: IfHibernated,
    ) -> Result<(), Error> {
        let mut waiting = self.wake_and_wait(key, sandbox_uid, if_hibernated);
        let mut was_evicted = false;
        loop {
            if let Ok(result) = tokio::time::timeout(WAIT_TIMEOUT, &mut waiting).await {
                return result;
            }
            // A pause that Boss has chosen fails no call, and the wake after it gets its full time.
            let is_evicted = self
                .deps
                .handle
                .view()
                .get(key)
                .and_then(|record| record.pod())
                .is_some_and(is_evicted);
            if !std::mem::replace(&mut was_evicted, is_evicted) && !is_evicted {
                let seconds = WAIT_TIMEOUT.as_secs();
                let message = format!("{key} has not woken after {seconds} s: see its events");
                return Err(Error::Precondition(message));
            }
        }
    }

    fn wake_and_wait<'a>(
        &'a self,
        key: &'a Key,
        sandbox_uid: &'a str,
        mut if_hibernated: IfHibernated,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let cannot_wake =
                |problem: &str| Error::Precondition(format!("{key} cannot be woken: {problem}"));
            let filter = WatchFilter {
                namespace: Some(key.namespace.clone()),
                name: Some(key.name.clone()),
                ..WatchFilter::in_kind(Kind::Pod)
            };
            // The last move before this call asked for the wake-up. A later one is its result.
            let mut earlier_move = None;
            let (mut fallback_deadline, mut retry_at) = (None, None);
            let mut was_evicted = false;
            loop {
                let view = self.deps.handle.view();
                let record =
                    view.get(key).filter(|record| record.stable_uid() == sandbox_uid).cloned();
                let mut changes = self.deps.handle.watch(filter.clone(), view.revision());
                drop(view);
                let Some(pod) = record.as_ref().and_then(|record| record.pod()) else {
                    return Ok(());
                };
                was_evicted |= is_evicted(pod);
                match Availability::of(pod) {
                    Availability::Available => return Ok(()),
                    Availability::Failed(problem) if was_evicted && problem == LACKS_MEMORY => {}
                    Availability::Pending if hibernation::active_move(pod).is_some() => {
                        fallback_deadline = None
                    }
                    Availability::Pending => {}
                    Availability::Failed(problem) if moves::needs_another_node(pod) => {
                        let deadline = *fallback_deadline
                            .get_or_insert_with(|| Instant::now() + FALLBACK_TIMEOUT);
                        match tokio::time::timeout_at(deadline, changes.next()).await {
                            Ok(Ok(_)) => continue,
                            _ => return Err(cannot_wake(&problem)),
                        }
                    }
                    Availability::Failed(problem) => return Err(cannot_wake(&problem)),
                    // The scheduler wakes a queued pod when its turn comes. After memory pressure it
                    // waits for free memory, whereas a wake makes the node hibernate idle pods.
                    Availability::Hibernated
                        if if_hibernated != IfHibernated::Resume
                            && !was_under_pressure(pod)
                            && boss_proto::queue::request(pod).is_some() => {}
                    Availability::Hibernated
                        if !if_hibernated.wakes(pod, self.deps.clock.unix_millis()) =>
                    {
                        let message = format!(
                            "{SUSPENDED_REFUSAL} and hibernated: resume it with bossctl resume"
                        );
                        return Err(Error::InSandbox {
                            code: Code::FailedPrecondition,
                            reason: NOT_RUNNING,
                            message,
                        });
                    }
                    Availability::Hibernated if if_hibernated == IfHibernated::Fail => {
                        let deadline =
                            *retry_at.get_or_insert_with(|| Instant::now() + EVICTION_BACKOFF);
                        // While there is no room, a reader keeps waiting.
                        if Instant::now() >= deadline {
                            retry_at = None;
                            self.request_wake(key, sandbox_uid).await?;
                        } else if let Ok(Err(WatchError::Closed)) =
                            tokio::time::timeout_at(deadline, changes.next()).await
                        {
                            return Err(stopping());
                        }
                        continue;
                    }
                    Availability::Hibernated => {
                        let last = hibernation::last_move(pod).cloned().unwrap_or_default();
                        let is_result =
                            *earlier_move.get_or_insert_with(|| last.id.clone()) != last.id;
                        let problem = match is_result && last.phase == MovePhase::Failed.as_str() {
                            true => Some(format!(
                                "its node is full, and the move failed: {}",
                                last.message
                            )),
                            false => self.request_wake(key, sandbox_uid).await?,
                        };
                        match problem {
                            None => {}
                            // A new call waits for room like a reader.
                            Some(_) if if_hibernated == IfHibernated::Wake && is_evicted(pod) => {
                                if_hibernated = IfHibernated::Fail;
                                continue;
                            }
                            Some(problem) => return Err(cannot_wake(&problem)),
                        }
                    }
                }
                if let Err(WatchError::Closed) = changes.next().await {
                    return Err(stopping());
                }
            }
        })
    }

    /// Asks the leader to wake the pod. Returns its reason if it cannot.
    async fn request_wake(&self, key: &Key, sandbox_uid: &str) -> Result<Option<String>, Error> {
        let leadership = *self.deps.handle.leadership().borrow();
        if leadership.is_self {
            return self.wake_as_leader(key, sandbox_uid).await;
        }
        let leader = leadership.leader.ok_or_else(no_leader)?;
        let request = WakePodRequest {
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            sandbox_uid: sandbox_uid.to_owned(),
        };
        let mut peer = self.deps.peers.client(leader).map_err(|_| no_leader())?;
        let response = peer.wake_pod(request).await.map_err(|_| no_leader())?.into_inner();
        Ok(Some(response.problem).filter(|problem| !problem.is_empty()))
    }

    /// Wakes the pod if it is hibernated, and does not wait for it. Returns the reason if it cannot.
    pub async fn wake_as_leader(
        &self,
        key: &Key,
        sandbox_uid: &str,
    ) -> Result<Option<String>, Error> {
        let term = self.leading_term().ok_or_else(no_leader)?;
        for _ in 0..CONFLICTS_MAX {
            let now_ms = self.deps.clock.unix_millis();
            let Some(operation) =
                wake_operation(&self.deps.handle.view(), key, sandbox_uid, now_ms)
            else {
                return Ok(None);
            };
            let operation = Operation { leader_term: Some(term), ..operation };
            let mut outcomes =
                self.deps.handle.propose(vec![operation]).await.map_err(|_| no_leader())?;
            match outcomes.pop() {
                Some(Outcome::Rejected(
                    Rejection::Conflict { .. }
                    | Rejection::UidMismatch { .. }
                    | Rejection::NotFound,
                )) => {}
                Some(Outcome::Rejected(_)) if self.leading_term() != Some(term) => break,
                Some(Outcome::Rejected(rejection)) => return Ok(Some(rejection.to_string())),
                _ => return Ok(None),
            }
        }
        Err(no_leader())
    }
}

/// Returns the update that wakes the pod on its node, or that starts its move to one with room.
fn wake_operation(view: &View, key: &Key, sandbox_uid: &str, now_ms: u64) -> Option<Operation> {
    let record = view.get(key).filter(|record| record.stable_uid() == sandbox_uid)?;
    let mut pod: Pod =
        record.pod().filter(|pod| Availability::of(pod) == Availability::Hibernated)?.clone();
    let spec = pod.spec.as_mut()?;
    if lifetime::expires_at_ms(spec).is_some_and(|at_ms| at_ms <= now_ms) {
        derived_pod::renew_expiry(spec);
        lifetime::arm(spec, now_ms);
    }
    if fits_its_node(view, record) {
        spec.run_state = RunState::Running.to_string();
    } else {
        pod.status.as_mut()?.last_move = Some(PodMove {
            id: Uid::random().to_string(),
            phase: MovePhase::Pending.to_string(),
            source_node: spec.node_name.clone(),
            run_state: RunState::Running.to_string(),
            ..PodMove::default()
        });
    }
    let groups = vec![SERVERS_GROUP.to_owned()];
    Some(Operation {
        caller: Some(Caller {
            username: USER.to_owned(),
            uid: USER.to_owned(),
            groups,
            ..Caller::default()
        }),
        preconditions: Some(Preconditions {
            uid: Some(record.uid().to_string()),
            resource_version: Some(record.revision.0),
        }),
        action: Some(Action::Update(Update { object: Some(pod.into()) })),
        ..Operation::default()
    })
}

fn stopping() -> Error {
    Error::Unavailable("the server is stopping".to_owned())
}

fn no_leader() -> Error {
    Error::Unavailable("the leader did not wake the pod; try again".to_owned())
}
