//! Hands the dependents of a pod over to the pod that replaces it.

use std::sync::Arc;

use boss_raft_state::{Record, View};
use boss_server_registry::leader::Write;

/// If `write` recreates the pod, returns the writes that add its successor as an owner of its
/// dependents, such as its pull secret. They must come first, or the garbage collector could delete
/// the dependents.
pub fn transfer_dependents(view: &View, old: &Record, write: &Write) -> Vec<(Arc<Record>, Write)> {
    let Some(new_uid) = write.created_uid() else { return Vec::new() };
    let old_uid = old.uid();
    let dependents = view.owners().dependents(&old_uid).filter_map(|key| view.get(key));
    let adopt = |dependent: &Arc<Record>| {
        let mut object = dependent.object.clone();
        let owners = &mut object.metadata_mut()?.owner_references;
        let mut owner = owners.iter().find(|owner| owner.uid == old_uid.as_str())?.clone();
        (owner.uid, owner.controller) = (new_uid.to_owned(), false);
        owners.push(owner);
        Some((Arc::clone(dependent), Write::update(dependent, object)))
    };
    dependents.filter_map(adopt).collect()
}
