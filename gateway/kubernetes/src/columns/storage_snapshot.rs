//! Table columns for StorageSnapshots.

use boss_proto::{storage_snapshots::Phase, v1};

use super::{namespace::name_and_age, snapshot::round_size};

pub(super) const HEADERS: (&[&str], &[&str]) =
    (&["NAME", "STATUS", "SOURCE", "SIZE", "UPLOADED", "LOCATION", "AGE"], &["NODES", "REASON"]);

pub(super) fn cells(snapshot: &v1::StorageSnapshot, wide: bool, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(snapshot.metadata.as_ref(), now);
    let spec = snapshot.spec.clone().unwrap_or_default();
    let status = snapshot.status.clone().unwrap_or_default();
    let source = if spec.claim_name.is_empty() {
        format!("pod/{}", spec.pod_name)
    } else {
        format!("pvc/{}", spec.claim_name)
    };
    let location = if spec.target_node.is_empty() {
        spec.location
    } else {
        format!("node/{}", spec.target_node)
    };
    let [size, uploaded] = [&status.size, &status.uploaded].map(|size| round_size(size));
    let mut cells =
        vec![name, Phase::of(snapshot).to_string(), source, size, uploaded, location, created];
    if wide {
        cells.extend([status.nodes.join(","), status.reason]);
    }
    cells
}
