//! Deletes claims and restores them from the trash, and takes and restores their snapshots.

use std::collections::BTreeMap;

use boss_proto::v1;

use super::{Done, Operation, hibernation, limits};
use crate::explore::{
    checks,
    model::{Claim, Files, Key, Model, State, tenant},
    step::Step,
    world::{World, meta},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("delete-claim", |model, slot| model.unused_claim(slot).is_some(), delete).weight(6),
    operation!(
        "delete-claim-in-use",
        |model, slot| model.is_in(slot, &[State::Hibernated]) && model.claim_of(slot).is_some(),
        delete_in_use
    ),
    operation!(
        "restore-from-trash",
        |model, slot| restorable(model, slot, &model.trash),
        from_trash
    )
    .weight(6),
    operation!(
        "snapshot-claim",
        |model, slot| model.is_running(slot) && model.claim_of(slot).is_some(),
        snapshot
    ),
    operation!(
        "restore-claim",
        |model, slot| restorable(model, slot, &model.volume_snapshots),
        from_snapshot
    )
    .weight(3),
];

fn restorable<T>(model: &Model, slot: usize, copies: &BTreeMap<Key, T>) -> bool {
    model.is_unrestricted(slot) && copies.keys().any(|key| key.0 == tenant(slot))
}

async fn delete(world: &mut World, step: Step) -> Done {
    let key = world.model.unused_claim(step.slot).expect("the operation applies");
    delete_claim(world, &key).await
}

/// The sandbox must still wake with the claim's files, and the claim must go with its last user.
async fn delete_in_use(world: &mut World, step: Step) -> Done {
    limits::lift(world, step).await?;
    let key = world.model.claim_of(step.slot).expect("the operation applies");
    world.must(key.0, &format!("delete pvc {} --no-wait", key.1)).await?;
    hibernation::wake(world, step).await?;
    checks::verify(world, step.slot).await?;
    for slot in world.model.users_of(&key) {
        super::delete::remove(world, slot).await?;
    }
    delete_claim(world, &key).await
}

/// Deletes a claim that no sandbox mounts.
pub(super) async fn delete_claim(world: &mut World, key: &Key) -> Done {
    let claim = world.get::<v1::PersistentVolumeClaim>(key.0, &key.1).await;
    world.must(key.0, &format!("delete pvc {} --ignore-not-found", key.1)).await?;
    let files = world.model.claims.remove(key).unwrap_or_default().files;
    let is_on_node = |claim: &v1::PersistentVolumeClaim| {
        claim.status.iter().any(|status| !status.node_name.is_empty())
    };
    if let Some(claim) =
        claim.filter(|claim| is_on_node(claim) && !files.is_empty() && !world.model.is_disk_filled)
    {
        let node =
            claim.status.as_ref().map(|status| status.node_name.as_str()).unwrap_or_default();
        world
            .model
            .trash
            .insert(key.clone(), (format!("{} --node {node}", meta(&claim).uid), files));
    }
    Ok(())
}

async fn from_trash(world: &mut World, step: Step) -> Done {
    let key = world.model.trash.keys().find(|key| key.0 == tenant(step.slot)).cloned();
    let (volume, files) =
        key.and_then(|key| world.model.trash.remove(&key)).expect("the operation applies");
    restore(world, tenant(step.slot), &volume, files).await
}

async fn snapshot(world: &mut World, step: Step) -> Done {
    let claim = world.model.claim_of(step.slot).expect("the operation applies");
    let key = (claim.0, step.pick(0, &["volume-a", "volume-b"]).to_owned());
    world.must(key.0, &format!("delete storagesnapshot {} --ignore-not-found", key.1)).await?;
    world.model.volume_snapshots.remove(&key);
    let line = format!("volume snapshot {} {}{}", claim.1, key.1, step.pick(1, &["", " --bucket"]));
    if world.attempt(key.0, &line, &[]).await?.is_some() {
        world.model.volume_snapshots.insert(key, world.model.claims[&claim].files.clone());
    }
    Ok(())
}

async fn from_snapshot(world: &mut World, step: Step) -> Done {
    let snapshots = world.model.volume_snapshots.clone();
    let (key, files) = snapshots
        .into_iter()
        .find(|(key, _)| key.0 == tenant(step.slot))
        .expect("the operation applies");
    restore(world, key.0, &format!("--snapshot {}", key.1), files).await
}

/// Restores a volume or a snapshot as a new claim, which must have exactly these files.
pub(super) async fn restore(
    world: &mut World,
    tenant: &'static str,
    source: &str,
    files: Files,
) -> Done {
    let key = (tenant, format!("restored-{}", world.token()));
    let line = format!("volume restore {source} --claim {}", key.1);
    // A node releases a volume some time after the deletion of its claim.
    checks::eventually(async || world.must(tenant, &line).await).await?;
    world.model.claims.insert(key.clone(), Claim { files, scheduled: None });
    checks::verify_claim(world, &key).await
}
