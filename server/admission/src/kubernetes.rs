//! Admits writes to the Kubernetes form of an object. The leader exports the stored object, edits
//! it and imports the result, so that the write is atomic and needs no read permission. The result
//! is then admitted like any other write.

use boss_kubernetes::{Edit, Form, Imported, last_applied, preserved};
use boss_policy::Operation as Verb;
use boss_proto::{
    key::Key,
    kind::Kind,
    manifest,
    raft::v1::{Operation, UpdateStatus, operation::Action},
    references,
    v1::{FieldValidation, KubernetesPatch, Object, PatchRequest, kubernetes_patch::Type},
};
use boss_raft_state::{ApplyVersion, Record};
use boss_server_access::error::Refusal;
use serde_json::Value;

use super::{
    AdmissionContext, Report,
    merge::{Manager, ServerSideApply, check_manager},
    phases::PendingOperation,
};

/// The policy name under which the warnings are recorded.
const WARNING_SOURCE: &str = "system:fields";

/// Returns the verb that the caller must be authorized for.
pub(super) fn required_verb(request: &PatchRequest) -> &'static str {
    let replaces = request.kubernetes.as_ref().is_some_and(|patch| patch.r#type() == Type::Replace);
    if replaces { "update" } else { "patch" }
}

/// The domains of annotations that the cluster acts on. Their checks do not run for a status update.
const RESERVED_DOMAINS: [&str; 3] = ["boss.dev", "kubernetes.io", "k8s.io"];

