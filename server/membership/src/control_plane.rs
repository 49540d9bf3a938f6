//! The rules for the ControlPlane object: one membership change at a time, no reuse of server ids,
//! and bounded history. Pure.

use boss_proto::{
    labels,
    lifetime::timestamp,
    limits::{FINISHED_CHANGES_MAX, REMOVED_SERVERS_MAX},
    object::Resource,
    v1::{ControlPlane, ControlPlaneSpec, Member, MembershipChange, Object},
};
use boss_server_access::error::Error;

/// The phase of a change that the leader is carrying out.
pub(crate) const RUNNING: &str = "Running";
/// The phase of a change that the leader is rolling back.
pub const CANCELLING: &str = "Cancelling";
/// The phase of a change that has been rolled back.
pub const CANCELLED: &str = "Cancelled";
/// The hint for a name or address that a member already uses.
const TAKEN_HINT: &str =
    "choose another one; to reuse that of a lost server, first run bossctl cluster remove ID";

/// A requested membership change.
pub(crate) struct RequestedChange<'a> {
    pub(crate) add: Option<Member>,
    pub(crate) remove_id: u64,
    pub(crate) force: bool,
    pub(crate) request_id: &'a str,
    pub(crate) requested_by: &'a str,
}

/// The current members and time, against which a change is checked.
pub(crate) struct ChangeContext<'a> {
    pub(crate) members: &'a [boss_raft::Member],
    pub(crate) now_ms: u64,
}

/// Returns the spec of a ControlPlane object.
pub fn spec_of(object: &Object) -> Option<&ControlPlaneSpec> {
    ControlPlane::from_object(object)?.spec.as_ref()
}

/// Records a change, or returns the one that an earlier request with the same id started.
pub(crate) fn begin(
    spec: &mut ControlPlaneSpec,
    request: RequestedChange<'_>,
    context: &ChangeContext<'_>,
) -> Result<MembershipChange, Error> {
    let changes = spec.change.iter().chain(&spec.finished);
    if let Some(existing) =
        changes.into_iter().find(|known| has_request_id(known, request.request_id))
    {
        return Ok(existing.clone());
    }
    if let Some(change) = &spec.change {
        return Err(Error::Precondition(format!(
            "membership change {0} is in progress ({1}): wait for it (bossctl cluster change {0}), or cancel it \
             (bossctl cluster cancel-change {0})",
            change.number, change.message
        )));
    }
    reserve_member_ids(spec, context.members);
    if request.remove_id != 0 {
        check_member(request.remove_id, context.members)?;
    }
    let mut add = request.add;
    if let Some(member) = &mut add {
        check_new_member(member, context.members)?;
        spec.highest_server_id += 1;
        member.id = spec.highest_server_id;
    } else if context.members.len() <= 1 {
        return Err(Error::Precondition("cannot remove the only server of the cluster".to_owned()));
    }
    spec.changes += 1;
    let change = MembershipChange {
        number: spec.changes,
        request_id: request.request_id.to_owned(),
        add,
        remove_id: request.remove_id,
        force: request.force,
        requested_by: request.requested_by.to_owned(),
        started_at: Some(timestamp(context.now_ms)),
        finished_at: None,
        phase: RUNNING.to_owned(),
        message: "recorded".to_owned(),
    };
    spec.change = Some(change.clone());
    Ok(change)
}

fn has_request_id(change: &MembershipChange, request_id: &str) -> bool {
    !request_id.is_empty() && change.request_id == request_id
}

/// Raises `highest_server_id` to cover all current members.
pub(crate) fn reserve_member_ids(spec: &mut ControlPlaneSpec, members: &[boss_raft::Member]) {
    let highest = members.iter().map(|member| member.id.0).max().unwrap_or_default();
    spec.highest_server_id = spec.highest_server_id.max(highest);
}

fn check_member(id: u64, members: &[boss_raft::Member]) -> Result<(), Error> {
    if members.iter().any(|member| member.id.0 == id) {
        return Ok(());
    }
    let member_ids =
        members.iter().map(|member| member.id.to_string()).collect::<Vec<_>>().join(", ");
    Err(Error::NotFound(format!("server {id} is not a member; the members are {member_ids}")))
}

pub(crate) fn check_new_member(new: &Member, members: &[boss_raft::Member]) -> Result<(), Error> {
    labels::check_name(&new.name)
        .map_err(|problem| Error::invalid("name", problem.to_string(), ""))?;
    for (field, address) in [("peerAddress", &new.peer_address), ("apiAddress", &new.api_address)] {
        if !is_host_and_port(address) {
            return Err(Error::invalid(
                field,
                format!("{address:?} is not HOST:PORT"),
                "specify the address at which other machines reach the server",
            ));
        }
        if let Some(other) =
            members.iter().find(|other| other.peer == *address || other.api == *address)
        {
            return Err(Error::invalid(
                field,
                format!("server {} has the address {address}", other.id),
                TAKEN_HINT,
            ));
        }
    }
    if new.peer_address == new.api_address {
        return Err(Error::invalid(
            "apiAddress",
            "is the same as peerAddress",
            "use two different ports",
        ));
    }
    match members.iter().find(|other| other.name == new.name) {
        Some(other) => Err(Error::invalid(
            "name",
            format!("server {} is already named {}", other.id, new.name),
            TAKEN_HINT,
        )),
        None => Ok(()),
    }
}

fn is_host_and_port(text: &str) -> bool {
    let is_valid_host =
        |host: &str| !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic());
    text.rsplit_once(':').is_some_and(|(host, port)| {
        is_valid_host(host) && port.parse().is_ok_and(|port: u16| port > 0)
    })
}

/// Marks the change for cancellation. A retry after a lost response returns the result.
pub(crate) fn cancel(spec: &mut ControlPlaneSpec, number: u64) -> Result<MembershipChange, Error> {
    match spec.finished.iter().find(|finished| finished.number == number) {
        Some(finished) if finished.phase == CANCELLED => return Ok(finished.clone()),
        Some(finished) => {
            return Err(Error::Precondition(format!(
                "change {number} has already finished: {}",
                finished.message
            )));
        }
        None => {}
    }
    match &mut spec.change {
        Some(change) if change.number == number => {
            CANCELLING.clone_into(&mut change.phase);
            "cancellation requested".clone_into(&mut change.message);
            Ok(change.clone())
        }
        _ => Err(Error::NotFound(format!("membership change {number} not found"))),
    }
}

/// Finishes the change in progress. `removed` is the id of a server that is no longer accepted as a
/// peer.
pub fn finish(
    spec: &mut ControlPlaneSpec,
    phase: &str,
    message: &str,
    removed: Option<u64>,
    now_ms: u64,
) {
    let Some(mut change) = spec.change.take() else { return };
    phase.clone_into(&mut change.phase);
    message.clone_into(&mut change.message);
    change.finished_at = Some(timestamp(now_ms));
    spec.finished.push(change);
    let surplus = spec.finished.len().saturating_sub(FINISHED_CHANGES_MAX);
    spec.finished.drain(..surplus);
    if let Some(id) = removed.filter(|id| !spec.removed_server_ids.contains(id)) {
        spec.removed_server_ids.push(id);
        let surplus = spec.removed_server_ids.len().saturating_sub(REMOVED_SERVERS_MAX);
        spec.removed_server_ids.drain(..surplus);
    }
}

#[cfg(test)]
mod tests;
