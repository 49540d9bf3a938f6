//! Compares `bossctl usage` with what quotas count, and with the nodes' disks.

use boss_proto::{quantity::Bytes, v1};
use serde_json::{Value, json};

use super::{Done, Operation};
use crate::explore::{
    checks,
    fault::{Fault, Guarantee},
    model::TENANTS,
    step::Step,
    surroundings::hosts::Host,
    world::{NODES, World, object},
};

pub(super) const OPERATIONS: &[Operation] =
    &[operation!("check-usage", |model, _| !model.was_restored, check).on_cluster().weight(0)];

/// The most that the sandboxes of a run write to their writable layers, logs and the trash.
const UNCOUNTED_BYTES_MAX: u64 = 32 << 20;

async fn check(world: &mut World, _: Step) -> Done {
    let mut stored = 0;
    for tenant in TENANTS {
        let hard = json!({ "requests.storage": "1Ti", "snapshots.storage": "1Ti" });
        world
            .apply(tenant, object("ResourceQuota", "meter", json!({ "spec": { "hard": hard } })))
            .await?;
        stored += checks::eventually(async || compare_with_quota(world, tenant).await).await?;
        world.must(tenant, "delete resourcequota meter").await?;
    }
    let on_disks =
        world.hosts.iter().map(Host::used_bytes).sum::<u64>().saturating_sub(world.initial_bytes);
    // Each node may have a copy of everything.
    if on_disks > NODES as u64 * stored + UNCOUNTED_BYTES_MAX {
        let detail = format!("the disks hold {on_disks} bytes, and usage shows {stored}");
        return Err(
            Guarantee::UsageIsCounted.violated("the disks hold more than usage shows", detail)
        );
    }
    Ok(())
}

/// Returns the bytes that a tenant stores.
async fn compare_with_quota(world: &World, tenant: &str) -> Result<u64, Fault> {
    let status =
        world.get::<v1::ResourceQuota>(tenant, "meter").await.and_then(|quota| quota.status);
    let used = status.unwrap_or_default().used;
    let counted: u64 =
        used.values().filter_map(|amount| amount.parse::<Bytes>().ok()).map(|bytes| bytes.0).sum();
    let output = world.bossctl.run(&["-n", tenant, "usage", "-o", "csv"]).await;
    let mut rows = output.stdout.lines().map(|line| line.split(',').collect::<Vec<_>>());
    let column =
        rows.next().and_then(|header| header.iter().position(|name| *name == "storedBytes"));
    let stored = rows
        .next()
        .zip(column)
        .and_then(|(row, column)| row.get(column)?.parse().ok())
        .unwrap_or(0);
    if stored == counted && !used.is_empty() {
        return Ok(stored);
    }
    let detail =
        format!("usage shows {stored} bytes, and the quota counts {}", Value::from_iter(used));
    Err(Guarantee::UsageIsCounted.violated("usage differs from the quota", detail))
}
