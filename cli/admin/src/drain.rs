//! `bossctl drain`: takes a node out of service. A pod whose loss would be permanent is moved, or
//! deleted only with an explicit option.

mod deadline;
mod evict;
mod moves;
mod replacements;
mod snapshots;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{
    Query,
    drain::{Judgement, Options},
};
use boss_proto::{key::Key, kind::Kind, node_groups, object::Resource, v1};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, target, terminal};

use self::replacements::Replacements;
use crate::cordon::{self, Scheduling};

pub(super) async fn run(args: &args::Drain, session: &Session) -> Result<Exit, Failure> {
    if let Some(time) = args.deadline {
        return deadline::run(args, time, session).await;
    }
    // Cordon first, so that no new pod is scheduled while the others are evicted.
    cordon::run(&args.cordon, session, Scheduling::Disabled).await?;
    let mut nodes = Vec::new();
    let mut to_evict = Vec::new();
    let mut to_move = Vec::new();
    for node in &args.cordon.nodes {
        let node = target::named(Kind::Node, node)?;
        let pods = list_pods(&node, session).await?;
        if args.is_scale_in {
            check_scale_in(&pods)?;
        }
        let (movable, others) = moves::partition(&node, pods, session).await;
        to_evict.extend(pods_to_delete(&node, &others, args)?);
        to_move.extend(movable);
        nodes.push(node);
    }
    // An explicit --timeout limits the wait too, as it does for delete.
    let timeout = session.timeout_given.unwrap_or(args.wait_timeout).min(args.wait_timeout);
    let deadline = SystemClock.monotonic() + timeout;
    // A pod cannot move or hibernate while another one uses its network, so those go first.
    let (joined, mut to_evict): (Vec<_>, Vec<_>) = to_evict
        .into_iter()
        .partition(|pod| pod.spec.as_ref().and_then(boss_proto::shared_network::owner).is_some());
    if let Some(exit) = evict::evict_all(&joined, args, deadline, session).await {
        return Ok(exit);
    }
    let moves::Remaining { unmoved, hibernated } =
        moves::move_pods(to_move, args, deadline, session).await?;
    to_evict.extend(pods_to_delete(&nodes.join(", "), &unmoved, args)?);
    if !args.move_volumes {
        let claims = Box::pin(session.client.claim_warnings(&nodes, &to_evict));
        for warning in terminal::with_spinner("querying", claims).await {
            terminal::note(&format!("warning: {warning}"));
        }
    }
    let replacements = Replacements::for_evicted(&to_evict, session).await;
    if let Some(exit) = evict::evict_all(&to_evict, args, deadline, session).await {
        return Ok(exit);
    }
    if args.move_volumes {
        moves::move_claims(&nodes, &hibernated, args, deadline, session).await?;
    }
    if !args.cordon.dry_run.is_enabled() {
        replacements.wait(deadline, session).await?;
    }
    let deadline = (!args.cordon.dry_run.is_enabled()).then_some(deadline);
    let snapshots_copied = Box::pin(snapshots::wait(&nodes, deadline, session));
    terminal::with_spinner("waiting for snapshots to be copied", snapshots_copied).await?;
    let nodes = nodes.join(", ");
    let suffix = args.cordon.dry_run.suffix();
    terminal::note(&format!("{nodes} drained{suffix}; run bossctl uncordon to allow new pods"));
    Ok(Exit::Ok)
}

/// Checks the pods again, because they may have changed since the leader chose the node.
fn check_scale_in(pods: &[v1::Pod]) -> Result<(), Failure> {
    let blocked = pods.iter().find_map(|pod| Some((key_of(pod), node_groups::obstacle(pod)?)));
    blocked.map_or(Ok(()), |(key, problem)| {
        Err(Failure::new(Exit::Conflict, format!("{key} cannot leave"), problem))
    })
}

fn key_of(pod: &v1::Pod) -> Key {
    let metadata = pod.metadata.clone().unwrap_or_default();
    Key::new(Kind::Pod, metadata.namespace, metadata.name)
}

