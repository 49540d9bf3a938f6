//! Restricts control plane objects to the leader, and decides requests to compact the watch
//! history.

use boss_proto::{ids::Revision, kind::Kind, raft::v1::Compact};

use super::{DecideResult, OperationContext, Verdict, forbidden, invalid};

/// Allows only the leader to write the membership, the allocated ids and the record of issued
/// certificates. Permission to write objects is not enough.
pub(super) fn check_writer(context: &OperationContext<'_>) -> DecideResult<()> {
    if context.leader_term.is_some() {
        return Ok(());
    }
    match context.key.kind {
        Kind::ControlPlane => Err(forbidden(
            "the control plane's own object is written by the servers only: use the calls of the Cluster service",
        )),
        // Deletion is forbidden too, because revocations look up the serial numbers in these
        // objects.
        Kind::CertificateSigningRequest => Err(forbidden(
            "certificate signing requests are written by the servers only: use a join token, or bossctl certs",
        )),
        // An attacker who edits an audit file must not be able to rewrite its recorded head.
        Kind::AuditHead => Err(forbidden("audit log heads are written by the servers only")),
        Kind::UsageRecord => Err(forbidden("usage records are written by the servers only")),
        _ => Ok(()),
    }
}

pub(super) fn decide_compact(
    context: &OperationContext<'_>,
    compact: &Compact,
) -> DecideResult<Verdict> {
    let stored = context.stored()?;
    let current = context.registry.revision();
    let requested = Revision(compact.revision);
    if requested > current {
        let problem = format!("{requested} lies in the future: the registry is at {current}");
        return Err(invalid("revision", &problem, "specify an existing revision, or omit it"));
    }
    Ok(Verdict::Compact(requested, stored.clone()))
}
