//! Starts the programs of `probe.py` that check themselves.

use super::{Done, Operation};
use crate::explore::{
    checks::{self, PROBE, target},
    fault::Guarantee,
    model::{CLAIM, Model, ROOT, tenant},
    step::Step,
    world::World,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("start-sqlite", |model, slot| lacks(model, slot, "sqlite"), sqlite).weight(6),
    operation!("start-socket", |model, slot| lacks(model, slot, "socket"), socket).weight(4),
    operation!("start-shell", |model, slot| lacks(model, slot, "shell"), shell).weight(6),
    operation!("start-sleeper", |model, slot| lacks(model, slot, "sleeper"), sleeper).weight(4),
    operation!("start-multipath", |model, slot| lacks(model, slot, "multipath"), multipath)
        .weight(1),
];

fn lacks(model: &Model, slot: usize, program: &str) -> bool {
    model.is_running(slot) && !model.sandboxes[&slot].contents.runs(program)
}

async fn sqlite(world: &mut World, step: Step) -> Done {
    let sandbox = &world.model.sandboxes[&step.slot];
    // A restored microVM loses the files that it had open in volumes.
    let is_on_claim = sandbox.claim.is_some() && !sandbox.is_microvm && step.flip(0);
    start(world, step.slot, "sqlite", if is_on_claim { CLAIM } else { ROOT }).await
}

async fn socket(world: &mut World, step: Step) -> Done {
    start(world, step.slot, "socket", step.pick(0, &["bound", "renamed"])).await
}

async fn shell(world: &mut World, step: Step) -> Done {
    start(world, step.slot, "shell", "").await
}

async fn sleeper(world: &mut World, step: Step) -> Done {
    start(world, step.slot, "sleeper", "").await?;
    // Earlier restores do not excuse this process.
    world
        .model
        .sandboxes
        .entry(step.slot)
        .and_modify(|sandbox| sandbox.contents.was_restored = false);
    Ok(())
}

async fn multipath(world: &mut World, step: Step) -> Done {
    start(world, step.slot, "multipath", "").await
}

async fn start(world: &mut World, slot: usize, program: &str, variant: &str) -> Done {
    let line = format!(
        "command run -d {} -- {PROBE} serve {program} {variant}",
        target(world, slot).await
    );
    world.must(tenant(slot), line.trim_end()).await?;
    checks::eventually(async || {
        let has_started = checks::read_report(world, slot).await?.programs.contains_key(program);
        if has_started {
            Ok(())
        } else {
            Err(Guarantee::DoesWhatItSays.violated("a command does not start", program))
        }
    })
    .await
}
