//! Writes, renames, copies and deletes files in the root file system, the claim and the tmpfs.

use std::fs;

use super::{Done, Operation};
use crate::explore::{
    checks::{PROBE, target},
    fault::Guarantee,
    model::{CLAIM, Model, ROOT, State, TMPFS, tenant},
    step::Step,
    world::World,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("write", Model::is_running, write).essential().weight(6),
    operation!(
        "change-file",
        |model, slot| model.is_running(slot) && !model.files_of(slot).is_empty(),
        change
    ),
    operation!(
        "fill-memory",
        |model, slot| model.is_running(slot) && model.sandboxes[&slot].has_tmpfs,
        fill_memory
    ),
    operation!("copy-from-stopped", |model, slot| stopped_file(model, slot).is_some(), copy)
        .essential()
        .weight(6),
    operation!("replace-directory", has_shell, replace_directory).essential().weight(4),
];

fn has_shell(model: &Model, slot: usize) -> bool {
    model.is_running(slot) && model.sandboxes[&slot].contents.runs("shell")
}

/// A file in the root file system of a stopped sandbox, with its token.
fn stopped_file(model: &Model, slot: usize) -> Option<(&String, &String)> {
    let sandbox = model.sandboxes.get(&slot).filter(|sandbox| sandbox.state == State::Stopped)?;
    sandbox.contents.files.iter().find(|(path, _)| path.starts_with(ROOT) && model.can_start(slot))
}

async fn copy(world: &mut World, step: Step) -> Done {
    let (path, token) = stopped_file(&world.model, step.slot).expect("the operation applies");
    let (path, token) = (path.clone(), format!("{token} "));
    let line = format!("cp {}:{path} copied", target(world, step.slot).await);
    if world.attempt(tenant(step.slot), &line, &[]).await?.is_none() {
        return Ok(());
    }
    let content =
        fs::read(world.client(tenant(step.slot)).home().join("copied")).unwrap_or_default();
    if content.starts_with(token.as_bytes()) {
        return Ok(());
    }
    Err(Guarantee::NoSilentLoss.violated("a stopped sandbox's file has other content", path))
}

async fn write(world: &mut World, step: Step) -> Done {
    let sandbox = &world.model.sandboxes[&step.slot];
    let places = [(ROOT, true), (CLAIM, sandbox.claim.is_some()), (TMPFS, sandbox.has_tmpfs)];
    for (directory, _) in places.into_iter().filter(|(_, exists)| *exists) {
        let path = format!("{directory}/{}", step.pick(0, &["a", "b", "deep/c"]));
        write_file(world, step.slot, &path, step.pick(1, &[0, 4, 300])).await?;
    }
    Ok(())
}

async fn fill_memory(world: &mut World, step: Step) -> Done {
    write_file(world, step.slot, &format!("{TMPFS}/large"), 40 << 10).await
}

async fn change(world: &mut World, step: Step) -> Done {
    let files: Vec<_> = world.model.files_of(step.slot).into_iter().collect();
    let (path, token) = step.pick(0, &files);
    if step.flip(1) {
        exec(world, step.slot, &format!("mv {path} {path}.old")).await?;
        world.model.set_file(step.slot, &format!("{path}.old"), Some(token));
    } else {
        exec(world, step.slot, &format!("rm {path}")).await?;
    }
    world.model.set_file(step.slot, &path, None);
    Ok(())
}

/// Deletes the working directory of the program `shell` and makes it again, as a build does.
async fn replace_directory(world: &mut World, step: Step) -> Done {
    let directory = format!("{ROOT}/build");
    exec(world, step.slot, &format!("rm -rf {directory}")).await?;
    for path in world.model.files_of(step.slot).keys().filter(|path| path.starts_with(&directory)) {
        world.model.set_file(step.slot, path, None);
    }
    write_file(world, step.slot, &format!("{directory}/index"), 1).await
}

async fn write_file(world: &mut World, slot: usize, path: &str, kib: u32) -> Done {
    let token = world.token();
    exec(world, slot, &format!("{PROBE} write {path} {token} {kib}")).await?;
    world.model.set_file(slot, path, Some(token));
    Ok(())
}

async fn exec(world: &mut World, slot: usize, command: &str) -> Done {
    let line = format!("exec {} -- {command}", target(world, slot).await);
    world.must(tenant(slot), &line).await.map(drop)
}
