//! Kills the server or an agent, and starts it again. No sandbox may notice.

use super::{Done, Operation};
use crate::explore::{
    checks,
    step::Step,
    world::{NODES, World, unexplained},
};

pub(super) const OPERATIONS: &[Operation] =
    &[operation!("kill", |_, _| true, kill).on_cluster().weight(2)];

pub(super) async fn kill(world: &mut World, step: Step) -> Done {
    let index = step.pick(0, &Vec::from_iter(0..=NODES));
    if index == NODES {
        world.note("kill -9 the server, and start it again");
        world.cluster.kill_server(1);
        world.cluster.start_server(1);
        world.cluster.wait_for_server(1).await;
    } else {
        world.note(format!(
            "kill -9 the agent of {}, and start it again",
            world.cluster.node_name(index)
        ));
        world.cluster.kill_node(index);
        world.cluster.start_node(index);
    }
    wait_for_agents(world).await
}

/// Waits until every agent serves requests. A node counts as Ready before it has reconnected.
pub(super) async fn wait_for_agents(world: &mut World) -> Done {
    for index in 0..NODES {
        world.cluster.wait_for_node(index).await;
        let args = ["image", "ls", "--node", world.cluster.node_name(index)];
        checks::eventually(async || {
            let output = world.bossctl.run(&args).await;
            if output.code == 0 && output.stderr.is_empty() {
                Ok(())
            } else {
                Err(unexplained(&output))
            }
        })
        .await?;
    }
    world.wait_for_providers().await;
    Ok(())
}
