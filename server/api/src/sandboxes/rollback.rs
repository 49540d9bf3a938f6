//! Requests the restore of a pod's files from one of its StorageSnapshots.

use boss_proto::{
    kind::Kind,
    v1::{self, RestoreSandboxRequest},
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::error::Error;
use boss_server_admission::{Write, authorize};
use boss_server_objects::snapshots::rollback::{self, ROLLBACK};
use serde_json::json;

use super::SandboxCall;

impl SandboxCall<'_> {
    /// Whether the name is that of a StorageSnapshot. A PodSnapshot takes precedence.
    pub(super) fn is_storage_snapshot(&self, name: &str) -> bool {
        let view = self.view();
        let exists = |kind| view.get(&self.key_of(kind, name)).is_some();
        exists(Kind::StorageSnapshot) && !exists(Kind::PodSnapshot)
    }

    /// Records the request in the pod, and returns the warnings from admission policies.
    pub(super) async fn request_rollback(
        &self,
        uid: &str,
        request: &RestoreSandboxRequest,
    ) -> Result<Vec<String>, Error> {
        let view = self.view();
        let name = &request.snapshot;
        let key = self.key_of(Kind::StorageSnapshot, name);
        authorize(&view, &self.identity, &Attributes::for_object("get", &key))?;
        authorize(&view, &self.identity, &Attributes::for_object("patch", &self.key))?;
        let record = view.get(&self.key).ok_or_else(|| self.not_found())?;
        rollback::check(&view, record, name).map_err(Error::Precondition)?;
        let recovery = record.pod().and_then(|pod| pod.spec.as_ref()?.recovery.as_ref());
        if recovery.is_some_and(|recovery| recovery.reset) && rollback::requested(record).is_none()
        {
            return Err(Error::Precondition(
                "another restore or a reset is pending: wait for it, or see the pod's events"
                    .to_owned(),
            ));
        }
        let patch = if self.has_request_fields() {
            json!({ "spec": { "recovery": { "reset": true, "storageSnapshot": name } } })
        } else {
            json!({
                "metadata": { "annotations": { ROLLBACK: format!("{uid}/{name}") } },
                "spec": { "recovery": { "reset": true } },
            })
        };
        let patch = v1::PatchRequest {
            key: Some(self.key.to_proto()),
            request_id: Some(self.request_id.clone()),
            merge_patch: patch.to_string().into(),
            preconditions: Some(v1::Preconditions {
                resource_version: None,
                uid: Some(uid.to_owned()),
            }),
            field_manager: request.field_manager.clone(),
            ..Default::default()
        };
        Ok(self.submit(Write::Patch(patch).into()).await?.warnings)
    }
}
