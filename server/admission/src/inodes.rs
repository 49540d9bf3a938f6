//! Warns the creator of a pod whose processes come from a snapshot and rely on inode numbers.

use boss_proto::{
    inodes,
    object::Resource,
    v1::{Object, PodSnapshot},
};

use super::{AdmissionContext, snapshots::newly_referenced};

impl AdmissionContext<'_> {
    pub(super) fn warn_about_inodes(&self, old: Option<&Object>, object: &Object) {
        for key in newly_referenced(old, object) {
            let snapshot =
                self.view.get(&key).and_then(|record| PodSnapshot::from_object(&record.object));
            if let Some(warning) = snapshot.and_then(inodes::snapshot_warning) {
                self.warn("system:pods", warning);
            }
        }
    }
}
