//! Forks sandboxes, with and without their memory.

use serde_json::json;

use super::{Done, Operation, create, snapshots};
use crate::explore::{
    model::{Contents, Files, Model, Origin, Sandbox, tenant},
    step::Step,
    world::World,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("fork", can_fork, files_only),
    operation!("fork-with-memory", can_fork, with_memory).weight(4),
];

fn can_fork(model: &Model, slot: usize) -> bool {
    model.is_running(slot) && model.can_start(slot) && model.free_slot_beside(slot).is_some()
}

async fn files_only(world: &mut World, step: Step) -> Done {
    let source = world.model.sandboxes[&step.slot].clone();
    let name = world.attempt(tenant(step.slot), &format!("fork {}", source.name), &[]).await?;
    adopt(world, step, name, source.default_copy()).await
}

async fn with_memory(world: &mut World, step: Step) -> Done {
    let source = world.model.sandboxes[&step.slot].clone();
    let obstacles = snapshots::memory_obstacles(world, step.slot).await;
    // E2B's fork leaves out the memory if it must.
    let name = if source.origin == Origin::E2b && obstacles.is_empty() && step.flip(0) {
        let request = format!("POST /sandboxes/{}/fork", source.name);
        let forks = world.e2b(step.slot, &request, json!({ "timeout": 3600 }), &[]).await?;
        forks.map(|forks| forks[0]["sandbox"]["sandboxID"].as_str().unwrap_or_default().to_owned())
    } else {
        world
            .attempt(tenant(step.slot), &format!("fork --memory {}", source.name), &obstacles)
            .await?
    };
    adopt(world, step, name, Contents { was_restored: true, ..source.contents }).await
}

async fn adopt(world: &mut World, step: Step, name: Option<String>, contents: Contents) -> Done {
    let (Some(name), Some(slot)) = (name, world.model.free_slot_beside(step.slot)) else {
        return Ok(());
    };
    let source = world.model.sandboxes[&step.slot].clone();
    let fork = Sandbox {
        name: name.trim().to_owned(),
        contents,
        origin: if source.origin.runs_counter() { Origin::Boss } else { Origin::E2bCopy },
        base: Some(String::new()),
        is_base_deleted: false,
        scheduled: source.scheduled.as_ref().map(|_| Files::new()),
        ..source
    };
    create::adopt(world, slot, fork).await
}
