//! Moves the sandboxes and claims of drained nodes to other nodes.

use std::time::Duration;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Query, Sandbox,
    drain::{Judgement, is_movable, uses_claim},
    sandbox,
};
use boss_proto::{
    hibernation::{last_move, run_state},
    inodes,
    intent::{Reason, RunState, SandboxClass},
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Node, PersistentVolumeClaim, Pod},
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output, terminal};
use futures_util::{StreamExt, stream};

use super::{decide, key_of};

/// More moves at once would lengthen the pause of each.
pub(super) const CONCURRENT_MOVES_MAX: usize = 4;

/// Splits the pods of a node into those that a drain tries to move, and the others.
pub(super) async fn partition(
    node: &str,
    pods: Vec<Pod>,
    session: &Session,
) -> (Vec<Pod>, Vec<Pod>) {
    let object = session.client.get(&Key::cluster(Kind::Node, node)).await.ok();
    let node = object.as_ref().and_then(Node::from_object);
    pods.into_iter().partition(|pod| node.is_some_and(|node| is_movable(pod, node)))
}

/// The pods that a drain could not move.
#[derive(Default)]
pub(super) struct Remaining {
    /// Those whose move has failed. They may be evicted.
    pub(super) unmoved: Vec<Pod>,
    /// Those that rely on inode numbers. They stay hibernated, and are never evicted.
    pub(super) hibernated: Vec<Pod>,
}

enum Outcome {
    Moved,
    Hibernated,
    Failed,
    /// The pod relies on inode numbers, and cannot be hibernated.
    Blocked(String),
}

/// Moves the pods, and returns those that stay. `deadline` is on the monotonic clock.
pub(super) async fn move_pods(
    pods: Vec<Pod>,
    args: &args::Drain,
    deadline: Duration,
    session: &Session,
) -> Result<Remaining, Failure> {
    let moves = stream::iter(pods)
        .map(|pod| async move { (move_pod(&pod, args, session).await, pod) })
        .buffer_unordered(CONCURRENT_MOVES_MAX)
        .collect::<Vec<_>>();
    let mut remaining = Remaining::default();
    for (outcome, pod) in before(deadline, "moving sandboxes", moves).await? {
        match outcome {
            Outcome::Moved => {}
            Outcome::Hibernated => remaining.hibernated.push(pod),
            Outcome::Failed => remaining.unmoved.push(pod),
            Outcome::Blocked(problem) => {
                let action = format!("cannot hibernate {}", key_of(&pod));
                let hint = "the node stays cordoned: remove the cause, or stop or delete the pod; then drain again";
                return Err(Failure::new(Exit::Conflict, action, problem).with_hint(hint));
            }
        }
    }
    Ok(remaining)
}

async fn move_pod(pod: &Pod, args: &args::Drain, session: &Session) -> Outcome {
    let key = key_of(pod);
    let name = &key.name;
    let stays = |problem: &dyn std::fmt::Display| {
        let node = pod.spec.as_ref().map_or("", |spec| &spec.node_name);
        terminal::print(&format!(
            "pods/{name} hibernated on {node}{}\n",
            args.cordon.dry_run.suffix()
        ));
        terminal::note(&output::clean(&format!("warning: {key} stays on {node}: {problem}")));
        Outcome::Hibernated
    };
    if let Some(problem) = inodes::obstacle(pod) {
        return stays(&problem);
    }
    if args.cordon.dry_run.is_enabled() {
        terminal::print(&format!("pods/{name} moved{}\n", args.cordon.dry_run.suffix()));
        return Outcome::Moved;
    }
    let sandbox = session.sandbox_of(pod).field_manager(inodes::DRAIN_FIELD_MANAGER);
    let blocked = |error: &sandbox::Error| Outcome::Blocked(output::clean(&error.to_string()));
    let moved = move_away(&sandbox).await;
    let is_still_running = match &moved {
        Err(failed) if failed.reason == Reason::CheckpointFailed.as_str() => {
            has_inodes_in_use(&sandbox).await
        }
        _ => false,
    };
    match moved {
        Ok(moved) => {
            let node = moved.spec.unwrap_or_default().node_name;
            terminal::print(&format!("pods/{name} moved to {node}\n"));
            Outcome::Moved
        }
        // The pod's run state would not tell: a use may have woken it already.
        Err(FailedMove { error, reason }) if reason == inodes::IN_USE || is_still_running => {
            if !args.is_scale_in || run_state(pod) == Some(RunState::Hibernated) {
                return if is_still_running { blocked(&error) } else { stays(&error) };
            }
            // The node stays, so the pod can continue. If this fails, its next use wakes it.
            sandbox.resume().await.ok();
            if run_state(pod) == Some(RunState::Suspended) {
                sandbox.suspend().await.ok();
            }
            Outcome::Failed
        }
        Err(FailedMove { error, .. }) => {
            terminal::note(&output::clean(&format!("warning: cannot move {key}: {error}")));
            if decide(pod, args) != Judgement::Delete {
                return Outcome::Failed;
            }
            match hibernate_if_inodes_are_in_use(pod, &sandbox).await {
                Ok(Some(problem)) => stays(&problem),
                Err(error) if has_inodes_in_use(&sandbox).await => blocked(&error),
                Ok(None) | Err(_) => Outcome::Failed,
            }
        }
    }
}

