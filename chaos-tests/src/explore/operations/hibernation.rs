//! Hibernates sandboxes on their node or in the bucket, and wakes them.

use boss_proto::{
    hibernation,
    inodes::{self, Cause},
};
use serde_json::json;

use super::{Done, Operation, limits};
use crate::explore::{
    checks::{self, target},
    fault::Fault,
    model::{Model, Origin, State, tenant},
    step::Step,
    world::World,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("hibernate", can_hibernate, on_node).weight(6),
    operation!("hibernate-to-bucket", can_hibernate, to_bucket).weight(5),
    operation!("wake", |model, slot| model.is_in(slot, &[State::Hibernated]), wake)
        .essential()
        .weight(8),
];

fn can_hibernate(model: &Model, slot: usize) -> bool {
    model.is_in(slot, &[State::Running, State::Suspended])
}

/// The documented reasons why the memory of the slot's sandbox may not be saved or taken elsewhere.
pub(super) fn obstacles(model: &Model, slot: usize) -> Vec<&'static str> {
    let sandbox = &model.sandboxes[&slot];
    let is_shared = model.claim_of(slot).is_some_and(|claim| model.users_of(&claim).len() > 1);
    let obstacles = [(is_shared, "claim"), (sandbox.is_base_deleted, "snapshot")];
    obstacles.into_iter().filter_map(|(holds, reason)| holds.then_some(reason)).collect()
}

async fn on_node(world: &mut World, step: Step) -> Done {
    let sandbox = &world.model.sandboxes[&step.slot];
    if sandbox.origin == Origin::E2b && sandbox.state == State::Running && step.flip(0) {
        let request = format!("POST /sandboxes/{}/pause", sandbox.name);
        world.e2b(step.slot, &request, json!({}), &[]).await?;
        // A pause suspends a sandbox that cannot hibernate.
        let state = world.pod(step.slot).await.as_ref().map(checks::state_of);
        set_state(
            world,
            step.slot,
            state.filter(|state| *state != State::Stopped).unwrap_or(State::Hibernated),
        );
        return Ok(());
    }
    hibernate(world, step.slot, "--hibernate").await
}

async fn to_bucket(world: &mut World, step: Step) -> Done {
    hibernate(world, step.slot, "--hibernate --bucket").await
}

async fn hibernate(world: &mut World, slot: usize, options: &str) -> Done {
    let line = format!("suspend {options} {}", world.name(slot));
    let obstacles = obstacles(&world.model, slot);
    let has_succeeded = world.attempt(tenant(slot), &line, &obstacles).await?.is_some();
    // If only the upload has failed, the pod stays hibernated on its node.
    let is_for_bucket = |pod| {
        hibernation::Location::of(&pod) == hibernation::Location::Bucket
            && hibernation::is_requested(&pod)
    };
    if has_succeeded || world.pod(slot).await.is_some_and(is_for_bucket) {
        set_state(world, slot, State::Hibernated);
    }
    Ok(())
}

pub(super) async fn wake(world: &mut World, step: Step) -> Done {
    let name = world.name(step.slot);
    let origin = world.model.sandboxes[&step.slot].origin;
    let has_woken = if origin == Origin::E2b && step.flip(0) {
        // In E2B's API, a sandbox that a drain has hibernated is running, and its next use wakes it.
        let cause = world.pod(step.slot).await.as_ref().and_then(inodes::automatic_cause);
        let request = format!("POST /sandboxes/{name}/connect");
        world.e2b(step.slot, &request, json!({ "timeout": 3600 }), &[]).await?.is_some()
            && (cause != Some(Cause::Eviction) || wake_by_use(world, step.slot).await?)
    } else if !origin.runs_counter() || step.flip(0) {
        world.attempt(tenant(step.slot), &format!("resume {name}"), &[]).await?.is_some()
    } else {
        wake_by_use(world, step.slot).await?
    };
    // After a failed restore the node tries again, which must succeed once nothing is in its way.
    let is_retried = !has_woken
        && world
            .pod(step.slot)
            .await
            .is_some_and(|pod| hibernation::restore_failure(&pod).is_some());
    if is_retried {
        limits::lift(world, step).await?;
    }
    if has_woken || is_retried {
        set_state(world, step.slot, State::Running);
    }
    Ok(())
}

async fn wake_by_use(world: &mut World, slot: usize) -> Result<bool, Fault> {
    let line = format!("exec {} -- true", target(world, slot).await);
    Ok(world.attempt(tenant(slot), &line, &[]).await?.is_some())
}

fn set_state(world: &mut World, slot: usize, state: State) {
    world.model.sandboxes.entry(slot).and_modify(|sandbox| {
        sandbox.state = state;
        sandbox.contents.was_restored |= state == State::Hibernated;
    });
}
