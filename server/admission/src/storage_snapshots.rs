//! Admission of StorageSnapshots, and of claims that start from one. A snapshot holds all that its
//! source holds, so taking one needs the permissions with which the source could be read anyway.

use boss_proto::{
    claims::RESTORE_ON_NODE,
    key::Key,
    kind::Kind,
    storage_snapshots::{API_GROUP, Location},
    v1::{PersistentVolumeClaim, StorageSnapshot, StorageSnapshotSpec},
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::error::Refusal;

use super::{AdmissionContext, Report, check_exec, pod_security};

impl AdmissionContext<'_> {
    /// Binds a new snapshot to its source, and keeps the spec of a stored one.
    pub(super) fn bind_storage_snapshot(
        &self,
        key: &Key,
        old: Option<&StorageSnapshot>,
        snapshot: &mut StorageSnapshot,
        report: &mut Report,
    ) -> Result<(), Refusal> {
        let spec = snapshot.spec.get_or_insert_default();
        if let Some(stored) = old.and_then(|old| old.spec.as_ref()) {
            if spec.source_uid.is_empty() {
                spec.source_uid.clone_from(&stored.source_uid);
            }
            if spec != stored {
                report.add("spec", "cannot change", "create another snapshot");
            }
            return Ok(());
        }
        report.check("spec.location", spec.location.parse::<Location>().map(drop));
        if !spec.target_node.is_empty() && !self.is_server() {
            report.add(
                "spec.targetNode",
                "is set by the servers only",
                "use `bossctl volume move`",
            );
        }
        if spec.claim_name.is_empty() == spec.pod_name.is_empty() {
            report.add("spec", "needs either claimName or podName", "set exactly one of them");
            return Ok(());
        }
        pod_security::check_snapshot_name(self.view, self.caller, key)?;
        self.bind_storage_source(&key.namespace, spec, report)
    }

    fn bind_storage_source(
        &self,
        namespace: &str,
        spec: &mut StorageSnapshotSpec,
        report: &mut Report,
    ) -> Result<(), Refusal> {
        let (field, key) = if spec.pod_name.is_empty() {
            let key = Key::new(Kind::PersistentVolumeClaim, namespace, &*spec.claim_name);
            self.authorize_claim_files(&key)?;
            ("spec.claimName", key)
        } else {
            let key = Key::new(Kind::Pod, namespace, &*spec.pod_name);
            self.authorize(&Attributes::for_object("create", &key).with_subresource("exec"))?;
            ("spec.podName", key)
        };
        let uid = &spec.source_uid;
        let source = self.view.get(&key);
        let Some(source) = source.filter(|source| uid.is_empty() || source.metadata().uid == *uid)
        else {
            let hint = format!("see `bossctl get {}`", key.kind.plural());
            report.add(field, format!("{key} does not exist"), hint);
            return Ok(());
        };
        if key.kind == Kind::Pod {
            check_exec(self.view, self.identity, &source.object)?;
        }
        if source.assigned_node().is_none() {
            report.add(field, format!("{key} is on no node yet"), "start a pod first");
        }
        spec.source_uid.clone_from(&source.metadata().uid);
        Ok(())
    }

    /// The files of a claim can be read by a caller who may mount it in a pod.
    fn authorize_claim_files(&self, claim: &Key) -> Result<(), Refusal> {
        self.authorize(&Attributes::for_object("get", claim))?;
        self.authorize(&Attributes::for_collection("create", Kind::Pod, &claim.namespace))
    }

    /// Validates the `dataSource` of a new claim, and checks that the caller may read it.
    pub(super) fn check_data_source(
        &self,
        key: &Key,
        claim: &PersistentVolumeClaim,
        report: &mut Report,
    ) -> Result<(), Refusal> {
        let Some(source) = claim.spec.as_ref().and_then(|spec| spec.data_source.as_ref()) else {
            return Ok(());
        };
        let kind = match (&*source.api_group, &*source.kind) {
            (API_GROUP, "StorageSnapshot") => Kind::StorageSnapshot,
            ("", "PersistentVolumeClaim") => Kind::PersistentVolumeClaim,
            _ => {
                let hint = "use apiGroup boss.dev with kind StorageSnapshot, or kind PersistentVolumeClaim";
                report.add("spec.dataSource", "is of an unsupported kind", hint);
                return Ok(());
            }
        };
        report.check("spec.dataSource.name", kind.check_name(&source.name));
        let source = Key::new(kind, &*key.namespace, &*source.name);
        if source == *key {
            report.add("spec.dataSource.name", "is the claim itself", "name another claim");
        }
        if claim
            .metadata
            .as_ref()
            .is_some_and(|metadata| metadata.annotations.contains_key(RESTORE_ON_NODE))
        {
            report.add("spec.dataSource", "is set for a restored volume", "remove it");
        }
        if kind == Kind::StorageSnapshot {
            self.authorize(&Attributes::for_object("get", &source))
        } else {
            self.authorize_claim_files(&source)
        }
    }
}
