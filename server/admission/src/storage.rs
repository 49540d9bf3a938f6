//! Admission of PersistentVolumeClaims: the default StorageClass, what an agent may write to the status, and warnings where a
//! directory on one node differs from what a manifest expects.

use boss_proto::{
    claims::{MOVE_TO, RESTORE_ON_NODE},
    key::Key,
    kind::Kind,
    v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec},
};
use boss_raft_state::ApplyVersion;

use super::{AdmissionContext, checks::Report};

/// The policy name under which the warnings are recorded. No real policy can have it.
const WARNING_SOURCE: &str = "system:volumes";
/// Access modes that, on other storage, let several nodes share a volume.
const SHARED_MODES: [&str; 2] = ["ReadOnlyMany", "ReadWriteMany"];

impl AdmissionContext<'_> {
    /// Sets the default StorageClass on a new claim without one. An updated claim keeps its class.
    pub(super) fn fill_claim(
        &self,
        old: Option<&PersistentVolumeClaim>,
        claim: &mut PersistentVolumeClaim,
        report: &mut Report,
    ) {
        let is_restore = claim
            .metadata
            .as_ref()
            .is_some_and(|metadata| metadata.annotations.contains_key(RESTORE_ON_NODE));
        if is_restore && self.view.apply_version() < ApplyVersion::WITH_DISRUPTION_BUDGETS {
            let field = format!("metadata.annotations[{RESTORE_ON_NODE:?}]");
            report.add(field, "is not supported by all servers", "upgrade all servers first");
        }
        let is_moved = claim
            .metadata
            .as_ref()
            .is_some_and(|metadata| metadata.annotations.contains_key(MOVE_TO));
        if is_moved && self.view.apply_version() < ApplyVersion::WITH_HIBERNATION {
            let field = format!("metadata.annotations[{MOVE_TO:?}]");
            report.add(field, "is not supported by all servers", "upgrade all servers first");
        }
        let Some(spec) = claim.spec.as_mut().filter(|spec| spec.storage_class_name.is_empty())
        else {
            return;
        };
        let name = match old {
            Some(old) => old.spec.as_ref().map(|spec| &spec.storage_class_name),
            None => self.view.default_storage_class().map(|class| &class.key.name),
        };
        spec.storage_class_name = name.cloned().unwrap_or_default();
    }

    /// Lets an agent report only that it has created or restored a claim's directory. The rest of
    /// the status is kept as stored. No user sets the origin, which gives access to a snapshot.
    pub(super) fn keep_claim_status(
        &self,
        stored: &PersistentVolumeClaim,
        claim: &mut PersistentVolumeClaim,
    ) {
        if self.is_server() {
            return;
        }
        let reported = claim.status.as_mut().and_then(|status| status.restored_from.take());
        let mut origin = stored.status.as_ref().and_then(|status| status.restored_from.clone());
        if self.identity.node().is_some() {
            claim.status.clone_from(&stored.status);
            claim.status.get_or_insert_default().provisioning = false;
            if let (Some(origin), Some(reported)) = (&mut origin, reported) {
                origin.pending &= reported.pending || reported.snapshot_uid != origin.snapshot_uid;
            }
        }
        if origin.is_some() {
            claim.status.get_or_insert_default().restored_from = origin;
        }
    }

    /// Warns about missing StorageClasses and shared access modes. Called only on creation, so that
    /// each warning appears once.
    pub(super) fn warn_about_claims(
        &self,
        claims: &[PersistentVolumeClaim],
        field_at: impl Fn(usize) -> String,
    ) {
        let specs: Vec<_> = claims
            .iter()
            .enumerate()
            .filter_map(|(index, claim)| Some((field_at(index), claim.spec.as_ref()?)))
            .collect();
        for (field, spec) in &specs {
            let name = &*spec.storage_class_name;
            if !name.is_empty() && self.view.get(&Key::cluster(Kind::StorageClass, name)).is_none()
            {
                self.warn(WARNING_SOURCE, format!(
                    "{field}.storageClassName: StorageClass {name} not found; until it exists with reclaimPolicy \
                     Retain, the files are deleted with the claim"
                ));
            }
        }
        let is_shared = |spec: &PersistentVolumeClaimSpec| {
            spec.access_modes.iter().any(|mode| SHARED_MODES.contains(&&**mode))
        };
        if let Some((field, _)) = specs.iter().find(|(_, spec)| is_shared(spec)) {
            self.warn(
                WARNING_SOURCE,
                format!("{field}.accessModes: all pods that share the files run on one node"),
            );
        }
    }
}
