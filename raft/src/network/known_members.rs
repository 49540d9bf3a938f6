//! Tracks the current members and their storage ids.
//!
//! A server that returns with a different data directory has lost the entries that it acknowledged,
//! and a removed server must not disrupt the remaining ones. Peers reject both, and they exit.

use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError, RwLock},
};

use boss_proto::{
    ids::{ServerId, Uid},
    key::Key,
    v1::object::Body,
};
use boss_raft_state::View;
use tokio::sync::watch;
use tonic::{Status, metadata::AsciiMetadataValue};

use super::metadata;
use crate::types::Address;

/// The known members, and whether this server is still one of them. Clones share the state.
#[derive(Clone)]
pub(crate) struct KnownMembers(Arc<Inner>);

struct Inner {
    own_id: ServerId,
    storage_id: String,
    /// A random id that changes on every start.
    process_id: String,
    members: RwLock<BTreeMap<ServerId, Address>>,
    /// The reason this server no longer belongs to the cluster.
    expelled: watch::Sender<Option<String>>,
    /// The last certificate of this server that a peer reported as revoked.
    revoked: watch::Sender<Option<RevocationReport>>,
}

/// A peer's report that this server's certificate was revoked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevocationReport {
    /// The serial number of the certificate.
    pub serial: String,
    /// The peer that reported it.
    pub reported_by: ServerId,
}

impl KnownMembers {
    /// Creates the member list of the server with this id and storage id.
    pub(crate) fn new(own_id: ServerId, storage_id: String) -> Self {
        let members = RwLock::default();
        let expelled = watch::Sender::default();
        let revoked = watch::Sender::default();
        let process_id = Uid::random().to_string();
        Self(Arc::new(Inner { own_id, storage_id, process_id, members, expelled, revoked }))
    }

    /// The unique id of this server's data directory.
    pub(crate) fn storage_id(&self) -> &str {
        &self.0.storage_id
    }

    /// The id that distinguishes this process from one that runs on a copy of the data directory.
    pub(super) fn process_id(&self) -> &str {
        &self.0.process_id
    }

    /// Updates the members from the core. A server that was a member and is missing from a
    /// committed membership has been removed.
    pub(crate) fn set_members(&self, members: BTreeMap<ServerId, Address>, committed: bool) {
        let mut current = self.0.members.write().unwrap_or_else(PoisonError::into_inner);
        let own_id = &self.0.own_id;
        let removed = committed
            && current.contains_key(own_id)
            && !members.is_empty()
            && !members.contains_key(own_id);
        if removed {
            drop(current);
            return self.expel(format!("server {own_id} has been removed from the cluster"));
        }
        *current = members;
    }

    /// The recorded storage id of a member, or `None` if it is not known yet.
    pub(super) fn storage_id_of(&self, server: ServerId) -> Option<String> {
        let members = self.0.members.read().unwrap_or_else(PoisonError::into_inner);
        members.get(&server).map(|member| member.storage_id.clone()).filter(|id| !id.is_empty())
    }

    /// Whether the storage id matches the recorded one. Older builds send none, and are accepted.
    pub(super) fn matches_storage_id(&self, server: ServerId, storage_id: Option<&str>) -> bool {
        match (self.storage_id_of(server), storage_id) {
            (Some(recorded), Some(reported)) => recorded == reported,
            _ => true,
        }
    }

    /// Records that this server no longer belongs to the cluster and must exit. Only the first
    /// reason is kept.
    pub(crate) fn expel(&self, reason: String) {
        self.0.expelled.send_if_modified(|current| {
            let is_first = current.is_none();
            if is_first {
                tracing::error!(reason, "this server no longer belongs to the cluster");
                *current = Some(reason);
            }
            is_first
        });
    }

    /// Subscribes to the expulsion of this server.
    pub(crate) fn expelled(&self) -> watch::Receiver<Option<String>> {
        self.0.expelled.subscribe()
    }

    /// Subscribes to rejections of this server's certificate by a peer.
    pub(crate) fn revoked(&self) -> watch::Receiver<Option<RevocationReport>> {
        self.0.revoked.subscribe()
    }

    /// Clears the revocation report.
    pub(crate) fn clear_revoked(&self) {
        self.0.revoked.send_if_modified(|current| current.take().is_some());
    }

    /// Checks whether a peer's rejection means that this server must exit, or needs a new
    /// certificate. The peer was authenticated when it was dialled.
    pub(super) fn handle_rejection(&self, peer: ServerId, status: &Status) {
        if status.metadata().get(metadata::EXPELLED).is_some() {
            self.expel(format!("{}; reported by server {peer}", status.message()));
        }
        if let Some(serial) =
            status.metadata().get(metadata::REVOKED).and_then(|serial| serial.to_str().ok())
        {
            let report = RevocationReport { serial: serial.to_owned(), reported_by: peer };
            self.0.revoked.send_if_modified(|current| {
                // Every peer repeats the report, so only the first one for a certificate is
                // published.
                let is_new = current.as_ref().is_none_or(|current| current.serial != report.serial);
                if is_new {
                    *current = Some(report);
                }
                is_new
            });
        }
    }
}

