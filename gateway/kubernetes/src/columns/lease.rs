//! Table columns for leases.

use boss_proto::v1;

use super::{age, namespace::name_and_age};

pub(super) const HEADERS: (&[&str], &[&str]) = (&["NAME", "HOLDER", "FOR", "RENEWED", "AGE"], &[]);

pub(super) fn cells(lease: &v1::Lease, now: u64) -> Vec<String> {
    let [name, created] = name_and_age(lease.metadata.as_ref(), now);
    let v1::LeaseSpec { holder, duration_seconds, renewed_at, .. } =
        lease.spec.clone().unwrap_or_default();
    vec![
        name,
        holder,
        format!("{duration_seconds}s"),
        age(renewed_at.map(|time| time.seconds), now),
        created,
    ]
}
