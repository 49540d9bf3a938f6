//! The parts of usage accounting that agents and servers share.

use crate::{streams::Purpose, v1};

/// The length of an hour, the finest period for which usage is stored.
pub const HOUR_SECONDS: u64 = 3_600;
/// The maximum number of entries in a batch, which keeps it below 100 KiB.
pub const BATCH_ENTRIES_MAX: usize = 800;

/// Fetches a node's oldest usage that is not recorded yet.
#[derive(Debug)]
pub struct CollectUsage;

impl Purpose for CollectUsage {
    const NAME: &'static str = "collect-usage";
    type Request = v1::CollectUsageRequest;
    type ToNode = ();
    type FromNode = v1::UsageBatch;
}

/// Rounds a Unix time down to the hour.
#[must_use]
pub fn hour_start(unix_seconds: u64) -> u64 {
    unix_seconds - unix_seconds % HOUR_SECONDS
}

/// Adds `amounts` to `total`, saturating.
pub fn add(total: &mut v1::UsageAmounts, amounts: v1::UsageAmounts) {
    for (sum, amount) in [
        (&mut total.starts, amounts.starts),
        (&mut total.cpu_micros, amounts.cpu_micros),
        (&mut total.memory_kib_seconds, amounts.memory_kib_seconds),
        (&mut total.storage_kib_seconds, amounts.storage_kib_seconds),
        (&mut total.checkpoint_kib_seconds, amounts.checkpoint_kib_seconds),
        (&mut total.cache_mount_kib_seconds, amounts.cache_mount_kib_seconds),
    ] {
        *sum = sum.saturating_add(amount);
    }
}
