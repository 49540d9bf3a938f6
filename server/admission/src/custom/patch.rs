//! Admits replacements, patches and server-side applies of custom objects.

use std::mem;

use boss_kubernetes::{
    Edit, Imported,
    custom::{ApplyError, CustomForm, Writer},
    last_applied,
};
use boss_policy::Operation as Verb;
use boss_proto::{
    key::Key,
    kind::Kind,
    manifest,
    raft::v1::operation::Action,
    v1::{
        ApplyRequest, FieldValidation, KubernetesPatch, Object, PatchRequest,
        kubernetes_patch::Type,
    },
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::error::Refusal;
use serde_json::Value;

use crate::{
    AdmissionContext, DEFAULT_NAMESPACE,
    kubernetes::check_key,
    merge::{Manager, check_manager, check_patch},
    phases::PendingOperation,
};

impl AdmissionContext<'_> {
    /// Admits a native apply as the equivalent Kubernetes patch.
    pub(crate) fn apply_custom(
        &self,
        request: ApplyRequest,
        manifest: &Value,
    ) -> Result<PendingOperation, Refusal> {
        let [api_version, kind, namespace, name] =
            ["/apiVersion", "/kind", "/metadata/namespace", "/metadata/name"].map(|pointer| {
                manifest.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
            });
        let definition = self.view.catalog().find(api_version, kind).ok_or_else(|| {
            Refusal::invalid(
                "kind",
                "is unknown in this API group",
                "create its CustomResourceDefinition first",
            )
        })?;
        let namespace = match namespace {
            _ if !definition.is_namespaced() => "",
            "" => DEFAULT_NAMESPACE,
            namespace => namespace,
        };
        self.patch(PatchRequest {
            key: Some(Key::new(definition.kind(), namespace, name).to_proto()),
            field_manager: request.field_manager,
            kubernetes: Some(KubernetesPatch {
                r#type: Type::Apply.into(),
                api_version: api_version.to_owned(),
                body: request.manifest,
                field_validation: FieldValidation::Strict.into(),
                force: request.force,
            }),
            ..PatchRequest::default()
        })
    }

    /// Admits a patch that has already been authorized.
    pub(crate) fn patch_custom(
        &self,
        key: &Key,
        request: &PatchRequest,
    ) -> Result<PendingOperation, Refusal> {
        let not_found = || Refusal::NotFound { key: key.clone() };
        let patch = match &request.kubernetes {
            Some(patch) => patch.clone(),
            None => KubernetesPatch {
                r#type: Type::Merge.into(),
                api_version: self.stored_version(key).ok_or_else(not_found)?.to_owned(),
                body: request.merge_patch.clone(),
                field_validation: FieldValidation::Strict.into(),
                force: false,
            },
        };
        let form = self.custom_form(key, &patch.api_version)?;
        let subresource = match (request.status, request.scale) {
            (true, _) => "status",
            (_, true) => "scale",
            _ => "",
        };
        let body = manifest::value_from_json(&patch.body).map_err(Refusal::malformed)?;
        if request.kubernetes.is_none() && form.has_subresource("status") {
            check_patch(&body, request.status)?;
        }
        check_manager(&request.field_manager, patch.r#type() == Type::Apply)?;
        let writer = self.writer(&request.field_manager, subresource)?;
        let mut stored = self.view.get(key).map(|record| record.visit(Object::clone));
        if let Some(stored) = &mut stored {
            self.convert(stored, &form)?;
        }

        let imported = match (&stored, patch.r#type()) {
            (None, Type::Apply)
                if subresource.is_empty()
                    && body["metadata"]["uid"].as_str().is_none_or(str::is_empty) =>
            {
                self.authorize(&Attributes::for_object("create", key))?;
                apply(&form, key, None, body, writer, patch.force)?
            }
            (None, _) => return Err(not_found()),
            (Some(stored), Type::Apply) if !request.scale => {
                apply(&form, key, Some(stored), body, writer, patch.force)?
            }
            (Some(stored), patch_type) => change(&form, stored, patch_type, &body, writer)?,
        };
        let mut object = self.report_unknown_fields(imported, &patch)?;
        check_key(key, &object)?;
        let managers = object
            .metadata_mut()
            .map(|metadata| mem::take(&mut metadata.managed_fields))
            .unwrap_or_default();
        if !request.status {
            let verb = if stored.is_some() { Verb::Update } else { Verb::Create };
            return self.mutate_object(verb, key.clone(), object, Manager::Applied(managers));
        }
        let mut operation = self.admit_status_update(object, key)?;
        if let Some(Action::UpdateStatus(update)) = &mut operation.action
            && let Some(metadata) = update.object.as_mut().and_then(Object::metadata_mut)
        {
            metadata.managed_fields = managers;
        }
        Ok(operation.into())
    }
}

fn apply(
    form: &CustomForm,
    key: &Key,
    stored: Option<&Object>,
    mut body: Value,
    writer: Writer<'_>,
    force: bool,
) -> Result<Imported, Refusal> {
    let last_applied = last_applied::from_body(key.kind, &body, writer.manager);
    if let Some(Value::Object(metadata)) = body.get_mut("metadata") {
        if key.namespace.is_empty() {
            metadata.remove("namespace");
        } else if metadata
            .get("namespace")
            .is_none_or(|namespace| namespace.is_null() || *namespace == "")
        {
            metadata.insert("namespace".to_owned(), key.namespace.as_str().into());
        }
    }
    let mut imported = form.apply(stored, body, writer, force).map_err(|error| match error {
        ApplyError::Import(error) => Refusal::from(error),
        ApplyError::Conflicts(conflicts) => Refusal::FieldConflicts(conflicts),
    })?;
    if let Some(text) = last_applied {
        last_applied::update(&mut imported.object, text);
    }
    Ok(imported)
}

fn change(
    form: &CustomForm,
    stored: &Object,
    patch_type: Type,
    body: &Value,
    writer: Writer<'_>,
) -> Result<Imported, Refusal> {
    let edit = match patch_type {
        Type::Json => Edit::Json(body),
        Type::Replace => Edit::Replace(body),
        Type::Merge | Type::Apply => Edit::Merge(body),
        Type::Strategic if stored.kind() == Some(Kind::CRD) => Edit::Strategic(body),
        Type::Strategic | Type::Unspecified => {
            return Err(Refusal::invalid(
                "kubernetes.type",
                "is not supported for custom objects",
                "use a merge patch, a JSON patch or apply",
            ));
        }
    };
    let mut imported = form.change(stored, writer.subresource, edit)?;
    let previous = imported.object.metadata().map_or(&[][..], |metadata| &metadata.managed_fields);
    if !previous.is_empty() {
        previous.iter().try_for_each(|entry| check_manager(&entry.manager, false))?;
        let managers = form.record_update(previous, writer, Some(stored), &imported.object);
        if let Some(metadata) = imported.object.metadata_mut() {
            metadata.managed_fields = managers;
        }
    }
    Ok(imported)
}
