//! Compares `bossctl usage` with what quotas count, and `bossctl df` with the nodes' disks.

use boss_proto::{quantity::Bytes, v1};
use serde_json::Value;

use super::{Done, Operation};
use crate::explore::{
    checks, fault::Guarantee, model::TENANTS, step::Step, surroundings::hosts::Host, world::World,
};

pub(super) const OPERATIONS: &[Operation] =
    &[operation!("check-usage", |model, _| !model.was_restored, check).on_cluster().weight(0)];

/// How far the ledger of a node may be from its disk, in percent.
const TOLERANCE_PERCENT: u64 = 5;
/// What logs and probes may write between the two measurements.
const TOLERANCE_BYTES_MIN: u64 = 256 << 10;
/// The quotas for stored data, each with its column in `bossctl usage`.
const QUOTAS: [(&str, &str); 5] = [
    ("requests.storage", "storedBytes"),
    ("snapshots.storage", "storedBytes"),
    ("buildcache.storage", "storedBytes"),
    ("checkpoints.storage", "checkpointBytes"),
    ("cachemounts.storage", "cacheMountBytes"),
];

async fn check(world: &mut World, _: Step) -> Done {
    for tenant in TENANTS {
        let hard = Value::from_iter(QUOTAS.map(|(quota, _)| (quota, "1Ti")));
        super::limits::apply_quota(world, tenant, "meter", hard).await?;
        checks::eventually(async || compare_with_quota(world, tenant).await).await?;
        world.must("", &format!("-n {tenant} delete resourcequota meter")).await?;
    }
    for (index, host) in world.hosts.iter().enumerate() {
        checks::eventually(async || compare_with_disk(world, index, host).await).await?;
    }
    Ok(())
}

async fn compare_with_quota(world: &World, tenant: &str) -> Done {
    let status =
        world.get::<v1::ResourceQuota>(tenant, "meter").await.and_then(|quota| quota.status);
    let used = status.unwrap_or_default().used;
    let usage = json_of(world, &["-n", tenant, "usage"]).await;
    let counted = |quota: &str| Some(used.get(quota)?.parse::<Bytes>().ok()?.0);
    let agrees = |column: &str| {
        let quotas = QUOTAS.iter().filter(|(_, other)| *other == column);
        let sum = quotas.map(|(quota, _)| counted(quota)).sum::<Option<u64>>();
        // Both quotas count a layer that an image shares with the build cache.
        let shared = counted("snapshots.storage").min(counted("buildcache.storage"));
        let shared = shared.filter(|_| column == "storedBytes").unwrap_or(0);
        let shown = usage["items"][0][column].as_u64().unwrap_or(0);
        sum.is_some_and(|sum| (sum - shared..=sum).contains(&shown))
    };
    if QUOTAS.iter().all(|(_, column)| agrees(column)) {
        return Ok(());
    }
    let detail = format!("usage shows {usage}, and the quota counts {}", Value::from_iter(used));
    Err(Guarantee::UsageIsCounted.violated("usage differs from the quota", detail))
}

async fn compare_with_disk(world: &World, index: usize, host: &Host) -> Done {
    let report = json_of(world, &["df", "--node", &format!("node-{}", index + 1)]).await;
    let items = report["items"].as_array().into_iter().flatten();
    let (mut listed, mut unowned) = (0, 0);
    for item in items {
        let bytes = item["bytes"].as_u64().unwrap_or(0);
        listed += bytes;
        unowned += if item["kind"] == "Agent" { bytes } else { 0 };
    }
    // The filler is in the state directory, where the ledger takes it for the agent's.
    let [listed, unowned] =
        [listed, unowned].map(|bytes| bytes.saturating_sub(host.filler_bytes()));
    let on_disk = host.used_bytes();
    let tolerance = (on_disk * TOLERANCE_PERCENT / 100).max(TOLERANCE_BYTES_MIN);
    let detail = format!("the disk holds {on_disk} bytes, and df shows {report}");
    if listed.abs_diff(on_disk) > tolerance {
        return Err(Guarantee::UsageIsCounted.violated("df differs from the disk", detail));
    }
    if unowned > tolerance {
        return Err(Guarantee::UsageIsCounted.violated("df shows data without a kind", detail));
    }
    Ok(())
}

async fn json_of(world: &World, args: &[&str]) -> Value {
    let output = world.bossctl.run(&[args, &["-o", "json"]].concat()).await;
    serde_json::from_str(&output.stdout).unwrap_or_default()
}
