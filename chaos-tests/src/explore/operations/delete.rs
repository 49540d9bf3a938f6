//! Deletes sandboxes, by a command or by their expiry, and the Secret that they refer to.

use boss_proto::{inodes, v1};
use serde_json::json;

use super::{Done, Operation, hibernation, limits};
use crate::explore::{
    checks,
    fault::Guarantee,
    model::{Model, Origin, State, tenant},
    step::Step,
    world::{SECRET, World, meta, object},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("delete", Model::exists, delete).essential().weight(1),
    operation!("delete-protected", Model::exists, delete_protected).weight(1),
    operation!("expire", Model::exists, expire).weight(1),
    operation!(
        "delete-secret",
        |model, slot| uses_secret(model, slot) && model.can_start(slot),
        delete_secret
    )
    .weight(4),
    operation!(
        "create-secret",
        |model, slot| model.deleted_secrets.contains(tenant(slot)),
        create_secret
    )
    .weight(1),
];

fn uses_secret(model: &Model, slot: usize) -> bool {
    model.sandboxes.get(&slot).is_some_and(|sandbox| sandbox.uses_secret)
}

async fn delete(world: &mut World, step: Step) -> Done {
    let name = world.name(step.slot);
    match world.model.sandboxes[&step.slot].origin {
        Origin::Docker if step.flip(0) => {
            drop(world.docker(step.slot, &format!("rm -f {name}")).await?)
        }
        Origin::E2b if step.flip(0) => {
            world.e2b(step.slot, &format!("DELETE /sandboxes/{name}"), json!({}), &[]).await?;
        }
        _ => return remove(world, step.slot).await,
    }
    wait_until_gone(world, step.slot).await
}

/// Deletes the slot's sandbox with `bossctl`.
pub(super) async fn remove(world: &mut World, slot: usize) -> Done {
    world.must(tenant(slot), &format!("rm -f {}", world.name(slot))).await?;
    wait_until_gone(world, slot).await
}

/// Leaves the sandbox to the garbage collector, which has to wait until a policy is removed.
async fn delete_protected(world: &mut World, step: Step) -> Done {
    let (name, namespace) = (world.name(step.slot), tenant(step.slot));
    let criteria = json!({ "kinds": ["Pod"], "operations": ["delete"] });
    let validations = json!([{ "expression": format!("oldObject.metadata.name != '{name}'") }]);
    let spec = json!({ "spec": { "match": criteria, "validations": validations } });
    world.apply("", object("AdmissionPolicy", "protect", spec)).await?;
    world.must("", &format!("-n {namespace} create configmap owner")).await?;
    let owner = world.get::<v1::ConfigMap>(namespace, "owner").await.and_then(|map| map.metadata);
    let owner =
        json!({ "kind": "ConfigMap", "name": "owner", "uid": owner.unwrap_or_default().uid });
    let patch = json!({ "metadata": { "ownerReferences": [owner] } });
    world.must("", &format!("-n {namespace} patch pod/{name} -p {patch}")).await?;
    world.must("", &format!("-n {namespace} delete configmap owner")).await?;
    checks::eventually(async || {
        let pod = world.pod(step.slot).await.filter(|pod| meta(pod).deletion_timestamp.is_none());
        let mut conditions = pod.iter().flat_map(|pod| &pod.status).flat_map(|it| &it.conditions);
        let summary = "a policy has not kept a sandbox from the garbage collector";
        let is_kept = conditions.any(|condition| condition.reason == "FailedDelete");
        is_kept.then_some(()).ok_or_else(|| Guarantee::NoSilentLoss.violated(summary, &name))
    })
    .await?;
    world.must("", "delete admissionpolicy protect").await?;
    wait_until_gone(world, step.slot).await
}

async fn expire(world: &mut World, step: Step) -> Done {
    // A pause that Boss has chosen postpones the expiry, so the owner ends it first.
    let cause = world.pod(step.slot).await.as_ref().and_then(inodes::automatic_cause);
    if cause == Some(inodes::Cause::Eviction) {
        limits::lift(world, step).await?;
        hibernation::wake(world, step).await?;
    }
    world.must(tenant(step.slot), &format!("extend --exact {} 2s", world.name(step.slot))).await?;
    wait_until_gone(world, step.slot).await
}

async fn wait_until_gone(world: &mut World, slot: usize) -> Done {
    checks::eventually(async || match world.pod(slot).await {
        Some(v1::Pod { status, .. }) => {
            Err(Guarantee::DoesWhatItSays
                .violated("a deleted sandbox stays", format!("{status:?}")))
        }
        None => Ok(()),
    })
    .await?;
    // A backup has no records.
    if !world.model.was_restored {
        checks::eventually(async || check_record(world, slot).await).await?;
    }
    world.model.sandboxes.remove(&slot);
    Ok(())
}

async fn check_record(world: &World, slot: usize) -> Done {
    let name = world.name(slot);
    let output = world.bossctl.run(&["-n", tenant(slot), "history", &name, "-o", "json"]).await;
    let record: v1::SandboxRecord = serde_json::from_str(&output.stdout).unwrap_or_default();
    let Model { sandboxes, has_lost_node, is_disk_filled, .. } = &world.model;
    let was_running = sandboxes.get(&slot).is_some_and(|sandbox| sandbox.state == State::Running);
    let lacks_usage =
        was_running && !has_lost_node && !is_disk_filled && record.containers.is_empty();
    if record.state != "Deleted" || record.reason.is_empty() || lacks_usage {
        return Err(
            Guarantee::RecordIsKept.violated("a record is incomplete", format!("{output:?}"))
        );
    }
    let uid = record.events.first().map_or("", |event| &event.sandbox_uid);
    let positions = |events: &[v1::LifecycleEvent]| -> Vec<_> {
        events.iter().map(|event| (event.revision, event.r#type.clone())).collect()
    };
    let (recorded, delivered) =
        (positions(&record.events), positions(&world.lifecycle_receiver.events_of(uid)));
    if delivered.is_empty() || delivered != recorded {
        let detail = format!("recorded: {recorded:?}; delivered: {delivered:?}");
        return Err(Guarantee::RecordIsKept.violated("a webhook has received other events", detail));
    }
    Ok(())
}

async fn delete_secret(world: &mut World, step: Step) -> Done {
    world.must(tenant(step.slot), &format!("delete secret {SECRET}")).await?;
    world.model.deleted_secrets.insert(tenant(step.slot));
    Ok(())
}

async fn create_secret(world: &mut World, step: Step) -> Done {
    world.create_secret(tenant(step.slot)).await
}
