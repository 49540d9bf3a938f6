//! Table columns for pod snapshots.

use boss_proto::{snapshots::Phase, v1};

use super::namespace::name_and_age;

pub(super) const HEADERS: (&[&str], &[&str]) =
    (&["NAME", "STATUS", "POD", "SIZE", "COPIES", "AGE"], &["NODES", "TTL", "REASON"]);

pub(super) fn cells(snapshot: &v1::PodSnapshot, wide: bool, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(snapshot.metadata.as_ref(), now);
    let spec = snapshot.spec.clone().unwrap_or_default();
    let status = snapshot.status.clone().unwrap_or_default();
    let bucket = if status.in_bucket { "+bucket" } else { "" };
    let copies = format!("{}/{}{bucket}", status.nodes.len(), spec.replicas.unwrap_or_default());
    let phase = Phase::of(snapshot).to_string();
    let mut cells = vec![name, phase, spec.pod_name, round_size(&status.size), copies, created];
    if wide {
        let ttl = spec.ttl_seconds.map(|seconds| format!("{seconds}s")).unwrap_or_default();
        cells.extend([status.nodes.join(","), ttl, status.reason]);
    }
    cells
}

/// Rounds a size up, in the smallest unit in which it has at most four digits.
pub(super) fn round_size(size: &str) -> String {
    let Ok(boss_proto::quantity::Bytes(bytes)) = size.parse() else { return String::new() };
    let units = [(10, "Ki"), (20, "Mi"), (30, "Gi"), (40, "Ti")].into_iter();
    let mut amounts = units.map(|(shift, unit)| (bytes.div_ceil(1 << shift), unit));
    let found = amounts.find(|(amount, _)| *amount < 10_000);
    found.map_or_else(|| size.to_owned(), |(amount, unit)| format!("{amount}{unit}"))
}
