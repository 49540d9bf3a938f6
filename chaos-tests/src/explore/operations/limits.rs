//! Imposes and lifts quotas, webhooks, nearly full disks and the throttling of the bucket.

use boss_proto::v1;
use serde_json::{Value, json};

use super::{Done, Operation};
use crate::explore::{
    model::{Model, TENANTS, Webhook, tenant},
    step::Step,
    surroundings::webhooks,
    world::{World, object},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(
        "reach-quota",
        |model, slot| model.exists(slot) && !model.quotas.contains(tenant(slot)),
        reach_quota
    )
    .on_cluster(),
    operation!(
        "reach-storage-quota",
        |model, slot| model.exists(slot) && !model.quotas.contains(tenant(slot)),
        reach_storage_quota
    )
    .on_cluster(),
    operation!(
        "add-webhook",
        |model, slot| !model.webhooks.contains_key(tenant(slot)),
        add_webhook
    )
    .on_cluster(),
    operation!("fill-disks", |model, _| !model.is_disk_filled, fill_disks).on_cluster(),
    operation!("throttle-bucket", |_, _| true, throttle).on_cluster(),
    operation!("lift-limits", is_limited, lift).on_cluster().essential(),
];

fn is_limited(model: &Model, _: usize) -> bool {
    !model.quotas.is_empty()
        || !model.webhooks.is_empty()
        || model.is_disk_filled
        || model.is_bucket_throttled
}

/// Sets a quota to what the tenant uses now.
async fn reach_quota(world: &mut World, step: Step) -> Done {
    let tenant = tenant(step.slot);
    let pods = world.list::<v1::Pod>(tenant).await.len();
    let snapshots = world.list::<v1::StorageSnapshot>(tenant).await.len();
    let hard = step.pick(
        0,
        &[
            json!({ "pods": pods.to_string() }),
            json!({ "count/storagesnapshots": snapshots.to_string() }),
            json!({ "snapshots.storage": "1Mi" }),
        ],
    );
    set_quota(world, tenant, hard).await
}

/// Sets quotas that one or two checkpoints reach, and any cache mount.
async fn reach_storage_quota(world: &mut World, step: Step) -> Done {
    let checkpoints = step.pick(0, &["1Mi", "20Mi"]);
    let hard = json!({ "checkpoints.storage": checkpoints, "cachemounts.storage": "1Ki" });
    set_quota(world, tenant(step.slot), hard).await
}

/// Applies a ResourceQuota as the administrator.
pub(super) async fn apply_quota(world: &mut World, tenant: &str, name: &str, hard: Value) -> Done {
    let quota = json!({ "metadata": { "namespace": tenant }, "spec": { "hard": hard } });
    world.apply("", object("ResourceQuota", name, quota)).await.map(drop)
}

async fn set_quota(world: &mut World, tenant: &'static str, hard: Value) -> Done {
    apply_quota(world, tenant, "limit", hard).await?;
    world.model.quotas.insert(tenant);
    Ok(())
}

async fn add_webhook(world: &mut World, step: Step) -> Done {
    let tenant = tenant(step.slot);
    let all = [Webhook::AddVolume, Webhook::Deny, Webhook::AppendSidecar, Webhook::PrependSidecar];
    // A microVM has no sidecars.
    let webhook = step.pick(0, &all[..if world.model.has_microvms { 2 } else { all.len() }]);
    world.apply("", world.webhooks.configuration(tenant, webhook)).await?;
    world.model.webhooks.insert(tenant, webhook);
    Ok(())
}

/// Leaves enough room above the threshold of disk pressure for all that sandboxes write themselves.
async fn fill_disks(world: &mut World, _: Step) -> Done {
    let disk_bytes = world.hosts[0].disk_bytes;
    let free_bytes = disk_bytes / 20 + (25 << 20);
    world.note(format!("fill each node's disk of {disk_bytes} bytes until {free_bytes} are free"));
    for host in &world.hosts {
        host.leave_free(Some(free_bytes)).expect("the disk can be filled");
    }
    world.model.is_disk_filled = true;
    // A node that needs room may empty its trash.
    world.model.trash.clear();
    Ok(())
}

pub(super) fn free_disks(world: &mut World) {
    if std::mem::take(&mut world.model.is_disk_filled) {
        world.note("free the disks");
    }
    for host in &world.hosts {
        host.leave_free(None).expect("the filler can be removed");
    }
}

async fn throttle(world: &mut World, step: Step) -> Done {
    let requests = step.pick(0, &[2, 8]);
    world.note(format!("the bucket answers the next {requests} requests with 503 SlowDown"));
    world.throttle.refuse(requests);
    world.model.is_bucket_throttled = true;
    Ok(())
}

/// Lifts every limit, also those that a restore of the cluster has brought back.
pub(super) async fn lift(world: &mut World, _: Step) -> Done {
    for tenant in TENANTS {
        if world.get::<v1::ResourceQuota>(tenant, "limit").await.is_some() {
            world.must("", &format!("-n {tenant} delete resourcequota limit")).await?;
        }
        let mutates = world.get::<v1::MutatingWebhookConfiguration>("", tenant).await.is_some();
        let denies = world.get::<v1::ValidatingWebhookConfiguration>("", tenant).await.is_some();
        for (_, webhook) in [(mutates, Webhook::AddVolume), (denies, Webhook::Deny)]
            .iter()
            .filter(|(exists, _)| *exists)
        {
            world
                .must("", &format!("delete {} {tenant}", webhooks::kind(*webhook).to_lowercase()))
                .await?;
        }
    }
    free_disks(world);
    if world.model.is_bucket_throttled {
        world.note("stop throttling the bucket");
    }
    world.throttle.refuse(0);
    let model = &mut world.model;
    model.quotas.clear();
    model.webhooks.clear();
    model.is_bucket_throttled = false;
    Ok(())
}
