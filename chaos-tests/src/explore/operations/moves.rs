//! Moves sandboxes, alone or by a drain, also while an agent or the server is killed.

use boss_client::Sandbox;
use boss_proto::hibernation as moves;

use super::{Done, Operation, hibernation, kills};
use crate::explore::{
    checks,
    fault::Guarantee,
    model::{Model, SLOTS, State, tenant},
    step::Step,
    world::{NODES, World},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("move", Model::exists, move_sandbox).weight(5),
    operation!("move-with-calls", Model::is_running, move_with_calls).weight(3),
    operation!("move-with-kill", Model::is_running, move_with_kill).on_cluster().weight(2),
    operation!("drain", Model::exists, drain).on_cluster(),
    operation!("drain-with-kill", Model::exists, drain_with_kill).on_cluster(),
];

async fn move_sandbox(world: &mut World, step: Step) -> Done {
    let source = node_of(world, step.slot).await;
    let mut obstacles = hibernation::obstacles(&world.model, step.slot);
    if source.is_empty() {
        obstacles.push("bucket");
    }
    let line = format!("move {}", world.name(step.slot));
    let has_moved = world.attempt(tenant(step.slot), &line, &obstacles).await?.is_some();
    mark_restored(world, step.slot);
    if has_moved == (node_of(world, step.slot).await == source) && !source.is_empty() {
        let summary =
            if has_moved { "a move has changed nothing" } else { "a refused move has happened" };
        return Err(Guarantee::DoesWhatItSays.violated(summary, source));
    }
    Ok(())
}

/// Moves the sandbox during an exec and two stalled transfers, and checks that all complete.
async fn move_with_calls(world: &mut World, step: Step) -> Done {
    const FILE: &str = "/usr/bin/python3";
    const UPLOAD: &str = "/tmp/upload";
    /// More than a server keeps.
    const PART_BYTES: usize = 6 << 20;
    let failed = |detail: String| Guarantee::DoesWhatItSays.violated("a move fails a call", detail);
    let script = "print(1,flush=True);__import__('time').sleep(3);print(input())";
    let line = format!("exec -i {} -- python3 -c {script}", checks::target(world, step.slot).await);
    let exec = world.spawn(tenant(step.slot), &line, Some("2"));
    checks::eventually(async || {
        let has_started = !exec.stdout().is_empty() || !exec.process().is_running();
        has_started.then_some(()).ok_or_else(|| failed(exec.stderr()))
    })
    .await?;
    world.note(format!("start to read {FILE}"));
    let client = world.cluster.client(1);
    let files = Sandbox::named(&client, tenant(step.slot), &world.name(step.slot)).files();
    let reader = files.open(FILE, 0, None).await;
    let mut writer = files.create(UPLOAD, None).await;
    if let Ok(started) = &mut writer
        && let Err(error) = started.write(vec![1; PART_BYTES]).await
    {
        writer = Err(error);
    }
    move_sandbox(world, step).await?;
    let upload = async {
        let mut writer = writer?;
        writer.write(vec![2; PART_BYTES]).await?;
        let size = writer.finish().await?.size;
        files.remove(UPLOAD, false).await.map(|()| size == 2 * PART_BYTES as u64)
    };
    let upload = upload.await;
    let download = async {
        let (mut reader, mut read) = (reader?, Vec::new());
        while let Some(bytes) = reader.next().await? {
            read.extend(bytes);
        }
        files.read(FILE, usize::MAX).await.map(|whole| whole == read)
    };
    let (download, output) = (download.await, world.finish(exec).await?);
    let is_whole = matches!((&upload, &download), (Ok(true), Ok(true)))
        && output.code == 0
        && output.stdout == "1\n2\n";
    is_whole.then_some(()).ok_or_else(|| failed(format!("{upload:?} {download:?} {output:?}")))
}

/// The outcome of this move is unknown, but the sandbox must be whole afterwards.
async fn move_with_kill(world: &mut World, step: Step) -> Done {
    let command = world.spawn(tenant(step.slot), &format!("move {}", world.name(step.slot)), None);
    let phase = step.pick(1, &["Copying", "Transferring", "Restoring"]);
    let is_moving = async |world: &World, phase: &str| {
        let pod = world.pod(step.slot).await.unwrap_or_default();
        moves::active_move(&pod).is_some_and(|(progress, _)| progress.phase.contains(phase))
    };
    checks::eventually(async || {
        let is_time = !command.process().is_running() || is_moving(world, phase).await;
        if is_time {
            Ok(())
        } else {
            Err(Guarantee::DoesWhatItSays.violated("a move is stuck", phase))
        }
    })
    .await?;
    kills::kill(world, step).await?;
    world.finish(command).await?;
    mark_restored(world, step.slot);
    checks::eventually(async || {
        if is_moving(world, "").await {
            Err(Guarantee::DoesWhatItSays.violated("a move is stuck", ""))
        } else {
            Ok(())
        }
    })
    .await
}

async fn drain(world: &mut World, step: Step) -> Done {
    run_drain(world, step, false).await
}

async fn drain_with_kill(world: &mut World, step: Step) -> Done {
    run_drain(world, step, true).await
}

async fn run_drain(world: &mut World, step: Step, has_kill: bool) -> Done {
    let question = u16::from(has_kill);
    let node = world.cluster.node_name(step.pick(question, &Vec::from_iter(0..NODES))).to_owned();
    let command = world.spawn("", &format!("drain {node} --wait-timeout 90s"), None);
    if has_kill {
        checks::eventually(async || {
            if !command.process().is_running() || is_any_moving(world).await {
                return Ok(());
            }
            Err(Guarantee::DoesWhatItSays.violated("a drain neither moves nor ends", &*node))
        })
        .await?;
        kills::kill(world, step).await?;
    }
    let output = world.finish(command).await?;
    world.must("", &format!("uncordon {node}")).await?;
    let text = output.stdout + &output.stderr;
    for slot in (0..SLOTS).filter(|slot| world.model.exists(*slot)).collect::<Vec<_>>() {
        mark_restored(world, slot);
        let state = world.pod(slot).await.as_ref().map(checks::state_of);
        let is_named = text.contains(&world.name(slot));
        let sandbox = world.model.sandboxes.get_mut(&slot).expect("the sandbox exists");
        // A sandbox that depends on inode numbers is hibernated in place.
        if is_named && sandbox.contents.runs("sqlite") && state == Some(State::Hibernated) {
            sandbox.state = State::Hibernated;
        } else if !is_named
            && output.code == 0
            && sandbox.state == State::Running
            && node_of(world, slot).await == node
        {
            return Err(
                Guarantee::DoesWhatItSays.violated("a drain has left a sandbox in silence", text)
            );
        }
    }
    Ok(())
}

async fn is_any_moving(world: &World) -> bool {
    for slot in (0..SLOTS).filter(|slot| world.model.exists(*slot)) {
        if world.pod(slot).await.is_some_and(|pod| moves::active_move(&pod).is_some()) {
            return true;
        }
    }
    false
}

/// The node of the slot's sandbox. It is empty while the sandbox is in the bucket.
pub(super) async fn node_of(world: &World, slot: usize) -> String {
    world.pod(slot).await.and_then(|pod| pod.spec).unwrap_or_default().node_name
}

/// A move that fails may also have hibernated and woken the sandbox.
fn mark_restored(world: &mut World, slot: usize) {
    world.model.sandboxes.entry(slot).and_modify(|sandbox| sandbox.contents.was_restored = true);
}
