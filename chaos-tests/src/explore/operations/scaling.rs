//! Adds and removes nodes on demand, also while the autoscaler, an agent or the server is killed.
//! A node that is declared empty loses its disk, so the checks that follow find what it still had.

use boss_proto::{node_groups::LABEL, v1::NodeGroupStatus};
use serde_json::json;

use super::{Done, Operation, kills, limits, machines, moves};
use crate::{
    explore::{
        checks,
        fault::{Fault, Guarantee},
        model::{Model, State},
        step::Step,
        world::{NODES, World, object},
    },
    node_groups::LocalNodes,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("scale-out", Model::exists, scale_out).on_cluster(),
    operation!("scale-in", Model::exists, scale_in).on_cluster().weight(2),
    operation!("drain-with-deadline", Model::exists, drain_with_deadline).on_cluster(),
];

/// Adds a node that takes no sandboxes, and removes it again.
async fn scale_out(world: &mut World, step: Step) -> Done {
    limits::lift(world, step).await?;
    let group = world.token();
    let manifest = |size: u32| {
        let taints = json!([{ "key": "reserved", "effect": "NoSchedule" }]);
        let spec = json!({ "min": size, "max": size, "taints": taints, "scaleInDelaySeconds": 0 });
        object("NodeGroup", &group, json!({ "spec": spec }))
    };
    world.apply("", manifest(1)).await?;
    let prelude = step.pick(1, &["", "test $(wc -l <calls) != 1 || exit 1"]);
    world.note(format!("bossctl node autoscale {group} --hook boss-local-nodes # {prelude}"));
    let nodes = LocalNodes::new(&world.cluster, &group, prelude);
    let _autoscaler = nodes.start(&[]);
    wait_for(world, &nodes, |status| status.nodes.iter().any(|node| node.phase == "Ready")).await?;
    world.apply("", manifest(0)).await?;
    kills::kill(world, step).await?;
    wait_for(world, &nodes, |status| status.nodes.is_empty()).await?;
    world.must("", &format!("delete nodegroup {group}")).await.map(drop)
}

/// Puts the sandbox's node into a group that should have no nodes.
async fn scale_in(world: &mut World, step: Step) -> Done {
    let (index, node) = prepare(world, step).await?;
    let group = world.token();
    world.must("", &format!("label node {node} {LABEL}={group}")).await?;
    world
        .apply("", object("NodeGroup", &group, json!({ "spec": { "scaleInDelaySeconds": 0 } })))
        .await?;
    world.note(format!("bossctl node autoscale {group} --hook /bin/true"));
    let nodes = LocalNodes::new(&world.cluster, &group, "exit 0");
    let mut autoscaler = nodes.start(&["--drain-timeout", "30s"]);
    let has_ended = |status: &NodeGroupStatus| {
        status.nodes.iter().all(|node| {
            node.phase == "Ready" && (node.failure.is_some() || !node.message.is_empty())
        })
    };
    if step.flip(0) {
        let has_begun =
            |status: &NodeGroupStatus| has_ended(status) || status.nodes[0].phase == "Draining";
        wait_for(world, &nodes, has_begun).await?;
        world.note("kill -9 the autoscaler, and start it again");
        drop(autoscaler);
        autoscaler = nodes.start(&["--drain-timeout", "30s"]);
    }
    let status = wait_for(world, &nodes, has_ended).await?;
    drop(autoscaler);
    world.must("", &format!("delete nodegroup {group}")).await?;
    if let Some(member) = status.nodes.first() {
        world.note(format!("{node} stays: {} {:?}", member.message, member.failure));
        world.must("", &format!("label node {node} {LABEL}-")).await?;
        return world.must("", &format!("uncordon {node}")).await.map(drop);
    }
    world.hosts[index].power_off(&mut world.cluster).await;
    world.must("", &format!("certs revoke --node {node}")).await?;
    let token = world.cluster.node_token(&["--name", &node]).await;
    let directory = world.hosts[index].disk.with_file_name("");
    let join = format!("node join --token-file {} --dir {}", token.display(), directory.display());
    world.must("", &join).await?;
    boot_with_empty_disk(world, index).await
}

async fn drain_with_deadline(world: &mut World, step: Step) -> Done {
    let (index, node) = prepare(world, step).await?;
    let output = world.run("", &format!("drain {node} --deadline 60s")).await?;
    for slot in world.model.sandboxes.keys().copied().collect::<Vec<_>>() {
        let subject = format!("pods/{} ", world.name(slot));
        let is_listed = output.stdout.contains(&format!("not saved from {node}: {subject}"));
        if !is_listed && moves::node_of(world, slot).await == node {
            let summary = "a drain has left a sandbox in silence";
            return Err(Guarantee::NoSilentLoss.violated(summary, output.stdout));
        }
        let is_hibernated =
            world.pod(slot).await.as_ref().map(checks::state_of) == Some(State::Hibernated);
        if is_hibernated && (is_listed || output.stdout.contains(&format!("{subject}hibernated"))) {
            world
                .model
                .sandboxes
                .entry(slot)
                .and_modify(|sandbox| sandbox.state = State::Hibernated);
        }
    }
    if output.code != 0 {
        return world.must("", &format!("uncordon {node}")).await.map(drop);
    }
    world.hosts[index].power_off(&mut world.cluster).await;
    world.must("", &format!("delete node {node}")).await?;
    boot_with_empty_disk(world, index).await
}

/// Returns the index and the name of the node that is to go.
async fn prepare(world: &mut World, step: Step) -> Result<(usize, String), Fault> {
    limits::lift(world, step).await?;
    world.model.sandboxes.values_mut().for_each(|sandbox| sandbox.contents.was_restored = true);
    let node = moves::node_of(world, step.slot).await;
    let index = (0..NODES).find(|index| world.cluster.node_name(*index) == node).unwrap_or(0);
    Ok((index, world.cluster.node_name(index).to_owned()))
}

async fn boot_with_empty_disk(world: &mut World, index: usize) -> Done {
    world.note(format!("give {} an empty disk", world.cluster.node_name(index)));
    world.hosts[index].replace_disk().expect("the disk can be replaced");
    world.model.trash.clear();
    machines::boot(world, index).await;
    kills::wait_for_agents(world).await?;
    world.must("", "image import probe.tar").await.map(drop)
}

async fn wait_for(
    world: &World,
    nodes: &LocalNodes,
    is_reached: impl Fn(&NodeGroupStatus) -> bool,
) -> Result<NodeGroupStatus, Fault> {
    checks::eventually(async || match nodes.status(&world.cluster).await {
        Some(status) if is_reached(&status) => Ok(status),
        status => {
            let detail = format!("{:?}", status.map(|status| (status.nodes, status.failure)));
            Err(Guarantee::DoesWhatItSays.violated("a node group is stuck", detail))
        }
    })
    .await
}