/// The error of a move.
pub(super) struct FailedMove {
    pub(super) error: sandbox::Error,
    /// The reason in `status.lastMove`, or empty if the move has not started.
    pub(super) reason: String,
}

/// Moves a sandbox to any other node.
pub(super) async fn move_away(sandbox: &Sandbox) -> Result<Pod, FailedMove> {
    let read_last_move = async || last_move(&sandbox.pod().await.ok()?).cloned();
    let earlier_id = read_last_move().await.map(|earlier| earlier.id);
    match sandbox.move_to(None).await {
        Ok(moved) => Ok(moved),
        Err(error) => {
            let own = read_last_move().await.filter(|last| Some(&last.id) != earlier_id.as_ref());
            Err(FailedMove { error, reason: own.map(|own| own.reason).unwrap_or_default() })
        }
    }
}

/// Whether a failed hibernation has left a pod running that relies on inode numbers. That is
/// assumed if the pod cannot be read, so that it is not evicted.
async fn has_inodes_in_use(sandbox: &Sandbox) -> bool {
    match sandbox.pod().await {
        // Another client may have hibernated it meanwhile.
        Ok(pod) => inodes::are_still_in_use(&pod) || inodes::obstacle(&pod).is_some(),
        Err(error) => !matches!(error, sandbox::Error::NotFound(_)),
    }
}

/// Hibernates a pod that is about to be evicted, because only its checkpoint shows whether it relies
/// on inode numbers. Returns the reason why it then stays. Any other pod is woken again, so that it
/// can terminate gracefully.
async fn hibernate_if_inodes_are_in_use(
    pod: &Pod,
    sandbox: &Sandbox,
) -> Result<Option<String>, sandbox::Error> {
    let has_processes = matches!(run_state(pod), Some(RunState::Running | RunState::Suspended));
    let is_container =
        pod.spec.as_ref().map(SandboxClass::resolve) == Some(Ok(SandboxClass::Container));
    if !has_processes || !is_container || inodes::has_consent(pod) {
        return Ok(None);
    }
    let problem = inodes::obstacle(&sandbox.hibernate(None).await?);
    if problem.is_none() {
        // The eviction also removes a pod that has not woken.
        sandbox.resume().await.ok();
    }
    Ok(problem)
}

/// Moves the claims that are still on the nodes, except those of the `hibernated` pods.
pub(super) async fn move_claims(
    nodes: &[String],
    hibernated: &[Pod],
    args: &args::Drain,
    deadline: Duration,
    session: &Session,
) -> Result<(), Failure> {
    let listed = session.client.list(&Query::all(Kind::PersistentVolumeClaim)).await;
    let listed = listed.map_err(|error| Failure::from_client("cannot list the claims", &error))?;
    let claims = listed.objects.iter().filter_map(PersistentVolumeClaim::from_object);
    for claim in
        claims.filter(|claim| claim.status.iter().any(|status| nodes.contains(&status.node_name)))
    {
        let metadata = claim.metadata.clone().unwrap_or_default();
        let is_user = |pod: &Pod| {
            key_of(pod).namespace == metadata.namespace && uses_claim(pod, &metadata.name)
        };
        if hibernated.iter().any(is_user) {
            continue;
        }
        let subject = format!("persistentvolumeclaims/{}", metadata.name);
        if args.cordon.dry_run.is_enabled() {
            terminal::print(&format!("{subject} moved{}\n", args.cordon.dry_run.suffix()));
            continue;
        }
        let moving = session.client.move_claim(&metadata.namespace, &metadata.name, None);
        let moved = before(deadline, "moving volumes", moving).await?;
        let node = moved
            .map_err(|error| Failure::from_client(format!("cannot move {subject}"), &error))?;
        terminal::print(&format!("{subject} moved to {node}\n"));
    }
    Ok(())
}

async fn before<T>(
    deadline: Duration,
    activity: &str,
    work: impl Future<Output = T>,
) -> Result<T, Failure> {
    let remaining = deadline.saturating_sub(SystemClock.monotonic());
    let result =
        terminal::with_spinner(activity, tokio::time::timeout(remaining, Box::pin(work))).await;
    result.map_err(|_elapsed| {
        Failure::new(
            Exit::Unavailable,
            "the drain has not ended in time",
            format!("it is still {activity}"),
        )
        .with_hint(
            "the node stays cordoned, and the moves that have begun continue: drain it again",
        )
    })
}
