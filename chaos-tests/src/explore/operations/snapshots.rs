//! Takes, restores, uses and deletes PodSnapshots. Two names serve them all.

use super::{Done, Operation, create, limits};
use crate::{
    explore::{
        checks,
        fault::Fault,
        model::{Contents, Files, Key, Model, PodSnapshot, Sandbox, State, tenant},
        step::Step,
        world::World,
    },
    wait,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("snapshot", can_be_saved, files_only).weight(3),
    operation!("snapshot-with-memory", Model::is_running, with_memory).weight(3),
    operation!(
        "restore",
        |model, slot| model.is_running(slot) && model.can_start(slot) && own(model, slot).is_some(),
        restore
    )
    .weight(6),
    operation!(
        "run-from-snapshot",
        |model, slot| model.is_free(slot) && usable(model, slot).is_some(),
        run_from
    )
    .weight(20),
    operation!("delete-snapshot", |model, slot| any(model, slot).is_some(), delete).weight(1),
];

fn can_be_saved(model: &Model, slot: usize) -> bool {
    model.is_running(slot)
        || (model.is_in(slot, &[State::Stopped]) && !model.sandboxes[&slot].is_microvm)
}

fn any(model: &Model, slot: usize) -> Option<&Key> {
    model.pod_snapshots.keys().find(|key| key.0 == tenant(slot))
}

/// A snapshot of the slot's sandbox.
fn own(model: &Model, slot: usize) -> Option<&Key> {
    let id = &model.sandboxes[&slot].id;
    model.pod_snapshots.iter().find(|(_, snapshot)| snapshot.source == *id).map(|(key, _)| key)
}

/// A snapshot that needs no more of its source's spec than `run --from` copies.
fn usable(model: &Model, slot: usize) -> Option<&Key> {
    let mut snapshots = model.pod_snapshots.iter();
    let is_usable =
        |snapshot: &PodSnapshot| snapshot.contents.programs.is_none() && snapshot.has_command;
    snapshots
        .find(|(key, snapshot)| key.0 == tenant(slot) && is_usable(snapshot))
        .map(|(key, _)| key)
}

/// The documented reasons why the memory of the slot's sandbox cannot be copied.
pub(super) async fn memory_obstacles(world: &World, slot: usize) -> Vec<&'static str> {
    let sandbox = &world.model.sandboxes[&slot];
    let has_sidecar = checks::target(world, slot).await != sandbox.name;
    let may_write_claim = sandbox.claim.is_some() && sandbox.contents.runs("sqlite");
    let obstacles = [(has_sidecar, "container"), (may_write_claim, "for writing")];
    obstacles.into_iter().filter_map(|(holds, reason)| holds.then_some(reason)).collect()
}

async fn files_only(world: &mut World, step: Step) -> Done {
    let contents = world.model.sandboxes[&step.slot].default_copy();
    take(world, step, step.pick(1, &["", "", " --bucket"]), contents, &[]).await
}

async fn with_memory(world: &mut World, step: Step) -> Done {
    let contents =
        Contents { was_restored: true, ..world.model.sandboxes[&step.slot].contents.clone() };
    let obstacles = memory_obstacles(world, step.slot).await;
    take(world, step, " --memory", contents, &obstacles).await
}

async fn take(
    world: &mut World,
    step: Step,
    options: &str,
    contents: Contents,
    obstacles: &[&str],
) -> Done {
    let key = (tenant(step.slot), step.pick(0, &["saved-a", "saved-b"]).to_owned());
    if !remove(world, &key).await? {
        return Ok(());
    }
    let line =
        format!("snapshot create {} {}{options}", checks::target(world, step.slot).await, key.1);
    let command = world.spawn(key.0, &line, None);
    // The snapshot waits while its second node has no space, and must continue once it has.
    let is_waiting = || command.stderr().contains("failed to store the snapshot");
    let has_settled = async || wait::holds(is_waiting() || !command.process().is_running(), "");
    if world.model.is_disk_filled
        && wait::until("the snapshot ends or waits", checks::timeout(), has_settled).await.is_ok()
        && is_waiting()
    {
        limits::free_disks(world);
    }
    let output = world.finish(command).await?;
    if world.explain(key.0, output, obstacles)?.is_some() {
        let source = &world.model.sandboxes[&step.slot];
        let has_command = source.origin.runs_counter() && !source.is_microvm;
        world
            .model
            .pod_snapshots
            .insert(key, PodSnapshot { source: source.id.clone(), has_command, contents });
    }
    Ok(())
}

async fn restore(world: &mut World, step: Step) -> Done {
    let key = own(&world.model, step.slot).expect("the operation applies").clone();
    let line = format!("snapshot restore {} {}", world.name(step.slot), key.1);
    if world.attempt(key.0, &line, &[]).await?.is_some() {
        let contents = world.model.pod_snapshots[&key].contents.clone();
        world.model.sandboxes.entry(step.slot).and_modify(|sandbox| {
            sandbox.contents = contents;
            sandbox.base = Some(key.1);
            sandbox.is_base_deleted = false;
            sandbox.scheduled.iter_mut().for_each(Files::clear);
        });
    }
    Ok(())
}

async fn run_from(world: &mut World, step: Step) -> Done {
    let key = usable(&world.model, step.slot).expect("the operation applies").clone();
    let name = create::name_of(step.slot);
    let line = format!("run -d --name {name} --stop-timeout 0 --from {}", key.1);
    if world.attempt(key.0, &line, &[]).await?.is_none() {
        return world.must(key.0, &format!("rm -f {name}")).await.map(drop);
    }
    let contents = world.model.pod_snapshots[&key].contents.clone();
    create::adopt(
        world,
        step.slot,
        Sandbox { name, contents, base: Some(key.1), ..Sandbox::default() },
    )
    .await
}

async fn delete(world: &mut World, step: Step) -> Done {
    let key = any(&world.model, step.slot).expect("the operation applies").clone();
    remove(world, &key).await.map(drop)
}

/// Deletes a snapshot if it exists. Returns false if a sandbox in the bucket needs it.
async fn remove(world: &mut World, key: &Key) -> Result<bool, Fault> {
    let line = format!("delete snapshot {} --ignore-not-found", key.1);
    if world.attempt(key.0, &line, &["hibernated", "bucket"]).await?.is_none() {
        return Ok(false);
    }
    world.model.pod_snapshots.remove(key);
    for (slot, sandbox) in &mut world.model.sandboxes {
        sandbox.is_base_deleted |= tenant(*slot) == key.0 && sandbox.base.as_ref() == Some(&key.1);
    }
    Ok(true)
}
