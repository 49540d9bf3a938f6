//! Sums the stored totals of a period. Performs no authorization.

use std::{collections::BTreeMap, ops::Range};

use boss_proto::{
    accounting::{self, hour_start},
    kind::Kind,
    lifetime,
    v1::{GetUsageRequest, NamespaceUsage, UsageAmounts, UsageReport},
};
use boss_raft_state::View;
use boss_server_access::error::Refusal;
use pbjson_types::Timestamp;

use super::{DAY_SECONDS, Table, day_start, hourly_since, namespace_record, spec, storage};

/// Keeps a report below the 4 MiB that gRPC clients accept by default.
const ITEMS_MAX: usize = 30_000;
const KIB_SECONDS_PER_GIB_HOUR: f64 = 1024.0 * 1024.0 * 3_600.0;

/// Returns the usage of the requested namespace, including deleted ones with its name, or of all.
pub fn report(view: &View, request: &GetUsageRequest, now: u64) -> Result<UsageReport, Refusal> {
    let period = period(request, now)?;
    let namespace = Some(request.namespace.as_str()).filter(|name| !name.is_empty());
    let pages = view.list(Kind::UsageRecord, None).filter(|page| {
        matches!(Table::of(page), Some(Table::Day(start) | Table::Hour(start)) if period.contains(&start))
    });
    // The amounts and the stored bytes of each column, by name and by whether the namespace is deleted.
    let mut sums: BTreeMap<(&str, bool), (UsageAmounts, [u64; 3])> = BTreeMap::new();
    for total in pages.filter_map(|page| spec(page)).flat_map(|page| &page.totals) {
        let name = total.namespace.as_str();
        if namespace.is_none_or(|requested| requested == name) {
            let exists = namespace_record(view, name)
                .is_some_and(|record| record.has_uid(&total.namespace_uid));
            let (amounts, _) = sums.entry((name, !exists && !name.is_empty())).or_default();
            accounting::add(amounts, total.amounts.unwrap_or_default());
        }
    }
    for storage::Stored { namespace, column, bytes, .. } in storage::list(view, namespace) {
        let stored = &mut sums.entry((namespace, false)).or_default().1[column as usize];
        *stored = stored.saturating_add(bytes);
    }
    if sums.len() > ITEMS_MAX {
        let problem = format!("selects more than {ITEMS_MAX} namespaces");
        return Err(Refusal::invalid(
            "since",
            problem,
            "request a shorter period, or one namespace",
        ));
    }
    let items = sums.into_iter().map(|((name, deleted), (amounts, stored))| NamespaceUsage {
        namespace: name.to_owned(),
        deleted,
        starts: amounts.starts,
        cpu_seconds: amounts.cpu_micros as f64 / 1e6,
        memory_gib_hours: amounts.memory_kib_seconds as f64 / KIB_SECONDS_PER_GIB_HOUR,
        storage_gib_hours: amounts.storage_kib_seconds as f64 / KIB_SECONDS_PER_GIB_HOUR,
        stored_bytes: stored[storage::Column::Storage as usize],
        checkpoint_gib_hours: amounts.checkpoint_kib_seconds as f64 / KIB_SECONDS_PER_GIB_HOUR,
        checkpoint_bytes: stored[storage::Column::Checkpoints as usize],
        cache_mount_gib_hours: amounts.cache_mount_kib_seconds as f64 / KIB_SECONDS_PER_GIB_HOUR,
        cache_mount_bytes: stored[storage::Column::CacheMounts as usize],
    });
    Ok(UsageReport {
        since: Some(lifetime::timestamp(period.start * 1_000)),
        until: Some(lifetime::timestamp(period.end.min(now) * 1_000)),
        items: items.collect(),
    })
}

/// Rounds both ends in the same direction, so that adjacent periods neither overlap nor leave a gap.
fn period(request: &GetUsageRequest, now: u64) -> Result<Range<u64>, Refusal> {
    let seconds = |time: &Timestamp| lifetime::unix_ms(time) / 1_000;
    let round =
        |time: u64| if time < hourly_since(now) { day_start(time) } else { hour_start(time) };
    let until = request.until.as_ref().map(seconds);
    let end = until.unwrap_or(now).min(now);
    let since = request.since.as_ref().map_or(end.saturating_sub(DAY_SECONDS), seconds);
    if since > end {
        let problem = "is in the future, or after the end of the period";
        return Err(Refusal::invalid("since", problem, "specify an earlier time"));
    }
    Ok(round(since)..until.map_or(u64::MAX, round))
}