/// Marks a rejection as one after which the caller must exit.
pub(super) fn mark_expelled(mut status: Status) -> Status {
    status.metadata_mut().insert(metadata::EXPELLED, AsciiMetadataValue::from_static("1"));
    status
}

/// Whether the replicated state records the server as removed.
pub(crate) fn is_removed(view: &View, server: ServerId) -> bool {
    let Some(record) = view.get(&Key::control_plane()) else { return false };
    match &record.object.body {
        Some(Body::ControlPlane(plane)) => {
            plane.spec.as_ref().is_some_and(|spec| spec.removed_server_ids.contains(&server.0))
        }
        _ => false,
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test plays the peer")]
mod tests {
    use super::*;

    fn members(ids: &[u64]) -> BTreeMap<ServerId, Address> {
        let address = |id| Address { storage_id: format!("storage-{id}"), ..Address::default() };
        ids.iter().map(|id| (ServerId(*id), address(*id))).collect()
    }

    fn known_members() -> KnownMembers {
        KnownMembers::new(ServerId(1), "storage-1".to_owned())
    }

    #[test]
    fn a_removed_member_is_expelled() {
        let known_members = known_members();
        known_members.set_members(members(&[1, 2]), true);
        known_members.set_members(members(&[2]), false);
        assert_eq!(
            *known_members.expelled().borrow(),
            None,
            "not before the membership is committed"
        );
        known_members.set_members(members(&[1, 2]), true);
        known_members.set_members(members(&[2]), true);
        let reason = known_members.expelled().borrow().clone().unwrap_or_default();
        assert!(reason.contains("server 1 has been removed"), "{reason}");
    }

    #[test]
    fn a_joining_server_that_replays_earlier_memberships_is_not_expelled() {
        let known_members = known_members();
        known_members.set_members(members(&[2, 3]), true);
        known_members.set_members(members(&[1, 2, 3]), true);
        assert_eq!(*known_members.expelled().borrow(), None);
    }

    #[test]
    fn a_member_with_another_storage_id_is_detected() {
        let known_members = known_members();
        assert!(known_members.matches_storage_id(ServerId(2), Some("anything")), "not known yet");
        known_members.set_members(members(&[1, 2]), true);
        assert!(known_members.matches_storage_id(ServerId(2), Some("storage-2")));
        assert!(!known_members.matches_storage_id(ServerId(2), Some("fresh")));
        assert!(known_members.matches_storage_id(ServerId(2), None));
        assert!(known_members.matches_storage_id(ServerId(9), Some("new")));
    }

    #[test]
    fn a_revoked_certificate_is_reported_once() {
        let known_members = known_members();
        let mut reports = known_members.revoked();
        let rejection = |serial: &'static str| {
            let mut status = Status::unauthenticated("the certificate was revoked");
            status
                .metadata_mut()
                .insert(metadata::REVOKED, AsciiMetadataValue::from_static(serial));
            status
        };
        known_members.handle_rejection(ServerId(2), &Status::unauthenticated("no"));
        assert!(!reports.has_changed().unwrap());
        known_members.handle_rejection(ServerId(2), &rejection("0a"));
        assert_eq!(
            reports.borrow_and_update().clone(),
            Some(RevocationReport { serial: "0a".to_owned(), reported_by: ServerId(2) })
        );
        known_members.handle_rejection(ServerId(3), &rejection("0a"));
        assert!(!reports.has_changed().unwrap());
        known_members.handle_rejection(ServerId(3), &rejection("0b"));
        assert_eq!(
            reports.borrow_and_update().clone(),
            Some(RevocationReport { serial: "0b".to_owned(), reported_by: ServerId(3) })
        );
        known_members.clear_revoked();
        assert_eq!(reports.borrow_and_update().clone(), None);
        known_members.handle_rejection(ServerId(2), &rejection("0b"));
        assert!(reports.has_changed().unwrap(), "a cleared report is published again");
        assert_eq!(
            *known_members.expelled().borrow(),
            None,
            "a revocation only requires a new certificate"
        );
    }

    #[test]
    fn only_a_marked_rejection_expels() {
        let known_members = known_members();
        known_members.handle_rejection(ServerId(2), &Status::permission_denied("no"));
        assert_eq!(*known_members.expelled().borrow(), None);
        known_members.handle_rejection(
            ServerId(2),
            &mark_expelled(Status::permission_denied("server 1 has been removed")),
        );
        assert!(known_members.expelled().borrow().is_some());
    }
}
