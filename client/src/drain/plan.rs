//! Decides what a drain does with each pod of its node.

use boss_proto::{
    hibernation,
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    lifetime::unix_ms,
    object::Resource,
    pod_restart,
    v1::{Node, NodeDrain, PlanMovesRequest, Pod},
};

use super::{Judgement, Options, is_movable, targets::Targets};
use crate::{Client, Error, Query};

/// A pod that is still not running at this age is taken to be stuck.
const START_TIMEOUT_MS: u64 = 60_000;

/// What a drain does next with a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Move it.
    Move,
    /// Wait until it has started, stopped or moved. Only then is it known whether it can move.
    Wait,
    /// It cannot move.
    Judge(Judgement),
}

impl Step {
    pub(super) fn of(pod: &Pod, node: &Node, request: &NodeDrain, now_ms: u64) -> Self {
        if is_terminating(pod) || pod_restart::workload(pod).is_some() {
            Self::Judge(judge(pod, request))
        } else if hibernation::active_move(pod).is_some()
            || hibernation::move_request(pod).is_some()
        {
            Self::Wait
        } else if is_movable(pod, node) {
            Self::Move
        } else if is_starting(pod, now_ms) || is_stopping(pod) {
            Self::Wait
        } else {
            Self::Judge(judge(pod, request))
        }
    }
}

/// Decides about a pod that does not move. One that is being deleted needs no option.
pub(super) fn judge(pod: &Pod, request: &NodeDrain) -> Judgement {
    let NodeDrain { force, ignore_daemonsets, delete_emptydir_data, .. } = *request;
    match (Options { force, ignore_daemonsets, delete_emptydir_data }).judge(pod) {
        Judgement::Needs(_) if is_terminating(pod) => Judgement::Delete,
        judgement => judgement,
    }
}

pub(super) fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.iter().any(|metadata| metadata.deletion_timestamp.is_some())
}

