//! Converts objects to and from the API version that a webhook asks for.

use std::{borrow::Cow, slice};

use boss_kubernetes::{
    Edit, Form, ImportError,
    custom::{self, CustomForm},
};
use boss_proto::{defaults, kind::Kind, v1::Object};
use boss_raft_state::View;
use boss_server_access::error::Refusal;
use serde_json::{Value, json};

use super::Calls;

/// A kind in one API version.
#[derive(Clone)]
pub(super) enum Version {
    BuiltIn(Form),
    Custom(CustomForm),
}

impl Version {
    /// Returns the versions of a kind, the preferred one first.
    pub(super) fn all(view: &View, kind: Kind) -> Vec<Self> {
        match view.catalog().get(kind.as_str()) {
            Some(definition) => CustomForm::all(definition).map(Self::Custom).collect(),
            None => Form::all().filter(|form| form.kind() == kind).map(Self::BuiltIn).collect(),
        }
    }

    /// Returns the version of a custom object. Built-in objects have none of their own.
    pub(super) fn of(view: &View, object: &Object) -> Option<Self> {
        let object = object.custom()?;
        CustomForm::find(view.catalog().get(&object.resource)?, &object.api_version)
            .map(Self::Custom)
    }

    /// Looks up a served kind by its names in manifests.
    pub(super) fn find(view: &View, api_version: &str, kind: &str) -> Option<Self> {
        match view.catalog().find(api_version, kind) {
            Some(definition) => CustomForm::find(definition, api_version).map(Self::Custom),
            None => Form::all()
                .find(|form| form.api_version() == api_version && form.kind().as_str() == kind)
                .map(Self::BuiltIn),
        }
    }

    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::BuiltIn(form) => form.kind(),
            Self::Custom(form) => form.definition().kind(),
        }
    }

    /// Returns the group, the version and the resource.
    pub(super) fn names(&self) -> [&str; 3] {
        match self {
            Self::BuiltIn(form) => [form.group(), form.version(), form.kind().plural()],
            Self::Custom(form) => {
                let definition = form.definition();
                [&definition.group, &form.version().name, &definition.names.plural]
                    .map(String::as_str)
            }
        }
    }

    pub(super) fn group_version_resource(&self) -> Value {
        let [group, version, resource] = self.names();
        json!({"group": group, "version": version, "resource": resource})
    }

    /// Whether an ordinary update writes the status too.
    pub(super) fn has_plain_status(&self) -> bool {
        matches!(self, Self::Custom(form) if !form.has_subresource("status"))
    }

    /// Converts a custom object to this version, which may need a conversion webhook.
    pub(super) fn convert<'o>(
        &self,
        calls: &Calls,
        object: &'o Object,
    ) -> Result<Cow<'o, Object>, Refusal> {
        let Self::Custom(form) = self else { return Ok(Cow::Borrowed(object)) };
        let mut object = object.clone();
        let objects = slice::from_mut(&mut object);
        if let Some(request) = form.start_conversion(objects) {
            let response = calls.response("", request.into())?;
            form.finish_conversion(objects, response.as_deref()).map_err(|problem| {
                Refusal::WebhookFailed { webhook: form.definition().name(), problem }
            })?;
        }
        Ok(Cow::Owned(object))
    }

    /// Exports an object that has been converted.
    pub(super) fn export(&self, object: &Object, subresource: &str) -> Value {
        match (self, subresource) {
            (Self::Custom(form), "scale") => form.export_scale(object).unwrap_or_default(),
            (Self::Custom(_), _) => custom::export(object),
            (Self::BuiltIn(_), "scale") => {
                boss_kubernetes::export_scale(object).unwrap_or_default()
            }
            (Self::BuiltIn(form), _) => boss_kubernetes::export(object, *form),
        }
    }

    /// Applies a JSON Patch of the exported object, and then the defaults.
    pub(super) fn patch(
        &self,
        object: &Object,
        subresource: &str,
        patch: &Value,
    ) -> Result<Object, ImportError> {
        let edit = Edit::Json(patch);
        let mut patched = match (self, subresource) {
            (Self::Custom(form), _) => form.change(object, subresource, edit)?,
            (Self::BuiltIn(_), "scale") => boss_kubernetes::change_scale(object, edit)?,
            (Self::BuiltIn(form), "status") => boss_kubernetes::change_status(object, *form, edit)?,
            (Self::BuiltIn(form), _) => boss_kubernetes::change(object, *form, edit)?.imported,
        };
        defaults::fill(&mut patched.object);
        Ok(patched.object)
    }
}
