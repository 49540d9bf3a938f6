//! Unit tests of membership changes on the ControlPlane object, without Raft.

use boss_proto::ids::ServerId;

use super::*;

fn members(ids: &[u64]) -> Vec<boss_raft::Member> {
    let member = |id: &u64| boss_raft::Member {
        id: ServerId(*id),
        name: format!("server-{id}"),
        peer: format!("10.0.0.{id}:7401"),
        api: format!("10.0.0.{id}:7400"),
    };
    ids.iter().map(member).collect()
}

fn new_member(name: &str) -> Option<Member> {
    let peer_address = format!("{name}.example:7401");
    let api_address = format!("{name}.example:7400");
    Some(Member { name: name.to_owned(), peer_address, api_address, ..Member::default() })
}

fn request(add: Option<Member>, remove_id: u64, request_id: &str) -> RequestedChange<'_> {
    RequestedChange { add, remove_id, force: false, request_id, requested_by: "admin" }
}

fn start(
    spec: &mut ControlPlaneSpec,
    ids: &[u64],
    request: RequestedChange<'_>,
) -> Result<MembershipChange, Error> {
    begin(spec, request, &ChangeContext { members: &members(ids), now_ms: 1_000 })
}

#[test]
fn server_ids_are_never_reused() {
    let mut spec = ControlPlaneSpec::default();
    let first = start(&mut spec, &[1, 2, 3], request(new_member("a"), 0, "r1")).unwrap();
    assert_eq!(first.add.unwrap().id, 4);
    finish(&mut spec, "Cancelled", "taken back", Some(4), 2_000);
    start(&mut spec, &[1, 2, 3], request(None, 3, "r2")).unwrap();
    finish(&mut spec, "Done", "done", Some(3), 3_000);
    let next = start(&mut spec, &[1, 2], request(new_member("b"), 0, "r3")).unwrap();
    assert_eq!(next.add.unwrap().id, 5, "removed and cancelled ids are not reused");
    assert_eq!(spec.removed_server_ids, [4, 3]);
}

#[test]
fn one_change_at_a_time() {
    let mut spec = ControlPlaneSpec::default();
    start(&mut spec, &[1, 2, 3], request(new_member("a"), 0, "r1")).unwrap();
    let error = start(&mut spec, &[1, 2, 3], request(None, 2, "r2")).unwrap_err();
    assert!(error.to_string().contains("membership change 1 is in progress"), "{error}");
}

#[test]
fn a_retried_request_returns_its_running_or_finished_change() {
    let mut spec = ControlPlaneSpec::default();
    let first = start(&mut spec, &[1, 2, 3], request(new_member("a"), 0, "r1")).unwrap();
    assert_eq!(start(&mut spec, &[1, 2, 3], request(new_member("a"), 0, "r1")).unwrap(), first);
    finish(&mut spec, "Done", "done", None, 2_000);
    assert_eq!(
        start(&mut spec, &[1, 2, 3], request(new_member("a"), 0, "r1")).unwrap().phase,
        "Done"
    );
    assert_eq!(spec.highest_server_id, 4);
}

fn assert_rejected(ids: &[u64], request: RequestedChange<'_>, expected: &str) {
    let mut spec = ControlPlaneSpec::default();
    let error = start(&mut spec, ids, request).unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
    assert_eq!(spec.change, None);
}

#[test]
fn invalid_changes_are_rejected_with_the_field() {
    assert_rejected(
        &[1, 2, 3],
        request(None, 9, "r"),
        "server 9 is not a member; the members are 1, 2, 3",
    );
    assert_rejected(&[1], request(None, 1, "r"), "cannot remove the only server");
    assert_rejected(
        &[1, 2],
        request(new_member("server-2"), 0, "r"),
        "name: server 2 is already named server-2",
    );
    let taken = Member { api_address: "10.0.0.1:7400".to_owned(), ..new_member("a").unwrap() };
    assert_rejected(&[1, 2], request(Some(taken), 0, "r"), "apiAddress: server 1 has the address");
    let bad = Member { peer_address: "nowhere".to_owned(), ..new_member("a").unwrap() };
    assert_rejected(
        &[1, 2],
        request(Some(bad), 0, "r"),
        "peerAddress: \"nowhere\" is not HOST:PORT",
    );
    assert_rejected(&[1, 2], request(new_member("Not A Name"), 0, "r"), "name:");
}

#[test]
fn a_finished_change_cannot_be_cancelled() {
    let mut spec = ControlPlaneSpec::default();
    start(&mut spec, &[1, 2, 3], request(None, 2, "r1")).unwrap();
    assert_eq!(cancel(&mut spec, 1).unwrap().phase, CANCELLING);
    assert!(cancel(&mut spec, 2).is_err());
    finish(&mut spec, "Done", "removed server 2", Some(2), 2_000);
    assert!(cancel(&mut spec, 1).unwrap_err().to_string().contains("removed server 2"));
}

#[test]
fn cancelling_a_change_is_idempotent() {
    let mut spec = ControlPlaneSpec::default();
    start(&mut spec, &[1, 2, 3], request(new_member("a"), 0, "r1")).unwrap();
    cancel(&mut spec, 1).unwrap();
    assert_eq!(cancel(&mut spec, 1).unwrap().phase, CANCELLING);
    finish(&mut spec, CANCELLED, "server 4 is not added", Some(4), 2_000);
    let before = spec.clone();
    assert_eq!(cancel(&mut spec, 1).unwrap().phase, CANCELLED);
    assert_eq!(spec, before);
}

#[test]
fn the_history_is_bounded() {
    let mut spec = ControlPlaneSpec::default();
    for _ in 0..=REMOVED_SERVERS_MAX {
        let change = start(&mut spec, &[1, 2, 3], request(new_member("a"), 0, "")).unwrap();
        finish(&mut spec, "Cancelled", "", change.add.map(|member| member.id), 0);
    }
    assert_eq!(spec.finished.len(), FINISHED_CHANGES_MAX);
    assert_eq!(spec.removed_server_ids.len(), REMOVED_SERVERS_MAX);
}
