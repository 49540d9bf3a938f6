//! The last steps of a run: reads everything back, deletes it, and looks for what is left.

use std::{fs, path::Path};

use serde_json::Value;

use super::{Done, Operation, hibernation, limits, run_states};
use crate::explore::{
    checks,
    fault::Guarantee,
    model::{Model, SLOTS, State, TENANTS, tenant},
    step::Step,
    world::World,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("audit", |_, _| true, audit).on_cluster().weight(0),
    // After a restore of the cluster, nodes keep what the backup does not know.
    operation!("delete-everything", |model, _| !model.was_restored, delete_everything)
        .on_cluster()
        .weight(0),
];

/// The directories of a node's state that hold only the data of pods, claims and snapshots.
const DATA_DIRECTORIES: [&str; 2] = ["sandboxes", "claims"];

async fn audit(world: &mut World, step: Step) -> Done {
    limits::lift(world, step).await?;
    for slot in 0..SLOTS {
        let step = step.on(slot);
        match world.model.sandboxes.get(&slot).map(|sandbox| sandbox.state) {
            Some(State::Hibernated) => hibernation::wake(world, step).await?,
            Some(State::Suspended) => run_states::resume(world, step).await?,
            Some(State::Stopped) => {
                world.create_secret(tenant(slot)).await?;
                run_states::start(world, step).await?;
            }
            Some(State::Running) | None => {}
        }
    }
    for (key, claim) in world.model.claims.clone() {
        if world.model.users_of(&key).is_empty() && !claim.files.is_empty() {
            checks::verify_claim(world, &key).await?;
        }
    }
    Ok(())
}

async fn delete_everything(world: &mut World, _: Step) -> Done {
    world.must("", &format!("delete namespace {}", TENANTS.join(" "))).await?;
    world.model = Model::default();
    checks::eventually(async || {
        purge_volumes(world).await?;
        let mut directories =
            world.hosts.iter().flat_map(|host| DATA_DIRECTORIES.map(|name| host.disk.join(name)));
        if let Some(file) = directories.find_map(|directory| first_file(&directory)) {
            return Err(Guarantee::NothingIsLeft.violated("a file is left", file));
        }
        checks::running_containers().keys().next().map_or(Ok(()), |name| {
            Err(Guarantee::NothingIsLeft.violated("a container is left", name))
        })
    })
    .await
}

async fn purge_volumes(world: &mut World) -> Done {
    let output = world.bossctl.run(&["volume", "ls", "-A", "-o", "json"]).await;
    let list: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
    for volume in list["items"].as_array().into_iter().flatten() {
        let [id, node] = ["id", "nodeName"].map(|field| volume[field].as_str().unwrap_or_default());
        world.must("", &format!("volume purge {id} --node {node}")).await?;
    }
    Ok(())
}

fn first_file(directory: &Path) -> Option<String> {
    let mut entries = fs::read_dir(directory).ok()?.flatten();
    entries.find_map(|entry| {
        let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
        if is_directory {
            first_file(&entry.path())
        } else {
            Some(entry.path().display().to_string())
        }
    })
}
