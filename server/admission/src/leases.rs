//! Admission of Leases. Every write renews the lease. Shortening it requires the permission to
//! delete it, because its dependents are deleted when it expires.

use boss_proto::{key::Key, v1::Lease};
use boss_raft_state::{ApplyVersion, rbac::Attributes};
use boss_server_access::error::Refusal;
use pbjson_types::Timestamp;

use super::AdmissionContext;

impl AdmissionContext<'_> {
    /// Sets the renewal time of a lease.
    pub(super) fn renew_lease(&self, lease: &mut Lease) -> Result<(), Refusal> {
        if self.view.apply_version() < ApplyVersion::WITH_LEASES {
            return Err(Refusal::NotYetSupported { feature: "leases".to_owned() });
        }
        lease.spec.get_or_insert_default().renewed_at =
            Some(millisecond_timestamp(self.inputs.now_ms));
        Ok(())
    }

    /// Rejects a shorter duration unless the caller may delete the lease. The holder is not exempt:
    /// its name is free text that any caller who may renew the lease can set.
    pub(super) fn check_lease_shortening(
        &self,
        key: &Key,
        stored: Option<&Lease>,
        lease: &Lease,
    ) -> Result<(), Refusal> {
        if stored.and_then(duration_seconds) <= duration_seconds(lease) {
            return Ok(());
        }
        let decision = self.view.authorize(self.caller, &Attributes::for_object("delete", key));
        if decision.allowed {
            return Ok(());
        }
        let reason = format!(
            "shortening the lease would delete it and its dependents sooner: {}",
            decision.reason
        );
        Err(Refusal::Forbidden { reason })
    }
}

fn duration_seconds(lease: &Lease) -> Option<u32> {
    lease.spec.as_ref().map(|spec| spec.duration_seconds)
}

/// Keeps milliseconds, because two renewals can arrive within a second and a write that changes
/// nothing would not renew the lease.
fn millisecond_timestamp(unix_ms: u64) -> Timestamp {
    let nanos = i32::try_from(unix_ms % 1_000 * 1_000_000).unwrap_or_default();
    Timestamp { seconds: i64::try_from(unix_ms / 1_000).unwrap_or(i64::MAX), nanos }
}
