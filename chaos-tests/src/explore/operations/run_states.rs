//! Stops, starts, suspends, resumes and resets sandboxes.

use super::{Done, Operation};
use crate::explore::{
    fault::Fault,
    model::{Contents, Files, Model, Origin, Sandbox, State, TMPFS, tenant},
    step::Step,
    world::World,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(
        "stop",
        |model, slot| model.exists(slot) && !model.is_in(slot, &[State::Stopped]),
        stop
    ),
    operation!(
        "start",
        |model, slot| model.is_in(slot, &[State::Stopped]) && model.can_start(slot),
        start
    )
    .essential()
    .weight(12),
    operation!("suspend", Model::is_running, suspend),
    operation!("resume", |model, slot| model.is_in(slot, &[State::Suspended]), resume)
        .essential()
        .weight(12),
    operation!("reset", can_reset, reset).weight(1),
];

fn can_reset(model: &Model, slot: usize) -> bool {
    let is_resettable =
        |sandbox: &Sandbox| sandbox.origin == Origin::Boss && !sandbox.is_base_deleted;
    model.is_running(slot) && model.can_start(slot) && is_resettable(&model.sandboxes[&slot])
}

/// Changes the run state with `bossctl`, or with the docker CLI for some of Docker's containers.
/// Returns whether that has succeeded.
async fn change(
    world: &mut World,
    step: Step,
    verbs: [&str; 2],
    state: State,
) -> Result<bool, Fault> {
    let [own_verb, docker_verb] = verbs;
    let sandbox = &world.model.sandboxes[&step.slot];
    let name = sandbox.name.clone();
    let output = if sandbox.origin == Origin::Docker && step.flip(0) {
        world.docker(step.slot, &format!("{docker_verb} {name}")).await?
    } else {
        world.attempt(tenant(step.slot), &format!("{own_verb} {name}"), &[]).await?
    };
    if output.is_some() {
        world.model.sandboxes.entry(step.slot).and_modify(|sandbox| sandbox.state = state);
    }
    Ok(output.is_some())
}

async fn stop(world: &mut World, step: Step) -> Done {
    // A microVM that is killed loses its last writes.
    let verb =
        if world.model.sandboxes[&step.slot].is_microvm { "stop -t 60" } else { "stop -t 0" };
    let was_hibernated = world.model.is_in(step.slot, &[State::Hibernated]);
    if change(world, step, [verb, verb], State::Stopped).await? {
        world.model.sandboxes.entry(step.slot).and_modify(|sandbox| {
            sandbox.contents.programs = None;
            // The files in memory may be only in the checkpoint, which a stop discards.
            if was_hibernated && sandbox.has_tmpfs {
                sandbox.contents.files.retain(|path, _| !path.starts_with(TMPFS));
                sandbox.contents.is_partial = true;
            }
        });
    }
    Ok(())
}

pub(super) async fn start(world: &mut World, step: Step) -> Done {
    change(world, step, ["start", "start"], State::Running).await.map(drop)
}

async fn suspend(world: &mut World, step: Step) -> Done {
    change(world, step, ["suspend", "pause"], State::Suspended).await.map(drop)
}

pub(super) async fn resume(world: &mut World, step: Step) -> Done {
    change(world, step, ["resume", "unpause"], State::Running).await.map(drop)
}

async fn reset(world: &mut World, step: Step) -> Done {
    let line = format!("reset {}", world.name(step.slot));
    if world.attempt(tenant(step.slot), &line, &[]).await?.is_some() {
        world.model.sandboxes.entry(step.slot).and_modify(|sandbox| {
            sandbox.id.clear();
            // A sandbox from a snapshot returns to it, with whichever processes that has.
            let has_base = sandbox.base.is_some();
            sandbox.contents = Contents {
                is_partial: has_base,
                programs: has_base.then(Default::default),
                was_restored: has_base,
                was_warned_of_inodes: has_base && sandbox.contents.was_warned_of_inodes,
                ..Contents::default()
            };
            sandbox.scheduled.iter_mut().for_each(Files::clear);
        });
    }
    Ok(())
}