async fn list_pods(node: &str, session: &Session) -> Result<Vec<v1::Pod>, Failure> {
    let action = format!("cannot drain nodes/{node}");
    let query = Query::all(Kind::Pod).fields(format!("spec.nodeName={node}"));
    let listed = terminal::with_spinner("querying", session.client.list(&query)).await;
    let listed = listed.map_err(|error| Failure::from_client(&*action, &error))?;
    Ok(listed.objects.iter().filter_map(v1::Pod::from_object).cloned().collect())
}

fn pods_to_delete(
    node: &str,
    pods: &[v1::Pod],
    args: &args::Drain,
) -> Result<Vec<v1::Pod>, Failure> {
    let action = format!("cannot drain nodes/{node}");
    let decisions: Vec<_> = pods.iter().map(|pod| (pod, decide(pod, args))).collect();
    match missing_options(&decisions) {
        Some(reason) => Err(Failure::new(Exit::Conflict, action, reason).with_hint(
            if args.cordon.dry_run.is_enabled() {
                "pass these options"
            } else {
                "the node stays cordoned: pass these options, or bossctl uncordon it"
            },
        )),
        None => Ok(decisions
            .into_iter()
            .filter(|(_, decision)| *decision == Judgement::Delete)
            .map(|(pod, _)| pod.clone())
            .collect()),
    }
}

fn decide(pod: &v1::Pod, args: &args::Drain) -> Judgement {
    let args::Drain { force, ignore_daemonsets, delete_emptydir_data, .. } = *args;
    Options { force, ignore_daemonsets, delete_emptydir_data }.judge(pod)
}

fn missing_options(decisions: &[(&v1::Pod, Judgement)]) -> Option<String> {
    let needs = decisions.iter().filter_map(|(pod, decision)| match decision {
        Judgement::Needs(option) => {
            let key = key_of(pod);
            Some(format!("{}/{} needs {option}", key.namespace, key.name))
        }
        _ => None,
    });
    let needs: Vec<_> = needs.collect();
    (!needs.is_empty()).then(|| needs.join(", "))
}

#[cfg(test)]
mod tests {
    use bossctl_args::{Cli, Command};
    use clap::Parser;

    use super::*;

    fn args(options: &[&str]) -> args::Drain {
        let line = [&["bossctl", "drain", "n1"], options].concat();
        match Cli::try_parse_from(line).unwrap().command {
            Command::Drain(args) => args,
            other => panic!("{other:?}"),
        }
    }

    fn pod(owner: &str, volumes: &str, phase: &str) -> v1::Pod {
        let owners = match owner {
            "" => String::new(),
            kind => format!("ownerReferences: [{{kind: {kind}, name: o, controller: true}}]"),
        };
        let text = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: p, {owners}}}\n\
             spec: {{volumes: [{volumes}]}}\nstatus: {{phase: {phase}}}\n"
        );
        let object = boss_proto::manifest::from_yaml(&text).unwrap().remove(0);
        v1::Pod::try_from_object(object).unwrap()
    }

    #[test]
    fn permanent_losses_need_an_explicit_option() {
        use Judgement::{Delete, Leave, Needs};
        let empty_dir = "{name: v, emptyDir: {}}";
        for (pod, options, expected) in [
            (pod("", "", "Running"), &[][..], Needs("--force")),
            (pod("", "", "Running"), &["--force"], Delete),
            (pod("", "", "Succeeded"), &[], Delete),
            (pod("ReplicaSet", "", "Running"), &[], Delete),
            (pod("ReplicaSet", empty_dir, "Running"), &[], Needs("--delete-emptydir-data")),
            (pod("ReplicaSet", empty_dir, "Running"), &["--delete-emptydir-data"], Delete),
            (pod("DaemonSet", "", "Running"), &["--force"], Needs("--ignore-daemonsets")),
            (pod("DaemonSet", "", "Running"), &["--ignore-daemonsets"], Leave),
        ] {
            assert_eq!(decide(&pod, &args(options)), expected, "{options:?}: {pod:?}");
        }
    }
}
