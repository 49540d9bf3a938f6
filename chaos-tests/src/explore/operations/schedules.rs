//! Waits for scheduled snapshots, and checks that those of a deleted claim stay.

use std::collections::BTreeSet;

use boss_proto::v1;

use super::{Done, Operation, create, delete, volumes};
use crate::explore::{
    checks,
    fault::{Fault, Guarantee},
    model::{Key, Model, tenant},
    step::Step,
    world::{World, meta},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(
        "await-pod-schedule",
        |model, slot| model.is_running(slot) && model.sandboxes[&slot].scheduled.is_some(),
        of_pod
    )
    .essential()
    .weight(4),
    operation!("await-claim-schedule", has_scheduled_claim, of_claim).essential().weight(3),
    operation!("replace-scheduled-claim", can_replace, replace_claim).weight(1),
];

fn has_scheduled_claim(model: &Model, slot: usize) -> bool {
    model.is_running(slot)
        && model.claim_of(slot).is_some_and(|key| model.claims[&key].scheduled.is_some())
}

fn can_replace(model: &Model, slot: usize) -> bool {
    let is_only_user = model.claim_of(slot).is_some_and(|key| model.users_of(&key).len() == 1);
    has_scheduled_claim(model, slot) && is_only_user && model.is_unrestricted(slot)
}

async fn of_pod(world: &mut World, step: Step) -> Done {
    if wait_for_snapshot(world, &(tenant(step.slot), world.name(step.slot))).await? {
        world.model.sandboxes.entry(step.slot).and_modify(|sandbox| {
            sandbox.scheduled = Some(sandbox.contents.without_memory().files)
        });
    }
    Ok(())
}

async fn of_claim(world: &mut World, step: Step) -> Done {
    let key = world.model.claim_of(step.slot).expect("the operation applies");
    if wait_for_snapshot(world, &key).await? {
        world
            .model
            .claims
            .entry(key)
            .and_modify(|claim| claim.scheduled = Some(claim.files.clone()));
    }
    Ok(())
}

/// Deletes a claim and creates an empty one under its name, as a StatefulSet does.
async fn replace_claim(world: &mut World, step: Step) -> Done {
    let key = world.model.claim_of(step.slot).expect("the operation applies");
    if !wait_for_snapshot(world, &key).await? {
        return Ok(());
    }
    let claim =
        world.get::<v1::PersistentVolumeClaim>(key.0, &key.1).await.expect("the claim exists");
    delete::remove(world, step.slot).await?;
    volumes::delete_claim(world, &key).await?;
    create::create_claim(world, key.0, &key.1, true).await?;
    checks::verify_claim(world, &key).await?;
    // One more than the class retains.
    for _ in 0..3 {
        wait_for_snapshot(world, &key).await?;
    }
    let mut specs =
        snapshots_of(world, &key).await.into_iter().filter_map(|snapshot| snapshot.spec);
    if specs.any(|spec| spec.source_uid == meta(&claim).uid) {
        return Ok(());
    }
    Err(Guarantee::NoSilentLoss.violated("the snapshots of a deleted claim are gone", &key.1))
}

/// Waits for a new Ready snapshot of a claim or a pod. Returns false if a warning explains why there is none.
async fn wait_for_snapshot(world: &mut World, source: &Key) -> Result<bool, Fault> {
    world.note(format!("wait for the next scheduled snapshot of {}", source.1));
    let earlier: BTreeSet<String> = snapshots_of(world, source)
        .await
        .iter()
        .map(|snapshot| meta(snapshot).uid.clone())
        .collect();
    checks::eventually(async || {
        let mut new = snapshots_of(world, source).await;
        new.retain(|snapshot| !earlier.contains(&meta(snapshot).uid));
        let has_phase = |phase: &str| {
            new.iter().flat_map(|snapshot| &snapshot.status).any(|status| status.phase == phase)
        };
        let warnings = world.warnings(source.0, &source.1).await;
        let is_explained = has_phase("Failed")
            || warnings.iter().any(|event| event.message.to_lowercase().contains("quota"));
        if has_phase("Ready") || is_explained {
            return Ok(has_phase("Ready"));
        }
        let cause = if world.model.quotas.contains(source.0) { " at a quota" } else { "" };
        Err(Guarantee::NoSilentLoss
            .violated(format!("a schedule has stopped in silence{cause}"), &source.1))
    })
    .await
}

async fn snapshots_of(world: &World, (tenant, name): &Key) -> Vec<v1::StorageSnapshot> {
    let mut snapshots = world.list::<v1::StorageSnapshot>(tenant).await;
    snapshots.retain(|snapshot| {
        let is_of_source =
            snapshot.spec.iter().any(|spec| spec.claim_name == *name || spec.pod_name == *name);
        is_of_source && meta(snapshot).labels.contains_key("boss.dev/scheduled")
    });
    snapshots
}