impl AdmissionContext<'_> {
    /// Lets a status update change annotations, as in Kubernetes.
    fn keep_status_annotations(
        &self,
        stored: &Record,
        operation: &mut Operation,
    ) -> Result<(), Refusal> {
        let Some(Action::UpdateStatus(UpdateStatus { object: Some(object) })) =
            &mut operation.action
        else {
            return Ok(());
        };
        let is_allowed = self.view.apply_version() >= ApplyVersion::WITH_DRAINS
            && self.identity.node().is_none();
        let Some(metadata) = object.metadata_mut().filter(|_| is_allowed) else { return Ok(()) };
        let is_reserved = |key: &str| {
            let domain = key.split_once('/').map_or("", |(domain, _)| domain);
            RESERVED_DOMAINS.iter().any(|reserved| domain.ends_with(reserved))
        };
        let before = &stored.metadata().annotations;
        metadata.annotations.retain(|key, _| !is_reserved(key));
        metadata.annotations.extend(before.clone().into_iter().filter(|(key, _)| is_reserved(key)));
        operation.status_annotations = metadata.annotations != *before;
        let mut report = Report::default();
        if operation.status_annotations {
            super::metadata::recheck(object, &mut report);
        }
        report.finish()
    }

    /// Admits a Kubernetes patch that has already been authorized.
    pub(super) fn patch_kubernetes(
        &self,
        key: &Key,
        request: &PatchRequest,
        patch: &KubernetesPatch,
    ) -> Result<PendingOperation, Refusal> {
        if !request.merge_patch.is_empty() {
            return Err(Refusal::invalid(
                "mergePatch",
                "cannot be set together with kubernetes",
                "set only one of them",
            ));
        }
        let form = Form::find(&patch.api_version, key.kind).ok_or_else(|| {
            let hint = format!("use {}", Form::preferred(key.kind).api_version());
            Refusal::invalid("kubernetes.apiVersion", format!("has no {}", key.kind), hint)
        })?;
        let body = manifest::value_from_json(&patch.body).map_err(Refusal::malformed)?;
        let edit = match patch.r#type() {
            Type::Apply
                if !request.status
                    && !request.scale
                    && !request.ephemeral_containers
                    && !request.resize =>
            {
                return self.apply_kubernetes(key, request, (patch, form), body);
            }
            Type::Json => Edit::Json(&body),
            Type::Merge => Edit::Merge(&body),
            // The fields of subresources have no managers.
            Type::Strategic | Type::Apply => Edit::Strategic(&body),
            Type::Replace => Edit::Replace(&body),
            Type::Unspecified => {
                return Err(Refusal::invalid(
                    "kubernetes.type",
                    "is unknown",
                    "specify a patch type",
                ));
            }
        };
        let stored = self.stored(key)?.ok_or_else(|| Refusal::NotFound { key: key.clone() })?;
        let is_redacted = key.kind == Kind::Secret && !self.may_read(key);
        if is_redacted && matches!(edit, Edit::Json(_)) {
            let reason = "a JSON patch can test and copy the values of a Secret, so it requires permission to get the Secret";
            return Err(Refusal::Forbidden { reason: reason.to_owned() });
        }
        if request.resize {
            let base = super::resize::with_explicit_requests(&stored.object);
            let imported = boss_kubernetes::change(&base, form, edit)?.imported;
            let object = self.report_unknown_fields(imported, patch)?;
            check_key(key, &object)?;
            return self.resize(&stored, &base, object, request);
        }
        let (imported, managers) = match (request.status, request.scale) {
            (true, _) => (boss_kubernetes::change_status(&stored.object, form, edit)?, None),
            (_, true) => (boss_kubernetes::change_scale(&stored.object, edit)?, None),
            _ => {
                let changed = boss_kubernetes::change(&stored.object, form, edit)?;
                (changed.imported, changed.managers.filter(|_| !is_redacted))
            }
        };
        let mut object = self.report_unknown_fields(imported, patch)?;
        check_key(key, &object)?;
        if request.ephemeral_containers {
            return self.update_ephemeral_containers(&stored, object, request);
        }
        if request.status {
            let mut operation = self.admit_status_update(object, key)?;
            self.keep_status_annotations(&stored, &mut operation)?;
            return Ok(operation.into());
        }
        boss_proto::defaults::forget_older_fields(&stored.object, &mut object, &Value::Null);
        self.reuse_revision(&stored, &mut object);
        let manager = match (managers, edit) {
            (Some(managers), _) => {
                managers.iter().try_for_each(|entry| check_manager(&entry.manager, true))?;
                Manager::Applied(managers)
            }
            (None, Edit::Merge(_) | Edit::Strategic(_)) if !has_directive(&body) => {
                Manager::Patcher(request.field_manager.clone(), body)
            }
            (None, _) => Manager::Writer(request.field_manager.clone()),
        };
        self.mutate_object(Verb::Update, key.clone(), object, manager)
    }

    fn apply_kubernetes(
        &self,
        key: &Key,
        request: &PatchRequest,
        (patch, form): (&KubernetesPatch, Form),
        mut body: Value,
    ) -> Result<PendingOperation, Refusal> {
        check_manager(&request.field_manager, true)?;
        let last_applied = last_applied::from_body(key.kind, &body, &request.field_manager);
        if let Some(Value::Object(metadata)) = body.get_mut("metadata") {
            let namespace = metadata.entry("namespace").or_insert(Value::Null);
            // As in Kubernetes, the namespace is ignored for cluster-scoped kinds.
            if namespace.is_null() || *namespace == "" || !key.kind.is_namespaced() {
                *namespace = key.namespace.as_str().into();
            }
        }
        let manifest =
            self.report_unknown_fields(boss_kubernetes::import_applied(body, form)?, patch)?;
        let metadata = &manifest["metadata"];
        if metadata["name"] != key.name || metadata["namespace"] != key.namespace {
            return Err(key_mismatch());
        }
        self.apply_manifest(ServerSideApply {
            manifest,
            manager: &request.field_manager,
            force: patch.force,
            is_kubernetes: form.is_kubernetes(),
            last_applied,
        })
    }

    /// Records the import's warnings, and rejects unknown fields if field validation is strict.
    pub(super) fn report_unknown_fields<T>(
        &self,
        imported: Imported<T>,
        patch: &KubernetesPatch,
    ) -> Result<T, Refusal> {
        let mut unknown: Vec<_> =
            imported.unknown.iter().map(|path| format!("unknown field {path:?}")).collect();
        match patch.field_validation() {
            FieldValidation::Strict if !unknown.is_empty() => {
                return Err(Refusal::malformed(format!(
                    "strict decoding error: {}",
                    unknown.join(", ")
                )));
            }
            FieldValidation::Ignore => unknown.clear(),
            FieldValidation::Strict | FieldValidation::Warn => {}
        }
        for message in unknown.into_iter().chain(imported.warnings).take(WARNINGS_MAX) {
            self.warn(WARNING_SOURCE, message);
        }
        Ok(imported.object)
    }

    /// Reuses the pod spec of the stored object, or of one of its revisions, if the new one is
    /// equivalent.
    pub(super) fn reuse_revision(&self, stored: &Record, object: &mut Object) {
        let uid = stored.uid();
        let revisions = self.view.owners().dependents(&uid).filter(|key| {
            matches!(key.kind, Kind::ReplicaSet | Kind::ControllerRevision)
                && key.namespace == stored.key.namespace
        });
        let revisions = revisions.filter_map(|key| self.view.get(key)).take(REVISIONS_MAX);
        let candidates =
            [&*stored.object].into_iter().chain(revisions.map(|revision| &*revision.object));
        boss_kubernetes::reuse_pod_spec(
            &stored.object,
            object,
            candidates.filter_map(references::spec_of),
        );
    }

    /// Clears `metadata.preservedFields` until all servers support it. Preserved fields have no
    /// effect, so the write proceeds without them.
    pub(super) fn drop_preserved_if_unsupported(&self, object: &mut Object) {
        if self.view.apply_version() < ApplyVersion::WITH_LARGE_OBJECTS {
            object
                .metadata_mut()
                .into_iter()
                .for_each(|metadata| metadata.preserved_fields.clear());
        }
    }
}

/// The maximum number of import warnings. They are stored in the Raft log, and must leave room for
/// policy warnings.
const WARNINGS_MAX: usize = 8;
/// The maximum number of revisions compared with a changed template.
const REVISIONS_MAX: usize = 32;

/// Drops the preserved fields that no longer match the object. Skipped for a write that only
/// scales, because such a write must change nothing else.
pub(super) fn prune_preserved(stored: Option<&Object>, object: &mut Object) {
    let preserved =
        |object: &Object| object.metadata().map(|metadata| metadata.preserved_fields.clone());
    let only_scales = stored.is_some_and(|stored| {
        object.kind().is_some_and(Kind::has_scale)
            && stored.template() == object.template()
            && preserved(stored) == preserved(object)
    });
    if !only_scales && object.custom().is_none() {
        preserved::sanitize(object);
    }
}

/// Returns whether the patch has a top-level directive, which can change fields that the patch does
/// not name.
fn has_directive(patch: &Value) -> bool {
    patch.as_object().is_some_and(|fields| fields.keys().any(|name| name.starts_with('$')))
}

pub(super) fn check_key(key: &Key, object: &Object) -> Result<(), Refusal> {
    if object.key().as_ref() == Some(key) { Ok(()) } else { Err(key_mismatch()) }
}

fn key_mismatch() -> Refusal {
    Refusal::malformed("the name and namespace of the object must match the request")
}