fn is_starting(pod: &Pod, now_ms: u64) -> bool {
    let conditions = pod.status.iter().flat_map(|status| &status.conditions);
    let scheduled = conditions.filter(|condition| condition.r#type == "PodScheduled");
    let times = scheduled.flat_map(|condition| &condition.last_transition_time);
    let since = times.chain(pod.metadata.iter().flat_map(|it| &it.creation_timestamp)).map(unix_ms);
    PodPhase::of(pod) == PodPhase::Pending
        && pod.status.iter().all(|status| status.start_failure.is_empty())
        && since.max().is_some_and(|since_ms| now_ms < since_ms + START_TIMEOUT_MS)
}

fn is_stopping(pod: &Pod) -> bool {
    hibernation::run_state(pod) == Some(RunState::Stopped) && PodPhase::of(pod) == PodPhase::Running
}

pub(super) fn key_of(pod: &Pod) -> Key {
    let (namespace, name) = pod.metadata.as_ref().map_or(("", ""), |it| (&it.namespace, &it.name));
    Key::new(Kind::Pod, namespace, name)
}

pub(super) fn uid_of(pod: &Pod) -> &str {
    pod.metadata.as_ref().map_or("", |metadata| &metadata.uid)
}

impl Client {
    /// Returns what a drain would do with each pod of the node. It assumes that a new node of a node
    /// group would accept those that can move.
    pub async fn plan_drain(
        &self,
        node: &str,
        request: &NodeDrain,
    ) -> Result<Vec<(Pod, Step)>, Error> {
        Box::pin(self.plan_drain_among(node, &[node.to_owned()], request, &|_| {})).await
    }

    /// Like `plan_drain`, while all of `drained` are cordoned. Reports why a pod cannot move, or
    /// would have to wait for room.
    pub async fn plan_drain_among(
        &self,
        node: &str,
        drained: &[String],
        request: &NodeDrain,
        warn: &(dyn Fn(String) + Sync),
    ) -> Result<Vec<(Pod, Step)>, Error> {
        let mut steps = self.drain_steps(node, request).await?;
        match self.targets(drained, request).await {
            Targets::Absent => {
                for (pod, step) in &mut steps {
                    if *step == Step::Move {
                        let problem = "no other node is Ready and schedulable";
                        warn(format!("warning: cannot move {}: {problem}", key_of(pod)));
                    }
                    *step = Step::Judge(judge(pod, request));
                }
            }
            Targets::Present => {
                let query = PlanMovesRequest {
                    node_name: node.to_owned(),
                    cordoned_nodes: drained.to_vec(),
                };
                // Older servers cannot tell, and the user may lack the permission.
                let plan = self.plan_moves(query).await.unwrap_or_default();
                for (pod, step) in steps.iter_mut().filter(|(_, step)| *step == Step::Move) {
                    if let Some(obstacle) = plan.obstacles.get(uid_of(pod)) {
                        warn(format!("warning: cannot move {}: {obstacle}", key_of(pod)));
                        *step = Step::Judge(judge(pod, request));
                    } else if plan.queued.iter().any(|uid| uid == uid_of(pod)) {
                        warn(format!(
                            "warning: {} will be hibernated until a node has room",
                            key_of(pod)
                        ));
                    }
                }
            }
            Targets::Joining | Targets::Possible => {}
        }
        Ok(steps)
    }

    pub(super) async fn drain_steps(
        &self,
        name: &str,
        request: &NodeDrain,
    ) -> Result<Vec<(Pod, Step)>, Error> {
        let node = self.api::<Node>("").get(name).await?;
        let (pods, now_ms) = (self.pods_on(name).await?, self.clock().unix_millis());
        let with_step = |pod| {
            let step = Step::of(&pod, &node, request, now_ms);
            (pod, step)
        };
        Ok(pods.into_iter().map(with_step).collect())
    }

    pub(super) async fn pods_on(&self, node: &str) -> Result<Vec<Pod>, Error> {
        let query = Query::all(Kind::Pod).fields(format!("spec.nodeName={node}"));
        Ok(self.list(&query).await?.objects.iter().filter_map(Pod::from_object).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(metadata: &str, volumes: &str, phase: &str) -> Pod {
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p, {metadata}}}\n\
             spec: {{volumes: [{volumes}]}}\nstatus: {{phase: {phase}}}\n"
        );
        Pod::try_from_object(boss_proto::manifest::from_yaml(&text).unwrap().remove(0)).unwrap()
    }

    #[test]
    fn only_permanent_losses_need_an_option() {
        use Judgement::{Delete, Leave, Needs};
        use Step::{Judge, Wait};
        let owned =
            |kind| format!("ownerReferences: [{{kind: {kind}, name: o, controller: true}}]");
        let (replica, daemon) = (&owned("ReplicaSet"), &owned("DaemonSet"));
        let at = |field, time| format!("{field}Timestamp: '1970-01-01T00:{time}:00Z'");
        let empty_dir = "{name: v, emptyDir: {}}";
        let none = NodeDrain::default();
        let force = NodeDrain { force: true, ..none.clone() };
        let others =
            NodeDrain { ignore_daemonsets: true, delete_emptydir_data: true, ..none.clone() };
        for (pod, request, expected) in [
            (pod("", "", "Running"), &none, Judge(Needs("--force"))),
            (pod("", "", "Running"), &force, Judge(Delete)),
            (pod("", "", "Succeeded"), &none, Judge(Delete)),
            (pod(&at("deletion", "10"), "", "Running"), &none, Judge(Delete)),
            (pod(&at("creation", "10"), "", "Pending"), &force, Wait),
            (pod(&at("creation", "00"), "", "Pending"), &none, Judge(Needs("--force"))),
            (pod(replica, "", "Running"), &none, Judge(Delete)),
            (pod(replica, empty_dir, "Running"), &none, Judge(Needs("--delete-emptydir-data"))),
            (pod(replica, empty_dir, "Running"), &others, Judge(Delete)),
            (pod(daemon, "", "Running"), &force, Judge(Needs("--ignore-daemonsets"))),
            (pod(daemon, "", "Running"), &others, Judge(Leave)),
        ] {
            assert_eq!(Step::of(&pod, &Node::default(), request, 601_000), expected, "{pod:?}");
        }
    }
}
