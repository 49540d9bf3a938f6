//! Cuts the power of a node, which then returns with its disk or with an empty one.

use boss_proto::v1;

use super::{Done, Operation, delete, images, kills, limits, moves, volumes};
use crate::explore::{
    checks, compare,
    fault::{Fault, Guarantee},
    model::{Contents, Files, Key, Model, SLOTS, State, TMPFS, tenant},
    step::Step,
    surroundings::image,
    world::{NODES, World, meta, unexplained},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("reboot", Model::exists, reboot).on_cluster().weight(2),
    // Two nodes hold both copies of a snapshot, so only one may be lost.
    operation!("lose-node", |model, slot| model.exists(slot) && !model.has_lost_node, lose_node)
        .on_cluster(),
];

async fn reboot(world: &mut World, step: Step) -> Done {
    let (index, slots) = power_off(world, step).await?;
    let earlier = warning_count(world, &slots).await;
    boot(world, index).await;
    kills::wait_for_agents(world).await?;
    for (slot, warnings) in slots.into_iter().zip(earlier) {
        let sandbox = world.model.sandboxes.get_mut(&slot).expect("the sandbox exists");
        if sandbox.is_microvm && sandbox.state == State::Suspended {
            // Its memory is on the disk.
            sandbox.contents.was_restored = true;
        } else if matches!(sandbox.state, State::Running | State::Suspended) {
            expect_reported_loss(world, slot, warnings).await?;
        } else if sandbox.state == State::Stopped && sandbox.has_tmpfs && !sandbox.is_microvm {
            // No tmpfs outlasts a reboot.
            sandbox.contents.files.retain(|path, _| !path.starts_with(TMPFS));
        }
    }
    Ok(())
}

async fn lose_node(world: &mut World, step: Step) -> Done {
    let (index, slots) = power_off(world, step).await?;
    let node = world.cluster.node_name(index).to_owned();
    let earlier = warning_count(world, &slots).await;
    let mut claims = Vec::new();
    for key in world.model.claims.keys() {
        let status = world
            .get::<v1::PersistentVolumeClaim>(key.0, &key.1)
            .await
            .and_then(|claim| claim.status);
        claims.extend(status.filter(|status| status.node_name == node).map(|_| key.clone()));
    }
    world.note(format!("give {node} an empty disk"));
    world.hosts[index].replace_disk().expect("the disk can be replaced");
    world.model.has_lost_node = true;
    if step.flip(0) {
        world.must("", &format!("delete node {node}")).await?;
    }
    boot(world, index).await;
    kills::wait_for_agents(world).await?;
    images::import_all_versions(world).await?;
    for (slot, warnings) in slots.into_iter().zip(earlier) {
        let sandbox = &world.model.sandboxes[&slot];
        if sandbox.state == State::Running && sandbox.claim.is_none() && sandbox.base.is_none() {
            expect_reported_loss(world, slot, warnings).await?;
        } else {
            delete::remove(world, slot).await?;
        }
    }
    for key in claims {
        for slot in world.model.users_of(&key) {
            delete::remove(world, slot).await?;
        }
        if let Some(files) =
            world.model.claims[&key].scheduled.clone().filter(|files| !files.is_empty())
        {
            expect_recovery(world, &key, &files).await?;
        }
        volumes::delete_claim(world, &key).await?;
    }
    world.model.trash.clear();
    Ok(())
}

/// Cuts the power of the node of the step's sandbox. Returns its index and the slots on it.
async fn power_off(world: &mut World, step: Step) -> Result<(usize, Vec<usize>), Fault> {
    // New pods must be able to replace those that are lost.
    limits::lift(world, step).await?;
    let node = moves::node_of(world, step.slot).await;
    let index = (0..NODES).find(|index| world.cluster.node_name(*index) == node).unwrap_or(0);
    let mut slots = Vec::new();
    for slot in (0..SLOTS).filter(|slot| world.model.exists(*slot)) {
        if moves::node_of(world, slot).await == world.cluster.node_name(index) {
            slots.push(slot);
        }
    }
    world.note(format!("cut the power of {}", world.cluster.node_name(index)));
    world.hosts[index].power_off(&mut world.cluster).await;
    Ok((index, slots))
}

pub(super) async fn boot(world: &mut World, index: usize) {
    world.note(format!("boot {}", world.cluster.node_name(index)));
    world.hosts[index].boot(&mut world.cluster).await.expect("the namespace can be created");
    world.cluster.start_node(index);
}

async fn warning_count(world: &World, slots: &[usize]) -> Vec<u32> {
    let mut counts = Vec::new();
    for slot in slots {
        let warnings = world.warnings(tenant(*slot), &world.name(*slot)).await;
        counts.push(warnings.iter().map(|event| event.count.max(1)).sum());
    }
    counts
}

/// Checks that a sandbox's owner learns of its loss, and that it gets the files of its last
/// scheduled snapshot. One that does not start again is deleted.
async fn expect_reported_loss(world: &mut World, slot: usize, earlier_warnings: u32) -> Done {
    checks::eventually(async || {
        let has_failed = world
            .pod(slot)
            .await
            .and_then(|pod| pod.status)
            .is_none_or(|status| !status.infrastructure_failure.is_empty());
        if has_failed || warning_count(world, &[slot]).await[0] > earlier_warnings {
            return Ok(());
        }
        let state = world.model.sandboxes[&slot].state;
        Err(Guarantee::NoSilentLoss.violated(
            format!("a {state:?} sandbox has lost its processes in silence"),
            world.name(slot),
        ))
    })
    .await?;
    let can_start = world.model.is_running(slot) && world.model.can_start(slot);
    let was_node_lost = world.model.has_lost_node;
    let sandbox = world.model.sandboxes.get_mut(&slot).expect("the sandbox exists");
    let returns = sandbox.scheduled.is_some() || (sandbox.restarts && !was_node_lost);
    if !can_start || !returns || sandbox.is_base_deleted {
        return delete::remove(world, slot).await;
    }
    sandbox.id.clear();
    let files = sandbox.scheduled.clone().unwrap_or_default();
    sandbox.contents = Contents { files, is_partial: true, ..Contents::default() };
    checks::verify(world, slot).await
}

/// Checks that a lost claim gets the files of its last snapshot, or that an event says how.
async fn expect_recovery(world: &mut World, key: &Key, files: &Files) -> Done {
    let line = format!(
        "run --rm --name reader --pull never -v {}:/data {} {} report",
        key.1,
        image::NAME,
        checks::PROBE
    );
    let output = world.run(key.0, &line).await?;
    world.must(key.0, "rm -f reader").await?;
    if let Ok(report) = serde_json::from_str::<compare::Report>(&output.stdout) {
        return compare::check_files(files, &report.files, |_| true);
    }
    let claim = world.get::<v1::PersistentVolumeClaim>(key.0, &key.1).await;
    let events = world.list::<v1::Event>(key.0).await;
    let concerns = |event: &&v1::Event| {
        event.involved_object.iter().any(|object| {
            object.name == "reader" || claim.iter().any(|claim| meta(claim).uid == object.uid)
        })
    };
    let mut messages =
        events.iter().filter(concerns).map(|event| &event.message).chain([&output.stderr]);
    if messages.any(|message| message.contains("--snapshot") || message.contains("delete node")) {
        return Ok(());
    }
    Err(Guarantee::NoSilentLoss.violated(
        "a lost claim is not restored, and nothing names its snapshot",
        unexplained(&output).detail,
    ))
}
